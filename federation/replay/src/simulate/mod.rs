//! What-if simulations: the jobs of trace files on hypothetical sites, in virtual time.
//!
//! ```text
//!   jobs, sites ─▶ scenario ─▶ engine ─┬▶ site: State, Leader, agents     ─▶ recorder ─▶ report
//!                                      └▶ site: State, Leader, agents
//! ```
//!
//! Each site is a `State` of `federation-core` with its `Leader`, and the core makes every
//! decision: the leader plans, and `apply` checks the plan again. A home draws loans on the grants
//! that a host makes under its lend rules. Sites exchange the same messages as controllers do.
//!
//! # Invariants
//! * Only the engine knows the duration of a job. No spec, report or order contains it.
//! * Equal scenarios produce equal reports. Only the copies of jobs and failures are random.
//! * No message is lost, delayed or repeated, and only nodes fail. The network, the log and the
//!   launch of a process take no time.
//!
//! Deliberately absent: CPU and memory of nodes, and the transfer of data.

pub mod compare;
mod engine;
mod error;
mod failures;
pub mod file;
pub mod html;
mod notes;
mod plot;
pub mod prices;
mod protocol_run;
mod recorder;
mod report;
mod scenario;
mod site;
mod site_setup;
pub mod sweep;
mod tenants;
mod time;
mod work;

use crate::read::{NoProgress, Progress};
use crate::simulate::engine::SimulatedWorld;
pub use crate::simulate::error::{LOAD_MAX, SimulateError};
pub use crate::simulate::failures::{FAILURE_RATE_MAX, FAILURE_SPAN_MAX, NodeFailures};
pub(crate) use crate::simulate::protocol_run::{ProtocolSites, run_planner};
pub use crate::simulate::report::{Energy, Report, Series, SiteReport, Spill, Waits};
pub use crate::simulate::scenario::{
    Elasticity, JobFilter, JobOptions, PlannerPolicy, SITES_MAX, Scenario, SiteSetting, Source,
};
pub use crate::simulate::site_setup::{Amount, Lending, NodeLayout, SITE_NODES_MAX, SiteSetup};
pub use crate::simulate::work::{CheckpointCycle, GoodputShares};

/// Runs the scenario.
///
/// # Errors
/// These jobs cannot be simulated on these sites.
pub fn simulate(scenario: &Scenario, progress: &mut dyn Progress) -> Result<Report, SimulateError> {
    run(scenario, false, progress)
}

/// Like [`simulate`], but checks the invariants of the state after each command. Each check is
/// linear in the size of the state, so this is meant for tests.
///
/// # Errors
/// As for [`simulate`], or the first violated invariant.
pub fn simulate_checked(scenario: &Scenario) -> Result<Report, SimulateError> {
    run(scenario, true, &mut NoProgress)
}

fn run(
    scenario: &Scenario,
    is_checked: bool,
    progress: &mut dyn Progress,
) -> Result<Report, SimulateError> {
    let jobs = scenario.jobs()?;
    let mut world = SimulatedWorld::new(scenario, &jobs, is_checked)?;
    while !world.is_over() {
        world.step(progress)?;
    }
    let total = 2 * jobs.jobs.len() as u64;
    progress.step("", total, total);
    Ok(Report::new(scenario, &jobs, &world.finish()))
}
