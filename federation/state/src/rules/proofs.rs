//! Tests whether a GPU's proof meets a job's demand.

use specs::gpu::ProofSummary;
use specs::job::NodeRequirements;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;

use crate::state::{Gpu, RecordedProof};

/// The site version that introduces this feature.
pub const SINCE: ClusterVersion = ClusterVersion::DEMANDS;

impl RecordedProof {
    /// The age of the proof at that time, by the site's clock.
    pub(crate) fn age(&self, at: Timestamp) -> Millis {
        Millis(at.0.saturating_sub(self.at.0))
    }

    #[must_use]
    pub fn is_of(&self, passed: &ProofSummary) -> bool {
        (self.tier, self.passed_at) == (passed.tier, passed.at)
    }
}

/// True if the GPU's proof meets the job's demand at that time.
pub fn will_do(needs: &NodeRequirements, gpu: &Gpu, at: Timestamp) -> bool {
    needs.proof.as_ref().is_none_or(|need| {
        gpu.proven.as_ref().is_some_and(|proven| need.is_met(proven.tier, proven.age(at)))
    })
}
