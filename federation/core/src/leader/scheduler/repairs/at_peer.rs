//! Finds the survivors and the replacements among the nodes that a peer has granted. Only this
//! site's own loans are waited for or preempted there (S9).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::apply::preemption::{PreemptionCase, VICTIMS_MAX};
use federation_state::command::{AttemptKey, PreemptJobs};
use federation_state::rules::recall::lost_gpu_millis;
use federation_state::rules::repair::{PreemptionBalance, remaining_run};
use federation_state::state::cpu_memory::{CpuMemory, loan_nodes};
use federation_state::state::{Job, JobPhase, State};
use specs::id::{JobId, NodeId, SiteId};
use specs::job::JobSpec;
use specs::unit::{GpuCount, Millis, Timestamp};

use super::ClaimRound;
use crate::leader::peers::Peers;
use crate::leader::placement::borrowed_gpus::BorrowedGpus;
use crate::leader::placement::replacements::{NodeRisk, RankCandidate, fill, repeated_stalls};
use crate::leader::placement::sites::{GRANT_AWAITED, Sites};
use crate::leader::queue::claims::{Claims, RepairClaim};

/// The time in which a host can grant other nodes to a gang that has stalled again.
const SPARES_AWAITED: Millis = Millis(5_000);

/// Another job of this site on a granted node.
#[derive(Clone)]
struct Occupant<'a> {
    job: &'a Job,
    spec: Arc<JobSpec>,
    ran: Millis,
    lost_gpu_millis: u64,
    is_stopping: bool,
}

/// The granted nodes of one peer, as one claim sees them.
struct GrantedNodes<'a> {
    borrowed: BorrowedGpus<'a>,
    occupants: BTreeMap<&'a NodeId, Vec<Occupant<'a>>>,
}

/// The growing jobs, and those whose hosts report the first sign of a failure.
pub(crate) fn ending_loans<'a>(
    state: &'a State,
    peers: &Peers,
    growing: impl Iterator<Item = &'a Job>,
) -> Vec<&'a Job> {
    let mut jobs: Vec<&Job> = growing.collect();
    for peer in state.peers.keys() {
        let reported = peers.host(peer).into_iter().flat_map(|host| &host.status().failing);
        let known = reported.filter_map(|id| state.jobs.get(id));
        jobs.extend(
            known.filter(|it| matches!(&it.phase, JobPhase::Loaned(on) if on.peer == *peer)),
        );
    }
    jobs.sort_by_key(|job| job.id);
    jobs.dedup_by_key(|job| job.id);
    jobs
}

pub(super) fn complete(round: &ClaimRound<'_>, claim: &mut RepairClaim, job: &Job, peer: &SiteId) {
    let state = round.state;
    let granted = GrantedNodes::of(state, peer, claim.job, round.clock.at);
    let is_open = state.peers.get(peer).is_some_and(|peer| peer.suspicion.is_none())
        && !state.peering(peer).is_paused();
    if !is_open || !granted.borrowed.node_ids().any(|id| claim.held.contains(id)) {
        return claim.held.clear();
    }
    let available = granted.borrowed.node_ids();
    let available = available.filter(|id| claim.held.contains(id) || round.is_unclaimed(claim, id));
    let stalls = repeated_stalls(job);
    let candidates = available.filter_map(|id| {
        let risk = NodeRisk { stalls: stalls.get(id).copied().unwrap_or(0), is_offender: false };
        Some(RankCandidate { risk, ..granted.by_time(claim, id)? })
    });
    let mut ranks = choose(claim, candidates);
    // Only the host knows its spares, so the nodes of repeated stalls count as missing for a while.
    let failed_for = state.repairs.get(&job.id).map(|it| round.clock.at.since(it.failed_at));
    if failed_for.is_some_and(|span| span < SPARES_AWAITED) {
        claim.avoided = stalls.into_keys().cloned().collect();
        for rank in ranks.iter_mut().flatten().filter(|rank| rank.risk.stalls > 0) {
            rank.delay = rank.delay.max(1);
        }
    }
    // The failed nodes stay held: the host also withdraws a GPU while it renews its proof.
    claim.assign(&ranks);
}

