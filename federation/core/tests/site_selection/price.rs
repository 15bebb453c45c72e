//! The costs of sites, and how long a job waits for its home.

use specs::id::JobId;
use specs::signals::Weights;
use specs::unit::{MicroEuro, Millis};

use super::*;

#[test]
fn a_job_goes_to_the_site_that_costs_least_and_to_no_other() {
    for (giga, iris, best) in [(300, 200, "iris"), (200, 300, "giga"), (200, 200, "giga")] {
        let mut all = Federation::found();
        all.berlin.set_price(300);
        all.giga().set_price(giga);
        all.iris().set_price(iris);
        all.exchange();
        all.submit(2, job("acme", 2, 8));
        assert_eq!(all.goes_to(2).as_deref(), Some(best));
        let loans =
            ["giga", "iris"].map(|site| all.berlin.state.loans_to(&site.parse().unwrap()).count());
        assert_eq!(loans.iter().sum::<usize>(), 1, "one loan is drawn");
    }
}

#[test]
fn carbon_water_energy_and_pue_count_as_costs() {
    let cases = [
        SetCostsRequest { carbon: Some(400), ..no_costs() },
        SetCostsRequest { water: Some(90_000), ..no_costs() },
        SetCostsRequest { energy: Some(MicroEuro(200_000)), ..no_costs() },
    ];
    for worse in cases {
        let better = SetCostsRequest {
            carbon: worse.carbon.map(|it| it / 2),
            water: worse.water.map(|it| it / 2),
            energy: worse.energy.map(|it| MicroEuro(it.0 / 2)),
            ..no_costs()
        };
        let mut all = Federation::found();
        all.berlin.set_costs(worse.clone());
        all.giga().set_costs(worse);
        all.iris().set_costs(better.clone());
        all.exchange();
        all.submit(2, job("acme", 1, 8));
        assert_eq!(all.goes_to(2).as_deref(), Some("iris"), "{better:?}");
    }
    let mut all = Federation::found();
    let energy =
        |pue| SetCostsRequest { energy: Some(MicroEuro(200_000)), pue: Some(pue), ..no_costs() };
    all.berlin.set_costs(energy(2_000));
    all.giga().set_costs(energy(1_900));
    all.iris().set_costs(energy(1_100));
    all.exchange();
    all.submit(2, job("acme", 1, 8));
    assert_eq!(all.goes_to(2).as_deref(), Some("iris"));
}

#[test]
fn weights_change_the_choice_of_site() {
    let mut all = Federation::found();
    all.berlin.set_price(300);
    all.giga().set_price(200);
    all.iris().set_price(210);
    all.giga().set_costs(SetCostsRequest { carbon: Some(700), ..no_costs() });
    all.iris().set_costs(SetCostsRequest { carbon: Some(50), ..no_costs() });
    all.exchange();
    // 0.65 kg of carbon in an hour are worth 5 cents, or half a euro.
    all.submit(2, job("acme", 1, 8));
    assert_eq!(all.goes_to(2).as_deref(), Some("giga"));
    all.berlin.set_weights(Weights { carbon: MicroEuro(800_000), ..Weights::default() });
    all.submit(3, job("acme", 1, 8));
    assert_eq!(all.goes_to(3).as_deref(), Some("iris"));
}

#[test]
fn stale_costs_are_ignored_and_reported() {
    let mut all = Federation::found();
    for (site, carbon) in [(0, 500), (1, 100)] {
        all.hosts[site].set_costs(SetCostsRequest { carbon: Some(carbon), ..no_costs() });
    }
    all.berlin.set_weights(Weights { stale_after: Millis(60_000), ..Weights::default() });
    all.pass(100);
    all.giga().set_costs(SetCostsRequest { carbon: Some(500), ..no_costs() });
    all.exchange();
    all.submit(2, job("acme", 8, 8));
    all.pass(10);
    let cost = all.berlin.site_why(2, "iris").cost;
    assert!(cost.is_none(), "eight nodes are more than it has");
    all.submit(3, job("acme", 1, 8));
    all.berlin.poll();
    let cost = all.berlin.site_why(3, "iris").cost.unwrap();
    assert_eq!(cost.stale, ["carbon, reported 1 min ago"]);
    assert!(all.berlin.site_why(3, "giga").cost.unwrap().stale.is_empty());
    assert_eq!(all.goes_to(3).as_deref(), Some("giga"), "by the order of names");
}

#[test]
fn missing_costs_neither_help_nor_harm_a_site() {
    let mut all = Federation::found();
    all.berlin.set_price(200);
    all.iris().set_price(200);
    all.exchange();
    all.submit(2, job("acme", 1, 8));
    assert_eq!(all.goes_to(2).as_deref(), Some("giga"), "by the order of names");
    all.iris().set_price(150);
    all.exchange();
    all.submit(3, job("acme", 1, 8));
    assert_eq!(all.goes_to(3).as_deref(), Some("iris"));
}

#[test]
fn a_job_waits_at_home_until_waiting_costs_more_than_spilling() {
    let mut all = Federation::found();
    all.berlin.set_price(200);
    all.giga().set_price(220);
    all.iris().set_price(220);
    all.exchange();
    // An hour at 20 cents more, and an hour sooner is worth a euro: twelve minutes.
    all.submit(2, JobSpec { time_limit: Millis(3_600_000), ..job("acme", 1, 8) });
    all.pass(700);
    assert_eq!(all.berlin.loaned_to(2), None);
    let answer = all.berlin.site_why(2, "giga");
    assert!(answer.constraint.contains("2.20 € a GPU-hour, at home 2.00 €"), "{answer:?}");
    assert!(answer.constraint.contains("waits 12 min at home first"), "{answer:?}");
    assert_eq!(answer.cost.unwrap().patience, Millis(720_000));
    all.pass(40);
    assert_eq!(all.berlin.loaned_to(2), Some("giga"));
}

