//! Why a queued job does not run at each peer, and what it would cost there.
//!
//! The planner stops at the first site that fits, but this answer covers every peer. It therefore
//! reads the planner's site scores and [`SpillTimer`] rather than one decision.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::rules::capacity::could_hold;
use federation_state::rules::quota::{PlannedUse, QuotaExceeded, check};
use federation_state::rules::{fits, host_network, price_limit, setup, shapes};
use federation_state::state::charge::Charge;
use federation_state::state::{Job, Peer, State};
use specs::id::GpuClass;
use specs::job::JobSpec;
use specs::job::script_resources::ScriptShape;
use specs::released::reason::TIME;
use specs::site::PeeringStage;
use specs::unit::{GpuCount, Instant, Millis, Timestamp};
use specs::wire::client::{ExpectedStart, SiteCost, SiteWhy};

use super::messages::{NETWORK_RULE, PORTS_RULE, Reason, bytes, money, span};
use super::ranking::{Distance, SiteAnswer};
use super::{images, lending, node_sizes, peer_capacity, peer_proofs, policy, quota};
use crate::leader::Leader;
use crate::leader::placement::plan::home_site::could_run_at_home;
use crate::leader::placement::plan::spill_timer::SpillTimer;
use crate::leader::placement::sites::forecast::{nodes_with, wait_for};
use crate::leader::placement::sites::{PeerStatus, SiteCandidate, Sites};
use crate::leader::queue::claims::ClaimKind;

/// The inputs that the answers of all peers share.
struct Question<'a> {
    checks: PeerChecks<'a>,
    timer: SpillTimer,
}

/// The inputs of the obstacles that need no scores.
struct PeerChecks<'a> {
    state: &'a State,
    leader: &'a Leader,
    now: Instant,
    job: &'a Job,
    sites: Sites<'a>,
    /// The classes that the job's quota excludes.
    quota: Result<Vec<GpuClass>, QuotaExceeded>,
    could_run_at_home: bool,
}

/// One answer per peer.
pub(super) fn why(state: &State, leader: &mut Leader, now: Instant, job: &Job) -> Vec<SiteAnswer> {
    let spec = shapes::waiting_spec(job);
    let mut by_shape: BTreeMap<ScriptShape, Vec<&Peer>> = BTreeMap::new();
    for peer in state.peers.values() {
        let shaped = node_sizes::shaped_for(leader.peer_capacity(&peer.site), &spec);
        by_shape.entry(shaped.shape()).or_default().push(peer);
    }
    let mut answers = Vec::new();
    for (shape, peers) in by_shape {
        let spec = if spec.has_auto_nodes { &spec.with_shape(shape) } else { &*spec };
        answers.extend(with_shape(state, leader, now, job, spec, &peers));
    }
    answers
}

/// The answers of the peers at which the job has the shape of `spec`.
fn with_shape(
    state: &State,
    leader: &mut Leader,
    now: Instant,
    job: &Job,
    spec: &JobSpec,
    peers: &[&Peer],
) -> Vec<SiteAnswer> {
    let quota = PlannedUse::default().closed(state, job, spec);
    let closed = quota.as_deref().unwrap_or_default();
    let could_run = could_run_at_home(state, leader.capacity(state), job, spec, closed);
    let waited = leader.seen_since(job.id).map_or(Millis::ZERO, |since| now.since(since));
    let sites = leader.sites(now, state);
    let timer =
        SpillTimer::new(Arc::new(sites.compute_scores(job, spec)), waited, could_run, closed)
            .with_engines(state, spec);
    let checks = PeerChecks { state, leader, now, job, sites, quota, could_run_at_home: could_run };
    let question = Question { checks, timer };
    peers.iter().map(|peer| question.answer(spec, peer)).collect()
}

/// The reason in a listing of a job that cannot run at home. Unless some peer would take it, this
/// is the first peer's obstacle.
pub(super) fn main_obstacle(
    state: &State,
    leader: &Leader,
    now: Instant,
    job: &Job,
    queued: &JobSpec,
) -> Option<String> {
    let sites = leader.sites(now, state);
    let quota = Ok(Vec::new());
    let checks = PeerChecks { state, leader, now, job, sites, quota, could_run_at_home: false };
    let mut first = None;
    for peer in state.peers.values().filter(|it| exclusion(state, leader, queued, it).is_none()) {
        let shaped = node_sizes::shaped_for(leader.peer_capacity(&peer.site), queued);
        let spec = &peer_capacity::smallest_at(checks.sites.status(&peer.site), &shaped);
        let Some(reason) = checks.obstacle(spec, peer, None, None) else {
            return Some(String::from("waits for GPUs at a peer"));
        };
        first.get_or_insert_with(|| format!("waits for {}: {}", peer.site, reason.constraint));
    }
    first
}

