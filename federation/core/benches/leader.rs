//! The cost of one poll of a leader, of which there are up to 50 a second: with no change, after
//! one job has ended on a full site with a long queue, and with the periodic check of nodes. Also
//! the cost of a report to a peer, and of placement in NVLink racks.
//!
//! `cargo bench -p federation-core --bench leader`
#![allow(clippy::print_stdout, reason = "a benchmark prints")]
#![allow(clippy::unwrap_used, reason = "a benchmark stops at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "a benchmark reads the real clock")]

use std::collections::BTreeSet;
use std::hint::black_box;
use std::sync::Arc;
use std::time;

use federation_core::{
    AcceptNode, AddPeer, AdmitJobs, Command, FoundSite, IssueToken, Leader, PackedSpec, PeerRecord,
    RecordParts, RegisterNode, Reply, State, TokenKind, apply,
};
use specs::codec::{Blob, OrDefault};
use specs::gpu::{GpuInfo, InventorySource};
use specs::id::{GpuIndex, Incarnation, JobId, NodeId, TokenId};
use specs::job::JobSpec;
use specs::site::{SiteSpec, Terms};
use specs::unit::{GpuCount, Instant, Millis, Timestamp};
use specs::wire::agent::{AttemptPhase, AttemptReport, Inventory, NodeFacts, Outcome};

/// Nodes, and jobs that wait.
const SIZES: [(u64, u64); 4] =
    [(1_250, 10_000), (1_250, 100_000), (12_500, 10_000), (12_500, 100_000)];
const GPUS: u16 = 8;
const AT: Timestamp = Timestamp(1_700_000_000_000);
const CYCLES: u64 = 200;
const TRAYS: u64 = 25_000;
const TRAYS_PER_RACK: u64 = 18;

fn node_id(n: u64) -> NodeId {
    format!("dgx-{n:05}").parse().unwrap()
}

/// Gangs of a few shapes, each with a distinct name and command.
fn spec(n: u64) -> JobSpec {
    JobSpec {
        nodes: [1, 1, 2, 4][usize::try_from(n % 4).unwrap()],
        tasks_per_node: 8,
        gpus_per_node: GpuCount(GPUS.into()),
        gpu_classes: vec!["b200".parse().unwrap()],
        command: vec!["python3".into(), "train.py".into(), format!("--seed={n}")],
        env: [("NCCL_DEBUG".to_owned(), "WARN".to_owned())].into(),
        workdir: "/data/train".into(),
        grace: Millis(10_000),
        retries: 10,
        ..JobSpec::named(&format!("train-{n}").parse().unwrap())
    }
}

struct Site {
    state: State,
    leader: Leader,
    now: Instant,
    jobs: u64,
}

impl Site {
    fn new() -> Self {
        let spec = SiteSpec {
            site: "giga".parse().unwrap(),
            country: "DE".parse().unwrap(),
            // The nodes of this benchmark never report.
            terms: Terms { suspect_node_after: Millis(86_400_000), ..Terms::default() },
            lend: vec![],
            trust: None,
            isolation: None,
            is_country_stated: false,
        };
        let leader = Leader::new(Instant(0), 1);
        let mut site = Self { state: State::default(), leader, now: Instant(0), jobs: 0 };
        let found = FoundSite { spec: Arc::new(spec), address: "giga:1".into() };
        site.apply(&Command::FoundSite(found));
        let peer = "berlin".parse().unwrap();
        let country = "DE".parse().unwrap();
        let ca = Blob(vec![1]);
        let addresses = vec!["berlin:1".into()];
        let peer = PeerRecord { site: peer, country, ca, addresses };
        site.apply(&Command::AddPeer(AddPeer { peer }));
        site
    }

    /// A site whose GPUs are all allocated, with `waiting` queued jobs.
    fn full(nodes: u64, waiting: u64) -> Self {
        let mut site = Self::new();
        (0..nodes).for_each(|n| site.enrol(n, GPUS, NodeFacts::default()));
        (0..nodes + waiting).for_each(|n| site.submit(&spec(n)));
        site.place_all();
        site
    }

    /// Returns the cost in microseconds.
    fn place_all(&mut self) -> f64 {
        let mut spent = 0.0;
        loop {
            let before = self.state.leases.len();
            spent += self.cycle();
            if self.state.leases.len() == before {
                return spent;
            }
        }
    }

    fn apply(&mut self, command: &Command) {
        let (reply, _) = apply(&mut self.state, command);
        assert!(!matches!(reply, Reply::NoOp(_) | Reply::Refused(_)), "{reply:?}");
    }

