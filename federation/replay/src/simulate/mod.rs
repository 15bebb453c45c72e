//! What if: jobs of trace files, on sites that an operator makes up, in virtual time.
//!
//! ```text
//!   jobs, sites ─▶ scenario ─▶ engine ─┬▶ site: State, Leader, agents     ─▶ books ─▶ report
//!                                      └▶ site: State, Leader, agents
//! ```
//!
//! Each site is agreed state of `federation-core` with its leader, and each decision is the
//! core's: `plan` proposes, `apply` rechecks, a home draws loans on grants that a host made by its
//! lend rules, over the very reports and orders that controllers send.
//!
//! # Invariants
//! * How long a job will run is known to the engine alone: no spec, report or order has it.
//! * Equal scenarios give equal reports; chance is in the copies of jobs only.
//! * Between two instants nothing is lost, late or repeated, and nothing takes time: what the
//!   network, the log and the launch of a process cost is absent, and so are failures.
//!
//! Deliberately absent: CPU and memory of nodes, moving of data.

pub mod compare;
mod engine;
mod error;
pub mod file;
pub mod html;
mod notes;
mod plot;
pub mod prices;
mod recorder;
mod report;
mod scenario;
mod site;
pub mod sweep;
mod tenants;
mod time;

use crate::read::Progress;
pub use crate::simulate::error::{LOAD_MAX, SimulateError};
pub use crate::simulate::report::{Energy, Report, Series, SiteReport, Spill, Waits};
pub use crate::simulate::scenario::{
    Amount, Lending, Manner, NodeLayout, Pick, PlannerPolicy, SITE_NODES_MAX, SITES_MAX, Scenario,
    SiteSetting, SiteSetup, Source,
};

/// Runs the scenario.
///
/// # Errors
/// It cannot be made of these jobs and sites.
pub fn simulate(scenario: &Scenario, progress: &mut dyn Progress) -> Result<Report, SimulateError> {
    run(scenario, false, progress)
}

/// As [`simulate`], and checks the invariants of agreed state after each command, which takes as
/// long as there is state: for tests.
///
/// # Errors
/// As there, or the first violation.
pub fn simulate_checked(scenario: &Scenario) -> Result<Report, SimulateError> {
    run(scenario, true, &mut crate::read::NoProgress)
}

fn run(
    scenario: &Scenario,
    is_checked: bool,
    progress: &mut dyn Progress,
) -> Result<Report, SimulateError> {
    let jobs = scenario.jobs()?;
    let outcome = engine::run(scenario, &jobs, is_checked, progress)?;
    Ok(report::told(scenario, &jobs, &outcome))
}
