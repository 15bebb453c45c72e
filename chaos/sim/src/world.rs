//! The simulated world: time, machines and the event queue. It runs in one thread, and equal seeds
//! produce equal runs.

mod address_changes;
mod addresses;
pub(crate) mod billing;
pub(crate) mod client;
pub(crate) mod clusters;
pub(crate) mod controller;
pub(crate) mod coverage;
mod ctl_ref;
pub(crate) mod data;
mod data_events;
pub(crate) mod elastic;
mod faults;
pub(crate) mod files;
pub(crate) mod knobs;
mod lease_deadlines;
pub(crate) mod links;
pub(crate) mod names;
pub(crate) mod network;
pub(crate) mod node;
mod node_ref;
pub(crate) mod oracle;
pub(crate) mod process;
pub(crate) mod proofs;
pub(crate) mod scenario_script;
pub(crate) mod setup;

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use fabric_core::identity::Identity;
use gpu_agent_core::health::BurnIn;
use specs::id::{Country, GpuIndex, LeaseId, SiteId};
use specs::random::Rng;
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::Outcome;
use specs::wire::image::ResolvedImage;

use crate::machine::clock::{Clock, Time};
use crate::machine::log::Log;
use crate::workload::reboots::{RebootEvent, Reboots};
use address_changes::Moves;
use client::{Client, Operation};
use clusters::{Clusters, EngineEvent};
use controller::Controller;
use coverage::{Coverage, Mark};
pub(crate) use ctl_ref::CtlRef;
use data::DataWorld;
use files::{FileEvent, Files};
use knobs::{FaultKind, Knobs};
use links::{LinkEvent, NodeLinks};
use network::{MachineId, Network, Packet};
use node::Node;
pub(crate) use node_ref::NodeRef;
use oracle::Oracle;
use scenario_script::{Script, Step};

/// A property that does not hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub property: &'static str,
    pub detail: String,
    pub at_millis: u64,
}

/// The role of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duty {
    Controller(CtlRef),
    Node(NodeRef),
    Client(usize),
    /// By its index in [`Files::stores`].
    Store(usize),
}

#[derive(Debug, Clone)]
pub(crate) struct Machine {
    pub(crate) identity: Identity,
    pub(crate) duty: Duty,
    pub(crate) clock: Clock,
    /// The machine executes nothing until then. Its clock continues to run.
    pub(crate) suspended_until: Option<Time>,
}

#[derive(Debug, Clone)]
pub(crate) struct Site {
    pub(crate) name: SiteId,
    pub(crate) country: Country,
    pub(crate) log: Log,
    pub(crate) controllers: Vec<Controller>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) client: Client,
}

/// A supervisor's notification to its agent.
#[derive(Debug, Clone)]
pub(crate) enum Notice {
    Image(ResolvedImage),
    Started(Timestamp),
    Ended(Outcome, Timestamp),
    /// `counts_until` is present if the event has made the process fail.
    Xid {
        gpu: GpuIndex,
        counts_until: Option<Time>,
    },
}

#[derive(Debug, Clone)]
pub(crate) enum Event {
    Arrive(Packet),
    /// A supervisor checks its deadlines.
    Supervise(NodeRef),
    /// A process's next transition. Ignored if `turn` is outdated.
    Process {
        at: NodeRef,
        lease: LeaseId,
        turn: u32,
    },
    /// An agent sends a report.
    SendReport {
        at: NodeRef,
        generation: u64,
        periodic: bool,
    },
    Notice {
        at: NodeRef,
        generation: u64,
        lease: LeaseId,
        notice: Notice,
    },
    /// A burn-in has ended.
    BurnInEnded {
        at: NodeRef,
        generation: u64,
        burn_in: BurnIn,
        run: u64,
    },
    /// An agent's orders may have expired.
    PollHealth {
        at: NodeRef,
        generation: u64,
    },
    /// An operator requests a burn-in, or cordons a GPU for a while.
    RequestBurnIn,
    Uncordon {
        at: NodeRef,
        gpu: GpuIndex,
    },
    Reboot(RebootEvent),
    Files(FileEvent),
    Link(LinkEvent),
    Engine {
        site: usize,
        event: EngineEvent,
    },
    /// A site gets another address.
    Move,
    /// A controller proposes its new address, unless that is already committed.
    ProposeAddress {
        site: usize,
    },
    /// A GPU fails.
    FailGpu,
    GpuSymptom {
        at: NodeRef,
        generation: u64,
        gpu: GpuIndex,
    },
    Repair {
        at: NodeRef,
        gpu: GpuIndex,
    },
    /// An agent starts.
    StartAgent(NodeRef),
    /// A round of leadership confirmation has completed.
    Confirmed {
        at: CtlRef,
        generation: u64,
        request: u64,
    },
    /// A leader resumes a delayed request.
    Wake {
        at: CtlRef,
        generation: u64,
        request: u64,
    },
    Poll {
        at: CtlRef,
        generation: u64,
        periodic: bool,
    },
    AskPeers {
        at: CtlRef,
        generation: u64,
    },
    /// A leader reports to one peer after a change.
    AskPeer {
        at: CtlRef,
        generation: u64,
        peer: SiteId,
    },
    Apply {
        at: CtlRef,
        generation: u64,
    },
    Commit {
        site: usize,
        term: u64,
    },
    Elect {
        site: usize,
    },
    /// A deposed leader learns that it is deposed.
    StepDown {
        at: CtlRef,
        generation: u64,
    },
    /// A crashed controller restarts.
    Return(CtlRef),
    Resume(MachineId),
    Fault(FaultKind),
    EndCut(u64),
    EndBurst,
    Client {
        site: usize,
    },
    Submit {
        site: usize,
    },
    Cancel {
        site: usize,
    },
    Operate {
        site: usize,
        operation: Operation,
    },
    /// A cancelled job must have stopped.
    CancelDue {
        site: usize,
        job: specs::id::JobId,
    },
    /// The next step of a scenario.
    Script(Step),
    /// Counts held GPUs, and lets operators raise budgets.
    Bill,
    /// Faults stop.
    Heal,
    /// Checks whether everything has recovered.
    Inspect,
}

