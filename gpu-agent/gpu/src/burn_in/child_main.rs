//! The child process, which runs one check of one GPU. It reads a request from standard input and
//! writes the answer to standard output, each as one line of JSON. Operands to replay follow the
//! request.

use std::io::{self, BufRead, Read, Write};

use gpu_agent_core::burn_in::dump;
use gpu_agent_machine::error;
use rustix::fs::{FileType, fstat};
use rustix::process::{Signal, set_parent_process_death_signal};
use specs::fault::{Fault, FaultCode};

use super::cuda::{self, CudaGpu, Failure, FailureKind};
use super::request::{Check, CheckAnswer, Request};
use super::{compute_units, golden, links, load_cycling, memory, nvml_counters};

/// The longest request that is read.
const REQUEST_BYTES_MAX: u64 = 64 << 10;

fn answer(request: &Request) -> Result<CheckAnswer, Failure> {
    Ok(match request.check {
        Check::Devices => CheckAnswer::Devices(cuda::devices()?),
        Check::Order => CheckAnswer::Devices(cuda::devices_of_any_release()?),
        Check::Units => CheckAnswer::Votes(compute_units::units(&open(request)?, request)?),
        Check::Tensor => CheckAnswer::Votes(compute_units::tensor(&open(request)?, request)?),
        Check::Own => CheckAnswer::Votes(compute_units::own(&open(request)?, request)?),
        Check::Golden => CheckAnswer::Votes(golden::test(&open(request)?, request)?),
        Check::Replay => CheckAnswer::Votes(golden::replay(&open(request)?, &request.dump)?),
        Check::Memory => CheckAnswer::Memory(memory::test(&open(request)?, request)?),
        Check::Links => CheckAnswer::Links(links::test(&open(request)?, request)?),
        Check::Peers => CheckAnswer::Links(links::test_peers(&open(request)?, request)?),
        Check::Wave => {
            let (wave, rounds) = load_cycling::test(&open(request)?, request)?;
            CheckAnswer::Wave(wave, rounds)
        }
        Check::Counters => {
            let (counters, driver) = nvml_counters::read(&request.uuid)?;
            CheckAnswer::Counters(counters, driver)
        }
        Check::Watch => CheckAnswer::Watch(Box::new(nvml_counters::watch(&request.uuid)?)),
    })
}

/// Like [`answer`], but catches panics. The bindings panic if the library is not a real driver's
/// and lacks a function, and this process is expendable.
pub(super) fn answer_catching_panics(request: &Request) -> Result<CheckAnswer, Failure> {
    std::panic::set_hook(Box::new(|_| ()));
    let answered = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| answer(request)));
    answered.unwrap_or_else(|cause| {
        let text = cause.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| cause.downcast_ref::<&str>().copied()).unwrap_or_default();
        let line = text.lines().next().unwrap_or_default();
        let message = format!("the NVIDIA driver's library cannot be used: {line}");
        Err(Failure::driver(message))
    })
}

/// Opens the requested GPU by its UUID. If an earlier GPU is gone, the driver's indexes have
/// shifted, and the old index may name a GPU that runs a job.
fn open(request: &Request) -> Result<CudaGpu, Failure> {
    let known = cuda::devices()?;
    signal_driver_started();
    if request.uuid.is_empty() {
        return CudaGpu::open(request.gpu);
    }
    let Some(device) = known.into_iter().find(|device| device.uuid == request.uuid) else {
        return Err(Failure::new(FailureKind::Device, "the driver no longer lists the GPU"));
    };
    CudaGpu::open(device.index)
}

/// Writes an empty line before the answer. From here on, a timeout is attributed to the GPU rather
/// than to the driver.
fn signal_driver_started() {
    let mut out = io::stdout().lock();
    // If nothing reads the pipe, nothing waits for this line.
    let _ = out.write_all(b"\n").and_then(|()| out.flush());
}

/// Answers the one request on standard input.
///
/// # Errors
/// The request is invalid, or the answer cannot be written.
pub fn answer_stdin() -> Result<(), Fault> {
    // Die with the parent, so that the GPU is not loaded for nothing. A request from a file has no
    // waiting parent, and the parent may be a sanitizer's thread that exits early.
    let is_file = fstat(io::stdin()).is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_file());
    if !is_file {
        let _ = set_parent_process_death_signal(Some(Signal::KILL));
    }
    let mut text = String::new();
    let mut stdin = io::stdin().lock();
    let read = stdin.by_ref().take(REQUEST_BYTES_MAX).read_line(&mut text);
    read.map_err(|error| invalid("cannot read the question", error))?;
    let mut request: Request = serde_json::from_str(&text)
        .map_err(|error| invalid("this internal command is started only by a burn-in", error))?;
    let read = stdin.take(dump::BYTES_MAX as u64 + 1).read_to_end(&mut request.dump);
    read.map_err(|error| invalid("cannot read what follows the question", error))?;
    let answer = answer_catching_panics(&request).unwrap_or_else(CheckAnswer::Failed);
    let text = serde_json::to_string(&answer).map_err(error::internal)?;
    let mut out = io::stdout().lock();
    let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    written.map_err(|error| Fault::new(FaultCode::Internal, format!("cannot answer: {error}")))
}

fn invalid(context: &str, cause: impl std::error::Error) -> Fault {
    error::invalid_argument(format!("{context}: {cause}"))
}
