//! Selects the nodes of a check.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use federation_state::rules::network_faults::withdrawals_left;
use federation_state::state::{Node, PermitKind, State};
use specs::id::{LeaseId, NodeId};
use specs::unit::{Instant, Millis};

use super::diagnosis::{Diagnosis, MEMBERS_MIN, RateGroup};
use super::rounds::CheckRounds;
use super::{CheckPurpose, GangStart, NetworkChecks};

impl NetworkChecks {
    /// The nodes whose check a gang waits for. A known fault needs a second check only if that
    /// could withdraw the node.
    pub(super) fn unchecked<'a>(
        &self,
        now: Instant,
        state: &'a State,
        nodes: &[NodeId],
    ) -> BTreeSet<&'a NodeId> {
        let due = nodes.iter().filter(|id| !self.agents.was_checked(now, id));
        let mut due: Vec<&Node> = due.filter_map(|id| state.nodes.get(id)).collect();
        if due.iter().any(|node| node.failed_check().is_some()) && withdrawals_left(state) == 0 {
            due.retain(|node| node.failed_check().is_none());
        }
        due.into_iter().map(|node| &node.id).collect()
    }

    fn can_take_part(&self, node: &Node) -> bool {
        node.suspicion.is_none()
            && self.agents.report(&node.id).is_some()
            && !self.members.contains_key(&node.id)
    }

    pub(super) fn select(
        &self,
        now: Instant,
        state: &State,
        purpose: &CheckPurpose,
        nodes: &[NodeId],
    ) -> CheckRounds {
        let is_start = matches!(purpose, CheckPurpose::Start(_));
        let unchecked = self.unchecked(now, state, nodes);
        let nodes = nodes.iter().filter_map(|id| state.nodes.get(id));
        let (mut subjects, mut others): (Vec<&Node>, Vec<&Node>) = nodes
            .filter(|node| self.can_take_part(node))
            .partition(|node| !is_start || unchecked.contains(&node.id));
        let mut diagnosis = Diagnosis::default();
        let Some(first) = subjects.first() else {
            return CheckRounds::new(now, diagnosis, None, None);
        };
        let group = RateGroup::of(first);
        let unblamed = subjects.iter().filter(|node| node.failed_check().is_none()).count();
        let mut lacking = MEMBERS_MIN.max(subjects.len() - unblamed).saturating_sub(unblamed);
        others.retain(|node| node.network_fault.is_none());
        others.truncate(lacking);
        lacking -= others.len();
        subjects.extend(others);

        let uses_command = subjects.iter().all(|node| self.usable_command(state, node).is_some());
        let mut partners =
            if lacking > 0 { self.possible_partners(state, &subjects) } else { Vec::new() };
        partners.retain(|node| {
            !uses_command
                || (is_idle(state, &node.id) && self.usable_command(state, node).is_some())
        });
        partners
            .sort_by_cached_key(|node| (RateGroup::of(node) != group, !is_idle(state, &node.id)));
        partners.truncate(lacking);
        subjects.iter().for_each(|node| diagnosis.add_member(node, true));
        partners.iter().for_each(|node| diagnosis.add_member(node, false));
        let limits = diagnosis.members.iter().filter_map(|it| self.agents.command_limit(&it.node));
        let command_limit = limits.max().filter(|_| uses_command);
        CheckRounds::new(now, diagnosis, command_limit, purpose.lease())
    }

    fn possible_partners<'a>(&self, state: &'a State, subjects: &[&Node]) -> Vec<&'a Node> {
        let subjects: BTreeSet<&NodeId> = subjects.iter().map(|node| &node.id).collect();
        let partners = state.nodes.values().filter(|node| {
            node.is_usable()
                && node.network_fault.is_none()
                && !subjects.contains(&node.id)
                && self.can_take_part(node)
                && !self.has_held_gang(state, &node.id)
        });
        partners.collect()
    }

    /// The time limit of the node's command, if its GPUs are free for it. The agent interrupts a
    /// periodic burn-in.
    fn usable_command(&self, state: &State, node: &Node) -> Option<Millis> {
        let limit = self.agents.command_limit(&node.id)?;
        let mut with_gpus = state.leases_of(&node.id).filter(|lease| !lease.spec.is_cpu_only());
        let is_free = with_gpus.all(|lease| self.is_held(lease.id))
            && node.gpus.iter().flat_map(|gpu| &gpu.permit).all(|it| it.kind == PermitKind::Retest);
        is_free.then_some(limit)
    }

    /// True if a job on the member may be waiting for its check.
    pub(super) fn delays_job(&self, state: &State, node: &NodeId) -> bool {
        let runs_command = self.members.get(node) == Some(&true);
        self.has_held_gang(state, node) || (runs_command && !is_idle(state, node))
    }

    fn has_held_gang(&self, state: &State, node: &NodeId) -> bool {
        state.leases_of(node).any(|lease| self.is_held(lease.id))
    }

    pub(super) fn is_held(&self, lease: LeaseId) -> bool {
        self.gangs.get(&lease) == Some(&GangStart::Held)
    }
}

pub(super) fn is_idle(state: &State, node: &NodeId) -> bool {
    state.leases_of(node).next().is_none()
}
