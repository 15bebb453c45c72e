//! Queries about a running GPU: utilization, link counters, the recovery action, and events.

use std::ffi::{c_int, c_longlong, c_uint, c_ulonglong, c_void};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::{
    INVALID_ARGUMENT, NOT_SUPPORTED, SUCCESS, TIMEOUT, counter, done, put, small, with, with_gpu,
};
use crate::control::{Control, Gpu, events};
use crate::fault::{Counter, Fault};

#[repr(C)]
pub struct Utilization {
    gpu: c_uint,
    memory: c_uint,
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetUtilizationRates(
    device: *mut c_void,
    out: *mut Utilization,
) -> c_uint {
    with_gpu(device, |gpu, index| {
        let gpu =
            gpu.utilization.unwrap_or(if events::has(index, events::WORKED) { 100 } else { 0 });
        // SAFETY: the library's contract.
        unsafe { put(out, Utilization { gpu, memory: gpu / 2 }) }
    })
}

#[repr(C)]
pub struct ViolationTime {
    micros: c_ulonglong,
    nanos: c_ulonglong,
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetViolationStatus(
    device: *mut c_void,
    policy: c_uint,
    out: *mut ViolationTime,
) -> c_uint {
    with_gpu(device, |_, _| {
        // Only the power and thermal policies are supported.
        if policy > 1 {
            return Err(NOT_SUPPORTED);
        }
        // SAFETY: the library's contract.
        unsafe { put(out, ViolationTime { micros: 1, nanos: 0 }) }
    })
}

/// A field id and its value. The layout is that of `nvmlFieldValue_t` in nvml.h.
#[repr(C)]
pub struct FieldValue {
    id: c_uint,
    scope: c_uint,
    timestamp: c_longlong,
    latency: c_longlong,
    kind: c_uint,
    code: c_uint,
    value: c_ulonglong,
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetFieldValues(
    device: *mut c_void,
    count: c_int,
    values: *mut FieldValue,
) -> c_uint {
    with_gpu(device, |gpu, index| {
        let count = usize::try_from(count).map_err(|_| INVALID_ARGUMENT)?;
        if values.is_null() {
            return Err(INVALID_ARGUMENT);
        }
        let recovery = gpu.faults.iter().find_map(|fault| {
            if let Fault::Recovery { action } = fault { Some(*action) } else { None }
        });
        let recovery = recovery.filter(|_| events::has(index, events::WORKED)).unwrap_or(0);
        for nth in 0..count {
            // SAFETY: the library's contract: there are that many.
            let it = unsafe { &mut *values.add(nth) };
            let has_link = gpu.compute.0 >= 10 && it.scope < gpu.nvlinks;
            let answer = match it.id {
                // NVLink 5: damaged packets and recoveries.
                208 if has_link => {
                    Some(small(link_counter(gpu, index, it.scope, Counter::NvlinkCrc)))
                }
                215 if has_link => {
                    Some(small(link_counter(gpu, index, it.scope, Counter::NvlinkRecovery)))
                }
                // The memory's temperature, and the recovery action.
                82 => Some(50),
                230 => Some(recovery),
                _ => None,
            };
            it.kind = 1;
            it.code = if answer.is_some() { SUCCESS } else { NOT_SUPPORTED };
            it.value = answer.unwrap_or(0).into();
        }
        Ok(())
    })
}

/// All planted errors are on the first link.
fn link_counter(gpu: &Gpu, index: usize, link: c_uint, which: Counter) -> u64 {
    if link == 0 { counter(gpu, index, which) } else { 0 }
}

/// Whether a mode is on, and will be after a restart.
///
/// # Safety
/// Both are null, or may be written.
unsafe fn put_mode(now: *mut c_uint, then: *mut c_uint, is_on: bool) -> Result<(), c_uint> {
    // SAFETY: the caller guarantees it.
    unsafe {
        put(now, is_on.into())?;
        put(then, is_on.into())
    }
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetMigMode(
    device: *mut c_void,
    now: *mut c_uint,
    then: *mut c_uint,
) -> c_uint {
    // SAFETY: the library's contract.
    with_gpu(device, |gpu, _| unsafe { put_mode(now, then, gpu.mig) })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetEccMode(
    device: *mut c_void,
    now: *mut c_uint,
    then: *mut c_uint,
) -> c_uint {
    // SAFETY: the library's contract.
    with_gpu(device, |gpu, _| unsafe { put_mode(now, then, gpu.ecc) })
}

/// Errors of caches (nvml.h, `nvmlEccSramErrorStatus_v1_t`).
#[repr(C)]
pub struct SramErrors {
    version: c_uint,
    counts: [c_ulonglong; 11],
    is_exceeded: c_uint,
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetSramEccErrorStatus(
    device: *mut c_void,
    out: *mut SramErrors,
) -> c_uint {
    with_gpu(device, |gpu, index| {
        let is_exceeded = (counter(gpu, index, Counter::SramExceeded) > 0).into();
        // SAFETY: the library's contract.
        unsafe { put(out, SramErrors { version: 0, counts: [0; 11], is_exceeded }) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetNvLinkState(
    device: *mut c_void,
    link: c_uint,
    out: *mut c_uint,
) -> c_uint {
    with_gpu(device, |gpu, _| {
        if gpu.nvlinks == 0 {
            return Err(NOT_SUPPORTED);
        }
        // SAFETY: the library's contract.
        unsafe { put(out, c_uint::from(link < gpu.nvlinks)) }
    })
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetNvLinkErrorCounter(
    device: *mut c_void,
    link: c_uint,
    which: c_uint,
    out: *mut c_ulonglong,
) -> c_uint {
    with_gpu(device, |gpu, index| {
        if link >= gpu.nvlinks {
            return Err(NOT_SUPPORTED);
        }
        let value = match which {
            0 => link_counter(gpu, index, link, Counter::NvlinkReplay),
            1 => link_counter(gpu, index, link, Counter::NvlinkRecovery),
            2 => link_counter(gpu, index, link, Counter::NvlinkCrc),
            3 => 0,
            _ => return Err(INVALID_ARGUMENT),
        };
        // SAFETY: the library's contract.
        unsafe { put(out, value) }
    })
}

/// The devices that are registered for events. There is only one event set.
static REGISTERED: Mutex<Vec<usize>> = Mutex::new(Vec::new());
/// The events that were delivered: device and code.
static DELIVERED: Mutex<Vec<(usize, u32)>> = Mutex::new(Vec::new());
/// Kinds of events, as the library numbers them: critical ones of the driver.
const CRITICAL: c_ulonglong = 8;

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlEventSetCreate(out: *mut *mut c_void) -> c_uint {
    // SAFETY: the library's contract.
    with(|_| unsafe { put(out, std::ptr::without_provenance_mut(1)) })
}

#[unsafe(no_mangle)]
pub extern "C" fn nvmlEventSetFree(_set: *mut c_void) -> c_uint {
    SUCCESS
}

#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlDeviceGetSupportedEventTypes(
    device: *mut c_void,
    out: *mut c_ulonglong,
) -> c_uint {
    // SAFETY: the library's contract.
    with_gpu(device, |_, _| unsafe { put(out, CRITICAL) })
}

#[unsafe(no_mangle)]
pub extern "C" fn nvmlDeviceRegisterEvents(
    device: *mut c_void,
    types: c_ulonglong,
    _set: *mut c_void,
) -> c_uint {
    with_gpu(device, |_, index| {
        if types & !CRITICAL != 0 {
            return Err(NOT_SUPPORTED);
        }
        REGISTERED.lock().push(index);
        Ok(())
    })
}

#[repr(C)]
pub struct EventData {
    device: *mut c_void,
    kind: c_ulonglong,
    data: c_ulonglong,
    instance: c_uint,
    compute_instance: c_uint,
}

/// Polls, because another process may cause the event.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn nvmlEventSetWait_v2(
    _set: *mut c_void,
    out: *mut EventData,
    millis: c_uint,
) -> c_uint {
    const STEP: c_uint = 20;
    for _ in 0..=millis / STEP {
        if let Some((index, code)) = next_event() {
            let device = std::ptr::without_provenance_mut(index + 1);
            let kind = CRITICAL;
            let data = code.into();
            let it = EventData { device, kind, data, instance: 0, compute_instance: 0 };
            // SAFETY: the library's contract.
            return done(unsafe { put(out, it) });
        }
        thread::sleep(Duration::from_millis(STEP.into()));
    }
    TIMEOUT
}

/// Reads the control file again, because a fault may be planted during a long wait.
fn next_event() -> Option<(usize, u32)> {
    let registered = REGISTERED.lock().clone();
    let mut delivered = DELIVERED.lock();
    let control = Control::from_environment().ok()?;
    for index in registered {
        for fault in control.gpus.get(index).map(|gpu| &gpu.faults).into_iter().flatten() {
            if let Fault::Event { code } = fault
                && events::has(index, events::WORKED)
                && !delivered.contains(&(index, *code))
            {
                delivered.push((index, *code));
                return Some((index, *code));
            }
        }
    }
    None
}
