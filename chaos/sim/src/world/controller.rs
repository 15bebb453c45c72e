//! A controller's in-memory state.

use std::collections::BTreeMap;

use fabric_core::short_report::{ExpandedReport, LastExchange};
use federation_core::{Leader, Reply, Standby, State};
use specs::id::{CallId, JobId, Revision, SiteId, StoreId};
use specs::job::files::FolderId;
use specs::unit::Instant;
use specs::wire::agent::NodeReport;
use specs::wire::cached_copies::HostedCopies;
use specs::wire::client::JobSubmit;
use specs::wire::peer::PeerReport;
use specs::wire::store::{AccessQuery, CopyQuery, StoreRecord, StoreReport};

use super::network::MachineId;
use crate::invariant::quiet_nodes::QuietNodes;
use crate::machine::clock::Time;
use crate::machine::log::Ticket;

/// The content of a request to a controller.
#[derive(Debug, Clone)]
pub(crate) enum RequestKind {
    Node(Box<NodeReport>),
    Peer(Box<PeerReport>),
    Submit(Box<JobSubmit>),
    Cancel(Vec<JobId>),
    Store(StoreId, Box<StoreRequest>),
    Cache(CacheRequest),
}

/// A check of cached copies.
#[derive(Debug, Clone)]
pub(crate) enum CacheRequest {
    Holder(Vec<FolderId>),
    Host(HostedCopies),
}

#[derive(Debug, Clone)]
pub(crate) enum StoreRequest {
    Report(StoreReport),
    Access(AccessQuery),
    Record(StoreRecord),
    Copies(CopyQuery),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Confirms its leadership with the other members.
    Confirming,
    /// Waits until it has applied the entries that were committed when the request arrived.
    CatchingUp,
    /// Waits until its proposals are applied.
    Agreeing,
    /// Busy with something else.
    Distracted,
}

#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) from: MachineId,
    pub(crate) call: CallId,
    pub(crate) kind: RequestKind,
    /// Present for a short report.
    pub(crate) expanded: Option<ExpandedReport>,
    pub(crate) stage: Stage,
    /// The commit index when the request arrived.
    pub(crate) read: usize,
    pub(crate) tickets: Vec<Ticket>,
    pub(crate) reply: Option<Reply>,
}

/// The controller of another site that this leader contacts.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Target {
    pub(crate) ctl: usize,
    pub(crate) misses: u32,
}

#[derive(Debug, Clone)]
pub(crate) struct LeaderTerm {
    pub(crate) term: u64,
    pub(crate) leader: Leader,
    /// The proposals of the last poll that are not applied yet.
    pub(crate) proposed: Vec<Ticket>,
    /// The revision at which its indexes were checked last.
    pub(crate) checked: Revision,
    /// The last short report of each node, with its orders.
    pub(crate) exchanges: BTreeMap<MachineId, LastExchange>,
    pub(crate) quiet_nodes: QuietNodes,
    /// Since when it has kept nodes for each job that waits for a person.
    pub(crate) useless_claims: BTreeMap<JobId, Instant>,
}

#[derive(Debug, Clone)]
pub(crate) struct Controller {
    pub(crate) machine: MachineId,
    pub(crate) is_up: bool,
    /// Increases with every change of role. Events of an earlier generation are ignored.
    pub(crate) generation: u64,
    /// Entries applied here.
    pub(crate) applied: usize,
    /// Its own copy of the state; none to read the log's.
    pub(crate) own: Option<State>,
    pub(crate) leadership: Option<LeaderTerm>,
    pub(crate) requests: BTreeMap<u64, Request>,
    pub(crate) last_request: u64,
    pub(crate) targets: BTreeMap<SiteId, Target>,
    /// When the refused reports to each peer are repeated.
    pub(crate) retries: BTreeMap<SiteId, Vec<Time>>,
    pub(crate) applies: bool,
    /// The suspicions that it has noted since its start.
    pub(crate) standby: Standby,
}

impl Controller {
    pub(crate) fn new(machine: MachineId, own: Option<State>) -> Self {
        Self {
            machine,
            is_up: true,
            generation: 0,
            applied: 0,
            own,
            leadership: None,
            requests: BTreeMap::new(),
            last_request: 0,
            targets: BTreeMap::new(),
            retries: BTreeMap::new(),
            applies: false,
            standby: Standby::default(),
        }
    }

    pub(crate) fn leads(&self) -> bool {
        self.leadership.is_some()
    }

    pub(crate) fn forget_all(&mut self) -> usize {
        self.generation += 1;
        self.leadership = None;
        self.applies = false;
        let questions = self.requests.len();
        self.requests.clear();
        questions
    }
}
