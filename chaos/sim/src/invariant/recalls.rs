//! A guest keeps the terms of its admission, a recall costs its job no retry, and a peering ends
//! only when nothing runs under it. Source: `specs/decisions/leases.md`.

use federation_core::{Command, JobPhase, Lease, RecallReason, State, StopReason};
use specs::id::SiteId;
use specs::site::{Notice, PeeringStage};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending};

use super::BrokenProperties;
use crate::world::World;
use crate::world::coverage::Mark;

pub(crate) fn on_commit(command: &Command, before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    if after.version < ClusterVersion::RECALLS {
        return found;
    }
    for lease in after.leases.values() {
        let broken = match before.leases.get(&lease.id) {
            Some(earlier) => check_change(earlier, lease, after),
            None => check_admission(command, lease, before),
        };
        found.extend(broken.map(|rule| (rule, lease.id.to_string())));
    }
    for id in before.recalls.keys().filter(|id| !after.leases.contains(id)) {
        let broken = before.leases.get(id).and_then(|lease| check_end(lease, before, after));
        found.extend(broken.map(|rule| (rule, id.to_string())));
    }
    for peer in before.peers.keys().chain(after.peers.keys()) {
        found.extend(check_peer(peer, before, after).map(|rule| (rule, peer.to_string())));
    }
    found
}

fn check_change(before: &Lease, after: &Lease, state: &State) -> Option<&'static str> {
    if before.terms != after.terms || before.spec.grace != after.spec.grace {
        return Some("recall: the terms of a guest are fixed");
    }
    if before.stop.is_some() || after.stop != Some(StopReason::Recalled) {
        return None;
    }
    if state.is_own(&after.home) {
        return Some("recall: only guests are recalled");
    }
    let recall = state.recalls.get(&after.id)?;
    let at = recall.stopped_at?;
    let is_forced = matches!(recall.reason, RecallReason::Operator | RecallReason::Reservation)
        || state.peering(&after.home).deadline.is_some_and(|deadline| deadline <= at);
    (!is_forced && is_protected(after, at)).then_some("recall: a protected guest stays")
}

fn is_protected(lease: &Lease, at: Timestamp) -> bool {
    let started_at = lease.parts.iter().map(|part| part.started_at).max().unwrap_or_default();
    lease.terms.as_ref().is_none_or(|terms| at.since(started_at) < terms.min_run)
}

fn check_admission(command: &Command, lease: &Lease, before: &State) -> Option<&'static str> {
    let Command::ApplyPeerOrders(orders) = command else { return None };
    if before.peering(&lease.home).stage >= PeeringStage::Paused {
        return Some("peering: a paused peer gets nothing new");
    }
    let notice = lease.terms.as_ref()?.notice;
    if lease.spec.grace > notice {
        return Some("recall: a guest's grace period is within its notice");
    }
    let order = orders.admit.iter().find(|it| it.job == lease.job && it.epoch == lease.epoch)?;
    let drawn = order.body.as_ref()?.notice?;
    drawn
        .span
        .is_none_or(|span| notice < span)
        .then_some("recall: a guest has the notice of its loan")
}

fn check_end(lease: &Lease, before: &State, after: &State) -> Option<&'static str> {
    let mut guests = after.guests_of(&lease.home);
    let guest = guests.find(|it| it.key.job == lease.job && it.key.epoch == lease.epoch)?;
    let outcome = guest.outcome.as_ref()?;
    if lease.stop == Some(StopReason::Recalled)
        && outcome.ending == Ending::Stopped
        && ![Some(Cause::Evicted), Some(Cause::TimeLimit)].contains(&outcome.cause())
    {
        return Some("recall: a recalled guest ends as evicted");
    }
    let kept = &before.recalls.get(&lease.id)?.kept;
    if !kept.is_empty() && kept.len() < lease.spec.min_nodes() as usize {
        return Some("recall: a guest keeps only nodes on which it can continue");
    }
    let open =
        lease.parts.iter().filter(|part| part.outcome.is_none() && !kept.contains(&part.node));
    // Other guests may use the CPU and memory that the GPUs carry.
    let mut plain = open.filter(|it| {
        before.leases_of(&it.node).all(|it| it.id == lease.id || !it.spec.needs.ask_beside_gpus())
    });
    let is_granted = plain.any(|part| {
        let mut gpus = after.nodes.get(&part.node).into_iter().flat_map(|node| &node.gpus);
        gpus.any(|gpu| part.gpus.contains(&gpu.info.index) && gpu.grant.is_some())
    });
    is_granted.then_some("recall: the GPUs of a recalled guest leave their grant")
}

