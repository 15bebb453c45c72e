//! Translates the site's GPU indexes into CUDA's device numbers when an attempt starts.
//!
//! The site numbers GPUs as NVML did when the agent started. CUDA numbers those that it can use at
//! the moment, so a GPU that drops off the bus shifts the numbers after it. Tasks get numbers
//! rather than UUIDs because DeepSpeed and other programs parse them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use specs::gpu::GpuInfo;
use specs::id::GpuIndex;
use tokio::sync::Mutex;

use crate::gpu::burn_in;

#[derive(Debug)]
pub(crate) struct CudaOrder {
    /// Empty for declared GPUs.
    uuids: BTreeMap<GpuIndex, String>,
    /// The number of enumerations that have begun.
    begun: AtomicU64,
    /// The latest enumeration; none if CUDA did not answer.
    latest: Mutex<Option<Vec<String>>>,
}

impl CudaOrder {
    pub(crate) fn new(gpus: &[GpuInfo]) -> Self {
        let known = gpus.iter().filter(|gpu| !gpu.uuid.is_empty());
        let uuids = known.map(|gpu| (gpu.index, gpu.uuid.clone())).collect();
        Self { uuids, begun: AtomicU64::new(0), latest: Mutex::new(None) }
    }

    /// The sorted entries of `CUDA_VISIBLE_DEVICES` for these GPUs.
    ///
    /// # Errors
    /// CUDA does not list one of them.
    pub(crate) async fn devices(&self, gpus: &[GpuIndex]) -> Result<Vec<String>, String> {
        if self.uuids.is_empty() || gpus.is_empty() {
            return Ok(Vec::new());
        }
        let listed = self.enumerate().await;
        let wanted = self.uuids.iter().filter(|(index, _)| gpus.contains(index));
        let Some(listed) = listed else {
            // A UUID never names another GPU.
            return Ok(wanted.map(|(_, uuid)| uuid.clone()).collect());
        };
        let mut numbers = Vec::new();
        for (index, uuid) in wanted {
            let number = listed.iter().position(|it| it == uuid);
            numbers.push(number.ok_or_else(|| format!("CUDA does not list GPU {index} ({uuid})"))?);
        }
        numbers.sort_unstable();
        Ok(numbers.iter().map(ToString::to_string).collect())
    }

    /// Attempts that start together share an enumeration, provided that it began after their call.
    async fn enumerate(&self) -> Option<Vec<String>> {
        let begun_before = self.begun.load(Ordering::Relaxed);
        let mut latest = self.latest.lock().await;
        if self.begun.load(Ordering::Relaxed) == begun_before {
            self.begun.fetch_add(1, Ordering::Relaxed);
            *latest = burn_in::cuda_uuids().await;
            if latest.is_none() {
                tracing::warn!("CUDA does not list its devices; tasks get their GPUs by UUID");
            }
        }
        latest.clone()
    }
}
