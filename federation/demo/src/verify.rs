//! Checks Spillway's guarantees against what the demo's jobs and controllers reported. Does no I/O.

mod gpus;
pub(super) mod training;

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use specs::id::{GrantId, JobId};
use specs::wire::agent::Cause;
use specs::wire::client::{JobState, JobView};

use super::gpus::{SeenGpu, SickGpu};
use super::jobs::{Submitted, Work};
use training::TrainingFindings;

/// Minimum number of jobs that must have run at the host.
const SPILLED_MIN: usize = 4;

/// The result of one check.
#[derive(Debug, Clone)]
pub(crate) struct Check {
    pub(super) name: &'static str,
    pub(super) has_passed: bool,
    pub(super) detail: String,
}

/// A task's record of its own start or end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Stamp {
    is_start: bool,
    /// Hundredths of a second since the machine started.
    at: u64,
    job: String,
    epoch: u32,
    site: String,
    home: String,
    node: String,
    rank: u32,
    world: u32,
    gpus: Vec<u32>,
}

impl Stamp {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        if words.next() != Some("stamp") {
            return None;
        }
        let is_start = words.next()? == "start";
        let fields: BTreeMap<&str, &str> = words.filter_map(|word| word.split_once('=')).collect();
        let gpus: Result<Vec<u32>, _> = fields.get("gpus")?.split(',').map(str::parse).collect();
        Some(Self {
            is_start,
            at: fields.get("at")?.replace('.', "").parse().ok()?,
            job: field(&fields, "job")?,
            epoch: field(&fields, "epoch")?,
            site: field(&fields, "site")?,
            home: field(&fields, "home")?,
            node: field(&fields, "node")?,
            rank: field(&fields, "rank")?,
            world: field(&fields, "world")?,
            gpus: gpus.ok()?,
        })
    }
}

fn field<T: FromStr>(fields: &BTreeMap<&str, &str>, name: &str) -> Option<T> {
    fields.get(name)?.parse().ok()
}

/// Every stamp in a text.
fn stamps(text: &str) -> Vec<Stamp> {
    text.lines().filter_map(Stamp::parse).collect()
}

/// The peak numbers of a grant's GPUs that loans drew on, and that had proofs verified by the home.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Drawn {
    pub(super) drawn: u32,
    pub(super) verified: u32,
}

/// The observations that the checks use.
#[derive(Debug, Default)]
pub(crate) struct DemoFindings {
    /// How each job ended.
    pub(super) jobs: Vec<(Submitted, JobView)>,
    pub(super) training: Option<TrainingFindings>,
    /// The gang whose GPU failed.
    pub(super) repaired: Option<JobView>,
    /// The stdout of each task by job and rank, fetched through the home.
    pub(super) logs: BTreeMap<(JobId, u32), String>,
    /// The contents of the witness file.
    pub(super) witness: String,
    /// The peak numbers of GPUs that were granted to the home, drawn on by loans, and verified by
    /// the home.
    pub(super) gpus_granted: u32,
    pub(super) gpus_drawn: u32,
    pub(super) gpus_verified: u32,
    pub(super) grants: BTreeMap<GrantId, Drawn>,
    /// Both sites' GPUs before the first job, after the last job, and their expected number.
    pub(super) admitted: Vec<SeenGpu>,
    pub(super) gpus: Vec<SeenGpu>,
    pub(super) gpus_expected: usize,
    pub(super) sick: Option<SickGpu>,
    /// Loans that are left after all jobs have ended.
    pub(super) loans_left: usize,
    pub(super) home: &'static str,
    pub(super) host: &'static str,
}

impl DemoFindings {
    pub(super) fn spilled(&self) -> Vec<&(Submitted, JobView)> {
        self.jobs.iter().filter(|(_, view)| is_spilled(view)).collect()
    }

    pub(super) fn is_sick(&self, gpu: &SeenGpu) -> bool {
        self.sick.as_ref().is_some_and(|sick| sick.is(gpu))
    }
}

pub(crate) fn is_spilled(view: &JobView) -> bool {
    view.host.as_ref().is_some_and(|host| *host != view.home)
}

/// Runs all checks, in the order in which they are printed.
pub(crate) fn judge(seen: &DemoFindings) -> Vec<Check> {
    let mut checks = vec![
        gpus::sick_is_out(seen),
        gpus::others_are_proven(seen),
        endings(seen),
        spilled(seen),
        results(seen),
        logs_at_home(seen),
        ran_once(seen),
        one_owner(seen),
        gpus::ran_on_proven(seen),
        drew_on_grants(seen),
        gpus::verified_at_home(seen),
        returned(seen),
    ];
    checks.extend(training::judge(seen));
    checks.extend(seen.repaired.as_ref().map(repaired));
    checks
}

