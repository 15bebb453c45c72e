//! The only module that calls the CUDA driver, through cudarc. The library is loaded at run time;
//! the build needs nothing of it.
//!
//! cudarc panics if the library or one of its functions is absent, so both are checked first.
#![expect(unsafe_code, reason = "the driver's interface is C")]

mod copies;

use std::cell::Cell;
use std::ffi::{CString, c_void};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use cudarc::driver::result::{self, DriverError};
use cudarc::driver::sys;
use serde::{Deserialize, Serialize};

use crate::driver_failure::DriverProblem;

pub(super) use copies::Stream;

/// The CUDA release whose PTX and functions are used. Older drivers cannot load that PTX.
const RELEASE_MIN: i32 = 12_080;

/// Why there are no measurements.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Failure {
    pub kind: FailureKind,
    #[serde(default)]
    pub problem: DriverProblem,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum FailureKind {
    /// No driver, a stub, or no device.
    NoGpu,
    /// The driver is unusable, or a call failed.
    Driver,
    /// The driver rejects the kernels.
    Kernels,
    /// The device failed while it worked.
    Device,
    /// A kernel trapped: by the device's fault, or by its own if no real GPU has run it yet.
    Trap,
}

impl Failure {
    pub(super) fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        Self { kind, problem: DriverProblem::Other, message: message.into() }
    }

    fn of(problem: DriverProblem, message: impl Into<String>) -> Self {
        Self { problem, ..Self::driver(message) }
    }

    /// True if the failure shows that the GPU is faulty.
    pub(super) fn is_of_device(&self) -> bool {
        match self.kind {
            FailureKind::Device | FailureKind::Trap => true,
            FailureKind::NoGpu | FailureKind::Driver | FailureKind::Kernels => false,
        }
    }

    pub(super) fn driver(message: impl Into<String>) -> Self {
        Self::new(FailureKind::Driver, message)
    }
}

/// Error codes of a failed device: ECC, NVLink, contained, timeout, assertion, lost. "Unavailable"
/// (46) is not one: another process may hold the device exclusively, or be about to exit.
const DEVICE_CODES: &[u32] = &[214, 220, 226, 702, 710, UNKNOWN];

/// The unspecific error. Before a GPU has done any work it proves nothing: a prohibited compute
/// mode or a container without a device file also causes it.
const UNKNOWN: u32 = 999;

/// Error codes of trapped kernels: bad address, stack, instruction, alignment, address space,
/// program counter, and unspecific.
const TRAP_CODES: &[u32] = &[700, 714, 715, 716, 717, 718, 719];

/// Error codes for PTX that the driver cannot compile for the GPU: no image, bad PTX, no compiler,
/// an unknown version or architecture.
const KERNEL_CODES: &[u32] = &[200, 209, 218, 221, 222, 223];

fn failure(action: &str) -> impl FnOnce(DriverError) -> Failure + '_ {
    move |error| {
        let code = error.0 as u32;
        let name = error.error_name().map(|name| name.to_string_lossy().into_owned());
        let name = name.unwrap_or_else(|_| format!("error {code}"));
        let kind = if DEVICE_CODES.contains(&code) {
            FailureKind::Device
        } else if TRAP_CODES.contains(&code) {
            FailureKind::Trap
        } else if KERNEL_CODES.contains(&code) {
            FailureKind::Kernels
        } else if matches!(code, 34 | 100) {
            FailureKind::NoGpu
        } else {
            FailureKind::Driver
        };
        Failure::new(kind, format!("cannot {action}: {name}"))
    }
}

/// Like [`failure`], for errors while a GPU is being opened.
fn unopened(action: &str) -> impl FnOnce(DriverError) -> Failure + '_ {
    move |error| {
        let code = error.0 as u32;
        let mut converted = failure(action)(error);
        if code == UNKNOWN {
            converted.kind = FailureKind::Driver;
        }
        converted
    }
}

/// A GPU with its CUDA index, which may differ from its NVML index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DeviceInfo {
    pub index: u16,
    pub name: String,
    pub uuid: String,
    pub compute: (u32, u32),
    pub sms: u32,
    pub memory_bytes: u64,
}

fn init() -> Result<(), Failure> {
    // SAFETY: loads the driver's library, which is made to be loaded.
    if !unsafe { sys::is_culib_present() } {
        return Err(no_gpu("there is no NVIDIA driver: libcuda.so.1 is not found"));
    }
    result::init().map_err(|error| match error.0 as u32 {
        34 => no_gpu("libcuda.so.1 is a stub, not a driver"),
        100 => no_gpu("the NVIDIA driver finds no GPU"),
        802 => Failure::of(
            DriverProblem::FabricNotReady,
            "the NVIDIA driver is not ready: with NVSwitch, the fabric manager must run first",
        ),
        803 => Failure::of(
            DriverProblem::VersionMismatch,
            "the NVIDIA driver's library and its kernel module are of different versions",
        ),
        // No GPU has been used yet, so none is to blame.
        _ => Failure::driver(failure("start the NVIDIA driver")(error).message),
    })
}

