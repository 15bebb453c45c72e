//! Closed months, later settings, and withheld names.

use federation_core::{SetIsolation, SetPeering, SetWeights, closes_of, departure_closes_of};
use specs::signals::Weights;
use specs::site::{IsolationChange, PeeringStage};
use specs::usage::MonthClose;

use super::*;

const BILLING: ClusterVersion = ClusterVersion::BILLING;
const JANUARY: Millis = Millis(31 * DAY.0);

impl Lending {
    fn exchange_both_ways(&mut self) {
        for _ in 0..6 {
            self.exchange();
            self.home.report_to(&mut self.host);
        }
    }

    fn pass(&mut self, span: Millis) {
        self.home.advance(span);
        self.host.advance(span);
    }

    /// Ends the peering from the home, and returns the departure's closes at both sites.
    fn depart(&mut self, stage: PeeringStage) -> [Vec<MonthClose>; 2] {
        let [home, host] = [&self.home, &self.host].map(|it| it.state.own().unwrap().clone());
        let command = SetPeering { peer: host.clone(), stage, deadline: None };
        self.home.apply(Command::SetPeering(command));
        for _ in 0..1_000 {
            if self.host.state.peers.contains(&home) && stage != PeeringStage::Forced {
                self.host.report_to(&mut self.home);
            }
            let is_heard = self.host.state.peers.contains(&home)
                && self.host.state.peering(&home).stage != PeeringStage::Forced;
            if self.home.state.peers.contains(&host) && is_heard {
                self.home.report_to(&mut self.host);
            }
            self.pass(Millis(1_000));
            self.home.poll();
            self.host.poll();
        }
        assert!(
            self.home.state.peers.is_empty(),
            "{stage:?}: {:?}",
            self.home.state.peering(&host).stage
        );
        [(&self.home, host), (&self.host, home)]
            .map(|(site, peer)| departure_closes_of(&site.state, &peer, Timestamp(0)))
    }

    /// The close of the first month, which both sites must agree on.
    fn close(&self) -> Option<MonthClose> {
        let mut closes = closes_of(&self.home.state, self.host.state.own().unwrap(), Timestamp(0));
        assert_eq!(
            closes,
            closes_of(&self.host.state, self.home.state.own().unwrap(), Timestamp(0))
        );
        closes.pop()
    }
}

fn set_watts(site: &mut Site, gpu_watts: u32) {
    let weights = Weights { gpu_watts, ..Weights::default() };
    site.apply(Command::SetWeights(SetWeights { weights, at: Some(site.wall()) }));
}

#[test]
fn each_hour_keeps_its_estimate_and_its_price_of_energy() {
    let mut site = busy_site(BILLING);
    site.advance(HOUR);
    set_watts(&mut site, 3_000);
    set_prices(&mut site, 2, 5);
    site.advance(HOUR);
    set_watts(&mut site, 9_000);
    finish(&mut site, HOUR.times(2));
    let totals = site.usage[0].record.totals();
    assert_eq!(totals.millijoules, (2 + 6) * MICROS_PER_HOUR);
    assert_eq!(totals.nano_euros, Some((4 * 2 + 2 + 6 * 5) * EURO));
}

#[test]
fn first_price_of_energy_does_not_apply_to_earlier_time() {
    let mut site = site("berlin", BILLING);
    site.submit(1, gang(1, 1));
    site.poll();
    report(&mut site, running(1), Millis::ZERO);
    site.advance(HOUR.times(3));
    set_prices(&mut site, 2, 1);
    site.advance(HOUR);
    finish(&mut site, HOUR.times(4));
    assert_eq!(site.usage[0].record.totals().nano_euros, Some(EURO));
}

#[test]
fn full_history_keeps_the_price_of_earlier_time() {
    let mut site = busy_site(BILLING);
    site.advance(HOUR);
    for step in 0..4_100 {
        let energy = Some(MicroEuro(8_000_000 + step));
        let request = SetCostsRequest { energy, ..SetCostsRequest::decode(&[]).unwrap() };
        let command = Command::SetCosts(SetCosts { request, at: site.wall() });
        // The fixture would encode the whole history after each command.
        federation_core::apply(&mut site.state, &command);
        site.advance(Millis(1));
    }
    finish(&mut site, HOUR);
    assert!(site.usage[0].record.rates.price.unwrap().abs_diff(1_000_000) < 1_000);
}

