//! Agent and controller. The agent asks with a [`NodeReport`]; the leader answers with
//! [`NodeOrders`] that it read after the question came.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::codec::{Blob, OrDefault};
use crate::gpu::{BurnInPermit, GpuInfo, GpuReport, InventorySource};
use crate::id::{
    ControllerId, Epoch, GpuIndex, HeartbeatSeq, Incarnation, JobId, LeaseId, NodeId, Revision,
    SiteId,
};
use crate::job::{ATTRIBUTES_MAX, JobSpec, is_attribute};
use crate::unit::{Millis, Timestamp};
use crate::version::ClusterVersion;
use crate::wire::node::{RebootOrder, RebootReport};

/// Longest text that says why a node takes nothing new.
pub const TROUBLE_BYTES_MAX: usize = 256;

crate::enumeration! {
    /// How an attempt, or a node's part of it, ended.
    pub enum Ending {
        /// Its processes ended by themselves; the exit status is theirs.
        1 => Exited = "exited",
        /// It was stopped because the orders said so.
        2 => Stopped = "stopped",
        /// It was killed because its lease or loan ran out.
        3 => Fenced = "fenced",
        /// It never started.
        4 => Refused = "refused",
        /// Nobody knows: the agent died, or the node was given up.
        5 => Lost = "lost",
    }

    /// Why an attempt ended, and so whose fault it was. On the wire a number, so that a cause that a
    /// later release adds makes no message unreadable.
    pub enum Cause {
        /// The job's: a task ended by itself, with another exit code than 0 or by a signal.
        1 => Exit = "exit",
        /// The job's: it ran for as long as its time limit allows.
        2 => TimeLimit = "time-limit",
        /// The job's or the node's: there is no such working directory, or it cannot be entered.
        3 => Directory = "directory",
        /// The node's: its disk is full or cannot be written.
        4 => Disk = "disk",
        /// The node's: it cannot start processes.
        5 => Start = "start",
        /// The site's: it refused the job.
        6 => Site = "site",
        /// The node or its agent went away.
        7 => Node = "node",
        /// A lease or loan expired, because a node or a site was cut off.
        8 => Lease = "lease",
        /// The site's: it took back the GPUs that it had granted, before the job was there.
        9 => Recalled = "recalled",
        /// An operator's: its node was drained, or is reserved for others, and the time to leave was over.
        10 => Evicted = "evicted",
        /// The job never started: a condition of `spec.after` can no longer be met.
        11 => Dependency = "dependency",
        /// The reservation that the job names ended while the job was queued.
        12 => Reservation = "reservation",
    }

    /// Where an attempt is in its life on a node.
    pub enum AttemptPhase {
        1 => Starting = "starting",
        2 => Running = "running",
        3 => Stopping = "stopping",
        4 => Ended = "ended",
    }

    /// The state in which a controller wants an attempt.
    pub enum DesiredState {
        1 => Run = "run",
        2 => Stop = "stop",
    }

    /// How long an attempt may go on, beyond the node's own lease.
    pub enum ValidityKind {
        /// As long as the node's lease.
        1 => NodeLease = "node-lease",
        /// As long as the node's lease, and no longer than `remaining` after the question.
        2 => Until = "until",
        /// As long as the node's lease and what an earlier answer said; never start on this.
        3 => AsBefore = "as-before",
        /// Until it ends or is stopped, even if nobody is heard.
        4 => Open = "open",
    }
}

