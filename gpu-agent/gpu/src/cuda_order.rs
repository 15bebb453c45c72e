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

use crate::burn_in::{self, CudaError};

#[derive(Debug)]
pub struct CudaOrder {
    /// Empty for declared GPUs.
    uuids: BTreeMap<GpuIndex, String>,
    /// The number of enumerations that have begun.
    begun: AtomicU64,
    latest: Mutex<Result<Vec<String>, CudaError>>,
}

impl CudaOrder {
    pub fn new(gpus: &[GpuInfo]) -> Self {
        let known = gpus.iter().filter(|gpu| !gpu.uuid.is_empty());
        let uuids = known.map(|gpu| (gpu.index, gpu.uuid.clone())).collect();
        Self { uuids, begun: AtomicU64::new(0), latest: Mutex::new(Err(CudaError::NoAnswer)) }
    }

    /// The sorted entries of `CUDA_VISIBLE_DEVICES` for these GPUs.
    ///
    /// # Errors
    /// CUDA does not start, or does not list one of them.
    pub async fn devices(&self, gpus: &[GpuIndex]) -> Result<Vec<String>, String> {
        if self.uuids.is_empty() || gpus.is_empty() {
            return Ok(Vec::new());
        }
        let wanted = self.uuids.iter().filter(|(index, _)| gpus.contains(index));
        let listed = match self.enumerate().await {
            Ok(listed) => listed,
            Err(error) => {
                return by_uuid(wanted.map(|(_, uuid)| uuid.clone()).collect(), error).await;
            }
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
    async fn enumerate(&self) -> Result<Vec<String>, CudaError> {
        let begun_before = self.begun.load(Ordering::Relaxed);
        let mut latest = self.latest.lock().await;
        if self.begun.load(Ordering::Relaxed) == begun_before {
            self.begun.fetch_add(1, Ordering::Relaxed);
            *latest = burn_in::cuda_uuids(&[]).await;
        }
        latest.clone()
    }
}

/// Names GPUs by UUID after CUDA has failed to list all. A UUID never names another GPU.
async fn by_uuid(uuids: Vec<String>, error: CudaError) -> Result<Vec<String>, String> {
    // One faulty GPU can prevent the driver from starting with all of them.
    if error != CudaError::NoAnswer
        && let Err(error) = burn_in::cuda_uuids(&uuids).await
        && error != CudaError::NoAnswer
    {
        return Err(error.message().to_owned());
    }
    tracing::warn!(why = error.message(), "CUDA does not list all GPUs; tasks get theirs by UUID");
    Ok(uuids)
}
