//! The report of a burn-in, for people and for programs.

use std::collections::BTreeMap;
use std::io::{self, Write};

use gpu_agent_core::burn_in::baseline::{self, ObservedGpu};
use gpu_agent_core::burn_in::conclusion::{BurnInConclusion, conclude};
use gpu_agent_core::burn_in::counters::{self, Counters};
use gpu_agent_core::burn_in::links::{self, Links, Peers, Way};
use gpu_agent_core::burn_in::measured::{self, Compared, FIRST_SEED, Measured, RECIPE};
use gpu_agent_core::burn_in::memory;
use gpu_agent_core::burn_in::vote::{self, Round};
use gpu_agent_core::burn_in::wave::{self, Wave};
use gpu_agent_core::burn_in::{Finding, Severity, Tier, Verdict};
use serde::Serialize;
use specs::codec::Blob;
use specs::gpu::measure::{ComparisonGroup, Digests};
use specs::unit::{Millis, Timestamp};

use super::cuda::DeviceInfo;
use super::kernels;
use super::nvml_counters::DriverInfo;
use super::run::BurnInOptions;
use crate::health_event::Origin;

/// The version of the JSON format.
pub(super) const API_VERSION: &str = "spillway/v1";

/// A node's burn-in.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    api_version: &'static str,
    kind: &'static str,
    tier: Tier,
    seed: u64,
    /// How long it took, and the budget for a current GPU.
    spent_millis: u64,
    budget_millis: u64,
    pub(super) verdict: Verdict,
    /// BLAKE3 of the PTX that ran.
    kernels: BTreeMap<String, String>,
    gpus: Vec<GpuReport>,
    /// The seed of first rounds, if it differs from `seed`.
    #[serde(skip)]
    first: Option<u64>,
}

/// One GPU's burn-in.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct GpuReport {
    index: u16,
    name: String,
    uuid: String,
    /// Compute capability: digests of equal ones are comparable.
    compute: String,
    /// The product baseline that it was compared with; none if there is none.
    baseline: Option<&'static str>,
    verdict: Verdict,
    findings: Vec<Finding>,
    measured: Numbers,
}

/// Measurements besides the findings.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Numbers {
    /// Repetitions of all checks; more than one for a soak.
    pub rounds: u32,
    /// The digest of most SMs in the first round of each vote. Equal for equal GPUs, seeds and
    /// kernels.
    digests: BTreeMap<String, String>,
    /// The median SM's cycles in that round.
    cycles: BTreeMap<String, u64>,
    /// The time of the slowest SM in the last round of each vote whose pace is judged, in
    /// thousandths of the time within which most SMs finish.
    slowest_permille: BTreeMap<String, u64>,
    /// How long each check took, including the start of its process and the driver, and
    /// compilation.
    pub check_millis: BTreeMap<String, u64>,
    memory_bytes: u64,
    memory_bytes_free: u64,
    memory_bytes_per_second: u64,
    /// Passes over the memory, and the GPU's time for them.
    memory_passes: u32,
    memory_nanos: u64,
    pub counters: Option<Counters>,
    pub driven: Option<DriverInfo>,
    /// From the last round.
    links: Option<Links>,
    wave: Option<Wave>,
    /// The part that a site compares.
    pub compared: Measured,
    /// The digests that a site compares, if first rounds use the common seed.
    #[serde(skip)]
    comparable_digests: BTreeMap<String, u64>,
}

impl Numbers {
    pub(super) fn add_rounds(&mut self, rounds: &[Round]) {
        for round in rounds.iter().filter(|it| it.canary.is_none()) {
            self.compared.add_round(round);
            measured::add_digest(&mut self.comparable_digests, round);
            if let Some(slowest) = vote::slowest_permille(round) {
                self.slowest_permille.insert(round.name.clone(), slowest);
            }
            if self.digests.contains_key(&round.name) {
                continue;
            }
            if let Some(digest) = vote::digest(round) {
                self.digests.insert(round.name.clone(), format!("{digest:016x}"));
            }
            let mut cycles: Vec<u64> = round.votes.iter().map(|it| it.cycles).collect();
            cycles.sort_unstable();
            let median = cycles.get(cycles.len() / 2).copied().unwrap_or(0);
            self.cycles.insert(round.name.clone(), median);
        }
    }

