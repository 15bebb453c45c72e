//! Engines, and their requests for temporary nodes: `specs/decisions/engines.md`.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use specs::codec::{Blob, OrDefault};
use specs::id::{AccountId, Epoch, GpuClass, JobId, LeaseId, NodeId, NodeRequestId, SiteId};
use specs::job::cluster_options::ClusterOptions;
use specs::unit::{Millis, Timestamp};
use specs::wire::engine::{
    AllocationShape, EngineDescription, ExcludedMachine, PodRequest, RequestOwner,
};

use super::{Lease, Node, State};

specs::message! {
    /// A cluster that provides temporary nodes. Its identity, liveness and drain are those of the
    /// [`Node`] of the same name.
    #[derive(Default)]
    pub struct Engine {
        /// None until the engine has reported.
        1 => description: Option<EngineDescription>,
        /// The oldest first.
        2 => excluded: Vec<ExcludedMachine>,
    }

    /// The attempt that a request is for.
    #[derive(PartialOrd, Ord)]
    pub struct RequestedAttempt {
        1 => home: SiteId,
        2 => job: JobId,
        3 => epoch: Epoch,
    }

    /// What the leader asks an engine for.
    pub struct RequestSpec {
        1 => engine: NodeId,
        2 => attempt: RequestedAttempt,
        3 => shape: AllocationShape,
        /// The declared class; none for a job without GPUs.
        4 => class: Option<GpuClass>,
        /// The submitter's Unix user; none for a guest.
        5 => user: Option<String>,
        6 => options: Option<Box<ClusterOptions>>,
        /// The job, or its home, demands proofs of the GPUs.
        7 => needs_proof: bool,
        /// Present for an engine of pods.
        8 => pod: Option<Box<PodRequest>>,
        /// Absent below site version 27, like the next field.
        9 => owner: Option<Box<RequestOwner>>,
        /// The machines on which earlier requests for the attempt have failed.
        10 => avoided: Vec<String>,
    }

    /// A node that has enrolled with a request's token.
    pub struct EnrolledNode {
        1 => node: NodeId,
        /// The digest of its key. Only that key can repeat the enrolment.
        2 => digest: Blob,
    }

    /// The time for which an attempt has held its temporary nodes.
    pub struct AllocationMeter {
        1 => lease: LeaseId,
        /// None for a guest.
        2 => account: Option<AccountId>,
        3 => held: Millis,
        /// The run time that the attempt's end has added to the account's recent usage.
        4 => ran: Millis,
    }

    /// A request for the nodes of one attempt.
    pub struct NodeRequest {
        /// Never reused, even after a restore.
        1 => id: NodeRequestId,
        2 => spec: RequestSpec,
        3 => enrolled: Vec<EnrolledNode>,
        /// The request was used or withdrawn. No node enrols, and nothing is placed on its nodes.
        4 => is_closed: bool,
        /// Its allocation has ended, so it does not count against the engine's limit.
        5 => has_ended: bool,
        /// Present from its lease until its allocation is billed. Absent below site version 27.
        570 => meter: Option<AllocationMeter>,
        /// Absent below site version 29.
        810 => startup: OrDefault<StartupMeter>,
    }

    /// The time for which a job's own containers have held a request's machines before its lease.
    #[derive(Copy, Default)]
    pub struct StartupMeter {
        1 => held: Millis,
        /// The part of `held` that has usage records.
        2 => billed: Millis,
        3 => started_at: Timestamp,
    }
}

impl State {
    /// The request of a temporary node.
    #[must_use]
    pub fn request_of(&self, node: &Node) -> Option<&NodeRequest> {
        self.node_requests.get(&node.request?)
    }

    /// The requests of an engine, the oldest first.
    pub fn requests_at<'a>(&'a self, engine: &'a NodeId) -> impl Iterator<Item = &'a NodeRequest> {
        self.node_requests.values().filter(move |request| request.spec.engine == *engine)
    }

    /// The requests that are not closed, the oldest first.
    pub fn open_requests(&self) -> impl Iterator<Item = &NodeRequest> {
        self.node_requests.values().filter(|request| !request.is_closed)
    }

    /// The nodes of a request that the site still has.
    pub fn nodes_of<'a>(&'a self, request: &'a NodeRequest) -> impl Iterator<Item = &'a Node> {
        let nodes = request.enrolled.iter().filter_map(|enrolled| self.nodes.get(&enrolled.node));
        nodes.filter(|node| node.request == Some(request.id))
    }

    /// The request whose nodes a lease has.
    pub(crate) fn request_under(&self, lease: &Lease) -> Option<NodeRequestId> {
        self.nodes.get(&lease.parts.first()?.node)?.request
    }

    /// The lease on the nodes of a request, until its last part has ended.
    #[must_use]
    pub fn lease_on(&self, request: &NodeRequest) -> Option<&Lease> {
        request.enrolled.iter().find_map(|enrolled| self.leases_of(&enrolled.node).next())
    }
}

impl RequestedAttempt {
    pub fn is(&self, home: &SiteId, job: JobId, epoch: Epoch) -> bool {
        self.home == *home && self.job == job && self.epoch == epoch
    }
}

impl Lease {
    pub(crate) fn attempt(&self) -> RequestedAttempt {
        RequestedAttempt { home: self.home.clone(), job: self.job, epoch: self.epoch }
    }
}
