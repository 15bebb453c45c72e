//! Reserved nodes belong to their account. No plan starts another account's job on one, unless the
//! job's time limit ends it before the reservation begins. A guest starts only if it can be gone by
//! then, and no two reservations overlap on a node. Source: `specs/decisions/queueing.md`; Slurm's
//! reservations. The rule is reimplemented here.

use federation_core::{Command, JobPhase, Lease, Reservation, State};
use specs::id::{AccountId, LeaseId, NodeId};
use specs::unit::{Millis, Timestamp};

use specs::version::ClusterVersion;

use super::BrokenProperties;
use crate::workload::accounts;

const RULE: &str = "what is reserved is its account's";

fn of<'a>(state: &'a State, node: &'a NodeId) -> impl Iterator<Item = &'a Reservation> {
    state.reservations.values().filter(move |it| it.nodes.contains(node))
}

fn serves(it: &Reservation, account: &AccountId) -> bool {
    account.line().any(|it_or_above| it_or_above == it.account)
}

/// The leases that a plan has just created for this site's own jobs.
fn given<'a>(
    before: &'a State,
    after: &'a State,
    plan: &'a federation_core::CommitPlan,
) -> impl Iterator<Item = LeaseId> + 'a {
    plan.assignments.iter().filter_map(|it| match &after.jobs.get(&it.job)?.phase {
        JobPhase::Leased(leased) => {
            (!before.leases.contains(&leased.lease)).then_some(leased.lease)
        }
        JobPhase::Queued(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => None,
    })
}

/// A job that names a reservation starts only inside it, and is queued only while it exists.
fn named_reservations(command: &Command, before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for job in after.jobs.values().filter(|job| job.is_queued()) {
        if let Some(name) = job.spec.reservation().filter(|it| !after.reservations.contains(it)) {
            found.push((RULE, format!("{} waits for {name}, which has ended", job.id)));
        }
    }
    let Command::CommitPlan(plan) = command else { return found };
    for lease in given(before, after, plan).filter_map(|id| after.leases.get(&id)) {
        let Some(name) = &lease.spec.reservation else { continue };
        let is_inside = before.reservations.get(name).is_some_and(|it| {
            let has_nodes = lease.parts.iter().all(|part| it.nodes.contains(&part.node));
            has_nodes && (it.start..it.end).contains(&plan.at)
        });
        if !is_inside {
            found.push((RULE, format!("{} starts outside of {name}", lease.id)));
        }
    }
    found
}

pub(crate) fn on_commit(command: &Command, before: &State, after: &State) -> BrokenProperties {
    if before.reservations.is_empty() && after.reservations.is_empty() {
        return BrokenProperties::new();
    }
    let mut found = named_reservations(command, before, after);
    if let Command::CommitPlan(plan) = command {
        for id in given(before, after, plan) {
            let Some(lease) = after.leases.get(&id) else { continue };
            let spec = &lease.spec;
            let account = accounts::of(&lease.spec);
            for node in lease.parts.iter().map(|part| &part.node) {
                for it in of(before, node).filter(|it| !serves(it, &account)) {
                    let over_at = Timestamp(plan.at.0 + spec.time_limit.0 + spec.grace.0);
                    let is_over = spec.time_limit > Millis::ZERO && over_at <= it.start;
                    // An evicting reservation leaves its nodes to others until an hour before.
                    let is_far = it.evicts && plan.at.0 + 3_600_000 < it.start.0;
                    if plan.at < it.end && !is_over && !is_far {
                        let from = it.start;
                        let to = it.end;
                        let at = plan.at;
                        let detail = format!(
                            "{id} of {account} starts on {node} at {at}, which is for {} from \
                             {from} to {to}",
                            it.account
                        );
                        found.push((RULE, detail));
                    }
                }
            }
        }
    }
    found.extend(late_guests(command, before, after));
    for grant in after.grants.values().filter(|_| after.version < ClusterVersion::V35) {
        for slot in grant.slots.iter().filter(|slot| !slot.gpus.is_empty()) {
            // Guests from before the reservation leave by its start.
            let is_old =
                before.grants.contains(&grant.id) && after.version >= ClusterVersion::RECALLS;
            if of(after, &slot.node).next().is_some() && !is_old {
                found.push((
                    RULE,
                    format!("{} has GPUs of {}, which is reserved", grant.id, slot.node),
                ));
            }
        }
    }
    if let Command::DeleteReservation(it) = command
        && it.over_at > Timestamp(0)
        && let Some(known) = before.reservations.get(&it.name)
        && known.end > it.over_at
        && after.reservations.get(&it.name) != Some(known)
    {
        found.push((RULE, format!("{} loses a time that is not over", it.name)));
    }
    if let Command::CreateReservation(it) = command {
        for node in &it.nodes {
            let mut windows = Vec::new();
            for it in of(after, node) {
                windows.push((it.start, it.end));
                windows.extend(it.later.iter().map(|period| (period.start, period.end)));
            }
            let meet = windows.iter().enumerate().any(|(nth, one)| {
                windows[nth + 1..].iter().any(|other| one.0 < other.1 && other.0 < one.1)
            });
            if meet {
                found.push((RULE, format!("{node} is reserved twice at a time: {windows:?}")));
            }
        }
    }
    found
}

/// The guests that the command admits on reserved nodes, with the time until each reservation.
pub(super) fn admitted_guests<'a>(
    command: &Command,
    before: &State,
    after: &'a State,
) -> Vec<(&'a Lease, Millis)> {
    let Command::ApplyPeerOrders(orders) = command else { return Vec::new() };
    let mut guests = Vec::new();
    for lease in after.guest_leases().filter(|lease| !before.leases.contains(&lease.id)) {
        let reservations = lease.parts.iter().flat_map(|part| of(after, &part.node));
        guests.extend(reservations.map(|it| (lease, it.start.since(orders.at))));
    }
    guests
}

fn late_guests(command: &Command, before: &State, after: &State) -> BrokenProperties {
    let late = admitted_guests(command, before, after).into_iter().filter(|(lease, left)| {
        let recalled = lease.terms.as_ref().map(|terms| terms.min_run.plus(terms.notice));
        ![recalled, lease.spec.longest_stay()].into_iter().flatten().any(|stay| stay <= *left)
    });
    late.map(|(lease, left)| (RULE, format!("{} is a guest {left:?} before", lease.job))).collect()
}

/// The number of leases that the plan starts on reserved nodes.
pub(crate) fn starts(command: &Command, before: &State, after: &State) -> u64 {
    let Command::CommitPlan(plan) = command else { return 0 };
    if before.reservations.is_empty() {
        return 0;
    }
    given(before, after, plan)
        .filter_map(|id| after.leases.get(&id))
        .filter(|lease| lease.parts.iter().any(|part| of(before, &part.node).next().is_some()))
        .count() as u64
}
