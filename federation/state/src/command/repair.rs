//! The commands for repairs. All since `ClusterVersion::REPAIRS`.

specs::message! {
    pub struct SetRepairPolicy {
        /// A gang may preempt jobs of its own priority to replace a failed node.
        1 => preempts_equal_priority: bool,
    }
}
