//! The child process: one check of one GPU. A question comes on standard input, the answer goes to
//! standard output, both as one line of JSON; operands to replay follow the first.

use std::io::{self, BufRead, Read, Write};

use gpu_agent_core::burn_in::dump;
use rustix::fs::{FileType, fstat};
use rustix::process::{Signal, set_parent_process_death_signal};
use specs::fault::{Fault, FaultCode};

use super::cuda::{self, CudaGpu, Failure, FailureKind};
use super::request::{Check, CheckAnswer, Request};
use super::{compute_units, golden, links, load_cycling, memory, nvml_counters};

/// Longest question that is read.
const QUESTION_BYTES_MAX: u64 = 64 << 10;

fn answer(request: &Request) -> CheckAnswer {
    let done = match request.check {
        Check::Devices => cuda::devices().map(CheckAnswer::Devices),
        Check::Order => cuda::devices_of_any_release().map(CheckAnswer::Devices),
        Check::Units => open(request)
            .and_then(|gpu| compute_units::units(&gpu, request))
            .map(CheckAnswer::Votes),
        Check::Tensor => open(request)
            .and_then(|gpu| compute_units::tensor(&gpu, request))
            .map(CheckAnswer::Votes),
        Check::Own => {
            open(request).and_then(|gpu| compute_units::own(&gpu, request)).map(CheckAnswer::Votes)
        }
        Check::Golden => {
            open(request).and_then(|gpu| golden::test(&gpu, request)).map(CheckAnswer::Votes)
        }
        Check::Replay => open(request)
            .and_then(|gpu| golden::replay(&gpu, &request.dump))
            .map(CheckAnswer::Votes),
        Check::Memory => {
            open(request).and_then(|gpu| memory::test(&gpu, request)).map(CheckAnswer::Memory)
        }
        Check::Links => {
            open(request).and_then(|gpu| links::test(&gpu, request)).map(CheckAnswer::Links)
        }
        Check::Peers => {
            open(request).and_then(|gpu| links::test_peers(&gpu, request)).map(CheckAnswer::Links)
        }
        Check::Wave => open(request)
            .and_then(|gpu| load_cycling::test(&gpu, request))
            .map(|(wave, rounds)| CheckAnswer::Wave(wave, rounds)),
        Check::Counters => nvml_counters::read(&request.uuid)
            .map(|(counters, driven)| CheckAnswer::Counters(counters, driven)),
        Check::Watch => {
            nvml_counters::watch(&request.uuid).map(|it| CheckAnswer::Watch(Box::new(it)))
        }
    };
    done.unwrap_or_else(CheckAnswer::Failed)
}

/// As [`answer`], where the driver's library is none: what is built on it panics when a function is
/// absent, and this process is there to be lost.
fn answer_whatever(request: &Request) -> CheckAnswer {
    std::panic::set_hook(Box::new(|_| ()));
    let answered = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| answer(request)));
    answered.unwrap_or_else(|cause| {
        let text = cause.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| cause.downcast_ref::<&str>().copied()).unwrap_or_default();
        let line = text.lines().next().unwrap_or_default();
        let message = format!("the NVIDIA driver's library cannot be used: {line}");
        CheckAnswer::Failed(Failure::new(FailureKind::Driver, message))
    })
}

/// The GPU that is meant, wherever it stands by now: if one before it is gone, the driver's numbers are
/// others, and another GPU may be at a job's work.
fn open(request: &Request) -> Result<CudaGpu, Failure> {
    let known = cuda::devices()?;
    say_that_the_driver_started();
    if request.uuid.is_empty() {
        return CudaGpu::open(request.gpu);
    }
    let found = known.into_iter().find(|it| it.uuid == request.uuid);
    let gone = || Failure::new(FailureKind::Device, "the driver does not know the GPU any more");
    CudaGpu::open(found.ok_or_else(gone)?.index)
}

/// From here on it is the GPU that is waited for. An empty line before the answer means nothing else.
fn say_that_the_driver_started() {
    let mut out = io::stdout().lock();
    // Nobody who reads is nobody who waits.
    let _ = out.write_all(b"\n").and_then(|()| out.flush());
}

/// Answers the one question that standard input holds.
///
/// # Errors
/// It is none, or nobody reads.
pub fn answer_stdin() -> Result<(), Fault> {
    // The asker is gone, and with it the wish to keep a GPU at work. A question in a file has no asker who
    // waits, and a parent may be a sanitizer's thread that ends early.
    let is_file = fstat(io::stdin()).is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_file());
    if !is_file {
        let _ = set_parent_process_death_signal(Some(Signal::KILL));
    }
    let bad = |what: String| Fault::new(FaultCode::InvalidArgument, what);
    let mut text = String::new();
    let mut from = io::stdin().lock();
    let read = from.by_ref().take(QUESTION_BYTES_MAX).read_line(&mut text);
    read.map_err(|error| bad(format!("cannot read the question: {error}")))?;
    let mut request: Request = serde_json::from_str(&text)
        .map_err(|error| bad(format!("a check is started by a burn-in alone: {error}")))?;
    let read = from.take(dump::BYTES_MAX as u64 + 1).read_to_end(&mut request.dump);
    read.map_err(|error| bad(format!("cannot read what follows the question: {error}")))?;
    let text = serde_json::to_string(&answer_whatever(&request))
        .map_err(|error| Fault::new(FaultCode::Internal, error.to_string()))?;
    let mut out = io::stdout().lock();
    let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    written.map_err(|error| Fault::new(FaultCode::Internal, format!("cannot answer: {error}")))
}
