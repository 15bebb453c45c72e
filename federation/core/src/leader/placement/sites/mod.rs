//! Scores the peers for a job that spills. Every site that may run the job is scored, whether it
//! has issued a grant or not.
//!
//! ```text
//!   the site's hourly rate    ×  the run time   ─┐
//!   the cost of waiting 1 h   ×  the delay      ─┴─▶  total per GPU; the lowest wins
//!        delay: the wait for room, plus the transfer of the data
//! ```
//!
//! # Invariants
//! * Scores are not in the log. A wrong or late signal costs only money or time.
//! * A site that has refused the job before comes after all others.
//! * For an elastic job, a larger size comes before a lower cost.
//! * Equal inputs have equal scores. Ties are broken by the job's preferred class, then by existing
//!   grants, then by the most offered GPUs, then by name.

pub(crate) mod cost;
pub(crate) mod forecast;
mod patience;
pub(crate) mod room;

use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::{OnceCell, RefCell};
use core::cmp::Reverse;

use federation_state::rules::capacity::could_hold;
use federation_state::rules::reservation::could_hold_part;
use federation_state::rules::setup;
use federation_state::rules::{
    credentials, engines, fits, peer_proofs, price_limit, recall, residency,
};
use federation_state::state::{Job, Peer, State};
use specs::fault::Fault;
use specs::id::{DataName, Epoch, GpuClass, JobId, SiteId};
use specs::job::JobSpec;
use specs::signals::{ClassForecast, SiteCosts, Weights};
use specs::site::{Notice, PeeringStage};
use specs::unit::{GpuCount, Instant, MicroEuro, Millis, Timestamp};
use specs::wire::agent::Ending;
use specs::wire::engine::{GuestObstacle, GuestRequest};
use specs::wire::failure::AttemptCondition;
use specs::wire::image::PullProgress;
use specs::wire::peer::{ClassCapacity, LendOffer, LendingPause};

use super::file_locations::{FileLocations, data_folders};
use super::pending_jobs::PendingJob;
use cost::{AgedSignals, SiteRates};
use patience::Patience;
use room::{OfferedRoom, Room};

/// The assumed run time of a job without a time limit or history.
const RUN_UNKNOWN: Millis = Millis(3_600_000);
/// How long a job waits for a grant from a better site that has room, before it uses an existing
/// grant elsewhere.
pub(crate) const GRANT_AWAITED: Millis = Millis(3_000);
/// The same, before it returns to a site that has refused it.
pub(crate) const REFUSAL_AVOIDED: Millis = Millis(30_000);
const DAY: u64 = 86_400;

/// The latest report of a peer.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerStatus {
    pub capacity: Vec<ClassCapacity>,
    pub signals: Option<SiteCosts>,
    pub data: BTreeSet<DataName>,
    pub lending_pauses: Vec<LendingPause>,
    pub outlook: Vec<ClassForecast>,
    pub runs_images: bool,
    /// The host has reported, and is below `ClusterVersion::V35`.
    pub is_older: bool,
    /// The host can keep names out of its usage records.
    pub records_aliases: bool,
    /// Why the host admits no sessions in its guests.
    pub session_obstacle: Option<Fault>,
    /// The host has a store that is up.
    pub has_store: bool,
    pub stage: Option<PeeringStage>,
    /// The guests that show the first sign of a failure.
    pub failing: BTreeSet<JobId>,
    /// The progress of the guests that pull their images there.
    pub pulls: BTreeMap<JobId, PullProgress>,
    pub conditions: BTreeMap<(JobId, Epoch), AttemptCondition>,
    /// The last checkpoints of the elastic guests.
    pub checkpoints: BTreeMap<JobId, Timestamp>,
    /// The host has engines that may request nodes for this site's jobs.
    pub has_engines: bool,
    pub requests: BTreeMap<JobId, GuestRequest>,
    pub obstacles: BTreeMap<JobId, GuestObstacle>,
    pub unlent_classes: Vec<GpuClass>,
    pub offers: Vec<LendOffer>,
    /// When the report arrived.
    pub at: Instant,
}

impl PeerStatus {
    /// False if the host's lend rules give this site no GPUs of the class.
    pub(crate) fn lends(&self, class: &GpuClass) -> bool {
        !self.unlent_classes.contains(class)
    }

