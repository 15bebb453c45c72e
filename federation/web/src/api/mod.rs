//! The handlers of the routes.

pub(crate) mod endpoint_keys;
pub(crate) mod events;
pub(crate) mod files;
pub(crate) mod jobs;
pub(crate) mod overview;
pub(crate) mod rerun;
pub(crate) mod secrets;
pub(crate) mod site;
pub(crate) mod submit;
pub(crate) mod submit_options;
pub(crate) mod tokens;
pub(crate) mod usage;
