//! The client of an OpenID Connect provider.
//!
//! ```text
//!   web server ──▶ Provider: the address of the sign-in, and the ID token for its code
//!   leader ──────▶ Provider: the signing keys ──▶ id_token::verify ──▶ claims
//! ```
//!
//! # Invariants
//! * No request leaves this machine without TLS.
//! * An ID token is accepted only with a public key of the provider.
//! * No token and no secret is part of an error.
//!
//! Deliberately absent: refresh tokens, the UserInfo endpoint, and encrypted ID tokens.

pub mod http;
pub mod id_token;
mod provider;
mod transliteration;

pub use provider::{AuthorizationRequest, CodeExchange, Provider, base64_url};
pub use transliteration::ascii_name;
