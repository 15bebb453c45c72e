//! At equal prices, no job that is ready waits while a host that it may use has offered it room for a
//! minute. Source: `specs/decisions/placement.md`. Only plain jobs are judged, because an offer
//! says nothing of nodes' attributes, proofs or files.

use std::collections::BTreeMap;

use federation_core::{Job, State};
use specs::site::{Notice, PeeringStage};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::wire::peer::{LendOffer, PeerReport};

use crate::world::World;
use crate::world::coverage::Mark;
use crate::world::oracle::StandingOffer;

const TAKEN: &str = "L1: no ready job waits beside an offer for a minute";
const WAIT_MAX: Millis = Millis(60_000);

/// Call this when a home's leader has accepted a report.
pub(crate) fn on_report(
    world: &mut World,
    home: usize,
    state: &State,
    report: &PeerReport,
    at: Timestamp,
) {
    let now = world.now;
    let key = (home, report.host.clone());
    let pause_max = world.knobs.peer_report_every.times(3);
    let last = world.oracle.offers.remove(&key).filter(|it| now.since(it.reported_at) <= pause_max);
    let has_prices = world.knobs.costs.is_some() || state.weights.is_some();
    if has_prices || !state.quotas.is_empty() || world.knobs.requires_proofs {
        return;
    }
    let mut since = BTreeMap::new();
    for job in state.jobs.values().filter(|job| job.is_queued()) {
        if !is_ready(state, job, report, at)
            || !report.offers.iter().any(|it| holds(report, it, job))
        {
            continue;
        }
        let known = last.as_ref().and_then(|it| it.since.get(&(job.id, job.epoch))).copied();
        world.coverage.add(Mark::OffersToReadyJobs, u64::from(known.is_none()));
        if now.since(known.unwrap_or(now)) > WAIT_MAX {
            world.violate(TAKEN, format!("{} beside {}: {:?}", job.id, report.host, report.offers));
        }
        since.insert((job.id, job.epoch), known.unwrap_or(now));
    }
    world.oracle.offers.insert(key, StandingOffer { reported_at: now, since });
}

fn is_ready(state: &State, job: &Job, report: &PeerReport, at: Timestamp) -> bool {
    let spec = job.spec();
    let is_plain = spec.needs.accept_any_node()
        && spec.files.is_none()
        && spec.container.is_none()
        && spec.secrets.all.is_empty()
        && !spec.needs_sessions();
    let is_open = state.peers.get(&report.host).is_some_and(|peer| peer.suspicion.is_none())
        && !state.peering(&report.host).is_paused()
        && report.stage.is_none_or(|stage| stage == PeeringStage::Active);
    is_plain
        && is_open
        && spec.placement.spill
        && (spec.placement.sites.is_empty() || spec.placement.sites.contains(&report.host))
        && (spec.placement.residency.is_empty()
            || spec.placement.residency.contains(&report.country))
        && !state.is_blocked(job)
        && !job.is_homebound()
        && job.rests(at).max(job.avoids(&report.host, at)) == Millis::ZERO
}

/// Idle GPUs of the home's grants do not count: it may hold them for an earlier job.
fn holds(report: &PeerReport, offer: &LendOffer, job: &Job) -> bool {
    let spec = job.spec();
    let Some(detail) = &offer.detail else { return false };
    let fitting =
        detail.nodes.iter().filter(|it| it.gpus >= spec.gpus_per_node && it.stay_max.is_none());
    let mut classes = report.capacity.iter().filter(|it| it.class == offer.class);
    offer.idle == GpuCount::ZERO
        && offer.lendable >= spec.gpus()
        && fitting.map(|it| it.nodes).sum::<u32>() >= spec.nodes
        && (spec.gpu_classes.is_empty() || spec.gpu_classes.contains(&offer.class))
        && classes.any(|it| Notice { span: it.notice }.suits(&spec))
}
