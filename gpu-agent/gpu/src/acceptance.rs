//! The acceptance criteria ("bars") of the burn-in on real GPUs. Reads the folder of reports that
//! `on-gpu.sh` writes, and prints each criterion with its measured value.

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use gpu_agent_core::burn_in::vote;
use serde_json::Value;

/// The peak of an H200's tensor cores, in operations per clock and SM; and the operations in one
/// step of the `wgmma` load (512 links of 4 repeats, 4 products each, of 2 groups of 64 x 256 x
/// 16).
const WGMMA_PEAK: f64 = 4_096.0;
const WGMMA_STEP: f64 = 512.0 * 4.0 * 4.0 * 2.0 * (2.0 * 64.0 * 256.0 * 16.0);
/// Kernels whose results the CPU also computes. Kernels for other architectures were not run.
const EXACT: [(&str, &str); 6] = [
    ("int8 as the processor computes", "tensor_int8"),
    ("a step as the processor computes", "golden_exact_bf16"),
    ("wgmma as the processor computes", "tensor_wgmma_exact"),
    ("tcgen05 as the processor computes", "tensor_tcgen05_exact"),
    ("f8f6f4 as the processor computes", "tensor_f8f6f4_exact"),
    ("nvfp4 as the processor computes", "tensor_nvfp4"),
];
/// The number of reports with equal seeds.
const RUNS: usize = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CriterionStatus {
    Pass,
    Fail,
    /// There is no measurement.
    NotRun,
    /// An emulator cannot decide it.
    NotApplicable,
}

#[derive(Debug, PartialEq)]
struct Criterion {
    name: &'static str,
    measured: String,
    target: &'static str,
    status: CriterionStatus,
}

/// The criteria that are evaluated so far.
struct Checklist {
    is_emulated: bool,
    criteria: Vec<Criterion>,
}

impl Checklist {
    /// `measured` is the value as text, and whether it meets the criterion.
    fn add(&mut self, name: &'static str, measured: Option<(String, bool)>, target: &'static str) {
        let (measured, status) = match measured {
            None => ("-".to_owned(), CriterionStatus::NotRun),
            Some((text, true)) => (text, CriterionStatus::Pass),
            Some((text, false)) => (text, CriterionStatus::Fail),
        };
        self.criteria.push(Criterion { name, measured, target, status });
    }

    /// Adds a criterion that only a real GPU can meet.
    fn add_for_hardware(
        &mut self,
        name: &'static str,
        measured: Option<(String, bool)>,
        target: &'static str,
    ) {
        match measured {
            Some((measured, _)) if self.is_emulated => {
                self.criteria.push(Criterion {
                    name,
                    measured,
                    target,
                    status: CriterionStatus::NotApplicable,
                });
            }
            measured => self.add(name, measured, target),
        }
    }
}

/// Evaluates a folder of reports. Returns true if no criterion failed.
///
/// # Errors
/// Writing to `out` fails.
pub fn judge(folder: &Path, out: &mut impl Write) -> io::Result<bool> {
    let criteria = criteria(folder);
    for criterion in &criteria {
        let status = match criterion.status {
            CriterionStatus::Pass => "PASS",
            CriterionStatus::Fail => "FAIL",
            CriterionStatus::NotRun => "NOT RUN",
            CriterionStatus::NotApplicable => "not applicable",
        };
        writeln!(
            out,
            "{status:<15} {:<34} {:<24} target: {}",
            criterion.name, criterion.measured, criterion.target
        )?;
    }
    writeln!(out)?;
    for line in evidence(folder) {
        writeln!(out, "{line}")?;
    }
    Ok(criteria.iter().all(|it| it.status != CriterionStatus::Fail))
}

/// Details that only a real GPU can provide: all findings, the duration of each check, the spread
/// between SMs, and the state of the link to the host.
fn evidence(folder: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    for name in ["t1", "t2", "t3"] {
        let report = report(folder, name);
        for gpu in report["gpus"].as_array().into_iter().flatten() {
            let measured = &gpu["measured"];
            for finding in gpu["findings"].as_array().into_iter().flatten() {
                let [severity, check, message] = ["severity", "check", "message"]
                    .map(|field| finding[field].as_str().unwrap_or("?"));
                lines.push(format!("{name}: {severity} ({check}): {message}"));
            }
            lines.push(format!(
                "{name}: ms of each check: {}",
                numbers(&measured["checkMillis"], 8)
            ));
            let slowest = numbers(&measured["slowestPermille"], 8);
            lines.push(format!("{name}: slowest SM, thousandths of most others: {slowest}"));
            let links = &measured["links"];
            let lanes = number_text(&links["lanes"]);
            let lanes_max = number_text(&links["lanesMax"]);
            let generation = number_text(&links["generation"]);
            let generation_max = number_text(&links["generationMax"]);
            let generation = format!("generation {generation} of {generation_max}");
            lines.push(format!("{name}: link: {lanes} of {lanes_max} lanes, {generation}"));
        }
    }
    lines
}

