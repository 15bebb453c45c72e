//! The proofs that hosts send to homes, which verify them before they use granted GPUs.

use federation_core::{
    Command, CordonGpu, JobPhase, Leader, RecordProofs, Reply, SetTrust, State, grant_views,
    lend_rule_command, why,
};
use specs::codec::{Blob, Message};
use specs::gpu::{BurnInTier, HealthProof, KERNELS, ProofSummary};
use specs::id::{GpuIndex, JobId};
use specs::site::{Notice, Trust};
use specs::unit::{Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::client::LendRuleRequest;
use specs::wire::peer::{PROOFS_SHOWN_MAX, PeerReport, ProofKey};

use crate::common::{Site, job};
use crate::queue::loan_requirements::exchange;
use crate::queue::proof_demands::{demands, proof_of, proving, report};

const NEW: ClusterVersion = ClusterVersion::PEER_PROOFS;
const HOUR: u64 = 3_600_000;
const T2: BurnInTier = BurnInTier::T2;
const T3: BurnInTier = BurnInTier::T3;

/// A home whose only GPU is busy, and a host with two nodes of two GPUs. Only g1 has passed T3.
fn sites(home: ClusterVersion, host: ClusterVersion) -> (Site, Site) {
    let mut berlin = proving("berlin", home);
    let mut giga = proving("giga", host);
    berlin.add_node("n1", "b200", 1);
    report(&mut berlin, "n1", &[(T2, 1)]);
    for (node, tier) in [("g1", T3), ("g2", T2)] {
        giga.add_node(node, "b200", 2);
        report(&mut giga, node, &[(tier, 2), (tier, 2)]);
    }
    berlin.join("giga");
    giga.join("berlin");
    berlin.submit(1, job("acme", 1, 1));
    berlin.poll();
    assert_eq!(berlin.holding([1]), [1]);
    (berlin, giga)
}

/// The loan's GPUs, as the home names them.
fn named(site: &Site, id: u128) -> Vec<(String, Vec<u16>)> {
    let JobPhase::Loaned(loan) = &site.state.jobs.get(&JobId(id)).unwrap().phase else {
        return vec![];
    };
    let which = loan.slots.iter().map(|slot| {
        (slot.node.to_string(), slot.which.iter().map(|gpu| gpu.0).collect::<Vec<_>>())
    });
    which.collect()
}

/// Where the host runs it.
fn runs_on(giga: &Site, id: u128) -> Vec<(String, Vec<u16>)> {
    let lease = giga.state.leases.values().find(|lease| lease.job == JobId(id));
    let parts = lease.into_iter().flat_map(|lease| &lease.parts);
    parts.map(|part| (part.node.to_string(), part.gpus.iter().map(|gpu| gpu.0).collect())).collect()
}

fn why_at_giga(berlin: &mut Site, id: u128) -> String {
    let job = berlin.state.jobs.get(&JobId(id)).unwrap().clone();
    let reasons = why(&berlin.state, &mut berlin.leader, Instant(berlin.now), &job);
    reasons.into_iter().find(|it| it.site.as_str() == "giga").unwrap().constraint
}

/// The host's next report to the home.
fn asks(giga: &mut Site, berlin: &mut Site) -> PeerReport {
    let name = berlin.state.own().unwrap().clone();
    giga.leader.ask_peer(Instant(giga.now), &giga.state, &name).unwrap()
}

fn answers(berlin: &mut Site, giga: &mut Site, report: &PeerReport) {
    let orders = berlin.leader.peer_orders(&berlin.state, report).unwrap();
    let now = Instant(giga.now);
    let at = Timestamp(giga.now);
    for command in giga.leader.handle_peer_orders(now, at, &giga.state, &orders) {
        giga.apply(command);
    }
}

fn verified(state: &State) -> usize {
    state.held.values().map(|held| held.proofs.len()).sum()
}

/// Runs one exchange per second, in which `spoil` alters the host's report. Returns the home's
/// reasons for refusals, and the number of proofs sent.
fn rounds(
    berlin: &mut Site,
    giga: &mut Site,
    seconds: u64,
    spoil: impl Fn(&mut PeerReport),
) -> (Vec<String>, usize) {
    let mut refusals = Vec::new();
    let mut shown = 0;
    for _ in 0..seconds {
        let mut report = asks(giga, berlin);
        spoil(&mut report);
        shown += report.proofs.len();
        refusals.extend(berlin.receive(&report));
        answers(berlin, giga, &report);
        berlin.poll();
        giga.poll();
        (berlin.now, giga.now) = (berlin.now + 1_000, giga.now + 1_000);
    }
    (refusals, shown)
}

#[test]
fn a_home_uses_a_grant_only_after_verifying_its_proofs() {
    let (mut berlin, mut giga) = sites(NEW, NEW);
    berlin.submit(2, job("acme", 2, 2));
    let (refusals, shown) = rounds(&mut berlin, &mut giga, 8, |report| report.proofs.clear());
    assert_eq!((refusals, shown), (vec![], 0));
    assert_eq!(giga.state.grants.len(), 1, "it was granted");
    assert_eq!(berlin.holding([2]), [], "and not used");
    assert_eq!(
        why_at_giga(&mut berlin, 2),
        "4 of 4 GPUs granted there have no proof that this site accepts"
    );
    exchange(&mut berlin, &mut giga);
    let both = ["g1", "g2"].map(|node| (node.to_owned(), vec![0, 1]));
    assert_eq!((named(&berlin, 2), runs_on(&giga, 2)), (both.to_vec(), both.to_vec()));
    // Each proof is sent once.
    let (_, shown) = rounds(&mut berlin, &mut giga, 5, |_| {});
    assert_eq!((shown, verified(&berlin.state)), (0, 4));
}

#[test]
fn a_grant_view_counts_its_verified_gpus() {
    let (mut berlin, mut giga) = sites(NEW, NEW);
    berlin.submit(2, job("acme", 2, 2));
    let verified_counts = |site: &Site, at: u64| {
        let views = grant_views(&site.state, Timestamp(at));
        views.iter().map(|it| (it.gpus.0, it.gpus_verified.map(|it| it.0))).collect::<Vec<_>>()
    };
    rounds(&mut berlin, &mut giga, 3, |report| report.proofs.clear());
    assert_eq!(verified_counts(&berlin, berlin.now), [(4, Some(0))]);
    rounds(&mut berlin, &mut giga, 3, |report| report.proofs.truncate(1));
    let some = verified_counts(&berlin, berlin.now);
    assert!(matches!(some[..], [(4, Some(1..4))]), "{some:?}");
    exchange(&mut berlin, &mut giga);
    assert_eq!(verified_counts(&berlin, berlin.now), [(4, Some(4))]);
    assert_eq!(
        verified_counts(&berlin, berlin.now + 32 * 24 * HOUR),
        [(4, Some(0))],
        "they have expired"
    );
    assert_eq!(verified_counts(&giga, giga.now), [(4, None)], "its host has verified none");
    // A host of an earlier version shows none.
    let (mut berlin, mut giga) = sites(NEW, ClusterVersion::DEMANDS);
    berlin.submit(2, job("acme", 2, 2));
    exchange(&mut berlin, &mut giga);
    assert_eq!(verified_counts(&berlin, berlin.now), [(4, None)]);
}

#[test]
fn a_loan_uses_gpus_that_meet_its_demand() {
    let (mut berlin, mut giga) = sites(NEW, NEW);
    berlin.submit(2, demands(1, 1, T3, 24));
    berlin.submit(3, demands(1, 1, T3, 1));
    berlin.submit(4, job("acme", 1, 2));
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([2, 3, 4]), [2, 4], "no soak is younger than an hour");
    assert_eq!(runs_on(&giga, 2)[0].0, "g1");
    assert_eq!(named(&berlin, 2), runs_on(&giga, 2));
    assert_eq!(named(&berlin, 4), runs_on(&giga, 4));
    // A younger proof arrives, with another number.
    report(&mut giga, "g1", &[(T3, 0), (T3, 0)]);
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([3]), [3]);
    assert_eq!((named(&berlin, 3), runs_on(&giga, 3)[0].0.as_str()), (runs_on(&giga, 3), "g1"));
}

