//! Restarts jobs.

use specs::id::Epoch;
use specs::version::ClusterVersion;
use specs::wire::client::{JobAttempt, JobRestart, JobView};
use specs::wire::method::rpc;

use super::files::checkpoints::{for_one_job, number_of};
use super::show::select;
use crate::{Client, ClientResult};

/// Restarts a job, or the running elements of an array, and returns them. The request names their
/// attempts, by default the current ones, so it may be sent again after a lost answer.
pub async fn restart(
    client: &mut Client,
    text: &str,
    epoch: Option<Epoch>,
) -> ClientResult<Vec<JobView>> {
    restart_from(client, text, epoch, None).await
}

/// As [`restart`]. The next attempt starts from the checkpoint with that name, if one is given.
pub async fn restart_from(
    client: &mut Client,
    text: &str,
    epoch: Option<Epoch>,
    checkpoint: Option<&str>,
) -> ClientResult<Vec<JobView>> {
    let mut jobs = select(client, text).await?;
    client.require_version(ClusterVersion::REPAIRS, "restarting a job").await?;
    if jobs.iter().any(is_under_way) {
        jobs.retain(is_under_way);
    } else {
        // The site says why it cannot be restarted.
        jobs.truncate(1);
    }
    let from_checkpoint = match (checkpoint, jobs.as_slice()) {
        (None, _) => 0,
        (Some(name), [job]) => number_of(client, job.id, name).await?,
        (Some(_), _) => return Err(for_one_job(text)),
    };
    let attempts =
        jobs.iter().map(|job| JobAttempt { job: job.id, epoch: epoch.unwrap_or(job.epoch) });
    let request = JobRestart { attempts: attempts.collect(), from_checkpoint };
    Ok(client.call(rpc::JobRestart, &request).await?.jobs)
}

fn is_under_way(job: &JobView) -> bool {
    job.epoch > Epoch(0) && !job.state.is_terminal()
}