/// Why the peer could not run the job even if it were empty, whatever it lends today.
pub(super) fn exclusion(
    state: &State,
    leader: &Leader,
    spec: &JobSpec,
    peer: &Peer,
) -> Option<SiteAnswer> {
    if let Some(reason) = policy::forbids_peer(state, spec, peer) {
        return Some(SiteAnswer { why: reason.at(&peer.site), distance: Distance::Policy });
    }
    let capacity = leader.peer_capacity(&peer.site);
    let spec = &node_sizes::shaped_for(capacity, spec);
    let spec = &peer_capacity::smallest_at(leader.host_status(&peer.site), spec);
    let may_hold = capacity.is_empty() || capacity.iter().any(|class| could_hold(class, spec));
    let reason = images::earlier_release(leader, spec, peer)
        .or_else(|| (!may_hold).then(|| peer_capacity::why(capacity, spec)))?;
    let suitable = capacity.iter().filter(|it| fits::class_will_do(spec, &it.class));
    let gpus = suitable.fold(GpuCount::ZERO, |sum, it| sum.plus(it.total));
    Some(SiteAnswer { why: reason.at(&peer.site), distance: Distance::Hardware(Reverse(gpus)) })
}

impl Question<'_> {
    fn answer(&self, queued: &JobSpec, peer: &Peer) -> SiteAnswer {
        let Self { checks, timer } = self;
        let PeerChecks { state, leader, job, .. } = checks;
        let status = checks.sites.status(&peer.site);
        let capacity = leader.peer_capacity(&peer.site);
        let spec = &peer_capacity::smallest_at(status, queued);
        let candidate = self.best_class(peer);
        let excluded = exclusion(state, leader, queued, peer).map(|answer| answer.distance);
        let mut start = None;
        let too_dear =
            lending::exceeded_price(state, job, spec, peer, status).and_then(|it| it.price);
        let unscored = too_dear.map_or(Distance::Terms, Distance::Price);
        let mut distance = candidate.map_or(unscored, |it| self.distance(spec, it));
        let could_grant = peer_capacity::could_grant(capacity, spec)
            && node_sizes::flags_for_other_shape(capacity, spec).is_none();
        let mut reason = match (checks.obstacle(spec, peer, candidate, excluded), candidate) {
            (Some(reason), _) => reason,
            (None, Some(candidate)) if could_grant => {
                let mut reason = not_chosen(spec, timer, candidate, status);
                start = self.start(candidate);
                if !candidate.has_room && timer.waited >= timer.patience_for(candidate) {
                    reason.constraint.extend(network_note(state, spec, peer));
                }
                reason
            }
            // Existing grants may carry the job, but no new grant will.
            (None, _) => peer_capacity::why(capacity, spec),
        };
        if let Some((start, candidate)) = start.zip(candidate) {
            let size = Reverse(spec.gpus_per_node.times(candidate.offered_size.max(spec.nodes)).0);
            distance =
                Distance::Time { after: start.after, size, position: self.position(candidate) };
        }
        if spec.nodes > queued.nodes {
            reason
                .constraint
                .push_str("; engines and older sites take the job only at its full size");
        }
        let cost = candidate.map(|candidate| cost(timer, candidate));
        let why = SiteWhy { cost, start, ..reason.at(&peer.site) };
        SiteAnswer { why, distance: excluded.filter(|_| start.is_none()).unwrap_or(distance) }
    }

    /// The peer's best class, preferably one with room that the job's quota allows.
    fn best_class(&self, peer: &Peer) -> Option<&SiteCandidate> {
        let closed = self.checks.quota.as_deref().unwrap_or_default();
        let candidates = self.timer.scores.candidates.iter().filter(|it| it.site == peer.site);
        candidates.min_by_key(|it| (closed.contains(&it.class), !it.has_room))
    }

    /// The home has position zero.
    fn position(&self, candidate: &SiteCandidate) -> usize {
        1 + self.timer.scores.candidates.iter().take_while(|it| *it != candidate).count()
    }

    fn distance(&self, spec: &JobSpec, candidate: &SiteCandidate) -> Distance {
        if candidate.has_room {
            return Distance::Preparation;
        }
        let missing = spec.gpus().minus(candidate.offered);
        Distance::Room { missing, position: self.position(candidate) }
    }

    fn start(&self, candidate: &SiteCandidate) -> Option<ExpectedStart> {
        let Self { checks, timer } = self;
        let PeerChecks { state, leader, job, .. } = checks;
        let rests = job.rests(leader.wall()).max(job.avoids(&candidate.site, leader.wall()));
        let left = timer.patience_for(candidate).minus(timer.waited).max(rests);
        let price = price_limit::paid_by(state, job, &candidate.site, &candidate.class);
        let stays = (checks.could_run_at_home && job.is_homebound())
            || leader.claim_list().get(job.id, ClaimKind::Recall).is_some();
        (candidate.has_room && !stays)
            .then_some(ExpectedStart { after: left.plus(candidate.transfer), price })
    }
}

