//! Access control around the rules of `federation-state`: it turns connections into principals,
//! records requests in the audit log, and makes removals take effect.

pub(crate) mod audited;
pub(crate) mod authenticate;
pub(crate) mod authority_transfer;
pub(crate) mod key_rotation;
pub(crate) mod list_exchange;
pub(crate) mod list_holders;
pub(crate) mod members;
pub(crate) mod peer_keys;
pub(crate) mod pending_audit;
pub(crate) mod removals;
pub(crate) mod sealing;
pub(crate) mod self_report;
