//! S3: a result is retained where it was produced until its home has it, under any partition.
//! An agent or a host deletes an exit status only after it was recorded upstream. Registering a new
//! incarnation loses no result. A report is recorded unchanged. No attempt follows one that is
//! known to have exited. Source: the design, promise S3.

use federation_core::{Command, Job, State};
use gpu_agent_core::KnownAttempt;
use specs::id::LeaseId;
use specs::wire::agent::{AttemptReport, Cause, Ending, Outcome};

use super::BrokenProperties;
use crate::world::oracle::{Truth, has_exited};
use crate::world::{NodeRef, World};

const KEPT: &str = "S3: finished work is kept";

pub(crate) fn on_commit(
    world: &World,
    site: usize,
    command: &Command,
    before: &State,
    after: &State,
) -> BrokenProperties {
    if let Command::RegisterNode(it) = command {
        let node = world.sites[site].nodes.iter().position(|node| node.id == it.node);
        let Some(at) = node.map(|node| NodeRef { site, node }) else {
            return BrokenProperties::new();
        };
        return registration_loses_nothing(world, at, before, after);
    }
    if let Command::CommitPlan(_) = command {
        let begun = after
            .jobs
            .values()
            .filter(|job| before.jobs.get(&job.id).is_some_and(|before| before.epoch != job.epoch));
        return begun.flat_map(|job| nothing_was_finished(world, job)).collect();
    }
    if let Command::ApplyPeerOrders(it) = command {
        let guests = before.guests_of(&it.peer).filter(|guest| !after.guests.contains(&guest.key));
        let exited = guests
            .filter(|guest| is_exit(guest.outcome.as_ref()) && !is_loss(guest.outcome.as_ref()));
        let unknown = exited.filter(|guest| {
            let key = &guest.key;
            let known = KnownAttempt { home: key.home.clone(), job: key.job, epoch: key.epoch };
            let has_failed = guest.outcome.as_ref().is_some_and(|it| !it.is_success());
            !(home_has_it(world, &known) || (has_failed && is_called_back_gang(world, &known)))
        });
        return unknown
            .map(|guest| {
                let key = &guest.key;
                (KEPT, format!("the host forgets how epoch {} of {} exited", key.epoch, key.job))
            })
            .collect();
    }
    BrokenProperties::new()
}

/// A gang that fails because it lost a node or a GPU, or while it is being evicted, has not finished.
fn is_loss(outcome: Option<&Outcome>) -> bool {
    outcome.is_some_and(|it| {
        matches!(it.cause(), Some(Cause::Node | Cause::Gpu | Cause::Evicted | Cause::Restarted))
    })
}

/// Records the gangs that failed because they lost a node or were evicted.
pub(crate) fn note_losses(world: &mut World, site: usize, command: &Command) {
    if let Command::RecordGpuFault(it) = command {
        world.oracle.lost_leases.insert((site, it.fault.lease));
    }
    let Command::RecordParts(it) = command else { return };
    for report in it.attempts.iter().filter(|report| is_loss(report.outcome.as_ref())) {
        world.oracle.lost_leases.insert((site, report.lease));
    }
}

fn is_exit(outcome: Option<&Outcome>) -> bool {
    outcome.is_some_and(|it| it.ending == Ending::Exited)
}

/// Every exit under an earlier incarnation is recorded before the next incarnation registers.
fn registration_loses_nothing(
    world: &World,
    at: NodeRef,
    before: &State,
    after: &State,
) -> BrokenProperties {
    let node = &world.node(at).id;
    let mut found = BrokenProperties::new();
    for lease in before.leases_of(node) {
        let truth = world.oracle.truth.get(&(lease.job, lease.epoch));
        let exited = truth.is_some_and(|truth| truth.exits.contains_key(&at));
        let gone = after
            .leases
            .get(&lease.id)
            .and_then(|it| it.part(node))
            .is_none_or(|part| part.outcome.is_some());
        if exited && gone {
            let detail = format!("{} had exited on {node}, and is given up", lease.id);
            found.push((KEPT, detail));
        }
    }
    found
}

