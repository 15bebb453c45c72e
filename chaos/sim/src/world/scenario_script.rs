//! Runs a scenario: sites, jobs and faults are read from its file instead of drawn from the seed.

use std::collections::BTreeMap;
use std::sync::Arc;

use chaos_scenario::fault::{Fault, FaultAction, LinkFault, MachineFault, Side, Target, Which};
use chaos_scenario::history::{AttemptTrace, History, Injected, JobEnd, RunTime, Submission};
use chaos_scenario::scenario::{Load, Scenario, SiteShape, calm_at};
use gpu_agent_core::KnownAttempt;
use specs::id::{GpuIndex, JobId, JobName, LeaseId, RequestId};
use specs::job::{JobSpec, PlacementSpec};
use specs::site::LendRule;
use specs::unit::{GpuCount, Millis};
use specs::wire::agent::Ending;
use specs::wire::client::JobSubmit;

use super::names::site_name;
use super::network::{BadLink, Cut};
use super::{CtlRef, Event, NodeRef, World};
use crate::machine::clock::Time;

/// Sites are up and joined by then, and the first job is submitted.
pub(crate) const START: Time = Time(10_000);
/// The most sites of a simulated world.
const SITES_MAX: usize = 3;
const RETRIES: u32 = 10;
const GRACE: Millis = Millis(10_000);
const AGAIN_MILLIS: u64 = 500;
/// The label by which a job's process knows how long it runs.
const RUNS: &str = "runs";

/// Something that the scenario has planned.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    Submit { load: usize, nth: u32 },
    Cancel(String),
    Fault(usize),
}

/// A scenario, and the record of its run.
#[derive(Debug)]
pub(crate) struct Script {
    pub(crate) scenario: Scenario,
    timeline: Vec<Fault>,
    pub(crate) history: History,
    asked: BTreeMap<String, RunTime>,
    /// Jobs by the request that made them.
    made: BTreeMap<String, JobId>,
    /// The index in the history of each attempt that has started.
    executing: BTreeMap<(NodeRef, LeaseId), usize>,
}

/// The key of a fault that the simulator does not support.
fn unknown(fault: &Fault) -> Option<&'static str> {
    let action = fault.action()?;
    let is_known = match action {
        FaultAction::Machine(kind, _) => matches!(
            kind,
            MachineFault::Kill
                | MachineFault::Stop
                | MachineFault::Pause
                | MachineFault::Freeze
                | MachineFault::PowerOff
        ),
        FaultAction::Cut(_) | FaultAction::Link(_) => true,
        FaultAction::Disk(_)
        | FaultAction::Clock(_)
        | FaultAction::Gpu(_)
        | FaultAction::NewNodes(_) => false,
    };
    (!is_known).then(|| action.key())
}

impl Script {
    /// # Errors
    /// The scenario uses a feature that the simulator does not support.
    pub(crate) fn new(scenario: &Scenario, timeline: &[Fault]) -> Result<Self, String> {
        // Unsupported faults from a random mix are skipped: the remaining ones are still useful.
        if let Some(key) = timeline.iter().filter(|it| !it.by_chance).find_map(unknown) {
            return Err(format!("the simulator has no `{key}`: run it on processes"));
        }
        if scenario.sites.len() > SITES_MAX {
            return Err(format!("the simulator has up to {SITES_MAX} sites"));
        }
        if let Some((site, _)) =
            scenario.sites.iter().find(|(_, it)| it.emulated || it.hollow || it.quota.is_some())
        {
            return Err(format!(
                "sites.{site}: the simulator has no `emulated`, `hollow` or `quota` in scenarios: run it on processes"
            ));
        }
        Ok(Self {
            scenario: scenario.clone(),
            timeline: timeline.iter().filter(|fault| unknown(fault).is_none()).cloned().collect(),
            history: History::default(),
            asked: BTreeMap::new(),
            made: BTreeMap::new(),
            executing: BTreeMap::new(),
        })
    }

    fn shape(&self, site: usize) -> Option<(&String, &SiteShape)> {
        self.scenario.sites.iter().nth(site)
    }

    fn site(&self, name: &str) -> usize {
        self.scenario.sites.keys().position(|it| it == name).unwrap_or_default()
    }

