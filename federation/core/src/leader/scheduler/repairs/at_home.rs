//! Finds the survivors and the replacements among this site's own nodes.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::rules::lend::count;
use federation_state::rules::reservation;
use federation_state::state::{Job, Node, State};
use specs::id::{AccountId, NodeId};
use specs::unit::{Instant, Millis, Timestamp};

use super::ClaimRound;
use crate::leader::placement::replacements::{NodeRisk, RankCandidate, fill, repeated_stalls};
use crate::leader::queue::backfill::node_scan::{NodeScan, UntestedGpus};
use crate::leader::queue::claims::RepairClaim;

/// The interval between two scans of all nodes, while the same ranks need a replacement.
const SCAN_INTERVAL: Millis = Millis(2_000);

/// The result of the last search. Between scans, only nodes that change compete with its choice.
#[derive(Debug, Clone, Default)]
pub(super) struct SpareSearch {
    scanned_at: Option<Instant>,
    failed_nodes: usize,
    chosen: Vec<NodeId>,
}

pub(super) struct NodeCheck<'a> {
    state: &'a State,
    at: Timestamp,
    job: &'a Job,
    account: AccountId,
    scan: NodeScan,
    stalls: BTreeMap<&'a NodeId, u32>,
}

pub(super) fn complete(
    round: &ClaimRound<'_>,
    claim: &mut RepairClaim,
    job: &Job,
    search: &mut SpareSearch,
) {
    let state = round.state;
    let mut check = NodeCheck::new(state, job, claim, round.clock.at);
    let mut ranks: Vec<_> = claim.nodes.iter().map(|id| check.survivor(claim, id)).collect();
    let survivors: BTreeSet<&NodeId> = ranks.iter().flatten().map(|it| it.node).collect();
    let Some(first) = survivors.first() else { return claim.held.clear() };
    if claim.preemptor.is_some() {
        claim.held.clear();
        if survivors.len() >= claim.spec.min_nodes() as usize {
            claim.assign(&ranks);
        }
        return;
    }

    let preemptions = round.claims.clearing().filter(|it| it.job != job.id);
    let promised: BTreeSet<&NodeId> = preemptions.flat_map(|it| &it.nodes).collect();
    let failed_nodes =
        ranks.iter().filter(|rank| rank.is_none_or(|it| it.risk != NodeRisk::default())).count();
    let mut nodes = search.nodes_to_check(round, claim, failed_nodes);
    nodes.retain(|node| {
        !survivors.contains(&node.id)
            && !promised.contains(&node.id)
            && round.is_unclaimed(claim, &node.id)
            && have_same_reservations(state, &node.id, first)
    });
    let spares = nodes.into_iter().filter_map(|it| check.candidate(claim, it, UntestedGpus::Unfit));
    fill(&mut ranks, spares.collect(), claim.spec.needs.together.as_ref());
    claim.held.clear();
    claim.assign(&ranks);
    search.chosen = claim.held.iter().filter(|id| !survivors.contains(id)).cloned().collect();
}

/// A gang lies within one set of reservations.
pub(super) fn have_same_reservations(state: &State, node: &NodeId, other: &NodeId) -> bool {
    let names = reservation::of_node(state, node).map(|(name, _)| name);
    names.eq(reservation::of_node(state, other).map(|(name, _)| name))
}

impl SpareSearch {
    fn nodes_to_check<'a>(
        &mut self,
        round: &ClaimRound<'a>,
        claim: &RepairClaim,
        failed_nodes: usize,
    ) -> Vec<&'a Node> {
        let now = round.clock.now;
        let has_new_failure =
            core::mem::replace(&mut self.failed_nodes, failed_nodes) < failed_nodes;
        if failed_nodes == 0 {
            return Vec::new();
        }
        let mut ids: BTreeSet<&NodeId> = round.changed.iter().collect();
        // A colocated group may have to move as a whole.
        let is_colocated = claim.spec.needs.together.as_ref().is_some_and(|it| it.required);
        if has_new_failure
            || self.scanned_at.is_none_or(|last| now.since(last) >= SCAN_INTERVAL)
            || self.chosen.iter().any(|id| ids.contains(id))
            || (is_colocated && ids.iter().any(|id| !claim.held.contains(id)))
        {
            self.scanned_at = Some(now);
            return round.state.nodes.values().collect();
        }
        ids.extend(&self.chosen);
        ids.into_iter().filter_map(|id| round.state.nodes.get(id)).collect()
    }
}

impl<'a> NodeCheck<'a> {
    pub(super) fn new(state: &'a State, job: &'a Job, claim: &RepairClaim, at: Timestamp) -> Self {
        let scan = NodeScan::for_repair(claim, at);
        Self { state, at, job, account: job.account(), scan, stalls: repeated_stalls(job) }
    }

    /// Proofs expire during a long run, so a node survives although its GPUs need a burn-in.
    fn survivor(&mut self, claim: &RepairClaim, id: &NodeId) -> Option<RankCandidate<'a>> {
        let node = self.state.nodes.get(id)?;
        self.candidate(claim, node, UntestedGpus::Fit).filter(|it| it.delay == 0)
    }

    pub(super) fn candidate(
        &mut self,
        claim: &RepairClaim,
        node: &'a Node,
        untested: UntestedGpus,
    ) -> Option<RankCandidate<'a>> {
        let state = self.state;
        let at = self.at;
        let mut reservations = reservation::of_node(state, &node.id);
        if self.job.avoided().contains(&node.id)
            || reservations.any(|(_, it)| it.bars(&self.account, &claim.spec, at))
        {
            return None;
        }
        let ready_at = *self.scan.ready_times(state, at, node, untested).get(&claim.class)?;
        let stalls = self.stalls.get(&node.id).copied().unwrap_or(0);
        Some(RankCandidate {
            node: &node.id,
            facts: Some(&node.facts),
            delay: ready_at.saturating_sub(at.0),
            lacking_gpus: claim.spec.gpus_per_node.minus(count(node.free().count())).0,
            risk: NodeRisk { stalls, is_offender: node.history.is_offender },
        })
    }
}
