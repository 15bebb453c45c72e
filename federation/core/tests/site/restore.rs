//! A site that is lost after its backup must not conflict with the later knowledge of agents and
//! peers. Each rule of the restore is disabled once, and a check here must then fail.

use std::collections::BTreeSet;
use std::sync::Arc;

use federation_core::{
    AcceptNode, AddPeer, AdmitJobs, Command, CreateGrant, EndRecovery, FoundSite, IssueToken,
    JobPhase, Leader, PackedSpec, PeerRecord, RestorePlan, State, TokenKind, apply, check, reign,
    restore,
};
use federation_state::apply::restore::{RestoreRules, restore_with, unknown};
use federation_state::state::GrantSlot;
use specs::codec::{Blob, OrDefault};
use specs::gpu::{GpuInfo, InventorySource};
use specs::id::{ControllerId, Epoch, GrantId, JobId, LeaseId, Revision};
use specs::id::{GpuIndex, HeartbeatSeq, Incarnation, NodeId, TokenId};
use specs::job::OnPartition;
use specs::job::{JobSpec, PlacementSpec};
use specs::site::{LendRule, SiteSpec, Terms};
use specs::unit::{GpuCount, Instant};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::Outcome;
use specs::wire::agent::{AttemptPhase, AttemptReport, Inventory, NodeOrders, NodeReport};
use specs::wire::client::JobState;

const AT: Timestamp = Timestamp(1_000);
/// A job that may be placed again, and one that may run indefinitely.
const RESTARTS: JobId = JobId(1);
const WAITS: JobId = JobId(2);

struct World {
    state: State,
    leader: Leader,
    now: Instant,
    question: u64,
}

impl World {
    fn found() -> Self {
        let gpus_max = GpuCount(64);
        let lend =
            LendRule { to: None, class: None, gpus_max, keep_free: GpuCount(0), terms: None };
        let site = "berlin".parse().unwrap();
        let country = "DE".parse().unwrap();
        let spec = Arc::new(SiteSpec {
            site,
            country,
            terms: Terms::default(),
            lend: vec![lend],
            trust: None,
            isolation: None,
            is_country_stated: false,
        });
        let mut world = Self::of(State::default());
        world.apply(Command::FoundSite(FoundSite { spec, address: "berlin:1".into() }));
        let site = "paris".parse().unwrap();
        let country = "FR".parse().unwrap();
        let peer = PeerRecord { site, country, ca: Blob(vec![1]), addresses: vec![] };
        world.apply(Command::AddPeer(AddPeer { peer }));
        for name in ["n1", "n2", "n3"] {
            world.enrol(name);
        }
        world
    }

    fn of(state: State) -> Self {
        Self { state, leader: Leader::new(Instant(0), 1), now: Instant(0), question: 0 }
    }

    fn apply(&mut self, command: Command) {
        apply(&mut self.state, &command);
        assert_eq!(check(&self.state), [], "after {command:?}");
    }

    fn enrol(&mut self, name: &str) {
        let token = TokenId(name.len() as u128);
        let node = name.parse().unwrap();
        let kind = TokenKind::Enrol;
        let key = Blob(vec![1]);
        let bound = name.into();
        self.apply(Command::IssueToken(IssueToken { token, kind, key, bound, expires_at: AT }));
        let digest = Blob(name.into());
        self.apply(Command::AcceptNode(AcceptNode {
            token,
            node,
            digest,
            at: AT,
            before: Incarnation(0),
        }));
        self.ask(name, 1, vec![]);
    }

    fn ask(
        &mut self,
        node: &str,
        incarnation: u64,
        attempts: Vec<AttemptReport>,
    ) -> Option<NodeOrders> {
        self.question += 1;
        let info = |index| GpuInfo {
            index: GpuIndex(index),
            class: "b200".parse().unwrap(),
            uuid: String::new(),
            memory_mib: 0,
        };
        let inventory = Inventory {
            source: InventorySource::Declared,
            gpus: (0..8).map(info).collect(),
            address: "127.0.0.1".into(),
            version: "test".into(),
            facts: OrDefault::default(),
        };
        let report = NodeReport {
            incarnation: Incarnation(incarnation),
            question: HeartbeatSeq(self.question),
            answered: HeartbeatSeq(self.question.saturating_sub(2)),
            attempts,
            ..NodeReport::sample(node.parse().unwrap(), inventory)
        };
        let commands = self.leader.handle_node_report(self.now, AT, &self.state, &report).unwrap();
        for command in commands {
            self.apply(command);
        }
        self.leader.node_orders(self.now, &self.state, &report)
    }