    /// The measurements that are compared with the product's baseline.
    pub(super) fn observed(&self, device: &DeviceInfo) -> ObservedGpu<'_> {
        let links = self.links.as_ref();
        ObservedGpu {
            sms: device.sms,
            memory_bytes: device.memory_bytes,
            rates: &self.compared,
            lanes_max: links.and_then(|it| it.lanes_max),
            generation_max: links.and_then(|it| it.generation_max),
        }
    }

    /// Adds measurements: copies to other GPUs come after those to the host, and are added to them.
    pub(super) fn add_links(&mut self, added: Links) {
        links::measure(&added, &mut self.compared);
        let is_to_host = added.copy_bytes > 0;
        match &mut self.links {
            Some(links) if !is_to_host => {
                links.transfers.extend(added.transfers);
                links.missed.extend(added.missed);
                links.peers = added.peers;
            }
            links => *links = Some(added),
        }
    }

    pub(super) fn add_wave(&mut self, measured_wave: Wave) {
        wave::measure(&measured_wave, &mut self.compared);
        self.wave = Some(measured_wave);
    }

    pub(super) fn add_memory(&mut self, numbers: &memory::Numbers) {
        self.memory_bytes = numbers.bytes();
        self.memory_bytes_free = numbers.bytes_free;
        self.memory_passes = numbers.passes;
        self.memory_nanos = numbers.nanos;
        self.compared.add_rate(measured::MEMORY, numbers.bytes_moved, numbers.nanos);
        self.memory_bytes_per_second = measured::rate(numbers.bytes_moved, numbers.nanos);
    }
}

impl GpuReport {
    pub(super) fn new(
        device: &DeviceInfo,
        verdict: Verdict,
        findings: Vec<Finding>,
        measured: Numbers,
    ) -> Self {
        let index = device.index;
        let name = device.name.clone();
        let uuid = device.uuid.clone();
        let compute = format!("{}.{}", device.compute.0, device.compute.1);
        let baseline = baseline::of(&name).map(|it| it.name);
        Self { index, name, uuid, compute, baseline, verdict, findings, measured }
    }

    fn compared(&self, kernels: Blob, first: Option<u64>) -> Compared {
        let numbers = &self.measured;
        let make = numbers.driven.as_ref().map(|driven| ComparisonGroup {
            product: self.name.clone(),
            vbios: driven.vbios.clone(),
            driver: driven.driver,
            power_limit_milliwatts: driven.power_limit_milliwatts,
            kernels,
        });
        let counted = numbers.counters.as_ref().and_then(|it| it.throttle);
        let sampled = numbers.wave.as_ref().and_then(|it| it.throttle);
        let is_capped = counters::is_capped(counted) || counters::is_capped(sampled);
        let digests = first.filter(|it| *it == FIRST_SEED);
        let digests = digests.map(|_| Digests {
            recipe: RECIPE,
            by_kernel: numbers.comparable_digests.clone().into_iter().collect(),
        });
        Compared { measured: numbers.compared.clone(), digests, make, is_capped }
    }
}

impl Report {
    /// The conclusion for the first GPU.
    pub(crate) fn conclusion(&self) -> BurnInConclusion {
        conclude(self.gpus.first().map_or(&[], |gpu| &gpu.findings))
    }

    /// The part of the first GPU that a site compares; `kernels` is the digest of their hashes.
    pub(crate) fn compared(&self, kernels: Blob) -> Compared {
        self.gpus.first().map(|gpu| gpu.compared(kernels, self.first)).unwrap_or_default()
    }

    /// The first GPU's name.
    pub(crate) fn product(&self) -> String {
        self.gpus.first().map(|gpu| gpu.name.clone()).unwrap_or_default()
    }