fn no_gpu(message: &str) -> Failure {
    Failure::new(FailureKind::NoGpu, message)
}

fn start() -> Result<(), Failure> {
    init()?;
    let mut release = 0;
    // SAFETY: writes one number.
    let queried = unsafe { sys::cuDriverGetVersion(&raw mut release) }.result();
    queried.map_err(failure("ask for the driver's version"))?;
    if release < RELEASE_MIN {
        let has = release_text(release);
        let needs = release_text(RELEASE_MIN);
        let message =
            format!("the NVIDIA driver is too old: it supports CUDA {has}, but {needs} is needed");
        return Err(Failure::of(DriverProblem::TooOld, message));
    }
    Ok(())
}

fn release_text(release: i32) -> String {
    format!("{}.{}", release / 1_000, release % 1_000 / 10)
}

/// All GPUs that this process may use.
///
/// # Errors
/// There is none, or the driver cannot be used.
pub(super) fn devices() -> Result<Vec<DeviceInfo>, Failure> {
    start()?;
    devices_of_any_release()
}

/// As [`devices`], but accepts a driver that cannot run the burn-in's kernels.
pub(super) fn devices_of_any_release() -> Result<Vec<DeviceInfo>, Failure> {
    init()?;
    let count = result::device::get_count().map_err(failure("count the GPUs"))?;
    (0..count).map(describe).collect()
}

fn describe(index: i32) -> Result<DeviceInfo, Failure> {
    device_info(index).map_err(unopened("describe a GPU"))
}

fn device_info(index: i32) -> Result<DeviceInfo, DriverError> {
    let device = result::device::get(index)?;
    let uuid = result::device::get_uuid(device)?.bytes.map(|byte| byte.to_ne_bytes()[0]);
    // SAFETY: the driver returned this device.
    let memory = unsafe { result::device::total_mem(device) }?;
    Ok(DeviceInfo {
        index: u16::try_from(index).unwrap_or(u16::MAX),
        name: result::device::get_name(device)?,
        uuid: uuid_text(uuid),
        compute: (
            attribute(device, Attribute::CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MAJOR)?,
            attribute(device, Attribute::CU_DEVICE_ATTRIBUTE_COMPUTE_CAPABILITY_MINOR)?,
        ),
        sms: attribute(device, Attribute::CU_DEVICE_ATTRIBUTE_MULTIPROCESSOR_COUNT)?,
        memory_bytes: memory as u64,
    })
}

use sys::CUdevice_attribute as Attribute;

/// The compute mode that forbids contexts (cuda.h, `CU_COMPUTEMODE_PROHIBITED`).
const PROHIBITED: u32 = 2;

fn attribute(device: sys::CUdevice, which: Attribute) -> Result<u32, DriverError> {
    // SAFETY: the driver returned this device.
    let value = unsafe { result::device::get_attribute(device, which) }?;
    Ok(u32::try_from(value).unwrap_or(0))
}

fn make_current(device: sys::CUdevice) -> Result<(), DriverError> {
    // SAFETY: the driver returned this device, and contexts are never released.
    unsafe { result::ctx::set_current(result::primary_ctx::retain(device)?) }
}

fn c_string(text: &str) -> Result<CString, Failure> {
    CString::new(text).map_err(|_| Failure::driver("the PTX has a zero in it"))
}

fn create_event() -> Result<sys::CUevent, Failure> {
    let created = result::event::create(sys::CUevent_flags_enum::CU_EVENT_DEFAULT);
    created.map_err(failure("make an event"))
}

fn uuid_text(bytes: [u8; 16]) -> String {
    let hex = hex::encode(bytes);
    format!("GPU-{}-{}-{}-{}-{}", &hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..])
}

/// One GPU, held until this process exits.
pub(super) struct CudaGpu {
    pub info: DeviceInfo,
    /// The shared memory of an SM, and the most that a block may request.
    shared_sm: u32,
    shared_block: u32,
}

/// A kernel.
pub(super) struct Kernel {
    function: sys::CUfunction,
    /// It has been launched.
    is_warm: Cell<bool>,
}

