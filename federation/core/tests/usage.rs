//! Usage records, their signatures, and budgets.
#![allow(clippy::unwrap_used, reason = "tests")]

mod prices;
mod settlement;

use federation_core::{
    Command, Leader, RemoveAccount, RestorePlan, SetBudget, SetCosts, SetPeering, current_batch,
    restore,
};
use specs::codec::Message;
use specs::id::{JobId, LeaseId, Revision};
use specs::site::PeeringStage;
use specs::unit::{Instant, MicroEuro, Millis, Timestamp};
use specs::usage::{
    BudgetChange, DAY, GpuLoad, MICROS_PER_HOUR, MeterReading, RecordStatus, UsageRecord,
};
use specs::version::ClusterVersion;
use specs::wire::agent::{AttemptReport, Ending, Outcome};
use specs::wire::client::{JobState, SetCostsRequest, SetPriceRequest};

use crate::common::{Site, ended, gang, job, running};

const HOUR: Millis = Millis(3_600_000);
const EURO: u64 = 1_000_000_000;

fn site(name: &str, version: ClusterVersion) -> Site {
    let mut site = Site::builder(name).version(version).build();
    site.start_agent("n1", 8);
    site
}

/// A site on which a job of `acme/vision` has started on two GPUs.
fn busy_site(version: ClusterVersion) -> Site {
    let mut site = site("berlin", version);
    site.set_quota("acme", None, 0, 8);
    set_prices(&mut site, 2, 1);
    site.submit(1, job("acme/vision", 1, 2));
    site.poll();
    report(&mut site, running(1), Millis::ZERO);
    site
}

fn report(site: &mut Site, attempt: AttemptReport, ran: Millis) {
    let reading = MeterReading { lease: attempt.lease, ran, ..MeterReading::default() };
    let mut report = site.next_report("n1", 1, 8, vec![attempt]);
    report.readings = vec![reading];
    site.deliver(&report);
}

fn finish(site: &mut Site, ran: Millis) {
    report(site, ended(1, Outcome::exited(0, 0)), ran);
}

fn set_prices(site: &mut Site, gpu_hour: u64, kilowatt_hour: u64) {
    let request = SetCostsRequest {
        prices: vec![SetPriceRequest { class: None, price: MicroEuro(gpu_hour * 1_000_000) }],
        energy: Some(MicroEuro(kilowatt_hour * 1_000_000)),
        ..SetCostsRequest::decode(&[]).unwrap()
    };
    site.apply(Command::SetCosts(SetCosts { request, at: site.wall() }));
}

fn set_budget(site: &mut Site, hours: u64, is_monthly: Option<bool>) {
    let change = BudgetChange {
        gpu_micros: Some(hours * MICROS_PER_HOUR),
        is_monthly,
        ..BudgetChange::default()
    };
    site.apply(Command::SetBudget(SetBudget {
        account: "acme".parse().unwrap(),
        change,
        at: site.wall(),
    }));
}

fn gpu_seconds(site: &Site) -> Vec<u64> {
    site.usage.iter().map(|it| it.record.gpu_micros / 1_000_000).collect()
}

fn statuses(site: &Site) -> Vec<RecordStatus> {
    site.usage.iter().map(|it| it.status).collect()
}

struct Lending {
    home: Site,
    host: Site,
}

impl Lending {
    /// The home has placed a job on two GPUs of the host, which does not know that yet.
    fn placed(home: ClusterVersion, host: ClusterVersion) -> Self {
        let mut it =
            Self { home: Site::builder("berlin").version(home).build(), host: site("giga", host) };
        it.home.join("giga");
        it.host.join("berlin");
        set_prices(&mut it.host, 2, 0);
        it.home.submit(1, gang(1, 2));
        for _ in 0..100 {
            if it.home.holding([1]).is_empty() {
                it.exchange();
            }
        }
        it
    }

