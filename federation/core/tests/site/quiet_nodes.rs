//! Long report intervals, and the packets that show that a quiet agent runs.

use federation_core::SetSite;
use specs::id::HeartbeatSeq;
use specs::site::TermsChange;
use specs::wire::agent::NodeOrders;

use super::*;

const INTERVAL: Millis = Millis(10_000);
const SECOND: Millis = Millis(1_000);
const FIRST_MACHINE: u64 = 7;

fn node() -> NodeId {
    "n1".parse().unwrap()
}

fn elect(site: &mut Site, term: u64) {
    site.leader = Leader::new(site.instant(), term).with_report_interval(INTERVAL);
}

/// A site whose leader is past its first reports, and whose one node runs a job quietly.
fn quiet_site() -> Site {
    let mut site = new_site("berlin");
    let terms = TermsChange { node_lease: Some(Millis(300_000)), ..TermsChange::default() };
    site.apply(Command::SetSite(SetSite { terms, lend: None }));
    elect(&mut site, 1);
    site.advance(INTERVAL.times(2));
    site.enrol("n1");
    report(&mut site, Vec::new());
    site.submit(1, gang(1, 1));
    site.poll();
    assert!(report(&mut site, Vec::new()).report_after < INTERVAL, "it has a job to start");
    assert_eq!(report_running(&mut site).report_after, INTERVAL);
    site
}

fn report(site: &mut Site, attempts: Vec<AttemptReport>) -> NodeOrders {
    site.advance(Millis(1));
    let report = NodeReport { machine: FIRST_MACHINE, ..site.next_report("n1", 1, 2, attempts) };
    let mut orders = site.deliver(&report);
    site.leader.lengthen_report_interval(site.instant(), &report, &mut orders);
    orders
}

fn running_attempts(site: &Site) -> Vec<AttemptReport> {
    site.state.leases.keys().map(|lease| running(lease.0)).collect()
}

fn report_running(site: &mut Site) -> NodeOrders {
    let attempts = running_attempts(site);
    report(site, attempts)
}

fn is_suspected(site: &Site) -> bool {
    site.state.nodes.get(&node()).unwrap().suspicion.is_some()
}

fn pass_second(site: &mut Site, has_packet: bool) {
    site.advance(SECOND);
    if has_packet {
        site.leader.handle_node_packet(site.instant(), &node());
    }
    site.poll();
}

fn seconds_until_suspected(site: &mut Site, has_packets: bool) -> Option<u64> {
    (1..100).find(|_| {
        pass_second(site, has_packets);
        is_suspected(site)
    })
}

/// The answer to a clone of the node's machine.
fn take_over(site: &mut Site) -> Result<(), FaultCode> {
    let report = NodeReport { machine: FIRST_MACHINE + 1, ..site.next_report("n1", 2, 2, vec![]) };
    let handled = site.leader.handle_node_report(site.instant(), AT, &site.state, &report);
    handled.map(drop).map_err(|fault| fault.code)
}

#[test]
fn quiet_node_without_packets_is_suspected_as_soon_as_any_other() {
    assert_eq!(seconds_until_suspected(&mut quiet_site(), false), Some(5));
}

#[test]
fn overloaded_leader_suspects_a_silent_node_after_a_lease() {
    let mut site = quiet_site();
    let seconds = (1..400).find(|_| {
        site.leader.handle_overload(site.instant());
        pass_second(&mut site, false);
        is_suspected(&site)
    });
    assert_eq!(seconds, Some(300));
}

#[test]
fn silent_node_is_suspected_soon_after_an_overload() {
    let mut site = quiet_site();
    site.advance(INTERVAL);
    site.leader.handle_overload(site.instant());
    assert_eq!(seconds_until_suspected(&mut site, false), Some(5));
}

#[test]
fn many_silent_nodes_are_suspected_over_several_checks() {
    let mut site = quiet_site();
    for number in 2..=600 {
        site.add_node(&format!("n{number}"), "b200", 1);
    }
    site.advance(INTERVAL);
    for expected in [512, 600] {
        pass_second(&mut site, false);
        let suspected = site.state.nodes.values().filter(|node| node.suspicion.is_some());
        assert_eq!(suspected.count(), expected);
    }
}

#[test]
fn while_many_agents_start_only_a_silent_node_with_jobs_is_suspected() {
    let mut site = quiet_site();
    for name in (2..=40).map(|number| format!("n{number}")) {
        site.enrol(&name);
        let first = site.next_report(&name, 1, 2, Vec::new());
        site.deliver(&first);
    }
    let mut suspected = Vec::new();
    for _ in 0..20 {
        pass_second(&mut site, false);
        suspected.push(site.state.nodes.values().filter(|node| node.suspicion.is_some()).count());
    }
    assert_eq!([suspected[3], suspected[4], suspected[18], suspected[19]], [0, 1, 1, 40]);
}