impl PeerChecks<'_> {
    /// What keeps the job from the peer, apart from room and from a cheaper site.
    fn obstacle(
        &self,
        spec: &JobSpec,
        peer: &Peer,
        candidate: Option<&SiteCandidate>,
        excluded: Option<Distance>,
    ) -> Option<Reason> {
        let Self { state, leader, now, job, .. } = *self;
        let sites = &self.sites;
        let status = sites.status(&peer.site);
        let is_unscored = candidate.is_none() && excluded.is_none();
        not_considered(state, leader, now, spec, peer)
            .or_else(|| super::prefetch::wait(state, leader, job, Some(&peer.site)))
            .or_else(|| lending::paused(state, sites, peer))
            .or_else(|| lending::lends_nothing(status, spec))
            .or_else(|| lending::too_dear(state, job, spec, peer, status).filter(|_| is_unscored))
            .or_else(|| super::engines::at_peer(leader, job, peer))
            .or_else(|| lending::lends_too_little(status, spec).filter(|_| excluded.is_none()))
            .or_else(|| lending::short_notice(state, sites, spec, peer))
            .or_else(|| images::earlier_release(leader, spec, peer))
            .or_else(|| super::files::no_store_at(leader, spec, peer))
            .or_else(|| no_sessions(leader, spec, peer))
            .or_else(|| no_aliases(state, leader, peer))
            .or_else(|| super::credentials::unshared(state, job, spec, &peer.site))
            .or_else(|| failed_setup(job, peer, leader.wall()).filter(|_| candidate.is_none()))
            .or_else(|| {
                (self.could_run_at_home && job.has_local_checkpoint()).then(local_checkpoint)
            })
            .or_else(|| over_quota(state, job, spec, &self.quota, candidate))
            .or_else(|| super::files::in_transit(state, leader, job, peer))
            .or_else(|| {
                peer_proofs::why(state, spec, peer, leader.peer_capacity(&peer.site), leader.wall())
            })
            .or_else(|| self.broken_offer(spec, peer, candidate?))
    }

    fn broken_offer(
        &self,
        spec: &JobSpec,
        peer: &Peer,
        candidate: &SiteCandidate,
    ) -> Option<Reason> {
        if !candidate.has_room || !self.leader.distrusts(self.job.id, candidate, self.now) {
            return None;
        }
        let mut constraint = String::from("offers room, but has granted no GPUs that suit the job");
        constraint.extend(network_note(self.state, spec, peer));
        Some(Reason::new(constraint, "a grant from it"))
    }
}

/// Names the rule for networks if it may apply. A home knows only the nodes of its grants.
fn network_note(state: &State, spec: &JobSpec, peer: &Peer) -> Option<String> {
    if spec.has_fixed_ports() {
        return Some(format!("; {PORTS_RULE}"));
    }
    let mut slots = state.held_at(&peer.site).flat_map(|(_, grant)| &grant.slots).peekable();
    let may_separate = slots.peek().is_none() || slots.any(|slot| slot.separates_networks);
    (state.version >= host_network::SINCE && spec.uses_host_network() && may_separate)
        .then(|| format!("; where networks are separated, {NETWORK_RULE}"))
}

