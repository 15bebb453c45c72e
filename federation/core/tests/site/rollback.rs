//! A single controller that starts from an old snapshot of its disk.

use federation_core::{
    Alarm, JournalRecords, KeyHolder, RecordKey, RecoverFromRollback, RestorePlan,
    apply_with_journals, authenticate, job_view, reign, restore,
};
use specs::codec::Message;
use specs::fault::Fault;
use specs::id::KeyId;
use specs::wire::client::{AuditEntry, KeyKind};

use super::*;

const ADMIN_KEY: KeyId = KeyId(1);
/// A number from the history that the snapshot lacks.
const LATER: Revision = Revision(500);

/// A site whose controller has just started. Job 1 runs on `n1`, and `n2` is idle.
fn started(version: ClusterVersion) -> Site {
    let mut site = Site::builder("berlin").version(version).build();
    site.start_agent("n1", 8);
    site.submit(1, gang(1, 8));
    site.poll();
    site.start_agent("n2", 8);
    site.join("giga");
    let holder = KeyHolder::User("admin".parse().unwrap());
    let record = RecordKey { holder, key: ADMIN_KEY, kind: KeyKind::Directory, at: AT };
    site.apply(Command::RecordKey(record));
    restart(&mut site);
    site
}

fn restart(site: &mut Site) {
    let leader = Leader::new(site.instant(), reign(&site.state, 2));
    site.leader = leader.watching_for_rollback(&site.state);
}

fn report(site: &mut Site, node: &str, obeyed: Revision) -> NodeReport {
    NodeReport { obeyed, ..site.next_report(node, 1, 8, vec![]) }
}

/// The code with which the leader refuses the report, if it does.
fn refusal(site: &mut Site, report: &NodeReport) -> Option<FaultCode> {
    let handled = site.leader.handle_node_report(site.instant(), site.wall(), &site.state, report);
    handled.err().map(|fault| fault.code)
}

/// Reports that the node has obeyed that revision. Returns true if a recovery begins.
fn recovers_after(site: &mut Site, node: &str, obeyed: Revision) -> bool {
    let before = site.state.recovering;
    let report = report(site, node, obeyed);
    refusal(site, &report);
    site.poll();
    site.state.recovering != before
}

fn alarms(site: &mut Site) -> Vec<Alarm> {
    site.leader.poll_commands(site.instant(), site.wall(), &site.state).1
}

#[test]
fn a_later_revision_begins_a_recovery_with_the_same_controller_and_admins() {
    let mut site = started(ClusterVersion::USERS);
    let controllers = site.state.controllers.clone();
    assert!(recovers_after(&mut site, "n1", LATER));
    assert_eq!(site.state.controllers, controllers);
    assert_eq!(site.state_of(1), JobState::Queued);
    assert!(authenticate(&site.state, ADMIN_KEY, AT).is_ok());
    let report = report(&mut site, "n1", LATER);
    let orders = site.deliver(&report);
    assert!(orders.revision > LATER && !orders.hold && orders.leases.is_empty());
}

#[test]
fn a_log_that_has_grown_past_the_revision_does_not_hide_the_rollback() {
    let mut site = started(ClusterVersion::USERS);
    let obeyed = Revision(site.state.revision.0 + 1);
    for id in 2..6 {
        site.submit(id, gang(1, 1));
    }
    assert!(site.state.revision > obeyed);
    assert!(recovers_after(&mut site, "n1", obeyed));
}

#[test]
fn a_restarted_agent_proves_a_rollback_by_its_lease() {
    let mut site = started(ClusterVersion::USERS);
    let report = site.next_report("n2", 1, 8, vec![running(site.state.last_lease.0 + 1)]);
    assert_eq!(refusal(&mut site, &report), Some(FaultCode::Busy));
    site.poll();
    assert!(site.state.recovering.is_some());
}

#[test]
fn nothing_is_planned_or_ordered_between_the_evidence_and_the_recovery() {
    let mut site = started(ClusterVersion::USERS);
    site.submit(2, gang(1, 8));
    let pending = report(&mut site, "n1", Revision(1));
    assert_eq!(refusal(&mut site, &pending), None);
    let evidence = report(&mut site, "n2", LATER);
    assert_eq!(refusal(&mut site, &evidence), Some(FaultCode::Busy));

    let old = site.state.clone();
    assert_eq!(refusal(&mut site, &pending), Some(FaultCode::Busy));
    assert!(site.leader.node_orders(site.instant(), &old, &pending).unwrap().hold);
    assert!(site.leader.ask_peer(site.instant(), &old, &"giga".parse().unwrap()).is_none());
    let proposals = site.proposals();
    let [envelope] = &proposals[..] else { panic!("{proposals:?}") };
    let mut records = JournalRecords::default();
    apply_with_journals(&mut site.state, envelope, &mut records);
    assert_eq!(AuditEntry::decode(&records.audit[0].bytes).unwrap().actor.name, "node/n2");

    // A request may have read its state before the recovery began.
    site.poll();
    assert!(site.leader.node_orders(site.instant(), &old, &pending).unwrap().hold);
    let recovering = site.state.recovering;
    site.apply(envelope.clone());
    assert_eq!(site.state.recovering, recovering, "a repeated command changes nothing");
}

