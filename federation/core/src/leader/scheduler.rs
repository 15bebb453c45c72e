//! The steps that follow each plan.

mod burn_in_requests;
pub(crate) mod idle_grants;
pub(crate) mod unplaced_jobs;
