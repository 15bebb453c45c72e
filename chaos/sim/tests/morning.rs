//! One morning of a whole site: power is short in one row, one user's program crashes wherever it runs, a GPU falls
//! off its bus, every node's driver is upgraded, every fabric manager restarts. One leader and the agents' own
//! decisions, no network. `NODES=1250 cargo test --release -p chaos-sim --test morning -- --nocapture` for 10,000 GPUs.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]
#![allow(clippy::print_stderr, reason = "a test says what it measured")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use federation_core::{
    AcceptNode, AdmitJobs, Command, FoundSite, IssueToken, Leader, PackedSpec, SetTrust,
    SetVersion, State, TokenKind, apply,
};
use gpu_agent_core::burn_in::counters::Counters;
use gpu_agent_core::health::{BurnIn, CounterHistory, Evidence, Health, PROOF_SPAN};
use gpu_agent_core::xid::{self, RecentEvents, Source};
use gpu_agent_core::{Action, Runner};
use specs::codec::{Blob, Message, OrDefault};
use specs::gpu::{GpuInfo, GpuState, HealthProof, InventorySource, SignedProof};
use specs::id::{GpuIndex, Incarnation, JobId, LeaseId, NodeId, TokenId};
use specs::job::{JobClass, JobSpec, OnPartition, PlacementSpec};
use specs::site::{SiteSpec, Terms, Trust};
use specs::unit::{GpuCount, Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Ending, Inventory, Outcome};

/// Nodes that each run has.
const NODES: u64 = 24;
const GPUS: u16 = 8;
const BEGAN: Timestamp = Timestamp(1_700_000_000_000);
/// Seconds between the questions of an agent, and between two readings of counters.
const ASK_EVERY: u64 = 5;
const READ_EVERY: u64 = 10;
const BURN_IN_SECONDS: u64 = 20;
/// How long the program that crashes runs.
const CRASH_SECONDS: u64 = 15;
/// How long a GPU that fell off its bus may stay in service.
const FOUND_SECONDS: u64 = 20;
const POWER_BRAKE: u64 = 0x80;
const LINK_EVENT: &str = "149, NETIR_BER_EVENT Nonfatal XC0 i0 Link 00 (0x00000013 0x00000001 0x0)";
const CRASH: &str = "31, pid=7, name=python3, Ch 00000008, intr 00000000. MMU Fault";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Driver {
    Ready,
    Upgraded,
    NotReady,
}

struct Process {
    gpus: Vec<GpuIndex>,
    submitter: String,
    crashes_at: Option<u64>,
}

struct Node {
    id: NodeId,
    runner: Runner,
    health: Health,
    counters: Vec<CounterHistory>,
    heard: RecentEvents,
    /// The second of the next reading.
    read_at: Vec<u64>,
    burning: Option<(BurnIn, u64)>,
    processes: BTreeMap<LeaseId, Process>,
    driver: Driver,
    throttle: u64,
    lost: Option<GpuIndex>,
    /// Attempts of the program that is sound, which ended for whatever reason.
    disturbed: Vec<String>,
}

fn instant(second: u64) -> Instant {
    Instant(second * 1_000)
}

fn wall(second: u64) -> Timestamp {
    Timestamp(BEGAN.0 + second * 1_000)
}

fn inventory(n: u64) -> Inventory {
    let info = |index| GpuInfo {
        index: GpuIndex(index),
        class: "b200".parse().unwrap(),
        uuid: format!("GPU-{n}-{index}"),
        memory_mib: 183_359,
    };
    Inventory {
        source: InventorySource::Nvml,
        gpus: (0..GPUS).map(info).collect(),
        address: format!("dgx-{n:04}"),
        version: "0.1.0".into(),
        facts: OrDefault::default(),
    }
}

impl Node {
    fn new(n: u64) -> Self {
        let id: NodeId = format!("dgx-{n:04}").parse().unwrap();
        let gpus = (0..GPUS).map(|gpu| (GpuIndex(gpu), None));
        Self {
            runner: Runner::new(id.clone(), Incarnation(1), inventory(n), Vec::new()),
            id,
            health: Health::new(Instant(0), gpus).staggered(n),
            counters: (0..GPUS).map(|_| CounterHistory::default()).collect(),
            heard: RecentEvents::default(),
            read_at: (0..GPUS).map(|gpu| (n + u64::from(gpu)) % READ_EVERY).collect(),
            burning: None,
            processes: BTreeMap::new(),
            driver: Driver::Ready,
            throttle: 0,
            lost: None,
            disturbed: Vec::new(),
        }
    }