#[test]
fn the_hold_counts_from_the_start_of_the_recovery() {
    let mut site = started(ClusterVersion::USERS);
    let terms = site.state.terms();
    let hold = terms.release_node_after().plus(terms.release_peer_after());
    site.advance(hold);
    assert!(recovers_after(&mut site, "n1", LATER));
    site.poll();
    site.advance(hold.minus(Millis(1)));
    site.poll();
    assert!(site.state.recovering.is_some());
    site.advance(Millis(1));
    site.poll();
    site.poll();
    assert_eq!(site.holding([1]), [1]);
}

#[test]
fn a_queued_job_names_the_recovery_as_its_reason() {
    let mut site = started(ClusterVersion::USERS);
    assert!(recovers_after(&mut site, "n1", LATER));
    site.submit(2, gang(1, 1));
    let queued = site.state.jobs.get(&JobId(2)).unwrap();
    let view = job_view(&site.state, queued, None);
    assert_eq!(view.reason, "waits for the site to recover from a restore");
}

#[test]
fn a_claim_after_the_first_report_only_raises_an_alarm() {
    let mut site = started(ClusterVersion::USERS);
    let current = site.state.revision;
    assert!(!recovers_after(&mut site, "n1", current));
    let claim = report(&mut site, "n1", LATER);
    assert_eq!(refusal(&mut site, &claim), None);
    let alarm = Alarm::RevisionAhead { sender: "node/n1".into(), known: LATER.0 };
    assert_eq!(alarms(&mut site), [alarm]);
    assert!(!recovers_after(&mut site, "n1", LATER));
}

#[test]
fn a_site_with_several_controllers_never_recovers_on_a_report() {
    let mut site = started(ClusterVersion::USERS);
    let request = "second".parse().unwrap();
    let add = AddController { request, address: "berlin:2".into(), replaces: None };
    site.apply(Command::AddController(add));
    assert!(!recovers_after(&mut site, "n1", LATER), "added during the reign");
    restart(&mut site);
    assert!(!recovers_after(&mut site, "n1", LATER));
    let recover = RecoverFromRollback {
        noticed_in: site.state.revision,
        known: LATER.0,
        at: AT,
        epochs_follow_clock: false,
    };
    assert!(matches!(site.apply(Command::RecoverFromRollback(recover)), Reply::NoOp(_)));
}

#[test]
fn a_site_of_an_earlier_version_continues() {
    let mut site = started(ClusterVersion::WORKFLOWS);
    assert!(!recovers_after(&mut site, "n1", LATER));
    let report = report(&mut site, "n2", Revision(0));
    assert!(!site.deliver(&report).hold);
}

#[test]
fn a_revision_from_the_far_future_is_no_evidence() {
    let mut site = started(ClusterVersion::USERS);
    assert!(!recovers_after(&mut site, "n1", Revision(u64::MAX)));
}

#[test]
fn a_second_rollback_to_one_snapshot_begins_a_later_era() {
    let mut first = started(ClusterVersion::USERS);
    let mut second = first.clone();
    assert!(recovers_after(&mut first, "n1", LATER));
    // `n2` did not hear the first recovery, so the second begins the same era.
    assert!(recovers_after(&mut second, "n2", LATER));
    second.poll();
    assert!(recovers_after(&mut second, "n1", first.state.revision));
    assert!(second.state.revision > first.state.revision);
}

#[test]
fn a_report_does_not_admit_old_admins_during_the_recovery_from_a_backup() {
    let mut site = started(ClusterVersion::USERS);
    let plan = RestorePlan { at: AT, address: "berlin:9".into(), request: "r".parse().unwrap() };
    site.state = restore(&site.state, &plan).0;
    restart(&mut site);
    let claimed = Revision(site.state.revision.0 + 1);
    assert!(recovers_after(&mut site, "n1", claimed));
    assert!(authenticate(&site.state, ADMIN_KEY, AT).is_err());
}

#[test]
fn a_host_proves_a_rollback_by_the_revision_that_it_has_obeyed() {
    let mut berlin = started(ClusterVersion::USERS);
    let mut giga = new_site("giga");
    giga.join("berlin");
    let home = "berlin".parse().unwrap();
    let mut report = giga.leader.ask_peer(giga.instant(), &giga.state, &home).unwrap();
    report.obeyed = LATER;
    let refused = berlin.leader.handle_peer_report(berlin.instant(), AT, &berlin.state, &report);
    assert_eq!(refused.unwrap_err().code, FaultCode::Busy);
    berlin.poll();
    assert!(berlin.state.recovering.is_some());
}

