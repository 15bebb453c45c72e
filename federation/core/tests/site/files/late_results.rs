//! The results of an attempt that was given up as lost count if its true end arrives.

use federation_core::{
    Command, RecordParts, RemoveNode, RenameNode, Reply, RevokeNode, SetBudget, SpaceShortage,
    SuspectPeer, WriteKind, select_evictions,
};
use specs::fault::FaultCode;
use specs::id::{Epoch, Incarnation, JobId, NodeId, TokenId};
use specs::unit::{Millis, Timestamp};
use specs::usage::BudgetChange;
use specs::version::ClusterVersion;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::client::{JobState, ResultState};
use specs::wire::parts::{Part, PartKind};
use specs::wire::peer::GuestPhase;

use super::lab::{Loan, part, refusal, site, site_of_version, store_report, trainer};
use crate::common::{Site, ended};

pub(super) fn end_on(site: &mut Site, node: &str, outcome: Outcome) {
    site.apply(Command::RecordParts(RecordParts {
        node: node.parse().unwrap(),
        incarnation: Incarnation(1),
        attempts: vec![ended(1, outcome)],
        at: site.wall(),
        readings: Vec::new(),
    }));
}

/// A gang whose node `n2` is given up as lost after `n1` has ended with the outcome.
fn lost_gang(version: ClusterVersion, outcome: Outcome) -> Site {
    let mut site = site_of_version("berlin", version);
    site.start_store("s1", 1);
    site.run(1, trainer(2));
    end_on(&mut site, "n1", outcome);
    end_on(&mut site, "n2", Outcome::of(Ending::Lost, ""));
    site
}

fn can_evict(site: &Site, at: Timestamp) -> bool {
    let shortage = SpaceShortage {
        store: &"s1".parse().unwrap(),
        bytes: 1,
        folder: None,
        kind: WriteKind::File,
    };
    select_evictions(&site.state, shortage, at).is_ok()
}

#[test]
fn the_result_of_a_stopped_node_counts_if_a_lost_node_of_its_gang_has_ended_the_job() {
    let mut site = lost_gang(ClusterVersion::STORES, Outcome::of(Ending::Stopped, ""));
    assert_eq!(site.send(&part(PartKind::Result, 1, 0, 1)), Reply::Done);
    assert_eq!(site.files_of(1).results, []);
    assert!(can_evict(&site, site.wall()), "it must not take the space of a checkpoint");
    end_on(&mut site, "n2", Outcome::exited(1, 0));
    assert_eq!(site.send(&part(PartKind::Result, 1, 1, 2)), Reply::Done);
    assert_eq!(site.files_of(1).result_state, ResultState::AtHome);
    assert!(!can_evict(&site, Timestamp(site.wall().0 + 29 * 86_400_000)));
}

#[test]
fn a_site_of_an_earlier_version_leaves_such_a_result_on_its_node_until_it_is_decided() {
    let mut site = lost_gang(ClusterVersion::FILES, Outcome::exited(0, 0));
    let exited = Part { has_exited: true, ..part(PartKind::Result, 1, 0, 1) };
    assert_eq!(refusal(site.send(&exited)), FaultCode::Busy);
    end_on(&mut site, "n2", Outcome::of(Ending::Fenced, ""));
    assert_eq!(refusal(site.send(&exited)), FaultCode::Conflict);
}

#[test]
fn the_results_of_a_gang_that_its_host_reported_as_lost_count_if_it_then_ends() {
    let mut loan = Loan::running(trainer(2));
    let mut report = loan
        .host
        .leader
        .ask_peer(loan.host.instant(), &loan.host.state, &"berlin".parse().unwrap())
        .unwrap();
    report.guests[0].phase = GuestPhase::Ended;
    report.guests[0].outcome = Some(Outcome::of(Ending::Lost, ""));
    loan.home.receive(&report);
    assert_eq!(loan.home.state_of(1), JobState::Queued);
    assert_eq!(loan.forward(&part(PartKind::Result, 1, 0, 1)), Reply::Done);
    loan.host.end_guest(1, Outcome::exited(0, 0));
    loan.host.report_to(&mut loan.home);
    assert_eq!(loan.forward(&part(PartKind::Result, 1, 1, 2)), Reply::Done);
    assert_eq!(loan.home.state_of(1), JobState::Finished);
    assert_eq!(loan.home.files_of(1).result_state, ResultState::AtHome);
}

