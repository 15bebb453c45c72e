//! The messages by which a host and a home sign records, and the entries in which both store them.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use super::close::ClosingReport;
use super::reading::{Consumption, Efficiency, GpuLoad};
use super::record::{TaggedRecord, UsageRecord};
use crate::codec::Blob;
use crate::id::{Epoch, JobId};
use crate::unit::{MicroEuro, Timestamp};

/// Most records in a batch. With the largest labels, its entry still fits into one response.
pub const BATCH_RECORDS_MAX: usize = 256;

crate::message! {
    /// Asks a host for signed records of a loan.
    #[derive(Copy)]
    pub struct LoanBilling {
        /// The host's price of a GPU-hour when the home placed the attempt.
        1 => price: Option<MicroEuro>,
        /// The home accepts the time for which temporary nodes are held, also after the loan.
        570 => counts_allocation: bool,
    }

    /// The part of a host's report that concerns usage.
    pub struct HostUsage {
        /// The power of a GPU without an energy counter.
        1 => gpu_watts: u32,
        /// Repeated until the home has answered it.
        2 => batch: Option<UsageBatch>,
        /// Empty in most reports.
        3 => running: Vec<GuestUsage>,
        /// The host answers `peer.batches`. False from earlier releases.
        340 => serves_batches: bool,
        /// None below `ClusterVersion::BILLING`. Such a host also ignores the alias of a loan.
        1590 => closing: Option<Box<ClosingReport>>,
    }

    /// What a running guest has consumed since its last record.
    #[derive(Copy)]
    pub struct GuestUsage {
        1 => job: JobId,
        2 => epoch: Epoch,
        3 => consumption: Consumption,
        4 => efficiency: Efficiency,
        /// None without a recent sample, and from earlier releases.
        1850 => load: Option<GpuLoad>,
    }

    /// Records of one month.
    pub struct UsageBatch {
        /// With the host's signature, and without the home's answer.
        1 => receipt: BatchReceipt,
        2 => records: Vec<UsageRecord>,
    }

    /// What the two sites state about a batch.
    #[derive(Default)]
    pub struct BatchReceipt {
        /// It rises with each batch of a host, also over a restore.
        1 => number: u64,
        /// The number of the host's previous batch for this home and month; zero for the first.
        2 => previous: u64,
        3 => host_signature: Blob,
        /// The home's reasons, by the position of the record.
        4 => disputes: BTreeMap<u32, String>,
        5 => home_signature: Blob,
    }

    /// An entry of a site's usage journal.
    pub struct UsageEntry {
        1 => number: u64,
        /// The hash of the previous entry.
        2 => previous: Blob,
        4 => records: Vec<TaggedRecord>,
        /// Present if the records are a batch.
        5 => receipt: Option<BatchReceipt>,
    }

    /// A record that a home has refused to sign.
    pub struct UsageDispute {
        1 => at: Timestamp,
        /// Names the attempt and the reason.
        2 => text: String,
    }
}
