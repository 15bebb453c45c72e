//! Controllers that change their addresses, and peers that follow.

use federation_core::{MoveController, own_addresses};
use specs::id::ControllerId;

use super::*;

fn moves_to(site: &mut Site, address: &str) -> Reply {
    let command = MoveController { id: ControllerId(1), address: address.into() };
    apply(&mut site.state, &Command::MoveController(command)).0
}

fn raised() -> (Site, Site) {
    let (mut berlin, mut giga) = two_sites();
    berlin.raise_to(ClusterVersion::ENDINGS);
    giga.raise_to(ClusterVersion::ENDINGS);
    (berlin, giga)
}

fn known(site: &Site, peer: &str) -> Vec<String> {
    site.state.peers.get(&peer.parse().unwrap()).unwrap().addresses.clone()
}

#[test]
fn both_peers_learn_new_addresses() {
    let (mut berlin, mut giga) = raised();
    assert_eq!(moves_to(&mut berlin, "berlin:2"), Reply::Done);
    assert!(matches!(moves_to(&mut berlin, "berlin:2"), Reply::NoOp(_)), "told at each start");
    assert_eq!(moves_to(&mut giga, "inside:2,outside:2"), Reply::Done);
    giga.report_to(&mut berlin);
    assert_eq!(known(&giga, "berlin"), ["berlin:2"], "from the answer");
    assert_eq!(known(&berlin, "giga"), ["inside:2", "outside:2"], "from the question");
    assert_eq!(own_addresses(&giga.state), ["inside:2", "outside:2"]);
}

#[test]
fn a_late_report_does_not_restore_old_addresses() {
    let (mut berlin, mut giga) = raised();
    let name = berlin.state.own().unwrap().clone();
    let late = giga.leader.ask_peer(giga.instant(), &giga.state, &name).unwrap();
    moves_to(&mut giga, "giga:2");
    giga.report_to(&mut berlin);
    assert_eq!(known(&berlin, "giga"), ["giga:2"]);
    if let Ok(commands) =
        berlin.leader.handle_peer_report(berlin.instant(), AT, &berlin.state, &late)
    {
        for command in commands {
            berlin.apply(command);
        }
    }
    assert_eq!(known(&berlin, "giga"), ["giga:2"]);
}

#[test]
fn a_controller_address_must_be_valid_and_unique() {
    let (mut berlin, _) = raised();
    for address in ["", ",", "berlin", "ber lin:2"] {
        assert!(matches!(moves_to(&mut berlin, address), Reply::Refused(_)), "{address}");
    }
    let request = "second".parse().unwrap();
    let add = AddController { request, address: "berlin:7".into(), replaces: None };
    berlin.apply(Command::AddController(add));
    assert!(matches!(moves_to(&mut berlin, "berlin:9,berlin:7"), Reply::Refused(_)));
    let nobody = MoveController { id: ControllerId(9), address: "berlin:8".into() };
    let (reply, _) = apply(&mut berlin.state, &Command::MoveController(nobody));
    assert!(matches!(reply, Reply::Refused(_)));
}

#[test]
fn a_site_of_the_earlier_version_keeps_the_addresses_that_it_has() {
    let (mut berlin, mut giga) = two_sites();
    assert!(berlin.state.version < ClusterVersion::ENDINGS);
    moves_to(&mut giga, "giga:2");
    giga.report_to(&mut berlin);
    assert_eq!(known(&berlin, "giga"), ["giga:1"]);
}
