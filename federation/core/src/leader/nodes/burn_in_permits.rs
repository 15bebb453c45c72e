//! Decides which burn-ins to permit: those that nodes need, within the site's limits.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use federation_state::apply::burn_in::{SINCE, is_forbidden, kind_of, permit_budget};
use federation_state::command::{NewPermit, PermitBurnIns, PermitEnd};
use federation_state::rules;
use federation_state::state::{BurnInRequest, Gpu, Node, Permit, State};
use specs::gpu::{BurnInEnd, BurnInPermit, BurnInTier, GpuReport, GpuState};
use specs::id::{GpuIndex, Incarnation, NodeId};
use specs::unit::{Instant, Millis};
use specs::wire::agent::NodeReport;

/// Most permits of one command.
const PERMITS_MAX: usize = 1_024;
/// At a large site, most permits that their nodes have not fetched yet. Each costs the leader a wakeup
/// and a report, so permits follow the rate at which it answers them.
const UNFETCHED_MAX: usize = 256;
/// The same while nodes send their first reports to this leader, which are more urgent.
const UNFETCHED_AMONG_ARRIVALS_MAX: usize = 16;
/// A permit counts as unfetched for at most this long.
const UNFETCHED_SPAN: Millis = Millis(2_000);
/// At a large site, most permits of the last [`RECENT_SPAN`] whose burn-ins have not ended. Short
/// burn-ins then follow the rate at which the leader answers their results.
const RECENT_MAX: usize = 768;
const RECENT_SPAN: Millis = Millis(3_000);
/// With this many recent permits, the leader counts as busy.
const RECENT_BUSY: usize = RECENT_MAX / 4;

/// The burn-ins that wait for a permit.
#[derive(Debug, Clone, Default)]
pub(super) struct PendingBurnIns {
    /// According to each node's last report. Invariant: no entry is empty.
    needs: BTreeMap<NodeId, BurnInNeeds>,
    /// Nodes that were heard again, until their suspicion is cleared. Their burn-ins are then
    /// permitted immediately, because a flapping node may be silent at every periodic check.
    returning: BTreeSet<NodeId>,
    /// When each node was given a permit, until its next report.
    unfetched: BTreeMap<NodeId, Instant>,
    /// The same until the burn-in's result.
    recent: BTreeMap<NodeId, Instant>,
}

specs::collections!(PendingBurnIns: needs, returning, unfetched, recent);

/// The burn-ins that a node's GPUs need.
#[derive(Debug, Clone, Default)]
struct BurnInNeeds {
    incarnation: Incarnation,
    /// Requested by the site. These have precedence.
    requested: Vec<(GpuIndex, BurnInTier)>,
    /// Due according to the agent.
    due: Vec<(GpuIndex, BurnInTier)>,
}

impl PendingBurnIns {
    pub(super) fn handle_report(&mut self, state: &State, report: &NodeReport) {
        self.unfetched.remove(&report.node);
        if self.recent.contains_key(&report.node) && !ends(state, report).is_empty() {
            self.recent.remove(&report.node);
        }
        let needs = BurnInNeeds::of(state, report);
        if needs.requested.is_empty() && needs.due.is_empty() {
            self.needs.remove(&report.node);
        } else {
            self.needs.insert(report.node.clone(), needs);
        }
    }

    /// After a report with a verdict: the permit for another GPU of the node that is out of service
    /// until its burn-in. It saves a wakeup and a report. The site's limits apply when it is committed.
    pub(super) fn permit_next(
        &mut self,
        now: Instant,
        state: &State,
        report: &NodeReport,
    ) -> Option<PermitBurnIns> {
        let needs = self.needs.get(&report.node).filter(|it| it.requested.is_empty())?;
        let node = state.nodes.get(&report.node)?;
        if self.recent.len() >= RECENT_MAX || !ends(state, report).iter().any(|end| end.judged) {
            return None;
        }
        let &(index, tier) = needs.due.first()?;
        gpu_at(node, index).filter(|gpu| !gpu.is_fit() && gpu.permit.is_none())?;
        let permit =
            NewPermit { node: node.id.clone(), incarnation: needs.incarnation, index, tier };
        self.recent.insert(node.id.clone(), now);
        Some(PermitBurnIns { permits: [permit].into() })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.needs.is_empty() && self.returning.is_empty() && self.recent.is_empty()
    }

    pub(super) fn is_busy(&self) -> bool {
        self.recent.len() >= RECENT_BUSY
    }

    pub(super) fn mark_returning(&mut self, node: NodeId) {
        self.returning.insert(node);
    }

    pub(super) fn forget(&mut self, node: &NodeId) {
        self.needs.remove(node);
        self.returning.remove(node);
    }

