//! Selects the nodes of a check.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use specs::id::{LeaseId, NodeId};
use specs::unit::{Instant, Millis};

use super::diagnosis::{Diagnosis, RateGroup};
use super::rounds::CheckRounds;
use super::{CheckPurpose, GangStart, NetworkChecks};
use crate::state::{Node, State};

/// Partners are added until this many members have no known fault.
const MEMBERS_MIN: usize = 4;

impl NetworkChecks {
    /// True if a gang waits for a check of the node. A known fault needs no second one.
    pub(super) fn is_unchecked(&self, now: Instant, node: &Node) -> bool {
        !self.agents.was_checked(now, &node.id) && node.failed_check().is_none()
    }

    pub(super) fn can_take_part(&self, node: &Node) -> bool {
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
        let nodes = nodes.iter().filter_map(|id| state.nodes.get(id));
        let (mut subjects, mut others): (Vec<&Node>, Vec<&Node>) = nodes
            .filter(|node| self.can_take_part(node))
            .partition(|node| !is_start || self.is_unchecked(now, node));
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
            if lacking > 0 { self.idle_partners(state, &subjects) } else { Vec::new() };
        partners.retain(|node| !uses_command || self.usable_command(state, node).is_some());
        partners.sort_by_cached_key(|node| RateGroup::of(node) != group);
        partners.truncate(lacking);
        subjects.iter().for_each(|node| diagnosis.add_member(node, true));
        partners.iter().for_each(|node| diagnosis.add_member(node, false));
        let limits = diagnosis.members.iter().filter_map(|it| self.agents.command_limit(&it.node));
        let command_limit = limits.max().filter(|_| uses_command);
        CheckRounds::new(now, diagnosis, command_limit, purpose.lease())
    }

    fn idle_partners<'a>(&self, state: &'a State, subjects: &[&Node]) -> Vec<&'a Node> {
        let subjects: BTreeSet<&NodeId> = subjects.iter().map(|node| &node.id).collect();
        let idle = state.nodes.values().filter(|node| {
            node.is_usable()
                && node.network_fault.is_none()
                && !subjects.contains(&node.id)
                && self.can_take_part(node)
                && is_idle(state, &node.id)
        });
        idle.collect()
    }

    /// The time limit of the node's command, if its GPUs are free for it.
    fn usable_command(&self, state: &State, node: &Node) -> Option<Millis> {
        let limit = self.agents.command_limit(&node.id)?;
        let mut with_gpus = state.leases_of(&node.id).filter(|lease| !lease.spec.is_cpu_only());
        let is_free = with_gpus.all(|lease| self.is_held(lease.id))
            && node.gpus.iter().all(|gpu| gpu.permit.is_none());
        is_free.then_some(limit)
    }

    pub(super) fn is_held(&self, lease: LeaseId) -> bool {
        self.gangs.get(&lease) == Some(&GangStart::Held)
    }
}

pub(super) fn is_idle(state: &State, node: &NodeId) -> bool {
    state.leases_of(node).next().is_none()
}
