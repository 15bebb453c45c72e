//! The requests and the limits of a pod's container.

crate::message! {
    #[derive(Copy, Default)]
    pub struct PodResources {
        1 => requests: PodAmounts,
        2 => limits: PodAmounts,
    }

    /// Zero means that the container names no such amount.
    #[derive(Copy, Default)]
    pub struct PodAmounts {
        1 => cpu_milli: u32,
        2 => memory_mib: u32,
        3 => disk_mib: u32,
    }
}