#[derive(Debug, Clone)]
struct Scheduled {
    at: Time,
    order: u64,
    event: Event,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    /// Reversed, because `BinaryHeap` is a max-heap and the earliest event is needed first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.order).cmp(&(self.at, self.order))
    }
}

pub(crate) struct World {
    pub(crate) now: Time,
    heap: BinaryHeap<Scheduled>,
    scheduled: u64,
    pub(crate) knobs: Knobs,
    pub(crate) network: Network,
    pub(crate) links: NodeLinks,
    pub(crate) moves: Moves,
    pub(crate) reboots: Reboots,
    pub(crate) files: Files,
    pub(crate) data: DataWorld,
    pub(crate) clusters: Clusters,
    pub(crate) machines: Vec<Machine>,
    pub(crate) sites: Vec<Site>,
    pub(crate) oracle: Oracle,
    pub(crate) coverage: Coverage,
    pub(crate) violation: Option<Violation>,
    pub(crate) faults: u64,
    pub(crate) healing: bool,
    /// Leaders are overloaded from time to time.
    pub(crate) has_overloads: bool,
    pub(crate) done: bool,
    /// Draws the behaviour of processes and machines. Each purpose has its own generator.
    pub(crate) rng: Rng,
    pub(crate) rng_log: Rng,
    pub(crate) rng_faults: Rng,
    pub(crate) rng_work: Rng,
    /// Draws accounts and quotas.
    pub(crate) rng_queue: Rng,
    pub(crate) rng_needs: Rng,
    /// Draws CPU and memory requests.
    pub(crate) rng_beside: Rng,
    /// Draws the proof requirements of jobs.
    pub(crate) rng_demands: Rng,
    pub(crate) rng_health: Rng,
    pub(crate) rng_burn_ins: Rng,
    pub(crate) rng_shown: Rng,
    pub(crate) rng_retire: Rng,
    /// Draws competing enrolments and the kind of token.
    pub(crate) rng_enrolment: Rng,
    /// Removed nodes enrol again with multi-node tokens.
    pub(crate) shares_tokens: bool,
    pub(crate) rng_limits: Rng,
    pub(crate) rng_restarts: Rng,
    pub(crate) rng_drivers: Rng,
    pub(crate) rng_workflows: Rng,
    pub(crate) rng_resume: Rng,
    pub(crate) rng_isolation: Rng,
    pub(crate) rng_cpu_jobs: Rng,
    pub(crate) rng_images: Rng,
    pub(crate) rng_recalls: Rng,
    pub(crate) rng_fences: Rng,
    /// Draws site costs.
    pub(crate) rng_costs: Rng,
    /// Draws reservations.
    pub(crate) rng_reservations: Rng,
    /// Draws the eviction deadlines of drained nodes.
    pub(crate) rng_evictions: Rng,
    /// Draws which sites have version `ENDINGS`.
    pub(crate) rng_endings: Rng,
    pub(crate) hash: u64,
    pub(crate) trace: Option<Vec<String>>,
    /// The scenario. None if the seed decides everything.
    pub(crate) script: Option<Script>,
}

