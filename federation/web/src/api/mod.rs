//! The handlers of the routes.

mod amounts;
pub(crate) mod earlier_job;
pub(crate) mod endpoint_keys;
pub(crate) mod events;
pub(crate) mod files;
mod job_text;
pub(crate) mod jobs;
pub(crate) mod notebooks;
pub(crate) mod overview;
mod ranges;
pub(crate) mod rerun;
pub(crate) mod secrets;
pub(crate) mod site;
pub(crate) mod storage;
pub(crate) mod submit;
pub(crate) mod submit_options;
pub(crate) mod terms;
pub(crate) mod tokens;
mod upload;
pub(crate) mod usage;
pub(crate) mod users;
