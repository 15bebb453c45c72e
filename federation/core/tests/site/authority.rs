//! The preparation and the rotation of the site's key. A key is one byte, which is also its
//! certificate and its hash.

use federation_core::{
    AddController, IssueToken, KeyHolder, PrepareAuthority, RecordKey, RemoveController,
    RevokeController, RotateAuthority, TokenKind, member_keys, reign,
};
use specs::fault::FaultCode;
use specs::id::{ControllerId, KeyId, TokenId};
use specs::wire::client::KeyKind;
use specs::wire::rotation::{FormerRevisions, KeyChain, RotationRecord};

use super::*;

/// The last key is offline.
fn chain(keys: &[u8]) -> KeyChain {
    let records = (0..).zip(keys.windows(2)).map(|(number, pair)| RotationRecord {
        number,
        ca: Blob(vec![pair[0]]),
        next: Blob(vec![pair[1]]),
        signature: Blob::default(),
    });
    KeyChain { records: records.collect() }
}

fn preparation(next: u8) -> Command {
    Command::PrepareAuthority(PrepareAuthority { chain: chain(&[1, next]) })
}

/// Replaces key 1. A chain that does not start with it is unprepared.
fn rotation(keys: &[u8]) -> Command {
    Command::RotateAuthority(RotateAuthority {
        chain: chain(keys),
        key: Blob(vec![keys[keys.len() - 2]]),
        former: Blob(vec![1]),
        is_unprepared: keys[0] != 1,
        may_be_rolled_back: false,
    })
}

fn record_key(site: &mut Site, holder: KeyHolder, key: u128, kind: KeyKind) {
    let command = RecordKey { holder, key: KeyId(key), kind, at: AT };
    assert_eq!(site.apply(Command::RecordKey(command)), Reply::Done);
}

fn invite(site: &mut Site) {
    site.apply(Command::IssueToken(IssueToken {
        token: TokenId(7),
        kind: TokenKind::Invite,
        key: Blob(vec![7; 32]),
        bound: String::new(),
        expires_at: Timestamp(u64::MAX),
    }));
}

fn prepared_site() -> Site {
    let mut site = builder("berlin").version(ClusterVersion::KEY_ROTATION).build();
    record_key(&mut site, KeyHolder::Controller(ControllerId(1)), 1, KeyKind::Issued);
    assert_eq!(site.apply(preparation(2)), Reply::Done);
    site
}

#[track_caller]
fn assert_refused(site: &mut Site, command: Command, code: FaultCode) {
    let reply = site.apply(command);
    assert!(matches!(&reply, Reply::Refused(fault) if fault.code == code), "{reply:?}");
}

#[test]
fn only_the_prepared_key_continues_the_chain() {
    let mut site = prepared_site();
    assert!(matches!(site.apply(preparation(2)), Reply::NoOp(_)));
    assert_refused(&mut site, preparation(9), FaultCode::Conflict);
    assert_refused(&mut site, rotation(&[1, 9, 3]), FaultCode::Conflict);
    assert_refused(&mut site, rotation(&[1, 2, 2]), FaultCode::InvalidArgument);
    assert_eq!(site.apply(rotation(&[1, 2, 3])), Reply::Done);
    assert_refused(&mut site, rotation(&[1, 2, 4]), FaultCode::Conflict);
}

#[test]
fn a_rotation_ends_tokens_and_directory_keys_once() {
    let mut site = prepared_site();
    record_key(&mut site, KeyHolder::User("admin".parse().unwrap()), 5, KeyKind::Directory);
    invite(&mut site);
    assert_eq!(site.apply(rotation(&[1, 2, 3])), Reply::Done);
    assert!(site.state.is_revoked(KeyId(5)));
    assert!(!site.state.tokens.contains(&TokenId(7)));

    invite(&mut site);
    assert!(matches!(site.apply(rotation(&[1, 2, 3])), Reply::NoOp(_)));
    assert!(site.state.tokens.contains(&TokenId(7)));
}

#[test]
fn a_rotation_waits_until_a_removed_controller_has_left() {
    let mut site = prepared_site();
    let id = ControllerId(2);
    let request = "second".parse().unwrap();
    let addition = AddController { request, address: "second:7000".into(), replaces: None };
    site.apply(Command::AddController(addition));
    record_key(&mut site, KeyHolder::Controller(id), 2, KeyKind::Issued);
    site.apply(Command::RemoveController(RemoveController { id }));
    assert_refused(&mut site, rotation(&[1, 2, 3]), FaultCode::Busy);

    site.apply(Command::RevokeController(RevokeController { id }));
    assert_eq!(site.state.removed_key_holders(), [id]);
    assert_eq!(site.apply(rotation(&[1, 2, 3])), Reply::Done);
    assert!(site.state.removed_key_holders().is_empty());
    assert!(member_keys(&site.state).into_iter().eq([KeyId(1)]));
}

#[test]
fn an_unprepared_rotation_restarts_the_chain_and_keeps_the_former_key() {
    let mut site = prepared_site();
    assert_eq!(site.apply(rotation(&[8, 9])), Reply::Done);
    assert_eq!(site.state.authority.chain, chain(&[8, 9]));
    assert_eq!(site.state.authority.former[0].ca, Blob(vec![1]));
    assert_refused(&mut site, rotation(&[6, 7]), FaultCode::Busy);
}

/// A site with a node and a peer, whose controller has rotated and then restarted.
fn restarted_after_rotation(may_be_rolled_back: bool) -> Site {
    let mut site = prepared_site();
    site.start_agent("n1", 8);
    site.join("giga");
    let Command::RotateAuthority(command) = rotation(&[1, 2, 3]) else { unreachable!() };
    site.apply(Command::RotateAuthority(RotateAuthority { may_be_rolled_back, ..command }));
    site.leader =
        Leader::new(site.instant(), reign(&site.state, 2)).watching_for_rollback(&site.state);
    site
}

#[test]
fn a_revision_from_a_replaced_key_counts_only_if_a_witness_was_unheard_at_the_rotation() {
    for was_unheard in [true, false] {
        let mut site = restarted_after_rotation(was_unheard);
        let report =
            NodeReport { former_obeyed: Revision(500), ..site.next_report("n1", 1, 8, vec![]) };
        let handled = site.leader.handle_node_report(site.instant(), AT, &site.state, &report);
        assert_eq!(handled.is_err(), was_unheard);
        site.poll();
        assert_eq!(site.state.recovering.is_some(), was_unheard);
    }
}

#[test]
fn a_peer_proves_a_rollback_with_either_revision_from_a_replaced_key() {
    for (obeyed, seen) in [(500, 1), (1, 500), (1, 1)] {
        let mut site = restarted_after_rotation(true);
        let mut giga = new_site("giga");
        giga.join("berlin");
        let home = "berlin".parse().unwrap();
        let mut report = giga.leader.ask_peer(giga.instant(), &giga.state, &home).unwrap();
        report.former = Some(FormerRevisions { obeyed: Revision(obeyed), seen: Revision(seen) });
        let _ = site.leader.handle_peer_report(site.instant(), AT, &site.state, &report);
        site.poll();
        assert_eq!(site.state.recovering.is_some(), obeyed != seen);
    }
}