fn failed_setup(job: &Job, peer: &Peer, at: Timestamp) -> Option<Reason> {
    setup::avoided_sites(job, at).find(|site| **site == peer.site)?;
    Some(Reason::new("its setup step has failed there, and another site could run it", TIME))
}

fn local_checkpoint() -> Reason {
    Reason::new("the job resumes from a checkpoint that only its home can read", "")
}

/// Why the planner does not score the peer at all.
fn not_considered(
    state: &State,
    leader: &Leader,
    now: Instant,
    spec: &JobSpec,
    peer: &Peer,
) -> Option<Reason> {
    if let Some(reason) = policy::forbids_peer(state, spec, peer) {
        return Some(reason);
    }
    // A peer that was left by force is silent because this site does not answer it.
    if state.peering(&peer.site).stage == PeeringStage::Forced {
        return Some(Reason::new("the peering was ended with --force", ""));
    }
    if peer.suspicion.is_some() {
        let constraint = match leader.peer_silence(now, &peer.site) {
            Some(silence) => format!("unreachable for {} s", silence.0 / 1_000),
            None => "not heard".into(),
        };
        return Some(Reason::new(constraint, "a working link to it"));
    }
    let has_reported = !leader.peer_capacity(&peer.site).is_empty();
    (!has_reported)
        .then(|| Reason::new("has reported no node that takes guests", "its next report"))
}

/// The quota that excludes all of the job's classes, or the class of the peer's best candidate.
fn over_quota(
    state: &State,
    job: &Job,
    spec: &JobSpec,
    quota: &Result<Vec<GpuClass>, QuotaExceeded>,
    candidate: Option<&SiteCandidate>,
) -> Option<Reason> {
    let closed = match quota {
        Ok(closed) => closed,
        Err(limit) => return Some(quota::for_site(state, limit, spec)),
    };
    let class = &candidate.filter(|candidate| closed.contains(&candidate.class))?.class;
    let limit = check(state, &Charge::new(job, spec, Some(class.clone()))).err()?;
    Some(quota::for_site(state, &limit, spec))
}

/// Why the job is not at a peer that the planner has scored.
fn not_chosen(
    spec: &JobSpec,
    timer: &SpillTimer,
    candidate: &SiteCandidate,
    status: Option<&PeerStatus>,
) -> Reason {
    let pause = lending::pause_after_recall(status, &candidate.class);
    if !candidate.has_room {
        return no_room(spec, candidate, status, pause);
    }
    if timer.waited < timer.patience_for(candidate) {
        return waits_for_cheaper_site(timer, candidate);
    }
    let mut affordable =
        timer.scores.candidates.iter().filter(|it| timer.waited >= timer.patience_for(it));
    let best = affordable.find(|it| it.has_room);
    if let Some(best) =
        best.filter(|best| best.site != candidate.site && best.total < candidate.total)
    {
        let constraint =
            format!("{} for each GPU, {} {}", money(candidate.total), best.site, money(best.total));
        let less = money(candidate.total.minus(best.total));
        return Reason::new(constraint, format!("{less} less, or no grant from {}", best.site));
    }
    // The report of an older host does not count its lend rules.
    let is_offered = status.is_some_and(|status| status.takes_any_size(&candidate.class));
    pause.filter(|_| !is_offered).unwrap_or_else(|| Reason::new("offers room for the job", ""))
}

fn waits_for_cheaper_site(timer: &SpillTimer, candidate: &SiteCandidate) -> Reason {
    let patience = timer.patience_for(candidate);
    let left = span(patience.minus(timer.waited));
    let cheapest = timer.cheapest_host().filter(|host| host.site != candidate.site);
    if cheapest.is_none() && patience <= timer.scores.patience.least {
        let constraint = format!("every job waits {} at home first", span(patience));
        return Reason::new(constraint, format!("{left} more"));
    }
    let (place, cheaper_rate) = match cheapest {
        Some(host) => (format!("at {}", host.site), host.rate),
        None => (String::from("at home"), candidate.home_rate),
    };
    let waits =
        format!("it waits {} {place} first, and has waited {}", span(patience), span(timer.waited));
    if candidate.transfer > Millis::ZERO && candidate.transfer.times(2) >= patience {
        let data = bytes(candidate.missing);
        let constraint = format!("data: {data} would take {}; {waits}", span(candidate.transfer));
        return Reason::new(constraint, format!("{left} more, its data there, or a faster link"));
    }
    let rate = money(candidate.rate);
    let constraint = format!("{rate} a GPU-hour, {place} {}; {waits}", money(cheaper_rate));
    Reason::new(constraint, format!("{left} more, or a lower price"))
}

