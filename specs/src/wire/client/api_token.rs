//! Requests and views for the reusable tokens that users manage themselves.

use alloc::string::String;
use alloc::vec::Vec;

use super::user::{TokenRegistered, UserRole};
use crate::codec::Blob;
use crate::id::{KeyId, Revision, UserId};
use crate::unit::{Millis, Timestamp};

crate::message! {
    /// The properties that a user requests for a token.
    #[derive(Default)]
    pub struct ApiTokenOptions {
        /// It may be empty.
        1 => name: String,
        /// By default [`ApiTokenViews::ttl_default`].
        2 => ttl: Option<Millis>,
        /// By default the caller's present role.
        3 => role: Option<UserRole>,
    }

    /// Registers a token for the caller.
    pub struct ApiTokenCreate {
        /// `SubjectPublicKeyInfo`, DER.
        1 => public_key: Blob,
        /// Shows that the caller holds the key. It could otherwise register and revoke a store's.
        2 => signature: Blob,
        3 => options: ApiTokenOptions,
    }

    pub struct ApiTokenCreated {
        1 => view: ApiTokenView,
        2 => registered: TokenRegistered,
    }

    /// Revokes a token of the caller, and the tokens that were created with it.
    pub struct ApiTokenRevoke {
        1 => key: KeyId,
    }

    pub struct ApiTokenView {
        1 => id: KeyId,
        2 => user: UserId,
        3 => name: String,
        /// The lower of its own role and its user's.
        4 => role: UserRole,
        5 => created_at: Timestamp,
        /// The earlier of its own expiry and its user's.
        6 => expires_at: Timestamp,
        7 => has_expired: bool,
        /// The key, session or token with which its user created it; none if an admin issued it.
        8 => creator: Option<KeyId>,
    }

    pub struct ApiTokenViews {
        1 => revision: Revision,
        /// Valid tokens come first, and newer ones before older ones.
        2 => tokens: Vec<ApiTokenView>,
        /// Zero if users may create no tokens.
        3 => ttl_max: Millis,
        4 => ttl_default: Millis,
    }
}
