//! Which jobs a reservation excludes from its nodes, and which nodes can be reserved.

use core::fmt;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, GpuClass, Incarnation, JobId, NodeId, ReservationName};
use specs::job::JobSpec;
use specs::job::packed::PackedSpec;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::Period;

use super::fits;
use crate::command::{CreateReservation, LeasePlan};
use crate::state::charge::account_of;
use crate::state::cpu_memory::CpuMemory;
use crate::state::{Gpu, Job, JobPhase, Lease, Node, Reservation, ReservationKey, State};

/// The request for a reservation.
#[derive(Debug, Clone, Copy)]
pub struct Window<'a> {
    pub account: &'a AccountId,
    /// The requested GPU class; none for any.
    pub class: Option<&'a GpuClass>,
    pub start: Timestamp,
    pub end: Timestamp,
    /// Further periods, in order.
    pub later: &'a [Period],
    /// Running jobs that may overlap with it are no conflict.
    pub beside_jobs: bool,
    /// A maintenance reservation stops the jobs on its nodes, and accepts nodes that are currently
    /// unusable.
    pub evicts: bool,
    pub at: Timestamp,
}

impl<'a> Window<'a> {
    /// The request without its nodes.
    #[must_use]
    pub fn of(command: &'a CreateReservation) -> Self {
        Self {
            account: &command.account,
            class: command.class.as_ref(),
            start: command.start,
            end: command.end,
            later: &command.later,
            beside_jobs: command.beside_jobs || command.evicts,
            evicts: command.evicts,
            at: command.at,
        }
    }
}

impl Window<'_> {
    fn overlaps(&self, other: &Reservation) -> bool {
        let present = Period { start: self.start, end: self.end };
        overlap(core::iter::once(present).chain(self.later.iter().cloned()), other.periods())
    }

    fn accepts(&self, state: &State, gpu: &Gpu) -> bool {
        self.class.is_none_or(|class| class.covers_at(state.version, &gpu.info.class))
    }
}

/// Why a node cannot be reserved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReservationConflict {
    NoGpus,
    Unusable,
    Unsound,
    Granted(u32),
    Guest(JobId),
    Reserved(ReservationName),
    Busy(JobId),
}

impl fmt::Display for ReservationConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoGpus => write!(f, "it has no GPUs of the class"),
            Self::Unusable => write!(f, "it is drained, not heard or not enrolled yet"),
            Self::Unsound => write!(f, "none of its GPUs is sound"),
            Self::Granted(gpus) => write!(f, "{gpus} of its GPUs are granted to a peer"),
            Self::Guest(job) => write!(f, "the notice of the guest {job} ends after the start"),
            Self::Reserved(name) => write!(f, "it is reserved in that time ({name})"),
            Self::Busy(job) => write!(f, "{job} may run into that time"),
        }
    }
}

/// The number of healthy GPUs of the node that can be reserved.
///
/// # Errors
/// The conflict that prevents the reservation.
pub fn hindrance(
    state: &State,
    node: &Node,
    window: &Window<'_>,
) -> Result<GpuCount, ReservationConflict> {
    let is_cpu_node = state.version >= ClusterVersion::ISOLATION
        && node.gpus.is_empty()
        && node.incarnation != Incarnation(0);
    let is_accepted = is_cpu_node && window.class.is_none();
    if !is_accepted && !node.gpus.iter().any(|gpu| window.accepts(state, gpu)) {
        return Err(if node.gpus.is_empty() && !is_cpu_node {
            ReservationConflict::Unusable
        } else {
            ReservationConflict::NoGpus
        });
    }
    if !node.is_usable() && !window.evicts {
        return Err(ReservationConflict::Unusable);
    }
    let granted = node.gpus.iter().filter(|gpu| gpu.grant.is_some()).count();
    if state.version >= super::recall::SINCE {
        let mut guests = state.leases_of(&node.id).filter(|lease| !state.is_own(&lease.home));
        if let Some(guest) = guests.find(|lease| !can_leave(state, lease, window)) {
            return Err(ReservationConflict::Guest(guest.job));
        }
    } else if granted > 0 {
        return Err(ReservationConflict::Granted(u32::try_from(granted).unwrap_or(u32::MAX)));
    }
    if let Some((name, _)) = of_node(state, &node.id).find(|(_, other)| window.overlaps(other)) {
        return Err(ReservationConflict::Reserved(name.clone()));
    }
    if !window.beside_jobs
        && let Some(lease) = state
            .leases_of(&node.id)
            .find(|lease| may_stay(state, lease, window) && !can_leave(state, lease, window))
    {
        return Err(ReservationConflict::Busy(lease.job));
    }
    let healthy = node.gpus.iter().filter(|gpu| window.accepts(state, gpu) && gpu.is_fit()).count();
    match u32::try_from(healthy) {
        Ok(0) if !window.evicts && !is_cpu_node => Err(ReservationConflict::Unsound),
        gpus => Ok(GpuCount(gpus.unwrap_or(u32::MAX))),
    }
}