fn check_peer(peer: &SiteId, before: &State, after: &State) -> Option<&'static str> {
    let Some(record) = after.peers.get(peer) else {
        let has_guests = before.leases.values().any(|lease| lease.home == *peer);
        let is_busy = has_guests || before.loans_to(peer).next().is_some();
        return is_busy.then_some("peering: it ends only when nothing runs under it");
    };
    let former = before.former_peers.iter().find(|it| it.site == *peer && it.ca == record.ca);
    if former.is_some_and(|former| record.seen < former.seen || record.obeyed < former.obeyed) {
        return Some("peering: a former peer continues at its revisions");
    }
    let is_paused = before.peering(peer).stage >= PeeringStage::Paused;
    for (job, loan) in after.loans_to(peer) {
        if before.jobs.get(&job.id).is_none_or(|it| !matches!(it.phase, JobPhase::Queued(_))) {
            continue;
        }
        if is_paused {
            return Some("peering: a paused peer gets nothing new");
        }
        let spec = job.spec();
        let Notice { span } = loan.notice?;
        if span.is_some_and(|span| span < spec.grace || !spec.is_preemptible()) {
            return Some("recall: a job goes only where it can save");
        }
    }
    None
}

/// Coverage: a recall lasts from its commit until its home has acknowledged the guest's end.
impl World {
    pub(crate) fn count_recalls(&mut self, site: usize, before: &State, after: &State) {
        if !self.knobs.has_recalls {
            return;
        }
        self.coverage.add(Mark::PeersRemoved, u64::from(after.peers.len() < before.peers.len()));
        if after.guests.len() > before.guests.len() {
            self.on_new_guest(site);
        }
        for (id, recall) in after.recalls.iter().filter(|(_, it)| it.stopped_at.is_some()) {
            if before.recalls.get(id) != Some(recall) {
                self.mark(Mark::GuestsRecalled);
                self.coverage.add(Mark::RecalledForOwnJobs, u64::from(recall.job.is_some()));
                if let Some(lease) = after.leases.get(id) {
                    self.disturb_recall(site, &lease.home);
                }
            }
        }
        for guest in after.guests.values().filter(|guest| guest.is_recalled) {
            let home = &guest.key.home;
            let is_cut = after.peers.get(home).is_some_and(|peer| peer.suspicion.is_some());
            let has_exited = guest.outcome.as_ref().is_some_and(|outcome| outcome.is_own());
            let is_leaving = after.peering(home).stage >= PeeringStage::Leaving;
            for (mark, is_met) in [
                (Mark::RecallsWithCut, is_cut),
                (Mark::RecallsWithOwnEnd, has_exited),
                (Mark::RecallsWithLeave, is_leaving),
            ] {
                let event = (guest.key.job, guest.key.epoch, mark.as_str());
                if is_met && self.oracle.recall_events.insert(event) {
                    self.mark(mark);
                }
            }
        }
    }

    /// Counts an event at a host once for each of its recalls.
    pub(crate) fn count_with_recalls(&mut self, mark: Mark, site: usize, home: Option<&SiteId>) {
        let guests = self.sites[site].log.latest().guests.values().filter(|it| it.is_recalled);
        // Only a guest that still runs is renewed.
        let guests =
            guests.filter(|it| home.is_none_or(|home| it.key.home == *home && it.lease.is_some()));
        for guest in guests {
            let is_new =
                self.oracle.recall_events.insert((guest.key.job, guest.key.epoch, mark.as_str()));
            self.coverage.add(mark, u64::from(is_new));
        }
    }
}