crate::message! {
    /// How something ended.
    pub struct Outcome {
        1 => ending: Ending,
        /// The exit code, if it exited; 128 + signal if a signal ended it.
        2 => exit_code: i32,
        /// The signal that ended it, or 0.
        3 => signal: u32,
        /// For people.
        4 => detail: String,
        /// The number of a [`Cause`]; zero if none was told. Absent in agreed state below
        /// [`ClusterVersion::ENDINGS`], as are the next two.
        5 => cause_number: u32,
        /// The node's disk was full while it ran, or an output file could not be written: some of its output may be missing.
        6 => lacks_output: bool,
        /// When its work was last saved, as its tasks said; zero if never.
        7 => saved_at: Timestamp,
    }

    /// The parts of a node.
    pub struct Inventory {
        1 => source: InventorySource,
        2 => gpus: Vec<GpuInfo>,
        /// Where other nodes of a gang reach this one: a host name or an address.
        3 => address: String,
        /// Version of the agent.
        4 => version: String,
        5 => facts: OrDefault<NodeFacts>,
    }

    /// Facts of a node besides its GPUs. A node that does not say has none of it.
    #[derive(Default, PartialOrd, Ord)]
    pub struct NodeFacts {
        1 => cpu_milli: u32,
        2 => memory_mib: u32,
        /// Names of halls are the site's.
        3 => hall: String,
        /// Names of racks and domains are the hall's; empty for none.
        4 => rack: String,
        /// The domain whose GPUs share one NVLink fabric.
        5 => domain: String,
        6 => attributes: BTreeMap<String, String>,
    }

    /// An attempt as its node sees it.
    pub struct AttemptReport {
        1 => lease: LeaseId,
        2 => phase: AttemptPhase,
        /// Present if and only if the phase is ended.
        3 => outcome: Option<Outcome>,
        /// Zero if it never started.
        4 => started_at: Timestamp,
        /// Zero if it has not ended.
        5 => ended_at: Timestamp,
    }

    /// When an attempt last saved its work, as it said itself.
    #[derive(Copy)]
    pub struct Checkpoint {
        1 => lease: LeaseId,
        2 => at: Timestamp,
    }

    /// Why a node takes nothing new.
    pub struct NodeTrouble {
        /// The number of a [`Cause`].
        1 => cause_number: u32,
        /// For people; at most [`TROUBLE_BYTES_MAX`]. The same as long as the cause is.
        2 => why: String,
        /// The agent is started again in a moment, and what runs there runs on.
        3 => restarts: bool,
        /// The agent ends what runs there, so that gangs have to stop on their other nodes, too.
        4 => leaves: bool,
    }

    /// All that an agent knows.
    pub struct NodeReport {
        1 => node: NodeId,
        2 => incarnation: Incarnation,
        3 => question: HeartbeatSeq,
        /// Revision of the orders last obeyed; zero before the first.
        4 => obeyed: Revision,
        /// The question whose answer was last obeyed; zero before the first.
        5 => answered: HeartbeatSeq,
        6 => inventory: Inventory,
        /// Every attempt that the node knows, also those that ended in an earlier life.
        7 => attempts: Vec<AttemptReport>,
        /// By an agent that knows nothing of health: none.
        8 => health: Vec<GpuReport>,
        /// Burns in nothing without a permit where the orders ask for permits. An agent of an
        /// earlier release does not, and answers none.
        9 => heeds_permits: bool,
        /// Checkpoints of attempts that run here and have said that they saved their work.
        10 => checkpoints: Vec<Checkpoint>,
        /// None if new attempts can start, and from an agent that does not look.
        20 => trouble: Option<NodeTrouble>,
        /// It obeys [`LeaseOrder::time_limit`].
        21 => heeds_limits: bool,
        /// Drawn by each process anew: two that have copies of one directory differ in nothing else. Zero
        /// from an agent of an earlier release.
        22 => process: u64,
        /// Differs from machine to machine and from start to start, also for copies. Zero if unknown, and from an
        /// agent of an earlier release.
        23 => machine: u64,
        /// The [`JobFeature`](crate::job::JobFeature)s that the agent supports, as their texts. None from an agent of an earlier
        /// release.
        24 => features: Vec<String>,
        /// None from an agent of an earlier release.
        25 => reboot: Option<RebootReport>,
        /// The agent adopts a new name when its node is renamed.
        26 => follows_renames: bool,
    }

    /// How long an attempt may go on.
    pub struct LeaseValidity {
        1 => kind: ValidityKind,
        /// With [`ValidityKind::Until`], counted from when the question was asked.
        2 => remaining: Millis,
    }

    /// The instructions for a node to start its part of an attempt.
    pub struct Launch {
        1 => spec: Arc<JobSpec>,
        2 => array_index: u32,
        3 => gpus: Vec<GpuIndex>,
        /// Rank of this node among the nodes of the gang.
        4 => node_rank: u32,
        5 => master_address: String,
        6 => master_port: u32,
        /// The site that runs the attempt.
        7 => host: SiteId,
        /// Whose job it is, at its home; empty for a guest's, and from an earlier release.
        20 => submitter: String,
        /// How many ports, from `master_port` on, no other job on the gang's nodes has. Zero below
        /// [`ClusterVersion::FEATURES`].
        21 => ports: u32,
        /// The addresses of a gang's nodes by rank, as [`host_list::fold`](crate::host_list::fold) writes them. Empty for a job on
        /// one node without `startsOn: first`, and below [`ClusterVersion::FEATURES`].
        22 => hosts: Vec<String>,
        /// A secret that only the nodes of this attempt have. Empty where `hosts` is.
        23 => gang_key: Blob,
    }

    /// Where the programs of a job can be reached.
    pub struct JobEndpoint {
        /// The address of its first node.
        1 => address: String,
        2 => first_port: u32,
        /// How many ports the job has, from the first on.
        3 => ports: u32,
    }

    /// The order for one attempt.
    pub struct LeaseOrder {
        1 => lease: LeaseId,
        2 => home: SiteId,
        3 => job: JobId,
        4 => epoch: Epoch,
        5 => want: DesiredState,
        6 => validity: LeaseValidity,
        /// Left out when the agent reported that it knows the lease.
        7 => launch: Option<Launch>,
        /// How long it may run, counted from its start; zero for no limit. None, from a site below
        /// [`ClusterVersion::ENDINGS`], for what its launch said.
        20 => time_limit: Option<Millis>,
    }

    /// All that is wanted of a node. A lease that is not named must not run.
    pub struct NodeOrders {
        1 => node: NodeId,
        2 => incarnation: Incarnation,
        /// The question that this answers.
        3 => question: HeartbeatSeq,
        /// Revision of the state that this was read from.
        4 => revision: Revision,
        5 => lease_term: Millis,
        6 => leases: Vec<LeaseOrder>,
        /// The node is suspected: nothing here but that it was heard; renew and change nothing.
        7 => hold: bool,
        /// The site runs nothing on GPUs without a proof: burn them in.
        8 => prove: bool,
        /// GPUs that an operator wants nothing to run on. One that is no longer named needs a new
        /// proof.
        9 => withheld: Vec<GpuIndex>,
        /// Quarantined and suspect GPUs that an operator wants to be burnt in again.
        10 => released: Vec<GpuIndex>,
        /// Nothing is burnt in without a permit. A site below
        /// [`ClusterVersion::BURN_INS`] gives none, and
        /// then an agent goes by what it knows.
        11 => permits_only: bool,
        /// Burn-ins that may go on, or begin; one that is not named must end.
        12 => permits: Vec<BurnInPermit>,
        /// The next reports are to tell [`GpuReport::earlier`].
        50 => tell_earlier: bool,
        /// Where the site's controllers are reached, `host:port`. None from a release that does not
        /// tell.
        60 => controllers: Vec<String>,
        /// How long the agent may wait with its next report if it has nothing new to tell; zero to leave
        /// that to the agent.
        61 => report_after: Millis,
        62 => reboot: Option<RebootOrder>,
    }

    /// A controller that does not answer an agent.
    pub struct UnreachedController {
        /// As another controller names it.
        1 => address: String,
        2 => silence: Millis,
        /// Which one it is, if the agent knows.
        3 => controller: Option<ControllerId>,
    }

    /// A report by way of a controller that does not lead: it passes the report on if the agent does
    /// not reach the leader, and else names the leader. A release before
    /// [`ClusterVersion::ENDINGS`](crate::version::ClusterVersion::ENDINGS) refuses the method.
    pub struct NodeRelay {
        /// A [`NodeReport`].
        1 => report: Blob,
        2 => unreached: Vec<UnreachedController>,
    }

    /// Asks an agent to ask at once.
    pub struct Wakeup {}

    /// Asks for a piece of a task's output. The agent finds it by the attempt, also long after its
    /// lease was forgotten; an attempt of another home is not found.
    pub struct NodeLogs {
        1 => home: SiteId,
        2 => job: JobId,
        3 => epoch: Epoch,
        /// Local rank of the task.
        4 => task: u32,
        5 => stream: LogStream,
        /// Bytes from the beginning.
        6 => offset: u64,
        7 => max_bytes: u32,
        /// Wait this long for more if there is none yet and the task still runs.
        8 => wait: Millis,
        /// Begin where the last so many lines begin, and not at `offset`; zero for `offset`. An
        /// agent of an earlier release begins at `offset`.
        9 => tail_lines: u32,
    }

    /// A piece of a task's output.
    pub struct LogChunk {
        /// Where it begins. Below what was asked for if the node has lost what lay behind.
        1 => offset: u64,
        2 => data: Blob,
        /// The task has ended and this is the last piece.
        3 => end: bool,
    }
}