    pub(crate) fn lend(&self, site: usize) -> Vec<LendRule> {
        let lends = self.shape(site).is_some_and(|(_, shape)| shape.lends);
        let all = LendRule {
            to: None,
            class: None,
            gpus_max: GpuCount(1_000),
            keep_free: GpuCount(0),
            terms: None,
        };
        lends.then_some(all).into_iter().collect()
    }

    fn last_submission(&self) -> u64 {
        let loads = self.scenario.load.iter();
        let ends = loads.map(|load| load.from.0.0 + load.every.0.0 * u64::from(load.jobs));
        ends.max().unwrap_or_default()
    }

    /// When no fault and no submission is left.
    pub(crate) fn heal_at(&self) -> Time {
        START.after(Millis(calm_at(&self.timeline).0.max(self.last_submission()) + 1_000))
    }

    fn spec(&self, load: &Load) -> JobSpec {
        let only = load.only.iter().map(|site| site_name(self.site(site)));
        JobSpec {
            nodes: load.nodes,
            gpus_per_node: GpuCount(load.gpus),
            command: vec!["work".into()],
            grace: GRACE,
            retries: load.retries.unwrap_or(RETRIES),
            placement: PlacementSpec { sites: only.collect(), residency: Vec::new(), spill: true },
            labels: BTreeMap::from([(RUNS.to_owned(), load.runs.0.0.to_string())]),
            ..JobSpec::named(
                &JobName::new("job").expect("a constant that keeps the rules of names"),
            )
        }
    }
}

/// How long a scenario's job runs.
pub(crate) fn runs_for(spec: &JobSpec) -> Option<Millis> {
    spec.labels.get(RUNS)?.parse().ok().map(Millis)
}

impl World {
    /// Schedules the scenario's submissions and faults.
    pub(crate) fn plan_script(&mut self) {
        let Some(script) = &self.script else { return };
        let mut steps = Vec::new();
        for (nth, load) in script.scenario.load.iter().enumerate() {
            for job in 0..load.jobs {
                let at = load.from.0.0 + load.every.0.0 * u64::from(job);
                steps.push((at, Step::Submit { load: nth, nth: job }));
            }
        }
        let faults = script.timeline.iter().enumerate();
        steps.extend(faults.map(|(nth, fault)| (fault.at.0.0, Step::Fault(nth))));
        for (at, step) in steps {
            self.schedule(START.after(Millis(at)), Event::Script(step));
        }
    }

    fn script_site(&self, site: usize) -> &str {
        let shape = self.script.as_ref().and_then(|it| it.shape(site));
        shape.map_or("", |(name, _)| name.as_str())
    }

    /// The controller's name as in a run on real processes.
    fn script_controller(&self, at: CtlRef) -> String {
        format!("{}-c{}", self.script_site(at.site), at.ctl + 1)
    }

    fn script_node(&self, at: NodeRef) -> String {
        format!("{}-n{}", self.script_site(at.site), at.node + 1)
    }

    fn run_time(&self) -> RunTime {
        self.now.since(START).0
    }

    pub(crate) fn take_step(&mut self, step: &Step) {
        let now = self.run_time();
        let Some(script) = self.script.as_mut() else { return };
        match step {
            Step::Submit { load: nth, nth: job } => {
                let Some(load) = script.scenario.load.get(*nth) else { return };
                let site = script.site(&load.site);
                let request = format!("{nth}-{job}");
                let spec = Arc::new(script.spec(load));
                let cancelled = load.cancelled_after;
                script.asked.insert(request.clone(), now);
                let id = RequestId::new(&request).expect("digits and a dash");
                self.submit(site, JobSubmit { request: id, spec });
                if let Some(after) = cancelled {
                    self.schedule_in(after.0.0, Event::Script(Step::Cancel(request)));
                }
            }
            Step::Cancel(request) => {
                let Some(job) = script.made.get(request).copied() else {
                    // The submission is not acknowledged yet.
                    return self.schedule_in(AGAIN_MILLIS, Event::Script(step.clone()));
                };
                let id = job.to_string();
                let known = script.history.submissions.iter_mut().find(|it| it.job == id);
                let site = known.map(|it| {
                    it.cancelled_at = Some(now);
                    it.site.clone()
                });
                let site = script.site(&site.unwrap_or_default());
                self.cancel_job(site, job);
            }
            Step::Fault(nth) => self.begin_fault(*nth),
        }
    }

