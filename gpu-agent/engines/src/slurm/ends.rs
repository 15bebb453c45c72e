//! Why Slurm has ended a job, and on which machines its processes are certainly gone.
//!
//! A job leaves the state `COMPLETING` when each machine has run its epilog, or when Slurm gives that
//! machine up. Slurm sets such a machine down or drains it, so its state tells the two apart.

use std::collections::BTreeMap;

use gpu_agent_attempts::lifecycle::exceeded_limit::exceeded;

use gpu_agent_core::allocations::ListedAllocation;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::engine::{AllocationEnd, AllocationPhase, EngineOrders};

use super::commands::{CommandError, SlurmClient};

const FORMAT: &str = "--Format=JobID:|,State:|,RestartCnt:|,PreemptTime:|,DerivedEC:|,NodeList:|";
/// `NODE_FAIL` and the states of a later Slurm are not among these.
const ORDERLY_ENDS: [&str; 7] =
    ["CANCELLED", "COMPLETED", "DEADLINE", "FAILED", "OUT_OF_MEMORY", "PREEMPTED", "TIMEOUT"];
/// The state of a machine that does not respond has the suffix `*`.
const IN_SERVICE: [&str; 6] = ["allocated", "completing", "idle", "mixed", "planned", "reserved"];
/// The exit status of a step that ran out of memory, in both formats of Slurm.
const OUT_OF_MEMORY: [&str; 2] = ["0:125", "253"];

/// The ends of the listed jobs, by id. Each is judged once, because a machine that Slurm has given
/// up may return to service.
#[derive(Default)]
pub(super) struct SlurmEnds(BTreeMap<String, AllocationEnd>);

struct EndedJob<'a> {
    id: &'a str,
    outcome: Outcome,
    /// A host list; empty if the job's state proves nothing.
    machines: &'a str,
}

impl SlurmEnds {
    /// Adds the ends of the jobs whose requests have nodes. A failed command is repeated with the
    /// next listing.
    pub(super) async fn complete(
        &mut self,
        client: &SlurmClient,
        orders: &EngineOrders,
        listed: &mut [ListedAllocation],
    ) {
        let ended = listed.iter_mut().filter(|ListedAllocation { report, .. }| {
            report.phase == AllocationPhase::Ended
                && orders
                    .requests
                    .iter()
                    .any(|it| it.request == report.request && it.token.is_none())
        });
        let ended: Vec<&mut ListedAllocation> = ended.collect();
        self.0.retain(|id, _| ended.iter().any(|job| job.id == *id));
        let unknown =
            ended.iter().map(|job| job.id.as_str()).filter(|id| !self.0.contains_key(*id));
        let unknown = unknown.collect::<Vec<_>>().join(",");
        if !unknown.is_empty()
            && let Err(error) = self.query(client, &unknown).await
        {
            tracing::debug!(%error, "cannot ask Slurm why its jobs have ended");
        }
        for job in ended {
            job.report.ends.extend(self.0.get(&job.id).cloned());
        }
    }

    async fn query(&mut self, client: &SlurmClient, ids: &str) -> Result<(), CommandError> {
        let options = ["--noheader", "--states=all", FORMAT, &format!("--jobs={ids}")];
        let text = client.run("squeue", options).await?;
        let mut by_machines: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for EndedJob { id, outcome, machines } in text.lines().filter_map(parse) {
            if !machines.is_empty() && !by_machines.contains_key(machines) {
                let nodes = format!("--nodes={machines}");
                let options = ["--noheader", "--all", "--Node", "--format=%N %T", &nodes];
                let states = client.run("sinfo", options).await?;
                by_machines.insert(machines, in_service(&states));
            }
            let vacated = by_machines.get(machines).cloned().unwrap_or_default();
            self.0.insert(id.into(), AllocationEnd { id: id.into(), outcome, vacated });
        }
        Ok(())
    }
}

fn parse(line: &str) -> Option<EndedJob<'_>> {
    let fields: Vec<&str> = line.split('|').map(str::trim).collect();
    let [id, state, restarts, preempted_at, step_status, machines, ..] = fields[..] else {
        return None;
    };
    // A job that exits within the grace time of its preemption counts as completed.
    let is_preempted =
        state == "PREEMPTED" || preempted_at.starts_with(|it: char| it.is_ascii_digit());
    let outcome =
        match state {
            _ if is_preempted => Outcome::of(Ending::Lost, format!("Slurm job {id} was preempted"))
                .by(Cause::Evicted),
            "TIMEOUT" | "DEADLINE" => {
                let detail = format!("Slurm job {id} reached its time limit ({state})");
                Outcome::of(Ending::Stopped, detail).by(Cause::TimeLimit)
            }
            "CANCELLED" => Outcome::of(Ending::Lost, format!("Slurm job {id} was cancelled"))
                .by(Cause::Evicted),
            _ if state == "OUT_OF_MEMORY" || OUT_OF_MEMORY.contains(&step_status) => {
                let detail = format!("Slurm job {id} ran out of memory (OUT_OF_MEMORY)");
                exceeded(Cause::MemoryLimit, format!("{detail}; raise `spec.resources.memory`"))
            }
            _ => Outcome::of(Ending::Lost, format!("Slurm job {id} has ended ({state})")),
        };
    // A requeued job keeps its id, and its first run may continue on a lost machine.
    let is_orderly = ORDERLY_ENDS.contains(&state) && restarts == "0";
    Some(EndedJob { id, outcome, machines: if is_orderly { machines } else { "" } })
}

/// `sinfo` prints a machine once for each of its partitions.
fn in_service(states: &str) -> Vec<String> {
    let all = states.lines().filter_map(|line| line.trim().split_once(' '));
    let good = all.filter(|(_, state)| IN_SERVICE.contains(&state.trim_end_matches(['+', '-'])));
    let mut machines: Vec<String> = good.map(|(machine, _)| machine.to_owned()).collect();
    machines.dedup();
    machines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_orderly_end_on_a_machine_in_service_is_proof() {
        let cases = [
            ("7|CANCELLED|0|N/A|0:9|n1|", Cause::Evicted, "n1"),
            ("7|COMPLETED|0|2026-01-01T00:00:00|0:0|n1|", Cause::Evicted, "n1"),
            ("7|FAILED|0|N/A|0:125|n1|", Cause::MemoryLimit, "n1"),
            ("7|CANCELLED|1|N/A|0:0|n1|", Cause::Evicted, ""),
            ("7|NODE_FAIL|0|N/A|0:0|n1|", Cause::Node, ""),
        ];
        for (line, cause, machines) in cases {
            let job = parse(line).unwrap();
            assert_eq!((job.outcome.cause(), job.machines), (Some(cause), machines), "{line}");
        }
        assert_eq!(in_service("a idle\na idle\nb idle*\nc down\nd drained\ne mixed-"), ["a", "e"]);
    }
}
