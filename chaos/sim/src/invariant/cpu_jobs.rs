//! Jobs without GPUs run at home, within their accounts' CPU limits, and within the room that GPUs
//! leave. A job that asks for more than its GPUs' share yields to them. Source:
//! `specs/decisions/placement.md`. The rules are reimplemented here.

use federation_core::{Command, JobPhase, Lease, LeasePlan, Node, State};
use specs::id::{AccountId, JobId, NodeId};
use specs::job::{JobSpec, NodeRequirements};

use super::BrokenProperties;
use crate::workload::{accounts, cpu_jobs, node_attributes};

const ROOM: &str = "jobs without GPUs leave idle GPUs their share";
const QUOTA: &str = "S6: the CPU quota holds";
const HOME: &str = "jobs without GPUs run at home";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NodeResource {
    Cpu,
    Memory,
}

impl NodeResource {
    fn asked(self, needs: &NodeRequirements) -> u64 {
        u64::from(if self == Self::Cpu { needs.cpu_milli } else { needs.memory_mib })
    }

    fn of(self, node: &Node) -> u64 {
        u64::from(if self == Self::Cpu { node.facts.cpu_milli } else { node.facts.memory_mib })
    }
}

pub(crate) fn on_commit(command: &Command, before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let Command::CommitPlan(plan) = command else { return found };
    for job in plan.assignments.iter().filter_map(|it| after.jobs.get(&it.job)) {
        if matches!(job.phase, JobPhase::Loaned(_)) && job.spec.is_cpu_only() {
            found.push((HOME, format!("{} is on loan", job.id)));
        }
    }
    for lease in after.leases.values().filter(|lease| lease.id > before.last_lease) {
        for node in lease.parts.iter().filter_map(|part| after.nodes.get(&part.node)) {
            for resource in [NodeResource::Cpu, NodeResource::Memory] {
                if !had_room(after, node, lease, resource) {
                    found.push((ROOM, format!("{} lacks {resource:?} on {}", lease.id, node.id)));
                }
            }
        }
        if !lease.spec.is_cpu_only() {
            continue;
        }
        for account in accounts::of(&lease.spec).line() {
            let held = held_cpu_milli(after, &account);
            if let Some(max) = limit(after, &account).filter(|max| held > *max) {
                found.push((QUOTA, format!("{account} holds {held} milli-CPU, may hold {max}")));
            }
        }
    }
    found
}

/// True if the new lease fitted beside the leases before it.
fn had_room(state: &State, node: &Node, new: &Lease, resource: NodeResource) -> bool {
    let all = resource.of(node);
    let gpus = node.gpus.len() as u64;
    let mut idle = gpus;
    let mut of_cpu_jobs = 0;
    let mut of_gpu_jobs = 0;
    let mut unnamed_memory = 0;
    for lease in state.leases_of(&node.id).filter(|it| it.id <= new.id && state.is_own(&it.home)) {
        let asked = resource.asked(&lease.spec.needs);
        let own_gpus = u64::from(lease.spec.gpus_per_node.0);
        if own_gpus == 0 {
            of_cpu_jobs += asked;
            continue;
        }
        // Fractions share a GPU.
        idle = idle.saturating_sub(own_gpus);
        of_gpu_jobs += asked;
        if asked == 0 && resource == NodeResource::Memory {
            unnamed_memory += all * own_gpus / gpus;
        }
    }
    if new.spec.is_cpu_only() {
        let kept = all * idle / gpus.max(1);
        return of_cpu_jobs <= all.saturating_sub(of_gpu_jobs + unnamed_memory + kept).max(all / 8);
    }
    let share = all * u64::from(new.spec.gpus_per_node.0) / gpus;
    resource.asked(&new.spec.needs) <= share
        || of_gpu_jobs + of_cpu_jobs.saturating_sub(all / 8) <= all
}

fn cpu_milli(spec: &JobSpec) -> u64 {
    u64::from(spec.needs.cpu_milli) * u64::from(spec.nodes)
}

fn held_cpu_milli(state: &State, account: &AccountId) -> u64 {
    let specs = state.leases.values().map(|lease| &*lease.spec);
    let own = specs.filter(|spec| spec.is_cpu_only() && accounts::of(spec).is_within(account));
    own.map(cpu_milli).sum()
}

/// The account's limit in thousandths.
fn limit(state: &State, account: &AccountId) -> Option<u64> {
    Some(u64::from(state.quotas.get(account)?.cpus_max?) * 1_000)
}

/// True if the job's quota and its idle home allow it to start.
pub(crate) fn is_feasible(home: &State, spec: &JobSpec) -> bool {
    let needs = &spec.needs;
    let fitting = home.nodes.values().filter(|node| {
        let (cpu_milli, memory_mib) = cpu_jobs::room_when_idle(node);
        cpu_milli >= needs.cpu_milli
            && memory_mib >= needs.memory_mib
            && node_attributes::has(needs, &node.facts)
            && crate::workload::platforms::allows(spec, &node.facts, true)
            && (!needs.exclusive || node.gpus.is_empty())
    });
    let account = accounts::of(spec);
    let mut limits = account.line().filter_map(|above| limit(home, &above));
    node_attributes::are_enough(spec, fitting) && limits.all(|max| cpu_milli(spec) <= max)
}

/// True if the holder needs more than its GPUs' share of a held node that the plan uses.
pub(super) fn yields_to_cpu_jobs(
    state: &State,
    holder: JobId,
    plan: &LeasePlan,
    held: &[NodeId],
) -> bool {
    let Some(spec) = state.jobs.get(&holder).map(|job| job.spec()) else { return false };
    let used = plan.parts.iter().filter(|part| held.contains(&part.node));
    let mut nodes = used.filter_map(|part| state.nodes.get(&part.node));
    spec.needs.exclusive || nodes.any(|node| is_beyond_share(&spec, node))
}

fn is_beyond_share(spec: &JobSpec, node: &Node) -> bool {
    let all = u32::try_from(node.gpus.len()).unwrap_or(u32::MAX);
    let gpus = spec.gpus_per_node.0;
    spec.needs.cpu_milli * all > node.facts.cpu_milli * gpus
        || spec.needs.memory_mib * all > node.facts.memory_mib * gpus
}
