//! The commands that restart a job. Since `ClusterVersion::REPAIRS`.

use specs::id::{Epoch, JobId};

specs::message! {
    /// Stops exactly this attempt, so that the job's next one follows.
    pub struct RestartJob {
        1 => job: JobId,
        2 => epoch: Epoch,
    }

    /// Stops exactly this attempt, and queues the job again however the attempt ends. Since
    /// `ClusterVersion::SLURM_COMMANDS`.
    pub struct RequeueJob {
        1 => job: JobId,
        2 => epoch: Epoch,
    }
}
