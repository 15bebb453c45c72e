//! Reboots, renames, outages, repeated tokens and the removal of accounts.

use federation_core::{
    CreateReservation, DrainNode, DrainNote, IssueToken, RemoveAccount, RenameNode, RequestReboots,
    RestorePlan, SetQuota, TokenKind, node_view, quota_views, restore,
};
use specs::unit::GpuCount;
use specs::wire::agent::NodeOrders;
use specs::wire::node::{NodeReboot, RebootPhase, RebootReport};

use super::*;

fn id(name: &str) -> NodeId {
    name.parse().unwrap()
}

fn with_nodes(names: &[&str]) -> Site {
    let mut site = builder("berlin").version(ClusterVersion::WORKFLOWS).build();
    for name in names {
        site.start_agent(name, 1);
    }
    site
}

fn request(site: &Site, names: &[&str], parallel: u32) -> Command {
    let request = NodeReboot {
        nodes: names.iter().map(|name| id(name)).collect(),
        parallel,
        why: "new kernel".into(),
        deadline: None,
        seen: site.state.revision,
    };
    Command::RequestReboots(RequestReboots { request, by: "ada".into(), at: AT })
}

fn drain(name: &str, why: &str) -> Command {
    let note =
        DrainNote { by: "bob".into(), why: why.into(), at: Timestamp(7), evicts_at: Timestamp(0) };
    Command::DrainNode(DrainNode { node: id(name), drain: true, note: Some(note) })
}

fn resume(name: &str) -> Command {
    Command::DrainNode(DrainNode { node: id(name), drain: false, note: None })
}

fn rename(node: &str, name: &str) -> Command {
    Command::RenameNode(RenameNode {
        node: id(node),
        name: id(name),
        before: Incarnation(500),
        enrolment: TokenId(9),
        at: AT,
    })
}

#[track_caller]
fn assert_conflict(reply: &Reply) {
    assert!(matches!(reply, Reply::Refused(it) if it.code == FaultCode::Conflict), "{reply:?}");
}

impl Site {
    /// The report of an idle agent that can reboot, and has obeyed the latest orders.
    fn boot_report(&mut self, node: &str, incarnation: u64, boot_id: &str) -> NodeReport {
        let reboot = RebootReport {
            boot_id: boot_id.into(),
            has_command: true,
            failed: Revision(0),
            failure: String::new(),
        };
        let obeyed = self.state.revision;
        NodeReport {
            obeyed,
            reboot: Some(reboot),
            ..self.next_report(node, incarnation, 1, vec![])
        }
    }

    fn report_boot(&mut self, node: &str, incarnation: u64, boot_id: &str) -> NodeOrders {
        let report = self.boot_report(node, incarnation, boot_id);
        self.deliver(&report)
    }

    fn phase(&self, node: &str) -> Option<RebootPhase> {
        self.state.reboots.get(&id(node)).map(|reboot| reboot.phase)
    }

    fn is_usable(&self, node: &str) -> bool {
        self.state.nodes.get(&id(node)).unwrap().is_usable()
    }

    fn poll_later(&mut self) {
        self.advance(Millis(250));
        self.poll();
    }
}

#[test]
fn a_second_request_counts_the_nodes_that_are_already_rebooting() {
    let mut site = with_nodes(&["n1", "n2"]);
    site.apply(request(&site, &["n1", "n2"], 1));
    site.report_boot("n1", 1, "first");
    assert_eq!(site.phase("n1"), Some(RebootPhase::Rebooting));
    site.apply(request(&site, &["n1", "n2"], 1));
    site.poll_later();
    assert!(site.is_usable("n2"));
    site.report_boot("n1", 2, "second");
    site.poll_later();
    assert_eq!(site.phase("n2"), Some(RebootPhase::Draining));
}

#[test]
fn a_node_reboots_when_it_is_empty_and_returns_with_a_new_boot_id() {
    let mut site = with_nodes(&["n1"]);
    site.submit(1, gang(1, 1));
    site.poll();
    site.apply(request(&site, &["n1"], 0));
    assert_eq!(site.report_boot("n1", 1, "first").reboot, None, "it has a job");
    let mut report = site.boot_report("n1", 1, "first");
    report.attempts = vec![ended(1, Outcome::exited(0, 0))];
    site.deliver(&report);
    assert_eq!(site.report_boot("n1", 1, "first").reboot.unwrap().boot_id, "first");
    site.leader = Leader::new(site.instant(), 2);
    assert!(site.report_boot("n1", 2, "first").reboot.is_some(), "only the agent has restarted");
    assert!(!site.is_usable("n1"));
    assert_eq!(site.report_boot("n1", 3, "second").reboot, None);
    assert!(site.is_usable("n1"));
}

