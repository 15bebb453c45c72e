//! The unused part of reservations in quota, fair share, budgets and records.
#![allow(clippy::unwrap_used, reason = "tests")]

use federation_core::{
    Command, CreateReservation, DeleteReservation, Leader, Reply, RestorePlan, SetBudget, SetCosts,
    State, quota_views, restore,
};
use specs::codec::Message;
use specs::id::ReservationName;
use specs::job::JobSpec;
use specs::unit::{GpuCount, MicroEuro, Millis, Timestamp};
use specs::usage::{BudgetChange, DAY, TaggedRecord, UsageKind};
use specs::version::ClusterVersion;
use specs::wire::client::{Period, SetCostsRequest, SetPriceRequest};

use crate::common::{Site, elastic_gang, job};

/// Two nodes of eight GPUs. `acme` may hold eight.
fn site_at(version: ClusterVersion) -> Site {
    let mut site = Site::builder("berlin").version(version).build();
    site.add_node("n1", "b200", 8);
    site.add_node("n2", "b200", 8);
    site.set_quota("acme", None, 0, 8);
    site.set_quota("beta", None, 0, 16);
    site
}

/// `n1` for `acme/vision`, for 1,000 s from now.
fn request(site: &Site) -> CreateReservation {
    CreateReservation {
        name: "launch".parse().unwrap(),
        account: "acme/vision".parse().unwrap(),
        class: None,
        gpus: GpuCount::ZERO,
        nodes: vec!["n1".parse().unwrap()],
        start: site.wall(),
        end: site.wall().after(Millis(1_000_000)),
        beside_jobs: true,
        by: "ops".into(),
        at: site.wall(),
        evicts: false,
        is_maintenance: false,
        later: Vec::new(),
    }
}

fn reserve(site: &mut Site, change: impl FnOnce(&mut CreateReservation)) {
    let mut command = request(site);
    change(&mut command);
    assert_eq!(site.apply(Command::CreateReservation(command)), Reply::Done);
    site.poll();
}

fn reserved_site() -> Site {
    let mut site = site_at(ClusterVersion::BILLING);
    reserve(&mut site, |_| ());
    site
}

fn pass(site: &mut Site, seconds: u64) {
    site.poll();
    for _ in 0..seconds {
        site.advance(Millis(1_000));
        site.poll();
    }
}

fn delete(site: &mut Site) {
    let name: ReservationName = "launch".parse().unwrap();
    let number = site.state.reservations.get(&name).unwrap().number;
    let command =
        DeleteReservation { name, number, over_at: Timestamp(0), deleted_at: site.wall() };
    site.apply(Command::DeleteReservation(command));
}

fn gpu_seconds(records: &[TaggedRecord]) -> Vec<u64> {
    let unused = records.iter().filter(|it| it.kind() == Some(UsageKind::Reservation));
    unused.map(|it| it.record.gpu_micros / 1_000_000).collect()
}

fn provisional(site: &Site) -> Vec<u64> {
    gpu_seconds(&site.leader.provisional_records(site.instant(), &site.state, |_, _| true))
}

fn set_price(site: &mut Site, euros: u64) {
    let prices = vec![SetPriceRequest { class: None, price: MicroEuro(euros * 1_000_000) }];
    let request = SetCostsRequest { prices, ..SetCostsRequest::decode(&[]).unwrap() };
    site.apply(Command::SetCosts(SetCosts { request, at: site.wall() }));
}

fn set_hard_budget(site: &mut Site, gpu_seconds: u64, is_monthly: Option<bool>) {
    let gpu_micros = Some(gpu_seconds * 1_000_000);
    let change = BudgetChange { gpu_micros, nano_euros: None, is_monthly, is_hard: Some(true) };
    let account = "acme".parse().unwrap();
    site.apply(Command::SetBudget(SetBudget { account, change, at: site.wall() }));
}

#[test]
fn idle_time_is_provisional_until_the_deletion() {
    let mut site = reserved_site();
    pass(&mut site, 70);
    assert_eq!(provisional(&site), [560]);
    delete(&mut site);
    assert!(provisional(&site).is_empty());
    assert_eq!(gpu_seconds(&site.usage), [560]);
    let totals = site.usage[0].record.totals();
    assert_eq!((totals.used_micros(), totals.millijoules), (0, 0));
}

#[test]
fn gpus_of_whole_fractional_and_exclusive_jobs_are_not_unused() {
    let mut half = job("acme/vision/ada", 1, 1);
    half.needs.0.gpu_milli = 500;
    let mut exclusive = job("acme/vision", 1, 1);
    exclusive.needs.0.exclusive = true;
    for (spec, unused) in [(job("acme/vision", 1, 3), 50), (half, 75), (exclusive, 0)] {
        let mut site = reserved_site();
        site.submit(1, spec);
        pass(&mut site, 10);
        site.finish(1);
        pass(&mut site, 1);
        assert_eq!(provisional(&site), [unused + 8]);
    }
}

#[test]
fn gpus_of_another_accounts_job_are_free() {
    let mut site = site_at(ClusterVersion::BILLING);
    site.submit(1, job("beta", 2, 6));
    site.poll();
    reserve(&mut site, |_| ());
    pass(&mut site, 10);
    assert_eq!(provisional(&site), [20]);
}