    fn begin_fault(&mut self, nth: usize) {
        let from = self.run_time();
        let Some(fault) = self.script.as_ref().and_then(|it| it.timeline.get(nth)).cloned() else {
            return;
        };
        self.faults += 1;
        let lasts = fault.lasts.0;
        let hit = match fault.action() {
            Some(FaultAction::Machine(kind, target)) => self.hit(kind, target, lasts),
            Some(FaultAction::Cut(cut)) => self.cut_sides(&cut.from, &cut.to, cut.one_way, lasts),
            Some(FaultAction::Link(link)) => self.degrade(link, lasts),
            _ => Vec::new(),
        };
        self.note(|_| format!("{fault}: {}", hit.join(", ")));
        let missed = if hit.is_empty() && !fault.by_chance { "it found nothing" } else { "" };
        let injected = Injected {
            fault: fault.to_string(),
            from,
            until: from + lasts.0,
            hit,
            missed: missed.to_owned(),
            outlasts_leases: false,
            lost_sites: fault.lost_sites(),
        };
        if let Some(script) = self.script.as_mut() {
            script.history.faults.push(injected);
        }
    }

    fn controllers(&self, site: usize, which: Which) -> Vec<CtlRef> {
        let leader = self.sites[site].log.leader;
        let all = (0..self.sites[site].controllers.len()).map(|ctl| CtlRef { site, ctl });
        match which {
            Which::Leader => all.filter(|it| Some(it.ctl) == leader).collect(),
            Which::Follower => all.filter(|it| Some(it.ctl) != leader).take(1).collect(),
            Which::Controllers | Which::All => all.collect(),
            Which::Node | Which::Nodes => Vec::new(),
        }
    }

    fn nodes(&self, site: usize, which: Which) -> Vec<NodeRef> {
        let all = (0..self.sites[site].nodes.len()).map(|node| NodeRef { site, node });
        match which {
            Which::Node => all.filter(|it| !self.node(*it).processes.is_empty()).take(1).collect(),
            Which::Nodes | Which::All => all.collect(),
            Which::Leader | Which::Follower | Which::Controllers => Vec::new(),
        }
    }

    fn hit(&mut self, kind: MachineFault, target: &Target, lasts: Millis) -> Vec<String> {
        let site = self.script.as_ref().map_or(0, |it| it.site(&target.site));
        let mut names = Vec::new();
        for at in self.controllers(site, target.which) {
            names.push(self.script_controller(at));
            if matches!(kind, MachineFault::Pause | MachineFault::Freeze) {
                self.suspend(self.machine_of(at), lasts.0);
            } else {
                self.take_down(at, lasts.0);
            }
        }
        for at in self.nodes(site, target.which) {
            names.push(self.script_node(at));
            if kind == MachineFault::Freeze {
                self.suspend(self.node(at).machine, lasts.0);
                continue;
            }
            if kind == MachineFault::Pause {
                let until = self.now.after(lasts);
                let node = self.node_mut(at);
                node.paused_until = node.paused_until.max(Some(until));
                continue;
            }
            if kind == MachineFault::PowerOff {
                self.lose_processes(at);
            }
            self.crash_agent(at, lasts);
        }
        names
    }

    /// The machines at one end of a link, as bits, and their names.
    fn side(&self, side: &Side) -> (u64, Vec<String>) {
        let site = self.script.as_ref().map_or(0, |it| it.site(&side.0.site));
        let controllers = self.controllers(site, side.0.which).into_iter();
        let nodes = self.nodes(site, side.0.which).into_iter();
        let all = controllers
            .map(|it| (self.machine_of(it), self.script_controller(it)))
            .chain(nodes.map(|it| (self.node(it).machine, self.script_node(it))));
        all.fold((0, Vec::new()), |(bits, mut names), (machine, name)| {
            names.push(name);
            (bits | machine.bit(), names)
        })
    }