#[test]
fn an_invalid_proof_is_refused_and_rarely_requested_again() {
    type Spoil = fn(&mut HealthProof);
    let wrong: [(Spoil, &str); 7] = [
        (|statement| statement.index = GpuIndex(statement.index.0 ^ 1), "it is of GPU"),
        (|statement| statement.node = "g9".parse().unwrap(), "of g9 at giga"),
        (|statement| statement.site = "paris".parse().unwrap(), "at paris"),
        (|statement| statement.tier = BurnInTier::T1, "t1 proves too little"),
        (|statement| statement.passed_at.0 -= 200 * HOUR, "h apart from the age that is told"),
        (|statement| statement.valid_for = Millis(HOUR), "it has expired"),
        (
            |statement| statement.agent = KERNELS[0].0.into(),
            "its kernels are not those of agents of",
        ),
    ];
    for (spoil, expected) in wrong {
        let (mut berlin, mut giga) = sites(NEW, NEW);
        berlin.submit(2, job("acme", 1, 1));
        let spoil_all = |report: &mut PeerReport| {
            for shown in &mut report.proofs {
                let mut statement = HealthProof::decode(&shown.proof.body.0).unwrap();
                spoil(&mut statement);
                shown.proof.body = Blob(statement.encode());
            }
        };
        let (refusals, shown) = rounds(&mut berlin, &mut giga, 300, spoil_all);
        assert!(
            !refusals.is_empty() && refusals.iter().all(|why| why.contains(expected)),
            "{refusals:?}"
        );
        assert!(shown <= 4 * 6, "asked {shown} times in five minutes for {expected}");
        assert_eq!((berlin.holding([2]), verified(&berlin.state)), (vec![], 0));
    }
}