#[test]
fn unused_gpus_block_only_jobs_outside_the_reservation() {
    let mut site = reserved_site();
    site.submit(1, job("acme/speech", 1, 1));
    site.submit(2, job("acme/vision", 2, 1));
    site.submit(3, job("acme/vision", 1, 5));
    pass(&mut site, 1);
    assert_eq!(site.holding([1, 2, 3]), [3]);
    let views = quota_views(&site.state, site.wall());
    let acme = views.iter().find(|it| it.account.as_str() == "acme").unwrap();
    assert_eq!((acme.used[0].gpus, acme.reserved[0].gpus), (GpuCount(8), GpuCount(3)));
    delete(&mut site);
    pass(&mut site, 1);
    assert_eq!(site.holding([1, 2, 3]), [1, 2, 3]);
}

#[test]
fn one_plan_fills_the_reservation_and_the_rest_of_the_quota() {
    let mut site = reserved_site();
    site.set_quota("acme", Some("b200"), 0, 12);
    site.set_quota("acme", None, 0, 16);
    site.submit(1, JobSpec { array: 4, ..job("acme/vision", 1, 4) });
    site.poll();
    assert_eq!(site.holding(1..=4), [1, 2, 3]);
}

#[test]
fn an_elastic_gang_fills_a_reservation_of_its_whole_quota() {
    let mut site = site_at(ClusterVersion::BILLING);
    site.set_quota("acme", None, 0, 16);
    reserve(&mut site, |it| it.nodes.push("n2".parse().unwrap()));
    site.submit(1, JobSpec { account: "acme/vision".parse().ok(), ..elastic_gang(1, 2) });
    pass(&mut site, 5);
    assert_eq!(site.state.leases.values().next().unwrap().parts.len(), 2);
}

#[test]
fn unused_gpus_count_in_the_fair_share_during_and_after_the_reservation() {
    for nodes in [1, 2] {
        let mut site = reserved_site();
        site.set_quota("acme", None, 0, 16);
        if nodes == 2 {
            pass(&mut site, 1_001);
        }
        site.submit(1, job("acme/speech", nodes, 8));
        site.submit(2, job("beta", nodes, 8));
        site.poll();
        assert_eq!(site.holding([1, 2]), [2]);
    }
}

#[test]
fn each_day_and_each_repetition_has_a_record() {
    let mut site = site_at(ClusterVersion::BILLING);
    site.now = DAY.0 - 10_000;
    reserve(&mut site, |it| {
        it.end = Timestamp(DAY.0 + 4_500);
        it.later = vec![Period { start: Timestamp(DAY.0 + 8_000), end: Timestamp(DAY.0 + 9_000) }];
    });
    pass(&mut site, 10);
    assert_eq!(gpu_seconds(&site.usage), [80]);
    pass(&mut site, 20);
    assert_eq!(gpu_seconds(&site.usage), [80, 36, 8]);
    assert!(site.state.reservation_meters.is_empty());
}

#[test]
fn a_new_price_applies_only_to_later_time() {
    let mut site = reserved_site();
    for euros in [360, 720] {
        set_price(&mut site, euros);
        pass(&mut site, 10);
    }
    delete(&mut site);
    let costs: Vec<_> = site.usage.iter().map(|it| it.record.totals().nano_euros).collect();
    assert_eq!(costs, [Some(8_000_000_000), Some(16_000_000_000)]);
}

#[test]
fn a_new_leader_loses_no_time_and_charges_a_minute_of_an_outage() {
    for (outage, expected) in [(5_000, 8 * 15), (500_000, 8 * 60)] {
        let mut site = reserved_site();
        pass(&mut site, 10);
        site.advance(Millis(outage));
        site.state = State::decode(&site.state.encode()).unwrap();
        site.leader = Leader::new(site.instant(), 2);
        site.poll();
        assert_eq!(provisional(&site), [expected]);
    }
}

#[test]
fn the_time_between_a_backup_and_its_restore_is_free() {
    let mut site = reserved_site();
    pass(&mut site, 30);
    site.advance(Millis(100_000));
    let request = "restore".parse().unwrap();
    let plan = RestorePlan { at: site.wall(), address: "berlin:1".into(), request };
    site.state = restore(&site.state, &plan).0;
    delete(&mut site);
    assert_eq!(gpu_seconds(&site.usage), [240]);
}

#[test]
fn a_spent_hard_budget_pauses_the_charge() {
    let mut site = reserved_site();
    pass(&mut site, 10);
    set_hard_budget(&mut site, 40, Some(false));
    pass(&mut site, 20);
    assert_eq!(gpu_seconds(&site.usage), [80], "the time before the budget");
    assert_eq!(provisional(&site), [48]);
    set_hard_budget(&mut site, 4_000, None);
    pass(&mut site, 10);
    assert!(provisional(&site)[0] >= 120);
}

#[test]
fn maintenance_counts_nowhere() {
    let mut site = site_at(ClusterVersion::BILLING);
    reserve(&mut site, |it| it.is_maintenance = true);
    site.submit(1, job("acme/speech", 1, 8));
    pass(&mut site, 10);
    assert_eq!(site.holding([1]), [1]);
    assert!(provisional(&site).is_empty());
}

#[test]
fn an_earlier_reservation_counts_from_the_upgrade_unless_it_evicts() {
    for (evicts, expected) in [(false, vec![40]), (true, Vec::new())] {
        let mut site = site_at(ClusterVersion::KEY_ROTATION);
        reserve(&mut site, |it| it.evicts = evicts);
        pass(&mut site, 10);
        site.raise_to(ClusterVersion::BILLING);
        pass(&mut site, 5);
        assert_eq!(provisional(&site), expected);
    }
}
