//! The leader's view of sites: the peers' reports, its own reports to them, and which jobs would go
//! where.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use specs::gpu::{BurnInTier, ProofNeed};
use specs::id::{GpuClass, JobId, SiteId};
use specs::job::NodeRequirements;
use specs::signals::{ClassForecast, DATA_SETS_MAX, FreeNodes, PRICES_MAX, SiteCosts};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::peer::{ATTRIBUTES_TOLD_MAX, Demand, PeerReport};

use crate::leader::placement::pending_jobs::PendingJob;
use crate::leader::placement::sites::cost::{aged, signals_of};
use crate::leader::placement::sites::forecast::{CLASSES_MAX, WaitingAges as Ages, outlook};
use crate::leader::placement::sites::{PeerStatus, Sites};
use crate::leader::{Leader, PeerMemory, UnplacedJob};
use crate::rules::peer_proofs;
use crate::rules::quota::PlannedUse;
use crate::state::{Job, JobPhase, State};

impl Leader {
    /// The capacity that waiting jobs would use at the peer, if it is their best choice of those
    /// that could hold them.
    pub(crate) fn demand_for(&self, now: Instant, state: &State, peer: &SiteId) -> Vec<Demand> {
        let sites = sites(&self.peers, now, self.at, state);
        let mut demand: Vec<Demand> = Vec::new();
        for waiting in &self.waiting {
            let Some(job) = state.jobs.get(&waiting.job) else { continue };
            let JobPhase::Queued(_) = job.phase else { continue };
            let Some(seen) = self.pending_jobs.get(waiting.job) else { continue };
            let Some(turn) = waiting.turn else { continue };
            // GPUs that its account may not hold now would lie idle, and keep the host from giving
            // more.
            let Ok(closed) = PlannedUse::default().closed_to(state, &seen.charge, &seen.spec)
            else {
                continue;
            };
            let Some((site, class)) = best_host(&sites, (job, seen), &closed, turn) else {
                continue;
            };
            if site != *peer {
                continue;
            }
            let nodes = seen.spec.nodes;
            let gpus_per_node = seen.spec.gpus_per_node;
            let needs = asked_of(state, peer, &seen.spec.needs);
            let same = demand.iter_mut().find(|it| {
                it.class.as_ref() == Some(&class)
                    && it.nodes == nodes
                    && it.gpus_per_node == gpus_per_node
                    && it.needs == needs
            });
            match same {
                Some(same) => same.count += 1,
                None => {
                    let class = Some(class);
                    demand.push(Demand { class, nodes, gpus_per_node, count: 1, needs });
                }
            }
        }
        demand
    }

    /// Remembers who waits in vain, and whose home is no longer worth waiting for.
    pub(crate) fn note_waiting(
        &mut self,
        now: Instant,
        state: &State,
        jobs: &[JobId],
        leaving: &[(JobId, Millis)],
    ) {
        let terms = state.terms();
        let leaving: BTreeMap<JobId, Millis> = leaving.iter().copied().collect();
        let in_vain = |job: &JobId| {
            let waited = now.since(self.pending_jobs.get(*job)?.since);
            let turn = leaving.get(job).map(|since| since.0 / terms.grant_idle.0.max(1));
            (waited >= terms.spill_after).then_some(UnplacedJob { job: *job, turn })
        };
        let asks = |it: &&UnplacedJob| it.turn.is_some();
        let known: BTreeSet<JobId> = self.waiting.iter().filter(asks).map(|it| it.job).collect();
        let waiting: Vec<UnplacedJob> = jobs.iter().filter_map(in_vain).collect();
        self.waits_anew |= waiting.iter().filter(asks).any(|it| !known.contains(&it.job));
        self.waiting = waiting;
    }

    /// This site's forecast for each class of its GPUs, as its own users see it.
    pub(crate) fn own_outlook(&self, state: &State) -> Vec<ClassForecast> {
        self.outlook(state, self.capacity.free_by_class())
    }

