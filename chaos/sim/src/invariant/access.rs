//! The properties of the world of access control.

pub(crate) mod audit_chain;
pub(crate) mod authorized;
pub(crate) mod convergence;
pub(crate) mod groups;
pub(crate) mod list_growth;
pub(crate) mod merges;
pub(crate) mod one_copy;
pub(crate) mod revocations;
pub(crate) mod rollback;
pub(crate) mod settlement;
pub(crate) mod sign_on;
pub(crate) mod site_keys;
pub(crate) mod tokens;
