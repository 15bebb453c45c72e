//! The explanations of why a job waits or can never run, with the binding constraint.

use federation_core::{
    ClearNodeSuspicion, Command, CreateReservation, DrainNode, RemoveNode, Reply, SuspectNode,
    could_ever_run, never, why,
};
use proptest::prelude::*;
use specs::codec::OrDefault;
use specs::id::{GpuClass, Incarnation, JobId, NodeId};
use specs::job::{Colocation, JobSpec, NodeRequirements, TopologyLevel};
use specs::unit::{GpuCount, Instant, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::NodeFacts;

use crate::common::{Site, job};
use crate::queue::loan_requirements::exchange;

pub(crate) fn site() -> Site {
    let mut site = Site::builder("berlin").version(ClusterVersion::DEMANDS).build();
    for account in ["acme", "beta"] {
        site.set_quota(account, None, 0, 100);
    }
    site
}

pub(crate) fn asks(needs: NodeRequirements) -> JobSpec {
    JobSpec { needs: OrDefault(needs), ..job("acme", 1, 1) }
}

fn with_fabric(value: &str) -> NodeRequirements {
    let attributes = [("fabric".to_owned(), value.to_owned())].into();
    NodeRequirements { attributes, ..NodeRequirements::default() }
}

fn with_memory(memory_mib: u32) -> NodeRequirements {
    NodeRequirements { memory_mib, ..NodeRequirements::default() }
}

pub(crate) fn facts(cpu_milli: u32, memory_mib: u32) -> NodeFacts {
    NodeFacts { cpu_milli, memory_mib, ..NodeFacts::default() }
}

impl Site {
    /// The constraint that keeps the job from a site, and the change that would lift it.
    pub(crate) fn why_at(&mut self, id: u128, at: &str) -> (String, String) {
        let job = self.state.jobs.get(&JobId(id)).unwrap().clone();
        let reasons = why(&self.state, &mut self.leader, Instant(self.now), &job);
        let reason = reasons.into_iter().find(|it| it.site.as_str() == at).unwrap();
        (reason.constraint, reason.change)
    }

    /// Submits the job, and returns why it still waits after a plan.
    pub(crate) fn waits_for(&mut self, id: u128, spec: JobSpec) -> (String, String) {
        self.submit(id, spec);
        self.poll();
        assert_eq!(self.holding([id]), []);
        self.why_at(id, "berlin")
    }

    /// The reason for the refusal at each site.
    pub(crate) fn refuses(&mut self, spec: &JobSpec) -> Vec<String> {
        let reasons = never(&self.state, &mut self.leader, spec);
        reasons.into_iter().map(|it| format!("{}: {}", it.site, it.constraint)).collect()
    }

    pub(crate) fn drain(&mut self, node: &str, drain: bool) {
        let node = node.parse().unwrap();
        assert_eq!(
            self.apply(Command::DrainNode(DrainNode { node, drain, note: None })),
            Reply::Done
        );
    }
}

#[test]
fn a_job_on_a_silent_node_reports_when_it_restarts() {
    for (restart_after, left) in [(None, "22 s"), (Some(Millis(10_000)), "17 s")] {
        let mut site = site();
        site.raise_to(ClusterVersion::ENDINGS);
        site.add_node("n1", "b200", 1);
        site.submit(1, JobSpec { restart_after, ..job("acme", 1, 1) });
        site.poll();
        site.start(1);
        let running = site.state.jobs.get(&JobId(1)).unwrap().clone();
        assert_eq!(why(&site.state, &mut site.leader, Instant(site.now), &running), []);
        let node = "n1".parse().unwrap();
        let incarnation = Incarnation(1);
        assert_eq!(
            site.apply(Command::SuspectNode(SuspectNode { node, incarnation, at: None })),
            Reply::Done
        );
        let (constraint, change) = site.why_at(1, "berlin");
        assert!(constraint.starts_with("its node n1 has not reported"), "{constraint}");
        assert_eq!(
            change,
            format!("a working link; otherwise the job restarts elsewhere in {left}")
        );
    }
}

#[test]
fn a_node_that_reports_again_is_not_removed_with_its_jobs() {
    let mut site = site();
    site.raise_to(ClusterVersion::ENDINGS);
    site.add_node("n1", "b200", 1);
    site.submit(1, job("acme", 1, 1));
    site.poll();
    site.start(1);
    let node: NodeId = "n1".parse().unwrap();
    let remove = |suspicion| {
        let node = node.clone();
        let at = Timestamp(9_000);
        Command::RemoveNode(RemoveNode { node, suspicion, at })
    };
    let suspect = || {
        Command::SuspectNode(SuspectNode {
            node: node.clone(),
            incarnation: Incarnation(1),
            at: None,
        })
    };
    assert!(matches!(site.apply(remove(None)), Reply::Refused(_)));
    site.apply(suspect());
    let before = site.state.nodes.get(&node).unwrap().suspicion;
    let restore = ClearNodeSuspicion { node: node.clone(), suspicion: before.unwrap() };
    site.apply(Command::ClearNodeSuspicion(restore));
    assert!(matches!(site.apply(remove(before)), Reply::Refused(_)), "it was heard");
    site.apply(suspect());
    let suspicion = site.state.nodes.get(&node).unwrap().suspicion;
    assert_eq!(site.apply(remove(suspicion)), Reply::Done);
    assert!(!site.state.nodes.contains(&node));
}

#[test]
fn a_job_that_fits_no_node_is_refused_with_the_constraint_that_binds() {
    let mut site = site();
    site.add_node_with("n1", "b200", 1, facts(2_000, 24_105));
    let mut rack = job("acme", 2, 1);
    let together = Colocation { level: TopologyLevel::Rack, required: true, group_nodes: 0 };
    rack.needs.0.together = Some(together);
    let mut abroad = job("acme", 1, 1);
    abroad.placement.residency = vec!["US".parse().unwrap()];
    let of =
        |class: &str| JobSpec { gpu_classes: vec![class.parse().unwrap()], ..job("acme", 1, 1) };
    let cases = [
        (
            asks(with_memory(921_600)),
            "the largest node has 24105 MiB of memory, the job asks 921600 MiB",
        ),
        (
            asks(NodeRequirements { cpu_milli: 96_000, ..NodeRequirements::default() }),
            "the largest node has 2 CPUs, the job asks 96",
        ),
        (asks(with_fabric("ndr")), "no node has the attribute fabric=ndr"),
        (job("acme", 1, 8), "its largest node has 1 GPU, the job asks 1 x 8 GPUs"),
        (job("acme", 3, 1), "1 node has GPUs of any class, the job asks 3 nodes"),
        (of("h100"), "has no GPU of h100"),
        (abroad, "is in DE, the job may only run in US"),
    ];
    for (spec, expected) in &cases {
        assert_eq!(site.refuses(spec), [format!("berlin: {expected}")]);
    }
    assert_eq!(site.refuses(&asks(with_memory(24_105))), Vec::<String>::new());
    // A silent node counts with its last inventory, and the refusal mentions that.
    let node = "n1".parse().unwrap();
    let incarnation = Incarnation(1);
    assert_eq!(
        site.apply(Command::SuspectNode(SuspectNode { node, incarnation, at: None })),
        Reply::Done
    );
    assert!(could_ever_run(&site.state, &mut site.leader, &asks(with_memory(24_105))));
    let explanation = site.refuses(&asks(with_memory(921_600)));
    assert!(
        explanation[0].ends_with("921600 MiB (n1 is silent; its last report is used)"),
        "{explanation:?}"
    );
}

#[test]
fn nodes_that_are_not_in_use_are_named_as_such() {
    let mut site = site();
    site.add_node("n1", "b200", 1);
    site.drain("n1", true);
    let (constraint, change) = site.waits_for(1, job("acme", 1, 1));
    assert_eq!(constraint, "all of its nodes are drained");
    assert_eq!(change, "`federation node drain n1 --undo`");
    site.add_node("n2", "b200", 1);
    let node = "n2".parse().unwrap();
    let incarnation = Incarnation(1);
    site.apply(Command::SuspectNode(SuspectNode { node, incarnation, at: None }));
    site.add_node("n3", "h100", 1);
    let class: GpuClass = "b200".parse().unwrap();
    let (constraint, _) =
        site.waits_for(2, JobSpec { gpu_classes: vec![class], ..job("acme", 1, 1) });
    assert_eq!(constraint, "of 2 of its suitable nodes, 1 is drained, 1 is silent");
}

#[test]
fn quota_of_a_class_is_named_where_only_that_class_has_room() {
    let mut site = site();
    site.add_node("n1", "b200", 8);
    site.add_node("n2", "h100", 8);
    site.set_quota("acme", Some("b200"), 0, 4);
    site.submit(1, job("acme", 1, 8));
    site.poll();
    assert_eq!(site.holding([1]), [1]);
    let (constraint, _) = site.waits_for(2, job("acme", 1, 8));
    let expected =
        "quota: acme may hold 4 GPUs of b200 and holds 0; the job asks 8, and no h100 is free";
    assert_eq!(constraint, expected);
}

#[test]
fn a_time_limit_that_allows_backfill_is_suggested() {
    let mut site = site();
    for node in ["n1", "n2"] {
        site.add_node(node, "b200", 8);
    }
    site.submit(1, JobSpec { time_limit: Millis(60_000), ..job("acme", 1, 8) });
    site.poll();
    site.submit(2, job("acme", 2, 8));
    for _ in 0..3 {
        site.poll();
        site.now += 1_000;
    }
    let (constraint, change) = site.waits_for(3, job("acme", 1, 1));
    assert!(constraint.starts_with("its free nodes are held for job_"), "{constraint}");
    let limit: u64 = change
        .trim_start_matches("spec.time.limit of ")
        .split('s')
        .next()
        .unwrap()
        .parse()
        .unwrap();
    assert!((40..50).contains(&limit), "{change}");
    // Following the hint takes a moment.
    site.now += 5_000;
    site.submit(4, JobSpec { time_limit: Millis(limit * 1_000), ..job("acme", 1, 1) });
    site.submit(5, JobSpec { time_limit: Millis((limit + 10) * 1_000), ..job("acme", 1, 1) });
    site.poll();
    assert_eq!(site.holding([4, 5]), [4]);
}

pub(crate) fn reserve(site: &mut Site, node: &str, from: u64) {
    let it = CreateReservation {
        name: "works".parse().unwrap(),
        account: "ops".parse().unwrap(),
        class: None,
        gpus: GpuCount(0),
        nodes: vec![node.parse().unwrap()],
        start: Timestamp(site.now + from),
        end: Timestamp(site.now + from + 4 * 3_600_000),
        beside_jobs: true,
        by: "ops".into(),
        at: Timestamp(site.now),
        evicts: false,
        is_maintenance: false,
        later: vec![],
    };
    assert_eq!(site.apply(Command::CreateReservation(it)), Reply::Done);
}

#[test]
fn a_time_limit_that_ends_before_a_reservation_is_suggested() {
    let mut site = site();
    site.add_node("n1", "b200", 2);
    reserve(&mut site, "n1", 9 * 86_400_000 + 3_600_000);
    let explanation = site.waits_for(1, job("acme", 1, 1));
    let expected = ("its free nodes are reserved for ops (works)", "spec.time.limit of 9d at most");
    assert_eq!((explanation.0.as_str(), explanation.1.as_str()), expected);
}

#[test]
fn a_peer_reports_the_attributes_of_its_nodes() {
    let mut berlin = site();
    let mut giga = Site::builder("giga").version(ClusterVersion::DEMANDS).build();
    berlin.add_node("n1", "b200", 1);
    let attributes = [("fabric".to_owned(), "hdr".to_owned())].into();
    giga.add_node_with("g1", "b200", 2, NodeFacts { attributes, ..facts(8_000, 1_000) });
    berlin.join("giga");
    giga.join("berlin");
    let spec = asks(with_fabric("ndr"));
    assert_eq!(berlin.refuses(&spec), Vec::<String>::new(), "it has not said yet what it has");
    berlin.submit(1, spec.clone());
    exchange(&mut berlin, &mut giga);
    let expected = "no node has the attribute fabric=ndr";
    assert_eq!(berlin.why_at(1, "giga").0, expected);
    assert_eq!(berlin.refuses(&spec), ["berlin", "giga"].map(|site| format!("{site}: {expected}")));
    berlin.submit(2, asks(with_fabric("hdr")));
    exchange(&mut berlin, &mut giga);
    assert_eq!(berlin.holding([1, 2]), [2]);
}

#[derive(Debug, Clone)]
pub(crate) struct Machine {
    class: &'static str,
    gpus: u16,
    facts: NodeFacts,
    drained: bool,
}

pub(crate) fn machine() -> impl Strategy<Value = Machine> {
    let class = prop::sample::select(vec!["b200", "h100"]);
    let rack = prop::sample::select(vec!["r1", "r2"]);
    let fabric = prop::option::of(Just(("fabric".to_owned(), "ndr".to_owned())));
    (class, 1u16..=4, 1u32..=4, rack, fabric, prop::bool::weighted(0.2)).prop_map(
        |(class, gpus, size, rack, fabric, drained)| Machine {
            class,
            gpus,
            facts: NodeFacts {
                hall: "h".into(),
                rack: rack.into(),
                attributes: fabric.into_iter().collect(),
                ..facts(size * 2_000, size * 1_000)
            },
            drained,
        },
    )
}

pub(crate) fn spec() -> impl Strategy<Value = JobSpec> {
    let account = prop::sample::select(vec!["acme", "beta"]);
    let classes =
        prop::sample::select(vec![vec![], vec!["b200"], vec!["h100"], vec!["h100", "b200"]]);
    let beside = (0u32..=2, 0u32..=2, any::<bool>(), prop::bool::weighted(0.2));
    let shape = (1u32..=3, 1u32..=4, prop::option::weighted(0.3, any::<bool>()));
    let rest = (prop::bool::weighted(0.2), prop::sample::select(vec![0u64, 20, 500]));
    (account, classes, beside, shape, rest).prop_map(
        |(account, classes, (cpu, memory, more, fabric), (nodes, gpus, rack), (alone, limit))| {
            let scale = if more { 4 } else { 1 };
            let together = rack.filter(|_| nodes > 1).map(|required| Colocation {
                level: TopologyLevel::Rack,
                required,
                group_nodes: 0,
            });
            let needs = NodeRequirements {
                cpu_milli: cpu * scale * 1_000,
                memory_mib: memory * scale * 500,
                exclusive: alone,
                together,
                ..if fabric { with_fabric("ndr") } else { NodeRequirements::default() }
            };
            JobSpec {
                gpu_classes: classes.into_iter().map(|class| class.parse().unwrap()).collect(),
                time_limit: Millis(limit * 1_000),
                needs: OrDefault(needs),
                ..job(account, nodes, gpus)
            }
        },
    )
}

pub(crate) fn built(machines: &[Machine]) -> Site {
    let mut site = site();
    for (nth, machine) in machines.iter().enumerate() {
        let name = format!("n{nth}");
        site.add_node_with(&name, machine.class, machine.gpus, machine.facts.clone());
        if machine.drained {
            site.drain(&name, true);
        }
    }
    site
}

/// Polls until the leader has decided which nodes to hold for which job.
pub(crate) fn settle(site: &mut Site) {
    for _ in 0..4 {
        site.now += 1_000;
        site.poll();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn why_reports_a_fit_exactly_when_the_job_is_placed(
        machines in prop::collection::vec(machine(), 1..5),
        specs in prop::collection::vec((spec(), any::<bool>()), 1..10),
        quota in (0u32..=6, 2u32..=12),
        reserved in prop::option::of(0u64..=100),
    ) {
        let mut site = built(&machines);
        site.set_quota("acme", Some("b200"), 0, quota.0);
        site.set_quota("beta", None, 0, quota.1);
        if let Some(from) = reserved.filter(|_| !machines[0].drained) {
            reserve(&mut site, "n0", from * 1_000);
        }
        settle(&mut site);
        let ids = 1..=specs.len() as u128;
        for (id, (spec, ends)) in (1u128..).zip(specs) {
            site.submit(id, spec.clone());
            let (explanation, _) = site.why_at(id, "berlin");
            let could = could_ever_run(&site.state, &mut site.leader, &spec);
            site.poll();
            let is_placed = site.holding([id]) == [id];
            prop_assert_eq!(explanation.starts_with("fits"), is_placed, "{}: {:?}", explanation, spec);
            prop_assert!(could || !is_placed, "refused, and runs: {spec:?}");
            if let Some(running) = site.holding(1..=id).first().filter(|_| ends) {
                site.finish(*running);
            }
            settle(&mut site);
            for waiting in ids.clone().take_while(|it| *it <= id) {
                if site.holding([waiting]).is_empty()
                    && site.state_of(waiting) == specs::wire::client::JobState::Queued
                {
                    let (explanation, _) = site.why_at(waiting, "berlin");
                    prop_assert!(!explanation.starts_with("fits"), "{waiting} waits, and {explanation}");
                }
            }
        }
    }

    #[test]
    fn an_accepted_job_runs_on_an_empty_site(
        machines in prop::collection::vec(machine(), 1..6),
        spec in spec(),
    ) {
        let mut site = built(&machines);
        let refusal = site.refuses(&spec);
        for (nth, _) in machines.iter().enumerate().filter(|(_, machine)| machine.drained) {
            site.drain(&format!("n{nth}"), false);
        }
        site.submit(1, spec.clone());
        site.poll();
        let runs = site.holding([1]) == [1];
        prop_assert_eq!(refusal.is_empty(), runs, "{:?}: {:?}", refusal, spec);
    }
}