    fn enrol(&mut self, n: u64, gpus: u16, facts: NodeFacts) {
        let token = TokenId(n.into());
        let node = node_id(n);
        let info = |index| GpuInfo {
            index: GpuIndex(index),
            class: "b200".parse().unwrap(),
            uuid: String::new(),
            memory_mib: 183_359,
        };
        let inventory = Inventory {
            source: InventorySource::Nvml,
            gpus: (0..gpus).map(info).collect(),
            address: format!("dgx-{n:05}"),
            version: "0.1.0".into(),
            facts: OrDefault(facts),
        };
        let kind = TokenKind::Enrol;
        let bound = String::new();
        let digest = Blob(vec![7; 32]);
        let open = IssueToken { token, kind, key: digest.clone(), bound, expires_at: AT };
        self.apply(&Command::IssueToken(open));
        let accept =
            AcceptNode { token, node: node.clone(), digest, at: AT, before: Incarnation(0) };
        self.apply(&Command::AcceptNode(accept));
        self.apply(&Command::RegisterNode(RegisterNode {
            node,
            incarnation: Incarnation(1),
            inventory,
            at: AT,
        }));
    }

    fn submit(&mut self, spec: &JobSpec) {
        let n = self.jobs;
        self.jobs += 1;
        self.apply(&Command::AdmitJobs(AdmitJobs {
            request: format!("request-{n}").parse().unwrap(),
            jobs: vec![JobId(n.into())],
            spec: PackedSpec::from(spec),
            submitter: "ada@giga".into(),
            at: AT,
        }));
    }

    /// Ends the oldest lease.
    fn end_one(&mut self) {
        let lease = self.state.leases.values().next().unwrap().clone();
        for part in lease.parts {
            let report = AttemptReport {
                lease: lease.id,
                phase: AttemptPhase::Ended,
                outcome: Some(Outcome::exited(0, 0)),
                started_at: AT,
                ended_at: AT,
            };
            let node = part.node;
            let attempts = vec![report];
            self.apply(&Command::RecordParts(RecordParts {
                node,
                incarnation: Incarnation(1),
                attempts,
                at: AT,
                readings: Vec::new(),
            }));
        }
    }

    /// Ends one job and builds a report to a peer. Returns the report's cost in microseconds.
    fn report(&mut self) -> f64 {
        self.end_one();
        let home = "berlin".parse().unwrap();
        let start = time::Instant::now();
        black_box(self.leader.ask_peer(self.now, &self.state, &home).unwrap());
        start.elapsed().as_secs_f64() * 1e6
    }

    /// Polls once and applies the commands. Returns the poll's cost in microseconds.
    fn cycle(&mut self) -> f64 {
        let start = time::Instant::now();
        let (commands, alarms) = self.leader.poll_commands(self.now, AT, &self.state);
        let spent = start.elapsed();
        black_box(alarms);
        commands.iter().for_each(|command| self.apply(command));
        spent.as_secs_f64() * 1e6
    }
}

/// The median ignores the few polls that other work on the machine disturbs.
fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

/// Fills half of 100,000 GPUs with jobs of 1 to 4, and then places gangs of 16 trays.
fn racks(stride: u64) {
    let mut site = Site::new();
    for n in 0..TRAYS {
        let rack = n * stride % TRAYS / TRAYS_PER_RACK;
        site.enrol(n, 4, NodeFacts { domain: rack.to_string(), ..NodeFacts::default() });
    }
    for (n, gpus) in (0..TRAYS).zip([1, 1, 2, 4].into_iter().cycle()) {
        let gpus_per_node = GpuCount(gpus);
        site.submit(&JobSpec { nodes: 1, tasks_per_node: 1, gpus_per_node, ..spec(n) });
    }
    let small = site.place_all() / 1e3;
    let gang = JobSpec { nodes: 16, tasks_per_node: 4, gpus_per_node: GpuCount(4), ..spec(0) };
    let gangs = (0..CYCLES).map(|_| {
        site.submit(&gang);
        site.cycle()
    });
    let gang = median(gangs.collect());
    let in_one = site.state.leases.values().filter(|lease| {
        let nodes = lease.parts.iter().map(|part| site.state.nodes.get(&part.node).unwrap());
        let domains: BTreeSet<&str> = nodes.map(|node| node.facts.domain.as_str()).collect();
        lease.parts.len() > 1 && domains.len() == 1
    });
    println!(
        "trays={TRAYS} stride={stride} small_jobs_ms={small:.1} gang_us={gang:.1} \
         gangs_in_one_domain={}/{CYCLES}",
        in_one.count()
    );
}

fn main() {
    // The names of a rack's trays are consecutive, and then scattered over the site.
    racks(1);
    racks(7_919);
    for (nodes, waiting) in SIZES {
        let mut site = Site::full(nodes, waiting);
        let queued = site.state.jobs.len() - site.state.leases.len();
        site.cycle();
        let idle = median((0..CYCLES).map(|_| site.cycle()).collect());
        let news = (0..CYCLES).map(|_| {
            site.end_one();
            site.cycle()
        });
        let news = median(news.collect());
        let looks = (0..CYCLES).map(|_| {
            site.now = site.now.after(Millis(1_000));
            site.cycle()
        });
        let looks = median(looks.collect());
        let report = median((0..CYCLES).map(|_| site.report()).collect());
        println!(
            "nodes={nodes} queued={queued} nothing_new_us={idle:.1} one_end_us={news:.1} \
             watch_us={looks:.1} report_us={report:.1}"
        );
    }
}