/// No attempt follows one that is known to have exited. An attempt that exited may have been
/// recorded as lost, but never with another outcome.
fn nothing_was_finished(world: &World, job: &Job) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for attempt in job.attempts.iter().filter(|it| it.epoch < job.epoch) {
        let truth = world.oracle.truth.get(&(job.id, attempt.epoch));
        if !truth.is_some_and(Truth::has_exited) {
            continue;
        }
        let ending = attempt.outcome.as_ref().map(|it| it.ending);
        if ending != Some(Ending::Lost) && !is_loss(attempt.outcome.as_ref()) {
            let detail = format!(
                "epoch {} of {} exited and is recorded as {ending:?}; epoch {} follows",
                attempt.epoch, job.id, job.epoch
            );
            found.push((KEPT, detail));
        }
    }
    found
}

fn home_has_it(world: &World, known: &KnownAttempt) -> bool {
    let Some(home) = world.site_index(&known.home) else { return false };
    let Some(job) = world.sites[home].log.job(&known.job) else { return false };
    let attempt = job.attempts.iter().find(|it| it.epoch == known.epoch);
    job.has_ended()
        || job.kept.is_some()
        || attempt.is_none_or(|attempt| is_exit(attempt.outcome.as_ref()) || attempt.is_requeued)
}

/// The failure of such a gang counts as its call-back, restart or budget stop. Its host may not know.
fn is_called_back_gang(world: &World, known: &KnownAttempt) -> bool {
    let Some(home) = world.site_index(&known.home) else { return false };
    let Some(job) = world.sites[home].log.job(&known.job) else { return false };
    let attempt = job.attempts.iter().find(|it| it.epoch == known.epoch);
    attempt.is_some_and(|attempt| {
        (attempt.yielded.is_some() || attempt.is_restarted || attempt.is_over_budget)
            && attempt.nodes.len() > 1
    })
}

/// True if the host stores the result for the home.
fn host_has_it(world: &World, at: NodeRef, lease: LeaseId, known: &KnownAttempt) -> bool {
    let state = world.sites[at.site].log.latest();
    let record = state.leases.get(&lease).or_else(|| state.lapsed.get(&lease));
    let part = record.and_then(|it| it.part(&world.node(at).id));
    let mut guests = state.guests_of(&known.home);
    part.is_some_and(|part| is_exit(part.outcome.as_ref()))
        || guests.any(|guest| {
            guest.key.job == known.job
                && guest.key.epoch == known.epoch
                && is_exit(guest.outcome.as_ref())
        })
}

/// An agent deletes the result of an attempt.
pub(crate) fn on_forget(world: &World, at: NodeRef, report: &AttemptReport) -> BrokenProperties {
    let Some(known) = world.oracle.leases.get(&(at.site, report.lease)) else {
        return BrokenProperties::new();
    };
    let truth = world.oracle.truth.get(&(known.job, known.epoch));
    let is_lost = world.oracle.lost_leases.contains(&(at.site, report.lease));
    // A gang is finished only as a whole.
    let finished = has_exited(report) && truth.is_some_and(Truth::has_exited) && !is_lost;
    // A removed node's results are discarded with it, and a gang's result needs those of all nodes.
    let removed = &world.oracle.retired;
    if removed.contains(&at)
        || truth.is_some_and(|it| it.exits.keys().any(|at| removed.contains(at)))
    {
        return BrokenProperties::new();
    }
    let has_failed = report.outcome.as_ref().is_some_and(|it| !it.is_success());
    if has_failed && is_called_back_gang(world, known) {
        return BrokenProperties::new();
    }
    if !finished || home_has_it(world, known) || host_has_it(world, at, report.lease, known) {
        return BrokenProperties::new();
    }
    let name = world.node_name(at);
    let lease = report.lease;
    let detail = format!(
        "{name} forgets how {lease} exited; {} does not know of epoch {} of {}",
        known.home, known.epoch, known.job
    );
    vec![(KEPT, detail)]
}