#[test]
fn an_unrequested_proof_is_ignored() {
    let (mut berlin, mut giga) = sites(NEW, NEW);
    berlin.submit(2, job("acme", 1, 1));
    for _ in 0..2 {
        giga.report_to(&mut berlin);
        giga.poll();
        berlin.poll();
        giga.now += 1_000;
        berlin.now += 1_000;
    }
    giga.report_to(&mut berlin);
    let report = asks(&mut giga, &mut berlin);
    assert_eq!(report.proofs.len(), 1, "{report:?}");
    assert_eq!(berlin.leader.proofs_to_check(&berlin.state, &report), report.proofs);
    // A new leader did not request it, so it cannot bound its age.
    let at = Instant(berlin.now);
    berlin.leader = Leader::new(at, 2);
    assert_eq!(berlin.leader.proofs_to_check(&berlin.state, &report), []);
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([2]), [2], "it asks by itself");
    // Verified proofs survive a change of leader.
    berlin.leader = Leader::new(Instant(berlin.now), 3);
    let (_, shown) = rounds(&mut berlin, &mut giga, 5, |_| {});
    assert_eq!(shown, 0);
}

#[test]
fn the_age_of_a_proof_includes_its_transit_time() {
    let (mut berlin, mut giga) = sites(NEW, NEW);
    // The clocks of the sites are nine hours apart.
    giga.now += 9 * HOUR;
    for node in ["g1", "g2"] {
        report(&mut giga, node, &[(T3, 20), (T3, 20)]);
    }
    berlin.submit(2, demands(1, 1, T3, 24));
    let mut tries = 0;
    let late = loop {
        let report = asks(&mut giga, &mut berlin);
        if !report.proofs.is_empty() {
            break report;
        }
        berlin.receive(&report);
        answers(&mut berlin, &mut giga, &report);
        berlin.poll();
        giga.poll();
        tries += 1;
        assert!(tries < 10, "it is never shown");
    };
    assert_eq!(late.proofs.len(), 1);
    // The report was in flight for three hours.
    berlin.now += 3 * HOUR;
    assert_eq!(berlin.receive(&late), Vec::<String>::new());
    let held = berlin.state.held.values().flat_map(|held| &held.proofs).next().unwrap().clone();
    assert_eq!(held.passed_at, Timestamp(berlin.now - 23 * HOUR));
    assert_eq!(held.expires_at.0 - held.passed_at.0, 7 * 24 * HOUR);
    berlin.now += HOUR;
    berlin.poll();
    assert_eq!(berlin.holding([2]), [], "24 h and a little, for all that this site knows");
}

#[test]
fn a_cordoned_gpu_loses_its_verified_proof() {
    let (mut berlin, mut giga) = sites(NEW, NEW);
    berlin.submit(2, job("acme", 1, 2));
    exchange(&mut berlin, &mut giga);
    let node = runs_on(&giga, 2)[0].0.clone();
    assert_eq!(verified(&berlin.state), 2);
    let why = Some("an operator looks at it".into());
    let index = GpuIndex(1);
    giga.apply(Command::CordonGpu(CordonGpu { node: node.parse().unwrap(), index, why }));
    giga.report_to(&mut berlin);
    assert_eq!(verified(&berlin.state), 1, "it vanished");
    // A late proof matches no GPU that the host reports.
    let key = ProofKey { node: node.parse().unwrap(), index, number: specs::id::Revision(1) };
    let mut proof = berlin.state.held.values().next().unwrap().proofs[0].clone();
    proof.key = key;
    let late = RecordProofs { peer: "giga".parse().unwrap(), proofs: vec![proof] };
    let reply = berlin.apply(Command::RecordProofs(late));
    assert_eq!(reply, Reply::NoOp("none of the GPUs is told with that proof"));
}

