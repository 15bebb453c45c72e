//! The sizes at which an elastic gang can run.

use super::JobSpec;

crate::message! {
    /// The allowed numbers of nodes: `min`, `min + step`, and so on up to `max`.
    ///
    /// Invariant: `0 < min < max`, and `step` divides their difference. [`JobSpec::nodes`] is one
    /// of the sizes: `max` in a submission, and the size of the attempt in a lease or loan.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct ElasticSize {
        1 => max: u32,
        2 => min: u32,
        3 => step: u32,
    }
}

impl ElasticSize {
    /// The largest allowed size that does not exceed `nodes`.
    #[must_use]
    pub fn largest_within(self, nodes: u32) -> Option<u32> {
        let above_min = nodes.min(self.max).checked_sub(self.min)?;
        Some(self.min + above_min - above_min.checked_rem(self.step)?)
    }

    #[must_use]
    pub fn allows(self, nodes: u32) -> bool {
        self.largest_within(nodes) == Some(nodes)
    }
}

impl JobSpec {
    /// The number of nodes that the submitter has requested.
    #[must_use]
    pub fn max_nodes(&self) -> u32 {
        self.elastic.map_or(self.nodes, |size| size.max)
    }

    /// The fewest nodes on which the job runs.
    #[must_use]
    pub fn min_nodes(&self) -> u32 {
        self.elastic.map_or(self.nodes, |size| size.min)
    }

    /// The same job at another of its sizes.
    #[must_use]
    pub fn with_nodes(&self, nodes: u32) -> Self {
        Self { nodes, ..self.clone() }
    }
}
