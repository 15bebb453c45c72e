//! The client side of a run, on local and on live sites: jobs, submissions and queries.

pub(crate) mod client;
pub(crate) mod heartbeat_job;
pub(crate) mod load;
pub(crate) mod site_queries;
mod stored_files;
mod task_files;
