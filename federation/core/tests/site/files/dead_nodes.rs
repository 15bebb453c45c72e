//! A restart waits for the checkpoints of living nodes, and for nothing else.

use federation_core::{Command, Retention, SuspectNode};
use specs::id::{Incarnation, JobId};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::parts::PendingFiles;
use specs::wire::store::StoreReport;

use super::lab::{Loan, repairing_site, site_of_version, store_report, trainer};
use super::waits::{pending_for, report_from_node};
use crate::common::Site;

fn endings() -> [Outcome; 4] {
    [
        Outcome::of(Ending::Lost, ""),
        Outcome::exited(1, 0).by(Cause::Node),
        Outcome::of(Ending::Stopped, "").by(Cause::Gpu),
        Outcome::of(Ending::Stopped, "").by(Cause::Evicted),
    ]
}

/// Lets the seconds pass, and tells whether job 1 still waits for files.
pub(super) fn waits_after(site: &mut Site, seconds: u32) -> bool {
    for _ in 0..seconds {
        site.advance(Millis(1_000));
        site.report_store("s1", &store_report());
        site.poll();
    }
    site.state.file_waits.contains(&JobId(1))
}

/// The gang has ended, and `n1` has reported a checkpoint. `n2` never sends its end.
fn ended_gang(outcome: &Outcome) -> Site {
    let mut site = repairing_site();
    site.run(1, trainer(2));
    waits_after(&mut site, 20);
    site.end(1, Millis(1_000), outcome);
    report_from_node(&mut site, pending_for("berlin"));
    site
}

#[test]
fn a_gang_waits_for_the_checkpoint_of_a_survivor_but_not_for_its_outputs_or_a_dead_node() {
    for outcome in endings() {
        let mut site = ended_gang(&outcome);
        assert!(waits_after(&mut site, 30), "{outcome:?}");
        report_from_node(
            &mut site,
            PendingFiles { lacks_checkpoint: true, ..pending_for("berlin") },
        );
        assert!(!waits_after(&mut site, 3), "{outcome:?}");
    }
}

#[test]
fn a_report_that_was_overtaken_does_not_end_the_wait_for_a_checkpoint() {
    let mut site = ended_gang(&Outcome::of(Ending::Lost, ""));
    let earlier = site.next_report("n1", 1, 8, Vec::new());
    report_from_node(&mut site, pending_for("berlin"));
    site.leader.handle_node_report(site.instant(), site.wall(), &site.state, &earlier).unwrap();
    assert!(waits_after(&mut site, 30));
}

#[test]
fn a_node_that_dies_with_a_checkpoint_gets_the_time_of_an_agents_restart() {
    for outcome in endings() {
        let mut site = ended_gang(&outcome);
        let node = "n1".parse().unwrap();
        site.apply(Command::SuspectNode(SuspectNode {
            node,
            incarnation: Incarnation(1),
            at: None,
        }));
        assert!(waits_after(&mut site, 14), "{outcome:?}");
        assert!(!waits_after(&mut site, 4), "{outcome:?}");
    }
}

#[test]
fn a_gang_keeps_its_claim_during_a_long_upload() {
    let mut site = ended_gang(&Outcome::of(Ending::Lost, ""));
    site.apply(Command::SuspectNode(SuspectNode {
        node: "n2".parse().unwrap(),
        incarnation: Incarnation(1),
        at: None,
    }));
    assert!(waits_after(&mut site, 1_000));
    assert!(site.leader.repairing().eq([JobId(1)]));
}

/// `report` is that of the host's store; none if it is down.
fn guest_waits_after(loan: &mut Loan, seconds: u32, report: Option<&StoreReport>) -> bool {
    for _ in 0..seconds {
        loan.host.advance(Millis(1_000));
        if let Some(report) = report {
            loan.host.report_store("s1", report);
        }
        loan.host.poll();
        loan.host.report_to(&mut loan.home);
        waits_after(&mut loan.home, 1);
    }
    waits_after(&mut loan.home, 0)
}

fn ended_guest(outcome: Outcome) -> Loan {
    let mut loan = Loan::running(trainer(2));
    loan.home.raise_to(ClusterVersion::REPAIRS);
    loan.host.raise_to(ClusterVersion::REPAIRS);
    guest_waits_after(&mut loan, 20, Some(&store_report()));
    loan.host.end_guest(1, outcome);
    loan
}

#[test]
fn a_spilled_gang_waits_only_while_its_host_has_a_checkpoint() {
    for outcome in endings() {
        let mut loan = ended_guest(outcome.clone());
        let holding = StoreReport { pending: vec![pending_for("berlin")], ..store_report() };
        assert!(guest_waits_after(&mut loan, 30, Some(&holding)), "{outcome:?}");
        assert!(!guest_waits_after(&mut loan, 4, Some(&store_report())), "{outcome:?}");
    }
}

#[test]
fn a_silent_store_of_the_host_delays_a_stopped_gang_but_hardly_one_that_lost_a_node() {
    let [lost, .., stopped] = endings();
    assert!(guest_waits_after(&mut ended_guest(stopped), 30, None));
    assert!(!guest_waits_after(&mut ended_guest(lost), 12, None));
}

#[test]
fn default_results_are_awaited_only_from_a_host_that_can_send_them() {
    for version in [ClusterVersion::USAGE, ClusterVersion::V35] {
        let mut home = site_of_version("berlin", ClusterVersion::V35);
        let mut host = site_of_version("giga", version);
        home.start_store("s1", 1);
        host.start_store("s1", 1);
        let mut spec = trainer(1);
        spec.files.as_mut().unwrap().outputs.clear();
        let mut loan = Loan::queued_between(home, host, spec, &[]);
        loan.exchange();
        loan.host.start_guest(1);
        // With a silent store, the host cannot tell that it holds nothing. Nor can an earlier release.
        guest_waits_after(&mut loan, 20, None);
        loan.host.end_guest(1, Outcome::exited(0, 0));
        let waits = guest_waits_after(&mut loan, 10, None);
        assert_eq!(waits, version == ClusterVersion::V35, "{version:?}");
    }
}

#[test]
fn a_job_is_not_archived_while_its_checkpoint_is_in_transit() {
    let mut site = repairing_site();
    let mut spec = trainer(1);
    spec.files.as_mut().unwrap().outputs.clear();
    site.run(1, spec);
    site.finish(1);
    report_from_node(&mut site, pending_for("berlin"));
    site.leader.keep_ended(Retention { jobs: 0, age_min: Millis(1_000) });
    waits_after(&mut site, 5);
    assert!(site.state.jobs.contains(&JobId(1)));
    waits_after(&mut site, 20);
    assert!(!site.state.jobs.contains(&JobId(1)));
}