    fn cut_sides(&mut self, from: &Side, to: &Side, one_way: bool, lasts: Millis) -> Vec<String> {
        let (from, mut names) = self.side(from);
        let (to, others) = self.side(to);
        let number = self.faults;
        self.network.cuts.push(Cut { number, from, to });
        if !one_way {
            self.network.cuts.push(Cut { number, from: to, to: from });
        }
        self.schedule_in(lasts.0, Event::EndCut(number));
        names.extend(others);
        names
    }

    fn degrade(&mut self, link: &LinkFault, lasts: Millis) -> Vec<String> {
        let (from, mut names) = self.side(&link.from);
        let (to, others) = self.side(&link.to);
        let bad = BadLink {
            number: self.faults,
            from,
            to,
            loss_permille: u64::from(link.loss) * 10,
            copy_permille: u64::from(link.duplicate) * 10,
            delay: link.delay.0,
            jitter: link.jitter.0,
        };
        self.network.bad.push(bad);
        if !link.one_way {
            self.network.bad.push(BadLink { from: to, to: from, ..bad });
        }
        self.schedule_in(lasts.0, Event::EndCut(self.faults));
        names.extend(others);
        names
    }

    pub(crate) fn script_acknowledged(&mut self, site: usize, submit: &JobSubmit, jobs: &[JobId]) {
        let acknowledged_at = self.run_time();
        let Some(script) = self.script.as_mut() else { return };
        let request = submit.request.to_string();
        let Some(asked_at) = script.asked.get(&request).copied() else { return };
        script.made.extend(jobs.iter().map(|job| (request.clone(), *job)));
        let site = script.shape(site).map(|(name, _)| name.clone()).unwrap_or_default();
        let load = request.split('-').next().and_then(|nth| nth.parse::<usize>().ok());
        let only = load.and_then(|nth| script.scenario.load.get(nth)?.only.clone());
        script.history.submissions.extend(jobs.iter().map(|job| Submission {
            job: job.to_string(),
            site: site.clone(),
            asked_at,
            acknowledged_at,
            only: only.clone(),
            ..Submission::default()
        }));
    }

    pub(crate) fn script_begins(
        &mut self,
        at: NodeRef,
        lease: LeaseId,
        known: &KnownAttempt,
        gpus: &[GpuIndex],
    ) {
        let now = self.run_time();
        let node = self.script_node(at);
        let Some(script) = self.script.as_mut() else { return };
        if let Some(place) = script.executing.get(&(at, lease)) {
            script.history.attempts[*place].stretches.push((now, now));
            return;
        }
        let site = script.shape(at.site).map(|(name, _)| name.clone()).unwrap_or_default();
        script.executing.insert((at, lease), script.history.attempts.len());
        script.history.attempts.push(AttemptTrace {
            job: known.job.to_string(),
            epoch: known.epoch.0.into(),
            site,
            node: node.clone(),
            machine: node,
            gpus: gpus.iter().map(|gpu| gpu.0.to_string()).collect(),
            stretches: vec![(now, now)],
            has_ended: false,
        });
    }

    pub(crate) fn script_stops(&mut self, at: NodeRef, lease: LeaseId, has_ended: bool) {
        let now = self.run_time();
        let Some(script) = self.script.as_mut() else { return };
        let Some(place) = script.executing.get(&(at, lease)) else { return };
        let trace = &mut script.history.attempts[*place];
        trace.has_ended |= has_ended;
        if let Some(stretch) = trace.stretches.last_mut() {
            stretch.1 = now;
        }
    }

    /// The history of the whole run.
    pub(crate) fn script_history(&mut self) -> History {
        let mut history = self.script.take().map(|it| it.history).unwrap_or_default();
        for (id, (site, outcome)) in &self.oracle.ends {
            let state = self.sites[*site].log.latest();
            let Some(job) = state.jobs.get(id) else { continue };
            history.ends.push(JobEnd {
                job: id.to_string(),
                state: federation_core::job_state(state, job).to_string(),
                exit_code: (outcome.ending == Ending::Exited).then_some(outcome.exit_code.into()),
                epoch: job.epoch.0.into(),
            });
        }
        history
    }
}
