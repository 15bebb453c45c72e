//! The client of an OpenID Connect provider.
//!
//! ```text
//!   web server ──▶ Provider: the address of the sign-in, and the tokens for its code
//!   leader ──────▶ Provider: signing keys, UserInfo ──▶ id_token ──▶ Claims ──▶ Memberships
//! ```
//!
//! # Invariants
//! * No request leaves this machine without TLS.
//! * An ID token is accepted only with a public key of the provider.
//! * UserInfo is accepted only for the subject of the ID token.
//! * No token and no secret is part of an error.
//!
//! Deliberately absent: refresh tokens, distributed claims, and encrypted tokens.

mod claims;
mod groups;
pub mod http;
pub mod id_token;
mod provider;
mod transliteration;

pub use claims::Claims;
pub use groups::{Memberships, is_entitlement};
pub use provider::{AuthorizationRequest, CodeExchange, IssuedTokens, Provider, base64_url};
pub use transliteration::ascii_name;
