//! The checks that operators request, and what views show of checks.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

use federation_state::state::State;
use specs::fault::{Fault, FaultCode};
use specs::id::{LeaseId, NodeId, RequestId};
use specs::unit::Instant;
use specs::wire::network_check::{CheckedNode, NetworkVerdict, NodeCheckNetwork};

use super::diagnosis::{SILENT, skipped};
use super::{CheckPurpose, NetworkChecks};
use crate::leader::Leader;

/// Most requests that run or wait, and most answers that are retained.
const REQUESTS_MAX: usize = 32;

impl Leader {
    /// Begins the check, unless this leader knows the request.
    ///
    /// # Errors
    /// Too many checks are waiting.
    pub fn handle_network_check(
        &mut self,
        now: Instant,
        request: &NodeCheckNetwork,
    ) -> Result<(), Fault> {
        if self.checked_nodes(&request.id).is_some() {
            return Ok(());
        }
        let purposes = self.network_checks.checks.keys();
        if purposes.filter(|it| matches!(it, CheckPurpose::Request(_))).count() >= REQUESTS_MAX {
            let message = format!("{REQUESTS_MAX} network checks are running already");
            return Err(
                Fault::new(FaultCode::Busy, message).with_hint("name all nodes in one command")
            );
        }
        let nodes: BTreeSet<NodeId> = request.nodes.iter().cloned().collect();
        let purpose = CheckPurpose::Request(request.id.clone());
        self.network_checks.enqueue(now, purpose, nodes.into_iter().collect());
        Ok(())
    }

    /// The answer to a request: empty while its check runs, and none for an unknown one.
    #[must_use]
    pub fn checked_nodes(&self, id: &RequestId) -> Option<&[CheckedNode]> {
        let NetworkChecks { checks, answers, .. } = &self.network_checks;
        if checks.contains_key(&CheckPurpose::Request(id.clone())) {
            return Some(&[]);
        }
        answers.iter().find(|(answered, _)| answered == id).map(|(_, rows)| rows.as_slice())
    }

    /// True if a report since the last call may advance a network check. The shell then polls.
    pub fn take_network_news(&mut self) -> bool {
        core::mem::take(&mut self.network_checks.has_news)
    }

    /// How often this leader's checks have reached the verdict.
    #[must_use]
    pub fn network_verdicts(&self, verdict: NetworkVerdict) -> u64 {
        self.network_checks.verdict_counts.get(&verdict).copied().unwrap_or(0)
    }

    pub(crate) fn checks_network_of(&self, lease: LeaseId) -> bool {
        self.network_checks.checks.keys().any(|purpose| purpose.lease() == Some(lease))
    }

    /// Why the node did not pass its last check, if that blamed no node.
    pub(crate) fn undecided_network_check(&self, node: &NodeId) -> Option<&str> {
        self.network_checks.agents.by_node.get(node)?.doubt.as_deref()
    }
}

impl NetworkChecks {
    /// Stores one row for each requested node. `rows` has the order of `nodes`.
    pub(super) fn answer(
        &mut self,
        state: &State,
        id: &RequestId,
        nodes: &[NodeId],
        rows: &[CheckedNode],
    ) {
        let mut checked = rows.iter().cloned().peekable();
        let mut answer = Vec::new();
        for node in nodes {
            let row = checked.next_if(|row| row.node == *node);
            let row = row.unwrap_or_else(|| skipped(node, self.why_skipped(node)));
            let is_withdrawn = state.nodes.get(node).is_some_and(|it| it.is_withdrawn());
            answer.push(CheckedNode { is_withdrawn, ..row });
        }
        if self.answers.len() >= REQUESTS_MAX {
            self.answers.pop_front();
        }
        self.answers.push_back((id.clone(), answer));
    }

    fn why_skipped(&self, node: &NodeId) -> &'static str {
        if self.agents.is_unable(node) {
            return "its agent is of an earlier release, is hollow, or belongs to an engine";
        }
        SILENT
    }
}