/// Proposes the cheapest loans whose end completes the claim of a queued gang.
pub(crate) fn preempt_loans(
    state: &State,
    claim: &RepairClaim,
    claims: &Claims,
    sites: &Sites<'_>,
    at: Timestamp,
) -> Option<PreemptJobs> {
    let peer = claim.peer.as_ref().filter(|_| !claim.missing.is_empty())?;
    let job = state.jobs.get(&claim.job)?;
    // An elastic gang preempts only for its smallest size.
    let nodes = sites.status(peer)?.smallest(&job.spec(), &claim.class).nodes;
    if claim.ready_nodes() >= nodes {
        return None;
    }
    // The host may be about to grant a free node.
    let mut capacity = sites.status(peer)?.capacity.iter();
    let has_room =
        capacity.any(|it| it.class == claim.class && it.free >= claim.spec.gpus_per_node);
    if has_room && at.since(state.repairs.get(&job.id)?.failed_at) < GRANT_AWAITED {
        return None;
    }
    let mut case = PreemptionCase::at_peer(state, job, &claim.class, at)?;
    let granted = GrantedNodes::of(state, peer, job.id, at);
    let available = granted.borrowed.node_ids().filter(|id| {
        claim.held.contains(id)
            || !claims.repairs().any(|it| it.peer == claim.peer && it.held.contains(id))
    });
    let mut ranks = choose(claim, available.filter_map(|id| granted.by_cost(claim, id, &case)));
    keep_cheapest(&mut ranks, &claim.spec, nodes);

    let mut balance = PreemptionBalance::default();
    let mut chosen = BTreeSet::new();
    let mut victims = Vec::new();
    for rank in ranks {
        for victim in granted.victims(claim, rank?.node, &case)? {
            if !chosen.insert(victim.job.id) {
                continue;
            }
            if !case.stop_loan(victim.job) {
                return None;
            }
            if victim.spec.priority == claim.spec.priority {
                balance.add_victim(&victim.spec, victim.ran, victim.lost_gpu_millis);
            }
            victims.push(AttemptKey { job: victim.job.id, epoch: victim.job.epoch });
        }
    }
    let is_useful = (1..=VICTIMS_MAX).contains(&victims.len())
        && balance.favours_preemption(&claim.spec, claim.wait_max);
    let class = claim.class.clone();
    let times = job.room_made();
    is_useful.then_some(PreemptJobs { job: job.id, after: job.epoch, times, class, victims, at })
}

/// Reduces the ranks to that many, in whole groups.
fn keep_cheapest(ranks: &mut Vec<Option<RankCandidate<'_>>>, spec: &JobSpec, nodes: u32) {
    if ranks.len() <= nodes as usize {
        return;
    }
    let mut groups: Vec<_> = ranks.chunks(spec.group_size() as usize).collect();
    groups.sort_by_cached_key(|group| {
        group.iter().map(|rank| rank.map_or(u64::MAX, |it| it.delay)).fold(0, u64::saturating_add)
    });
    *ranks = groups.concat();
    ranks.truncate(nodes as usize);
}

/// The claim's nodes that are ready keep their ranks. The best other candidates take the rest.
fn choose<'a>(
    claim: &RepairClaim,
    candidates: impl Iterator<Item = RankCandidate<'a>>,
) -> Vec<Option<RankCandidate<'a>>> {
    let mut spares: BTreeMap<&NodeId, RankCandidate<'a>> =
        candidates.map(|it| (it.node, it)).collect();
    let mut ranks = Vec::new();
    for id in &claim.nodes {
        let is_ready = spares.get(id).is_some_and(|candidate| candidate.delay == 0);
        ranks.push(if is_ready { spares.remove(id) } else { None });
    }
    fill(&mut ranks, spares.into_values().collect(), claim.spec.needs.together.as_ref());
    ranks
}

impl<'a> GrantedNodes<'a> {
    fn of(state: &'a State, peer: &'a SiteId, claimant: JobId, at: Timestamp) -> Self {
        let mut occupants: BTreeMap<&NodeId, Vec<Occupant<'a>>> = BTreeMap::new();
        for (job, loan) in state.loans_to(peer).filter(|(job, _)| job.id != claimant) {
            let occupant = Occupant::of(state, job, loan.stop.is_some(), at);
            for (node, _) in loan_nodes(&loan.slots) {
                occupants.entry(node).or_default().push(occupant.clone());
            }
        }
        Self { borrowed: BorrowedGpus::of(state, peer, None, at), occupants }
    }

