//! The command that restarts a job. Since `ClusterVersion::REPAIRS`.

use specs::id::{Epoch, JobId};

specs::message! {
    /// Stops exactly this attempt, so that the job's next one follows.
    pub struct RestartJob {
        1 => job: JobId,
        2 => epoch: Epoch,
    }
}