    /// False for an older host, and for a class that only its engines have.
    pub(crate) fn takes_any_size(&self, class: &GpuClass) -> bool {
        self.offer_of(class).is_some()
    }

    /// A queued job at the smallest size that the host takes.
    pub(crate) fn smallest<'a>(&self, spec: &'a JobSpec, class: &GpuClass) -> Cow<'a, JobSpec> {
        if spec.elastic.is_none() || self.takes_any_size(class) {
            return Cow::Borrowed(spec);
        }
        Cow::Owned(spec.at_full_size())
    }

    pub(crate) fn offer_of(&self, class: &GpuClass) -> Option<&LendOffer> {
        self.offers.iter().find(|offer| offer.class == *class)
    }

    /// The most GPUs of the class that the lend rules ever give this site, if the host reports that.
    pub(crate) fn limit_of(&self, class: &GpuClass) -> Option<GpuCount> {
        Some(self.offer_of(class)?.detail.as_ref()?.limit)
    }

    /// True if GPUs have accumulated there for this site's first gang.
    pub(crate) fn saves(&self, class: &GpuClass) -> bool {
        let detail = self.offer_of(class).and_then(|offer| offer.detail.as_ref());
        detail.is_some_and(|detail| detail.saved > GpuCount::ZERO)
    }

    /// True if a job's time limit decides which of the offered nodes it may use.
    pub(crate) fn limits_stays(&self) -> bool {
        let details = self.offers.iter().filter_map(|offer| offer.detail.as_ref());
        details.flat_map(|detail| &detail.nodes).any(|nodes| nodes.stay_max.is_some())
    }

    /// What this site could use for gangs like this one.
    pub(crate) fn room_for(&self, spec: &JobSpec, class: &GpuClass) -> OfferedRoom {
        let free = self.capacity.iter().find(|it| it.class == *class).map(|it| it.free);
        let free = free.filter(|_| self.lends(class)).unwrap_or_default();
        OfferedRoom::of(spec, self.offer_of(class), self.outlook_of(class), free)
    }

    /// An estimate of the nodes that the job could use now.
    pub(crate) fn offered_nodes(&self, spec: &JobSpec, class: &GpuClass) -> u32 {
        let Room { nodes, gpus } = self.room_for(spec, class).now;
        nodes.min(gpus.0.checked_div(spec.gpus_per_node.0).unwrap_or(0))
    }

    /// `spec` is that of [`Self::smallest`].
    fn offered_size(&self, spec: &JobSpec, class: &GpuClass) -> Option<u32> {
        let size = spec.elastic?.largest_within(self.offered_nodes(spec, class));
        size.filter(|size| *size >= spec.nodes)
    }

    /// The host's request for the job's next attempt.
    pub(crate) fn request_for(&self, job: &Job) -> Option<&GuestRequest> {
        self.requests.get(&job.id).filter(|request| request.epoch == engines::next_epoch(job))
    }

    pub(crate) fn outlook_of(&self, class: &GpuClass) -> Option<&ClassForecast> {
        self.outlook.iter().find(|outlook| outlook.class == *class)
    }
}

/// A GPU class at a site, scored for one job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SiteCandidate {
    pub site: SiteId,
    pub class: GpuClass,
    /// True if the site could hold the gang if it were empty.
    pub could_hold: bool,
    /// True if this site holds a grant of the class there.
    is_held: bool,
    /// True if the site's last report offers room for the gang.
    pub has_room: bool,
    /// True if it does once it has reclaimed the GPUs that other homes leave idle.
    pub has_room_soon: bool,
    /// The GPUs that this site could use there now.
    pub offered: GpuCount,
    /// The same, with those GPUs.
    pub offered_soon: GpuCount,
    /// True if the site offers or saves any GPUs for this site.
    pub has_accumulated: bool,
    /// True if the site has engines, which offer nothing but may get nodes for the gang.
    pub may_request_nodes: bool,
    /// The smallest size at which the site takes the job.
    pub min_nodes: u32,
    /// The size that the site's last report promises an elastic job; otherwise zero.
    pub offered_size: u32,
    /// The forecast wait for room.
    pub wait: Millis,
    /// The time to transfer the `missing` bytes of data.
    pub transfer: Millis,
    pub missing: u64,
    pub run: Millis,
    /// The rate of a GPU-hour, all costs included.
    pub rate: MicroEuro,
    /// The same at the job's home.
    pub home_rate: MicroEuro,
    /// The total cost per GPU.
    pub total: MicroEuro,
    /// True if the job would miss its deadline.
    pub is_late: bool,
    /// True if the site has refused the job before.
    pub has_refused: bool,
    pub stale: Vec<String>,
    /// The position of the class in the job's list.
    preference: usize,
}