    /// The job has run for an hour and ended. The home does not know its end yet.
    fn ended(home: ClusterVersion, host: ClusterVersion) -> Self {
        let mut it = Self::placed(home, host);
        it.exchange();
        let started_at = it.host.wall();
        it.host.heartbeat("n1", 1, 8, vec![AttemptReport { started_at, ..running(1) }]);
        set_prices(&mut it.host, 4, 0);
        it.host.report_to(&mut it.home);
        it.home.advance(HOUR);
        it.host.advance(HOUR);
        let end = AttemptReport {
            started_at,
            ended_at: it.host.wall(),
            ..ended(1, Outcome::exited(0, 0))
        };
        it.host.heartbeat("n1", 1, 8, vec![end]);
        it
    }

    fn exchange(&mut self) {
        self.host.report_to(&mut self.home);
        for site in [&mut self.home, &mut self.host] {
            site.advance(Millis(1_000));
            site.poll();
        }
    }
}

#[test]
fn attempt_keeps_its_price_and_pays_the_mean_price_of_energy() {
    let mut site = busy_site(ClusterVersion::USAGE);
    site.advance(HOUR);
    set_prices(&mut site, 4, 5);
    site.advance(HOUR.times(3));
    finish(&mut site, HOUR.times(4));
    let totals = site.usage[0].record.totals();
    assert_eq!(totals.nano_euros, Some((8 * 2 + 2 + 6 * 5) * EURO));
    assert_eq!(totals.co2_micrograms, None);
}

#[test]
fn exclusive_attempt_pays_for_its_node_and_for_the_energy_of_its_own_gpus() {
    let mut site = site("berlin", ClusterVersion::BILLING);
    set_prices(&mut site, 2, 1);
    let mut spec = gang(1, 1);
    spec.needs.0.exclusive = true;
    site.submit(1, spec);
    site.poll();
    report(&mut site, running(1), Millis::ZERO);
    site.advance(HOUR);
    finish(&mut site, HOUR);
    let totals = site.usage[0].record.totals();
    assert_eq!([totals.gpu_micros, totals.used_micros()], [8 * MICROS_PER_HOUR, MICROS_PER_HOUR]);
    assert_eq!(totals.nano_euros, Some((8 * 2 + 1) * EURO));
}

#[test]
fn only_a_fault_of_the_site_marks_the_time_since_the_checkpoint() {
    let fenced = Outcome::of(Ending::Fenced, "its lease expired");
    for (version, outcome, hours) in [
        (ClusterVersion::BILLING, fenced.clone(), 2 * 29),
        (ClusterVersion::BILLING, Outcome::exited(1, 0), 0),
        (ClusterVersion::USAGE, fenced, 0),
    ] {
        let mut site = busy_site(version);
        let saved_at = site.wall().after(HOUR);
        site.advance(HOUR.times(30));
        report(&mut site, ended(1, Outcome { saved_at, ..outcome }), HOUR.times(30));
        let totals = site.usage[0].record.totals().plus(site.usage[1].record.totals());
        assert_eq!(
            [totals.lost_micros, totals.lost_nano_euros],
            [hours * MICROS_PER_HOUR, hours * 3 * EURO]
        );
    }
}

#[test]
fn each_day_has_one_record_whatever_the_leaders_clock_does() {
    let mut site = busy_site(ClusterVersion::USAGE);
    site.advance(DAY.times(5));
    report(&mut site, running(1), DAY);
    report(&mut site, running(1), HOUR);
    assert_eq!(gpu_seconds(&site), [2 * 86_399]);
    finish(&mut site, DAY.times(2));
    assert_eq!(gpu_seconds(&site), [2 * 86_399, 2 * 86_400, 2]);
}

#[test]
fn absurd_reading_fills_no_calendar() {
    let mut site = busy_site(ClusterVersion::USAGE);
    finish(&mut site, Millis(u64::MAX));
    assert_eq!(site.usage.len(), 2);
}

#[test]
fn lost_node_counts_until_it_was_last_heard() {
    let mut site = busy_site(ClusterVersion::USAGE);
    site.advance(Millis(7_000));
    report(&mut site, running(1), Millis(7_000));
    site.suspect_silence();
    for _ in 0..4 {
        site.advance(HOUR);
        site.poll();
    }
    assert_eq!(gpu_seconds(&site), [14]);
}

