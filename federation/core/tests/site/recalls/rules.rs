//! Changes of lend rules, the shares of homes, and reservations of nodes with guests.

use federation_core::{Command, CreateReservation, Reply, rehearse_recalls};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::LendRuleRequest;

use super::lab::{Lab, MINUTE, limit, on_one_node, site};

#[test]
fn smaller_limit_recalls_exactly_the_listed_guests_at_their_times() {
    let mut lab = Lab::new(3);
    lab.start_guest(1, on_one_node(8));
    lab.set_rule(&LendRuleRequest { min_run: Some(MINUTE), ..Default::default() });
    lab.start_guest(2, on_one_node(8));
    lab.start_guest(3, on_one_node(8));
    let listed = rehearse_recalls(&lab.host.state, &lab.rule_command(&limit(8))).unwrap();
    assert_eq!(listed.iter().map(|it| it.job.0).collect::<Vec<_>>(), [1, 2]);
    lab.set_rule(&limit(8));
    for guest in listed {
        lab.run_until(|lab| lab.lease(guest.job.0).is_none());
        let stops_at = guest.recall.unwrap().stops_at.unwrap();
        assert!((0..=2_000).contains(&(lab.host.now - stops_at.0)));
    }
    lab.run(MINUTE);
    assert_eq!(lab.running(&[1, 2, 3]), [3]);
}

#[test]
fn rule_of_a_peer_precedes_the_rule_for_all_until_it_is_removed() {
    let mut lab = Lab::new(2);
    let to = Some(site("berlin"));
    lab.set_rule(&LendRuleRequest { to: to.clone(), ..limit(16) });
    lab.set_rule(&limit(8));
    lab.start_guest(1, on_one_node(8));
    lab.start_guest(2, on_one_node(8));
    let removal = lab.rule_command(&LendRuleRequest { to, removes: true, ..Default::default() });
    assert_eq!(lab.host.apply(removal.clone()), Reply::Done);
    assert!(matches!(lab.host.apply(removal), Reply::Refused(_)));
    lab.run(Millis(5_000));
    assert_eq!(lab.running(&[1, 2]), [1]);
    lab.set_rule(&LendRuleRequest { keep: Some(GpuCount(12)), ..Default::default() });
    lab.run(Millis(5_000));
    assert_eq!(lab.running(&[1, 2]), []);
}

#[test]
fn larger_limit_cancels_the_recall_of_a_protected_guest() {
    let mut lab = Lab::new(1);
    lab.set_rule(&LendRuleRequest { min_run: Some(MINUTE), ..Default::default() });
    lab.start_guest(1, on_one_node(8));
    lab.set_rule(&limit(4));
    lab.set_rule(&limit(8));
    lab.run(MINUTE.times(2));
    assert_eq!(lab.recalls(), 0);
}

/// The first home has the host to itself for five minutes.
fn ratio_of_an_hour(weights: [u32; 2], gpus: [u32; 2]) -> f64 {
    let names = ["berlin", "paris"];
    let mut lab = Lab::with_homes(2, &names, ClusterVersion::RECALLS);
    for (name, weight) in names.into_iter().zip(weights) {
        lab.set_rule(&LendRuleRequest { to: Some(site(name)), weight: Some(weight), ..limit(16) });
    }
    let mut id = 0;
    for second in 0..3_600 {
        for (index, gpus) in gpus.into_iter().enumerate().take(if second < 300 { 1 } else { 2 }) {
            while lab.homes[index].state.queued().count() < 16 / gpus as usize + 2 {
                id += 1;
                lab.durations.insert(u128::from(id), Millis(1_000 + id * 7_919 % 29_001));
                lab.homes[index].submit(id.into(), on_one_node(gpus));
            }
        }
        lab.run(Millis(1_000));
    }
    assert_eq!(lab.recalls(), 0);
    let used = names.map(|name| lab.host.state.peering(&site(name)).gpu_millis as f64);
    assert!(used[0] + used[1] > 0.8 * 16.0 * 3_600_000.0, "the GPUs are busy: {used:?}");
    used[1] / used[0]
}

#[test]
fn later_home_with_three_times_the_weight_gets_three_times_the_gpu_hours() {
    let ratio = ratio_of_an_hour([1, 3], [4, 8]);
    assert!((2.85..=3.15).contains(&ratio), "{ratio}");
}

#[test]
fn earlier_home_with_three_times_the_weight_gets_three_times_the_gpu_hours() {
    let ratio = 1.0 / ratio_of_an_hour([3, 1], [4, 4]);
    assert!((2.85..=3.15).contains(&ratio), "{ratio}");
}

#[test]
fn guests_leave_a_reserved_node_before_the_start() {
    let mut lab = Lab::new(1);
    lab.saves_slowly = true;
    lab.host.set_quota("acme", None, 0, 8);
    lab.start_guest(1, on_one_node(4));
    let now = lab.host.now;
    let reservation = CreateReservation {
        name: "demo".parse().unwrap(),
        account: "acme".parse().unwrap(),
        class: None,
        gpus: GpuCount::ZERO,
        nodes: vec!["g0".parse().unwrap()],
        start: Timestamp(now + 2 * MINUTE.0),
        end: Timestamp(now + 60 * MINUTE.0),
        by: "ada".into(),
        at: Timestamp(now),
        beside_jobs: false,
        evicts: false,
        is_maintenance: false,
        later: Vec::new(),
    };
    let soon = CreateReservation { start: Timestamp(now + 30_000), ..reservation.clone() };
    assert!(matches!(lab.host.apply(Command::CreateReservation(soon)), Reply::Refused(_)));
    assert_eq!(lab.host.apply(Command::CreateReservation(reservation)), Reply::Done);
    lab.homes[0].submit(2, on_one_node(4));
    let stayed = lab.run_until(|lab| lab.host.state.leases.is_empty());
    assert!(MINUTE < stayed && stayed < MINUTE.times(2), "{stayed:?}");
    assert!(lab.host.state.grants.is_empty());
}