fn check(name: &'static str, faults: &[String], good: String) -> Check {
    match faults {
        [] => Check { name, has_passed: true, detail: good },
        faults => Check { name, has_passed: false, detail: faults.join("; ") },
    }
}

fn endings(seen: &DemoFindings) -> Check {
    let mut faults = Vec::new();
    for (job, view) in &seen.jobs {
        let is_good = match job.plan.work {
            Work::Serve => view.state == JobState::Cancelled,
            Work::Sum | Work::Primes | Work::Collatz => {
                view.state == JobState::Finished && view.exit_code == Some(0)
            }
        };
        if !is_good {
            let JobView { state, exit_code, reason, .. } = view;
            let name = view.spec.name();
            faults.push(format!("{name} is {state}, exit code {exit_code:?}, {reason}"));
        }
    }
    let good = format!("{} jobs: all finished with 0, the service cancelled", seen.jobs.len());
    check("every job ended as expected", &faults, good)
}

fn spilled(seen: &DemoFindings) -> Check {
    let count = seen.spilled().len();
    let elsewhere = seen.jobs.iter().filter(|(_, view)| {
        view.host
            .as_ref()
            .is_none_or(|host| host.as_str() != seen.home && host.as_str() != seen.host)
    });
    let mut faults: Vec<String> =
        elsewhere.map(|(_, view)| format!("{} ran nowhere known", view.spec.name())).collect();
    if count < SPILLED_MIN {
        faults.push(format!("only {count} of {} jobs ran at {}", seen.jobs.len(), seen.host));
    }
    let good = format!("{count} of {} jobs ran at {}", seen.jobs.len(), seen.host);
    check("jobs spilled", &faults, good)
}

/// The number that a task found.
fn result(log: &str) -> Option<u64> {
    let mut results = log.lines().filter_map(|line| line.strip_prefix("result "));
    match (results.next(), results.next()) {
        (Some(text), None) => text.trim().parse().ok(),
        (Some(_) | None, _) => None,
    }
}

fn results(seen: &DemoFindings) -> Check {
    let mut faults = Vec::new();
    let mut tasks = 0;
    for (job, view) in &seen.jobs {
        let Some(wanted) = job.plan.work.answer(view.array_index) else { continue };
        let mut found = Some(0);
        for rank in 0..job.plan.world() {
            let log = seen.logs.get(&(job.id, rank)).map_or("", String::as_str);
            found = found.zip(result(log)).map(|(sum, part)| sum + part);
            tasks += 1;
        }
        if found != Some(wanted) {
            let name = view.spec.name();
            faults.push(format!("{name} found {found:?} instead of {wanted}"));
        }
    }
    check(
        "every result is right",
        &faults,
        format!("{tasks} tasks, by their logs at {}", seen.home),
    )
}

/// The logs of spilled jobs, fetched through the home, are those of the final attempt.
fn logs_at_home(seen: &DemoFindings) -> Check {
    let mut faults = Vec::new();
    let mut logs = 0;
    for (job, view) in seen.spilled() {
        for rank in 0..job.plan.world() {
            let name = format!("{} rank {rank}", view.spec.name());
            let log = seen.logs.get(&(job.id, rank)).map_or("", String::as_str);
            let stamps = stamps(log);
            let [start, end] = stamps.as_slice() else {
                faults.push(format!("{name}: {} stamps instead of 2", stamps.len()));
                continue;
            };
            logs += 1;
            for stamp in [start, end] {
                let is_own = stamp.job == job.id.to_string()
                    && stamp.site == seen.host
                    && stamp.home == seen.home
                    && stamp.epoch == view.epoch.0
                    && (stamp.rank, stamp.world) == (rank, job.plan.world())
                    && view.nodes.iter().any(|node| node.as_str() == stamp.node);
                if !is_own {
                    faults.push(format!("{name} says {stamp:?}"));
                }
            }
        }
    }
    let good = format!("{logs} logs from {}: site, epoch and rank are right", seen.host);
    check("logs are readable at home", &faults, good)
}

/// The interval in which a task ran, from its two stamps.
struct TaskRun {
    stamp: Stamp,
    end: u64,
}