#[test]
fn running_attempt_counts_from_the_upgrade() {
    let mut site = busy_site(ClusterVersion::FILES);
    site.advance(HOUR.times(3));
    site.raise_to(ClusterVersion::USAGE);
    site.poll();
    site.advance(HOUR);
    finish(&mut site, HOUR.times(4));
    assert_eq!(gpu_seconds(&site), [7_200]);
}

#[test]
fn budget_counts_running_attempts_under_a_new_leader_and_renews() {
    let mut site = busy_site(ClusterVersion::USAGE);
    site.advance(HOUR);
    report(&mut site, running(1), HOUR);
    site.leader = Leader::new(site.instant(), 2);
    set_budget(&mut site, 2, None);
    site.submit(2, job("acme", 1, 1));
    site.submit(3, gang(1, 1));
    site.poll();
    assert_eq!(site.holding(1..=3), [1, 3]);
    finish(&mut site, HOUR);
    for (days, state) in [(30, JobState::Queued), (1, JobState::Starting)] {
        for span in [DAY.times(days), HOUR] {
            site.advance(span);
            site.poll();
        }
        assert_eq!(site.state_of(2), state);
    }
}

#[test]
fn single_budget_counts_from_its_start_and_a_purge_clears_the_month() {
    let mut site = busy_site(ClusterVersion::USAGE);
    let account = "acme".parse().unwrap();
    site.advance(HOUR);
    set_budget(&mut site, 1, Some(false));
    site.advance(HOUR);
    finish(&mut site, HOUR.times(2));
    set_budget(&mut site, 9, None);
    assert_eq!(
        site.leader.budget(&site.state, &account).unwrap().used.gpu_micros,
        2 * MICROS_PER_HOUR
    );
    site.apply(Command::RemoveAccount(RemoveAccount { account, listed_in: Revision(0) }));
    assert!(site.state.spending.is_empty() && site.state.budgets.is_empty());
}

#[test]
fn repeated_batch_is_countersigned_once() {
    let Lending { mut home, mut host } =
        Lending::ended(ClusterVersion::USAGE, ClusterVersion::USAGE);
    host.clone().report_to(&mut home);
    home.leader = Leader::new(home.instant(), 2);
    host.report_to(&mut home);
    for site in [home, host] {
        assert_eq!(statuses(&site), [RecordStatus::Countersigned]);
        assert_eq!(site.usage[0].record.totals().nano_euros, Some(4 * EURO));
        assert!(site.state.unbilled.is_empty() && site.state.outbox.is_empty());
    }
}

#[test]
fn home_disputes_records_that_exceed_its_loans() {
    type Forgery = fn(&mut UsageRecord);
    let forgeries: [(Forgery, &str); 5] = [
        (|it| it.attempt.gpu_milli += 1_000, "bills 3 b200 GPUs"),
        (|it| it.attempt.class = "h100".parse().unwrap(), "bills 2 h100 GPUs"),
        (|it| it.gpu_micros += 2 * MICROS_PER_HOUR, "bills 7200 s"),
        (|it| it.attempt.price = Some(MicroEuro(4_000_000)), "a price of 4 EUR"),
        (|it| it.attempt.job = JobId(9), "no unbilled loan"),
    ];
    for (forge, reason) in forgeries {
        let Lending { mut home, mut host } =
            Lending::ended(ClusterVersion::USAGE, ClusterVersion::USAGE);
        let mut report =
            host.leader.ask_peer(host.instant(), &host.state, home.state.own().unwrap()).unwrap();
        forge(&mut report.usage.as_mut().unwrap().batch.as_mut().unwrap().records[0]);
        home.receive(&report);
        host.report_to(&mut home);
        assert!(home.state.spending.is_empty());
        for site in [home, host] {
            assert_eq!(statuses(&site), [RecordStatus::Disputed]);
            let text = &site.state.settlements.values().next().unwrap().disputes[0].text;
            assert!(text.contains(reason), "{text}");
        }
    }
}

