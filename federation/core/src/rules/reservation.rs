//! Which jobs a reservation keeps from its nodes, and which nodes can be reserved.

use core::fmt;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, GpuClass, JobId, NodeId, ReservationName};
use specs::job::JobSpec;
use specs::packed::PackedSpec;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::Period;

use super::fits;
use crate::command::{CreateReservation, LeasePlan};
use crate::state::charge::account_of;
use crate::state::cpu_memory::CpuMemory;
use crate::state::{Job, Lease, Node, Reservation, State};

/// The request for a reservation.
#[derive(Debug, Clone, Copy)]
pub struct Window<'a> {
    pub account: &'a AccountId,
    /// The class of the GPUs that are meant; none for any.
    pub class: Option<&'a GpuClass>,
    pub start: Timestamp,
    pub end: Timestamp,
    /// Further times, in order.
    pub later: &'a [Period],
    /// Jobs that may run into it are no hindrance.
    pub beside_jobs: bool,
    /// A reservation for work on the nodes stops their jobs, and needs no nodes that can run any
    /// now.
    pub evicts: bool,
    pub at: Timestamp,
}

impl<'a> Window<'a> {
    /// The request, but for the nodes.
    #[must_use]
    pub fn of(it: &'a CreateReservation) -> Self {
        Self {
            account: &it.account,
            class: it.class.as_ref(),
            start: it.start,
            end: it.end,
            later: &it.later,
            beside_jobs: it.beside_jobs || it.evicts,
            evicts: it.evicts,
            at: it.at,
        }
    }
}

impl Window<'_> {
    fn meets(&self, other: &Reservation) -> bool {
        let present = Period { start: self.start, end: self.end };
        meet(core::iter::once(present).chain(self.later.iter().cloned()), other.periods())
    }
}

/// Why a node cannot be reserved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ReservationConflict {
    NoGpus,
    Unusable,
    Unsound,
    Granted(u32),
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
            Self::Reserved(name) => write!(f, "it is reserved in that time ({name})"),
            Self::Busy(job) => write!(f, "{job} may run into that time"),
        }
    }
}

/// Sound GPUs of the node that can be reserved.
///
/// # Errors
/// The conflict that is in the way.
pub(crate) fn hindrance(
    state: &State,
    node: &Node,
    window: &Window<'_>,
) -> Result<GpuCount, ReservationConflict> {
    let is_meant =
        |class: &GpuClass| window.class.is_none_or(|it| it.covers_at(state.version, class));
    if !node.gpus.iter().any(|gpu| is_meant(&gpu.info.class)) {
        return Err(if node.gpus.is_empty() {
            ReservationConflict::Unusable
        } else {
            ReservationConflict::NoGpus
        });
    }
    if !node.is_usable() && !window.evicts {
        return Err(ReservationConflict::Unusable);
    }
    let granted = node.gpus.iter().filter(|gpu| gpu.grant.is_some()).count();
    if granted > 0 {
        return Err(ReservationConflict::Granted(u32::try_from(granted).unwrap_or(u32::MAX)));
    }
    if let Some((name, _)) = of_node(state, &node.id).find(|(_, it)| window.meets(it)) {
        return Err(ReservationConflict::Reserved(name.clone()));
    }
    let stays = |lease: &&Lease| !window.beside_jobs && may_stay(state, lease, window);
    if let Some(lease) = state.leases_of(&node.id).find(stays) {
        return Err(ReservationConflict::Busy(lease.job));
    }
    let sound = node.gpus.iter().filter(|gpu| is_meant(&gpu.info.class) && gpu.is_fit()).count();
    match u32::try_from(sound) {
        Ok(0) if !window.evicts => Err(ReservationConflict::Unsound),
        gpus => Ok(GpuCount(gpus.unwrap_or(u32::MAX))),
    }
}

/// True if another's job may still run when the reservation begins.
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

/// So long before a reservation that stops what it meets, only those start on its nodes that are over by
/// then.
const NOTICE: Millis = Millis(3_600_000);
/// The version that brings it.
pub(crate) const SINCE: ClusterVersion = ClusterVersion::DEMANDS;

/// Before every name of a reservation.
fn first_name() -> ReservationName {
    ReservationName::new("0").expect("a constant that keeps the rules of names")
}

/// The reservations of a node, over or not.
pub(crate) fn of_node<'a>(
    state: &'a State,
    node: &'a NodeId,
) -> impl Iterator<Item = (&'a ReservationName, &'a Reservation)> {
    let range = state.reserved.range((node.clone(), first_name())..);
    let here = range.take_while(move |((at, _), ())| at == node);
    here.filter_map(|((_, name), ())| Some((name, state.reservations.get(name)?)))
}

