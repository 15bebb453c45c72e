//! Restarts jobs.

use std::sync::Arc;

use federation_core::{Command, Outlines, Reply, RestartJob, check_restart};
use specs::fault::{Fault, FaultCode};
use specs::version::ClusterVersion;
use specs::wire::client::{JobRestart, JobsRestarted, RESTARTS_MAX};
use specs::wire::listing::Page;

use crate::access::audited;
use crate::request::ClientRequest;
use crate::service::pages::{PageBudget, fill};
use crate::service::{listing, lookup};
use crate::shared::Shared;

/// Restarts those of the attempts that run. Fails if there is none.
pub(crate) async fn restart(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: JobRestart,
) -> Result<JobsRestarted, Fault> {
    if !(1..=RESTARTS_MAX).contains(&args.attempts.len()) {
        let message = format!("a request restarts between 1 and {RESTARTS_MAX} jobs");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::REPAIRS, "restarting a job")?;
    if args.from_checkpoint != 0 {
        state.version.require(ClusterVersion::V35, "selecting a checkpoint")?;
    }
    let mut commands = Vec::new();
    for attempt in &args.attempts {
        let found = lookup::find_by_id(shared, request, &state, attempt.job).await?;
        if found.archived {
            check_restart(&state, &found.job, attempt.epoch)?;
        }
        let from_checkpoint = args.from_checkpoint;
        let restart = RestartJob { job: attempt.job, epoch: attempt.epoch, from_checkpoint };
        commands.push(Command::RestartJob(restart));
    }
    let outcomes = audited::agree(shared, request, commands).await?;
    let state = shared.group.state();
    let mut restarted = Vec::new();
    let mut refusal = None;
    for (attempt, outcome) in args.attempts.iter().zip(outcomes) {
        if let Reply::Refused(fault) = outcome.reply {
            refusal.get_or_insert(fault);
        } else {
            restarted.extend(state.jobs.get(&attempt.job));
        }
    }
    if let Some(fault) = refusal.filter(|_| restarted.is_empty()) {
        return Err(fault);
    }
    let principal = request.principal()?;
    let mut outlines = Outlines::default();
    let views = restarted.into_iter().map(|job| {
        (Page::default(), listing::view(shared, principal, &state, job, outlines.of(job)))
    });
    Ok(JobsRestarted { jobs: fill(PageBudget::new(&Page::default(), 0), views).items })
}
