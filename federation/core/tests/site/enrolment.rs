//! A token that enrols many nodes.

use federation_core::{EnrolNode, IssueNodesToken, RemoveNode, RemoveToken};
use specs::id::HeartbeatSeq;

use super::*;

const TOKEN: TokenId = TokenId(1);
const MEMBER: u128 = 100;

fn founded() -> Site {
    let mut site = two_sites().0;
    site.raise_to(ClusterVersion::ENDINGS);
    let key = Blob(vec![1]);
    let names = "n*".into();
    let open = IssueNodesToken { token: TOKEN, key, names, nodes_max: 2, expires_at: AT };
    site.apply(Command::IssueNodesToken(open));
    site
}

/// The machine with that key enrols as the node with that number.
fn enrol(site: &mut Site, node: u8, key: u8, at: Timestamp) -> Result<(), FaultCode> {
    let member = TokenId(MEMBER + u128::from(node));
    let node = format!("new{node}").parse().unwrap();
    let digest = Blob(vec![key]);
    let command = EnrolNode { token: TOKEN, member, node, digest, at, before: Incarnation(0) };
    match site.apply(Command::EnrolNode(command)) {
        Reply::Refused(fault) => Err(fault.code),
        Reply::Done | Reply::NoOp(_) => Ok(()),
        other @ (Reply::Jobs { .. }
        | Reply::Controller(_)
        | Reply::Placed { .. }
        | Reply::Each(_)) => {
            panic!("{other:?}")
        }
    }
}

fn nodes(site: &Site) -> usize {
    site.state.nodes.len()
}

#[test]
fn a_token_enrols_at_most_its_number_of_nodes() {
    let mut site = founded();
    let before = nodes(&site);
    for _ in 0..3 {
        assert_eq!(enrol(&mut site, 1, 1, AT), Ok(()));
        assert_eq!(enrol(&mut site, 2, 2, AT), Ok(()));
    }
    assert_eq!(enrol(&mut site, 3, 3, AT), Err(FaultCode::TokenUsed));
    assert_eq!(nodes(&site), before + 2);
    let late = Timestamp(AT.0 + 1);
    assert_eq!(enrol(&mut site, 1, 1, late), Ok(()), "its answer may have been lost");
    assert_eq!(enrol(&mut site, 1, 9, late), Err(FaultCode::TokenExpired));
}

#[test]
fn a_live_node_is_not_replaced_by_a_machine_of_the_same_name() {
    let mut site = founded();
    assert_eq!(enrol(&mut site, 1, 1, AT), Ok(()));
    site.heartbeat("new1", 1, 4, vec![]);
    assert_eq!(enrol(&mut site, 1, 2, AT), Err(FaultCode::Busy));
    // After a reinstallation it enrols once the old machine is silent, and does not count twice.
    let node = "new1".parse().unwrap();
    site.apply(Command::SuspectNode(SuspectNode { node, incarnation: Incarnation(1), at: None }));
    assert_eq!(enrol(&mut site, 1, 2, AT), Ok(()));
    assert_eq!(enrol(&mut site, 2, 3, AT), Ok(()));
}

#[test]
fn a_repeated_enrolment_restores_a_removed_node() {
    let mut site = founded();
    assert_eq!(enrol(&mut site, 1, 1, AT), Ok(()));
    let node = "new1".parse().unwrap();
    let before = nodes(&site);
    site.apply(Command::RemoveNode(RemoveNode { node, suspicion: None, at: AT }));
    assert_eq!(nodes(&site), before - 1);
    assert_eq!(enrol(&mut site, 1, 1, AT), Ok(()));
    assert_eq!(nodes(&site), before);
}

#[test]
fn a_removed_token_enrols_no_node_and_removes_none() {
    let mut site = founded();
    assert_eq!(enrol(&mut site, 1, 1, AT), Ok(()));
    let before = nodes(&site);
    let used = RemoveToken { token: TokenId(MEMBER + 1) };
    assert!(matches!(site.apply(Command::RemoveToken(used)), Reply::NoOp(_)));
    assert_eq!(site.apply(Command::RemoveToken(RemoveToken { token: TOKEN })), Reply::Done);
    assert_eq!(enrol(&mut site, 2, 2, AT), Err(FaultCode::TokenInvalid));
    assert_eq!(nodes(&site), before);
}

#[test]
fn a_machine_that_takes_over_a_name_waits_for_the_leases_of_the_one_before() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 2);
    let mut report = site.next_report("n1", 2, 2, vec![]);
    report.inventory.address = "elsewhere".into();
    let ask = |site: &mut Site, report: &NodeReport| {
        site.leader.handle_node_report(site.instant(), AT, &site.state, report)
    };
    site.submit(1, gang(1, 1));
    site.poll();
    site.heartbeat("n1", 1, 2, vec![]);
    let refused = ask(&mut site, &report).unwrap_err();
    assert_eq!(refused.code, FaultCode::Busy, "{refused}");
    // The original machine restarts: its agent has ended all attempts itself.
    let restarted = site.next_report("n1", 2, 2, vec![]);
    assert!(ask(&mut site, &restarted).is_ok());
    site.advance(Terms::default().release_node_after());
    assert!(ask(&mut site, &report).is_ok());
}

#[test]
fn a_removed_machine_cannot_report_for_its_successor() {
    let mut site = founded();
    assert_eq!(enrol(&mut site, 1, 1, AT), Ok(()));
    site.heartbeat("new1", 1, 4, vec![]);
    let node: NodeId = "new1".parse().unwrap();
    let suspect = SuspectNode { node: node.clone(), incarnation: Incarnation(1), at: None };
    site.apply(Command::SuspectNode(suspect));
    let suspicion = site.state.nodes.get(&node).unwrap().suspicion;
    let out = RemoveNode { node: node.clone(), suspicion, at: AT };
    assert_eq!(site.apply(Command::RemoveNode(out)), Reply::Done);
    let member = TokenId(MEMBER + 1);
    let digest = Blob(vec![2]);
    let next = EnrolNode { token: TOKEN, member, node, digest, at: AT, before: Incarnation(1_000) };
    assert_eq!(site.apply(Command::EnrolNode(next)), Reply::Done);
    for (incarnation, answer) in
        [(1, Err(FaultCode::Conflict)), (1_000, Err(FaultCode::Conflict)), (1_001, Ok(()))]
    {
        let report = site.next_report("new1", incarnation, 4, vec![]);
        let heard = site.leader.handle_node_report(site.instant(), AT, &site.state, &report);
        assert_eq!(heard.map(drop).map_err(|fault| fault.code), answer, "{incarnation}");
    }
}

#[test]
fn a_second_agent_with_a_copied_data_dir_is_refused() {
    let mut site = new_site("berlin");
    site.start_agent("n1", 1);
    let mut report = site.next_report("n1", 2, 1, vec![]);
    let mut asks = |process| {
        (report.process, report.question) = (process, HeartbeatSeq(report.question.0 + 1));
        let commands = site.leader.handle_node_report(site.instant(), AT, &site.state, &report);
        commands.map(|commands| commands.into_iter().for_each(|it| drop(site.apply(it))))
    };
    assert_eq!(asks(7), Ok(()));
    assert_eq!(asks(8).unwrap_err().code, FaultCode::Conflict);
    assert_eq!(asks(7), Ok(()));
}