fn number_text(value: &Value) -> String {
    value.as_u64().map_or("?".into(), |number| number.to_string())
}

/// The largest numbers of an object, in descending order.
fn numbers(of: &Value, max: usize) -> String {
    let all = of.as_object().into_iter().flatten();
    let mut all: Vec<(&String, u64)> =
        all.filter_map(|(name, value)| Some((name, value.as_u64()?))).collect();
    all.sort_by_key(|(_, value)| std::cmp::Reverse(*value));
    let texts = all.iter().take(max).map(|(name, value)| format!("{name} {value}"));
    let texts: Vec<String> = texts.collect();
    if texts.is_empty() { "none".into() } else { texts.join(", ") }
}

fn report(folder: &Path, name: &str) -> Value {
    let text = fs::read(folder.join(format!("{name}.out"))).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

fn criteria(folder: &Path) -> Vec<Criterion> {
    let t1 = report(folder, "t1");
    let t2 = report(folder, "t2");
    let gpu = &t2["gpus"][0];
    let is_emulated = gpu["name"].as_str().is_some_and(|it| it.contains("emulated"));
    let mut list = Checklist { is_emulated, criteria: Vec::new() };
    let measured = &gpu["measured"];
    list.add("memory under test", coverage(measured), "at least 99 % of what is free");
    list.add_for_hardware(
        "memory beside a copy",
        beside_a_copy(measured),
        "at least 90 % of a copy's rate",
    );
    list.add_for_hardware("14 passes over the memory", passes(measured), "at most 3 s");
    list.add_for_hardware("wgmma, each clock and SM", wgmma(measured), "at least 97 % of 4,096");
    list.add_for_hardware("t1", spent(&t1, 20_000), "at most 20 s");
    list.add_for_hardware("t2", spent(&t2, 240_000), "at most 4 min");
    list.add("t1 finds nothing", verdict(&t1), "pass, on all SMs");
    list.add("t2 finds nothing", verdict(&t2), "pass, on all SMs");
    list.add("digests of 10 runs", digests(folder), "equal");
    for (name, kernel) in EXACT {
        list.add_for_hardware(name, exact(gpu, kernel), "equal");
    }
    for (name, tool) in [
        ("compute-sanitizer memcheck", "memcheck"),
        ("compute-sanitizer racecheck", "racecheck"),
        ("compute-sanitizer initcheck", "initcheck"),
    ] {
        list.add_for_hardware(name, sanitizer(folder, tool), "exit 0");
    }
    list.criteria
}

fn sanitizer(folder: &Path, tool: &str) -> Option<(String, bool)> {
    let text = fs::read_to_string(folder.join(format!("sanitizer-{tool}.code"))).ok()?;
    let code = text.trim();
    Some((format!("exit {code}"), code == "0"))
}

fn number(measured: &Value, name: &str) -> Option<f64> {
    measured[name].as_f64().filter(|value| *value > 0.0)
}

fn coverage(measured: &Value) -> Option<(String, bool)> {
    let share = number(measured, "memoryBytes")? / number(measured, "memoryBytesFree")?;
    Some((format!("{:.2} %", share * 100.0), share >= 0.99))
}

fn beside_a_copy(measured: &Value) -> Option<(String, bool)> {
    let links = &measured["links"];
    let copies = number(links, "copyBytes")? / (number(links, "copyNanos")? / 1e9);
    let share = number(measured, "memoryBytesPerSecond")? / copies;
    Some((format!("{:.1} %", share * 100.0), share >= 0.90))
}

fn passes(measured: &Value) -> Option<(String, bool)> {
    let seconds = number(measured, "memoryNanos").filter(|_| measured["memoryPasses"] == 14)? / 1e9;
    Some((format!("{seconds:.2} s"), seconds <= 3.0))
}

fn wgmma(measured: &Value) -> Option<(String, bool)> {
    let cycles = number(&measured["compared"], "tensor_wgmma_powerMillicyclesPerStep")? / 1e3;
    let rate = WGMMA_STEP / cycles;
    Some((format!("{rate:.0}"), rate >= 0.97 * WGMMA_PEAK))
}

fn spent(report: &Value, max: u64) -> Option<(String, bool)> {
    let millis = report["spentMillis"].as_u64()?;
    Some((format!("{millis} ms"), millis <= max))
}

fn verdict(report: &Value) -> Option<(String, bool)> {
    let status = report["verdict"].as_str()?;
    let findings = &report["gpus"][0]["findings"];
    let count = findings.as_array().map_or(0, Vec::len);
    Some((format!("{status}, {count} findings"), status == "pass"))
}

fn digests(folder: &Path) -> Option<(String, bool)> {
    let mut all = Vec::new();
    for nth in 1..=RUNS {
        let run = report(folder, &format!("same-seed-{nth}"));
        let digests = run["gpus"][0]["measured"]["digests"].as_object()?;
        if digests.is_empty() {
            return None;
        }
        all.push(digests.clone());
    }
    let equal = all.iter().filter(|it| **it == all[0]).count();
    Some((format!("{equal} of {RUNS}"), equal == RUNS))
}

/// Such a round is compared with the CPU's result, and a difference appears as a finding. A kernel
/// that the driver rejected has no digest.
fn exact(gpu: &Value, kernel: &str) -> Option<(String, bool)> {
    gpu["measured"]["digests"].get(kernel)?;
    let findings = gpu["findings"].as_array()?;
    let mut spec = findings.iter().filter(|it| it["check"] == kernel);
    let Some(finding) = spec.next() else { return Some(("equal".into(), true)) };
    let differs = finding["severity"] == "fault" || finding["blame"]["what"] == vote::ARITHMETIC;
    // Otherwise not all SMs took part.
    differs.then(|| ("differs".into(), false))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn t2(name: &str) -> Value {
        json!({"verdict": "pass", "spentMillis": 1_000, "gpus": [{"name": name, "findings": [],
            "measured": {"memoryBytes": 995, "memoryBytesFree": 1_000, "memoryPasses": 14,
                "memoryNanos": 1_900_000_000_u64, "digests": {"tensor_wgmma_exact": "1"},
                "memoryBytesPerSecond": 80,
                "links": {"copyBytes": 50, "copyNanos": 500_000_000},
                "compared": {"tensor_wgmma_powerMillicyclesPerStep": 2_100_000_000_u64}}}]})
    }

    #[test]
    fn difference_from_the_cpu_fails_even_without_a_fault() {
        let mut report = t2("NVIDIA H200");
        let gpu = &mut report["gpus"][0];
        assert_eq!(exact(gpu, "tensor_wgmma_exact"), Some(("equal".into(), true)));
        assert_eq!(exact(gpu, "tensor_nvfp4"), None);
        let finding = |what: &str| json!([{"check": "tensor_wgmma_exact", "severity": "unknown", "blame": {"what": what}}]);
        gpu["findings"] = finding("arithmetic");
        assert_eq!(exact(gpu, "tensor_wgmma_exact"), Some(("differs".into(), false)));
        gpu["findings"] = finding("131 of 132 SMs took part");
        assert_eq!(exact(gpu, "tensor_wgmma_exact"), None);
    }

    #[test]
    fn evidence_is_listed_for_each_report() {
        let folder = tempfile::tempdir().unwrap();
        let mut report = t2("NVIDIA H200");
        let gpu = &mut report["gpus"][0];
        gpu["findings"] = json!([{"check": "links", "severity": "fault", "message": "slow"}]);
        gpu["measured"]["checkMillis"] = json!({"units": 900, "memory": 4_000});
        gpu["measured"]["links"] = json!({"lanes": 16, "lanesMax": 16, "generation": 4});
        fs::write(folder.path().join("t2.out"), report.to_string()).unwrap();
        assert_eq!(
            evidence(folder.path()),
            [
                "t2: fault (links): slow",
                "t2: ms of each check: memory 4000, units 900",
                "t2: slowest SM, thousandths of most others: none",
                "t2: link: 16 of 16 lanes, generation 4 of ?",
            ]
        );
    }

    fn judged(name: &str) -> Vec<(&'static str, CriterionStatus)> {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("t2.out"), t2(name).to_string()).unwrap();
        fs::write(folder.path().join("sanitizer-memcheck.code"), "9\n").unwrap();
        criteria(folder.path()).into_iter().map(|it| (it.name, it.status)).collect()
    }

    #[test]
    fn each_criterion_has_a_measurement_or_was_not_run() {
        let criteria = judged("NVIDIA H200");
        let status = |name: &str| criteria.iter().find(|it| it.0 == name).unwrap().1;
        assert_eq!(status("memory under test"), CriterionStatus::Pass);
        assert_eq!(status("memory beside a copy"), CriterionStatus::Fail);
        assert_eq!(status("14 passes over the memory"), CriterionStatus::Pass);
        assert_eq!(status("wgmma, each clock and SM"), CriterionStatus::Pass);
        assert_eq!(status("wgmma as the processor computes"), CriterionStatus::Pass);
        assert_eq!(status("t1"), CriterionStatus::NotRun);
        assert_eq!(status("digests of 10 runs"), CriterionStatus::NotRun);
        assert_eq!(status("compute-sanitizer memcheck"), CriterionStatus::Fail);
        assert_eq!(status("compute-sanitizer racecheck"), CriterionStatus::NotRun);
    }

    #[test]
    fn hardware_criteria_do_not_apply_to_an_emulator() {
        let criteria = judged("NVIDIA H200 (emulated)");
        let status = |name: &str| criteria.iter().find(|it| it.0 == name).unwrap().1;
        assert_eq!(status("memory under test"), CriterionStatus::Pass);
        assert_eq!(status("memory beside a copy"), CriterionStatus::NotApplicable);
        assert_eq!(status("t2"), CriterionStatus::NotApplicable);
    }
}
