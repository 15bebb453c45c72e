//! Reads the output of `squeue`.

use std::collections::BTreeMap;
use std::path::Path;

use federation_slurm::hostlist::expand_hosts;
use gpu_agent_core::allocations::ListedAllocation;
use specs::fault::FaultCode;
use specs::id::NodeRequestId;
use specs::wire::engine::{AllocationPhase, AllocationReport, Obstacle};

use super::obstacles;
use super::start_problem::StartProblem;
use crate::RequestNames;

const FIELDS: [&str; 9] = [
    "JobID",
    "UserID",
    "State",
    "exit_code",
    "NodeList",
    "Name",
    "Reason",
    "Comment",
    "SubmitTime",
];
/// Most machines in the report of one allocation.
const MACHINES_MAX: usize = 16;
/// The exit code of `srun` if it cannot execute its program.
const NOT_EXECUTABLE: [u32; 2] = [2, 13];

/// Recognizes a job after its user has renamed it. Slurm can reuse an id after a crash.
#[derive(Clone)]
pub(super) struct JobIdentity {
    request: NodeRequestId,
    uid: u32,
    submit_time: String,
    /// Its name in the last listing.
    pub name: String,
}

/// The jobs of the last listing, by their ids.
pub(super) type KnownJobs = BTreeMap<String, JobIdentity>;

pub(super) struct SlurmJob {
    pub identity: JobIdentity,
    pub uid: u32,
    pub is_suspended: bool,
    pub reason: String,
    pub allocation: ListedAllocation,
}

/// Ended jobs are listed too, because their state says why no node came. A job's partition is not
/// selected: an administrator or a submit plugin may change it. Any user can choose the name of a
/// job, so `separator` has to be random.
pub(super) fn options(separator: &str) -> Vec<String> {
    let format = FIELDS.map(|field| format!("{field}:{separator}")).join(",");
    let fixed = ["--noheader", "--all", "--states=all", "--sort=i"].map(String::from);
    fixed.into_iter().chain([format!("--Format={format}")]).collect()
}

/// The jobs that have the engine's names, or had them before.
pub(super) fn parse(
    text: &str,
    separator: &str,
    names: &RequestNames,
    known: &KnownJobs,
    program: &Path,
) -> Vec<SlurmJob> {
    let fields: Vec<&str> = text.split(separator).collect();
    fields.chunks(FIELDS.len()).filter_map(|job| parse_job(job, names, known, program)).collect()
}

fn parse_job(
    fields: &[&str],
    names: &RequestNames,
    known: &KnownJobs,
    program: &Path,
) -> Option<SlurmJob> {
    let &[id, uid, state, status, nodes, name, reason, comment, submit_time] = fields else {
        return None;
    };
    let uid = uid.parse().ok()?;
    let before = known.get(id.trim()).filter(|it| it.uid == uid && it.submit_time == submit_time);
    let request = before.map(|it| it.request).or_else(|| names.request(name))?;
    let identity = JobIdentity { request, uid, submit_time: submit_time.into(), name: name.into() };
    let id = id.trim().parse::<u64>().ok()?;
    let phase = phase(state);
    let is_suspended = matches!(state, "STOPPED" | "SUSPENDED");
    let mut machines = expand_hosts(nodes).unwrap_or_default();
    let problem = StartProblem::parse(comment).filter(|it| machines.contains(&it.machine));
    machines.retain(|machine| problem.as_ref().is_none_or(|it| it.machine == *machine));
    machines.truncate(MACHINES_MAX);
    let cause = problem.map(|it| format!(", and its agent on {} reports: {}", it.machine, it.text));
    let obstacle = match phase {
        AllocationPhase::Pending if state == "CONFIGURING" => None,
        AllocationPhase::Pending => obstacles::of_pending(reason),
        AllocationPhase::Running => cause.is_some().then_some(Obstacle::Stalled),
        AllocationPhase::Ended => None,
    };
    let state = state.to_lowercase();
    let detail = match phase {
        AllocationPhase::Pending if reason == "None" => format!("Slurm job {id} is {state}"),
        // Slurm names the limit only in a later scheduling cycle.
        AllocationPhase::Pending if reason == "PartitionConfig" => format!(
            "Slurm job {id} is {state} ({reason}): the partition does not allow its time or size"
        ),
        AllocationPhase::Pending => format!("Slurm job {id} is {state} ({reason})"),
        AllocationPhase::Running => {
            format!("Slurm job {id} is {state} on {nodes}{}", cause.unwrap_or_default())
        }
        AllocationPhase::Ended => {
            let place = if nodes.is_empty() { String::new() } else { format!(" on {nodes}") };
            let cause = cause.unwrap_or_else(|| explain(status, program));
            format!("Slurm job {id} has ended{place} ({state}){cause}")
        }
    };
    let allocation = ListedAllocation {
        id: id.to_string(),
        report: AllocationReport {
            obstacle,
            machines,
            ..AllocationReport::new(request, phase, detail)
        },
    };
    Some(SlurmJob { identity, uid, is_suspended, reason: reason.to_owned(), allocation })
}

