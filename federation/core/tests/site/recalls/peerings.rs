//! Pausing, draining and leaving a peer.

use federation_core::{AddPeer, Command, PeerRecord, RecordPeerKeys, Reply, SuspectPeer};
use specs::codec::Blob;
use specs::id::{JobId, Revision};
use specs::job::{JobSpec, OnPartition};
use specs::site::{Notice, PeeringStage};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{JobState, LendRuleRequest};
use specs::wire::rotation::{KeyChain, RotationRecord};

use super::lab::{Lab, MINUTE, STEP, on_one_node, reasons, set_stage, site};
use crate::common::{Site, gang};

#[test]
fn pause_at_either_side_starts_nothing_new_until_resume() {
    for at_home in [true, false] {
        let mut lab = Lab::new(1);
        lab.durations.insert(1, Millis(5_000));
        lab.start_guest(1, on_one_node(8));
        lab.homes[0].submit(2, on_one_node(8));
        for stage in [PeeringStage::Paused, PeeringStage::Active] {
            let reply = if at_home {
                set_stage(&mut lab.homes[0], "giga", stage, None)
            } else {
                set_stage(&mut lab.host, "berlin", stage, None)
            };
            assert_eq!(reply, Reply::Done);
            lab.run(MINUTE);
            let is_paused = reasons(&mut lab.homes[0], 2).contains("site resume");
            assert_eq!([is_paused, lab.lease(2).is_none()], [stage == PeeringStage::Paused; 2]);
        }
        assert_eq!(lab.homes[0].state_of(1), JobState::Finished);
    }
}

#[test]
fn deadline_of_a_drain_ends_protected_jobs_from_either_side_without_a_retry() {
    for at_home in [true, false] {
        let mut lab = Lab::new(1);
        lab.set_rule(&LendRuleRequest { notice: Some(Notice::default()), ..Default::default() });
        lab.start_guest(1, on_one_node(8));
        if at_home {
            set_stage(&mut lab.homes[0], "giga", PeeringStage::Draining, Some(MINUTE));
        } else {
            set_stage(&mut lab.host, "berlin", PeeringStage::Draining, Some(MINUTE));
        }
        let waited = lab.run_until(|lab| lab.homes[0].state_of(1) == JobState::Queued);
        assert!(MINUTE <= waited && waited <= Millis(62_000), "{waited:?}");
        assert_eq!(lab.homes[0].state.jobs.get(&JobId(1)).unwrap().losses, 0);
    }
}

#[test]
fn leave_waits_for_the_link_and_then_ends_on_both_sides() {
    let mut lab = Lab::new(1);
    lab.durations.insert(1, Millis(5_000));
    lab.start_guest(1, on_one_node(8));
    lab.is_cut = true;
    set_stage(&mut lab.homes[0], "giga", PeeringStage::Leaving, None);
    assert!(matches!(
        set_stage(&mut lab.homes[0], "giga", PeeringStage::Active, None),
        Reply::Refused(_)
    ));
    lab.run(MINUTE.times(20));
    assert!(!lab.homes[0].state.peers.is_empty());
    lab.is_cut = false;
    let waited =
        lab.run_until(|lab| lab.host.state.peers.is_empty() && lab.homes[0].state.peers.is_empty());
    assert!(waited < Millis(15_000), "{waited:?}");
    assert_eq!(lab.homes[0].state_of(1), JobState::Finished);
    assert!(lab.host.state.grants.is_empty() && lab.homes[0].state.held.is_empty());

    let ca = lab.homes[0].state.former_peers[0].ca.clone();
    assert!(seen_after_join(lab.homes[0].clone(), ca) > Revision(0));
    assert_eq!(seen_after_join(lab.homes[0].clone(), Blob(vec![9, 9])), Revision(0));
}

/// The change of a peer's key from `known` to the last of `certificates`.
fn key_change(peer: &str, known: &Blob, certificates: &[Blob]) -> RecordPeerKeys {
    let records = (0..).zip(certificates).map(|(number, ca)| RotationRecord {
        number,
        ca: ca.clone(),
        next: Blob::default(),
        signature: Blob::default(),
    });
    RecordPeerKeys {
        peer: site(peer),
        known: known.clone(),
        ca: certificates.last().unwrap().clone(),
        chain: KeyChain { records: records.collect() },
    }
}

#[test]
fn a_guest_outlives_the_keys_of_its_home_and_no_replaced_key_returns() {
    let mut lab = Lab::new(1);
    lab.start_guest(1, on_one_node(8));
    let first = lab.host.state.peers.get(&site("berlin")).unwrap().ca.clone();
    let keys = [first, Blob(vec![7, 7]), Blob(vec![8, 8])];
    let rotation = key_change("berlin", &keys[0], &keys);
    assert_eq!(lab.host.apply(Command::RecordPeerKeys(rotation.clone())), Reply::Done);
    assert_eq!(lab.host.state.peers.get(&site("berlin")).unwrap().obeyed, Revision(0));
    let former = lab.host.state.peers.get(&site("berlin")).unwrap().keys.revisions;
    assert!(former.unwrap().obeyed > Revision(0));
    let shorter = key_change("berlin", &keys[2], &keys[..2]);
    let replacement = RecordPeerKeys { chain: KeyChain::default(), ..shorter.clone() };
    for stale in [rotation, shorter, replacement] {
        assert!(matches!(lab.host.apply(Command::RecordPeerKeys(stale)), Reply::NoOp(_)));
    }
    lab.run(MINUTE);
    assert_eq!(lab.host.state.peers.get(&site("berlin")).unwrap().keys.former, keys[..2]);
    assert_eq!(lab.host.state.peers.get(&site("berlin")).unwrap().keys.revisions, None);
    assert_eq!(lab.homes[0].state_of(1), JobState::Running);
}

