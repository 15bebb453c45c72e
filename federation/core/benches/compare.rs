//! The cost for a leader to compare the GPUs of a large site: after a failover, when all agents
//! report their burn-in results, and then for each further result.
//!
//! `cargo bench -p federation-core --bench compare`
#![allow(clippy::print_stdout, reason = "a benchmark prints")]
#![allow(clippy::unwrap_used, reason = "a benchmark stops at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "a benchmark reads the real clock")]

use std::sync::Arc;
use std::time;

use federation_core::{
    AcceptNode, Command, FoundSite, IssueToken, Leader, RegisterNode, State, TokenKind, apply,
};
use specs::codec::{Blob, OrDefault};
use specs::gpu::measure::{ComparisonGroup, Digests, MEMORY, cycles_of};
use specs::gpu::{
    BurnInEnd, BurnInResult, BurnInTier, GpuHealth, GpuInfo, GpuReport, GpuState, InventorySource,
};
use specs::id::{GpuIndex, Incarnation, NodeId, Revision, TokenId};
use specs::site::{SiteSpec, Terms};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::{Inventory, NodeReport};

const NODES: u64 = 13_750;
const GPUS: u16 = 8;
/// The number of measurements of an admission burn-in.
const NUMBERS: u64 = 32;
/// The leader's poll interval, in milliseconds.
const POLL_MILLIS: u64 = 200;
const AT: Timestamp = Timestamp(1_700_000_000_000);

struct Site {
    state: State,
    leader: Leader,
    now: Instant,
}

fn node_id(n: u64) -> NodeId {
    format!("dgx-{n:05}").parse().unwrap()
}

fn inventory() -> Inventory {
    let info = |index| GpuInfo {
        index: GpuIndex(index),
        class: "b200".parse().unwrap(),
        uuid: String::new(),
        memory_mib: 183_359,
    };
    Inventory {
        source: InventorySource::Nvml,
        gpus: (0..GPUS).map(info).collect(),
        address: String::new(),
        version: "0.1.0".into(),
        facts: OrDefault::default(),
    }
}

/// Numbers that differ by up to half a per cent.
fn numbers(seed: u64) -> impl Iterator<Item = (String, u64)> {
    let mut x = seed;
    let cycles = (1..NUMBERS).map(|nth| (cycles_of(&format!("unit_{nth}")), nth * 1_000_000));
    cycles.chain([(MEMORY.to_owned(), 4_300_000_000_000)]).map(move |(name, value)| {
        x = x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (name, value + value * ((x >> 33) % 1_000) / 200_000)
    })
}

/// As many digests as an admission burn-in produces.
fn digests() -> Digests {
    let by_kernel = (0..20).map(|nth| (format!("unit_{nth}"), nth << 40)).collect();
    Digests { recipe: 1, by_kernel }
}

fn result(number: u64, seed: u64) -> BurnInResult {
    BurnInResult {
        number: Revision(number),
        tier: BurnInTier::T2,
        end: BurnInEnd::Passed,
        why: String::new(),
        ended_at: AT,
        took: Millis(1),
        numbers: numbers(seed).collect(),
        make: Some(ComparisonGroup { product: "NVIDIA B200".into(), ..ComparisonGroup::default() }),
        capped: false,
        digests: Some(digests()),
    }
}

fn report(n: u64, number: u64) -> NodeReport {
    let health = |index: u16| GpuReport {
        health: GpuHealth::new(GpuIndex(index), GpuState::Healthy, ""),
        proof: None,
        due: None,
        last: Some(result(number, n * 64 + u64::from(index) + number).into()),
        passed: None,
        earlier: None,
    };
    NodeReport {
        health: (0..GPUS).map(health).collect(),
        ..NodeReport::sample(node_id(n), inventory())
    }
}

impl Site {
    fn new() -> Self {
        let spec = SiteSpec {
            site: "giga".parse().unwrap(),
            country: "DE".parse().unwrap(),
            terms: Terms { suspect_node_after: Millis(86_400_000), ..Terms::default() },
            lend: vec![],
            trust: None,
            isolation: None,
            is_country_stated: false,
        };
        let leader = Leader::new(Instant(0), 1);
        let mut site = Self { state: State::default(), leader, now: Instant(0) };
        let found = FoundSite { spec: Arc::new(spec), address: "giga:1".into() };
        site.apply(Command::FoundSite(found));
        for n in 0..NODES {
            let token = TokenId(n.into());
            let node = node_id(n);
            let bound = String::new();
            let digest = Blob(vec![7; 32]);
            let kind = TokenKind::Enrol;
            let key = digest.clone();
            let expires_at = AT;
            site.apply(Command::IssueToken(IssueToken { token, kind, key, bound, expires_at }));
            let accept =
                AcceptNode { token, node: node.clone(), digest, at: AT, before: Incarnation(0) };
            site.apply(Command::AcceptNode(accept));
            let incarnation = Incarnation(1);
            let inventory = inventory();
            let register = RegisterNode { node, incarnation, inventory, at: AT };
            site.apply(Command::RegisterNode(register));
        }
        site
    }

    fn apply(&mut self, command: Command) {
        apply(&mut self.state, &command);
    }

    fn report(&mut self, report: &NodeReport) -> time::Duration {
        let begun = time::Instant::now();
        self.leader.handle_node_report(self.now, AT, &self.state, report).unwrap();
        begun.elapsed()
    }

    fn poll(&mut self) -> time::Duration {
        self.now = self.now.after(Millis(POLL_MILLIS));
        let begun = time::Instant::now();
        self.leader.poll_commands(self.now, AT, &self.state);
        begun.elapsed()
    }
}

fn main() {
    let mut site = Site::new();
    site.poll();
    let quiet = (0..20).map(|_| site.poll()).max().unwrap();
    println!("{} GPUs; a look without results: at most {quiet:?}", NODES * u64::from(GPUS));

    let mut reporting = time::Duration::ZERO;
    for n in 0..NODES {
        let report = report(n, 1);
        reporting += site.report(&report);
    }
    println!("all tell: {:?} for each node's report", reporting / u32::try_from(NODES).unwrap());
    let mut looks = 0_u32;
    let mut spent = time::Duration::ZERO;
    let mut most = time::Duration::ZERO;
    while site.leader.compared().all < usize::try_from(NODES * u64::from(GPUS)).unwrap() {
        let look = site.poll();
        looks += 1;
        spent += look;
        most = most.max(look);
    }
    let seconds = u64::from(looks) * POLL_MILLIS / 1_000;
    println!(
        "all compared after {looks} looks ({seconds} s): mean {:?}, most {most:?}",
        spent / looks
    );

    let mut most = time::Duration::ZERO;
    for n in 0..100 {
        let report = report(n * 131, 2);
        site.report(&report);
        most = most.max(site.poll());
    }
    println!("a look after a node's eight results: at most {most:?}");
}
