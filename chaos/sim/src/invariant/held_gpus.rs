//! Each account's records agree within 1 % with the GPUs that it has held, and with the part that it
//! has used. Source: `specs/decisions/usage.md`. The count reads no meter and no charge.
//!
//! Two kinds of time may or may not be recorded: that of a node that its site has given up, and that
//! between a change in a reservation and the leader's next poll.

use std::collections::BTreeMap;

use federation_core::{Command, JobPhase, Node, State};
use specs::gpu::GpuState;
use specs::id::AccountId;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;

use super::BrokenProperties;
use crate::world::billing::UnseenChange;
use crate::world::coverage::Mark;
use crate::world::process::share_of;
use crate::world::{CtlRef, NodeRef, World};

const CHARGED: &str = "billing: an exclusive job is charged for its nodes";
const ONCE: &str = "billing: a reservation is charged for the GPUs that no job holds";
const HELD: &str = "billing: an account's records have the GPUs that it held";
const USED: &str = "billing: an account's records have the GPUs that it used";

/// GPU time in microseconds.
#[derive(Debug, Default)]
struct CountedTime {
    least: u64,
    counted: u64,
    most: u64,
    recorded: u64,
}

#[derive(Debug, Default)]
struct AccountTime {
    held: CountedTime,
    used: CountedTime,
}

impl CountedTime {
    fn add_run(&mut self, gpu_micros: u64, is_reported: bool) {
        self.least += u64::from(is_reported) * gpu_micros;
        self.counted += gpu_micros;
        self.most += gpu_micros;
    }

    fn is_within_one_percent(&self) -> bool {
        self.recorded.abs_diff(self.counted) <= self.counted / 100
    }

    fn agrees(&self) -> bool {
        self.is_within_one_percent() || (self.least..=self.most).contains(&self.recorded)
    }
}

impl World {
    /// Call this after each commit, and periodically.
    pub(crate) fn count_unused(&mut self, site: usize) {
        let log = &self.sites[site].log;
        let current = unused_milli(log.latest(), self.common_wall());
        let leader = log.leader.map(|ctl| self.machine_of(CtlRef { site, ctl }));
        let has_leader = self.has_quorum(site) && leader.is_some_and(|it| !self.is_suspended(it));
        // A leader skips a poll while its proposals are in flight.
        let commit_time = Millis(if self.knobs.is_calm() { 100 } else { 1_500 });
        let seen_after = self.knobs.poll_every.times(2).plus(commit_time);
        let now = self.now;
        let all = &mut self.oracle.billing.unused;
        for account in current.keys() {
            all.entry((site, account.clone())).or_default();
        }
        for ((_, account), unused) in all.iter_mut().filter(|(key, _)| key.0 == site) {
            let span = now.since(unused.counted_until).0;
            unused.counted_until = now;
            unused.gpu_micros += span * unused.milli;
            for change in &mut unused.unseen {
                unused.uncertain_micros += span * change.milli;
                if !has_leader {
                    change.since = now;
                }
            }
            unused.unseen.retain(|change| now.since(change.since) < seen_after);
            let milli = current.get(account).copied().unwrap_or(0);
            if milli != unused.milli {
                unused
                    .unseen
                    .push(UnseenChange { milli: milli.abs_diff(unused.milli), since: now });
                unused.milli = milli;
            }
        }
    }
}

/// Notes the nodes of new exclusive leases.
pub(super) fn on_commit(
    world: &mut World,
    site: usize,
    before: &State,
    after: &State,
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let new = after.leases.values().filter(|lease| !before.leases.contains(&lease.id));
    for lease in new.filter(|lease| lease.spec.needs.exclusive) {
        let requested = u64::from(lease.spec.gpus_per_node.0) * share_of(&lease.spec);
        let mut held = 0;
        for (node, machine) in world.sites[site].nodes.iter().enumerate() {
            let record = lease.part(&machine.id).and_then(|part| before.nodes.get(&part.node));
            let Some(milli) = record.map(working_milli) else { continue };
            world.oracle.billing.exclusive.insert((NodeRef { site, node }, lease.id), milli);
            world.coverage.add(Mark::ExclusiveNodesHeld, u64::from(milli > requested));
            held += milli;
        }
        let mut charged = requested * lease.parts.len() as u64;
        if let Some(JobPhase::Leased(leased)) = after.jobs.get(&lease.job).map(|job| &job.phase) {
            charged = charged.max(u64::from(leased.held_gpus.0) * 1_000);
        }
        if charged != held {
            found.push((CHARGED, format!("{} holds {held}, and counts as {charged}", lease.job)));
        }
    }
    found
}

