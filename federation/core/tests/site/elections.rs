//! The wait for a dead node or peer continues under a new leader.

use federation_core::{Command, Leader, Standby, SuspectNode, SuspectPeer};
use specs::id::{Epoch, Incarnation, JobId};
use specs::unit::Millis;
use specs::version::ClusterVersion;

use crate::common::{Site, gang};
use crate::queue::loan_requirements::{exchange, sites};

const STEP: Millis = Millis(1_000);

/// Three controllers lead in turn, each for two seconds. Returns the time until the job's first
/// attempt has ended.
fn wait_with_elections(site: &mut Site, id: u128, are_followers_cut_off: bool) -> Option<Millis> {
    let mut controllers = [Standby::default(), Standby::default(), Standby::default()];
    controllers.iter_mut().for_each(|it| it.note_suspicions(site.instant(), &site.state));
    for second in 0..2_000 {
        if second % 2 == 0 {
            let standby = controllers[second / 2 % 3].clone();
            site.leader = Leader::new(site.instant(), 2 + second as u64).prepared(standby);
        }
        site.poll();
        if site.state.jobs.get(&JobId(id)).unwrap().attempt(Epoch(1)).unwrap().outcome.is_some() {
            return Some(STEP.times(second as u64));
        }
        site.advance(STEP);
        for follower in controllers.iter_mut().filter(|_| !are_followers_cut_off) {
            follower.note_suspicions(site.instant(), &site.state);
        }
    }
    None
}

fn with_dead_node() -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::V35).build();
    site.add_node("n1", "b200", 8);
    site.submit(1, gang(1, 8));
    site.poll();
    suspect(&mut site, "n1");
    site
}

fn suspect(site: &mut Site, name: &str) {
    let node = name.parse().unwrap();
    site.apply(Command::SuspectNode(SuspectNode { node, incarnation: Incarnation(1), at: None }));
}

#[test]
fn a_dead_node_is_reclaimed_after_its_lease_despite_elections() {
    let mut site = with_dead_node();
    let term = site.state.terms().release_node_after();
    let waited = wait_with_elections(&mut site, 1, false).unwrap();
    assert!(waited >= term && waited < term.plus(Millis(10_000)), "{waited:?}");
}

#[test]
fn the_loans_of_a_dead_peer_are_reclaimed_after_their_term_despite_elections() {
    let (mut berlin, mut giga) = sites(ClusterVersion::V35, ClusterVersion::V35);
    berlin.submit(2, gang(1, 1));
    exchange(&mut berlin, &mut giga);
    let peer = "giga".parse().unwrap();
    berlin.apply(Command::SuspectPeer(SuspectPeer { peer, pins_revision: false }));
    let term = berlin.state.terms().release_peer_after();
    let waited = wait_with_elections(&mut berlin, 2, false).unwrap();
    assert!(waited >= term && waited < term.plus(Millis(10_000)), "{waited:?}");
}

#[test]
fn a_new_leader_reclaims_nothing_while_most_nodes_are_suspected() {
    let mut site = with_dead_node();
    for name in (2..40).map(|number| format!("n{number}")) {
        site.add_node(&name, "b200", 8);
        suspect(&mut site, &name);
    }
    assert_eq!(wait_with_elections(&mut site, 1, false), None);
}

#[test]
fn time_in_which_a_controller_heard_no_leader_does_not_count() {
    assert_eq!(wait_with_elections(&mut with_dead_node(), 1, true), None);
}