#[test]
fn packets_count_only_for_three_intervals() {
    assert_eq!(seconds_until_suspected(&mut quiet_site(), true), Some(35));
}

#[test]
fn packets_count_after_a_report_with_work_in_progress() {
    let mut site = quiet_site();
    site.submit(2, gang(1, 1));
    let attempts = running_attempts(&site);
    site.poll();
    site.leader.handle_node_wakeup(site.instant(), &node());
    assert!(report(&mut site, attempts).report_after < INTERVAL);
    assert_eq!(seconds_until_suspected(&mut site, true), Some(35));
}

#[test]
fn packets_do_not_count_once_the_node_has_orders_to_fetch() {
    let mut site = quiet_site();
    pass_second(&mut site, true);
    site.leader.handle_node_wakeup(site.instant(), &node());
    assert_eq!(seconds_until_suspected(&mut site, true), Some(5));
}

#[test]
fn packets_clear_no_suspicion() {
    let mut site = quiet_site();
    seconds_until_suspected(&mut site, false);
    pass_second(&mut site, true);
    assert!(is_suspected(&site));
}

#[test]
fn node_that_reports_at_each_interval_is_never_suspected() {
    let mut site = quiet_site();
    for second in 1..60 {
        pass_second(&mut site, second % 10 % 3 == 0);
        if second % 10 == 0 {
            assert_eq!(report_running(&mut site).report_after, INTERVAL);
        }
        assert!(!is_suspected(&site), "after {second} s");
    }
}

#[test]
fn node_that_receives_no_answers_gets_no_long_interval() {
    let mut site = quiet_site();
    let attempts = running_attempts(&site);
    let next = site.next_report("n1", 1, 2, attempts);
    let deaf = NodeReport { answered: HeartbeatSeq(0), ..next };
    let mut orders = site.deliver(&deaf);
    assert!(!site.leader.lengthen_report_interval(site.instant(), &deaf, &mut orders));
}

#[test]
fn second_machine_does_not_take_over_a_quiet_node() {
    let mut site = quiet_site();
    (0..8).for_each(|_| pass_second(&mut site, true));
    assert_eq!(take_over(&mut site), Err(FaultCode::Busy));
    (0..5).for_each(|_| pass_second(&mut site, false));
    assert_eq!(take_over(&mut site), Ok(()));
}

#[test]
fn new_leader_waits_for_the_reports_that_the_last_one_has_scheduled() {
    let mut site = quiet_site();
    elect(&mut site, 2);
    (0..14).for_each(|_| pass_second(&mut site, false));
    assert_eq!(take_over(&mut site), Err(FaultCode::Busy));
    assert_eq!(seconds_until_suspected(&mut site, false), Some(1));
}

#[test]
fn new_leader_waits_for_retries_after_the_last_arrival() {
    let mut site = quiet_site();
    elect(&mut site, 2);
    (0..14).for_each(|_| pass_second(&mut site, false));
    site.start_agent("n2", 1);
    assert_eq!(seconds_until_suspected(&mut site, false), Some(10));
}

#[test]
fn nodes_have_an_interval_to_report_once_the_leader_has_its_majority_again() {
    let mut site = quiet_site();
    for _ in 0..60 {
        site.leader.handle_lost_majority(site.instant(), &site.state);
        pass_second(&mut site, false);
    }
    assert_eq!(seconds_until_suspected(&mut site, false), Some(14));
}

#[test]
fn dials_are_postponed_while_nodes_arrive() {
    let mut site = quiet_site();
    assert!(report_running(&mut site).postpones_dials);
    site.advance(SECOND.times(2));
    assert!(!report_running(&mut site).postpones_dials);
}

#[test]
fn short_lease_shortens_only_the_interval_of_a_node_with_attempts() {
    let mut site = new_site("berlin");
    let terms = TermsChange { node_lease: Some(Millis(18_000)), ..TermsChange::default() };
    site.apply(Command::SetSite(SetSite { terms, lend: None }));
    (2..=1_000).for_each(|number| site.add_node(&format!("n{number}"), "b200", 0));
    site.enrol("n1");
    report(&mut site, Vec::new());
    pass_second(&mut site, true);
    assert_eq!(report(&mut site, Vec::new()).report_after, Millis(4_000));
    site.submit(1, gang(1, 1));
    site.poll();
    report(&mut site, Vec::new());
    assert_eq!(report_running(&mut site).report_after, Millis(3_000));
}
