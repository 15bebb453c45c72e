//! Keeps an attempt's logs within its share of the disk while they are written.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::output_copy::CopyProgress;
use crate::isolation::disk_limit::DiskMeter;
use crate::output::disk_cleanup::OUTPUT_BYTES_MIN;

pub(super) struct OutputLimit {
    meter: Arc<DiskMeter>,
    /// None if the job names no output file, or after its copy has stalled.
    copy: Option<CopyProgress>,
    written_bytes: u64,
    has_space: bool,
}

impl OutputLimit {
    pub(super) fn new(meter: Arc<DiskMeter>, copy: Option<CopyProgress>) -> Self {
        Self { meter, copy, written_bytes: 0, has_space: true }
    }

    /// Makes room for `len` more bytes. Returns false if they have to be discarded. Blocks on the disk,
    /// and on the copy until `is_finishing` is set.
    pub(super) fn admit(&mut self, len: usize, is_finishing: &AtomicBool) -> bool {
        let checks = self.written_bytes / OUTPUT_BYTES_MIN;
        self.written_bytes += len as u64;
        if self.written_bytes / OUTPUT_BYTES_MIN == checks {
            return self.has_space;
        }
        if checks == 0 {
            self.meter.reclaim_space();
        }
        self.has_space = self.meter.exceeded_output_limit().is_none_or(|limit| {
            self.copy.take_if(|copy| !copy.await_pass(is_finishing));
            // At the end, only the content of the pipes remains.
            is_finishing.load(Ordering::Acquire) || self.meter.trim_output(limit)
        });
        self.has_space
    }
}