/// True if the node is in a reservation that has not been ended.
pub(crate) fn is_reserved(state: &State, node: &NodeId) -> bool {
    !state.reserved.is_empty() && of_node(state, node).next().is_some()
}

impl Reservation {
    /// True if jobs of the account may use it.
    pub(crate) fn serves(&self, account: &AccountId) -> bool {
        let rest = account.as_str().strip_prefix(self.account.as_str());
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    /// True if it has begun and has not ended.
    #[must_use]
    pub fn is_on(&self, at: Timestamp) -> bool {
        self.start <= at && at < self.end
    }

    /// True if a job of the account may not start on its nodes at that time.
    pub(crate) fn bars(&self, account: &AccountId, spec: &JobSpec, at: Timestamp) -> bool {
        let is_far = self.evicts && at.0.saturating_add(NOTICE.0) < self.start.0;
        at < self.end && !is_far && !self.serves(account) && !ends_before(spec, at, self.start)
    }

    /// Its present time and those to come.
    pub(crate) fn periods(&self) -> impl Iterator<Item = Period> + '_ {
        let present = Period { start: self.start, end: self.end };
        core::iter::once(present).chain(self.later.iter().cloned())
    }

    /// Goes on to the first time that is not over by then; false if there is none.
    pub(crate) fn advance(&mut self, at: Timestamp) -> bool {
        let over = self.later.iter().take_while(|it| it.end <= at).count();
        self.later.drain(..over);
        if self.later.is_empty() {
            return false;
        }
        let next = self.later.remove(0);
        (self.start, self.end) = (next.start, next.end);
        true
    }
}

/// True if two of the times meet, each of both being in order.
pub(crate) fn meet(
    ours: impl Iterator<Item = Period>,
    theirs: impl Iterator<Item = Period>,
) -> bool {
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

/// True if the job, started at that time, is surely over before another.
pub(crate) fn ends_before(spec: &JobSpec, at: Timestamp, before: Timestamp) -> bool {
    let ends_at = at.0.saturating_add(spec.time_limit.0).saturating_add(spec.grace.0);
    spec.time_limit > Millis::ZERO && ends_at <= before.0
}

/// Checks that a job could run in the reservation that it names, if it names one.
///
/// # Errors
/// The reservation does not exist, is for another account, or has too few nodes that fit.
pub fn check_named(state: &State, spec: &PackedSpec, submitter: &str) -> Result<(), Fault> {
    let Some(name) = spec.reservation() else { return Ok(()) };
    let hint = "see `federation reservation ls`";
    let Some(reservation) = state.reservations.get(&name) else {
        let message = alloc::format!("spec.reservation: there is no reservation {name}");
        return Err(Fault::new(FaultCode::NotFound, message).with_hint(hint));
    };
    let account = spec.account().unwrap_or_else(|| account_of(submitter));
    if !reservation.serves(&account) {
        let owner = &reservation.account;
        let message =
            alloc::format!("reservation {name} is for account {owner}, not for {account}");
        let hint = alloc::format!("set `spec.account: {owner}`");
        return Err(Fault::new(FaultCode::Forbidden, message).with_hint(hint));
    }
    let spec = spec.outline();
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

/// True if the node could run its part of the job when it is empty.
fn could_hold_part(node: &Node, spec: &JobSpec) -> bool {
    let gpus = node.gpus.iter().filter(|gpu| fits::class_will_do(spec, &gpu.info.class));
    gpus.count() as u64 >= u64::from(spec.gpus_per_node.0)
        && fits::has_attributes(&spec.needs, &node.facts)
        && CpuMemory::of_node(&node.facts).covers(CpuMemory::asked(&spec.needs))
}

/// True if a reservation keeps the job from a node of the lease, or the lease is outside the reservation that the job names.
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
    let barred = |node| of_node(state, node).any(|(_, it)| it.bars(&account, &spec, at));
    plan.parts.iter().any(|part| barred(&part.node))
}

/// GPUs of the node that a reservation is about.
pub(crate) fn gpus_of(state: &State, node: &Node, class: Option<&GpuClass>) -> GpuCount {
    let gpus = node
        .gpus
        .iter()
        .filter(|gpu| class.is_none_or(|name| name.covers_at(state.version, &gpu.info.class)));
    GpuCount(u32::try_from(gpus.count()).unwrap_or(u32::MAX))
}
