//! Compares a choice over several polls with a choice in one poll, and with a sort of all nodes.
#![allow(clippy::unwrap_used, reason = "tests")]

use alloc::string::String;

use federation_state::apply::apply;
use federation_state::command::{AdmitJobs, Command, FoundSite};
use federation_state::state::retry::RetryState;
use federation_state::state::{Gpu, Lease, Node, RecordedProof};
use proptest::prelude::*;
use specs::gpu::{BurnInTier, GpuInfo, ProofNeed};
use specs::id::{Epoch, GpuIndex, Incarnation, LeaseId, Revision, SiteId};
use specs::site::{SiteSpec, Terms};
use specs::unit::GpuCount;

use super::*;
use crate::leader::queue::fair_share::FairShareInputs;
use specs::id::NodeId;
use specs::job::JobSpec;
use specs::job::packed::PackedSpec;

const AT: Timestamp = Timestamp(1_000_000);
const GPUS: u16 = 2;

fn spec(nodes: u32, time_limit: Millis) -> JobSpec {
    JobSpec { nodes, gpus_per_node: GpuCount(GPUS.into()), time_limit, ..JobSpec::sample() }
}

fn node(n: usize) -> NodeId {
    alloc::format!("n{n:03}").parse().unwrap()
}

fn gpu(index: u16, lease: Option<LeaseId>) -> Gpu {
    Gpu {
        info: GpuInfo {
            index: GpuIndex(index),
            class: "b200".parse().unwrap(),
            uuid: String::new(),
            memory_mib: 0,
        },
        lease,
        grant: None,
        shares: Vec::new(),
        condition: None,
        withheld: None,
        released: false,
        burn_in_request: None,
        permit: None,
        carries: false,
        proven: None,
    }
}

/// A site with one node per entry of `ends`, whose lease, if any, ends after that many seconds. One
/// job waits for `wanted` nodes.
fn site(ends: &[Option<u16>], wanted: u32) -> State {
    site_for(spec(wanted, Millis(0)), ends)
}

fn site_for(waiting: JobSpec, ends: &[Option<u16>]) -> State {
    let mut state = State::default();
    let own: SiteId = "berlin".parse().unwrap();
    let country = "DE".parse().unwrap();
    let terms = Terms::default();
    let site = SiteSpec {
        site: own.clone(),
        country,
        terms,
        lend: Vec::new(),
        trust: None,
        isolation: None,
        is_country_stated: false,
    };
    apply(&mut state, &Command::FoundSite(FoundSite { spec: site.into(), address: "a:1".into() }));
    let request = "request-1".parse().unwrap();
    let submitter = "ada".into();
    let jobs = alloc::vec![JobId(1)];
    let spec_of = PackedSpec::from(&waiting);
    let admit = AdmitJobs { request, jobs, spec: spec_of, submitter, at: AT };
    apply(&mut state, &Command::AdmitJobs(admit));
    for (n, end) in ends.iter().enumerate() {
        let lease = end.map(|seconds| {
            let id = LeaseId(n as u64 + 1);
            let spec = PackedSpec::from(&spec(1, Millis(u64::from(seconds) * 1_000))).into();
            let lease = Lease {
                id,
                home: own.clone(),
                job: JobId(0),
                epoch: Epoch(1),
                spec,
                array_index: 0,
                parts: Vec::new(),
                stop: None,
                verdict: None,
                events: None,
                first_port: 0,
                imex_channel: None,
                pool_uid: 0,
                network: None,
                network_account: None,
                hosts: Vec::new(),
                credential: None,
                secrets: Vec::new(),
                image: None,
                terms: None,
                files: None,
            };
            state.agreed.leases.insert(id, lease);
            id
        });
        let gpus = (0..GPUS).map(|index| gpu(index, lease)).collect();
        state
            .agreed
            .nodes
            .insert(node(n), Node { incarnation: Incarnation(1), gpus, ..Node::awaited(node(n)) });
    }
    state
}

