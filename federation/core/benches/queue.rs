//! The cost of a plan by the number of waiting jobs and accounts: on a full site, where no job
//! fits, and on a site with room, where a plan places as many jobs as it may.
//!
//! `cargo bench -p federation-core --bench queue`
#![allow(clippy::print_stdout, reason = "a benchmark prints")]
#![allow(clippy::unwrap_used, reason = "a benchmark stops at the first surprise")]
#![allow(clippy::disallowed_methods, reason = "a benchmark reads the real clock")]

use std::hint::black_box;
use std::sync::Arc;
use std::time::Duration;

use federation_core::{
    AcceptNode, AdmitJobs, Command, FoundSite, IssueToken, Leader, PackedSpec, RegisterNode, Reply,
    SetQuota, SetVersion, Standby, State, TokenKind, apply,
};
use specs::codec::{Blob, OrDefault};
use specs::gpu::{GpuInfo, InventorySource};
use specs::id::{GpuIndex, Incarnation, JobId, TokenId};
use specs::job::JobSpec;
use specs::quota::Limit;
use specs::site::{SiteSpec, Terms};
use specs::unit::{GpuCount, Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::Inventory;

const AT: Timestamp = Timestamp(1_700_000_000_000);
const PLANS: u32 = 20;

fn spec(account: &str, gpus: u32) -> JobSpec {
    JobSpec {
        gpus_per_node: GpuCount(gpus),
        gpu_classes: vec!["b200".parse().unwrap()],
        grace: Millis(1_000),
        retries: 3,
        account: Some(account.parse().unwrap()),
        ..JobSpec::sample()
    }
}

fn done(state: &mut State, command: Command) {
    let (reply, _) = apply(state, &command);
    assert!(!matches!(reply, Reply::NoOp(_) | Reply::Refused(_)), "{reply:?}");
}

fn add_node(state: &mut State, n: u32) {
    let token = TokenId(n.into());
    let node = format!("dgx-{n:05}").parse().unwrap();
    let key = Blob(vec![7; 32]);
    let kind = TokenKind::Enrol;
    let bound = String::new();
    done(state, Command::IssueToken(IssueToken { token, kind, key, bound, expires_at: AT }));
    let digest = Blob(vec![7; 32]);
    let accept = AcceptNode { token, node, digest, at: AT, before: Incarnation(0) };
    let node = accept.node.clone();
    done(state, Command::AcceptNode(accept));
    let info = |index| GpuInfo {
        index: GpuIndex(index),
        class: "b200".parse().unwrap(),
        uuid: String::new(),
        memory_mib: 183_359,
    };
    let inventory = Inventory {
        source: InventorySource::Nvml,
        gpus: (0..8).map(info).collect(),
        address: "10.0.0.1".into(),
        version: "0.1.0".into(),
        facts: OrDefault::default(),
    };
    done(
        state,
        Command::RegisterNode(RegisterNode {
            node,
            incarnation: Incarnation(1),
            inventory,
            at: AT,
        }),
    );
}

fn site(nodes: u32, jobs: u32, accounts: u32, quotas: bool, gpus: u32) -> State {
    let mut state = State::default();
    let site = "berlin".parse().unwrap();
    let country = "DE".parse().unwrap();
    let spec_of = SiteSpec {
        site,
        country,
        terms: Terms::default(),
        lend: vec![],
        trust: None,
        isolation: None,
        is_country_stated: false,
    };
    let found = FoundSite { spec: Arc::new(spec_of), address: "berlin:1".into() };
    done(&mut state, Command::FoundSite(found));
    done(&mut state, Command::SetVersion(SetVersion { version: ClusterVersion::QUEUEING }));
    for n in 0..nodes {
        add_node(&mut state, n);
    }
    // Without a quota, an account is named after its submitter.
    for n in 0..accounts {
        let limit = Limit { class: None, guaranteed: GpuCount(2), max: Some(GpuCount(100_000)) };
        let account = format!("a{n:04}").parse().unwrap();
        if quotas {
            done(
                &mut state,
                Command::SetQuota(SetQuota { account, limit: Some(limit), weight: 1 }),
            );
        }
    }
    for n in 0..jobs {
        let submitter = format!("a{:04}", n % accounts);
        let it = AdmitJobs {
            request: format!("request-{n}").parse().unwrap(),
            jobs: vec![JobId(u128::from(n))],
            spec: PackedSpec::from(&spec(&submitter, gpus)),
            submitter,
            at: AT,
        };
        done(&mut state, Command::AdmitJobs(it));
    }
    state
}

/// The cost of a new leader's first plan.
struct FirstPlan {
    placed: usize,
    total: Duration,
    longest_poll: Duration,
}

/// Returns the best times of several runs, because other work on the machine disturbs some.
fn first_plan(state: &State, standby: &Standby) -> FirstPlan {
    let mut best = FirstPlan { placed: 0, total: Duration::MAX, longest_poll: Duration::MAX };
    for _ in 0..PLANS {
        let mut leader = Leader::new(Instant(1_000), 1).prepared(standby.clone());
        let mut total = Duration::ZERO;
        let mut longest_poll = Duration::ZERO;
        let commands = loop {
            let start = std::time::Instant::now();
            let commands = black_box(leader.poll_commands(Instant(1_001), AT, state)).0;
            let spent = start.elapsed();
            total += spent;
            longest_poll = longest_poll.max(spent);
            if !leader.is_behind() {
                break commands;
            }
        };
        best.total = best.total.min(total);
        best.longest_poll = best.longest_poll.min(longest_poll);
        best.placed = commands.iter().map(assignments).sum();
    }
    best
}

fn assignments(command: &Command) -> usize {
    if let Command::CommitPlan(plan) = command { plan.assignments.len() } else { 0 }
}

fn main() {
    for (what, nodes, gpus) in [("full", 1, 16), ("room", 1_250, 1)] {
        for quotas in [false, true] {
            for (jobs, accounts) in
                [(5_000, 1), (100_000, 1), (5_000, 100), (100_000, 100), (100_000, 1_000)]
            {
                let state = site(nodes, jobs, accounts, quotas, gpus);
                let mut standby = Standby::default();
                let unprepared = first_plan(&state, &standby);
                (0..jobs / 8_192 + 1).for_each(|_| standby.follow(&state));
                let FirstPlan { placed, total, .. } = first_plan(&state, &standby);
                assert_eq!(placed > 0, what == "room", "{what}: {placed} jobs are placed");
                let micros = total.as_micros();
                let longest = unprepared.longest_poll.as_micros();
                let unprepared = unprepared.total.as_micros();
                println!(
                    "site={what} queued={jobs} accounts={accounts} quotas={quotas} \
                     placed={placed} plan_us={micros} unprepared_us={unprepared} look_us={longest}"
                );
            }
        }
    }
}