    fn read(&mut self, second: u64) {
        for gpu in (0..GPUS).map(GpuIndex) {
            let nth = usize::from(gpu.0);
            if self.read_at[nth] > second {
                continue;
            }
            let counters = Counters { throttle: Some(self.throttle), ..Counters::default() };
            let told = match self.driver {
                _ if self.lost == Some(gpu) => vec![Evidence::Silent],
                Driver::Upgraded => vec![Evidence::Refused("it is of another version".into())],
                Driver::Ready | Driver::NotReady => {
                    self.counters[nth].handle_reading(&counters, Some(0))
                }
            };
            // One that did not come is asked for again at once, and so is what the driver says of the others.
            let is_silent = told == [Evidence::Silent];
            if is_silent {
                self.read_at.iter_mut().for_each(|at| *at = second.min(*at));
            }
            self.read_at[nth] = second + if is_silent { 1 } else { READ_EVERY };
            let at = instant(second).after(Millis(u64::from(!is_silent)));
            for it in told {
                self.health.handle_evidence(at, gpu, it);
            }
        }
    }

    fn event(&mut self, second: u64, gpu: GpuIndex, said: &str, submitter: String) {
        let line = format!("6,1,2,-;NVRM: Xid (PCI:0000:{:02x}:00): {said}", gpu.0);
        let event = xid::parse(&line).unwrap().event;
        if self.heard.handle_event(instant(second), gpu, event, Source::KernelLog) {
            let told = Evidence::Event { event, submitter };
            self.health.handle_evidence(instant(second), gpu, told);
        }
    }

    /// Programs that crash do, and burn-ins end.
    fn pass(&mut self, second: u64) {
        let is_due = |it: &Process| it.crashes_at.is_some_and(|at| at <= second);
        let crashed = self.processes.extract_if(.., |_, it| is_due(it)).collect::<Vec<_>>();
        for (lease, it) in crashed {
            it.gpus.iter().for_each(|gpu| self.event(second, *gpu, CRASH, it.submitter.clone()));
            self.runner.handle_ended(lease, Outcome::exited(1, 0), wall(second));
        }
        let Some((it, _)) = self.burning.take_if(|(_, ends)| *ends <= second) else { return };
        let told = match self.driver {
            _ if self.lost == Some(it.gpu) => Evidence::Fault("it does not answer".into()),
            Driver::Ready => Evidence::Passed {
                tier: it.tier,
                proof: self.proof(second, &it),
                warning: "".into(),
            },
            Driver::Upgraded | Driver::NotReady => {
                let why = format!("the driver: {:?}", self.driver);
                Evidence::Hindered { why, stops_jobs: true }
            }
        };
        self.health.handle_evidence(instant(second), it.gpu, told);
    }

    fn proof(&self, second: u64, it: &BurnIn) -> SignedProof {
        let proof = HealthProof {
            site: "berlin".parse().unwrap(),
            node: self.id.clone(),
            index: it.gpu,
            uuid: String::new(),
            product: String::new(),
            tier: it.tier,
            kernels: Blob::default(),
            passed_at: wall(second),
            valid_for: PROOF_SPAN,
            agent: String::new(),
            baseline: String::new(),
        };
        let body = Blob(proof.encode());
        let signature = Blob::default();
        SignedProof { body, signature, certificate: Blob::default() }
    }

    fn tend(&mut self, second: u64) {
        let now = instant(second);
        let busy: BTreeSet<GpuIndex> =
            self.processes.values().flat_map(|it| it.gpus.iter().copied()).collect();
        let runner = &self.runner;
        let withheld = runner.withheld();
        let released = runner.released();
        self.health.handle_wishes(runner.is_asked_for_proofs(), withheld, released, busy);
        self.health.handle_timeout(now);
        self.health.handle_permits(now, wall(second), runner.permits(now));
        if let Some(gpu) = self.health.poll_interrupt() {
            self.health.handle_interrupted(now, gpu);
            self.burning = None;
        }
        if self.burning.is_none() {
            let next = self.health.poll_burn_in(now);
            self.burning = next.map(|it| (it, second + BURN_IN_SECONDS));
        }
        self.runner.set_health(self.health.reports());
    }