/// Pairs the witness's stamps. A task without an end is assumed to have run until the last stamp.
fn task_runs(witness: &[Stamp]) -> Vec<TaskRun> {
    let last = witness.iter().map(|stamp| stamp.at).max().unwrap_or_default();
    let mut task_runs = Vec::new();
    for start in witness.iter().filter(|stamp| stamp.is_start) {
        let wanted = Stamp { is_start: false, at: 0, ..start.clone() };
        let end = witness.iter().find(|stamp| Stamp { at: 0, ..(*stamp).clone() } == wanted);
        task_runs.push(TaskRun { stamp: start.clone(), end: end.map_or(last, |end| end.at) });
    }
    task_runs
}

/// Each task started once and ended once, in one attempt, at the site that the home reports.
fn ran_once(seen: &DemoFindings) -> Check {
    let witness = stamps(&seen.witness);
    let mut faults = Vec::new();
    let mut tasks = 0;
    for (job, view) in &seen.jobs {
        let id = job.id.to_string();
        let own: Vec<&Stamp> = witness.iter().filter(|stamp| stamp.job == id).collect();
        let name = view.spec.name();
        for rank in 0..job.plan.world() {
            let starts = own.iter().filter(|stamp| stamp.rank == rank && stamp.is_start).count();
            let ends = own.iter().filter(|stamp| stamp.rank == rank && !stamp.is_start).count();
            tasks += 1;
            if starts != 1 || ends != 1 {
                faults.push(format!("{name} rank {rank} started {starts}× and ended {ends}×"));
            }
        }
        let epochs: BTreeSet<u32> = own.iter().map(|stamp| stamp.epoch).collect();
        let sites: BTreeSet<&str> = own.iter().map(|stamp| stamp.site.as_str()).collect();
        let host = view.host.as_ref().map_or("", |host| host.as_str());
        if epochs.len() != 1 || sites != BTreeSet::from([host]) {
            faults.push(format!("{name} ran in attempts {epochs:?} at {sites:?}, not at {host}"));
        }
    }
    let good = format!("{tasks} tasks started once and ended once, by their own records");
    check("no job ran twice", &faults, good)
}

/// No GPU had two jobs at one moment.
fn one_owner(seen: &DemoFindings) -> Check {
    let task_runs = task_runs(&stamps(&seen.witness));
    let mut of_gpu: BTreeMap<(&str, &str, u32), Vec<&TaskRun>> = BTreeMap::new();
    for run in &task_runs {
        let stamp = &run.stamp;
        for gpu in &stamp.gpus {
            of_gpu.entry((stamp.site.as_str(), stamp.node.as_str(), *gpu)).or_default().push(run);
        }
    }
    let mut faults = BTreeSet::new();
    for ((site, node, gpu), users) in &mut of_gpu {
        users.sort_by_key(|run| run.stamp.at);
        for pair in users.windows(2) {
            let [first, second] = pair else { continue };
            if first.stamp.job != second.stamp.job && second.stamp.at < first.end {
                let a = &first.stamp.job;
                let b = &second.stamp.job;
                faults.insert(format!("GPU {gpu} of {node} at {site} had {a} and {b} at once"));
            }
        }
    }
    let faults: Vec<String> = faults.into_iter().collect();
    let good = format!("{} GPUs, {} uses, none at the same time", of_gpu.len(), task_runs.len());
    check("no GPU had two jobs at once", &faults, good)
}

fn drew_on_grants(seen: &DemoFindings) -> Check {
    let granted = seen.gpus_granted;
    let drawn = seen.gpus_drawn;
    let largest = seen.spilled().iter().map(|(_, view)| view.spec.gpus().0).max().unwrap_or(0);
    let mut faults = Vec::new();
    if drawn == 0 || drawn < largest {
        faults.push(format!("at most {drawn} GPUs were drawn, a spilled job had {largest}"));
    }
    if drawn > granted {
        faults.push(format!("{drawn} GPUs were drawn and only {granted} were ever granted"));
    }
    let good = format!("up to {drawn} GPUs used of {granted} granted by {}", seen.host);
    check("spilled jobs used granted GPUs", &faults, good)
}

/// The gang succeeds only if all ranks of its second attempt find the checkpoint.
fn repaired(gang: &JobView) -> Check {
    const NAME: &str = "the gang survived its failed GPU";
    let [first, second] = gang.attempts.as_slice() else {
        return check(NAME, &[format!("it had {} attempts", gang.attempts.len())], String::new());
    };
    let mut faults = Vec::new();
    if first.cause_number != Cause::Gpu.number() {
        faults.push(format!("the GPU was not blamed: {}", first.outcome));
    }
    if first.nodes.first() != second.nodes.first() {
        faults.push("rank 0 lost its node".into());
    }
    if gang.exit_code != Some(0) {
        faults.push(format!("its second attempt {}", second.outcome));
    }
    let pause = second.started_at.since(first.ended_at).0;
    check(NAME, &faults, format!("it continued from its checkpoint {pause} ms after its stop"))
}

