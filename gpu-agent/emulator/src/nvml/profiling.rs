//! The utilization of a GPU's units between two samples (GPM), from compute capability 9.0 on.

use std::ffi::{c_char, c_uint, c_void};

use super::{INVALID_ARGUMENT, NOT_SUPPORTED, SUCCESS, done, put, with_gpu};
use crate::control::events;

/// Most metrics of one query.
const METRICS_MAX: usize = 210;

#[repr(C)]
pub struct GpmSupport {
    version: c_uint,
    is_supported: c_uint,
}

/// One number (nvml.h, `nvmlGpmMetric_t`).
#[repr(C)]
pub struct GpmMetric {
    id: c_uint,
    code: c_uint,
    value: f64,
    /// Its short and its long name, and its unit.
    texts: [*const c_char; 3],
}

#[repr(C)]
pub struct GpmMetrics {
    version: c_uint,
    count: c_uint,
    samples: [*mut c_void; 2],
    metrics: [GpmMetric; METRICS_MAX],
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlGpmQueryDeviceSupport(
    device: *mut c_void,
    out: *mut GpmSupport,
) -> c_uint {
    with_gpu(device, |gpu, _| {
        let is_supported = (gpu.compute.0 >= 9).into();
        // SAFETY: the library's contract.
        unsafe { put(out, GpmSupport { version: 1, is_supported }) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlGpmSampleAlloc(out: *mut *mut c_void) -> c_uint {
    // SAFETY: the library's contract.
    done(unsafe { put(out, Box::into_raw(Box::new(false)).cast()) })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlGpmSampleFree(sample: *mut c_void) -> c_uint {
    if !sample.is_null() {
        // SAFETY: the library's contract: it was made above, and is not used again.
        drop(unsafe { Box::from_raw(sample.cast::<bool>()) });
    }
    SUCCESS
}

/// A sample records whether the GPU has worked.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlGpmSampleGet(device: *mut c_void, sample: *mut c_void) -> c_uint {
    with_gpu(device, |gpu, index| {
        if gpu.compute.0 < 9 {
            return Err(NOT_SUPPORTED);
        }
        // SAFETY: the library's contract: the sample was made above.
        unsafe { put(sample.cast::<bool>(), events::has(index, events::WORKED)) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlGpmMetricsGet(out: *mut GpmMetrics) -> c_uint {
    // SAFETY: the library's contract.
    let Some(it) = (unsafe { out.as_mut() }) else { return INVALID_ARGUMENT };
    let [_, last] = it.samples;
    // SAFETY: the same: a sample that was made above.
    let Some(has_worked) = (unsafe { last.cast::<bool>().as_ref() }) else {
        return INVALID_ARGUMENT;
    };
    let count = usize::try_from(it.count).unwrap_or(usize::MAX).min(METRICS_MAX);
    for metric in it.metrics.iter_mut().take(count) {
        metric.code = SUCCESS;
        metric.value = if *has_worked { 50.0 } else { 0.0 };
        metric.texts = [c"".as_ptr(); 3];
    }
    SUCCESS
}