#[test]
fn a_job_does_not_wait_at_home_for_gpus_beyond_its_quota() {
    // GPUs in use may become free later, but a quota below the request never suffices.
    for (most, waits) in [(8, true), (7, false)] {
        let mut all = Federation::found();
        all.berlin.set_price(200);
        all.giga().set_price(220);
        all.giga().add_node("giga-9", "rtx-pro-6000", 8);
        all.berlin.set_quota("acme", Some("b200"), 0, most);
        all.exchange();
        let gpu_classes = ["rtx-pro-6000", "b200"].map(|class| class.parse().unwrap()).to_vec();
        let time_limit = Millis(3_600_000);
        all.submit(2, JobSpec { gpu_classes, time_limit, ..job("acme", 1, 8) });
        all.pass(60);
        assert_eq!(all.berlin.loaned_to(2), (!waits).then_some("giga"), "{most}");
    }
}

#[test]
fn a_job_that_had_much_work_waits_longer_at_home() {
    let mut all = Federation::found();
    let rate = Weights { work_rate_micro: 125_000, ..Weights::default() };
    all.berlin.set_weights(rate);
    // One GPU-hour short of eight is an eighth of what makes a day of it, to the fourth power.
    all.berlin.start(1);
    all.berlin.now += 1_800_000;
    let lost = specs::wire::agent::Outcome::of(specs::wire::agent::Ending::Lost, "");
    all.berlin.end(1, Millis(1_800_000), &lost);
    all.submit(2, JobSpec { priority: 90, ..job("acme", 1, 8) });
    for host in &mut all.hosts {
        host.now = all.berlin.now;
    }
    all.exchange();
    assert_eq!(all.berlin.holding([1, 2]), [2]);
    // Four GPU-hours times an eighth: half, to the fourth power a sixteenth of a day.
    all.pass(5_300);
    assert_eq!(all.berlin.loaned_to(1), None);
    assert_eq!(all.berlin.site_why(1, "giga").cost.unwrap().patience, Millis(5_400_000));
    all.pass(120);
    assert_eq!(all.berlin.loaned_to(1), Some("giga"));
}

#[test]
fn a_better_site_that_grants_nothing_is_waited_for_no_longer_than_a_moment() {
    let mut all = Federation::found();
    all.submit(2, job("acme", 2, 8));
    assert_eq!(all.goes_to(2).as_deref(), Some("giga"));
    // The rest of a grant at giga is available; iris would be better, but does not report again.
    all.berlin.apply(Command::CancelJob(CancelJob { job: JobId(2), at: Timestamp(0) }));
    all.exchange();
    all.iris().set_price(10);
    all.berlin.set_price(300);
    all.giga().set_price(250);
    all.exchange();
    all.submit(3, job("acme", 1, 8));
    all.berlin.poll();
    assert_eq!(all.berlin.loaned_to(3), None, "iris is asked");
    all.berlin.now += 2_000;
    all.berlin.poll();
    assert_eq!(all.berlin.loaned_to(3), None);
    all.berlin.now += 1_000;
    all.berlin.poll();
    assert_eq!(all.berlin.loaned_to(3), Some("giga"));
}

#[test]
fn a_host_reports_free_nodes_and_waiting_times() {
    let mut all = Federation::found();
    let home = "berlin".parse().unwrap();
    let giga = all.giga();
    giga.set_quota("acme", None, 0, 1_000);
    for id in 10..13 {
        giga.submit(id, job("acme", 1, 8));
        giga.now += 60_000;
        giga.poll();
    }
    let report = giga.leader.ask_peer(Instant(giga.now), &giga.state, &home).unwrap();
    let outlook = &report.outlook[0];
    let free: Vec<(u32, u32)> = outlook.free.iter().map(|it| (it.gpus.0, it.nodes)).collect();
    assert_eq!(free, [(8, 1)]);
    let waits: Vec<_> = outlook.waits.iter().map(|it| (it.nodes_max, it.wait.0)).collect();
    assert_eq!(waits, [(1, 60_000)]);
    let mut spec = job("acme", 3, 8);
    spec.placement.sites = vec!["giga".parse().unwrap()];
    all.submit(2, spec);
    all.exchange();
    let answer = all.berlin.site_why(2, "giga");
    assert_eq!(answer.constraint, "1 nodes with 8 free b200, the job needs 3");
    assert_eq!(answer.change, "2 more nodes with 8 free b200");
}

#[test]
fn a_binding_quota_is_reported_for_every_site() {
    let mut all = Federation::found();
    all.berlin.set_quota("acme", None, 0, 12);
    all.submit(2, job("acme", 1, 8));
    all.exchange();
    for site in ["berlin", "giga", "iris"] {
        let answer = all.berlin.site_why(2, site);
        assert!(
            answer.constraint.starts_with("quota: acme may hold 12 GPUs and holds 8"),
            "{answer:?}"
        );
        assert!(answer.change.contains("federation account set acme --max 16"), "{answer:?}");
    }
    let state = &all.berlin.state;
    let view = federation_core::job_view(state, state.jobs.get(&JobId(2)).unwrap(), None);
    assert_eq!(view.reason, "waits for quota: acme may hold 12 GPUs and holds 8");
}