/// The scores of all sites for one job.
#[derive(Debug, Clone, Default)]
pub(crate) struct SiteScores {
    /// The best first.
    pub candidates: Vec<SiteCandidate>,
    /// True if hosts are left out that other jobs with the same request may use.
    pub is_partial: bool,
    pub patience: Patience,
    /// The assumed run time.
    pub run: Millis,
}

/// The part of the scores that is the same for all jobs.
struct Rates {
    weights: Weights,
    /// The rate and the outdated figures, by site and class.
    of: BTreeMap<(SiteId, GpuClass), (MicroEuro, Vec<String>)>,
    /// Classes of grants that are held at a peer.
    held: BTreeSet<(SiteId, GpuClass)>,
    /// The shortest notice of those grants.
    notices: BTreeMap<(SiteId, GpuClass), Notice>,
}

impl Rates {
    fn held_at(&self, peer: &SiteId) -> impl Iterator<Item = &GpuClass> {
        let from_peer = self.held.range((peer.clone(), first_class())..);
        from_peer.take_while(move |(site, _)| site == peer).map(|(_, class)| class)
    }
}

/// All sites, as one plan sees them.
pub(crate) struct Sites<'a> {
    state: &'a State,
    statuses: BTreeMap<&'a SiteId, &'a PeerStatus>,
    files: Arc<FileLocations>,
    /// This site's own figures.
    own: Option<SiteCosts>,
    now: Instant,
    at: Timestamp,
    rates: OnceCell<Rates>,
    scores: RefCell<BTreeMap<Arc<[u8]>, Arc<SiteScores>>>,
}

impl<'a> Sites<'a> {
    pub(crate) fn new(
        state: &'a State,
        statuses: impl Iterator<Item = (&'a SiteId, &'a PeerStatus)>,
        files: Arc<FileLocations>,
        now: Instant,
        at: Timestamp,
    ) -> Self {
        let rates = OnceCell::new();
        let scores = RefCell::default();
        let own = state.signals.as_deref().map(|own_signals| cost::aged(own_signals, at));
        Self { state, statuses: statuses.collect(), files, own, now, at, rates, scores }
    }