impl Kernel {
    /// True if it has run before, so that its instructions are cached.
    pub(super) fn is_warm(&self) -> bool {
        self.is_warm.get()
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Argument {
    Word(u32),
    Long(u64),
}

impl Argument {
    /// The pointer that the driver reads the value through.
    fn pointer(&self) -> *mut c_void {
        match self {
            Self::Word(value) => std::ptr::from_ref(value).cast_mut().cast(),
            Self::Long(value) => std::ptr::from_ref(value).cast_mut().cast(),
        }
    }
}

/// How a kernel is launched: blocks, threads of each, bytes of shared memory of each.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shape {
    pub blocks: u32,
    pub threads: u32,
    pub shared: u32,
}

impl CudaGpu {
    /// # Errors
    /// A driver call fails.
    pub(super) fn open(index: u16) -> Result<Self, Failure> {
        start()?;
        let info = describe(i32::from(index))?;
        let device = result::device::get(i32::from(index)).map_err(unopened("find the GPU"))?;
        if attribute(device, Attribute::CU_DEVICE_ATTRIBUTE_COMPUTE_MODE) == Ok(PROHIBITED) {
            return Err(Failure::driver(
                "the GPU's compute mode prohibits its use (nvidia-smi --compute-mode=DEFAULT)",
            ));
        }
        Self::with_context(info, device).map_err(unopened("open the GPU"))
    }

    fn with_context(info: DeviceInfo, device: sys::CUdevice) -> Result<Self, DriverError> {
        use Attribute::{
            CU_DEVICE_ATTRIBUTE_MAX_SHARED_MEMORY_PER_BLOCK_OPTIN as BLOCK,
            CU_DEVICE_ATTRIBUTE_MAX_SHARED_MEMORY_PER_MULTIPROCESSOR as SM,
        };
        make_current(device)?;
        let shared_sm = attribute(device, SM)?;
        let shared_block = attribute(device, BLOCK)?;
        Ok(Self { info, shared_sm, shared_block })
    }

    fn device(&self) -> Result<sys::CUdevice, DriverError> {
        result::device::get(i32::from(self.info.index))
    }

    /// An amount of shared memory so large that two blocks do not fit on one SM.
    pub(super) fn shared_alone(&self) -> u32 {
        (self.shared_sm / 2 + 1_024).min(self.shared_block.saturating_sub(1_024)) / 16 * 16
    }

    /// Compiles PTX for the GPU and finds kernels in it.
    ///
    /// # Errors
    /// The driver rejects it.
    pub(super) fn load(&self, ptx: &str, names: &[&str]) -> Result<Vec<Kernel>, Failure> {
        let text = c_string(ptx)?;
        // SAFETY: the text ends with a zero and outlives the call.
        let module = unsafe { result::module::load_data(text.as_ptr().cast()) };
        let module = module.map_err(failure("load the kernels"))?;
        let mut kernels = Vec::new();
        for name in names {
            let name = c_string(name)?;
            // SAFETY: the module is never unloaded.
            let function = unsafe { result::module::get_function(module, name) };
            let function = function.map_err(failure("find a kernel"))?;
            kernels.push(Kernel { function, is_warm: Cell::new(false) });
        }
        Ok(kernels)
    }

    /// Raises a kernel's limit of dynamic shared memory.
    ///
    /// # Errors
    /// A driver call fails.
    pub(super) fn allow_shared(&self, kernel: &Kernel, bytes: u32) -> Result<(), Failure> {
        use sys::CUfunction_attribute_enum::CU_FUNC_ATTRIBUTE_MAX_DYNAMIC_SHARED_SIZE_BYTES as MOST;
        let bytes = i32::try_from(bytes).unwrap_or(i32::MAX);
        // SAFETY: the kernel's module is never unloaded.
        let set = unsafe { result::function::set_function_attribute(kernel.function, MOST, bytes) };
        set.map_err(failure("give a kernel shared memory"))
    }

    /// Starts a kernel. Its errors appear in [`CudaGpu::wait`].
    ///
    /// # Errors
    /// A driver call fails.
    pub(super) fn launch(
        &self,
        kernel: &Kernel,
        shape: Shape,
        arguments: &[Argument],
    ) -> Result<(), Failure> {
        let mut pointers: Vec<*mut c_void> = arguments.iter().map(Argument::pointer).collect();
        // SAFETY: the callers beside this module pass the arguments that the kernel declares. The
        // driver copies them before it returns. Memory that they point to stays allocated until the
        // kernel has finished.
        let launched = unsafe {
            result::launch_kernel(
                kernel.function,
                (shape.blocks, 1, 1),
                (shape.threads, 1, 1),
                shape.shared,
                std::ptr::null_mut(),
                &mut pointers,
            )
        };
        launched.map_err(failure("launch a kernel"))?;
        kernel.is_warm.set(true);
        Ok(())
    }

    /// Waits for all work that was started.
    ///
    /// # Errors
    /// The work failed on the GPU.
    pub(super) fn wait(&self) -> Result<(), Failure> {
        result::ctx::synchronize().map_err(failure("finish a kernel"))
    }