    fn submit(&mut self, id: JobId, on_partition: OnPartition) {
        let spec = JobSpec {
            gpus_per_node: GpuCount(8),
            grace: Millis(1_000),
            retries: 3,
            on_partition,
            placement: PlacementSpec { sites: vec![], residency: vec![], spill: false },
            ..JobSpec::sample()
        };
        let request = format!("request-{}", id.0).parse().unwrap();
        let jobs = vec![id];
        let spec = PackedSpec::from(&spec);
        let submitter = "ada".into();
        self.apply(Command::AdmitJobs(AdmitJobs { request, jobs, spec, submitter, at: AT }));
    }

    fn poll(&mut self) {
        let (commands, _) = self.leader.poll_commands(self.now, AT, &self.state);
        for command in commands {
            self.apply(command);
        }
    }

    fn grant(&mut self, node: &str) -> GrantId {
        let node: NodeId = node.parse().unwrap();
        let slot = GrantSlot { node, class: "b200".parse().unwrap(), gpus: vec![GpuIndex(0)] };
        let home = "paris".parse().unwrap();
        self.apply(Command::CreateGrant(CreateGrant { home, slots: vec![slot] }));
        self.state.last_grant
    }

    fn epoch(&self, id: JobId) -> Epoch {
        self.state.jobs.get(&id).unwrap().epoch
    }
}

fn plan() -> RestorePlan {
    let address = "berlin:9".into();
    let request = "restore".parse().unwrap();
    RestorePlan { at: Timestamp(1_800_000_000_000), address, request }
}

fn running(lease: LeaseId) -> AttemptReport {
    AttemptReport {
        lease,
        phase: AttemptPhase::Running,
        outcome: None,
        started_at: AT,
        ended_at: Timestamp(0),
    }
}

/// A backup is made while both jobs run on `n1` and `n2`. Then both agents restart, the jobs move
/// to other nodes, a grant is made, and the site is lost. Returns the problems after the restore.
fn harm(rules: RestoreRules) -> BTreeSet<&'static str> {
    let mut old = World::found();
    old.submit(RESTARTS, OnPartition::Restart);
    old.submit(WAITS, OnPartition::Wait);
    old.poll();
    let backup = old.state.clone();
    for node in ["n1", "n2", "n3"] {
        old.ask(node, 2, vec![]);
    }
    old.poll();
    let granted = old.grant("n3");
    let epoch = old.epoch(RESTARTS);
    let lease = old.state.last_lease;
    let obeyed = old.state.revision;
    assert_eq!(epoch, Epoch(2), "the world has gone on");

    let (state, done) = restore_with(&backup, &plan(), rules);
    let mut harm = BTreeSet::new();
    if !check(&state).is_empty() {
        return BTreeSet::from(["the state is not sound"]);
    }
    let mut new = World::of(state);
    let hold = Terms::default().release_node_after().plus(Terms::default().release_peer_after());
    // The nodes that had the jobs at the backup report, and no longer have them. The node that runs
    // them is silent.
    for step in 0..150u64 {
        new.now = Instant(step * 2_000);
        new.poll();
        for node in ["n1", "n2"] {
            let Some(orders) = new.ask(node, 2, vec![]) else { continue };
            if orders.revision < obeyed {
                harm.insert("agents take its orders for old ones");
            }
            for order in orders.leases.iter().filter(|order| order.launch.is_some()) {
                if order.job == WAITS {
                    harm.insert("a job runs twice that waits");
                } else if new.now < Instant(0).after(hold) {
                    harm.insert("a job runs twice");
                }
                if order.epoch <= epoch {
                    harm.insert("an epoch is used twice");
                }
                if order.lease <= lease && rules.leases_are_dissolved {
                    harm.insert("a lease is used twice");
                }
            }
        }
        new.poll();
    }
    if new.epoch(RESTARTS) <= epoch {
        harm.insert("a job is not placed again");
    }
    new.state.agreed.recovering = None;
    if new.grant("n2").max(new.grant("n1")) <= granted {
        harm.insert("a grant is used twice");
    }
    assert!(done.controller > old.state.last_controller);
    harm
}

#[test]
fn a_restore_does_not_conflict_with_later_history() {
    assert_eq!(harm(RestoreRules::ALL), BTreeSet::new());
}

#[test]
fn each_restore_rule_is_necessary() {
    let all = RestoreRules::ALL;
    let noticed = |rules, what| {
        let harm = harm(rules);
        assert!(harm.contains(what), "{what}: {harm:?}");
    };
    noticed(RestoreRules { epochs_jump: false, ..all }, "an epoch is used twice");
    noticed(RestoreRules { revision_jumps: false, ..all }, "agents take its orders for old ones");
    noticed(RestoreRules { grants_jump: false, ..all }, "a grant is used twice");
    noticed(RestoreRules { leases_are_dissolved: false, ..all }, "the state is not sound");
    noticed(RestoreRules { waiting_jobs_are_lost: false, ..all }, "a job runs twice that waits");
    noticed(RestoreRules { placement_is_held: false, ..all }, "a job runs twice");
}