crate::enumeration! {
    /// One of a task's two output streams.
    pub enum LogStream {
        1 => Stdout = "stdout",
        2 => Stderr = "stderr",
    }
}

impl Launch {
    /// False on a node that is only reserved for what the job's first node starts there.
    #[must_use]
    pub fn has_tasks(&self) -> bool {
        self.node_rank == 0 || !self.spec.launch.starts_on_first
    }
}

impl NodeFacts {
    /// Checks what the types cannot say. Call this first on facts from elsewhere.
    ///
    /// # Errors
    /// The mistake, in words.
    pub fn check(&self) -> Result<(), String> {
        for (what, name) in [("hall", &self.hall), ("rack", &self.rack), ("domain", &self.domain)] {
            if !name.is_empty() && !is_attribute(name) {
                return Err(alloc::format!("`{name}` cannot be the name of a {what}"));
            }
        }
        if self.attributes.len() > ATTRIBUTES_MAX {
            let count = self.attributes.len();
            return Err(alloc::format!("{count} attributes are more than {ATTRIBUTES_MAX}"));
        }
        let wrong =
            |(name, value): &(&String, &String)| !is_attribute(name) || !is_attribute(value);
        match self.attributes.iter().find(wrong) {
            Some((name, value)) => Err(alloc::format!("`{name}={value}` cannot be an attribute")),
            None => Ok(()),
        }
    }
}

