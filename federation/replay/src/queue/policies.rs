//! The published queueing policies.
//!
//! Source: Hu et al., *Characterization and Prediction of Deep Learning Workloads in Large-Scale
//! GPU Datacenters*, SC 2021, and its artifact (`HeliosArtifact`, commit bdaae10,
//! `framework/QSSF Service`).

/// A queueing policy. Under each, the first job of the queue blocks all others until it fits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServiceRule {
    /// First in, first out.
    Fifo,
    /// Shortest job first. It knows durations.
    Sjf,
    /// Shortest remaining time first. It knows durations, and evicts jobs that would end later.
    Srtf,
}

impl ServiceRule {
    /// Orders waiting jobs by their seconds of work left. The lowest key is served first, and among
    /// equal keys the earliest submission.
    pub(super) fn key(self, remaining: u64) -> u64 {
        match self {
            Self::Fifo => 0,
            Self::Sjf | Self::Srtf => remaining,
        }
    }

    pub(super) fn evicts(self) -> bool {
        self == Self::Srtf
    }
}