#[test]
fn month_closes_when_both_clocks_have_passed_it() {
    for is_home_ahead in [false, true] {
        let mut it = Lending::ended(BILLING, BILLING);
        it.exchange_both_ways();
        let ahead = if is_home_ahead { &mut it.home } else { &mut it.host };
        ahead.advance(JANUARY);
        it.exchange_both_ways();
        assert_eq!(it.close(), None);
        it.pass(JANUARY);
        it.exchange_both_ways();
        assert_eq!(it.close().unwrap().months.end, Timestamp(JANUARY.0));
    }
}

#[test]
fn departure_closes_the_running_month_with_its_last_batch() {
    let mut it = Lending::ended(ClusterVersion::V35, ClusterVersion::V35);
    let [at_home, at_host] = it.depart(PeeringStage::Leaving);
    assert_eq!(at_home, at_host);
    assert_eq!(at_home[0].last_batches.len(), 1);
    assert!(it.host.state.peers.is_empty());
}

#[test]
fn departure_by_force_or_from_an_older_peer_closes_nothing() {
    for (host, stage) in
        [(ClusterVersion::V35, PeeringStage::Forced), (BILLING, PeeringStage::Leaving)]
    {
        let mut it = Lending::ended(ClusterVersion::V35, host);
        it.exchange_both_ways();
        assert_eq!(it.depart(stage), [[], []]);
    }
}

#[test]
fn close_waits_for_the_records_of_a_partition() {
    let mut it = Lending::ended(BILLING, BILLING);
    it.pass(JANUARY);
    it.exchange_both_ways();
    assert_eq!(statuses(&it.host), [RecordStatus::Countersigned]);
    assert_eq!(it.close().unwrap().last_batches.len(), 1);
}

#[test]
fn restored_site_closes_no_month_before_it_has_fetched_its_batches() {
    let mut it = Lending::ended(BILLING, BILLING);
    it.exchange_both_ways();
    it.pass(JANUARY);
    let plan = RestorePlan {
        at: it.home.wall(),
        address: "berlin:1".into(),
        request: "restore".parse().unwrap(),
    };
    it.home.state = restore(&it.home.state, &plan).0;
    for _ in 0..2 {
        it.pass(HOUR);
        it.home.poll();
    }
    assert_eq!(it.home.state.recovering, None);
    it.exchange_both_ways();
    assert_eq!(it.close(), None);
}

#[test]
fn earlier_months_close_after_both_upgrades() {
    let mut it = Lending::ended(ClusterVersion::USAGE, ClusterVersion::USAGE);
    it.exchange();
    it.pass(JANUARY);
    it.home.raise_to(BILLING);
    it.exchange_both_ways();
    assert_eq!(it.close(), None);
    it.host.raise_to(BILLING);
    it.exchange_both_ways();
    assert_eq!(it.close().unwrap().last_batches.len(), 1);
}

#[test]
fn home_disputes_a_record_of_a_closed_month() {
    let mut it = Lending::ended(BILLING, BILLING);
    let home = it.home.state.own().unwrap().clone();
    let mut late = current_batch(&it.host.state, &home).unwrap();
    late.receipt.number += 1;
    it.pass(JANUARY);
    it.exchange_both_ways();
    let mut report = it.host.leader.ask_peer(it.host.instant(), &it.host.state, &home).unwrap();
    report.usage.as_mut().unwrap().batch = Some(late);
    it.home.receive(&report);
    let disputes = &it.home.state.settlements.values().next().unwrap().disputes;
    assert!(disputes[0].text.ends_with("its month is closed"));
}

#[test]
fn withheld_names_reach_no_meter_and_accounts_stay_apart() {
    let home = Site::builder("berlin").version(BILLING).build();
    let mut it = Lending { home, host: site("giga", ClusterVersion::KEY_ROTATION) };
    it.home.join("giga");
    it.host.join("berlin");
    let change = IsolationChange { withholds_names: Some(true), ..IsolationChange::default() };
    it.home.apply(Command::SetIsolation(SetIsolation { change }));
    for (id, account) in [(1, "acme"), (2, "initech")] {
        it.home.set_quota(account, None, 0, 8);
        it.home.submit(id, job(account, 1, 1));
    }
    for expected in [0, 2] {
        for _ in 0..1_000 {
            if it.host.state.meters.len() < 2 {
                it.host.heartbeat("n1", 1, 8, Vec::new());
                it.exchange();
            }
        }
        assert_eq!(it.host.state.meters.len(), expected);
        it.host.raise_to(BILLING);
    }
    assert_eq!(it.host.state.guest_uids.len(), 2);
    for meter in it.host.state.meters.values() {
        let tags = &meter.tags;
        assert!(tags.account.as_str().starts_with("withheld-"));
        assert_eq!([&tags.user, &tags.name], ["withheld"; 2]);
    }
}