/// The claim of the waiting job after a choice, given its earlier one.
fn choose(state: &State, at: Timestamp, before: Option<&Claim>, budget: usize) -> Option<Claim> {
    let mut jobs = PendingJobs::default();
    let job = state.jobs.get(&JobId(1)).unwrap();
    jobs.visit(state, &FairShareInputs::default(), job);
    let inputs = BackfillInputs { state, capacity: &Capacity::default(), jobs: &jobs };
    let mut claims = Claims::default();
    claims.replace(ClaimKind::Backfill, before.cloned());
    let priority = job.spec.priority();
    let candidates = [JobId(7), job.id].map(|job| Candidate { job, priority, is_overdue: false });
    let mut choice =
        NodeChoice { at, candidates: candidates.into(), scan: None, chosen: Vec::new() };
    loop {
        let mut left = budget;
        if choice.resume(inputs, &claims, &mut left).is_ready() {
            return choice.chosen.pop();
        }
    }
}

fn chosen(state: &State, budget: usize) -> Option<Claim> {
    choose(state, AT, None, budget)
}

fn may_start(claim: &Claim, at: Timestamp, state: &State) -> bool {
    let lasting = Claim { ends_at: None, ..claim.clone() };
    choose(state, at, Some(&lasting), usize::MAX).is_some()
}

#[test]
fn nodes_stay_held_while_the_job_could_start_on_them() {
    let need = ProofNeed { tier: BurnInTier::T3, age_max: Millis(60_000) };
    let mut wanted = spec(2, Millis(0));
    wanted.needs.0.proof = Some(need);
    let mut state = site_for(wanted, &[None, None, None]);
    let passed_at = AT;
    let proven = RecordedProof { tier: BurnInTier::T3, passed_at, at: AT, number: Revision(1) };
    for node in [node(0), node(2)] {
        let gpus = &mut state.agreed.nodes.get_mut(&node).unwrap().gpus;
        gpus.iter_mut().for_each(|gpu| gpu.proven = Some(proven.clone()));
    }
    let hold = chosen(&state, usize::MAX).unwrap();
    assert_eq!(hold.nodes, [node(0), node(2)]);
    assert!(may_start(&hold, AT, &state));
    assert!(!may_start(&hold, Timestamp(AT.0 + 60_001), &state), "the proofs are too old");
    let gpu = &mut state.agreed.nodes.get_mut(&node(2)).unwrap().gpus[1];
    gpu.proven = Some(RecordedProof { tier: BurnInTier::T2, ..proven });
    assert!(!may_start(&hold, AT, &state), "a shorter burn-in followed");
}

#[test]
fn a_job_that_backs_off_holds_no_nodes() {
    let mut state = site(&[None, None], 1);
    assert!(chosen(&state, usize::MAX).is_some());
    let tries = RetryState { not_before: Timestamp(AT.0 + 1), ..RetryState::default() };
    state.agreed.jobs.get_mut(&JobId(1)).unwrap().tries = Some(tries.into());
    assert!(chosen(&state, usize::MAX).is_none());
}

proptest! {
    #[test]
    fn a_choice_over_many_polls_equals_a_choice_in_one(
        ends in prop::collection::vec(prop::option::of(1..2_000u16), 0..40),
        wanted in 1..6u32,
        budget in 1..12usize,
    ) {
        let state = site(&ends, wanted);
        let mut all: Vec<(u64, NodeId)> = ends
            .iter()
            .enumerate()
            .map(|(n, end)| (AT.0 + u64::from(end.unwrap_or(0)) * 1_000, node(n)))
            .collect();
        all.sort();
        all.truncate(wanted as usize);
        let expected = (all.len() == wanted as usize).then(|| {
            let starts_at = all.last().map(|(time, _)| Timestamp(*time));
            let mut nodes: Vec<NodeId> = all.into_iter().map(|(_, id)| id).collect();
            nodes.sort();
            (nodes, starts_at)
        });
        for budget in [budget, usize::MAX] {
            let found = chosen(&state, budget).map(|hold| (hold.nodes, hold.ends_at));
            prop_assert_eq!(&found, &expected);
        }
    }
}