#[test]
fn a_repeated_request_does_not_reboot_again() {
    let mut site = with_nodes(&["n1", "n2"]);
    let command = request(&site, &["n1", "n2"], 0);
    site.apply(command.clone());
    site.report_boot("n1", 1, "first");
    site.report_boot("n1", 2, "second");
    site.apply(resume("n2"));
    site.apply(command);
    assert!(site.state.reboots.is_empty() && site.is_usable("n1") && site.is_usable("n2"));
}

#[test]
fn a_report_from_before_the_request_does_not_start_the_reboot() {
    let mut site = with_nodes(&["n1"]);
    let delayed = site.boot_report("n1", 1, "first");
    site.apply(request(&site, &["n1"], 0));
    assert_eq!(site.deliver(&delayed).reboot, None);
}

#[test]
fn a_node_that_does_not_return_keeps_its_place_until_it_is_resumed() {
    let mut site = with_nodes(&["n1", "n2"]);
    site.apply(request(&site, &["n1", "n2"], 1));
    site.report_boot("n1", 1, "first");
    site.apply(Command::SuspectNode(SuspectNode {
        node: id("n1"),
        incarnation: Incarnation(1),
        at: None,
    }));
    site.poll_later();
    assert_eq!(site.phase("n2"), Some(RebootPhase::Queued));
    assert!(site.is_usable("n2"));
    site.apply(resume("n1"));
    site.poll_later();
    assert_eq!([site.phase("n1"), site.phase("n2")], [None, Some(RebootPhase::Draining)]);
}

#[test]
fn idle_nodes_take_their_turn_first() {
    let mut site = with_nodes(&["n1"]);
    site.submit(1, gang(1, 1));
    site.poll();
    site.start_agent("n2", 1);
    site.apply(request(&site, &["n1", "n2"], 1));
    assert_eq!(site.phase("n1"), Some(RebootPhase::Queued));
    assert_eq!(site.phase("n2"), Some(RebootPhase::Draining));
}

#[test]
fn an_agent_of_an_earlier_release_fails_the_reboot_with_a_reason() {
    let mut site = with_nodes(&["n1"]);
    assert!(site.leader.reboot_obstacle(&id("n1")).unwrap().contains("too old"));
    assert!(!site.leader.may_follow_rename(&id("n1")));
    site.apply(request(&site, &["n1"], 0));
    assert_eq!(site.heartbeat("n1", 1, 1, vec![]).reboot, None);
    let view = node_view(&site.state, site.state.nodes.get(&id("n1")).unwrap(), None);
    let outage = view.outage.unwrap();
    assert!(outage.reason.starts_with("new kernel; reboot failed: its agent is too old"));
    assert_eq!((outage.by.as_str(), outage.since), ("ada", AT));
}

#[test]
fn a_drain_for_another_reason_outlasts_the_reboot() {
    let mut site = with_nodes(&["n1"]);
    site.apply(request(&site, &["n1"], 0));
    site.apply(drain("n1", "broken fan"));
    site.report_boot("n1", 1, "first");
    site.report_boot("n1", 2, "second");
    assert_eq!(site.phase("n1"), None);
    assert!(!site.is_usable("n1"));
}

#[test]
fn a_request_with_an_unknown_node_changes_nothing() {
    let mut site = with_nodes(&["n1"]);
    let reply = site.apply(request(&site, &["n1", "n9"], 0));
    assert!(matches!(reply, Reply::Refused(fault) if fault.code == FaultCode::NotFound));
    assert!(site.is_usable("n1"));
}

#[test]
fn a_restore_cancels_reboots() {
    let mut site = with_nodes(&["n1"]);
    site.apply(request(&site, &["n1"], 0));
    let plan = RestorePlan { at: AT, address: "new:1".into(), request: "restore".parse().unwrap() };
    let (restored, _) = restore(&site.state, &plan);
    assert!(restored.reboots.is_empty() && restored.nodes.get(&id("n1")).unwrap().draining);
}

#[test]
fn the_time_of_a_suspicion_survives_the_leader() {
    let mut site = with_nodes(&["n1"]);
    site.advance(Terms::default().suspect_node_after);
    let (commands, _) = site.leader.poll_commands(site.instant(), Timestamp(5_000), &site.state);
    for command in commands {
        site.apply(command);
    }
    let view = node_view(&site.state, site.state.nodes.get(&id("n1")).unwrap(), None);
    let outage = view.outage.unwrap();
    assert_eq!((outage.reason.as_str(), outage.since), ("not responding", Timestamp(5_000)));
}