    /// The forecast for each class of GPUs, if so many are free.
    pub(crate) fn outlook(
        &self,
        state: &State,
        free: Vec<(GpuClass, Vec<FreeNodes>)>,
    ) -> Vec<ClassForecast> {
        let classes: Vec<GpuClass> = free.iter().map(|(class, _)| class.clone()).collect();
        let mut ages = Ages::default();
        for waiting in &self.waiting {
            let (Some(job), Some(seen)) =
                (state.jobs.get(&waiting.job), self.pending_jobs.get(waiting.job))
            else {
                continue;
            };
            let waited = Millis(self.at.0.saturating_sub(job.submitted_at.0));
            ages.add(&seen.spec, &classes, waited);
        }
        outlook(state, free, &self.waits, &ages)
    }

    /// All sites, as they are weighed now.
    pub(crate) fn sites<'a>(&'a self, now: Instant, state: &'a State) -> Sites<'a> {
        sites(&self.peers, now, self.at, state)
    }

    /// Since when the job is seen to wait.
    pub(crate) fn seen_since(&self, job: JobId) -> Option<Instant> {
        self.pending_jobs.get(job).map(|seen| seen.since)
    }

    /// By the wall clock, as far as it was told.
    pub(crate) fn wall(&self) -> Timestamp {
        self.at
    }

    /// A peer's latest cost figures, with ages as of now; none if it tells nothing.
    #[must_use]
    pub fn peer_signals(&self, now: Instant, peer: &SiteId) -> Option<SiteCosts> {
        let told = &self.peers.get(peer)?.told;
        let mut signals = told.signals.clone()?;
        let since = now.since(told.at);
        signals_of(&mut signals).for_each(|signal| signal.age = signal.age.plus(since));
        Some(signals)
    }

    /// This site's own signals with their ages.
    #[must_use]
    pub fn own_signals(&self, state: &State) -> Option<SiteCosts> {
        state.signals.as_deref().map(|said| aged(said, self.at))
    }

    /// A peer's latest report besides capacity and costs: its data sets, and its forecasts.
    pub(crate) fn told(&self, peer: &SiteId) -> Option<&PeerStatus> {
        self.peers.get(peer).map(|memory| &memory.told)
    }
}

/// The requirements for a host's nodes beyond GPUs, if there are any: proofs, too, where this site
/// uses nothing else.
fn asked_of(
    state: &State,
    host: &SiteId,
    needs: &NodeRequirements,
) -> Option<Box<NodeRequirements>> {
    let mut needs = needs.clone();
    if needs.proof.is_none() && peer_proofs::are_required(state, host) {
        needs.proof = Some(ProofNeed { tier: BurnInTier::T2, age_max: Millis::ZERO });
    }
    (!needs.fit_a_loan()).then(|| Box::new(needs))
}

/// All sites, as they are weighed now.
pub(crate) fn sites<'a>(
    peers: &'a BTreeMap<SiteId, PeerMemory>,
    now: Instant,
    at: Timestamp,
    state: &'a State,
) -> Sites<'a> {
    Sites::new(state, peers.iter().map(|(site, memory)| (site, &memory.told)), now, at)
}

/// The part of a report that tells where jobs should go. More than a site may have is not looked
/// at.
pub(crate) fn told(now: Instant, report: &PeerReport) -> PeerStatus {
    let mut signals = report.signals.clone();
    if let Some(signals) = &mut signals {
        signals.prices.truncate(PRICES_MAX);
    }
    let mut capacity = report.capacity.clone();
    for class in capacity.iter_mut().filter(|it| it.attributes.len() > ATTRIBUTES_TOLD_MAX) {
        (class.attributes, class.tells_attributes) = (Vec::new(), false);
    }
    PeerStatus {
        capacity,
        signals,
        data: report.data.iter().take(DATA_SETS_MAX).cloned().collect(),
        outlook: report.outlook.iter().take(CLASSES_MAX).cloned().collect(),
        at: now,
    }
}

/// The peer and the class that weigh least for the job among those that could hold it; the next
/// best at the next turn, since a home knows neither a host's lend rules nor its nodes.
fn best_host(
    sites: &Sites<'_>,
    (job, seen): (&Job, &PendingJob),
    closed: &[GpuClass],
    turn: u64,
) -> Option<(SiteId, GpuClass)> {
    let weighed = sites.weigh(job, seen);
    let candidates = weighed.candidates.iter();
    let able: Vec<_> =
        candidates.filter(|it| it.could_hold && !closed.contains(&it.class)).collect();
    let nth = turn.checked_rem(able.len() as u64)?;
    let best = able.get(usize::try_from(nth).ok()?)?;
    Some((best.site.clone(), best.class.clone()))
}