    /// The node, with the time until enough of its occupants have ended.
    fn by_time(&self, claim: &RepairClaim, node: &'a NodeId) -> Option<RankCandidate<'a>> {
        let blocking = self.blocking(claim, node, |it| Some(it.remaining().0))?;
        let delay = blocking.last().map_or(0, |last| last.remaining().0.max(1));
        let lacking_gpus = blocking.iter().map(|it| it.spec.gpus_per_node.0).sum();
        Some(RankCandidate {
            node,
            facts: self.borrowed.facts(node),
            delay,
            lacking_gpus,
            risk: NodeRisk::default(),
        })
    }

    /// The node, with the work that its victims lose.
    fn by_cost(
        &self,
        claim: &RepairClaim,
        node: &'a NodeId,
        case: &PreemptionCase<'_>,
    ) -> Option<RankCandidate<'a>> {
        let victims = self.victims(claim, node, case)?;
        let delay = victims.iter().map(|it| it.lost_gpu_millis).fold(0, u64::saturating_add);
        Some(RankCandidate {
            node,
            facts: self.borrowed.facts(node),
            delay,
            lacking_gpus: 0,
            risk: NodeRisk::default(),
        })
    }

    fn victims(
        &self,
        claim: &RepairClaim,
        node: &NodeId,
        case: &PreemptionCase<'_>,
    ) -> Option<Vec<&Occupant<'a>>> {
        let mut victims = self.blocking(claim, node, |it| {
            if it.is_stopping {
                return Some(0);
            }
            case.may_stop_loan(it.job).then_some(it.lost_gpu_millis)
        })?;
        victims.retain(|victim| !victim.is_stopping);
        Some(victims)
    }

    /// The occupants that have to leave for one rank, the cheapest first. One without a cost stays.
    fn blocking(
        &self,
        claim: &RepairClaim,
        node: &NodeId,
        cost: impl Fn(&Occupant<'a>) -> Option<u64>,
    ) -> Option<Vec<&Occupant<'a>>> {
        let mut staying: Vec<_> = self.occupants.get(node).into_iter().flatten().collect();
        staying.sort_by_cached_key(|it| core::cmp::Reverse(cost(it).unwrap_or(u64::MAX)));
        let needs_network =
            claim.spec.uses_host_network() && self.borrowed.separates_networks(node);
        let other_accounts = staying.extract_if(.., |it| {
            let is_fixed = claim.spec.has_fixed_ports();
            if !needs_network {
                return is_fixed && it.spec.has_fixed_ports();
            }
            let is_other = claim.spec.account != Some(it.job.account());
            it.spec.uses_host_network() && (is_other || is_fixed || it.spec.has_fixed_ports())
        });
        let mut leaving: Vec<_> = other_accounts.collect();
        if leaving.iter().any(|it| cost(it).is_none()) {
            return None;
        }
        loop {
            let gpus = GpuCount(staying.iter().map(|it| it.spec.gpus_per_node.0).sum());
            let requests = staying.iter().map(|it| CpuMemory::asked(&it.spec.needs));
            let used = requests.fold(CpuMemory::default(), CpuMemory::plus);
            if self.borrowed.fits_beside(claim, node, gpus, used) {
                leaving.sort_by_key(|it| cost(it));
                return Some(leaving);
            }
            leaving.push(staying.pop().filter(|next| cost(next).is_some())?);
        }
    }
}

impl<'a> Occupant<'a> {
    fn of(state: &State, job: &'a Job, is_stopping: bool, at: Timestamp) -> Self {
        let spec = job.spec();
        let started_at = job.attempts.last().map(|it| it.started_at).filter(|it| it.0 > 0);
        let ran = at.since(started_at.unwrap_or(at));
        let checkpoint = state.job_files.get(&job.id).and_then(|files| files.checkpoints.last());
        let part = checkpoint.and_then(|checkpoint| checkpoint.parts.first());
        let unsaved = part.map_or(ran, |part| at.since(part.saved_at).min(ran));
        Self { job, lost_gpu_millis: lost_gpu_millis(spec.gpus(), unsaved), spec, ran, is_stopping }
    }

    fn remaining(&self) -> Millis {
        if self.is_stopping {
            return self.spec.grace;
        }
        remaining_run(&self.spec, self.ran).plus(self.spec.grace)
    }
}
