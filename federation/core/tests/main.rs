//! The integration tests of the core of a site, as one program.

mod capacity_index;
mod change_log;
mod common;
mod isolation;
mod job_queries;
mod node_requirements;
mod overview;
mod queue;
mod sign_on;
mod site;
mod site_selection;
mod snapshot_chunks;
mod unused_reservations;
mod usage;
