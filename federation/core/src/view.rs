//! Views of the state for users, and explanations of why jobs wait.

pub(crate) mod changes;
pub(crate) mod client;
pub(crate) mod copies;
pub(crate) mod credentials;
mod deadline;
mod dependency;
mod engine;
pub(crate) mod files;
pub(crate) mod isolation;
pub(crate) mod job_overview;
pub(crate) mod lending;
pub(crate) mod logs;
mod next_step;
pub(crate) mod outage;
pub(crate) mod progress;
pub(crate) mod purge;
pub(crate) mod quota;
pub(crate) mod recovered;
pub(crate) mod redaction;
pub(crate) mod reservation;
pub(crate) mod site_overview;
pub(crate) mod stores;
pub(crate) mod usage;
pub(crate) mod user;
pub(crate) mod warnings;
pub(crate) mod why;
mod yielding;