/// Compares the rates that a command has just stored. They have no tolerance.
pub(super) fn on_count(command: &Command, after: &State) -> Option<(&'static str, String)> {
    let at = if let Command::CommitPlan(plan) = command {
        plan.at
    } else if let Command::CountReservations(count) = command {
        count.at
    } else {
        return None;
    };
    let unused: u64 = unused_milli(after, at).values().sum();
    let rates = after.reservation_meters.values().flat_map(|meter| &meter.classes);
    let charged: u64 = rates.map(|rate| rate.terms.gpu_milli).sum();
    (charged != unused).then(|| (ONCE, format!("{unused} are unused, and {charged} are charged")))
}

pub(super) fn at_the_end(world: &mut World) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    // The home's estimates replace the records of a host that was left by force.
    if super::usage::has_forced_departure(world) {
        return found;
    }
    for site in 0..world.sites.len() {
        let reserved = world.sites[site].log.records().filter(|it| it.kind().is_some());
        world.coverage.add(Mark::ReservationRecords, reserved.count() as u64);
        for (account, AccountTime { held, used }) in count_accounts(world, site) {
            world.mark(Mark::AccountsCompared);
            world.coverage.add(Mark::AccountsWithinOnePercent, held.is_within_one_percent().into());
            for (property, time) in [(HELD, held), (USED, used)] {
                let detail = format!("{account} of {}: {time:?}", world.sites[site].name);
                world.note(|_| format!("{property}: {detail}"));
                found.extend((!time.agrees()).then_some((property, detail)));
            }
        }
    }
    found
}

/// The thousandths of reserved GPUs that no job holds, by the account that pays for them.
pub(super) fn unused_milli(state: &State, at: Timestamp) -> BTreeMap<AccountId, u64> {
    let mut unused = BTreeMap::new();
    if state.version < ClusterVersion::BILLING {
        return unused;
    }
    for reservation in state.reservations.values() {
        let mut budgets = reservation.account.line().filter_map(|it| state.budgets.get(&it));
        let is_free = reservation.is_maintenance || budgets.any(|it| it.stopped_at.is_some());
        if is_free || !(reservation.start..reservation.end).contains(&at) {
            continue;
        }
        let nodes = reservation.nodes.iter().filter_map(|id| state.nodes.get(id));
        for node in nodes.filter(|node| node.is_usable()) {
            *unused.entry(reservation.account.clone()).or_default() += idle_milli(state, node);
        }
    }
    unused
}

fn idle_milli(state: &State, node: &Node) -> u64 {
    let open = node.gpus.iter().filter(|gpu| gpu.is_fit() && gpu.grant.is_none());
    let open: Vec<_> = open.map(|gpu| gpu.info.index).collect();
    let mut taken = 0;
    for lease in state.leases.values() {
        let Some(part) = lease.part(&node.id).filter(|it| it.outcome.is_none()) else { continue };
        if lease.spec.needs.exclusive {
            return 0;
        }
        let gpus = part.gpus.iter().filter(|gpu| open.contains(gpu));
        taken += gpus.count() as u64 * share_of(&lease.spec);
    }
    (open.len() as u64 * 1_000).saturating_sub(taken)
}

fn working_milli(node: &Node) -> u64 {
    let working = node.gpus.iter().filter(|gpu| {
        let state = gpu.condition.as_ref().map(|condition| condition.state);
        gpu.withheld.is_none()
            && !matches!(state, Some(GpuState::Quarantined | GpuState::Rma | GpuState::Suspect))
    });
    working.count() as u64 * 1_000
}

fn count_accounts(world: &World, site: usize) -> BTreeMap<AccountId, AccountTime> {
    let home = &world.sites[site];
    let mut accounts: BTreeMap<AccountId, AccountTime> = BTreeMap::new();
    for ((at, _), time) in world.oracle.run_times.iter().flatten() {
        let Some(account) = time.account.clone().filter(|_| time.known.home == home.name) else {
            continue;
        };
        let ran = world.measured_time(*at, time).0;
        let sums = accounts.entry(account).or_default();
        sums.held.add_run(ran * time.gpu_milli, time.is_reported);
        sums.used.add_run(ran * time.used_milli, time.is_reported);
    }
    for ((_, account), unused) in
        world.oracle.billing.unused.iter().filter(|(key, _)| key.0 == site)
    {
        let held = &mut accounts.entry(account.clone()).or_default().held;
        held.least += unused.gpu_micros.saturating_sub(unused.uncertain_micros);
        held.counted += unused.gpu_micros;
        held.most += unused.gpu_micros + unused.uncertain_micros;
    }
    for tagged in home.log.records().filter(|it| it.record.attempt.home == home.name) {
        let Some(tags) = &tagged.tags else { continue };
        let sums = accounts.entry(tags.account.clone()).or_default();
        sums.held.recorded += tagged.record.gpu_micros;
        sums.used.recorded += tagged.record.totals().used_micros();
    }
    accounts
}
