//! Reclaims the GPUs that one home has left idle for a while, to meet a demand that free GPUs do
//! not cover.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::apply::effect::Effects;
use federation_state::apply::peering::reclaim::{SINCE, idle, reclaim};
use federation_state::command::ReclaimGpus;
use federation_state::rules::host_network::{self, NetworkUser};
use federation_state::state::State;
use specs::id::{GpuClass, GpuIndex, GrantId, NodeId, SiteId};
use specs::unit::{Instant, Millis};
use specs::wire::peer::Demand;

use super::{NeededGpus, SCAN_INTERVAL, is_due, reclaim_command};
use crate::leader::clock::LeaderClock;
use crate::leader::peers::Peers;
use crate::leader::placement::capacity::Capacity;
use crate::leader::placement::lend;

/// How long a home may leave a GPU idle that another could use. The gap between two of its jobs is
/// a few round trips.
const IDLE_TIMEOUT: Millis = Millis(3_000);
/// A home may need longer, to verify proofs or because of a slow link. So its timeout doubles with
/// each reclaim, at most this often. Otherwise two jobs could take the GPUs from each other for
/// ever, and neither would start (the simulator's seed 7130).
const DOUBLINGS_MAX: u32 = 4;
/// The timeout is reset after this long without a reclaim.
const BACKOFF_TERM: Millis = Millis(600_000);

type GrantedGpu = (GrantId, NodeId, GpuIndex);

#[derive(Debug, Clone, Default)]
pub(crate) struct HomeReclaimer {
    scanned_at: Option<Instant>,
    /// The capacity as if the GPUs that timed out were not granted.
    without_expired: Capacity,
    idle_since: BTreeMap<GrantedGpu, Instant>,
    backoff: BTreeMap<SiteId, ReclaimBackoff>,
}

specs::collections!(HomeReclaimer: idle_since, backoff);

/// How often GPUs were reclaimed from a home, and when that last happened.
#[derive(Debug, Clone, Copy)]
struct ReclaimBackoff {
    reclaims: u32,
    at: Instant,
}

impl HomeReclaimer {
    /// Reclaims GPUs for the unmet demand of homes, except of the classes that this site needs.
    pub(crate) fn poll(
        &mut self,
        clock: LeaderClock,
        state: &State,
        unmet: &[(SiteId, Vec<Demand>)],
        needed_here: &BTreeSet<GpuClass>,
        peers: &Peers,
    ) -> Option<ReclaimGpus> {
        let LeaderClock { now, at, .. } = clock;
        self.backoff.retain(|home, _| state.peers.contains(home));
        if state.grants.is_empty() {
            self.idle_since.clear();
        }
        if unmet.is_empty()
            || state.version < SINCE
            || !is_due(now, self.scanned_at, SCAN_INTERVAL, state)
        {
            return None;
        }
        self.scanned_at = Some(now);
        self.track_idle(now, state);
        if !self.idle_since.values().any(|since| now.since(*since) >= IDLE_TIMEOUT) {
            return None;
        }
        let mut expired = self.expired(now, state);
        for home in state.peers.keys() {
            let claimed: BTreeSet<&NodeId> = lend::kept_nodes(peers.demand_of(home)).collect();
            expired.retain(|(grant, node, _)| {
                !claimed.contains(node) || state.grants.get(grant).is_none_or(|it| it.home != *home)
            });
        }
        let mut needed = NeededGpus::new();
        for (home, demand) in unmet {
            // If a waiting job fits the home's own idle GPUs, the home is holding them for another
            // job. Only a larger gang may have them reclaimed.
            let (small, large): (Vec<Demand>, Vec<Demand>) =
                demand.iter().cloned().partition(|it| lend::fits_idle(state, home, it, at));
            for (demand, includes_own) in [(large, true), (small, false)] {
                let candidates = idle(state, |grant, node, gpu| {
                    (includes_own || grant.home != *home)
                        && expired.contains(&(grant.id, node.clone(), gpu.info.index))
                });
                if demand.is_empty() || candidates.parts.is_empty() {
                    continue;
                }
                let mut view = state.clone();
                reclaim(&mut view, &mut Effects::default(), &candidates);
                self.without_expired.follow(&view);
                let capacity = &mut self.without_expired.plan_view(&view);
                let covered = lend::cover(&view, home, &demand, needed_here, capacity, None, at);
                if covered.grant.is_some() {
                    add_unusable(&mut needed, state, home, &demand, &candidates);
                }
                for slot in covered.grant.into_iter().flat_map(|grant| grant.slots) {
                    needed.entry(slot.node).or_default().extend(slot.gpus);
                }
            }
        }
        let command = reclaim_command(state, &needed)?;
        self.back_off(now, state, &command);
        Some(command)
    }

    /// Starts the timers of newly idle GPUs, and drops those of GPUs that are not idle any more.
    fn track_idle(&mut self, now: Instant, state: &State) {
        let before = core::mem::take(&mut self.idle_since);
        for part in idle(state, |_, _, _| true).parts {
            for gpu in part.gpus {
                let key = (part.grant, part.node.clone(), gpu);
                let since = before.get(&key).copied().unwrap_or(now);
                self.idle_since.insert(key, since);
            }
        }
    }

    /// The GPUs that have been idle for their home's timeout.
    fn expired(&self, now: Instant, state: &State) -> BTreeSet<GrantedGpu> {
        let expired = self.idle_since.iter().filter(|((grant, ..), since)| {
            let grant = state.grants.get(grant);
            grant.is_some_and(|grant| now.since(**since) >= self.timeout(now, &grant.home))
        });
        expired.map(|(gpu, _)| gpu.clone()).collect()
    }

    fn timeout(&self, now: Instant, home: &SiteId) -> Millis {
        let backoff = self.backoff.get(home).filter(|it| now.since(it.at) < BACKOFF_TERM);
        IDLE_TIMEOUT.times(1 << backoff.map_or(0, |it| it.reclaims.min(DOUBLINGS_MAX)))
    }

    /// Doubles the timeout of the homes that lose GPUs by this command.
    fn back_off(&mut self, now: Instant, state: &State, command: &ReclaimGpus) {
        let grants = command.parts.iter().filter_map(|part| state.grants.get(&part.grant));
        let homes: BTreeSet<&SiteId> = grants.map(|grant| &grant.home).collect();
        self.backoff.retain(|_, backoff| now.since(backoff.at) < BACKOFF_TERM);
        for home in homes {
            let reclaims = self.backoff.get(home).map_or(0, |it| it.reclaims).saturating_add(1);
            self.backoff.insert(home.clone(), ReclaimBackoff { reclaims, at: now });
        }
    }
}

/// Adds the home's idle GPUs on nodes whose networks its demand cannot use. They count against its
/// limit.
fn add_unusable(
    needed: &mut NeededGpus,
    state: &State,
    home: &SiteId,
    demand: &[Demand],
    idle: &ReclaimGpus,
) {
    let user = demand.iter().find_map(|demand| NetworkUser::of_demand(home, demand));
    for part in &idle.parts {
        let Some(node) = state.nodes.get(&part.node) else { continue };
        if state.grants.get(&part.grant).is_some_and(|grant| grant.home == *home)
            && !host_network::conflicts(state, node, user.as_ref()).is_empty()
        {
            needed.entry(part.node.clone()).or_default().extend(&part.gpus);
        }
    }
}