    /// The peer's report; none before the first.
    pub(crate) fn status(&self, site: &SiteId) -> Option<&'a PeerStatus> {
        self.statuses.get(site).copied()
    }

    /// True if this site or one of its hosts has an engine.
    pub(crate) fn has_engines(&self) -> bool {
        !self.state.engines.is_empty() || self.statuses.values().any(|status| status.has_engines)
    }

    fn rates(&self) -> &Rates {
        self.rates.get_or_init(|| self.find_rates())
    }

    fn find_rates(&self) -> Rates {
        let state = self.state;
        let weights = weights(state);
        let mut notices: BTreeMap<(SiteId, GpuClass), Notice> = BTreeMap::new();
        for (key, grant) in state.held.iter().filter(|(_, it)| !it.recalled && !it.returned) {
            let slots = grant.slots.iter();
            for slot in slots.filter(|it| engines::bound_attempt(it.facts.as_deref()).is_none()) {
                let notice = notices.entry((key.host.clone(), slot.class.clone())).or_default();
                *notice = notice.shorter(Notice { span: slot.notice });
            }
        }
        let held: BTreeSet<(SiteId, GpuClass)> = notices.keys().cloned().collect();
        let mut classes: BTreeSet<GpuClass> = held.iter().map(|(_, class)| class.clone()).collect();
        for status in state.peers.keys().filter_map(|site| self.status(site)) {
            classes.extend(status.capacity.iter().map(|capacity| capacity.class.clone()));
        }
        let mut of = BTreeMap::new();
        for class in classes {
            let sites: Vec<SiteId> =
                state.own().into_iter().chain(state.peers.keys()).cloned().collect();
            let known: Vec<SiteRates> =
                sites.iter().map(|site| self.signals(site).rates(&class, &weights)).collect();
            let rates = cost::rates(&known, &weights);
            for ((site, known), rate) in sites.into_iter().zip(known).zip(rates) {
                of.insert((site, class.clone()), (rate, known.stale));
            }
        }
        Rates { weights, of, held, notices }
    }

    /// The cost figures of a peer or of this site.
    fn signals(&self, site: &SiteId) -> AgedSignals<'_> {
        if !self.state.is_own(site) {
            let status = self.status(site);
            let since = status.map_or(Millis::ZERO, |status| self.now.since(status.at));
            return AgedSignals {
                signals: status.and_then(|status| status.signals.as_ref()),
                since,
            };
        }
        AgedSignals { signals: self.own.as_ref(), since: Millis::ZERO }
    }

    /// The scores of the sites for a waiting job. Equal jobs are scored once.
    pub(crate) fn scores(&self, job: &Job, pending: &PendingJob) -> Arc<SiteScores> {
        let key = key(job, pending);
        if let Some(known) = self.scores.borrow().get(&key) {
            return known.clone();
        }
        let scores = Arc::new(self.compute_scores(job, &pending.spec));
        self.scores.borrow_mut().insert(key, scores.clone());
        scores
    }

    pub(crate) fn compute_scores(&self, job: &Job, spec: &JobSpec) -> SiteScores {
        let run = run_of(self.state, job, spec);
        let mut candidates = Vec::new();
        let may_leave = fits::may_leave(self.state, spec);
        for peer in self.state.peers.values().filter(|peer| may_leave && peer.suspicion.is_none()) {
            if fits::may_go_to(self.state, spec, peer)
                && !self.is_paused(&peer.site)
                && credentials::unshared(self.state, job, spec, &peer.site).is_none()
            {
                self.add_candidates(job, spec, peer, run, &mut candidates);
            }
        }
        self.avoid_failed_setups(job, spec, &mut candidates);
        candidates.sort_by(|one, other| order_of(one).cmp(&order_of(other)));
        let patience = Patience::of(self.state, &weights(self.state), job, spec, self.at);
        let is_partial = price_limit::applies(self.state, job, spec);
        SiteScores { candidates, is_partial, patience, run }
    }

    /// Removes the sites at which the job's setup step has failed, if another site could run it.
    fn avoid_failed_setups(&self, job: &Job, spec: &JobSpec, candidates: &mut Vec<SiteCandidate>) {
        let avoided: Vec<&SiteId> = setup::avoided_sites(job, self.at).collect();
        if avoided.is_empty() {
            return;
        }
        let mut nodes = self.state.nodes.values().filter(|node| could_hold_part(node, spec));
        let has_home = self.state.own().is_some_and(|own| !avoided.contains(&own))
            && fits::may_be_here(self.state, spec)
            && nodes.nth(spec.nodes.saturating_sub(1) as usize).is_some();
        if has_home || candidates.iter().any(|it| it.could_hold && !avoided.contains(&&it.site)) {
            candidates.retain(|it| !avoided.contains(&&it.site));
        }
    }

    /// True if either side has paused the peering.
    fn is_paused(&self, peer: &SiteId) -> bool {
        let stage = self.status(peer).and_then(|status| status.stage);
        self.state.peering(peer).is_paused() || stage >= Some(PeeringStage::Paused)
    }

    /// The notice for a job that starts at the peer now. A site that cannot store notices ignores
    /// them.
    pub(crate) fn notice(&self, peer: &SiteId, class: &GpuClass) -> Notice {
        let mut capacity = self.status(peer).into_iter().flat_map(|status| &status.capacity);
        let reported = capacity.find(|it| it.class == *class).and_then(|it| it.notice);
        let reported = Notice { span: reported.filter(|_| self.state.version >= recall::SINCE) };
        let held = self.rates().notices.get(&(peer.clone(), class.clone()));
        reported.shorter(held.copied().unwrap_or_default())
    }

    fn home_rate(&self, class: &GpuClass) -> MicroEuro {
        let own = self.state.own();
        let key = own.map(|own| (own.clone(), class.clone()));
        key.and_then(|key| self.rates().of.get(&key)).map_or(MicroEuro::ZERO, |(rate, _)| *rate)
    }

    /// True if the peer offers the proofs, store, containers and sessions that the job needs.
    fn supports(&self, peer: &Peer, status: &PeerStatus, spec: &JobSpec) -> bool {
        (spec.needs.proof.is_none() || peer_proofs::are_shown(self.state, &peer.site))
            && (spec.files.is_none() || status.has_store)
            && (spec.container.is_none() || status.runs_images)
            && (!self.state.isolation().withholds_names || status.records_aliases)
            && (!spec.needs_sessions() || (status.has_store && status.session_obstacle.is_none()))
    }

    fn add_candidates(
        &self,
        job: &Job,
        spec: &JobSpec,
        peer: &Peer,
        run: Millis,
        candidates: &mut Vec<SiteCandidate>,
    ) {
        let no_report = PeerStatus::default();
        let status = self.status(&peer.site).unwrap_or(&no_report);
        if !self.supports(peer, status, spec) {
            return;
        }
        let asks_for_proofs =
            spec.needs.proof.is_some() || peer_proofs::are_required(self.state, &peer.site);
        let rates = self.rates();
        let mut classes: BTreeSet<&GpuClass> = rates.held_at(&peer.site).collect();
        classes.extend(status.capacity.iter().map(|it| &it.class));
        let missing = residency::missing(self.state, spec, &status.data)
            .saturating_add(self.files.missing_bytes(data_folders(spec), &peer.site));
        let transfer = residency::time_to_bring(missing, self.state.links.get(&peer.site));
        for class in classes.into_iter().filter(|class| fits::may_take(self.state, spec, class)) {
            let spec = &*status.smallest(spec, class);
            let capacity = status.capacity.iter().find(|it| it.class == *class);
            let is_lent =
                status.lends(class) && status.limit_of(class).is_none_or(|it| it >= spec.gpus());
            let could_hold = capacity.filter(|_| is_lent).is_some_and(|it| {
                could_hold(it, spec) && (!asks_for_proofs || it.proven >= spec.gpus())
            });
            let is_held = rates.held.contains(&(peer.site.clone(), class.clone()));
            if (!could_hold && !is_held)
                || !self.notice(&peer.site, class).suits(spec)
                || price_limit::exceeded(self.state, job, spec, &peer.site, class).is_some()
            {
                continue;
            }
            let room = status.room_for(spec, class);
            let has_room = room.now.holds(spec);
            let wait = self.wait_at(status, spec, class, room);
            // An older host does not say whether this site's grants are in use.
            let wait = if is_held && !status.takes_any_size(class) { Millis::ZERO } else { wait };
            let key = (peer.site.clone(), class.clone());
            let (rate, stale) = rates.of.get(&key).cloned().unwrap_or_default();
            let delay = wait.plus(transfer);
            let total = cost::over(rate, run).plus(cost::over(rates.weights.wait, delay));
            let ends = Timestamp(self.at.0.saturating_add(delay.0).saturating_add(run.0));
            let preference = spec.gpu_classes.iter().position(|it| it.covers(class)).unwrap_or(0);
            candidates.push(SiteCandidate {
                site: key.0,
                class: key.1,
                could_hold,
                is_held,
                has_room,
                has_room_soon: room.soon.holds(spec),
                offered: room.now.gpus,
                offered_soon: room.soon.gpus,
                has_accumulated: room.now.gpus > GpuCount::ZERO || status.saves(class),
                may_request_nodes: status.has_engines && !has_room,
                min_nodes: spec.nodes,
                offered_size: status.offered_size(spec, class).unwrap_or(0),
                wait,
                transfer,
                missing,
                run,
                rate,
                home_rate: self.home_rate(class),
                total,
                is_late: job.due().is_some_and(|due| ends > due),
                stale,
                has_refused: refusals(job).any(|host| *host == peer.site),
                preference,
            });
        }
    }

    /// The forecast wait for room.
    fn wait_at(
        &self,
        status: &PeerStatus,
        spec: &JobSpec,
        class: &GpuClass,
        room: OfferedRoom,
    ) -> Millis {
        if room.now.holds(spec) {
            return Millis::ZERO;
        }
        let forecast = status.outlook_of(class).and_then(|it| forecast::wait_for(it, spec.nodes));
        let forecast = forecast.unwrap_or(self.rates().weights.unknown_wait);
        if room.soon.holds(spec) { forecast.min(self.state.terms().grant_idle) } else { forecast }
    }
}