#[test]
fn ids_and_revisions_continue_in_an_unused_range() {
    let mut old = World::found();
    old.submit(RESTARTS, OnPartition::Restart);
    let backup = old.state.clone();
    let (first, done) = restore(&backup, &plan());
    assert_eq!(done.controller, ControllerId(1_000));
    assert_eq!(first.controllers.len(), 1);
    assert!(first.last_grant.0 > 1 << 50 && first.last_lease.0 > 1 << 50);
    // A second restore from the same backup, two minutes later, begins another era.
    let later = RestorePlan { at: Timestamp(plan().at.0 + 120_000), ..plan() };
    let (second, _) = restore(&backup, &later);
    assert!(second.revision.0 - first.revision.0 > 1 << 36);
    // A restore from a backup of the restored site continues from there, even if the clock was set
    // back.
    let early = RestorePlan { at: Timestamp(0), ..plan() };
    let (third, done) = restore(&first, &early);
    assert!(third.revision > first.revision && third.last_grant > first.last_grant);
    assert_eq!(done.controller, ControllerId(2_000));
    assert!(reign(&third, 1) >= reign(&first, 1) && reign(&first, 1) > reign(&backup, 60_000));
    assert!(reign(&third, 1) < 1 << 32, "a leader's questions begin at 2^32 times this");
}

#[test]
fn a_late_result_is_recorded_after_a_restore() {
    let mut old = World::found();
    old.submit(RESTARTS, OnPartition::Restart);
    old.poll();
    let (node, lease) = {
        let lease = old.state.leases.values().next().unwrap();
        (lease.parts[0].node.clone(), lease.id)
    };
    old.ask(node.as_str(), 1, vec![running(lease)]);
    let (state, _) = restore(&old.state, &plan());
    let mut new = World::of(state);
    let end = AttemptReport {
        phase: AttemptPhase::Ended,
        outcome: Some(Outcome::exited(7, 0)),
        ..running(lease)
    };
    let orders = new.ask(node.as_str(), 1, vec![end]).unwrap();
    assert!(orders.leases.is_empty(), "what it does not name is stopped");
    let JobPhase::Ended(ended) = &new.state.jobs.get(&RESTARTS).unwrap().phase else {
        panic!("it goes on")
    };
    assert_eq!((ended.state, ended.outcome.exit_code), (JobState::Finished, 7));
}

#[test]
fn a_loan_from_before_the_restore_never_runs_again() {
    use federation_state::apply::peering::host::{Admission, Specs, judge};
    use specs::wire::agent::DesiredState;
    use specs::wire::peer::{LoanBody, LoanOrder, LoanSlot};

    let mut old = World::found();
    old.submit(RESTARTS, OnPartition::Restart);
    let spec = old.state.jobs.get(&RESTARTS).unwrap().spec.clone();
    let backup = old.state.clone();
    let grant = old.grant("n1");
    let (state, _) = restore(&backup, &plan());
    let judged = |on_partition| {
        let spec = PackedSpec::from(&JobSpec { on_partition, ..(*spec.whole()).clone() });
        let node = "n1".parse().unwrap();
        let class = "b200".parse().unwrap();
        let slots = vec![LoanSlot { grant, node, class, gpus: GpuCount(8), which: vec![] }];
        let body = Some(LoanBody {
            alias: None,
            slots,
            spec,
            array_index: 0,
            submitter: "eva".into(),
            account_generation: Revision(0),
            credential: None,
            secrets: Vec::new(),
            notice: None,
            files: None,
            billing: None,
        });
        let order = LoanOrder {
            job: JobId(9),
            epoch: Epoch(1),
            want: DesiredState::Run,
            body,
            time_limit: None,
            signals: Vec::new(),
            is_restart: false,
        };
        judge(&state, &"paris".parse().unwrap(), &order, &mut Specs::default(), Timestamp(0))
    };
    assert_eq!(judged(OnPartition::Restart), Admission::Refuse(unknown()));
    assert_eq!(judged(OnPartition::Wait), Admission::Later);
}

#[test]
fn a_recovering_host_contacts_no_home() {
    let old = World::found();
    let (state, done) = restore(&old.state, &plan());
    let mut new = World::of(state);
    let home = "paris".parse().unwrap();
    assert!(new.leader.ask_peer(new.now, &new.state, &home).is_none());
    let wrong = EndRecovery { restored: Revision(1) };
    new.apply(Command::EndRecovery(wrong));
    assert!(new.state.recovering.is_some());
    new.apply(Command::EndRecovery(EndRecovery { restored: done.revision }));
    assert!(new.leader.ask_peer(new.now, &new.state, &home).is_some());
}
