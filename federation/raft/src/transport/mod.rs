//! The calls and lanes between members.

pub(crate) mod commit_notices;
pub(crate) mod links;
pub(crate) mod member_calls;
pub(crate) mod network;
pub(crate) mod serve;