    pub(super) fn new(of: &BurnInOptions, spent: Millis, gpus: Vec<GpuReport>) -> Self {
        let BurnInOptions { tier, seed, first, .. } = *of;
        let verdict = gravest(gpus.iter().map(|gpu| gpu.verdict));
        Self {
            api_version: API_VERSION,
            kind: "BurnIn",
            tier,
            seed,
            spent_millis: spent.0,
            budget_millis: tier.budget().0,
            verdict,
            kernels: kernels::hashes(),
            gpus,
            first,
        }
    }
}

/// The most severe of the verdicts.
pub(super) fn gravest(mut verdicts: impl Iterator<Item = Verdict> + Clone) -> Verdict {
    if verdicts.clone().any(|verdict| verdict == Verdict::Fault) {
        Verdict::Fault
    } else if verdicts.any(|verdict| verdict == Verdict::Unknown) {
        Verdict::Unknown
    } else {
        Verdict::Pass
    }
}

/// Writes the report as JSON. The format is versioned.
///
/// # Errors
/// Writing to `out` fails.
pub fn write_json(report: &Report, out: &mut impl Write) -> io::Result<()> {
    serde_json::to_writer_pretty(&mut *out, report)?;
    writeln!(out)
}

/// Writes the findings as health events, one line of JSON each. The format is versioned.
///
/// # Errors
/// Writing to `out` fails.
pub fn write_events(
    report: &Report,
    node: &str,
    at: Timestamp,
    out: &mut impl Write,
) -> io::Result<()> {
    for gpu in &report.gpus {
        let origin = Origin { node, gpu: gpu.index, uuid: &gpu.uuid, at };
        for finding in &gpu.findings {
            origin.write_finding(finding, out)?;
        }
        if gpu.verdict == Verdict::Pass {
            origin.write_pass(out)?;
        }
    }
    Ok(())
}

/// The rate of the copies in one direction, in MiB per second.
fn mib_rate(links: &Links, way: Way) -> u64 {
    let found = links.transfers.iter().find(|it| it.way == way);
    found.map_or(0, |it| measured::rate(it.bytes, it.nanos)) >> 20
}

/// Writes the report as text. The format may change.
///
/// # Errors
/// Writing to `out` fails.
pub fn write_text(report: &Report, out: &mut impl Write) -> io::Result<()> {
    for gpu in &report.gpus {
        let word = match gpu.verdict {
            Verdict::Pass => "PASS",
            Verdict::Fault => "FAULT",
            Verdict::Unknown => "UNKNOWN",
        };
        writeln!(out, "GPU {} {}: {word}  ({})", gpu.index, gpu.name, gpu.uuid)?;
        let numbers = &gpu.measured;
        if numbers.memory_passes > 0 {
            // An emulated GPU has little memory.
            let (shift, unit) =
                if numbers.memory_bytes_free < 1 << 26 { (10, "KiB") } else { (20, "MiB") };
            let tested = numbers.memory_bytes >> shift;
            let free = numbers.memory_bytes_free >> shift;
            let passes = numbers.memory_passes;
            let rate = numbers.memory_bytes_per_second >> 20;
            write!(out, "  memory: {tested} of {free} {unit} that were free, ")?;
            writeln!(out, "{passes} passes, {rate} MiB/s")?;
        }
        if !numbers.digests.is_empty() {
            writeln!(out, "  votes: {} kernels, on all SMs", numbers.digests.len())?;
        }
        if let Some(links) = &numbers.links {
            let from = mib_rate(links, Way::HostToDevice);
            let to = mib_rate(links, Way::DeviceToHost);
            let peers = match links.peers {
                Peers::NotApplicable => "not applicable",
                Peers::NoAccess => "no peer access",
                Peers::Tested => "tested",
            };
            writeln!(out, "  host: {from} MiB/s in, {to} MiB/s out; other GPUs: {peers}")?;
        }
        let baseline = gpu.baseline.unwrap_or("none is known for this model");
        writeln!(out, "  baseline: {baseline}")?;
        for finding in &gpu.findings {
            let word = match finding.severity {
                Severity::Warning => "warning",
                Severity::Unknown => "unknown",
                Severity::Fault => "fault",
            };
            writeln!(out, "  {word} ({}): {}", finding.check, finding.message)?;
        }
    }
    Ok(())
}