#[test]
fn a_host_refuses_a_loan_if_the_proof_aged_in_transit() {
    let (mut berlin, mut giga) = sites(NEW, NEW);
    berlin.submit(2, demands(1, 1, T3, 3));
    for _ in 0..10 {
        if berlin.holding([2]).is_empty() {
            giga.report_to(&mut berlin);
            giga.poll();
            berlin.poll();
        }
    }
    assert_eq!((berlin.holding([2]), runs_on(&giga, 2)), (vec![2], vec![]));
    giga.now += 2 * HOUR;
    giga.report_to(&mut berlin);
    giga.report_to(&mut berlin);
    let attempt = &berlin.state.jobs.get(&JobId(2)).unwrap().attempts[0];
    let outcome = attempt.outcome.clone().unwrap();
    assert!(outcome.detail.contains("the proof of GPU 0 of g1 is not as demanded"), "{outcome:?}");
}

#[test]
fn a_trusting_home_needs_proofs_only_for_demands() {
    let (mut berlin, mut giga) = sites(NEW, NEW);
    berlin.apply(Command::SetTrust(SetTrust { trust: Trust::Declared }));
    giga.apply(Command::SetTrust(SetTrust { trust: Trust::Declared }));
    for node in ["g1", "g2"] {
        report(&mut giga, node, &[]);
    }
    // Proofs are dropped when the agents restart.
    for node in ["g1", "g2"] {
        giga.register(node, 2, "b200", 2, Default::default());
    }
    berlin.submit(2, job("acme", 1, 1));
    berlin.submit(3, demands(1, 1, T2, 0));
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([2, 3]), [2]);
    assert_eq!(named(&berlin, 2), runs_on(&giga, 2), "its GPUs are named all the same");
    assert_eq!(
        why_at_giga(&mut berlin, 3),
        "0 of 4 GPUs there have a burn-in proof, the job asks 1"
    );
    // A home that requires proofs requests no GPUs without one.
    let mut paris = proving("berlin", NEW);
    paris.join("giga");
    paris.submit(2, job("acme", 1, 1));
    let grants = giga.state.grants.len();
    exchange(&mut paris, &mut giga);
    assert_eq!((paris.holding([2]), giga.state.grants.len()), (vec![], grants));
}

#[test]
fn below_the_version_at_either_side_a_home_believes_its_host() {
    let old = ClusterVersion::DEMANDS;
    for (home, host) in [(old, NEW), (NEW, old)] {
        let (mut berlin, mut giga) = sites(home, host);
        berlin.submit(2, job("acme", 1, 1));
        berlin.submit(3, demands(1, 1, T2, 24));
        exchange(&mut berlin, &mut giga);
        assert_eq!(berlin.holding([2, 3]), [2], "home {home:?}, host {host:?}");
        assert_eq!(named(&berlin, 2)[0].1, Vec::<u16>::new(), "the host chooses");
        let reason = why_at_giga(&mut berlin, 3);
        let expected = if home == old { "needs version 8" } else { "its version is older" };
        let expected = if home == old { "requesting " } else { expected };
        assert!(reason.contains(expected) || reason.contains("needs version 8"), "{reason}");
        let slots = berlin.state.held.values().flat_map(|held| &held.slots);
        assert!(slots.into_iter().all(|slot| slot.which.is_empty()));
        assert!(!berlin.state.peers.values().any(|peer| peer.shows));
        assert_eq!(verified(&berlin.state), 0);
    }
    // On a node with loans from before the upgrade, no GPUs are named: the host may have chosen
    // any.
    let (mut berlin, mut giga) = sites(NEW, old);
    berlin.submit(2, job("acme", 1, 1));
    berlin.submit(3, job("acme", 1, 1));
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([2, 3]), [2, 3]);
    giga.raise_to(NEW);
    for node in ["g1", "g2"] {
        report(&mut giga, node, &[(T2, 1), (T2, 1)]);
    }
    berlin.submit(4, job("acme", 1, 1));
    exchange(&mut berlin, &mut giga);
    assert_eq!(named(&berlin, 4), runs_on(&giga, 4));
    assert_ne!(named(&berlin, 4), []);
}