/// True for a guest whose notice or time limit ends before the reservation begins.
fn can_leave(state: &State, lease: &Lease, window: &Window<'_>) -> bool {
    if state.is_own(&lease.home) {
        return false;
    }
    if lease.stop.is_some() && window.at.0.saturating_add(lease.spec.grace.0) <= window.start.0 {
        return true;
    }
    let notice = lease.terms.as_ref().map_or(Millis::ZERO, |terms| terms.notice);
    let stops_at = super::recall::protected_until(lease).map(|until| until.max(window.at));
    stops_at.is_some_and(|at| at.0.saturating_add(notice.0) <= window.start.0)
        || !may_stay(state, lease, window)
}

/// True if the lease belongs to another account and may still run when the reservation begins.
fn may_stay(state: &State, lease: &Lease, window: &Window<'_>) -> bool {
    let account = state.jobs.get(&lease.job).filter(|_| state.is_own(&lease.home));
    let is_own = account.map(Job::account).is_some_and(|account| {
        let mut line = account.line();
        line.any(|it| it == *window.account)
    });
    if is_own {
        return false;
    }
    let spec = &lease.spec;
    let starts = lease.parts.iter().map(|part| part.started_at);
    let started_at = starts.filter(|it| *it != Timestamp(0)).max().unwrap_or(window.at);
    let ends_at = started_at.0.saturating_add(spec.time_limit.0).saturating_add(spec.grace.0);
    spec.time_limit == Millis::ZERO || ends_at > window.start.0
}

/// Within this time before an evicting reservation, only jobs that end before it may start on its
/// nodes.
const NOTICE: Millis = Millis(3_600_000);
/// The site version that introduces this feature.
pub(crate) const SINCE: ClusterVersion = ClusterVersion::DEMANDS;

/// A lower bound for the names of reservations.
fn first_name() -> ReservationName {
    ReservationName::new("0").expect("the constant is a valid name")
}

/// The reservations of a node, including expired ones.
pub fn of_node<'a>(
    state: &'a State,
    node: &'a NodeId,
) -> impl Iterator<Item = (&'a ReservationName, &'a Reservation)> {
    let range = state.reserved.range((node.clone(), first_name())..);
    let here = range.take_while(move |((at, _), ())| at == node);
    here.filter_map(|((_, name), ())| Some((name, state.reservations.get(name)?)))
}

/// True if the node is in a reservation that has not been ended.
pub fn is_reserved(state: &State, node: &NodeId) -> bool {
    !state.reserved.is_empty() && of_node(state, node).next().is_some()
}

/// The reservation of the node that has begun, if the account's jobs may use it. None below
/// [`ClusterVersion::BILLING`].
pub(crate) fn serving(state: &State, node: &NodeId, account: &AccountId) -> Option<ReservationKey> {
    if state.reservation_meters.is_empty() {
        return None;
    }
    let own = of_node(state, node).filter(|(_, it)| it.serves(account));
    own.map(|(_, it)| it.key()).find(|key| state.reservation_meters.contains(key))
}

impl Reservation {
    /// True if jobs of the account may use it.
    pub fn serves(&self, account: &AccountId) -> bool {
        account.is_within(&self.account)
    }

    /// True if it has begun and has not ended.
    #[must_use]
    pub fn is_on(&self, at: Timestamp) -> bool {
        self.start <= at && at < self.end
    }

    /// True if a job of the account may not start on its nodes at that time.
    pub fn bars(&self, account: &AccountId, spec: &JobSpec, at: Timestamp) -> bool {
        let is_far = self.evicts && at.0.saturating_add(NOTICE.0) < self.start.0;
        at < self.end && !is_far && !self.serves(account) && !ends_before(spec, at, self.start)
    }

    /// Its current period and all later ones.
    pub(crate) fn periods(&self) -> impl Iterator<Item = Period> + '_ {
        let present = Period { start: self.start, end: self.end };
        core::iter::once(present).chain(self.later.iter().cloned())
    }

    /// Advances to the first period that is not over at that time; false if there is none.
    pub(crate) fn advance(&mut self, at: Timestamp) -> bool {
        let over = self.later.iter().take_while(|it| it.end <= at).count();
        self.later.drain(..over);
        if self.later.is_empty() {
            return false;
        }
        let next = self.later.remove(0);
        self.start = next.start;
        self.end = next.end;
        true
    }
}

/// True if any two periods overlap. Both sequences must be sorted.
fn overlap(ours: impl Iterator<Item = Period>, theirs: impl Iterator<Item = Period>) -> bool {
    let mut ours = ours.peekable();
    let mut theirs = theirs.peekable();
    while let (Some(one), Some(other)) = (ours.peek(), theirs.peek()) {
        if one.end <= other.start {
            ours.next();
        } else if other.end <= one.start {
            theirs.next();
        } else {
            return true;
        }
    }
    false
}

/// True if the job, started at `at`, certainly ends by `before`.
pub(crate) fn ends_before(spec: &JobSpec, at: Timestamp, before: Timestamp) -> bool {
    let ends_at = at.0.saturating_add(spec.time_limit.0).saturating_add(spec.grace.0);
    spec.time_limit > Millis::ZERO && ends_at <= before.0
}