    /// The burn-ins to permit: at a periodic check, or when a node has returned.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        state: &State,
        is_check_due: bool,
        is_large_site: bool,
        has_arrivals: bool,
    ) -> Option<PermitBurnIns> {
        self.recent.retain(|_, at| now.since(*at) < RECENT_SPAN);
        let back = self
            .returning
            .extract_if(.., |id| state.nodes.get(id).is_none_or(|it| it.suspicion.is_none()));
        let returned: BTreeSet<NodeId> = back.collect();
        if (returned.is_empty() && !is_check_due) || self.needs.is_empty() {
            return None;
        }
        if !is_large_site {
            return self.plan(state, PERMITS_MAX, None);
        }
        self.unfetched.retain(|_, at| now.since(*at) < UNFETCHED_SPAN);
        let most = if has_arrivals { UNFETCHED_AMONG_ARRIVALS_MAX } else { UNFETCHED_MAX };
        let only = (!is_check_due).then_some(&returned);
        let room = most
            .saturating_sub(self.unfetched.len())
            .min(RECENT_MAX.saturating_sub(self.recent.len()));
        let command = self.plan(state, room, only)?;
        for permit in &command.permits {
            self.unfetched.insert(permit.node.clone(), now);
            self.recent.insert(permit.node.clone(), now);
        }
        Some(command)
    }

    /// At most one permit for each node, and the site's requests first. `only` limits the nodes.
    fn plan(
        &self,
        state: &State,
        permits_max: usize,
        only: Option<&BTreeSet<NodeId>>,
    ) -> Option<PermitBurnIns> {
        let mut available = permit_budget(state);
        let mut permits: BTreeMap<&NodeId, NewPermit> = BTreeMap::new();
        let requested = self.needs.iter().map(|(id, it)| (id, it.incarnation, &it.requested));
        let due = self.needs.iter().map(|(id, it)| (id, it.incarnation, &it.due));
        for (id, incarnation, burn_ins) in requested.chain(due) {
            if permits.len() >= permits_max {
                break;
            }
            let is_excluded = only.is_some_and(|only| !only.contains(id));
            if is_excluded || burn_ins.is_empty() || permits.contains_key(id) {
                continue;
            }
            let Some(node) = state.nodes.get(id) else { continue };
            if node.suspicion.is_some() || node.gpus.iter().any(|gpu| gpu.permit.is_some()) {
                continue;
            }
            for &(index, tier) in burn_ins {
                let Some(gpu) = gpu_at(node, index) else { continue };
                let Some(left) = available.get_mut(&kind_of(gpu)) else { continue };
                let permit = NewPermit { node: id.clone(), incarnation, index, tier };
                if *left > 0 && !is_forbidden(node, &permit) {
                    *left -= 1;
                    permits.insert(id, permit);
                    break;
                }
            }
        }
        let permits: Vec<NewPermit> = permits.into_values().collect();
        (!permits.is_empty()).then_some(PermitBurnIns { permits })
    }
}

impl BurnInNeeds {
    /// The needs that follow from the site's requests and the agent's report. An agent that does
    /// not support permits has none: it schedules its own burn-ins and answers no request.
    fn of(state: &State, report: &NodeReport) -> Self {
        let mut needs = Self { incarnation: report.incarnation, ..Self::default() };
        let Some(node) = state.nodes.get(&report.node) else { return needs };
        if !report.supports_permits || state.version < SINCE || node.is_temporary() {
            return needs;
        }
        let requires_proofs = rules::health::asks_for_proofs(state);
        // A result in this report meets its request, although the log does not have it yet.
        let ended = ends(state, report);
        for reported in report.health.iter().filter(|gpu| is_testable(gpu.health.state)) {
            let index = reported.health.index;
            let Some(gpu) = gpu_at(node, index) else { continue };
            let request =
                gpu.burn_in_request.as_ref().filter(|request| !is_met(gpu, request, &ended));
            match (request, reported.due.filter(|_| requires_proofs)) {
                (Some(request), _) => needs.requested.push((index, request.tier)),
                (None, Some(tier)) => needs.due.push((index, tier)),
                (None, None) => {}
            }
        }
        // The least recently tested GPU is first, so that repeated tests of one starve no other.
        needs.due.sort_by_key(|(index, _)| {
            let gpu = report.health.iter().find(|gpu| gpu.health.index == *index)?;
            Some(gpu.last.as_ref()?.ended_at)
        });
        needs
    }
}

fn is_testable(state: GpuState) -> bool {
    match state {
        GpuState::Quarantined | GpuState::Resetting | GpuState::Rma => false,
        GpuState::Discovered | GpuState::BurningIn | GpuState::Healthy | GpuState::Suspect => true,
    }
}

/// True if a burn-in that was permitted after the request has ended with a verdict.
fn is_met(gpu: &Gpu, request: &BurnInRequest, ended: &[PermitEnd]) -> bool {
    let is_later = gpu.permit.as_ref().is_some_and(|permit| request.number < permit.number);
    is_later && ended.iter().any(|end| end.judged && end.index == gpu.info.index)
}

fn gpu_at(node: &Node, index: GpuIndex) -> Option<&Gpu> {
    node.gpus.iter().find(|gpu| gpu.info.index == index)
}

/// The results of permitted burn-ins in a report that the log does not have yet.
pub(super) fn ends(state: &State, report: &NodeReport) -> Vec<PermitEnd> {
    let node = state.nodes.get(&report.node).filter(|node| node.incarnation == report.incarnation);
    report.health.iter().filter_map(|reported| end_of(node?, reported)).collect()
}

fn end_of(node: &Node, reported: &GpuReport) -> Option<PermitEnd> {
    let index = reported.health.index;
    let permit = gpu_at(node, index)?.permit.as_ref()?;
    let last = reported.last.as_ref()?;
    let judged = match last.end {
        BurnInEnd::Passed | BurnInEnd::Fault => true,
        BurnInEnd::Unknown | BurnInEnd::Interrupted => false,
    };
    let number = last.number;
    (permit.number <= number).then_some(PermitEnd { index, number, judged })
}

/// True if a GPU of the node has a permit.
pub(super) fn has_permits(state: &State, node: &NodeId) -> bool {
    state.nodes.get(node).is_some_and(|node| node.gpus.iter().any(|gpu| gpu.permit.is_some()))
}

/// The burn-ins that a node may run.
pub(crate) fn permits_of(node: &Node) -> Vec<BurnInPermit> {
    let permits = node.gpus.iter().filter_map(|gpu| {
        let Permit { number, tier, .. } = gpu.permit.clone()?;
        Some(BurnInPermit { index: gpu.info.index, number, tier })
    });
    permits.collect()
}
