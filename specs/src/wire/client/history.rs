//! The recorded use of a site over time.

use alloc::string::String;
use alloc::vec::Vec;

use crate::unit::{Millis, Timestamp};

/// The names of series. A name that ends with a slash is followed by that of a peer or an account.
pub mod series {
    /// GPUs of this site that run its own jobs.
    pub const OWN_GPUS: &str = "gpus/own";
    /// GPUs of this site that run the jobs of peers.
    pub const LENT_GPUS: &str = "gpus/lent";
    pub const FREE_GPUS: &str = "gpus/free";
    /// GPUs that run nothing and accept nothing.
    pub const UNFIT_GPUS: &str = "gpus/unfit";
    pub const QUEUED_JOBS: &str = "jobs/queued";
    /// GPUs that a peer's jobs hold here.
    pub const LENT_TO: &str = "lent/";
    /// GPUs that this site's jobs hold at a peer.
    pub const BORROWED_FROM: &str = "borrowed/";
    /// GPUs that the jobs of a top-level account hold at all sites.
    pub const ACCOUNT: &str = "account/";
    /// A job's mean utilization of its GPUs, in percent.
    pub const UTILIZATION: &str = "gpu_utilization";
    /// A job's peak of used memory on one GPU.
    pub const MEMORY_MIB: &str = "gpu_memory_mib";
}

crate::message! {
    pub struct HistoryQuery {
        /// How far the answer reaches back.
        1 => span: Millis,
        /// Samples are averaged until about this many points remain; zero for no limit.
        2 => points: u32,
        /// Names of series, or their beginnings up to a slash; empty for all.
        3 => series: Vec<String>,
    }

    /// Points at equal intervals, from the first sample in the span until now.
    pub struct HistoryView {
        /// The beginning of the first interval.
        1 => start: Timestamp,
        2 => step: Millis,
        /// For each interval, false if it has no sample.
        3 => is_sampled: Vec<bool>,
        4 => series: Vec<HistorySeries>,
    }

    pub struct HistorySeries {
        1 => name: String,
        /// For each interval, the mean of its samples in thousandths.
        2 => milli: Vec<u64>,
    }
}
