//! The events that a leader derives for its job metrics.

use federation_core::{JobEvent, JobProgress};

use specs::wire::agent::Cause;

use super::*;

fn later(millis: u64) -> Timestamp {
    Timestamp(AT.0 + millis)
}

#[test]
fn each_job_event_is_reported_once() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 4);
    let mut progress = JobProgress::new(&site.state);
    site.submit(1, gang(1, 4));
    assert_eq!(progress.follow(&site.state, later(10)), []);
    site.poll();
    let placed = JobEvent::Placed { class: Some("b200".parse().unwrap()), after: Millis(20) };
    assert_eq!(progress.follow(&site.state, later(20)), [placed]);
    site.heartbeat("n1", 1, 4, vec![running(1)]);
    let host = site.state.own().unwrap().clone();
    let started = JobEvent::Started { host, after: Millis(30) };
    assert_eq!(progress.follow(&site.state, later(30)), [started]);
    // The job is lost with its agent and placed again, which is not a first placement.
    site.heartbeat("n1", 2, 4, vec![]);
    site.poll();
    site.heartbeat("n1", 2, 4, vec![running(2)]);
    assert_eq!(site.state_of(1), JobState::Running);
    assert_eq!(progress.follow(&site.state, later(40)), []);
    site.heartbeat("n1", 2, 4, vec![ended(2, Outcome::exited(0, 0))]);
    let end = JobEvent::Ended { state: JobState::Finished, succeeded: true };
    assert_eq!(progress.follow(&site.state, later(50)), [end]);
    assert_eq!(progress.follow(&site.state, later(60)), []);
}

#[test]
fn all_events_between_two_calls_are_reported() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 4);
    let mut progress = JobProgress::new(&site.state);
    site.submit(1, gang(1, 4));
    site.poll();
    site.heartbeat("n1", 1, 4, vec![running(1)]);
    site.heartbeat("n1", 1, 4, vec![ended(1, Outcome::exited(3, 0))]);
    let events = progress.follow(&site.state, later(5));
    let [
        JobEvent::Placed { class, .. },
        JobEvent::Started { .. },
        JobEvent::Ended { succeeded, .. },
        JobEvent::Failed { cause: Cause::Exit },
    ] = &events[..]
    else {
        panic!("{events:?}")
    };
    assert_eq!((class.as_ref().unwrap().as_str(), *succeeded), ("b200", false));
}

#[test]
fn a_lent_job_is_handed_over_when_it_runs_there() {
    let (mut berlin, mut giga) = two_sites();
    let mut progress = JobProgress::new(&berlin.state);
    berlin.submit(1, gang(2, 8));
    exchange(&mut berlin, &mut giga);
    let placed = progress.follow(&berlin.state, later(10));
    assert!(matches!(placed[..], [JobEvent::Placed { .. }]), "{placed:?}");
    giga.heartbeat("g1", 1, 8, vec![running(1)]);
    giga.heartbeat("g22", 1, 8, vec![running(1)]);
    exchange(&mut berlin, &mut giga);
    let peer = giga.state.own().unwrap().clone();
    let expected = [
        JobEvent::Started { host: peer.clone(), after: Millis(70) },
        JobEvent::HandedOver { peer, after: Millis(60) },
    ];
    assert_eq!(progress.follow(&berlin.state, later(70)), expected);
}
