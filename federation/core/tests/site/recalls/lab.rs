//! A host and its homes, with agents that start every lease at once and obey every stop.

use std::collections::BTreeMap;

use federation_core::{Command, Lease, Reply, SetPeering, lend_rule_command, queue_why, why};
use specs::id::{JobId, SiteId};
use specs::job::JobSpec;
use specs::site::{Notice, PeeringStage};
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::agent::{Ending, Outcome};
use specs::wire::client::LendRuleRequest;

use crate::common::{Site, gang};

pub(super) const STEP: Millis = Millis(250);
pub(super) const MINUTE: Millis = Millis(60_000);

pub(super) struct Lab {
    pub host: Site,
    /// They have no nodes.
    pub homes: Vec<Site>,
    pub is_cut: bool,
    /// Tasks use their whole grace period.
    pub saves_slowly: bool,
    /// Jobs without an entry run for ever.
    pub durations: BTreeMap<u128, Millis>,
    stopped_at: BTreeMap<JobId, u64>,
}

impl Lab {
    /// The host `giga` with nodes of eight GPUs and a notice of one minute, and the home `berlin`.
    pub(super) fn new(nodes: usize) -> Self {
        Self::with_homes(nodes, &["berlin"], ClusterVersion::RECALLS)
    }

    pub(super) fn with_homes(nodes: usize, names: &[&str], version: ClusterVersion) -> Self {
        let mut host = Site::builder("giga").version(ClusterVersion::RECALLS).build();
        for number in 0..nodes {
            host.add_node(&format!("g{number}"), "b200", 8);
        }
        let mut homes = Vec::new();
        for name in names {
            let mut home = Site::builder(name).version(version).build();
            home.join_in("giga", "DE");
            host.join(name);
            homes.push(home);
        }
        let mut lab = Self {
            host,
            homes,
            is_cut: false,
            saves_slowly: false,
            durations: BTreeMap::new(),
            stopped_at: BTreeMap::new(),
        };
        lab.set_rule(&LendRuleRequest { notice: Some(notice(MINUTE)), ..Default::default() });
        lab.run(Millis(3_000));
        lab
    }

    pub(super) fn rule_command(&self, request: &LendRuleRequest) -> Command {
        let Site { state, leader, .. } = &self.host;
        Command::SetLendRule(lend_rule_command(state, leader, request, self.host.wall()).unwrap())
    }

    pub(super) fn set_rule(&mut self, request: &LendRuleRequest) {
        let command = self.rule_command(request);
        assert_eq!(self.host.apply(command), Reply::Done);
    }

    /// Submits a job at the first home, and waits until it runs at the host.
    pub(super) fn start_guest(&mut self, id: u128, spec: JobSpec) {
        self.homes[0].submit(id, spec);
        self.run_until(|lab| lab.lease(id).is_some());
        self.step();
    }

    pub(super) fn lease(&self, id: u128) -> Option<&Lease> {
        self.host.state.leases.values().find(|lease| lease.job == JobId(id))
    }

    /// Those of the jobs that run at the host and are not being stopped.
    pub(super) fn running(&self, ids: &[u128]) -> Vec<u128> {
        let runs = ids.iter().filter(|id| self.lease(**id).is_some_and(|it| it.stop.is_none()));
        runs.copied().collect()
    }

    pub(super) fn recalls(&self) -> u64 {
        self.host.state.peerings.values().map(|peering| peering.recalls).sum()
    }

    pub(super) fn run(&mut self, span: Millis) {
        for _ in 0..span.0 / STEP.0 {
            self.step();
        }
    }

    /// Returns how long it took.
    #[track_caller]
    pub(super) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Millis {
        let began = self.host.now;
        while !is_done(self) {
            assert!(self.host.now - began < 3_600_000, "it does not happen within an hour");
            self.step();
        }
        Millis(self.host.now - began)
    }

    pub(super) fn step(&mut self) {
        for home in &mut self.homes {
            let is_joined = home.state.peers.contains(&site("giga"))
                && self.host.state.peers.contains(home.state.own().unwrap());
            if is_joined && !self.is_cut {
                self.host.report_to(home);
                home.report_to(&mut self.host);
            }
            home.poll();
            home.advance(STEP);
        }
        self.host.poll();
        for lease in self.host.state.leases.values().cloned().collect::<Vec<_>>() {
            self.advance_lease(&lease);
        }
        self.host.advance(STEP);
    }

    fn advance_lease(&mut self, lease: &Lease) {
        let id = lease.job.0;
        let now = self.host.now;
        let started_at = lease.parts[0].started_at.0;
        if started_at == 0 {
            return self.host.start_guest(id);
        }
        if lease.stop.is_some() {
            let stopped_at = *self.stopped_at.entry(lease.job).or_insert(now);
            if !self.saves_slowly || now - stopped_at >= lease.spec.grace.0 {
                self.stopped_at.remove(&lease.job);
                self.host.end_guest(id, Outcome::of(Ending::Stopped, ""));
            }
        } else if self.durations.get(&id).is_some_and(|span| now - started_at >= span.0) {
            self.host.end_guest(id, Outcome::exited(0, 0));
        }
    }
}

pub(super) fn site(name: &str) -> SiteId {
    name.parse().unwrap()
}

pub(super) fn notice(span: Millis) -> Notice {
    Notice { span: Some(span) }
}

pub(super) fn limit(gpus: u32) -> LendRuleRequest {
    LendRuleRequest { gpus: Some(GpuCount(gpus)), ..Default::default() }
}

/// A job on one node that allows no retry.
pub(super) fn on_one_node(gpus: u32) -> JobSpec {
    JobSpec { retries: 0, ..gang(1, gpus) }
}

pub(super) fn set_stage(
    at: &mut Site,
    peer: &str,
    stage: PeeringStage,
    within: Option<Millis>,
) -> Reply {
    let deadline = within.map(|span| Timestamp(at.wall().0 + span.0));
    at.apply(Command::SetPeering(SetPeering { peer: site(peer), stage, deadline }))
}

/// All that `job why` says.
pub(super) fn reasons(at: &mut Site, id: u128) -> String {
    let job = at.state.jobs.get(&JobId(id)).unwrap().clone();
    let now = at.instant();
    let sites = why(&at.state, &mut at.leader, now, &job);
    format!("{sites:?} {:?}", queue_why(&at.state, &at.leader, at.wall(), &job))
}