#[test]
fn the_result_of_a_lost_loan_leaves_the_host_and_is_deleted_when_another_attempt_ends_the_job() {
    let mut loan = Loan::running(trainer(1));
    loan.home.finish(100);
    for _ in 0..4 {
        loan.home.advance(Millis(100_000));
        loan.home.report_store("s1", &store_report());
        loan.home.apply(Command::SuspectPeer(SuspectPeer {
            peer: "giga".parse().unwrap(),
            pins_revision: false,
        }));
        loan.home.poll();
    }
    loan.home.poll();
    assert_eq!(loan.home.state.jobs.get(&JobId(1)).unwrap().epoch, Epoch(2));
    let lost = Part { has_exited: true, ..part(PartKind::Result, 1, 0, 1) };
    assert_eq!(loan.forward(&lost), Reply::Done);
    assert_eq!(loan.home.state.folders.len(), 1);
    loan.home.start(1);
    loan.home.finish(1);
    assert_eq!(loan.home.state.folders.len(), 0);
    assert_eq!(loan.home.files_of(1).result_state, ResultState::InTransit);
}

#[test]
fn a_job_whose_budget_was_spent_during_a_cut_awaits_its_checkpoint_afterwards() {
    let mut loan = Loan::running(trainer(1));
    loan.home.raise_to(ClusterVersion::BILLING);
    let change =
        BudgetChange { gpu_micros: Some(0), is_hard: Some(true), ..BudgetChange::default() };
    let budget = SetBudget { account: "ada".parse().unwrap(), change, at: loan.home.wall() };
    loan.home.apply(Command::SetBudget(budget));
    loan.home.poll();
    for _ in 0..4 {
        loan.home.advance(Millis(100_000));
        loan.home.apply(Command::SuspectPeer(SuspectPeer {
            peer: "giga".parse().unwrap(),
            pins_revision: false,
        }));
        loan.home.poll();
    }
    assert_eq!(loan.home.state_of(1), JobState::Queued);
    assert!(loan.home.state.file_waits.is_empty());
    loan.exchange();
    assert!(loan.home.state.file_waits.contains(&JobId(1)));
}

#[test]
fn a_node_keeps_its_name_and_its_place_until_its_last_checkpoint_and_its_result_have_arrived() {
    let node: NodeId = "n1".parse().unwrap();
    let at = Timestamp(1);
    let remove = Command::RemoveNode(RemoveNode { node: node.clone(), suspicion: None, at });
    let rename = Command::RenameNode(RenameNode {
        node: node.clone(),
        name: "new".parse().unwrap(),
        before: Incarnation(9),
        enrolment: TokenId(1),
        at,
    });
    let end = Part { folder: None, saved_at: Timestamp(0), ..part(PartKind::End, 1, 0, 0) };
    let result = part(PartKind::Result, 1, 0, 1);
    let ends = [(Outcome::of(Ending::Fenced, ""), end), (Outcome::exited(0, 0), result)];
    for (outcome, last_part) in ends {
        for is_forced in [false, true] {
            let mut site = site("berlin");
            site.run(1, trainer(1));
            end_on(&mut site, "n1", outcome.clone());
            assert_eq!(refusal(site.apply(remove.clone())), FaultCode::Conflict);
            assert_eq!(refusal(site.apply(rename.clone())), FaultCode::Conflict);
            if is_forced {
                site.apply(Command::RevokeNode(RevokeNode { node: node.clone(), at }));
            } else {
                assert_eq!(site.send(&last_part), Reply::Done);
            }
            assert_eq!(site.apply(remove.clone()), Reply::Done);
        }
    }
}