    fn act(&mut self, second: u64) {
        while let Some(action) = self.runner.poll_action() {
            match action {
                Action::Start { lease, launch, .. } => {
                    let crashes = launch.spec.name() == "crashes";
                    let crashes_at = crashes.then_some(second + CRASH_SECONDS);
                    let gpus = launch.gpus;
                    let submitter = launch.submitter;
                    self.processes.insert(lease, Process { gpus, submitter, crashes_at });
                    self.runner.handle_started(lease, wall(second));
                }
                Action::Stop { lease } | Action::Kill { lease } => {
                    let Some(it) = self.processes.remove(&lease) else { continue };
                    if it.crashes_at.is_none()
                        && self.lost.is_none_or(|gpu| !it.gpus.contains(&gpu))
                    {
                        self.disturbed.push(format!("{} at {second} s: {:?}", self.id, it.gpus));
                    }
                    let stopped = Outcome::of(Ending::Stopped, "it was stopped");
                    self.runner.handle_ended(lease, stopped, wall(second));
                }
                Action::Extend { .. }
                | Action::Limit { .. }
                | Action::Forget { .. }
                | Action::Reboot => {}
            }
        }
    }
}

struct Site {
    state: State,
    leader: Leader,
    nodes: Vec<Node>,
    second: u64,
}

impl Site {
    fn new(nodes: u64) -> Self {
        let spec = SiteSpec {
            site: "berlin".parse().unwrap(),
            country: "DE".parse().unwrap(),
            terms: Terms {
                node_lease: Millis(300_000),
                suspect_node_after: Millis(3 * ASK_EVERY * 1_000),
                ..Terms::default()
            },
            lend: vec![],
            trust: None,
        };
        let mut site = Self {
            state: State::default(),
            leader: Leader::new(Instant(0), 1),
            nodes: (0..nodes).map(Node::new).collect(),
            second: 0,
        };
        site.apply(&Command::FoundSite(FoundSite { spec: Arc::new(spec), address: "b:1".into() }));
        while site.state.version < ClusterVersion::ENDINGS {
            let version = site.state.version.next();
            site.apply(&Command::SetVersion(SetVersion { version }));
        }
        site.apply(&Command::SetTrust(SetTrust { trust: Trust::Proven }));
        for n in 0..nodes {
            let token = TokenId(n.into());
            let node = site.nodes[usize::try_from(n).unwrap()].id.clone();
            let key = Blob(vec![7; 32]);
            let bound = String::new();
            let expires_at = Timestamp(u64::MAX);
            let kind = TokenKind::Enrol;
            let open = IssueToken { token, kind, key: key.clone(), bound, expires_at };
            site.apply(&Command::IssueToken(open));
            site.apply(&Command::AcceptNode(AcceptNode {
                token,
                node,
                digest: key,
                at: BEGAN,
                before: Incarnation(0),
            }));
        }
        site
    }

    fn apply(&mut self, command: &Command) {
        apply(&mut self.state, command);
    }

    fn submit(&mut self, name: &str, jobs: u32) {
        let spec = JobSpec {
            class: JobClass::Training,
            gpus_per_node: GpuCount(1),
            array: jobs,
            command: vec!["python3".into()],
            env: BTreeMap::new(),
            grace: Millis(10_000),
            retries: 1_000,
            on_partition: OnPartition::Restart,
            placement: PlacementSpec { sites: vec![], residency: vec![], spill: false },
            time_limit: Millis(0),
            labels: BTreeMap::new(),
            needs: OrDefault::default(),
            ..JobSpec::named(&name.parse().unwrap())
        };
        let first = u128::from(self.second) << 64;
        self.apply(&Command::AdmitJobs(AdmitJobs {
            request: name.parse().unwrap(),
            jobs: (0..jobs).map(|nth| JobId(first + u128::from(nth))).collect(),
            spec: PackedSpec::from(&spec),
            submitter: format!("{name}@berlin"),
            at: wall(self.second),
        }));
    }

    fn pass_second(&mut self) {
        self.second += 1;
        let second = self.second;
        let now = instant(self.second);
        let at = wall(self.second);
        for nth in 0..self.nodes.len() {
            let node = &mut self.nodes[nth];
            node.read(second);
            node.pass(second);
            if !(second + nth as u64).is_multiple_of(ASK_EVERY) {
                continue;
            }
            node.tend(second);
            node.runner.handle_timeout(now);
            let report = node.runner.ask(now);
            let commands = self.leader.handle_node_report(now, at, &self.state, &report).unwrap();
            commands.iter().for_each(|it| self.apply(it));
            let node = &mut self.nodes[nth];
            if let Some(orders) = self.leader.node_orders(now, &self.state, &report) {
                node.runner.handle_orders(now, at, orders);
            }
            node.act(second);
        }
        let (commands, _) = self.leader.poll_commands(now, at, &self.state);
        commands.iter().for_each(|it| self.apply(it));
    }

