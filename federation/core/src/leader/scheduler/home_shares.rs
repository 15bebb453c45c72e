//! Divides what this site lends among homes, by their weights and their decayed GPU time.
//!
//! A home is *entitled* to a class if its demand is unmet only because of other homes. The homes
//! with a larger share then get no new grant of that class, and their GPUs leave their grants as
//! their guests end. No guest is stopped.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::apply::effect::Effects;
use federation_state::apply::lease::vacate;
use federation_state::apply::peering::reclaim;
use federation_state::command::SetYieldingHomes;
use federation_state::rules::lend::weight;
use federation_state::rules::recall::SINCE;
use federation_state::state::State;
use specs::id::{GpuClass, SiteId};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::peer::Demand;

use crate::leader::clock::LeaderClock;
use crate::leader::placement::capacity::Capacity;
use crate::leader::placement::lend;

const REVIEW_INTERVAL: Millis = Millis(500);
/// The interval grows by one millisecond for this many guests, because a review visits all of them.
const GUESTS_PER_MILLI: usize = 10;

#[derive(Debug, Clone, Default)]
pub(crate) struct HomeShares {
    reviewed_at: Option<Instant>,
    /// Each home's GPU time divided by its weight.
    shares: BTreeMap<SiteId, u64>,
    entitled: BTreeMap<SiteId, BTreeSet<GpuClass>>,
    /// The capacity as if other homes had neither guests nor grants.
    without_others: Capacity,
}

specs::collections!(HomeShares: shares, entitled);

impl HomeShares {
    /// The homes that may receive grants, the one furthest below its share first.
    pub(crate) fn in_order<'a>(&self, state: &'a State) -> Vec<&'a SiteId> {
        let heard = state.peers.values().filter(|peer| peer.suspicion.is_none());
        let mut homes: Vec<&SiteId> = heard.map(|peer| &peer.site).collect();
        homes.retain(|home| !state.peering(home).is_paused());
        homes.sort_by_key(|home| self.shares.get(*home));
        homes
    }

    pub(crate) fn entitlement(&self, home: &SiteId) -> impl Iterator<Item = &GpuClass> {
        self.entitled.get(home).into_iter().flatten()
    }

    /// Updates the shares from time to time. `unmet` is in the order of [`Self::in_order`].
    pub(crate) fn review(
        &mut self,
        clock: LeaderClock,
        state: &State,
        unmet: &[(SiteId, Vec<Demand>)],
        needed_here: &BTreeSet<GpuClass>,
    ) -> Option<SetYieldingHomes> {
        let LeaderClock { now, at, .. } = clock;
        let interval = REVIEW_INTERVAL.plus(Millis((state.guests.len() / GUESTS_PER_MILLI) as u64));
        if state.version < SINCE || self.reviewed_at.is_some_and(|last| now.since(last) < interval)
        {
            return None;
        }
        self.reviewed_at = Some(now);
        self.entitled.clear();
        let mut homes = Vec::new();
        if state.peers.len() > 1 {
            self.shares = state.peers.keys().map(|it| (it.clone(), share(state, it, at))).collect();
            for (home, demand) in unmet {
                let classes = self.obtainable(state, home, demand, needed_here, at);
                self.entitled.insert(home.clone(), classes);
            }
            homes.extend(state.peers.keys().filter(|home| self.yields(state, home)).cloned());
        }
        let recorded = state.peerings.iter().filter(|(_, peering)| peering.is_yielding);
        (!recorded.map(|(home, _)| home).eq(&homes)).then_some(SetYieldingHomes { homes })
    }

    /// True if the home has GPUs to which a home with a smaller share is entitled.
    fn yields(&self, state: &State, home: &SiteId) -> bool {
        let share = self.shares.get(home);
        let behind = self.entitled.iter().filter(|(other, _)| self.shares.get(*other) < share);
        let classes: BTreeSet<&GpuClass> = behind.flat_map(|(_, classes)| classes).collect();
        let mut slots =
            state.grants.values().filter(|it| it.home == *home).flat_map(|it| &it.slots);
        !classes.is_empty() && slots.any(|slot| classes.contains(&slot.class))
    }

    /// The classes that would be granted for the demand if other homes had nothing.
    fn obtainable(
        &mut self,
        state: &State,
        home: &SiteId,
        demand: &[Demand],
        needed_here: &BTreeSet<GpuClass>,
        at: Timestamp,
    ) -> BTreeSet<GpuClass> {
        let mut view = state.clone();
        let idle = reclaim::idle(state, |grant, _, _| grant.home != *home);
        reclaim::reclaim(&mut view, &mut Effects::default(), &idle);
        for lease in state.guest_leases().filter(|lease| lease.home != *home) {
            vacate(&mut view, lease);
        }
        self.without_others.follow(&view);
        let capacity = &mut self.without_others.plan_view(&view);
        let grant = lend::cover(&view, home, demand, needed_here, capacity, None, at).grant;
        grant.into_iter().flat_map(|grant| grant.slots).map(|slot| slot.class).collect()
    }
}

/// Running guests count with their time so far.
fn share(state: &State, home: &SiteId, at: Timestamp) -> u64 {
    let running = state.guest_leases_of(home).map(|lease| {
        let ran = lease.started_at().map_or(Millis::ZERO, |start| at.since(start));
        ran.0.saturating_mul(lease.spec.gpus().0.into())
    });
    running.fold(state.peering(home).used(at), u64::saturating_add) / u64::from(weight(state, home))
}
