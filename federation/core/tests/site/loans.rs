//! The lifecycle of a job at a peer.

use super::*;

#[test]
fn a_job_that_does_not_fit_spills_and_its_result_comes_home() {
    let (mut berlin, mut giga) = two_sites();
    berlin.submit(1, gang(1, 8));
    berlin.submit(2, gang(2, 8));
    exchange(&mut berlin, &mut giga);
    assert_eq!(giga.state.guests.len(), 1);
    let orders = giga.heartbeat("g1", 1, 8, vec![]);
    assert_eq!(orders.leases[0].validity.kind, ValidityKind::Until);
    giga.heartbeat("g1", 1, 8, vec![ended(1, Outcome::exited(0, 0))]);
    giga.heartbeat("g22", 1, 8, vec![ended(1, Outcome::exited(0, 0))]);
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.state_of(2), JobState::Finished);
    assert!(giga.state.guests.is_empty(), "the host forgets what its home has");
    berlin.heartbeat("n1", 1, 8, vec![ended(1, Outcome::exited(0, 0))]);
    for _ in 0..8 {
        berlin.advance(Millis(5_000));
        exchange(&mut berlin, &mut giga);
    }
    assert!(giga.state.grants.is_empty(), "an idle grant goes back");
}

#[test]
fn a_new_leader_of_the_host_extends_no_loan_before_the_home_answered() {
    let (mut berlin, mut giga) = two_sites();
    berlin.submit(1, gang(2, 8));
    exchange(&mut berlin, &mut giga);
    giga.leader = Leader::new(giga.instant(), 2);
    let orders = giga.heartbeat("g1", 1, 8, vec![]);
    assert_eq!(orders.leases[0].validity.kind, ValidityKind::AsBefore);
    giga.report_to(&mut berlin);
    let orders = giga.heartbeat("g1", 1, 8, vec![]);
    assert_eq!(orders.leases[0].validity.kind, ValidityKind::Until);
}

#[test]
fn a_late_result_of_a_lost_loan_is_kept_and_the_newer_attempt_is_stopped() {
    let (mut berlin, mut giga) = two_sites();
    berlin.submit(1, gang(2, 8));
    exchange(&mut berlin, &mut giga);
    giga.heartbeat("g1", 1, 8, vec![ended(1, Outcome::exited(0, 0))]);
    giga.heartbeat("g22", 1, 8, vec![ended(1, Outcome::exited(0, 0))]);
    // The home receives no report for longer than a loan term, and places the job again.
    berlin.start_agent("n333", 8);
    for _ in 0..4 {
        berlin.advance(Millis(100_000));
        for node in ["n1", "n333"] {
            berlin.heartbeat(node, 1, 8, vec![]);
            berlin.heartbeat(node, 1, 8, vec![]);
        }
        berlin.poll();
    }
    assert_eq!(berlin.state.jobs.get(&JobId(1)).unwrap().epoch, Epoch(2));
    giga.report_to(&mut berlin);
    assert_eq!(berlin.state_of(1), JobState::Stopping);
    for node in ["n1", "n333"] {
        berlin.heartbeat(node, 1, 8, vec![ended(1, Outcome::of(Ending::Stopped, ""))]);
    }
    assert_eq!(berlin.state_of(1), JobState::Finished);
}

#[test]
fn late_orders_of_a_home_change_nothing() {
    let (mut berlin, mut giga) = two_sites();
    berlin.submit(1, gang(2, 8));
    berlin.poll();
    giga.report_to(&mut berlin);
    giga.poll();
    giga.report_to(&mut berlin);
    berlin.poll();
    let home = berlin.state.own().unwrap().clone();
    let report = giga.leader.ask_peer(giga.instant(), &giga.state, &home).unwrap();
    let late = berlin.leader.peer_orders(&berlin.state, &report).unwrap();
    berlin.apply(Command::CancelJob(CancelJob { job: JobId(1), at: AT }));
    giga.report_to(&mut berlin);
    for command in giga.leader.handle_peer_orders(giga.instant(), AT, &giga.state, &late) {
        giga.apply(command);
    }
    assert!(giga.state.leases.is_empty(), "a loan that was cancelled is not admitted");
}

#[test]
fn a_host_counts_a_loan_from_its_report_and_not_from_the_answer() {
    let (mut berlin, mut giga) = two_sites();
    berlin.submit(1, gang(2, 8));
    exchange(&mut berlin, &mut giga);
    let home = berlin.state.own().unwrap().clone();
    let report = giga.leader.ask_peer(giga.instant(), &giga.state, &home).unwrap();
    let at_report = giga.heartbeat("g1", 1, 8, vec![]).leases[0].validity.remaining;
    let orders = berlin.leader.peer_orders(&berlin.state, &report).unwrap();
    let delay = Millis(2_000);
    giga.advance(delay);
    assert_eq!(giga.leader.handle_peer_orders(giga.instant(), AT, &giga.state, &orders), []);
    let remaining = giga.heartbeat("g1", 1, 8, vec![]).leases[0].validity.remaining;
    assert!(at_report > delay && remaining < Millis(at_report.0 - delay.0 / 2), "{remaining}");
}

#[test]
fn a_home_does_not_renew_a_loan_that_it_has_given_up() {
    let (mut berlin, mut giga) = two_sites();
    berlin.submit(1, gang(2, 8));
    exchange(&mut berlin, &mut giga);
    giga.start_guest(1);
    giga.report_to(&mut berlin);
    for _ in 0..4 {
        berlin.advance(Millis(100_000));
        berlin.heartbeat("n1", 1, 8, vec![]);
        berlin.poll();
    }
    assert_eq!(berlin.state_of(1), JobState::Queued);
    // The next report acknowledges this answer, which ends the suspicion.
    giga.report_to(&mut berlin);
    let home = berlin.state.own().unwrap().clone();
    let report = giga.leader.ask_peer(giga.instant(), &giga.state, &home).unwrap();
    assert_eq!(report.guests[0].outcome, None);
    berlin.receive(&report);
    let orders = berlin.leader.peer_orders(&berlin.state, &report).unwrap();
    assert!(!orders.hold);
    assert!(orders.loans.iter().all(|loan| loan.epoch != Epoch(1)), "{:?}", orders.loans);
}