/// The sort key of candidates. The smallest is the best.
fn order_of(candidate: &SiteCandidate) -> impl Ord + '_ {
    (
        candidate.has_refused,
        candidate.is_late,
        Reverse(candidate.offered_size),
        candidate.total,
        candidate.preference,
        !candidate.is_held,
        Reverse(candidate.offered),
        &candidate.site,
        &candidate.class,
    )
}

/// A class name that sorts before or equal to every other.
fn first_class() -> GpuClass {
    GpuClass::new("0").expect("a constant that keeps the rules of names")
}

pub(crate) fn weights(state: &State) -> Weights {
    state.weights.as_deref().cloned().unwrap_or_else(|| Weights::default_at(state.version))
}

/// The bytes of a key beyond the request: numbers and an account. Refusals need more.
const KEY_ROOM: usize = 4 * 8 + 4 + 64;

/// Encodes everything that a job's scores depend on.
fn key(job: &Job, pending: &PendingJob) -> Arc<[u8]> {
    let mut key = Vec::with_capacity(pending.ask.len() + KEY_ROOM);
    key.extend_from_slice(&pending.ask);
    let due = pending.spec.due(job.submitted_at).map_or(0, |due| due.0);
    let attained = attained(job, &pending.spec);
    for number in
        [due, attained, job.submitted_at.0 * u64::from(due > 0), pending.spec.time_limit.0]
    {
        key.extend_from_slice(&number.to_be_bytes());
    }
    key.extend_from_slice(&pending.spec.class.number().to_be_bytes());
    for folder in data_folders(&pending.spec) {
        key.extend_from_slice(&folder.id.digest.0[..8]);
    }
    for host in refusals(job) {
        key.extend_from_slice(host.as_str().as_bytes());
        key.push(0);
    }
    // Its scores depend on where and when that step has failed.
    if pending.spec.setup.is_some() && job.own_failures > 0 {
        key.extend_from_slice(&job.id.0.to_be_bytes());
    }
    key.extend_from_slice(pending.charge.account.as_str().as_bytes());
    key.into()
}