fn returned(seen: &DemoFindings) -> Check {
    let left = match seen.loans_left {
        0 => vec![],
        count => vec![format!("{count} loans are left")],
    };
    check("all lent GPUs were returned", &left, "no loan is left".into())
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;
    use std::path::Path;

    use specs::gpu::{BurnInEnd, BurnInResult, BurnInTier, GpuState};
    use specs::id::{Epoch, GpuIndex, NodeId, Revision, SiteId};
    use specs::jobfile::{Format, read};
    use specs::unit::{Millis, Timestamp};
    use specs::wire::client::{GpuView, ProofView};

    use super::*;
    use crate::gpus::CLASS;
    use crate::jobs::plans;

    /// The findings of a correct run: the jobs that may spill run at the host one after the other,
    /// each on its own nodes.
    pub(super) fn good() -> DemoFindings {
        let mut seen = DemoFindings { home: "berlin", host: "giga", ..DemoFindings::default() };
        (seen.gpus_granted, seen.gpus_drawn, seen.gpus_verified) = (32, 16, 32);
        seen.grants.insert(GrantId(1), Drawn { drawn: 16, verified: 32 });
        for (id, plan) in (1..).zip(plans()) {
            let job = Submitted { id: JobId(id), plan };
            let is_service = plan.work == Work::Serve;
            let host = if is_service { "berlin" } else { "giga" };
            let view = view(job, host);
            for rank in 0..plan.world() {
                let node = &view.nodes[usize::try_from(rank / plan.tasks_per_node()).unwrap()];
                let stamp = |what: &str, at: u128| {
                    format!(
                        "stamp {what} at={at}.00 job={} epoch=1 site={host} home=berlin \
                         node={node} rank={rank} world={} gpus={rank}\n",
                        job.id,
                        plan.world()
                    )
                };
                let mut log = stamp("start", id * 10);
                // The first task reports the whole result.
                if let Some(answer) = plan.work.answer(0) {
                    writeln!(log, "result {}", if rank == 0 { answer } else { 0 }).unwrap();
                }
                log += &stamp("end", id * 10 + 5);
                seen.witness += &log;
                seen.logs.insert((job.id, rank), log);
            }
            let nodes = view.nodes.clone();
            let site = if is_service { seen.home } else { seen.host };
            for (node, index) in nodes.iter().flat_map(|node| (0..8).map(move |nth| (node, nth))) {
                seen.admitted.push(gpu(site, node.as_str(), index));
            }
            seen.jobs.push((job, view));
        }
        let sick = sick_gpu();
        let node = sick.view.node.clone();
        let index = sick.view.index;
        seen.sick = Some(SickGpu { site: sick.site, node, index });
        seen.admitted.push(sick);
        seen.gpus.clone_from(&seen.admitted);
        seen.gpus_expected = seen.gpus.len();
        seen
    }

    fn result(end: BurnInEnd) -> Option<BurnInResult> {
        Some(BurnInResult {
            number: Revision(1),
            tier: BurnInTier::T2,
            end,
            why: String::new(),
            ended_at: Timestamp(1),
            took: Millis(1),
            numbers: specs::gpu::NamedNumbers::default(),
            make: None,
            capped: false,
            digests: None,
        })
    }

    /// A GPU that is proven.
    pub(super) fn gpu(site: &'static str, node: &str, index: u16) -> SeenGpu {
        let proof = ProofView {
            tier: BurnInTier::T2,
            passed_at: Timestamp(1),
            valid_for: Millis(1),
            kernels: String::new(),
            agent: String::new(),
            baseline: String::new(),
        };
        let view = GpuView {
            node: NodeId::new(node).unwrap(),
            index: GpuIndex(index),
            class: CLASS.parse().unwrap(),
            uuid: String::new(),
            memory_mib: 0,
            state: Some(GpuState::Healthy),
            why: String::new(),
            fit: true,
            withheld: None,
            job: None,
            granted_to: None,
            proof: Some(proof),
            wanted: None,
            permitted: None,
            last: result(BurnInEnd::Passed),
            spared: false,
            reservations: vec![],
            behind: vec![],
            differs: Vec::new(),
            numbered_job: None,
            sharing_jobs: Vec::new(),
        };
        SeenGpu { site, view }
    }

    fn sick_gpu() -> SeenGpu {
        let mut sick = gpu("giga", "g05", 3);
        (sick.view.fit, sick.view.state) = (false, Some(GpuState::Quarantined));
        (sick.view.proof, sick.view.last) = (None, result(BurnInEnd::Fault));
        sick
    }

    fn view(job: Submitted, host: &str) -> JobView {
        let text = job.plan.text(Path::new("/w"));
        let spec = read(&text, Format::Yaml, "job.yaml").unwrap();
        let is_service = job.plan.work == Work::Serve;
        let node = |nth| NodeId::new(&format!("{}-{nth}", job.plan.name)).unwrap();
        JobView {
            id: job.id,
            gaps: Vec::new(),
            number: 0,
            mentioned: Vec::new(),
            nodes: (0..spec.nodes).map(node).collect(),
            spec: spec.into(),
            array_index: 0,
            home: SiteId::new("berlin").unwrap(),
            host: Some(SiteId::new(host).unwrap()),
            state: if is_service { JobState::Cancelled } else { JobState::Finished },
            reason: String::new(),
            epoch: Epoch(1),
            exit_code: (!is_service).then_some(0),
            signal: 0,
            submitter: "admin".into(),
            submitted_at: Timestamp(1),
            started_at: Timestamp(2),
            finished_at: Timestamp(3),
            attempts: vec![],
            cancel_requested: is_service,
            remote_age: Millis::ZERO,
            archived: false,
            preemptions: 0,
            preempted: vec![],
            due: None,
            saved_at: None,
            silence: None,
            further: 0,
            cause_number: 0,
            next: String::new(),
            endpoint: None,
            pull: None,
            session_obstacle: String::new(),
            url: String::new(),
        }
    }

    /// The names of the checks that fail.
    pub(super) fn broken(seen: &DemoFindings) -> Vec<&'static str> {
        judge(seen).iter().filter(|check| !check.has_passed).map(|check| check.name).collect()
    }

    /// Changes the last job's first stamp in the witness's file.
    fn witness_with(edit: impl Fn(&str) -> String) -> DemoFindings {
        let mut seen = good();
        let (job, _) = seen.jobs.last().unwrap();
        let id = job.id.to_string();
        let line = seen.witness.lines().find(|line| line.contains(&id)).unwrap().to_owned();
        seen.witness = seen.witness.replace(&line, &edit(&line));
        seen
    }

    #[test]
    fn a_correct_run_passes_all_checks() {
        let checks = judge(&good());
        assert!(checks.iter().all(|check| check.has_passed), "{checks:#?}");
    }

    #[test]
    fn a_second_copy_is_detected_in_any_epoch_or_site() {
        let twice = witness_with(|line| format!("{line}\n{line}"));
        assert_eq!(broken(&twice), ["no job ran twice"]);
        let again = witness_with(|line| format!("{line}\n{}", line.replace("epoch=1", "epoch=2")));
        assert_eq!(broken(&again), ["no job ran twice"]);
        // The node does not exist at that site either.
        let away = witness_with(|line| line.replace("site=giga", "site=berlin"));
        assert_eq!(broken(&away), ["no job ran twice", "jobs ran only on GPUs that passed"]);
    }

    #[test]
    fn a_gpu_with_two_jobs_is_found() {
        let mut seen = good();
        let (job, view) = seen.jobs.last().unwrap().clone();
        let id = job.id.to_string();
        let node = view.nodes[0].to_string();
        // The job before it, moved to the same node and time.
        let other = JobId(job.id.0 - 1).to_string();
        let lines = seen.witness.lines().map(|line| {
            let is_first = line.contains(&other) && line.contains("rank=0");
            let line = if is_first { line.replace("speech-c-0", &node) } else { line.to_owned() };
            if is_first { line.replace("at=8", "at=9") + "\n" } else { line + "\n" }
        });
        seen.witness = lines.collect();
        assert!(seen.witness.contains(&id));
        assert_eq!(broken(&seen), ["no GPU had two jobs at once"]);
    }

    #[test]
    fn a_wrong_result_and_a_foreign_log_are_found() {
        let mut seen = good();
        let (job, _) = seen.jobs.last().unwrap();
        let log = seen.logs.get_mut(&(job.id, 0)).unwrap();
        *log = log.replace("result ", "result 1").replace("home=berlin", "home=paris");
        assert_eq!(broken(&seen), ["every result is right", "logs are readable at home"]);
    }

    #[test]
    fn failed_jobs_and_loans_without_grants_are_detected() {
        let mut seen = good();
        (seen.gpus_drawn, seen.loans_left) = (0, 1);
        seen.jobs.last_mut().unwrap().1.exit_code = Some(1);
        let wrong = [
            "every job ended as expected",
            "spilled jobs used granted GPUs",
            "all lent GPUs were returned",
        ];
        assert_eq!(broken(&seen), wrong);
    }
}
