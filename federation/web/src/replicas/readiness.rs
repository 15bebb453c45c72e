//! Tells whether a job takes requests, so that its predecessor can be cancelled.

use federation_client::documents::job::{account, name, state_text};
use federation_client::{ClientError, ClientResult};
use futures::future::join_all;
use schemars::JsonSchema;
use serde::Serialize;
use specs::fault::FaultCode;
use specs::id::{EndpointLabel, JobId, UserId};
use specs::wire::client::{JobState, JobView};

use super::endpoint::ReplicaFilter;
use super::table::ReplicaTable;

/// Whether the server of an exposed job takes requests.
#[derive(Serialize, JsonSchema)]
pub struct JobReadiness {
    /// For an array: whether all elements do that have not ended.
    pub ready: bool,
    /// Empty if it is ready.
    pub reason: String,
}

impl ReplicaFilter for JobId {
    fn admits(&self, job: JobId, _: Option<&UserId>) -> bool {
        *self == job
    }

    fn sees_reasons(&self) -> bool {
        true
    }
}

impl JobReadiness {
    /// Probes a job, or the elements of an array.
    ///
    /// # Errors
    /// The job is not exposed, or has ended.
    pub async fn of(table: &ReplicaTable, jobs: &[JobView]) -> ClientResult<Self> {
        let first = jobs.first().ok_or_else(|| ClientError::internal("no job is selected"))?;
        let label = label_of(first).ok_or_else(|| {
            ClientError::usage(format!("{} has no address", name(first)))
                .with_hint("submit it with --expose NAME, or with `spec.expose`")
        })?;
        let mut checks = Vec::new();
        for job in jobs.iter().filter(|job| !job.state.is_terminal()) {
            checks.push(obstacle(table, &label, job));
        }
        if checks.is_empty() {
            return Err(ClientError::new(FaultCode::Conflict, describe(first))
                .with_hint(format!("see `federation job logs {}`", first.id)));
        }
        let reason = join_all(checks).await.into_iter().flatten().next();
        Ok(Self { ready: reason.is_none(), reason: reason.unwrap_or_default() })
    }
}

async fn obstacle(table: &ReplicaTable, label: &EndpointLabel, job: &JobView) -> Option<String> {
    if job.state != JobState::Running {
        return Some(describe(job));
    }
    table.choose(label, &job.url, &job.id).await.err()
}

fn label_of(job: &JobView) -> Option<EndpointLabel> {
    Some(job.spec.expose.as_ref()?.endpoint(account(job).parse().ok()?, &job.submitter)?.label())
}

fn describe(job: &JobView) -> String {
    let separator = if job.reason.is_empty() { "" } else { ": " };
    format!("{} is {}{separator}{}", name(job), state_text(job), job.reason)
}