/// `pause` is the host's pause after a recall.
fn no_room(
    spec: &JobSpec,
    candidate: &SiteCandidate,
    status: Option<&PeerStatus>,
    pause: Option<Reason>,
) -> Reason {
    let each = spec.gpus_per_node;
    let class = &candidate.class;
    let Some(status) = status.filter(|status| status.outlook_of(class).is_some()) else {
        return Reason::new(
            format!("does not have {} {class} free", spec.gpus()),
            "more free GPUs",
        );
    };
    if candidate.has_room_soon {
        return Reason::new("has granted the GPUs to another site, which leaves them idle", TIME);
    }
    let nodes = status.room_for(spec, class).now.nodes;
    if nodes >= spec.nodes {
        let constraint = format!(
            "its lend rules leave {} {class} for this site, the job needs {}",
            candidate.offered,
            spec.gpus()
        );
        let change = "the end of other guests, or a higher limit there";
        return pause.unwrap_or_else(|| Reason::new(constraint, change));
    }
    if let Some(reason) = lending::reserved_soon(status, spec, class) {
        return reason;
    }
    let forecast = status.outlook_of(class);
    if forecast.is_some_and(|forecast| nodes_with(forecast, each) >= spec.nodes) {
        let constraint = if status.saves(class) {
            "keeps its free GPUs for the first gang that this site has waiting there"
        } else {
            "keeps its free GPUs for its own jobs, or for another site's share"
        };
        return Reason::new(constraint, "the start of those jobs");
    }
    let free = status.capacity.iter().find(|it| it.class == *class).map(|it| it.free);
    let unreserved =
        forecast.iter().flat_map(|it| &it.free).map(|it| it.gpus.0.saturating_mul(it.nodes));
    let unreserved = GpuCount(unreserved.fold(0, u32::saturating_add));
    if free.unwrap_or_default().minus(unreserved.max(candidate.offered)) >= spec.gpus() {
        return Reason::new("its free GPUs are on reserved nodes", "the end of the reservation");
    }
    let mut constraint =
        format!("{nodes} nodes with {each} free {class}, the job needs {}", spec.nodes);
    let wait = forecast.and_then(|forecast| wait_for(forecast, spec.nodes));
    constraint.extend(wait.map(|wait| format!("; such jobs wait {} there", span(wait))));
    constraint.extend(pause.map(|pause| format!("; it {}", pause.constraint)));
    let more = spec.nodes.saturating_sub(nodes);
    Reason::new(constraint, format!("{more} more nodes with {each} free {class}"))
}

fn cost(timer: &SpillTimer, candidate: &SiteCandidate) -> SiteCost {
    SiteCost {
        wait: candidate.wait,
        bring: candidate.transfer,
        missing_bytes: candidate.missing,
        run: timer.scores.run,
        rate: candidate.rate,
        total: candidate.total,
        stale: candidate.stale.clone(),
        late: candidate.is_late,
        best: timer.scores.candidates.first() == Some(candidate),
        patience: timer.patience_for(candidate),
    }
}

fn no_aliases(state: &State, leader: &Leader, peer: &Peer) -> Option<Reason> {
    let status = leader.host_status(&peer.site).filter(|_| state.isolation().withholds_names)?;
    (!status.records_aliases && !status.capacity.is_empty()).then(|| {
        Reason::new(
            "has an earlier version, which would record the names that this site withholds",
            "an upgrade of that site, or `federation site set --names-at-peers share`",
        )
    })
}

/// The job is interactive or exposed, and no session could reach it at the peer.
fn no_sessions(leader: &Leader, spec: &JobSpec, peer: &Peer) -> Option<Reason> {
    let status = leader.host_status(&peer.site).filter(|_| spec.needs_sessions())?;
    if let Some(fault) = &status.session_obstacle {
        return Some(Reason::new(fault.message.clone(), fault.hint.clone()));
    }
    let lacks_store = !status.has_store && !status.capacity.is_empty();
    lacks_store.then(|| Reason::new("has no store to relay sessions", "a store at that site"))
}
