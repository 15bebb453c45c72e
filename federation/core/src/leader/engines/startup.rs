//! Follows the containers that a job runs before its agents: their time, and their failure.

use federation_state::command::RecordStartup;
use federation_state::state::NodeRequest;
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::engine::{AllocationReport, StartupReport};

/// The time is committed this often. The rest is not billed if the containers succeed.
const COMMIT_INTERVAL: Millis = Millis(15_000);

/// The command that is due for an open request.
pub(super) fn poll(
    request: &NodeRequest,
    allocation: &AllocationReport,
    at: Timestamp,
) -> Option<RecordStartup> {
    // Only a site of version 29 has passed fields.
    request.spec.pod.as_ref().filter(|pod| !pod.options.passed.is_empty())?;
    let startup = allocation.startup.as_deref()?;
    let detail = allocation.detail.clone();
    let failure = startup.failure.clone().map(|outcome| Outcome { detail, ..outcome });
    let failure = failure.or_else(|| timeout(request, startup));
    let is_due = failure.is_some() || startup.held.minus(request.startup.held) >= COMMIT_INTERVAL;
    is_due.then_some(RecordStartup { request: request.id, held: startup.held, failure, at })
}

fn timeout(request: &NodeRequest, startup: &StartupReport) -> Option<Outcome> {
    let limit = request.spec.shape.time_limit;
    let is_over = startup.is_running && limit > Millis::ZERO && startup.held >= limit;
    let detail = "its init containers have reached its time limit";
    is_over.then(|| Outcome::of(Ending::Stopped, detail).by(Cause::TimeLimit))
}
