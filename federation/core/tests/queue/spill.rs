//! When a job spills to a peer, and what happens to its loan if the host is cut off.

use federation_core::{Command, JobPhase, RecordFeatures, Reply, SetSite, SuspectPeer};
use specs::id::{Incarnation, JobId};
use specs::job::expose::ExposeSpec;
use specs::job::{JobFeature, JobSpec};
use specs::site::{LendRules, TermsChange};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::client::JobState;

use crate::common::{Site, job};
use crate::queue::loan_requirements::{exchange, nodes_of, sites};

const NOW: ClusterVersion = ClusterVersion::ENDINGS;

/// A job with that time limit holds Berlin's only GPU; giga has granted some GPUs.
fn granted(time_limit: Millis) -> (Site, Site) {
    granted_at(NOW, time_limit)
}

fn granted_at(version: ClusterVersion, time_limit: Millis) -> (Site, Site) {
    let (mut berlin, mut giga) = sites(version, version);
    berlin.finish(1);
    // A grant is held, and idle.
    berlin.submit(2, job("acme", 1, 2));
    exchange(&mut berlin, &mut giga);
    assert_eq!(nodes_of(&berlin, 2).len(), 1);
    berlin.submit(3, JobSpec { time_limit, grace: Millis(0), ..job("acme", 1, 1) });
    berlin.poll();
    berlin.start(3);
    (berlin, giga)
}

#[test]
fn a_job_stays_home_for_a_gpu_that_will_soon_be_free() {
    let (mut berlin, mut giga) = granted(Millis(2_000));
    berlin.submit(4, job("acme", 1, 1));
    berlin.submit(5, job("acme", 1, 1));
    berlin.poll();
    assert_eq!(berlin.state_of(4), JobState::Queued);
    berlin.now += 1_000;
    exchange_once(&mut berlin, &mut giga);
    assert_eq!(nodes_of(&berlin, 4), [""; 0], "it stays");
    berlin.finish(3);
    berlin.poll();
    assert_eq!(berlin.holding([4]), [4]);
    assert_eq!(nodes_of(&berlin, 4), [""; 0], "at home");
    exchange(&mut berlin, &mut giga);
    assert_eq!(nodes_of(&berlin, 5).len(), 1, "there was one GPU for two");
}

#[test]
fn a_job_spills_soon_after_a_wrong_forecast() {
    let (mut berlin, mut giga) = granted(Millis(2_000));
    berlin.submit(4, job("acme", 1, 1));
    exchange(&mut berlin, &mut giga);
    assert_eq!(nodes_of(&berlin, 4).len(), 1);
}

#[test]
fn no_peer_is_asked_for_a_class_that_the_account_may_not_hold() {
    let (mut berlin, mut giga) = sites(NOW, NOW);
    giga.add_node("g5", "rtx-pro-6000", 2);
    // Its only one is held by the job that runs.
    berlin.set_quota("acme", Some("b200"), 0, 1);
    berlin.submit(2, job("acme", 1, 2));
    for _ in 0..12 {
        exchange_once(&mut berlin, &mut giga);
        let slots = giga.state.grants.values().flat_map(|grant| &grant.slots);
        let nodes: Vec<String> = slots.map(|slot| slot.node.to_string()).collect();
        assert!(nodes.iter().all(|node| node == "g5"), "{nodes:?}");
        berlin.now += 1_000;
        giga.now += 1_000;
    }
    assert_eq!(nodes_of(&berlin, 2), ["g5"]);
}

fn exchange_once(berlin: &mut Site, giga: &mut Site) {
    giga.report_to(berlin);
    berlin.poll();
    giga.poll();
}

/// Draws a loan, and cuts giga off before or after the loan was sent to it.
fn cut(is_heard: bool) -> Site {
    let mut berlin = cut_until_withdrawal(is_heard);
    berlin.poll();
    berlin
}

/// Stops before the poll that would withdraw the loan.
fn cut_until_withdrawal(is_heard: bool) -> Site {
    let (mut berlin, mut giga) = granted(Millis(0));
    berlin.submit(4, job("acme", 1, 1));
    exchange(&mut berlin, &mut giga);
    assert_eq!(nodes_of(&berlin, 4).len(), 1);
    // The grant that it was drawn on has another GPU.
    berlin.submit(5, job("acme", 1, 1));
    for _ in 0..20 {
        if !nodes_of(&berlin, 5).is_empty() {
            break;
        }
        berlin.poll();
        if nodes_of(&berlin, 5).is_empty() {
            exchange_once(&mut berlin, &mut giga);
            berlin.now += 500;
        }
    }
    assert_eq!(nodes_of(&berlin, 5).len(), 1);
    if is_heard {
        let home = berlin.state.own().unwrap().clone();
        let now = specs::unit::Instant(giga.now);
        let report = giga.leader.ask_peer(now, &giga.state, &home).unwrap();
        berlin.receive(&report);
        // The answer is lost, which the home cannot know.
        let _ = berlin.leader.peer_orders(&berlin.state, &report).unwrap();
    }
    let peer = "giga".parse().unwrap();
    assert_eq!(
        berlin.apply(Command::SuspectPeer(SuspectPeer { peer, pins_revision: false })),
        Reply::Done
    );
    berlin.poll();
    assert_eq!(nodes_of(&berlin, 5).len(), 1, "a short silence costs nothing");
    berlin.now += 2 * berlin.state.terms().suspect_peer_after.0;
    berlin
}