#[test]
fn a_guest_that_a_replaced_key_has_deleted_does_not_start_again() {
    let mut lab = Lab::new(1);
    let first = lab.host.state.peers.get(&site("berlin")).unwrap().ca.clone();
    let keys = [first, Blob(vec![7, 7])];
    lab.host.apply(Command::RecordPeerKeys(key_change("berlin", &keys[0], &keys[..1])));
    lab.durations.insert(1, STEP);
    lab.homes[0].submit(1, on_one_node(8));
    lab.run_until(|lab| lab.lease(1).is_some());
    let unaware = lab.homes[0].clone();
    lab.run_until(|lab| lab.host.state.guests.is_empty());

    let last_lease = lab.host.state.last_lease;
    lab.homes[0] = unaware;
    lab.host.apply(Command::RecordPeerKeys(key_change("berlin", &keys[0], &keys)));
    lab.run(MINUTE);
    assert_eq!(lab.host.state.last_lease, last_lease);
    assert_eq!(lab.homes[0].state_of(1), JobState::Lost);
}

#[test]
fn a_former_peer_is_recognised_after_a_rotation() {
    let mut lab = Lab::new(1);
    lab.durations.insert(1, Millis(5_000));
    lab.start_guest(1, on_one_node(8));
    set_stage(&mut lab.homes[0], "giga", PeeringStage::Leaving, None);
    lab.run_until(|lab| lab.homes[0].state.peers.is_empty());
    let keys = [lab.homes[0].state.former_peers[0].ca.clone(), Blob(vec![7, 7])];
    lab.homes[0].apply(Command::RecordPeerKeys(key_change("giga", &keys[0], &keys)));
    assert!(seen_after_join(lab.homes[0].clone(), keys[1].clone()) > Revision(0));
}

fn seen_after_join(mut home: Site, ca: Blob) -> Revision {
    let country = "DE".parse().unwrap();
    let peer = PeerRecord { site: site("giga"), country, ca, addresses: vec!["giga:1".into()] };
    assert_eq!(home.apply(Command::AddPeer(AddPeer { peer })), Reply::Done);
    home.state.peers.get(&site("giga")).unwrap().seen
}

#[test]
fn peer_of_an_earlier_version_is_left_on_this_side() {
    let mut lab = Lab::with_homes(1, &["berlin"], ClusterVersion::ENDINGS);
    lab.start_guest(1, gang(1, 8));
    set_stage(&mut lab.host, "berlin", PeeringStage::Leaving, None);
    lab.run_until(|lab| lab.host.state.peers.is_empty());
    let home = &lab.homes[0].state;
    let job = home.jobs.get(&JobId(1)).unwrap();
    assert!(job.is_queued() && job.losses == 0 && home.held.is_empty());
}

#[test]
fn brief_suspicions_do_not_prevent_leaving_a_peer_of_an_earlier_version() {
    let mut lab = Lab::with_homes(1, &["berlin"], ClusterVersion::ENDINGS);
    set_stage(&mut lab.host, "berlin", PeeringStage::Leaving, None);
    for _ in 0..20 {
        lab.run(Millis(1_000));
        lab.host.apply(Command::SuspectPeer(SuspectPeer {
            peer: site("berlin"),
            pins_revision: false,
        }));
        lab.is_cut = true;
        lab.run(Millis(500));
        lab.is_cut = false;
    }
    assert!(lab.host.state.peers.is_empty());
}

#[test]
fn forced_leave_restarts_a_job_only_after_its_loan_has_expired() {
    let mut lab = Lab::new(1);
    lab.start_guest(1, gang(1, 4));
    lab.start_guest(2, JobSpec { on_partition: OnPartition::Wait, ..gang(1, 4) });
    lab.is_cut = true;
    let home = &mut lab.homes[0];
    home.suspect_silence();
    set_stage(home, "giga", PeeringStage::Forced, None);
    home.submit(3, gang(1, 4));
    for id in [1, 3] {
        let why = reasons(home, id);
        assert!(why.contains("with --force") && !why.contains("a working link"), "{why}");
    }
    let waited = lab.run_until(|lab| lab.homes[0].state_of(1) == JobState::Queued);
    assert!(waited > lab.homes[0].state.terms().loan_term, "{waited:?}");
    lab.run(Millis(1_000));
    assert!(lab.homes[0].state.peers.is_empty());
    assert_eq!(lab.homes[0].state_of(2), JobState::Lost);
}

#[test]
fn own_and_unknown_sites_have_no_stage() {
    let mut lab = Lab::new(1);
    for name in ["giga", "paris"] {
        assert!(matches!(
            set_stage(&mut lab.host, name, PeeringStage::Leaving, None),
            Reply::Refused(_)
        ));
    }
    assert!(lab.host.state.peerings.is_empty());
}