#[test]
fn the_number_of_proofs_in_a_report_is_limited() {
    let mut berlin = proving("berlin", NEW);
    let mut giga = proving("giga", NEW);
    berlin.join("giga");
    giga.join("berlin");
    for nth in 0..70 {
        let node = format!("g{nth}");
        giga.add_node(&node, "b200", 8);
        report(&mut giga, &node, &[(T2, 2); 8]);
    }
    berlin.set_quota("acme", None, 0, 1_000);
    berlin.submit(2, job("acme", 8, 8));
    let one = |giga: &mut Site, berlin: &mut Site| {
        let report = asks(giga, berlin);
        berlin.receive(&report);
        answers(berlin, giga, &report);
        report.proofs.len()
    };
    let mut shown = Vec::new();
    for _ in 0..6 {
        shown.push(one(&mut giga, &mut berlin));
        berlin.poll();
        giga.poll();
        (berlin.now, giga.now) = (berlin.now + 1_000, giga.now + 1_000);
    }
    assert!(shown.iter().all(|count| *count <= PROOFS_SHOWN_MAX), "{shown:?}");
    assert_eq!(shown.iter().sum::<usize>(), 64);
    let proof =
        proof_of(&giga, "g1", 0, &ProofSummary { tier: T2, at: Timestamp(1), ago: Millis(1) });
    assert!(proof.encode().len() < 1_000);
}

#[test]
fn a_host_recalls_the_guest_on_the_gpus_that_meet_its_own_demand() {
    let (mut berlin, mut giga) = sites(ClusterVersion::RECALLS, ClusterVersion::RECALLS);
    let request = LendRuleRequest {
        notice: Some(Notice { span: Some(Millis(60_000)) }),
        ..Default::default()
    };
    let rule = lend_rule_command(&giga.state, &giga.leader, &request, giga.wall()).unwrap();
    giga.apply(Command::SetLendRule(rule));
    for id in [2, 3] {
        berlin.submit(id, job("acme", 1, 2));
        rounds(&mut berlin, &mut giga, 10, |_| {});
        giga.start_guest(id);
    }
    giga.submit(9, demands(1, 2, T3, 24));
    rounds(&mut berlin, &mut giga, 3, |_| {});
    let stopped = Vec::from_iter(giga.state.leases.values().filter(|lease| lease.stop.is_some()));
    let [recalled] = stopped[..] else { panic!("{stopped:?}") };
    giga.end_guest(recalled.job.0, Outcome::of(Ending::Stopped, ""));
    rounds(&mut berlin, &mut giga, 2, |_| {});
    assert_eq!(runs_on(&giga, 9), [("g1".to_owned(), vec![0, 1])]);
}

#[test]
fn an_idle_grant_is_returned_although_its_proofs_keep_changing() {
    let (mut berlin, mut giga) = sites(NEW, NEW);
    berlin.submit(2, job("acme", 2, 2));
    exchange(&mut berlin, &mut giga);
    assert_eq!(giga.state.grants.len(), 1);
    giga.finish_guest(2);
    for _ in 0..berlin.state.terms().grant_idle.0 / 1_000 {
        rounds(&mut berlin, &mut giga, 3, |_| {});
        report(&mut giga, "g1", &[(T3, 1), (T3, 1)]);
    }
    assert_eq!(giga.state.grants.len(), 0);
}

#[test]
fn a_grant_is_not_idle_while_its_proofs_are_expected() {
    let (mut berlin, mut giga) = sites(NEW, NEW);
    berlin.submit(2, job("acme", 2, 2));
    let idle_seconds = berlin.state.terms().grant_idle.0 / 1_000;
    let mut held_seconds = 0;
    for _ in 0..2 * idle_seconds {
        rounds(&mut berlin, &mut giga, 1, |report| report.proofs.clear());
        let Some(grant) = berlin.state.held.values().next() else { continue };
        if grant.returned {
            break;
        }
        held_seconds += 1;
    }
    assert!(held_seconds > idle_seconds + 1, "{held_seconds}");
}

#[test]
fn a_grant_is_kept_while_its_proofs_arrive_slowly() {
    let (mut berlin, mut giga) = sites(NEW, NEW);
    berlin.submit(2, job("acme", 2, 2));
    while giga.state.grants.is_empty() {
        rounds(&mut berlin, &mut giga, 1, |_| {});
    }
    // The idle timer starts before the first proof is requested.
    let granted = asks(&mut giga, &mut berlin);
    berlin.receive(&granted);
    berlin.poll();
    for _ in 0..4 {
        rounds(&mut berlin, &mut giga, 2, |report| report.proofs.truncate(1));
        berlin.now += 25_000;
        giga.now += 25_000;
    }
    assert_eq!(berlin.holding([2]), [2]);
    assert_eq!(giga.state.last_grant.0, 1);
}