/// The assumed run time: the usual one for such jobs of the account, capped by the time limit.
pub(crate) fn run_of(state: &State, job: &Job, spec: &JobSpec) -> Millis {
    let line: Vec<_> = job.account().line().collect();
    let usual = line.iter().rev().find_map(|account| state.recent.get(account)?.usual(spec.class));
    let limit = (spec.time_limit > Millis::ZERO).then_some(spec.time_limit);
    match (usual, limit) {
        (Some(usual), Some(limit)) => usual.min(limit),
        (Some(known), None) | (None, Some(known)) => known,
        (None, None) => RUN_UNKNOWN,
    }
}

/// The sites that have refused the job. Their reasons are not known here.
fn refusals(job: &Job) -> impl Iterator<Item = &SiteId> {
    job.attempts
        .iter()
        .filter(|it| it.outcome.as_ref().is_some_and(|outcome| outcome.ending == Ending::Refused))
        .map(|attempt| &attempt.host)
}

/// The GPU-seconds of the job's attempts so far.
fn attained(job: &Job, spec: &JobSpec) -> u64 {
    if job.service.is_some() {
        return job.gpu_seconds();
    }
    let ran = job.attempts.iter().filter(|it| it.started_at != Timestamp(0));
    let ran = ran.map(|it| it.ended_at.0.saturating_sub(it.started_at.0));
    let sum = ran.fold(0, u64::saturating_add);
    // The times come from other machines' clocks, so cap them at a year or at the time limit.
    let most = spec.time_limit.0.max(366 * DAY * 1_000);
    (sum.min(most) / 1_000).saturating_mul(spec.gpus().0.into())
}