    fn pass_seconds(&mut self, seconds: u64) {
        (0..seconds).for_each(|_| self.pass_second());
    }

    /// Programs that are sound, and run.
    fn running(&self) -> usize {
        let all = self.nodes.iter().flat_map(|node| node.processes.values());
        all.filter(|it| it.crashes_at.is_none()).count()
    }

    /// GPUs in a state, as their agents have it.
    fn those(&self, is_so: impl Fn(GpuState) -> bool) -> Vec<(usize, GpuIndex)> {
        let reports = |(nth, node): (usize, &Node)| {
            let those = node.health.reports().into_iter().filter(|it| is_so(it.health.state));
            those.map(|it| (nth, it.health.index)).collect::<Vec<_>>()
        };
        self.nodes.iter().enumerate().flat_map(reports).collect()
    }

    fn out(&self) -> Vec<(usize, GpuIndex)> {
        self.those(|it| matches!(it, GpuState::Quarantined | GpuState::Resetting | GpuState::Rma))
    }

    /// Those that neither are healthy nor run anything.
    fn idle(&self) -> Vec<(usize, GpuIndex)> {
        let runs = |(nth, gpu): &(usize, GpuIndex)| {
            self.nodes[*nth].processes.values().any(|it| it.gpus.contains(gpu))
        };
        self.those(|it| it != GpuState::Healthy).into_iter().filter(|it| !runs(it)).collect()
    }

    /// How many seconds it took until all GPUs but these are in service.
    fn await_service(&mut self, but: &[(usize, GpuIndex)]) -> u64 {
        let begun = self.second;
        while self.idle() != but {
            assert!(self.second < begun + 3_600, "{:?}", self.idle());
            self.pass_second();
        }
        self.second - begun
    }
}

#[test]
fn of_a_morning_of_trouble_only_the_gpu_that_is_lost_is_taken_out_of_service() {
    let nodes = std::env::var("NODES").ok().map_or(NODES, |it| it.parse().expect("a number"));
    let gpus = u32::try_from(nodes).unwrap() * u32::from(GPUS);
    let mut site = Site::new(nodes);
    eprintln!("{gpus} GPUs are burnt in after {} s", site.await_service(&[]));
    site.submit("sound", gpus * 6 / 10);
    site.submit("crashes", gpus / 10);
    site.pass_seconds(60);
    let running = usize::try_from(gpus * 6 / 10).unwrap();
    assert_eq!(site.running(), running);

    let row = site.nodes.len().div_ceil(30);
    site.nodes[..row].iter_mut().for_each(|node| node.throttle = POWER_BRAKE);
    site.pass_seconds(120);

    // One that runs something that is sound.
    let is_sound = |it: &&Process| it.crashes_at.is_none();
    let sick = site.nodes.iter().rposition(|node| node.processes.values().any(|it| is_sound(&it)));
    let sick = sick.unwrap();
    let gpu = site.nodes[sick].processes.values().find(is_sound).unwrap().gpus[0];
    site.nodes[sick].lost = Some(gpu);
    let lost_at = site.second;
    while site.out() != [(sick, gpu)] {
        assert!(site.second < lost_at + FOUND_SECONDS, "{:?}", site.out());
        site.pass_second();
    }
    eprintln!("the lost GPU is found after {} s", site.second - lost_at);

    for driver in [Driver::Upgraded, Driver::NotReady] {
        site.nodes.iter_mut().for_each(|node| node.driver = driver);
        for _ in 0..3 {
            for node in &mut site.nodes {
                let second = site.second;
                (0..GPUS)
                    .for_each(|gpu| node.event(second, GpuIndex(gpu), LINK_EVENT, String::new()));
            }
            site.pass_seconds(60);
        }
        assert_eq!(site.out(), [(sick, gpu)]);
        site.nodes.iter_mut().for_each(|node| node.driver = Driver::Ready);
        site.pass_seconds(30);
    }
    site.nodes.iter_mut().for_each(|node| node.throttle = 0);
    eprintln!("all others are in service again after {} s", site.await_service(&[(sick, gpu)]));
    assert_eq!(site.out(), [(sick, gpu)]);
    let disturbed: Vec<&String> = site.nodes.iter().flat_map(|node| &node.disturbed).collect();
    assert!(disturbed.is_empty(), "{disturbed:?}");
    assert_eq!(site.running(), running, "the lost GPU's job runs elsewhere");
}
