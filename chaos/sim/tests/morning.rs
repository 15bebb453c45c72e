//! One morning at a site: a row is power-throttled, one user's program crashes wherever it runs, a
//! GPU falls off its bus, every driver is upgraded, and every fabric manager restarts. The test
//! runs one leader and the agents' cores, without a network. For 10,000 GPUs:
//! `NODES=1250 cargo test --release -p chaos-sim --test integration morning -- --nocapture`.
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
use specs::job::{JobSpec, PlacementSpec};
use specs::site::{SiteSpec, Terms, Trust};
use specs::unit::{Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Ending, Inventory, Outcome};

/// The default number of nodes.
const NODES: u64 = 24;
const GPUS: u16 = 8;
const BEGAN: Timestamp = Timestamp(1_700_000_000_000);
/// Seconds between an agent's reports, and between two readings of counters.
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
    /// Attempts of the healthy program that were stopped although their GPUs were not lost.
    disturbed: Vec<String>,
}

fn instant(second: u64) -> Instant {
    Instant(second * 1_000)
}

fn wall(second: u64) -> Timestamp {
    Timestamp(BEGAN.0 + second * 1_000)
}

fn inventory(n: u64) -> Inventory {
    let gpus = (0..GPUS).map(|index| GpuInfo {
        index: GpuIndex(index),
        class: "b200".parse().unwrap(),
        uuid: format!("GPU-{n}-{index}"),
        memory_mib: 183_359,
    });
    Inventory {
        source: InventorySource::Nvml,
        gpus: gpus.collect(),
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
            let evidence = match self.driver {
                _ if self.lost == Some(gpu) => vec![Evidence::Silent],
                Driver::Upgraded => vec![Evidence::Refused("it is of another version".into())],
                Driver::Ready | Driver::NotReady => {
                    self.counters[nth].handle_reading(&counters, Some(0))
                }
            };
            // After a missing reading, that GPU and all others of the node are read again at once.
            let is_silent = evidence == [Evidence::Silent];
            if is_silent {
                self.read_at.iter_mut().for_each(|at| *at = second.min(*at));
            }
            self.read_at[nth] = second + if is_silent { 1 } else { READ_EVERY };
            let at = instant(second).after(Millis(u64::from(!is_silent)));
            for it in evidence {
                self.health.handle_evidence(at, gpu, it);
            }
        }
    }

    fn event(&mut self, second: u64, gpu: GpuIndex, message: &str, submitter: String) {
        let line = format!("6,1,2,-;NVRM: Xid (PCI:0000:{:02x}:00): {message}", gpu.0);
        let event = xid::parse(&line).unwrap().event;
        if self.heard.handle_event(instant(second), gpu, event, Source::KernelLog) {
            let evidence = Evidence::Event { event, submitter };
            self.health.handle_evidence(instant(second), gpu, evidence);
        }
    }

    /// Ends the crashing programs and the burn-in that are due.
    fn pass(&mut self, second: u64) {
        let crashed =
            self.processes.extract_if(.., |_, it| it.crashes_at.is_some_and(|at| at <= second));
        let crashed: Vec<_> = crashed.collect();
        for (lease, it) in crashed {
            it.gpus.iter().for_each(|gpu| self.event(second, *gpu, CRASH, it.submitter.clone()));
            self.runner.handle_ended(lease, Outcome::exited(1, 0), wall(second));
        }
        let Some((it, _)) = self.burning.take_if(|(_, ends)| *ends <= second) else { return };
        let evidence = match self.driver {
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
        self.health.handle_evidence(instant(second), it.gpu, evidence);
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
        SignedProof { body, signature, certificate: Blob::default().into() }
    }

    fn tend(&mut self, second: u64) {
        let now = instant(second);
        let busy: BTreeSet<GpuIndex> =
            self.processes.values().flat_map(|it| it.gpus.iter().copied()).collect();
        let runner = &self.runner;
        let withheld = runner.withheld();
        let released = runner.released();
        self.health.handle_orders(runner.is_asked_for_proofs(), withheld, released, busy);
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
                | Action::Signal { .. }
                | Action::Forget { .. }
                | Action::Image { .. }
                | Action::StartTasks { .. }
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
            isolation: None,
            is_country_stated: false,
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
            array: jobs,
            command: vec!["python3".into()],
            grace: Millis(10_000),
            retries: 1_000,
            placement: PlacementSpec { sites: vec![], residency: vec![], spill: false },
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

    /// The number of running healthy programs.
    fn running(&self) -> usize {
        let all = self.nodes.iter().flat_map(|node| node.processes.values());
        all.filter(|it| it.crashes_at.is_none()).count()
    }

    /// The GPUs whose state, according to their agents, matches the predicate.
    fn gpus_in(&self, matches: impl Fn(GpuState) -> bool) -> Vec<(usize, GpuIndex)> {
        let mut gpus = Vec::new();
        for (nth, node) in self.nodes.iter().enumerate() {
            let reports = node.health.reports().into_iter().filter(|it| matches(it.health.state));
            gpus.extend(reports.map(|it| (nth, it.health.index)));
        }
        gpus
    }

    fn out(&self) -> Vec<(usize, GpuIndex)> {
        self.gpus_in(|it| matches!(it, GpuState::Quarantined | GpuState::Resetting | GpuState::Rma))
    }

    /// The GPUs that are not healthy and run nothing.
    fn idle(&self) -> Vec<(usize, GpuIndex)> {
        let mut gpus = self.gpus_in(|it| it != GpuState::Healthy);
        gpus.retain(|(nth, gpu)| {
            !self.nodes[*nth].processes.values().any(|it| it.gpus.contains(gpu))
        });
        gpus
    }

    /// Runs until all GPUs except `but` are in service, and returns the elapsed seconds.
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
fn only_the_lost_gpu_leaves_service_during_site_wide_trouble() {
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

    // Lose a GPU that runs the healthy program.
    let mut nodes = site.nodes.iter().enumerate().rev();
    let found = nodes.find_map(|(nth, node)| {
        Some((nth, node.processes.values().find(|it| it.crashes_at.is_none())?.gpus[0]))
    });
    let (sick, gpu) = found.unwrap();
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