impl World {
    pub(crate) fn new(seed: u64, with_trace: bool) -> Self {
        Self {
            now: Time(0),
            heap: BinaryHeap::new(),
            scheduled: 0,
            knobs: Knobs::draw(seed),
            network: Network::new(seed),
            links: NodeLinks::default(),
            moves: Moves::new(seed),
            reboots: Reboots::new(seed),
            files: Files::new(seed),
            data: DataWorld::new(seed),
            clusters: Clusters::new(seed),
            machines: Vec::new(),
            sites: Vec::new(),
            oracle: Oracle::default(),
            coverage: Coverage::default(),
            violation: None,
            faults: 0,
            healing: false,
            has_overloads: false,
            done: false,
            rng: Rng::of(seed, "machines"),
            rng_log: Rng::of(seed, "log"),
            rng_faults: Rng::of(seed, "faults"),
            rng_work: Rng::of(seed, "work"),
            rng_queue: Rng::of(seed, "queue"),
            rng_needs: Rng::of(seed, "what jobs ask for"),
            rng_beside: Rng::of(seed, "what jobs ask for beside GPUs"),
            rng_demands: Rng::of(seed, "what jobs demand"),
            rng_health: Rng::of(seed, "health"),
            rng_burn_ins: Rng::of(seed, "burn-ins"),
            rng_shown: Rng::of(seed, "what hosts show"),
            rng_retire: Rng::of(seed, "retire"),
            rng_enrolment: Rng::of(seed, "who enrols with what"),
            shares_tokens: false,
            rng_limits: Rng::of(seed, "time limits"),
            rng_restarts: Rng::of(seed, "restarts"),
            rng_drivers: Rng::of(seed, "gangs with drivers"),
            rng_workflows: Rng::of(seed, "dependencies of jobs"),
            rng_resume: Rng::of(seed, "jobs that resume"),
            rng_isolation: Rng::of(seed, "settings for isolation"),
            rng_cpu_jobs: Rng::of(seed, "jobs without GPUs"),
            rng_images: Rng::of(seed, "container images"),
            rng_recalls: Rng::of(seed, "recalls and peerings"),
            rng_fences: Rng::of(seed, "machines that are switched off"),
            rng_costs: Rng::of(seed, "what sites cost"),
            rng_reservations: Rng::of(seed, "what is reserved"),
            rng_evictions: Rng::of(seed, "when nodes have to be left"),
            rng_endings: Rng::of(seed, "who has the newest version"),
            hash: 0xcbf2_9ce4_8422_2325,
            trace: with_trace.then(Vec::new),
            script: None,
        }
    }

    /// Pops the next event and advances the time to it.
    pub(crate) fn take_next(&mut self) -> Option<Event> {
        let next = self.heap.pop()?;
        self.now = next.at;
        Some(next.event)
    }

    pub(crate) fn schedule(&mut self, at: Time, event: Event) {
        self.scheduled += 1;
        let at = at.max(self.now);
        self.heap.push(Scheduled { at, order: self.scheduled, event });
    }

    pub(crate) fn schedule_in(&mut self, millis: u64, event: Event) {
        self.schedule(self.now.after(Millis(millis)), event);
    }

    /// Mixes a number into the hash of the run.
    pub(crate) fn mix(&mut self, value: u64) {
        self.hash = (self.hash ^ value).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(29);
    }

    pub(crate) fn mix_bytes(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.mix(u64::from_le_bytes(word));
        }
    }

    /// Writes a line of the trace, if there is one.
    pub(crate) fn note(&mut self, line: impl FnOnce(&Self) -> String) {
        if self.trace.is_some() {
            let line = format!("{}  {}", self.now, line(self));
            self.trace.get_or_insert_default().push(line);
        }
    }

    pub(crate) fn mark(&mut self, mark: Mark) {
        self.coverage.mark(mark);
    }

    /// Records a violation. Only the first one is reported.
    pub(crate) fn violate(&mut self, property: &'static str, detail: String) {
        self.note(|_| format!("VIOLATION {property}: {detail}"));
        let at_millis = self.now.0;
        self.violation.get_or_insert(Violation { property, detail, at_millis });
    }

    pub(crate) fn violate_all(&mut self, found: Vec<(&'static str, String)>) {
        for (property, detail) in found {
            self.violate(property, detail);
        }
    }

    pub(crate) fn clock(&self, machine: MachineId) -> Instant {
        self.machines[machine.0].clock.read(self.now)
    }

    pub(crate) fn wall(&self, machine: MachineId) -> Timestamp {
        self.machines[machine.0].clock.wall(self.now)
    }

    pub(crate) fn machine_of(&self, at: CtlRef) -> MachineId {
        self.sites[at.site].controllers[at.ctl].machine
    }

    pub(crate) fn is_suspended(&self, machine: MachineId) -> bool {
        self.machines[machine.0].suspended_until.is_some_and(|until| until > self.now)
    }

    pub(crate) fn site_index(&self, name: &SiteId) -> Option<usize> {
        self.sites.iter().position(|site| site.name == *name)
    }

    /// Puts bytes on the network.
    pub(crate) fn send(&mut self, packet: &Packet) {
        for delay in self.network.delays(packet.from, packet.to) {
            self.schedule_in(delay.0, Event::Arrive(packet.clone()));
        }
    }

    /// For a request that its sender never repeats. QUIC delivers it at most once.
    pub(crate) fn send_once(&mut self, packet: Packet) {
        if let Some(delay) = self.network.delays(packet.from, packet.to).first() {
            self.schedule_in(delay.0, Event::Arrive(packet));
        }
    }

    pub(crate) fn node(&self, at: NodeRef) -> &Node {
        &self.sites[at.site].nodes[at.node]
    }

    pub(crate) fn node_mut(&mut self, at: NodeRef) -> &mut Node {
        &mut self.sites[at.site].nodes[at.node]
    }
}