#[test]
fn only_an_idle_node_gets_a_free_name() {
    let mut site = with_nodes(&["n1"]);
    site.submit(1, gang(1, 1));
    site.poll();
    site.start_agent("n2", 1);
    assert_conflict(&site.apply(rename("n1", "x")));
    assert_conflict(&site.apply(rename("n2", "n1")));
    site.start_agent("n3", 1);
    assert_eq!(site.apply(rename("n2", "x")), Reply::Done);
    assert_conflict(&site.apply(rename("n3", "n2")));
    assert_conflict(&site.apply(rename("x", "y")));
    site.heartbeat("x", 501, 1, vec![]);
    assert_eq!(site.apply(rename("n3", "n2")), Reply::Done);
}

#[test]
fn a_renamed_node_keeps_its_records_and_refuses_other_agents() {
    let mut site = with_nodes(&["n1"]);
    let reserve = CreateReservation {
        name: "works".parse().unwrap(),
        account: "ops".parse().unwrap(),
        class: None,
        gpus: GpuCount(0),
        nodes: vec![id("n1")],
        start: Timestamp(10_000),
        end: Timestamp(20_000),
        beside_jobs: true,
        by: "ada".into(),
        at: AT,
        evicts: false,
        is_maintenance: false,
        later: Vec::new(),
    };
    assert_eq!(site.apply(Command::CreateReservation(reserve)), Reply::Done);
    site.apply(Command::CordonGpu(CordonGpu {
        node: id("n1"),
        index: GpuIndex(0),
        why: Some("runs hot".into()),
    }));
    assert_eq!(site.apply(rename("n1", "x")), Reply::Done);
    assert!(!site.is_usable("x"));
    for (name, code) in [("n1", FaultCode::NotFound), ("x", FaultCode::Conflict)] {
        let report = site.next_report(name, 7, 1, vec![]);
        let refused = site.leader.handle_node_report(site.instant(), AT, &site.state, &report);
        assert_eq!(refused.unwrap_err().code, code);
    }
    site.heartbeat("x", 501, 1, vec![]);
    assert!(site.is_usable("x") && site.state.renames.is_empty());
    let node = site.state.nodes.get(&id("x")).unwrap();
    assert_eq!(node.gpus[0].withheld.as_deref(), Some("runs hot"));
    assert_eq!(node_view(&site.state, node, None).reservations.len(), 1);
}

#[test]
fn a_repeated_issue_does_not_make_a_used_token_valid_again() {
    let mut site = with_nodes(&["n1"]);
    let (token, used) = site.state.tokens.last().map(|(id, it)| (*id, it.clone())).unwrap();
    site.apply(Command::IssueToken(IssueToken {
        token,
        kind: TokenKind::Enrol,
        key: used.key.clone(),
        bound: used.bound.clone(),
        expires_at: AT,
    }));
    assert_eq!(site.state.tokens.get(&token), Some(&used));
}

#[test]
fn an_account_is_removed_with_its_usage_once_its_jobs_have_ended() {
    let mut site = with_nodes(&["n1"]);
    for account in ["acem", "acem2"] {
        let account = account.parse().unwrap();
        site.apply(Command::SetQuota(SetQuota { account, limit: None, weight: 1 }));
    }
    site.submit(1, JobSpec { account: Some("acem/vision".parse().unwrap()), ..gang(1, 1) });
    site.poll();
    let remove = Command::RemoveAccount(RemoveAccount {
        account: "acem".parse().unwrap(),
        listed_in: Revision(0),
    });
    assert_conflict(&site.apply(remove.clone()));
    let end = AttemptReport {
        started_at: AT,
        ended_at: Timestamp(9_000),
        ..ended(1, Outcome::exited(0, 0))
    };
    let report = site.next_report("n1", 1, 1, vec![end]);
    let commands =
        site.leader.handle_node_report(site.instant(), Timestamp(9_000), &site.state, &report);
    for command in commands.unwrap() {
        site.apply(command);
    }
    assert_eq!(quota_views(&site.state, AT).len(), 3);
    assert_eq!(site.apply(remove), Reply::Done);
    let left = quota_views(&site.state, AT);
    assert_eq!(left.iter().map(|it| it.account.as_str()).collect::<Vec<_>>(), ["acem2"]);
}
