//! The history of the site's use. Each controller samples its own state, and the leader answers
//! from its own samples. Nothing here is agreed, and nothing here decides anything.
//!
//! Only the leader hears how busy the GPUs of jobs are, so it sends those samples to the others.

mod file;
mod jobs;
pub(crate) mod recorder;
mod samples;
mod tier;

use std::sync::Arc;

use fabric_daemon::beside;
use federation_core::{history_sample, session_tenant};
use federation_raft::REACHABLE_SPAN;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::JobId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{HistoryQuery, HistoryView};
use specs::wire::method::Method;

use crate::reachability::controller_calls::{call_controller, other_controllers};
use crate::request::{ClientRequest, decode};
use crate::shared::Shared;
use jobs::JobSamples;
use samples::{SAMPLE_INTERVAL, Sample};

/// A controller with more entries to apply has an outdated state.
const LAG_ENTRIES_MAX: u64 = 1_000;
/// How soon a sample is tried again within its interval.
const RETRY_PAUSE: Millis = Millis(1_000);

/// Takes a sample in each interval in which this controller's state is current.
pub(crate) async fn sample_periodically(shared: Arc<Shared>) {
    let mut skipped = 0;
    loop {
        let at = shared.env.clock.wall();
        if !is_current(&shared) {
            shared.env.sleep(RETRY_PAUSE).await;
            continue;
        }
        // After the clock has jumped back, the time that has lasted longer counts as correct.
        if shared.history.samples_after(at) > skipped {
            skipped += 1;
            shared.env.sleep(SAMPLE_INTERVAL).await;
            continue;
        }
        skipped = 0;
        let state = shared.group.state();
        let owner = shared.clone();
        let recording = beside::run("history", move || {
            owner.history.record(&state, &Sample { at, values: history_sample(&state) });
        });
        // Without a thread, the interval stays a gap.
        let _ = recording.await;
        let elapsed = shared.env.clock.wall().0 % SAMPLE_INTERVAL.0;
        shared.env.sleep(Millis(SAMPLE_INTERVAL.0 - elapsed)).await;
    }
}

/// Samples the jobs in each interval in which this controller leads.
pub(crate) async fn sample_jobs_periodically(shared: Arc<Shared>) {
    loop {
        // A timer that fires in the middle of an interval may be early or late.
        let elapsed = (shared.env.clock.wall().0 + SAMPLE_INTERVAL.0 / 2) % SAMPLE_INTERVAL.0;
        shared.env.sleep(Millis(SAMPLE_INTERVAL.0 - elapsed)).await;
        let Some(samples) = shared.run_long(|| sample_jobs(&shared)) else { continue };
        let body = samples.encode();
        let others = other_controllers(&shared);
        let method = Method::HistoryKeep;
        let calls = others
            .iter()
            .map(|it| call_controller(&shared, it, method, body.clone(), method.deadline()));
        // A controller that misses the samples has a gap.
        let _ = tokio::join!(keep_job_samples(&shared, &body), futures::future::join_all(calls));
    }
}

fn sample_jobs(shared: &Shared) -> Option<JobSamples> {
    let state = shared.group.state();
    if state.version < ClusterVersion::ENDPOINTS {
        return None;
    }
    let loads = shared.with_leader(|leader, now| leader.job_loads(now, &state)).ok()?;
    let mut samples = JobSamples::new(shared.env.clock.wall(), loads);
    for id in samples.loads.keys() {
        let Some(tenant) = state.jobs.get(id).and_then(session_tenant) else { continue };
        samples.tenants.entry(tenant).or_default().jobs.push(*id);
    }
    (!samples.loads.is_empty()).then_some(samples)
}

pub(crate) async fn keep_job_samples(shared: &Arc<Shared>, body: &[u8]) -> Result<(), Fault> {
    let samples: JobSamples = decode(body)?;
    let owner = shared.clone();
    let kept = beside::run("history", move || owner.history.record_jobs(&samples)).await;
    kept.map_err(|error| Fault::new(FaultCode::Busy, error.to_string()))
}

/// The caller has checked that its user may see the jobs.
pub(crate) async fn of_jobs(shared: &Arc<Shared>, ids: Vec<JobId>) -> Result<HistoryView, Fault> {
    let owner = shared.clone();
    let view = beside::run("history", move || owner.history.view_of_jobs(&ids)).await;
    view.map_err(|error| Fault::new(FaultCode::Busy, error.to_string()))
}

fn is_current(shared: &Shared) -> bool {
    let metrics = shared.group.metrics();
    // The only voter of a site hears from nobody.
    let is_alone =
        metrics.is_leader && shared.group.members().iter().filter(|it| it.voter).count() == 1;
    (is_alone || shared.group.heard().is_some_and(|heard| heard <= REACHABLE_SPAN))
        && metrics.committed.saturating_sub(metrics.applied) <= LAG_ENTRIES_MAX
        && shared.group.inspect(|state| state.site.is_some())
}

pub(crate) async fn show(
    shared: &Shared,
    request: &ClientRequest,
    query: HistoryQuery,
) -> Result<HistoryView, Fault> {
    let state = shared.confirm().await?;
    let principal = request.principal()?;
    let now = shared.env.clock.wall();
    Ok(shared.run_long(|| shared.history.view(&state, principal, &query, now)))
}