    /// Runs `work`, and returns the nanoseconds that the GPU took.
    ///
    /// # Errors
    /// The work or a driver call fails.
    pub(super) fn timed(&self, work: impl FnOnce() -> Result<(), Failure>) -> Result<u64, Failure> {
        let from = create_event()?;
        let to = create_event()?;
        // SAFETY: the event was created above and is not destroyed yet.
        unsafe { result::event::record(from, std::ptr::null_mut()) }
            .map_err(failure("record an event"))?;
        work()?;
        // SAFETY: the same.
        unsafe { result::event::record(to, std::ptr::null_mut()) }
            .map_err(failure("record an event"))?;
        self.wait()?;
        // SAFETY: both were made above, recorded and waited for; they are not used again.
        let millis = unsafe {
            let millis = result::event::elapsed(from, to);
            for event in [from, to] {
                result::event::destroy(event).map_err(failure("drop an event"))?;
            }
            millis.map_err(failure("read an event"))?
        };
        #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "a time")]
        Ok((f64::from(millis) * 1e6) as u64)
    }

    /// The size of the L2 cache, in bytes.
    ///
    /// # Errors
    /// A driver call fails.
    pub(super) fn second_level_bytes(&self) -> Result<u64, Failure> {
        use Attribute::CU_DEVICE_ATTRIBUTE_L2_CACHE_SIZE as BYTES;
        let bytes = self.device().and_then(|device| attribute(device, BYTES));
        bytes.map(u64::from).map_err(failure("ask for the size of a cache"))
    }

    /// Free and total memory, in bytes.
    ///
    /// # Errors
    /// A driver call fails.
    pub(super) fn free_bytes(&self) -> Result<(u64, u64), Failure> {
        let queried = result::mem_get_info().map_err(failure("ask for free memory"))?;
        Ok((queried.0 as u64, queried.1 as u64))
    }

    /// Free and total memory, once the numbers have stopped changing. The driver may briefly hold
    /// the memory of a process that has just exited.
    ///
    /// # Errors
    /// A driver call fails.
    pub(super) fn settled_bytes(&self) -> Result<(u64, u64), Failure> {
        const PAUSE: Duration = Duration::from_millis(25);
        const TRIES: u32 = 120;
        let mut previous = self.free_bytes()?;
        for _ in 0..TRIES {
            thread::sleep(PAUSE);
            let now = self.free_bytes()?;
            if now == previous {
                break;
            }
            previous = now;
        }
        Ok(previous)
    }

    /// Allocates GPU memory; none if there is no contiguous range of that size. It is held until
    /// the process exits.
    pub(super) fn allocate(&self, bytes: u64) -> Option<u64> {
        // SAFETY: the callers write the memory before they read it.
        unsafe { result::malloc_sync(usize::try_from(bytes).ok()?) }.ok()
    }

    /// Reads or writes 16 bytes of the GPU's memory from the host.
    ///
    /// # Errors
    /// A driver call fails.
    pub(super) fn change_vector(
        &self,
        address: u64,
        change: impl FnOnce(&mut [u32; 4]),
    ) -> Result<(), Failure> {
        let mut words = [0_u32; 4];
        // SAFETY: the callers pass memory that they allocated, and have waited for the work that
        // uses it.
        unsafe { result::memcpy_dtoh_sync(&mut words, address) }.map_err(failure("read memory"))?;
        change(&mut words);
        // SAFETY: the same.
        unsafe { result::memcpy_htod_sync(address, &words) }.map_err(failure("write memory"))
    }

    /// Allocates host memory that the GPU can access. It is held until the process exits.
    ///
    /// # Errors
    /// The allocation fails.
    pub(super) fn pinned(&self, words: usize) -> Result<Pinned, Failure> {
        // SAFETY: the memory is zeroed before it is read, and never freed.
        let words = unsafe {
            let at = result::malloc_host(words * 4, 0).map_err(failure("pin memory"))?;
            at.cast::<u8>().write_bytes(0, words * 4);
            std::slice::from_raw_parts(at.cast::<AtomicU32>(), words)
        };
        Ok(Pinned { words })
    }
}

/// Host memory that kernels read or write. To be filled before they start, and read after they have
/// finished.
pub(super) struct Pinned {
    words: &'static [AtomicU32],
}

impl Pinned {
    /// The address for kernels: host and GPU share one address space.
    pub(super) fn address(&self) -> u64 {
        self.words.as_ptr() as u64
    }

    pub(super) fn read(&self) -> Vec<u32> {
        self.words.iter().map(|it| it.load(Ordering::Relaxed)).collect()
    }

    /// Writes from the beginning.
    pub(super) fn fill(&self, words: impl Iterator<Item = u32>) {
        self.words.iter().zip(words).for_each(|(it, word)| it.store(word, Ordering::Relaxed));
    }

    pub(super) fn clear(&self) {
        self.words.iter().for_each(|it| it.store(0, Ordering::Relaxed));
    }
}
