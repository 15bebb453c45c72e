//! One record for each node: its heartbeat, and the parts of its last report that are not in the
//! log.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::gpu::{BurnInResult, GpuReport, SignedProof};
use specs::id::{GpuIndex, Incarnation, LeaseId, NodeId, SiteId};
use specs::unit::Instant;
use specs::wire::agent::NodeReport;
use specs::wire::failure::AttemptActivity;
use specs::wire::image::ContainerSupport;
use specs::wire::infiniband::{PORTS_MAX, PortStatus};
use specs::wire::node::{FINDINGS_MAX, NodeFinding};

use super::maintenance::AgentAbilities;
use super::report_interval::QuietPeriod;
use crate::leader::heartbeat::HeartbeatTracker;

/// The records of the nodes that reported, or were suspected, in this reign.
#[derive(Debug, Clone, Default)]
pub(crate) struct TrackedNodes(BTreeMap<NodeId, TrackedNode>);

specs::collections!(TrackedNodes: 0);

impl TrackedNodes {
    pub(crate) fn get(&self, node: &NodeId) -> Option<&TrackedNode> {
        self.0.get(node)
    }

    pub(crate) fn get_mut(&mut self, node: &NodeId) -> Option<&mut TrackedNode> {
        self.0.get_mut(node)
    }

    /// The node's record, which is created if it is missing.
    pub(super) fn entry(&mut self, node: &NodeId) -> &mut TrackedNode {
        self.0.entry(node.clone()).or_default()
    }

    pub(super) fn remove(&mut self, node: &NodeId) {
        self.0.remove(node);
    }

    /// When the node was last heard or shown to be alive, and at the earliest `reign`.
    pub(super) fn silent_since(&self, node: &NodeId, reign: Instant) -> Instant {
        let Some(node) = self.get(node) else { return reign };
        node.heartbeat.silent_since(reign).max(node.quiet.alive_at())
    }

    /// When the node's last report arrived, or a later packet that counts. For a node that has not
    /// reported to this leader it is `first_report_due`, which may be in the future.
    pub(super) fn last_contact_at(&self, node: &NodeId, first_report_due: Instant) -> Instant {
        let Some(node) = self.get(node) else { return first_report_due };
        let arrived = node.heartbeat.last_question_at();
        arrived.unwrap_or(first_report_due).max(node.quiet.alive_at())
    }

