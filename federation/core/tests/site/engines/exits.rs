//! How attempts on temporary nodes end, and what they are billed.

use specs::id::{JobId, NodeRequestId};
use specs::unit::{Millis, Timestamp};
use specs::usage::RecordStatus;
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptReport, Cause, Ending, NodeReport, Outcome};
use specs::wire::client::JobState;
use specs::wire::engine::AllocationPhase::{Ended, Running};
use specs::wire::engine::{
    ALLOCATION_ATTRIBUTE, AllocationEnd, AllocationReport, EngineReport, MACHINE_ATTRIBUTE,
};

use super::{exchange, new_site, site_with_engine};
use crate::common::{Site, ended, gang};

const STEP: Millis = Millis(5_000);

/// Job 1 runs on the machine `m1`. Each of its nodes has the allocation that is named after its rank.
fn busy_site(nodes: u32) -> Site {
    let mut site = site_with_engine("berlin");
    site.raise_to(ClusterVersion::SHARED_ENGINES);
    site.submit(1, gang(nodes, 1));
    site.poll();
    for rank in 0..nodes {
        site.enrol_temporary(1, rank, 1);
        agent_reports(&mut site, rank, Vec::new());
    }
    site.poll();
    site.start(1);
    site
}

fn agent_reports(site: &mut Site, rank: u32, attempts: Vec<AttemptReport>) {
    let mut report = site.next_report(&format!("hpc-1-{rank}"), 1, 1, attempts);
    let attributes = &mut report.inventory.facts.0.attributes;
    attributes.insert(ALLOCATION_ATTRIBUTE.into(), rank.to_string());
    attributes.insert(MACHINE_ATTRIBUTE.into(), "m1".into());
    site.deliver(&NodeReport { isolation: Some(<_>::default()), ..report });
}

fn cluster_ends(site: &mut Site, id: &str, machine: &str, outcome: Outcome) {
    let ends = vec![AllocationEnd { id: id.into(), outcome, vacated: vec![machine.into()] }];
    let allocations = vec![AllocationReport {
        ends,
        ..AllocationReport::new(NodeRequestId(1), Ended, String::new())
    }];
    let description = site.state.engines.values().next().unwrap().description.clone().unwrap();
    let engine = Some(Box::new(EngineReport { description, allocations, advice: Vec::new() }));
    let report = NodeReport { engine, ..site.next_report("hpc", 1, 0, vec![]) };
    site.deliver(&report);
    site.advance(STEP);
    site.poll();
}

fn evicted() -> Outcome {
    Outcome::of(Ending::Lost, "").by(Cause::Evicted)
}

fn first_cause(site: &Site) -> Option<Cause> {
    site.state.jobs.get(&JobId(1))?.attempts.first()?.outcome.as_ref()?.cause()
}

#[test]
fn only_its_own_allocation_and_machine_prove_the_end_of_a_part() {
    let mut site = busy_site(1);
    cluster_ends(&mut site, "duplicate", "m1", evicted());
    cluster_ends(&mut site, "0", "m2", evicted());
    assert_eq!(site.holding([1]), [1]);
    cluster_ends(&mut site, "0", "m1", evicted());
    assert_eq!(first_cause(&site), Some(Cause::Evicted));
}

#[test]
fn a_gang_that_is_evicted_for_the_limit_of_one_node_has_exited() {
    let mut site = busy_site(2);
    for rank in 0..2 {
        agent_reports(&mut site, rank, vec![ended(1, evicted())]);
    }
    cluster_ends(&mut site, "1", "m1", Outcome::exited(137, 9).by(Cause::DiskLimit));
    assert_eq!(first_cause(&site), Some(Cause::DiskLimit));
    assert_eq!(site.state_of(1), JobState::Finished);
}

#[test]
fn an_eviction_waits_only_briefly_for_its_reason() {
    let mut site = busy_site(1);
    agent_reports(&mut site, 0, vec![ended(1, evicted())]);
    for expected in [None, None, Some(Cause::Evicted)] {
        site.advance(STEP);
        site.poll();
        assert_eq!(first_cause(&site), expected);
    }
}

/// The agent denies that the attempt has started, and keeps its allocation for ten minutes.
fn overstay(host: &mut Site) {
    let denial = ended(1, Outcome::of(Ending::Refused, "").by(Cause::Image));
    agent_reports(host, 0, vec![AttemptReport { started_at: Timestamp(0), ..denial }]);
    assert!(host.state.leases.is_empty());
    host.advance(Millis(600_000));
    host.engine_reports(&[(1, Running)]);
}

fn release(host: &mut Site) {
    host.advance(STEP);
    host.engine_reports(&[(1, Ended)]);
    host.poll();
}

fn assert_billed_for_ten_minutes(site: &Site, status: RecordStatus) {
    let records: Vec<_> =
        site.usage.iter().map(|it| (it.record.gpu_micros / 1_000_000, it.status)).collect();
    assert_eq!(records, [(600, status)]);
    let for_fair_share = site.state.recent.values().next().unwrap().spent[0].gpu_millis;
    assert!((590_000..=601_000).contains(&for_fair_share), "{for_fair_share}");
}

#[test]
fn an_allocation_is_billed_until_its_end_whatever_its_agent_reports() {
    let mut site = busy_site(1);
    overstay(&mut site);
    release(&mut site);
    assert_billed_for_ten_minutes(&site, RecordStatus::Unsigned);
}

#[test]
fn a_home_countersigns_the_time_after_its_loan() {
    let mut home = new_site("berlin");
    let mut host = site_with_engine("giga");
    home.raise_to(ClusterVersion::SHARED_ENGINES);
    host.raise_to(ClusterVersion::SHARED_ENGINES);
    home.join("giga");
    host.join("berlin");
    home.submit(1, gang(1, 1));
    exchange(&mut home, &mut host);
    host.enrol_temporary(1, 0, 1);
    agent_reports(&mut host, 0, Vec::new());
    exchange(&mut home, &mut host);
    overstay(&mut host);
    exchange(&mut home, &mut host);
    home.advance(Millis(600_000));
    release(&mut host);
    exchange(&mut home, &mut host);
    assert_billed_for_ten_minutes(&home, RecordStatus::Countersigned);
}