#[test]
fn a_home_proves_a_rollback_by_refusing_the_newest_report() {
    let mut berlin = started(ClusterVersion::USERS);
    let mut giga = Site::builder("giga").version(ClusterVersion::USERS).build();
    giga.join("berlin");
    let mut lost = berlin.clone();
    for id in 2..6 {
        lost.submit(id, gang(1, 1));
    }
    restart(&mut lost);
    lost.report_to(&mut giga);

    let home = "giga".parse().unwrap();
    let newest = berlin.leader.ask_peer(berlin.instant(), &berlin.state, &home).unwrap();
    let refused = giga.leader.handle_peer_report(giga.instant(), AT, &giga.state, &newest);
    let fault = refused.unwrap_err();
    assert_eq!(fault.message, "a later report was taken in", "earlier releases send this text");
    let reworded = Fault { message: "the report is stale".into(), ..fault.clone() };
    let released = Fault::new(FaultCode::Conflict, "a later report was taken in");
    let other = Fault::new(FaultCode::Conflict, "the report is stale");
    for (fault, is_evidence) in [(reworded, true), (released, true), (other, false)] {
        let mut site = berlin.clone();
        site.leader.handle_peer_fault(AT, &site.state, &home, newest.revision, &fault);
        site.poll();
        assert_eq!(site.state.recovering.is_some(), is_evidence, "{fault:?}");
    }
    let older = Revision(newest.revision.0 - 1);
    berlin.leader.handle_peer_fault(AT, &berlin.state, &home, older, &fault);
    berlin.poll();
    assert!(berlin.state.recovering.is_none(), "a newer report may have overtaken it");
    berlin.leader.handle_peer_fault(AT, &berlin.state, &home, newest.revision, &fault);
    berlin.poll();
    assert!(berlin.state.recovering.is_some());
}

/// Delivers a report to `giga`, and loses every answer but a fault. True if a recovery begins.
fn recovers_after_report(berlin: &mut Site, giga: &mut Site) -> bool {
    let home = "giga".parse().unwrap();
    let report = berlin.leader.ask_peer(berlin.instant(), &berlin.state, &home).unwrap();
    match giga.leader.handle_peer_report(giga.instant(), AT, &giga.state, &report) {
        Ok(commands) => {
            for command in commands {
                giga.apply(command);
            }
        }
        Err(fault) => {
            berlin.leader.handle_peer_fault(AT, &berlin.state, &home, report.revision, &fault)
        }
    }
    berlin.poll();
    berlin.state.recovering.is_some()
}

fn grow_log(site: &mut Site, jobs: u32) {
    for _ in 0..jobs {
        site.submit(site.state.revision.0.into(), gang(1, 1));
    }
}

fn suspect_silent_peer(site: &mut Site) {
    site.advance(site.state.terms().suspect_peer_after);
    for command in site.leader.poll_commands(site.instant(), site.wall(), &site.state).0 {
        site.apply(command);
    }
    assert!(site.state.peers.values().all(|peer| peer.suspicion.is_some()));
}

fn joined_home() -> Site {
    let mut giga = Site::builder("giga").version(ClusterVersion::COPIES).build();
    giga.join("berlin");
    giga
}

#[test]
fn a_home_proves_a_rollback_after_the_log_has_grown_and_after_a_restart() {
    for restarts in [false, true] {
        let mut berlin = started(ClusterVersion::COPIES);
        let mut giga = joined_home();
        let mut lost = berlin.clone();
        grow_log(&mut lost, 20);
        restart(&mut lost);
        lost.report_to(&mut giga);

        if restarts {
            suspect_silent_peer(&mut berlin);
        }
        grow_log(&mut berlin, 40);
        if restarts {
            restart(&mut berlin);
        }
        assert!(recovers_after_report(&mut berlin, &mut giga), "restarts: {restarts}");
    }
}

#[test]
fn lost_answers_and_restarts_prove_no_rollback() {
    for is_answered in [false, true] {
        let mut berlin = started(ClusterVersion::COPIES);
        let mut giga = joined_home();
        suspect_silent_peer(&mut berlin);
        for _ in 0..3 {
            if is_answered {
                // A copy answers, so that `giga` has yet to record its first report.
                berlin.report_to(&mut giga.clone());
            }
            grow_log(&mut berlin, 5);
            assert!(!recovers_after_report(&mut berlin, &mut giga));
            restart(&mut berlin);
        }
    }
}

#[test]
fn a_second_restore_repeats_no_epoch_of_the_first() {
    let backup = started(ClusterVersion::COPIES);
    let mut latest = backup.state.clone();
    for (minutes, is_same_backup) in (1..).zip([true, true, false, true]) {
        let at = backup.wall().after(Millis(minutes * 60_000));
        let plan = RestorePlan { at, address: "berlin:9".into(), request: "r".parse().unwrap() };
        let restored = restore(if is_same_backup { &backup.state } else { &latest }, &plan).0;
        let [before, after] = [&latest, &restored].map(|it| it.jobs.get(&JobId(1)).unwrap().epoch);
        assert!(after.0 >= before.0 + 50, "{before}, then {after}");
        latest = restored;
    }
}

#[test]
fn the_recovery_command_keeps_its_bytes() {
    let recover = RecoverFromRollback {
        noticed_in: Revision(1),
        known: 2,
        at: Timestamp(3),
        epochs_follow_clock: false,
    };
    assert_eq!(Command::RecoverFromRollback(recover).encode(), [0xb2, 0x09, 6, 8, 1, 16, 2, 24, 3]);
}
