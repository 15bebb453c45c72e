//! Holders of a one-time token: a site that joins, a node that enrols. The token's secret never
//! travels; a proof of it does, bound to the connection that carries it. Proved and signed content
//! travels as opaque bytes and is never encoded again.

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::Blob;
use crate::id::{Country, Incarnation, KeyId, NodeId, SiteId, TokenId};
use crate::unit::Millis;

/// Version of [`SiteBundle`] that this build writes.
pub const BUNDLE_VERSION: u32 = 1;
/// Most addresses that a bundle or an answer may name.
pub const ADDRESSES_MAX: usize = 16;
/// Most sites in a members file.
pub const LISTED_SITES_MAX: usize = 256;

crate::message! {
    /// The information that sites exchange when they become peers.
    pub struct SiteBundle {
        1 => site: SiteId,
        /// The certificate of the site's authority, DER.
        2 => ca: Blob,
        /// Where its controllers listen, `host:port`.
        3 => addresses: Vec<String>,
        /// The country the site stands in, for residency rules.
        4 => country: String,
        5 => version: u32,
        /// Absent from earlier releases, like the next field.
        1420 => chain: Option<super::rotation::KeyChain>,
        /// SHA-256 of the certificates of its replaced keys. They are a claim, not a proof.
        1421 => former: Vec<Blob>,
    }

    /// Redeems an invitation: the joiner's bundle and two proofs, that it holds the token and
    /// that it holds the key of the authority it names.
    pub struct JoinRequest {
        1 => token: TokenId,
        /// An encoded [`SiteBundle`].
        2 => bundle: Blob,
        /// A MAC over the connection and the bundle, under the token's key.
        3 => proof: Blob,
        /// A signature over the connection and the bundle, by the joiner's authority.
        4 => signature: Blob,
    }

    /// The inviter's bundle, proved with the same token.
    pub struct JoinAccept {
        /// An encoded [`SiteBundle`].
        1 => bundle: Blob,
        /// A MAC over the connection and both bundles, under the token's key.
        2 => proof: Blob,
    }

    /// A site as a members file lists it.
    pub struct ListedSite {
        1 => site: SiteId,
        2 => country: Country,
        3 => addresses: Vec<String>,
        /// SHA-256 of the current public key of its authority.
        4 => key_hash: Blob,
    }

    /// A bundle that its site's authority has signed for one connection.
    pub struct SignedBundle {
        /// An encoded [`SiteBundle`].
        1 => bundle: Blob,
        2 => signature: Blob,
    }

    /// Asks for a peering without a token. The answer is the recipient's [`SignedBundle`].
    pub struct ListedJoin {
        1 => caller: SignedBundle,
        /// What the caller's file says of the recipient.
        2 => expected: ListedSite,
    }

    /// Redeems an enrolment: asks for a certificate for one node.
    pub struct EnrolRequest {
        1 => token: TokenId,
        2 => node: NodeId,
        /// A certificate signing request, DER; only its public key is taken from it.
        3 => csr: Blob,
        /// A MAC over the connection, the node and the request, under the token's key.
        4 => proof: Blob,
    }

    /// The node's certificate and where to find its controllers.
    pub struct EnrolAccept {
        /// DER.
        1 => certificate: Blob,
        /// The certificate of the site's authority, DER.
        2 => ca: Blob,
        3 => controllers: Vec<String>,
        /// A MAC over the connection and all of the above, under the token's key.
        4 => proof: Blob,
        /// The last incarnation that the site knows for this node; zero if there is none. An agent
        /// with a new directory starts above it.
        5 => incarnation: Incarnation,
        /// [`NodeOrders::spread`](super::agent::NodeOrders::spread) of a site with all the token's nodes.
        6 => spread: Millis,
    }

    /// Asks for a new certificate for the same name and key.
    pub struct RenewRequest {
        /// The present one, DER; it may have ended a while ago.
        1 => certificate: Blob,
        /// The signature of its key, over the connection's exporter and the certificate.
        2 => signature: Blob,
        /// The client can use a short-lived user certificate. Earlier releases would renew one with
        /// every command.
        3 => accepts_short: bool,
    }

    pub struct RenewAccept {
        1 => certificate: Blob,
    }

    /// Proves possession of a user's token without revealing it.
    pub struct TokenProof {
        /// The key pair that the token is the seed of.
        1 => key: KeyId,
        /// Its signature over the connection's exporter and the request.
        2 => signature: Blob,
    }

    /// Requests a user certificate with a token.
    pub struct LoginRequest {
        1 => proof: TokenProof,
        /// A certificate signing request, DER. With a reusable token it is for the token's own key.
        2 => csr: Blob,
    }

    pub struct LoginAccept {
        /// DER.
        1 => certificate: Blob,
        /// The certificate of the site's authority, DER.
        2 => ca: Blob,
        3 => controllers: Vec<String>,
    }
}