#[test]
fn a_withdrawal_for_an_earlier_suspicion_does_nothing() {
    let mut berlin = cut_until_withdrawal(false);
    let proposed =
        berlin.proposals().into_iter().find(|it| matches!(it, Command::WithdrawLoans(_)));
    let Some(Command::WithdrawLoans(mut withdrawal)) = proposed else { panic!("no withdrawal") };
    withdrawal.suspicion.0 -= 1;
    assert!(matches!(berlin.apply(Command::WithdrawLoans(withdrawal)), Reply::NoOp(_)));
    assert_eq!(nodes_of(&berlin, 5).len(), 1);
}

#[test]
fn an_unsent_loan_is_withdrawn_when_its_host_is_cut_off() {
    let berlin = cut(false);
    let job = berlin.state.jobs.get(&JobId(5)).unwrap();
    assert!(matches!(job.phase, JobPhase::Queued(_)), "{:?}", job.phase);
    let outcome = job.attempts.last().unwrap().outcome.as_ref().unwrap();
    assert_eq!((job.losses, outcome.cause()), (0, Some(Cause::Recalled)));
    assert_eq!(nodes_of(&berlin, 4).len(), 1, "what the host knows is not touched");
}

#[test]
fn a_sent_loan_stays_until_it_expires() {
    let berlin = cut(true);
    assert_eq!(nodes_of(&berlin, 5).len(), 1);
}

#[test]
fn nothing_is_proposed_for_a_cut_off_peer_that_the_sites_version_refuses() {
    let (mut berlin, mut giga) = granted_at(ClusterVersion::PEER_PROOFS, Millis(0));
    berlin.submit(4, job("acme", 1, 1));
    exchange(&mut berlin, &mut giga);
    berlin.submit(5, job("acme", 1, 1));
    for _ in 0..40 {
        berlin.poll();
        if !nodes_of(&berlin, 5).is_empty() {
            break;
        }
        exchange_once(&mut berlin, &mut giga);
        berlin.now += 500;
    }
    let peer = "giga".parse().unwrap();
    assert_eq!(
        berlin.apply(Command::SuspectPeer(SuspectPeer { peer, pins_revision: false })),
        Reply::Done
    );
    for _ in 0..100 {
        berlin.now += 1_000;
        let commands = berlin.proposals();
        let early = commands.iter().find(|it| it.since() > berlin.state.version);
        assert_eq!(early, None);
        commands.into_iter().for_each(|it| drop(berlin.apply(it)));
    }
}

#[test]
fn a_site_that_stops_lending_keeps_only_running_guests() {
    let (mut berlin, mut giga) = granted(Millis(0));
    berlin.submit(4, job("acme", 1, 1));
    exchange(&mut berlin, &mut giga);
    assert_eq!(nodes_of(&berlin, 4).len(), 1);
    let lend = Some(LendRules { rules: Vec::new() });
    let terms = TermsChange::default();
    assert_eq!(giga.apply(Command::SetSite(SetSite { terms, lend })), Reply::Done);
    berlin.submit(5, job("acme", 1, 1));
    for _ in 0..4 {
        exchange(&mut berlin, &mut giga);
    }
    assert_eq!(nodes_of(&berlin, 5), [""; 0]);
    assert_eq!(nodes_of(&berlin, 4).len(), 1);
}

#[test]
fn a_job_that_may_not_run_at_its_home_does_not_stop_the_lending() {
    let (mut berlin, mut giga) = sites(NOW, NOW);
    let mut elsewhere = job("acme", 1, 1);
    elsewhere.placement.sites = vec!["berlin".parse().unwrap()];
    giga.submit(7, elsewhere);
    berlin.submit(2, job("acme", 1, 2));
    exchange(&mut berlin, &mut giga);
    assert_eq!(giga.state_of(7), JobState::Queued);
    assert_eq!(berlin.holding([2]), [2]);
}

#[test]
fn a_job_returns_to_a_site_that_has_refused_it_only_after_a_pause() {
    let (mut berlin, mut giga) = granted(Millis::ZERO);
    giga.end_guest(2, Outcome::of(Ending::Refused, "the disk is full").by(Cause::Disk));
    giga.report_to(&mut berlin);
    berlin.poll();
    assert_eq!(berlin.state_of(2), JobState::Queued);
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([2]), [2]);
}

#[test]
fn an_exposed_job_does_not_spill_to_a_site_without_a_store() {
    let (mut berlin, mut giga) = sites(ClusterVersion::ENDPOINTS, ClusterVersion::ENDPOINTS);
    giga.apply(Command::RecordFeatures(RecordFeatures {
        node: "g1".parse().unwrap(),
        incarnation: Incarnation(1),
        features: vec![JobFeature::Expose.number()],
    }));
    let expose = Some(Box::new(ExposeSpec::named("chat".parse().unwrap())));
    let mut exposed = JobSpec { expose, ..job("acme", 1, 2) };
    exposed.require_features();
    berlin.submit(2, exposed);
    berlin.submit(3, job("acme", 1, 2));
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([2, 3]), [3]);
    assert_eq!(berlin.why_at(2, "giga").0, "has no store to relay sessions");
}
