//! A browser's pass for one endpoint: a nonce from the endpoint's host, and a code from the page.
//!
//! ```text
//!   endpoint: keeps the nonce in a cookie ── its digest, the challenge ──▶ page: signs in
//!   endpoint: sets the cookie NONCE.CODE ◀── the code ── page: registers a digest of both
//! ```
//!
//! No URL contains the nonce, and only the browser that has signed in receives the code.

use fabric_files::block::digest;
use specs::codec::Blob;
use specs::id::EndpointLabel;
use specs::wire::client::EndpointCredential;

/// On the page's host.
pub(crate) const SIGN_IN_PATH: &str = "/auth/endpoint";
/// On the endpoint's host.
pub(crate) const CALLBACK_PATH: &str = "/.spillway-callback";

pub(crate) fn challenge(nonce: &str) -> String {
    hex::encode(digest(nonce.as_bytes()).0)
}

pub(crate) fn credential(label: &EndpointLabel, challenge: &str, code: &str) -> EndpointCredential {
    let digest = digest(format!("pass {challenge} {code}").as_bytes());
    EndpointCredential { label: label.clone(), digest: Blob(digest.0.into()) }
}