    /// When the node's last report arrived, and at the earliest `reign`.
    pub(super) fn last_report_at(&self, node: &NodeId, reign: Instant) -> Instant {
        let arrived = self.get(node).and_then(|node| node.heartbeat.last_question_at());
        arrived.unwrap_or(reign).max(reign)
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct TrackedNode {
    pub incarnation: Incarnation,
    /// The process of that incarnation, as its agent reports it. Zero if unknown.
    process: u64,
    /// The machine of that incarnation, likewise.
    pub machine: u64,
    pub heartbeat: HeartbeatTracker,
    pub quiet: QuietPeriod,
    pub proofs: BTreeMap<GpuIndex, SignedProof>,
    /// The last burn-in of each GPU. It has its details only until the comparison has imported
    /// them.
    pub burn_ins: BTreeMap<GpuIndex, Arc<BurnInResult>>,
    pub supports_permits: bool,
    pub supports_limits: bool,
    pub lacks_signals: bool,
    /// The release of the agent. An incarnation can continue under another release.
    pub version: String,
    pub abilities: Option<AgentAbilities>,
    pub containers: Option<ContainerSupport>,
    pub findings: Vec<NodeFinding>,
    pub ports: Vec<PortStatus>,
    /// See [`NodeReport::cleared_through`].
    pub cleared_through: Option<LeaseId>,
    /// The homes that wait for output from the node.
    pub awaiting_output: Vec<SiteId>,
    /// The progress of the pulls on the node.
    pub downloaded_bytes: BTreeMap<LeaseId, u64>,
    pub activity: Vec<AttemptActivity>,
    /// When `activity` arrived.
    pub activity_at: Instant,
}

impl TrackedNode {
    /// Records which incarnation and process sent the report.
    ///
    /// # Errors
    /// Another process has reported with the same incarnation.
    pub(super) fn identify(&mut self, report: &NodeReport) -> Result<(), Fault> {
        if self.incarnation != report.incarnation {
            self.incarnation = report.incarnation;
            self.process = report.process;
            self.machine = report.machine;
            self.heartbeat.reset();
            self.burn_ins.clear();
        } else if self.process > 0 && report.process > 0 && self.process != report.process {
            let node = &report.node;
            let message = format!("another agent of {node} runs with a copy of its directory");
            let hint = "enrol this machine with a new token and an empty directory. If there is \
                no other agent and the directory was restored from a backup, restart the agent";
            return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
        }
        Ok(())
    }

    /// Stores the contents of the node's latest report.
    pub(super) fn update(&mut self, now: Instant, report: &NodeReport, keeps_details: bool) {
        self.activity.clone_from(&report.activity);
        self.activity_at = now;
        let gpus = &report.health;
        self.abilities = Some(AgentAbilities::of(report));
        self.burn_ins.retain(|index, _| gpus.iter().any(|gpu| gpu.health.index == *index));
        gpus.iter().for_each(|gpu| self.store_burn_in(gpu, keeps_details));
        self.awaiting_output.clone_from(&report.awaiting_output);
        if self.containers != report.containers {
            self.containers.clone_from(&report.containers);
        }
        if self.findings != report.findings {
            let findings = report.findings.iter().take(FINDINGS_MAX);
            self.findings = findings.map(NodeFinding::truncated).collect();
        }
        if self.ports != report.ports {
            let ports = report.ports.iter().filter(|port| port.is_within_limits());
            self.ports = ports.take(PORTS_MAX).cloned().collect();
        }
        self.cleared_through = report.cleared_through;
        self.downloaded_bytes =
            report.images.iter().map(|status| (status.lease, status.downloaded_bytes)).collect();
        self.supports_permits = report.supports_permits;
        self.supports_limits = report.supports_limits;
        self.lacks_signals = !report.supports_signals;
        self.version.clone_from(&report.inventory.version);
        let proofs = gpus.iter().filter_map(|gpu| Some((&gpu.health.index, gpu.proof.as_ref()?)));
        if !proofs.clone().eq(&self.proofs) {
            self.proofs = proofs.map(|(index, proof)| (*index, proof.clone())).collect();
            self.share_certificates();
        }
    }

    pub(crate) fn drop_burn_in_details(&mut self) {
        for result in self.burn_ins.values_mut() {
            *result = Arc::new(result.without_details());
        }
    }

    fn share_certificates(&mut self) {
        let mut proofs = self.proofs.values_mut();
        let Some(first) = proofs.next() else { return };
        for proof in proofs.filter(|proof| proof.certificate == first.certificate) {
            proof.certificate = first.certificate.clone();
        }
    }

    /// An agent reports the burn-ins of its earlier incarnations only on request, and omits those
    /// that the leader has. So a stored result remains until the report has another.
    fn store_burn_in(&mut self, gpu: &GpuReport, keeps_details: bool) {
        let Some(reported) = gpu.latest_result() else { return };
        let stored = self.burn_ins.get(&gpu.health.index);
        if !keeps_details {
            if !stored.is_some_and(|stored| stored.is_same_run(reported)) {
                self.burn_ins.insert(gpu.health.index, Arc::new(reported.without_details()));
            }
            return;
        }
        if stored.is_some_and(|stored| **stored == *reported) {
            return;
        }
        let mut result = reported.clone();
        if let Some(other) = self.burn_ins.values().find(|it| !it.numbers.is_empty()) {
            result.numbers.share_names(&other.numbers);
            if let Some((digests, others)) = result.digests.as_mut().zip(other.digests.as_ref()) {
                digests.by_kernel.share_names(&others.by_kernel);
            }
        }
        self.burn_ins.insert(gpu.health.index, Arc::new(result));
    }
}