/// A state of a later Slurm counts as running, which has no consequence for the request.
fn phase(state: &str) -> AllocationPhase {
    match state {
        "PENDING" | "CONFIGURING" | "REQUEUED" | "REQUEUE_FED" | "REQUEUE_HOLD"
        | "RESV_DEL_HOLD" | "EXPEDITING" | "SPECIAL_EXIT" => AllocationPhase::Pending,
        "BOOT_FAIL" | "CANCELLED" | "COMPLETED" | "DEADLINE" | "FAILED" | "NODE_FAIL"
        | "OUT_OF_MEMORY" | "PREEMPTED" | "REVOKED" | "TIMEOUT" => AllocationPhase::Ended,
        _ => AllocationPhase::Running,
    }
}

/// What an exit code says about the agents. Slurm prints it as a wait status, or as `CODE:SIGNAL`.
fn explain(status: &str, program: &Path) -> String {
    let code = match status.split_once(':') {
        Some((code, _)) => code.parse::<u32>().ok(),
        None => status.parse::<u32>().ok().map(|status| status >> 8 & 0xff),
    };
    match code {
        None | Some(0) => String::new(),
        Some(code) if NOT_EXECUTABLE.contains(&code) => {
            format!(": its user cannot run {} there", program.display())
        }
        Some(code) if code == u32::from(FaultCode::Unreachable.exit_code()) => {
            ": its agent cannot reach the controllers".into()
        }
        Some(code) if code == u32::from(FaultCode::NotFound.exit_code()) => {
            ": its agent finds no NVIDIA driver".into()
        }
        Some(code) if code == u32::from(FaultCode::Forbidden.exit_code()) => {
            ": its agent cannot write to the temporary folder, or its token is invalid".into()
        }
        Some(code) => format!(" with exit code {code}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_jobs_of_this_engine_are_read() {
        let names = RequestNames::new(&"berlin".parse().unwrap(), &"hpc".parse().unwrap(), &[1]);
        let text = "\
            7|1000|PENDING|0||spillway-berlin-hpc-01-3|ReqNodeNotAvail, a:b|(null)|noon|\n\
            8|1000|FAILED|512|n1|spillway-berlin-hpc-01-4|NonZeroExitCode|(null)|noon|\n\
            9|1000|RUNNING|0|n1|spillway-berlin-hpc-02-4|None|(null)|noon|\n\
            10|1000|RUNNING|0|n1|spillway-berlin-hpc-01-04|None|(null)|noon|\n\
            11|1000|RUNNING|0|n1|spillway-berlin-hpc-01-5\n|None|(null)|noon|\n\
            --me|1000|RUNNING|0|n1|spillway-berlin-hpc-01-5|None|(null)|noon|\n";
        let jobs = parse(text, "|", &names, &KnownJobs::new(), Path::new("/bin/agent"));
        let found: Vec<_> = jobs
            .iter()
            .map(|it| (it.allocation.report.request, &*it.allocation.report.detail))
            .collect();
        let expected = [
            (NodeRequestId(3), "Slurm job 7 is pending (ReqNodeNotAvail, a:b)"),
            (
                NodeRequestId(4),
                "Slurm job 8 has ended on n1 (failed): its user cannot run /bin/agent there",
            ),
        ];
        assert_eq!(found, expected);
    }
}
