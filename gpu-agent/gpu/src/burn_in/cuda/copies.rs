//! Copies: between the host and a GPU, within a GPU, and between two.

use std::sync::atomic::Ordering;

use cudarc::driver::result::{self, DriverError};
use cudarc::driver::sys;
use gpu_agent_core::burn_in::links::WrongWord;

use super::{CudaGpu, Failure, Pinned, failure, make_current};

/// Work in one stream runs in order; two streams run concurrently.
pub(in super::super) struct Stream {
    stream: sys::CUstream,
}

/// Another GPU that this one can reach.
pub(in super::super) struct Peer {
    own: sys::CUcontext,
    other: sys::CUcontext,
}

impl CudaGpu {
    /// # Errors
    /// A driver call fails.
    pub(in super::super) fn stream(&self) -> Result<Stream, Failure> {
        let made = result::stream::create(result::stream::StreamKind::Default);
        made.map(|stream| Stream { stream }).map_err(failure("make a stream"))
    }

    /// Starts a copy from the beginning of pinned host memory to the GPU.
    ///
    /// # Errors
    /// A driver call fails.
    pub(in super::super) fn copy_in(
        &self,
        to: u64,
        from: &Pinned,
        bytes: usize,
        within: &Stream,
    ) -> Result<(), Failure> {
        // SAFETY: pinned memory is never freed, and has that many bytes. The callers pass GPU
        // memory that they allocated.
        let started = unsafe {
            let from = std::slice::from_raw_parts(from.words.as_ptr().cast::<u8>(), bytes);
            result::memcpy_htod_async(to, from, within.stream)
        };
        started.map_err(failure("copy to the GPU"))
    }

    /// Starts a copy from the GPU to the beginning of pinned host memory.
    ///
    /// # Errors
    /// A driver call fails.
    pub(in super::super) fn copy_out(
        &self,
        to: &Pinned,
        from: u64,
        bytes: usize,
        within: &Stream,
    ) -> Result<(), Failure> {
        let to = to.words.as_ptr().cast_mut().cast();
        // SAFETY: pinned memory is never freed, and has that many bytes. It is not read before the
        // copy has finished.
        let started = unsafe { sys::cuMemcpyDtoHAsync_v2(to, from, bytes, within.stream) };
        started.result().map_err(failure("copy from the GPU"))
    }

    /// Starts a copy within the GPU's memory.
    ///
    /// # Errors
    /// A driver call fails.
    pub(in super::super) fn copy_within(
        &self,
        to: u64,
        from: u64,
        bytes: usize,
    ) -> Result<(), Failure> {
        // SAFETY: the callers pass memory that they allocated.
        let started = unsafe { result::memcpy_dtod_async(to, from, bytes, std::ptr::null_mut()) };
        started.map_err(failure("copy within the GPU"))
    }

    /// Enables access to another GPU, if that is possible. Makes this GPU the current one.
    ///
    /// # Errors
    /// A driver call fails.
    pub(in super::super) fn peer(&self, other: &CudaGpu) -> Result<Option<Peer>, Failure> {
        self.enable_peer(other).map_err(failure("reach another GPU"))
    }

    fn enable_peer(&self, other: &CudaGpu) -> Result<Option<Peer>, DriverError> {
        let from = self.device()?;
        let to = other.device()?;
        let mut can_access = 0;
        // SAFETY: writes one number; the driver returned both devices.
        unsafe { sys::cuDeviceCanAccessPeer(&raw mut can_access, from, to) }.result()?;
        // SAFETY: contexts are never released; this process exits after its check.
        let own = unsafe { result::primary_ctx::retain(from) }?;
        // SAFETY: the same.
        let other = unsafe { result::primary_ctx::retain(to) }?;
        // SAFETY: the context was just retained.
        unsafe { result::ctx::set_current(own) }?;
        if can_access == 0 {
            return Ok(None);
        }
        // SAFETY: both contexts are retained.
        let enabled = unsafe { sys::cuCtxEnablePeerAccess(other, 0) };
        if enabled != sys::CUresult::CUDA_ERROR_PEER_ACCESS_ALREADY_ENABLED {
            enabled.result()?;
        }
        Ok(Some(Peer { own, other }))
    }

    /// Makes this GPU the current one of this process.
    ///
    /// # Errors
    /// A driver call fails.
    pub(in super::super) fn enter(&self) -> Result<(), Failure> {
        self.device().and_then(make_current).map_err(failure("go to a GPU"))
    }
}

impl Peer {
    /// Starts a copy to the other GPU's memory; this GPU must be the current one.
    ///
    /// # Errors
    /// A driver call fails.
    pub(in super::super) fn copy(&self, to: u64, from: u64, bytes: usize) -> Result<(), Failure> {
        // SAFETY: the callers pass memory that they allocated on both GPUs.
        let started = unsafe {
            result::memcpy_peer_async(self.other, to, self.own, from, bytes, std::ptr::null_mut())
        };
        started.map_err(failure("copy to another GPU"))
    }
}

impl Pinned {
    /// The first `max` words that differ from the expected ones.
    pub(in super::super) fn differing(
        &self,
        expected: impl Iterator<Item = u32>,
        max: usize,
    ) -> Vec<WrongWord> {
        let all = self.words.iter().zip(expected).enumerate();
        let read = all.map(|(nth, (word, want))| WrongWord {
            offset: nth as u64 * 4,
            want,
            got: word.load(Ordering::Relaxed),
        });
        read.filter(|word| word.want != word.got).take(max).collect()
    }
}