#[test]
fn hour_cannot_be_billed_again_on_another_day() {
    let Lending { mut home, mut host } =
        Lending::ended(ClusterVersion::USAGE, ClusterVersion::USAGE);
    let mut report =
        host.leader.ask_peer(host.instant(), &host.state, home.state.own().unwrap()).unwrap();
    let records = &mut report.usage.as_mut().unwrap().batch.as_mut().unwrap().records;
    *records = vec![UsageRecord { is_last: false, ..records[0].clone() }; 3];
    records[2].period.start = Timestamp(DAY.0);
    home.receive(&report);
    assert_eq!(
        statuses(&home),
        [RecordStatus::Countersigned, RecordStatus::Disputed, RecordStatus::Disputed]
    );
}

#[test]
fn loan_below_the_hosts_price_is_placed_again() {
    let mut it = Lending::placed(ClusterVersion::USAGE, ClusterVersion::USAGE);
    set_prices(&mut it.host, 4, 0);
    (0..5).for_each(|_| it.exchange());
    let prices: Vec<_> = it.host.state.meters.values().map(|meter| meter.attempt.price).collect();
    assert_eq!(prices, [Some(MicroEuro(4_000_000))]);
    assert_eq!(it.home.state.jobs.get(&JobId(1)).unwrap().losses, 0);
}

#[test]
fn records_with_an_earlier_release_are_unsigned() {
    let mut borrowed = Lending::ended(ClusterVersion::USAGE, ClusterVersion::FILES);
    borrowed.exchange();
    for site in [borrowed.home, Lending::ended(ClusterVersion::FILES, ClusterVersion::USAGE).host] {
        assert_eq!(statuses(&site), [RecordStatus::Unsigned]);
        assert_eq!(site.usage[0].record.totals().nano_euros, Some(4 * EURO));
    }
}

#[test]
fn host_is_not_drained_before_its_records_are_answered() {
    let Lending { mut home, mut host } =
        Lending::ended(ClusterVersion::USAGE, ClusterVersion::USAGE);
    let peer = home.state.own().unwrap().clone();
    host.apply(Command::SetPeering(SetPeering {
        peer: peer.clone(),
        stage: PeeringStage::Leaving,
        deadline: None,
    }));
    for _ in 0..10 {
        let mut report = host.leader.ask_peer(host.instant(), &host.state, &peer).unwrap();
        assert_eq!(report.stage, Some(PeeringStage::Leaving));
        report.usage.as_mut().unwrap().batch = None;
        home.receive(&report);
        let orders = home.leader.peer_orders(&home.state, &report).unwrap();
        for command in
            host.leader.handle_peer_orders(host.instant(), host.wall(), &host.state, &orders)
        {
            host.apply(command);
        }
        host.advance(Millis(1_000));
        host.poll();
    }
    assert!(host.state.guests.is_empty());
}

#[test]
fn home_closes_a_loan_whose_records_a_restore_has_lost() {
    let Lending { mut home, mut host } =
        Lending::ended(ClusterVersion::USAGE, ClusterVersion::USAGE);
    let plan = RestorePlan {
        at: host.wall(),
        address: "giga:1".into(),
        request: "restore".parse().unwrap(),
    };
    host.state = restore(&host.state, &plan).0;
    assert_eq!(current_batch(&host.state, home.state.own().unwrap()), None);
    for _ in 0..2 {
        host.advance(HOUR);
        host.poll();
    }
    host.report_to(&mut home);
    home.advance(DAY.times(36));
    home.poll();
    assert_eq!((statuses(&home), gpu_seconds(&home)), (vec![RecordStatus::Unsigned], vec![7_200]));
}

#[test]
fn a_load_counts_only_while_it_is_recent_and_only_for_a_lease_of_its_node() {
    let mut site = busy_site(ClusterVersion::ENDPOINTS);
    site.start_agent("n2", 8);
    let load = GpuLoad { gpus: 2, percent_sum: 150, memory_mib: 7 };
    for node in ["n1", "n2"] {
        let mut report = site.next_report(node, 1, 8, vec![running(1)]);
        report.readings = vec![MeterReading { lease: LeaseId(1), ..MeterReading::default() }];
        report.gpu_loads = [(LeaseId(1), load), (LeaseId(2), load)].into();
        site.deliver(&report);
    }
    assert_eq!(site.leader.job_loads(Instant(site.now), &site.state), [(JobId(1), load)]);
    assert_eq!(site.leader.job_loads(Instant(site.now + 60_000), &site.state), []);
}
