//! Replays a failing job's operands twice on every SM, and reports whether all results agree, and
//! their digest.

use std::io::{self, Write};
use std::time::Duration;

use gpu_agent_core::burn_in::dump::{self, DumpError};
use gpu_agent_core::burn_in::golden::{OperandFormat, Operands, Shape};
use gpu_agent_core::burn_in::vote::{self, Round};
use gpu_agent_core::burn_in::{FaultLocation, Finding, Severity, Verdict, verdict};
use serde::Serialize;
use specs::fault::{Fault, FaultCode};

use super::child_process::{Stop, run_check};
use super::cuda::DeviceInfo;
use super::kernels;
use super::report::{API_VERSION, gravest};
use super::request::{Check, CheckAnswer, Request};
use super::run::{self, Outcome};

/// Where to replay, and the time limit.
#[derive(Debug, Clone)]
pub struct ReplayOptions {
    /// One GPU, as the driver numbers them; all if left out.
    pub gpu: Option<u16>,
    /// How long it may take on one GPU.
    pub patience: Duration,
}

/// The result of the replay.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ReplayReport {
    api_version: &'static str,
    kind: &'static str,
    verdict: Verdict,
    format: OperandFormat,
    shape: Shape,
    seed: u64,
    /// The checksum of the file.
    checksum: String,
    /// BLAKE3 of the PTX that ran.
    kernel: String,
    gpus: Vec<ReplayOfGpu>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ReplayOfGpu {
    index: u16,
    name: String,
    uuid: String,
    compute: String,
    sms: u32,
    verdict: Verdict,
    /// The digest of most SMs. Equal for equal files, kernels and compute capabilities.
    digest: Option<String>,
    findings: Vec<Finding>,
}

impl ReplayReport {
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self.verdict {
            Verdict::Pass => Outcome::Pass,
            Verdict::Fault => Outcome::Fault,
            Verdict::Unknown => Outcome::Unknown,
        }
    }
}

/// A file with operands generated from a seed, to try a replay and to show the format.
#[must_use]
pub fn example(seed: u64) -> Vec<u8> {
    let shape = Shape { depth: 2 * Shape::TILE.depth, ..Shape::TILE };
    let operands =
        Operands::random(OperandFormat::Bf16, shape, seed).expect("the shape is one that fits");
    dump::write(&operands, seed)
}

fn unfit_file(name: &str, error: &DumpError) -> Fault {
    let hint = "`gpu-agent replay --example FILE` writes one to compare with";
    Fault::new(FaultCode::InvalidArgument, format!("{name}: {error}")).with_hint(hint)
}

/// Replays a file on the selected GPUs. `name` is for error messages.
///
/// # Errors
/// The file is invalid or the named GPU does not exist (invalid argument), there is no GPU (not
/// found), or the driver is unusable (unreachable).
pub async fn replay(
    options: &ReplayOptions,
    name: &str,
    file: Vec<u8>,
) -> Result<ReplayReport, Fault> {
    let dump = dump::parse(&file).map_err(|error| unfit_file(name, &error))?;
    let patience = options.patience;
    let stop = Stop::never();
    let devices = run::choose(options.gpu, None, patience, &stop).await?.ok_or_else(stopped)?;
    let checksum = dump.checksum;
    let mut request = Request { seed: dump.seed, dump: file, ..Request::of(Check::Replay, "") };
    let mut gpus = Vec::new();
    for device in devices {
        request.gpu = device.index;
        gpus.push(on(device, &request, patience).await.ok_or_else(stopped)?);
    }
    Ok(ReplayReport {
        api_version: API_VERSION,
        kind: "Replay",
        verdict: gravest(gpus.iter().map(|it| it.verdict)),
        format: dump.operands.format(),
        shape: dump.operands.shape(),
        seed: dump.seed,
        checksum: format!("{checksum:08x}"),
        kernel: kernels::hashes().remove("golden.ptx").unwrap_or_default(),
        gpus,
    })
}

fn stopped() -> Fault {
    Fault::new(FaultCode::Internal, "the replay was stopped")
}

/// None if it was stopped.
async fn on(device: DeviceInfo, request: &Request, patience: Duration) -> Option<ReplayOfGpu> {
    let (findings, digest) = match run_check(request, patience, &Stop::never()).await {
        Ok(CheckAnswer::Votes(rounds)) => (judge(&rounds), rounds.first().and_then(vote::digest)),
        Ok(_) => {
            (vec![Finding::unknown(Check::Replay.name(), "another question was answered")], None)
        }
        Err(missed) => (vec![run::missed_finding(Check::Replay, missed)?], None),
    };
    let DeviceInfo { index, name, uuid, compute, sms, .. } = device;
    let compute = format!("{}.{}", compute.0, compute.1);
    let verdict = verdict(&findings);
    let digest = digest.map(|it| format!("{it:016x}"));
    Some(ReplayOfGpu { index, name, uuid, compute, sms, verdict, digest, findings })
}

/// Judges each round by vote, and requires equal digests in all rounds.
fn judge(rounds: &[Round]) -> Vec<Finding> {
    let name = Check::Replay.name();
    let mut findings: Vec<Finding> = rounds.iter().flat_map(vote::judge).collect();
    findings.dedup();
    let digests: Vec<Option<u64>> = rounds.iter().map(vote::digest).collect();
    if digests.windows(2).any(|pair| pair[0].is_some() && pair[1].is_some() && pair[0] != pair[1]) {
        let blame = FaultLocation::Device { what: "results are not repeatable".into() };
        let message = "the same step gave another digest the second time";
        findings.push(Finding::new(name, Severity::Fault, blame, message));
    }
    if rounds.len() < 2 {
        findings.push(Finding::unknown(name, "the step did not run twice"));
    }
    findings
}

/// Writes the report as JSON. The format is versioned.
///
/// # Errors
/// Writing to `out` fails.
pub fn write_replay_json(report: &ReplayReport, out: &mut impl Write) -> io::Result<()> {
    serde_json::to_writer_pretty(&mut *out, report)?;
    writeln!(out)
}

/// Writes the report as text. The format may change.
///
/// # Errors
/// Writing to `out` fails.
pub fn write_replay_text(report: &ReplayReport, out: &mut impl Write) -> io::Result<()> {
    for gpu in &report.gpus {
        let word = match gpu.verdict {
            Verdict::Pass => "all SMs agree, both times",
            Verdict::Fault => "FAULT",
            Verdict::Unknown => "UNKNOWN",
        };
        let digest = gpu.digest.as_deref().unwrap_or("none");
        writeln!(out, "GPU {} {} ({} SMs): {word}; digest {digest}", gpu.index, gpu.name, gpu.sms)?;
        for finding in &gpu.findings {
            writeln!(out, "  {}: {}", finding.check, finding.message)?;
        }
    }
    Ok(())
}
