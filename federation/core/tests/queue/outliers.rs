//! Outliers: GPUs whose burn-in results are worse than, or differ from, those of the same model.

use federation_core::{Alarm, Command, CordonGpu, Leader, Reply, SetHealthLimits};
use specs::codec::Blob;
use specs::gpu::measure::{ComparisonGroup, Digests, MEMORY, OutlierSeverity};
use specs::gpu::{
    BurnInEnd, BurnInResult, BurnInTier, EarlierResults, GpuHealth, GpuReport, GpuState,
    HealthLimits, SignedProof,
};
use specs::id::{GpuIndex, Revision};
use specs::unit::{Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::NodeOrders;

use crate::common::{Site, job};
use crate::queue::proof_demands::{proving, report_health, report_of};

const SOUND: u64 = 4_000_000;
const SLOW: u64 = 3_500_000;
/// A new leader cordons no GPU for this long.
const HOLD_AFTER: u64 = 30_000;

fn result(number: u64, rate: u64) -> BurnInResult {
    BurnInResult {
        number: Revision(number),
        tier: BurnInTier::T2,
        end: BurnInEnd::Passed,
        why: String::new(),
        ended_at: Timestamp(0),
        took: Millis(1),
        numbers: [(MEMORY.to_owned(), rate)].into(),
        make: Some(ComparisonGroup { product: "NVIDIA B200".into(), ..ComparisonGroup::default() }),
        capped: false,
        digests: None,
    }
}

/// The node's agent reports the last burn-in result of its only GPU.
fn report_result(site: &mut Site, nth: usize, last: BurnInResult) {
    let blob = Blob::default;
    let proof = SignedProof { body: blob(), signature: blob(), certificate: blob().into() };
    let health = GpuHealth::new(GpuIndex(0), GpuState::Healthy, "");
    let proof = Some(proof);
    let last = Some(last.into());
    report_health(
        site,
        &format!("n{nth}"),
        vec![GpuReport { health, proof, due: None, last, passed: None, earlier: None }],
    );
}

/// The node's agent has restarted, and reports earlier results if the leader requests them.
fn report_earlier(site: &mut Site, nth: usize, results: Vec<BurnInResult>) {
    let node = format!("n{nth}");
    let health = |earlier| {
        let blob = Blob::default;
        let health = GpuHealth::new(GpuIndex(0), GpuState::Healthy, "");
        let proof =
            Some(SignedProof { body: blob(), signature: blob(), certificate: blob().into() });
        vec![GpuReport { health, proof, due: None, last: None, passed: None, earlier }]
    };
    report_health(site, &node, health(None));
    let orders = orders(site, &node);
    if orders.send_history {
        report_health(site, &node, health(Some(EarlierResults { results })));
    }
}

fn orders(site: &Site, node: &str) -> NodeOrders {
    let report = report_of(node, vec![]);
    site.leader.node_orders(Instant(site.now), &site.state, &report).unwrap()
}

/// A site with one GPU per node; the first `slow` GPUs are slow.
fn fleet(nodes: usize, slow: usize) -> Site {
    let mut site = proving("berlin", ClusterVersion::ENDINGS);
    withhold(&mut site, true);
    site.now += HOLD_AFTER;
    for nth in 0..nodes {
        site.add_node(&format!("n{nth}"), "b200", 1);
        report_result(
            &mut site,
            nth,
            result(1, if nth < slow { SLOW } else { SOUND + nth as u64 }),
        );
    }
    site
}

fn withhold(site: &mut Site, withholds_outliers: bool) {
    let limits = HealthLimits { withholds_outliers, ..HealthLimits::default() };
    assert_eq!(site.apply(Command::SetHealthLimits(SetHealthLimits { limits })), Reply::Done);
}

/// Polls for 20 seconds. Returns the cordon commands, and the last alarms about outliers.
fn poll_cordons(site: &mut Site) -> (Vec<CordonGpu>, Vec<Alarm>) {
    let mut held = Vec::new();
    let mut last = Vec::new();
    for _ in 0..20 {
        site.now += 1_000;
        let now = Instant(site.now);
        let at = Timestamp(site.now);
        let (commands, alarms) = site.leader.poll_commands(now, at, &site.state);
        for command in commands {
            if let Command::CordonGpu(it) = command {
                held.push(it.clone());
                assert_eq!(site.apply(Command::CordonGpu(it)), Reply::Done);
            }
        }
        let is_meant =
            |it: &Alarm| matches!(it, Alarm::GpusBehind { .. } | Alarm::DigestsDiffer { .. });
        last = alarms.into_iter().filter(is_meant).collect();
    }
    (held, last)
}

/// The numbers of compared GPUs, of slow GPUs with a warning, and of slow GPUs with a fault.
fn behind(site: &Site) -> (usize, usize, usize) {
    let it = site.leader.compared();
    assert_eq!(it.differing, (0, 0));
    (it.all, it.behind.0, it.behind.1)
}

fn release(site: &mut Site, nth: usize) {
    let node = format!("n{nth}").parse().unwrap();
    let index = GpuIndex(0);
    let it = CordonGpu { node, index, why: None };
    assert_eq!(site.apply(Command::CordonGpu(it)), Reply::Done);
}

/// Replaces the leader with one that was elected `HOLD_AFTER` ago.
fn new_leader(site: &mut Site) {
    site.leader = Leader::new(Instant(site.now - HOLD_AFTER), 2);
}

fn new_leader_with(site: &mut Site, nodes: impl Iterator<Item = (usize, u64, u64)>) {
    new_leader(site);
    for (nth, number, rate) in nodes {
        report_result(site, nth, result(number, rate));
    }
}

#[test]
fn disabling_outlier_cordons_lifts_only_automatic_ones() {
    let mut site = fleet(12, 1);
    assert_eq!(poll_cordons(&mut site).0.len(), 1);
    withhold(&mut site, false);
    let (cordons, alarms) = poll_cordons(&mut site);
    assert!(matches!(&cordons[..], [CordonGpu { why: None, .. }]), "{cordons:?}");
    assert_eq!((alarms, behind(&site)), (vec![], (12, 0, 1)));
    // An operator's cordon is not lifted.
    let node = "n3".parse().unwrap();
    let index = GpuIndex(0);
    let it = CordonGpu { node, index, why: Some("a noisy fan".into()) };
    site.apply(Command::CordonGpu(it));
    assert_eq!(poll_cordons(&mut site).0, vec![]);
}

#[test]
fn a_slow_gpu_is_cordoned_and_its_jobs_continue() {
    let mut site = fleet(12, 1);
    site.submit(1, job("acme", 12, 1));
    // The first cordon proposal is lost.
    let proposed = site.proposals();
    proposed.into_iter().filter(|it| !matches!(it, Command::CordonGpu(_))).for_each(|it| {
        site.apply(it);
    });
    assert_eq!(site.holding([1]), [1]);
    assert_eq!(poll_cordons(&mut site).0, []);
    let (held, alarms) = poll_cordons(&mut site);
    let why = held[0].why.as_deref().unwrap();
    assert_eq!((held.len(), held[0].node.as_str(), &alarms[..]), (1, "n0", &[][..]));
    assert!(
        why.starts_with("behind its fleet: memoryBytesPerSecond is 12.5 % low: 3500000"),
        "{why}"
    );
    assert!(why.ends_with("of 11 peers"), "{why}");
    assert_eq!(site.holding([1]), [1], "nothing is stopped");
    let found = site.leader.behind(&held[0].node, GpuIndex(0));
    assert_eq!((found.len(), found[0].lag), (1, OutlierSeverity::Fault));
    assert_eq!(behind(&site), (12, 0, 1));
}

#[test]
fn cordons_of_slow_gpus_are_limited_and_raise_an_alarm() {
    let mut site = fleet(40, 9);
    let (held, alarms) = poll_cordons(&mut site);
    assert_eq!(held.len(), 4, "a tenth of the class");
    assert_eq!(alarms, [Alarm::GpusBehind { gpus: 5 }]);
    // The next leader counts the existing cordons, and adds none.
    let reported = (0..40).map(|nth| (nth, 1, if nth < 9 { SLOW } else { SOUND }));
    new_leader_with(&mut site, reported);
    let (held, alarms) = poll_cordons(&mut site);
    assert_eq!((held.len(), alarms), (0, vec![Alarm::GpusBehind { gpus: 5 }]));
}

#[test]
fn a_released_gpu_is_judged_by_its_next_burn_in() {
    let mut site = fleet(12, 1);
    assert_eq!(poll_cordons(&mut site).0.len(), 1);
    release(&mut site, 0);
    assert_eq!(poll_cordons(&mut site).0.len(), 0, "it is to be burnt in first");
    // The next leader receives the old result again.
    let reported = (0..12).map(|nth| (nth, 1, if nth < 1 { SLOW } else { SOUND }));
    new_leader_with(&mut site, reported);
    assert_eq!(poll_cordons(&mut site).0.len(), 0);
    let node = "n0".parse().unwrap();
    let number = |site: &Site| {
        site.state.nodes.get(&node).unwrap().gpus[0].permit.as_ref().map(|it| it.number)
    };
    site.poll();
    let permit = number(&site).expect("the wish is permitted");
    report_result(&mut site, 0, result(permit.0, SLOW));
    assert_eq!(number(&site), None);
    assert_eq!(poll_cordons(&mut site).0.len(), 1, "it is as slow as before");
    release(&mut site, 0);
    // Its agent reports again.
    report_result(&mut site, 0, result(permit.0, SLOW));
    site.now += 1_000;
    site.poll();
    let permit = number(&site).expect("the wish is permitted");
    report_result(&mut site, 0, result(permit.0, SOUND));
    assert_eq!(poll_cordons(&mut site).0.len(), 0, "it was repaired");
    assert_eq!(behind(&site), (12, 0, 0));
}

#[test]
fn a_site_without_proofs_cordons_no_outliers() {
    let mut site = Site::builder("berlin").version(ClusterVersion::DEMANDS).build();
    for nth in 0..12 {
        site.add_node(&format!("n{nth}"), "b200", 1);
        report_result(&mut site, nth, result(1, if nth == 0 { SLOW } else { SOUND }));
    }
    assert_eq!(poll_cordons(&mut site).0, []);
    assert_eq!(behind(&site), (12, 0, 1), "but it is said");
}

#[test]
fn earlier_results_survive_restarts_of_agents_and_leaders() {
    let mut site = fleet(12, 0);
    // Two warnings about n0 came before.
    let low = |number| result(number, 3_850_000);
    new_leader(&mut site);
    for nth in 0..12 {
        let all = if nth == 0 { vec![low(1), low(2), low(3)] } else { vec![result(1, SOUND)] };
        report_earlier(&mut site, nth, all);
    }
    let (held, _) = poll_cordons(&mut site);
    assert_eq!(held.len(), 1);
    assert!(held[0].why.as_deref().unwrap().ends_with("in 3 burn-ins in a row"), "{held:?}");
    let last = site.leader.last_burn_in(&held[0].node, GpuIndex(0)).unwrap();
    assert_eq!(*last, low(3).without_details());
    let orders = orders(&site, "n0");
    assert!(!orders.send_history, "once told it is not asked for again");
    assert_eq!(behind(&site), (12, 0, 1));
}

#[test]
fn requests_for_earlier_results_are_limited_and_time_out() {
    let mut site = fleet(150, 0);
    new_leader(&mut site);
    let asked = |site: &Site| {
        (0..150).filter(|nth| orders(site, &format!("n{nth}")).send_history).collect::<Vec<_>>()
    };
    let hear = |site: &mut Site, nodes: std::ops::Range<usize>| {
        nodes.for_each(|nth| report_result(site, nth, result(1, SOUND)));
    };
    hear(&mut site, 0..150);
    assert_eq!(asked(&site), (0..64).collect::<Vec<_>>());
    site.now += 10_000;
    hear(&mut site, 100..150);
    assert_eq!(asked(&site), (100..150).collect::<Vec<_>>());
    // Nodes whose results are received but not processed yet count as well.
    for nth in 100..150 {
        report_earlier(&mut site, nth, vec![]);
    }
    hear(&mut site, 0..150);
    assert_eq!(asked(&site).len(), 14);
    poll_cordons(&mut site);
    hear(&mut site, 0..100);
    assert_eq!(asked(&site).len(), 64);
}

/// A result with the usual speed, and this digest of the training step.
fn with_digest(number: u64, digest: u64) -> BurnInResult {
    let by_kernel = [("golden_bf16".to_owned(), digest), ("unit_integer".to_owned(), 5)].into();
    BurnInResult { digests: Some(Digests { recipe: 1, by_kernel }), ..result(number, SOUND) }
}

/// A site with one GPU per node; the first `wrong` GPUs compute a different digest.
fn wrong_fleet(nodes: usize, wrong: usize) -> Site {
    let mut site = fleet(nodes, 0);
    (0..nodes).for_each(|nth| {
        report_result(&mut site, nth, with_digest(2, if nth < wrong { 6 } else { 7 }))
    });
    site
}

#[test]
fn a_gpu_with_a_different_digest_is_cordoned_until_repaired() {
    let mut site = wrong_fleet(12, 1);
    let (held, alarms) = poll_cordons(&mut site);
    assert_eq!((held.len(), held[0].node.as_str(), &alarms[..]), (1, "n0", &[][..]));
    let expected = "differs from its fleet: golden_bf16 gives 0000000000000006, and 11 of 11 peers \
                0000000000000007";
    assert_eq!(held[0].why.as_deref(), Some(expected));
    let found = site.leader.differs(&held[0].node, GpuIndex(0));
    assert_eq!(
        (found.len(), found[0].lag, found[0].kernel.as_str()),
        (1, OutlierSeverity::Fault, "golden_bf16")
    );
    let counts = site.leader.compared();
    assert_eq!((counts.all, counts.behind, counts.differing), (12, (0, 0), (0, 1)));

    release(&mut site, 0);
    assert_eq!(poll_cordons(&mut site).0.len(), 0, "it is to be burnt in first");
    // The next leader receives the old result again.
    new_leader(&mut site);
    (0..12).for_each(|nth| {
        report_result(&mut site, nth, with_digest(2, if nth == 0 { 6 } else { 7 }))
    });
    assert_eq!(poll_cordons(&mut site).0.len(), 0);
    site.poll();
    let node = "n0".parse().unwrap();
    let permit = site.state.nodes.get(&node).unwrap().gpus[0].permit.clone().unwrap();
    report_result(&mut site, 0, with_digest(permit.number.0, 7));
    assert_eq!(poll_cordons(&mut site).0.len(), 0, "it was repaired");
    assert_eq!(site.leader.compared().differing, (0, 0));
}

#[test]
fn cordons_for_different_digests_are_limited() {
    let mut site = wrong_fleet(40, 9);
    let (held, alarms) = poll_cordons(&mut site);
    assert_eq!((held.len(), alarms), (4, vec![Alarm::GpusBehind { gpus: 5 }]));
    assert_eq!(site.leader.compared().differing, (0, 9));
}

#[test]
fn digests_without_a_clear_majority_only_raise_an_alarm() {
    let mut site = wrong_fleet(12, 5);
    let (held, alarms) = poll_cordons(&mut site);
    assert_eq!((held, alarms), (vec![], vec![Alarm::DigestsDiffer { gpus: 5 }]));
    assert_eq!(site.leader.compared().differing, (5, 0));
}

#[test]
fn the_order_of_reports_does_not_decide_the_majority() {
    let mut site = wrong_fleet(60, 8);
    let of = |nth: usize| with_digest(2, if nth < 8 { 6 } else { 7 });
    site.leader = Leader::new(Instant(site.now), 2);
    (0..9).for_each(|nth| report_result(&mut site, nth, of(nth)));
    assert_eq!(poll_cordons(&mut site).0, [], "so far most say what is wrong");
    (9..60).for_each(|nth| report_result(&mut site, nth, of(nth)));
    let (mut held, _) = poll_cordons(&mut site);
    held.sort_by(|a, b| a.node.cmp(&b.node));
    let nodes: Vec<&str> = held.iter().map(|it| it.node.as_str()).collect();
    assert_eq!(nodes, ["n0", "n1", "n2", "n3", "n4", "n5"], "a tenth of the class");
}

#[test]
fn large_site_lists_the_results_that_its_leader_has() {
    let mut site = fleet(1, 0);
    assert_eq!(orders(&site, "n0").known_results, []);
    site.leader = Leader::new(Instant(site.now), 1).with_report_interval(Millis(20_000));
    report_earlier(&mut site, 0, Vec::new());
    assert_eq!(orders(&site, "n0").known_results, []);
    report_result(&mut site, 0, result(4, SOUND));
    // This report omits the result.
    report_earlier(&mut site, 0, Vec::new());
    assert_eq!(orders(&site, "n0").known_results, [Revision(4)]);
}

#[test]
fn large_site_defers_results_until_it_has_the_history() {
    let mut site = fleet(1, 0);
    assert!(!orders(&site, "n0").defers_results);
    site.leader = Leader::new(Instant(site.now), 1).with_report_interval(Millis(20_000));
    assert!(orders(&site, "n0").defers_results);
    report_earlier(&mut site, 0, Vec::new());
    assert!(!orders(&site, "n0").defers_results);
}

#[test]
fn new_leader_of_a_large_site_waits_for_histories_before_it_cordons() {
    let mut site = fleet(12, 1);
    site.leader = Leader::new(Instant(site.now), 1).with_report_interval(Millis(25_000));
    site.now += 3 * HOLD_AFTER;
    for nth in 0..12 {
        report_result(&mut site, nth, result(1, if nth == 0 { SLOW } else { SOUND }));
    }
    assert_eq!(poll_cordons(&mut site).0.len(), 0);
    assert_eq!(poll_cordons(&mut site).0.len(), 1);
}