/// Checks that a longer time limit does not keep a running job in a reservation of another account.
///
/// # Errors
/// `forbidden`, without the reservation's name.
pub(crate) fn check_extension(
    state: &State,
    job: &Job,
    time_limit: Millis,
    at: Timestamp,
) -> Result<(), Fault> {
    let JobPhase::Leased(leased) = &job.phase else { return Ok(()) };
    let old = job.spec.time_limit();
    let is_longer = old != Millis::ZERO && (time_limit == Millis::ZERO || time_limit > old);
    let Some(lease) = state.leases.get(&leased.lease).filter(|_| is_longer) else { return Ok(()) };
    let account = job.account();
    let spec = JobSpec { time_limit, ..JobSpec::clone(&job.spec()) };
    let started_at = job.attempt(job.epoch).map(|attempt| attempt.started_at);
    let started_at = started_at.filter(|start| *start != Timestamp(0)).unwrap_or(at);
    // A reservation that evicts jobs needs no protection.
    let mut reservations = lease.parts.iter().flat_map(|part| of_node(state, &part.node));
    if !reservations
        .any(|(_, it)| !it.evicts && at < it.end && it.bars(&account, &spec, started_at))
    {
        return Ok(());
    }
    let message = alloc::format!(
        "with that limit, {} would run into a reservation of another account",
        job.id
    );
    Err(Fault::new(FaultCode::Forbidden, message)
        .with_hint("choose a shorter one, or ask an operator"))
}

/// Checks that a job could run in the reservation that it names, if it names one.
///
/// # Errors
/// The reservation does not exist, is for another account, or has too few nodes that fit.
pub fn check_named(state: &State, spec: &PackedSpec, submitter: &str) -> Result<(), Fault> {
    let Some(name) = spec.reservation() else { return Ok(()) };
    let hint = "see `federation reservation ls`";
    let reservation = state.reservations.get(&name).ok_or_else(|| unknown(&name))?;
    let account = spec.account().unwrap_or_else(|| account_of(submitter));
    if !reservation.serves(&account) {
        let owner = &reservation.account;
        let message =
            alloc::format!("reservation {name} is for account {owner}, not for {account}");
        let hint = alloc::format!("set `spec.account: {owner}`");
        return Err(Fault::new(FaultCode::Forbidden, message).with_hint(hint));
    }
    let spec = spec.at_min_size().outline();
    let nodes = reservation.nodes.iter().filter_map(|id| state.nodes.get(id));
    let fitting = nodes.filter(|node| could_hold_part(node, &spec)).count();
    if (fitting as u64) < u64::from(spec.nodes) {
        let message = alloc::format!(
            "reservation {name} has {fitting} nodes that fit the job, which needs {} with {} GPUs each",
            spec.nodes,
            spec.gpus_per_node
        );
        return Err(Fault::new(FaultCode::Unplaceable, message).with_hint(hint));
    }
    Ok(())
}

/// The fault for a job that names an unknown reservation.
pub(crate) fn unknown(name: &ReservationName) -> Fault {
    let message = alloc::format!("spec.reservation: there is no reservation {name}");
    Fault::new(FaultCode::NotFound, message).with_hint("see `federation reservation ls`")
}

/// True if the node could run its part of the job when it is empty.
pub fn could_hold_part(node: &Node, spec: &JobSpec) -> bool {
    let gpus = node.gpus.iter().filter(|gpu| fits::class_will_do(spec, &gpu.info.class));
    gpus.count() as u64 >= u64::from(spec.gpus_per_node.0)
        && !(spec.is_cpu_only() && spec.needs.exclusive && !node.gpus.is_empty())
        && fits::has_attributes(&spec.needs, &node.facts)
        && CpuMemory::of_node(&node.facts).covers(CpuMemory::asked(&spec.needs))
}

/// True if a reservation excludes the job from a node of the lease, or the lease is outside the
/// reservation that the job names.
pub(crate) fn bars_lease(state: &State, job: &Job, plan: &LeasePlan, at: Timestamp) -> bool {
    if let Some(name) = job.spec.reservation() {
        let Some(named) = state.reservations.get(&name).filter(|it| it.is_on(at)) else {
            return true;
        };
        if plan.parts.iter().any(|part| named.nodes.binary_search(&part.node).is_err()) {
            return true;
        }
    }
    if state.reserved.is_empty() {
        return false;
    }
    let account = job.account();
    let spec = job.spec();
    let mut reservations = plan.parts.iter().flat_map(|part| of_node(state, &part.node));
    reservations.any(|(_, reservation)| reservation.bars(&account, &spec, at))
}

/// The number of the node's GPUs that match a reservation's class.
pub fn gpus_of(state: &State, node: &Node, class: Option<&GpuClass>) -> GpuCount {
    let gpus = node
        .gpus
        .iter()
        .filter(|gpu| class.is_none_or(|name| name.covers_at(state.version, &gpu.info.class)));
    GpuCount(u32::try_from(gpus.count()).unwrap_or(u32::MAX))
}