impl Outcome {
    #[must_use]
    pub fn exited(exit_code: i32, signal: u32) -> Self {
        Self { exit_code, signal, ..Self::of(Ending::Exited, "") }
    }

    #[must_use]
    pub fn of(ending: Ending, detail: impl Into<String>) -> Self {
        Self {
            ending,
            exit_code: 0,
            signal: 0,
            detail: detail.into(),
            cause_number: 0,
            lacks_output: false,
            saved_at: Timestamp(0),
        }
    }

    /// The same with its cause.
    #[must_use]
    pub fn by(self, cause: Cause) -> Self {
        Self { cause_number: cause.number(), ..self }
    }

    /// The cause as it was told, or as the ending implies it; none for a success, a stop, and a
    /// refusal without a reason that this release knows.
    #[must_use]
    pub fn cause(&self) -> Option<Cause> {
        let implied = match self.ending {
            Ending::Exited => (!self.is_success()).then_some(Cause::Exit),
            Ending::Fenced => Some(Cause::Lease),
            Ending::Lost => Some(Cause::Node),
            Ending::Stopped | Ending::Refused => None,
        };
        Cause::from_number(self.cause_number).or(implied)
    }

    /// True if the job itself ended it, by an exit or at its time limit: then that is known for good.
    #[must_use]
    pub fn is_own(&self) -> bool {
        self.ending == Ending::Exited || self.cause() == Some(Cause::TimeLimit)
    }

    /// Removes what a site of that version does not keep: all its members must have the same.
    pub fn cut_to(&mut self, version: ClusterVersion) {
        if version < ClusterVersion::ENDINGS {
            self.cause_number = 0;
            self.lacks_output = false;
            self.saved_at = Timestamp(0);
        }
    }

    /// True for an exit with code zero.
    #[must_use]
    pub fn is_success(&self) -> bool {
        self.ending == Ending::Exited && self.exit_code == 0
    }
}
