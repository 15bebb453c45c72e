//! The event loop of a simulation, over all sites.
//!
//! ```text
//!   next instant ─▶ submissions, exits ─▶ settle: plans and node reports at each site,
//!        ▲                                        reports and orders between sites
//!        └────────── exits of the jobs that started ◀──────────┘
//! ```
//!
//! Commands are committed and messages are delivered instantly. For decisions that depend on time
//! alone, such as returning idle grants, leaders are polled every [`Scenario::poll_interval`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use specs::codec::OrDefault;
use specs::id::{JobId, LeaseId, SiteId};
use specs::job::{JobClass, JobSpec, NodeRequirements, OnPartition, PlacementSpec, RETRIES_MAX};
use specs::signals::Weights;
use specs::unit::{GpuCount, Millis};

use crate::protocol::restart_cost;
use crate::read::Progress;
use crate::rng::Rng;
use crate::simulate::error::SimulateError;
use crate::simulate::failures::{NodeFailures, OutageStep};
use crate::simulate::recorder::Recorder;
use crate::simulate::scenario::{Jobs, Scenario, SimulatedJob};
use crate::simulate::site::{AttemptChange, AttemptEvent, Site};
use crate::simulate::tenants::Tenants;
use crate::simulate::time::Time;
use crate::simulate::work::{AttemptTiming, SpentTime, scale};

/// How often all nodes are sampled until the last submission.
const SAMPLES: u64 = 200;
/// Further samples after the last submission.
const SAMPLES_AFTER: u64 = 200;
/// Polls after the last command while grants exist. An idle grant is returned within two.
const GRANT_POLLS: u32 = 4;
/// After this many polls without a running job or a start, the waiting jobs are abandoned.
const IDLE_POLLS_MAX: u32 = 64;
/// The longest interval between two polls, if idle polls are skipped.
const BACKOFF_MAX: Time = 6 * 3_600_000;
/// The default priority, as in a job file.
const PRIORITY: u32 = 50;
/// More rounds of exchanges within one instant indicate a livelock.
const ROUNDS_MAX: u32 = 10_000;
/// Leaders are also polled this long after each step of an outage, because they search for victims
/// at most once a second.
const OUTAGE_POLLS: [Time; 2] = [1_000, 2_000];
/// The same when an elastic job begins to wait. It starts below its full size only after a delay.
const RESIZE_POLLS: [Time; 4] = [1_000, 3_000, 6_000, 15_000];

/// The events of one instant are handled in the order of the variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// A random node of the site fails, unless it is out of service.
    Failure {
        site: usize,
    },
    Outage {
        site: usize,
        node: usize,
        step: OutageStep,
    },
    FollowUpPoll,
    /// The processes of a job exit, unless this attempt was stopped.
    Exit {
        job: usize,
        attempt: u32,
    },
    Submit {
        job: usize,
    },
    /// The spill delay of a job has ended. Only the protocols schedule this.
    SpillDue {
        job: usize,
    },
    Poll,
    Sample,
}

/// The simulated processes of a job.
#[derive(Debug, Clone, Default)]
struct Run {
    /// The work that was left when the current attempt started.
    remaining: Time,
    attempt: u32,
    /// The site and the lease of the current attempt.
    lease: Option<(usize, LeaseId)>,
    nodes: Vec<usize>,
    /// The number of nodes of the current attempt.
    size: u32,
    timing: AttemptTiming,
    since: Time,
    is_running: bool,
    /// The rest of a restart that a stop has interrupted. The published protocols add it to the next.
    unfinished_start_up: Time,
}

/// The raw results of a simulation.
pub(super) struct SimulationOutcome {
    pub(super) recorder: Recorder,
    /// Commands that were applied, at all sites.
    pub(super) commands: u64,
    pub(super) node_failures: u64,
}

pub(super) struct SimulatedWorld<'a> {
    jobs: &'a [SimulatedJob],
    tenants: &'a Tenants,
    poll_interval: Millis,
    may_spill: bool,
    has_elastic_jobs: bool,
    sites: Vec<Site>,
    events: BinaryHeap<Reverse<(Time, Event)>>,
    events_handled: u64,
    runs: Vec<Run>,
    recorder: Recorder,
    now: Time,
    /// Pairs of a host and a home to which it is due to report.
    reports_due: BTreeSet<(usize, usize)>,
    /// Pairs of a home and a host from which its last orders requested GPUs.
    demands: BTreeSet<(usize, usize)>,
    /// Whether jobs are submitted at each site. Other sites never borrow, and need no reports.
    is_home: Vec<bool>,
    index: BTreeMap<SiteId, usize>,
    /// The time of the next poll. Poll events at other times are obsolete.
    next_poll: Option<Time>,
    /// True if the interval between polls grows while no command is applied.
    skips_idle_polls: bool,
    /// When a command was last applied.
    changed_at: Time,
    /// Running jobs, without the background jobs.
    running: u64,
    /// Running jobs that may be called back.
    movable: u64,
    /// Jobs that run below their full size.
    shrunk: BTreeSet<usize>,
    unsubmitted: u64,
    /// Jobs that started at a peer in the last step.
    just_spilled: Vec<usize>,
    idle_polls: u32,
    /// Polls since the last command was applied.
    quiet_polls: u32,
    /// The number of applied commands when `quiet_polls` was last reset.
    commands: u64,
    failures: Option<NodeFailures>,
    rng: Rng,
    node_failures: u64,
    /// Jobs that have not finished, without the background jobs.
    unfinished: usize,
    /// When such a job was last submitted, or ended an attempt.
    active_at: Time,
}

impl<'a> SimulatedWorld<'a> {
    /// With `is_checked`, the invariants of the state are checked after each command.
    pub(super) fn new(
        scenario: &Scenario,
        jobs: &'a Jobs,
        is_checked: bool,
    ) -> Result<Self, SimulateError> {
        let quotas = jobs.tenants.quotas(&scenario.policy.quotas);
        let mut sites = Vec::new();
        for setup in &scenario.sites {
            sites.push(Site::found(setup, scenario, &quotas, is_checked)?);
        }
        let names: Vec<SiteId> = sites.iter().map(|site| site.name.clone()).collect();
        for (nth, site) in sites.iter_mut().enumerate() {
            for (_, other) in names.iter().enumerate().filter(|(at, _)| *at != nth) {
                site.add_peer(other)?;
            }
        }
        let last = jobs.jobs.iter().map(|job| job.submit).max().unwrap_or(0);
        let runs = jobs.jobs.iter().map(|job| Run { remaining: job.duration, ..Run::default() });
        let mut world = Self {
            jobs: &jobs.jobs,
            tenants: &jobs.tenants,
            poll_interval: Millis(scenario.poll_interval.0.max(1_000)),
            has_elastic_jobs: jobs.jobs.iter().any(|job| job.sizes().is_some()),
            may_spill: scenario.policy.spill_after.is_some(),
            index: names.into_iter().enumerate().map(|(nth, name)| (name, nth)).collect(),
            recorder: Recorder::new(sites.len(), &jobs.jobs, last),
            sites,
            events: BinaryHeap::new(),
            events_handled: 0,
            runs: runs.collect(),
            now: 0,
            reports_due: BTreeSet::new(),
            demands: BTreeSet::new(),
            is_home: homes(jobs, scenario.sites.len()),
            next_poll: None,
            skips_idle_polls: false,
            changed_at: 0,
            running: 0,
            movable: 0,
            shrunk: BTreeSet::new(),
            unsubmitted: jobs.jobs.len() as u64,
            just_spilled: Vec::new(),
            idle_polls: 0,
            quiet_polls: 0,
            commands: 0,
            failures: scenario.failures,
            rng: Rng::stream(scenario.seed, 5),
            node_failures: 0,
            unfinished: jobs.jobs.iter().filter(|job| !job.is_background).count(),
            active_at: 0,
        };
        for (nth, job) in jobs.jobs.iter().enumerate() {
            world.schedule(job.submit, Event::Submit { job: nth });
        }
        let step = last.div_ceil(SAMPLES).max(1_000);
        for nth in 0..=SAMPLES + SAMPLES_AFTER {
            world.schedule(nth * step, Event::Sample);
        }
        for site in 0..world.sites.len() {
            world.schedule_failure(site);
        }
        Ok(world)
    }

    /// Also polls the home of each job that has not started `delay` after its submission.
    pub(super) fn poll_after_submissions(&mut self, delay: Time) {
        for (nth, job) in self.jobs.iter().enumerate() {
            self.schedule(job.submit + delay, Event::SpillDue { job: nth });
        }
    }

    /// Doubles the interval between polls while no command is applied. A decision that depends on
    /// time alone is then late by at most the time since the last command.
    pub(super) fn skip_idle_polls(&mut self) {
        self.skips_idle_polls = true;
    }

    pub(super) fn set_weights(
        &mut self,
        site: usize,
        weights: Weights,
    ) -> Result<(), SimulateError> {
        self.sites[site].set_weights(weights)
    }

    /// True once every job has ended or was abandoned.
    pub(super) fn is_over(&self) -> bool {
        let is_settled = match self.failures {
            Some(failures) => {
                self.unfinished == 0 || self.now - self.active_at > failures.idle_limit()
            }
            None => self.recorder.is_all_started() || self.idle_polls > IDLE_POLLS_MAX,
        };
        let is_drained = self.unsubmitted == 0 && self.running == 0 && is_settled;
        is_drained || self.events.is_empty()
    }

    /// Advances to the next instant, and handles its events and all that follows from them.
    pub(super) fn step(&mut self, progress: &mut dyn Progress) -> Result<(), SimulateError> {
        self.just_spilled.clear();
        self.now = self.events.peek().map_or(self.now, |Reverse((time, _))| *time);
        while let Some(&Reverse((time, event))) = self.events.peek()
            && time == self.now
        {
            self.events.pop();
            self.handle(event)?;
            self.events_handled += 1;
        }
        self.settle()?;
        if self.events_handled.is_multiple_of(256) {
            let done = self.recorder.ended + self.recorder.submitted;
            progress.step("simulating", done, 2 * self.jobs.len() as u64);
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> SimulationOutcome {
        self.recorder.finish(self.now);
        SimulationOutcome {
            commands: self.applied_commands(),
            node_failures: self.node_failures,
            recorder: self.recorder,
        }
    }

    pub(super) fn now(&self) -> Time {
        self.now
    }

    pub(super) fn recorder(&self) -> &Recorder {
        &self.recorder
    }

    pub(super) fn site(&self, index: usize) -> &Site {
        &self.sites[index]
    }

    pub(super) fn just_spilled(&self) -> &[usize] {
        &self.just_spilled
    }

    fn applied_commands(&self) -> u64 {
        self.sites.iter().map(|site| site.commands).sum()
    }

    fn schedule(&mut self, at: Time, event: Event) {
        self.events.push(Reverse((at, event)));
    }

    fn handle(&mut self, event: Event) -> Result<(), SimulateError> {
        match event {
            Event::Failure { site } => self.fail_node(site)?,
            Event::Outage { site, node, step } => self.advance_outage(site, node, step)?,
            Event::FollowUpPoll => self.poll_all(),
            Event::Submit { job } => self.submit(job)?,
            Event::Exit { job, attempt } => self.exit(job, attempt),
            Event::SpillDue { job } => {
                if self.runs[job].attempt == 0 {
                    let home = self.jobs[job].home;
                    self.sites[home].needs_poll = true;
                    self.request_reports(home);
                }
            }
            Event::Poll if self.next_poll == Some(self.now) => self.poll(),
            Event::Poll => {}
            Event::Sample => {
                for (nth, site) in self.sites.iter().enumerate() {
                    self.recorder.sites[nth].samples.push(site.sample(self.now));
                }
            }
        }
        Ok(())
    }

    fn submit(&mut self, nth: usize) -> Result<(), SimulateError> {
        let job = &self.jobs[nth];
        let tenant = if job.is_background {
            "background"
        } else {
            self.tenants.get(job.tenant).map_or("tenant", |tenant| tenant.account.as_str())
        };
        let spec = spec(job, self.may_spill)?;
        if spec.elastic.is_some() {
            self.poll_after(&RESIZE_POLLS);
        }
        self.unsubmitted -= 1;
        self.active_at = self.now;
        self.idle_polls = 0;
        self.recorder.job_submitted(nth, self.now);
        self.sites[job.home].submit(self.now, JobId(nth as u128 + 1), &spec, tenant)
    }

    fn exit(&mut self, nth: usize, attempt: u32) {
        let run = &mut self.runs[nth];
        if run.attempt != attempt || !run.is_running {
            return;
        }
        let Some((site, lease)) = run.lease else { return };
        for node in std::mem::take(&mut run.nodes) {
            self.sites[site].exit(node, lease, self.now);
        }
        let spent = run.timing.until_stop(self.now - run.since);
        self.end_attempt(site, nth, spent);
        self.unfinished -= 1;
        self.recorder.job_finished(nth, self.now);
    }

    /// Marks all leaders for polling, and requests reports to each home with waiting jobs.
    fn poll(&mut self) {
        self.next_poll = None;
        self.quiet_polls += 1;
        if self.running == 0 && self.unsubmitted == 0 {
            self.idle_polls += 1;
        }
        // Without demand, a host has nothing to decide and nothing to report.
        let skips_hosts = self.skips_idle_polls && self.demands.is_empty();
        for home in 0..self.sites.len() {
            self.sites[home].needs_poll |= self.is_home[home] || !skips_hosts;
            if self.wants_gpus(home) && !skips_hosts {
                self.request_reports(home);
            }
        }
    }

    fn wants_gpus(&self, home: usize) -> bool {
        self.recorder.has_queued_jobs(home)
            || self.shrunk.iter().any(|nth| self.jobs[*nth].home == home)
    }

    /// Makes all other sites report to `home`.
    fn request_reports(&mut self, home: usize) {
        let others = (0..self.sites.len()).filter(|host| *host != home);
        self.reports_due.extend(others.map(|host| (host, home)));
    }

    /// Runs all sites and their exchanges until nothing changes any more.
    fn settle(&mut self) -> Result<(), SimulateError> {
        for _ in 0..ROUNDS_MAX {
            for nth in 0..self.sites.len() {
                if self.skips_idle_polls {
                    // A poll before the leader has learned of the exits would be repeated at once.
                    self.sites[nth].sync_nodes(self.now)?;
                }
                self.sites[nth].settle(self.now)?;
                for event in std::mem::take(&mut self.sites[nth].attempt_events) {
                    self.handle_attempt_event(nth, event);
                }
                if self.sites[nth].leader.take_new_demand() {
                    self.request_reports(nth);
                }
                for peer in std::mem::take(&mut self.sites[nth].peers_due) {
                    let Some(&other) = self.index.get(&peer) else { continue };
                    self.reports_due.extend([(nth, other), (other, nth)]);
                }
            }
            let is_quiet = self.sites.iter().all(|site| !site.needs_poll);
            if self.reports_due.is_empty() && is_quiet {
                self.schedule_poll();
                return Ok(());
            }
            for (host, home) in std::mem::take(&mut self.reports_due) {
                if self.is_home[home] {
                    self.exchange(host, home)?;
                }
            }
        }
        Err(SimulateError::Internal("the sites' exchanges do not converge"))
    }

    /// Sends one report from a host to a home, and the home's orders back.
    fn exchange(&mut self, host: usize, home: usize) -> Result<(), SimulateError> {
        let name = self.sites[home].name.clone();
        let Some(report) = self.sites[host].peer_report(self.now, &name) else { return Ok(()) };
        let orders = self.sites[home].handle_peer_report(self.now, &report)?;
        let has_demand = !orders.demand.is_empty();
        let pair = (home, host);
        let had_demand =
            if has_demand { !self.demands.insert(pair) } else { self.demands.remove(&pair) };
        // The size of the demand may have changed.
        self.sites[host].needs_poll |= has_demand || had_demand;
        self.sites[host].handle_peer_orders(self.now, &orders)
    }

    /// Schedules the next poll if a job waits or may be called back, or a grant may become idle.
    fn schedule_poll(&mut self) {
        let commands = self.applied_commands();
        if commands != self.commands {
            self.commands = commands;
            self.quiet_polls = 0;
            self.changed_at = self.now;
        }
        let may_idle = self.quiet_polls < GRANT_POLLS;
        let is_needed = (0..self.sites.len())
            .any(|nth| self.wants_gpus(nth) || (may_idle && self.sites[nth].has_grants()));
        let backoff = if self.skips_idle_polls { self.now - self.changed_at } else { 0 };
        let at = self.now + self.poll_interval.0.max(backoff.min(BACKOFF_MAX));
        if (is_needed || self.movable > 0) && self.next_poll.is_none_or(|next| at < next) {
            self.next_poll = Some(at);
            self.schedule(at, Event::Poll);
        }
    }

    fn handle_attempt_event(&mut self, site: usize, event: AttemptEvent) {
        let nth = usize::try_from(event.job.0 - 1).ok();
        let Some(nth) = nth.filter(|&nth| nth < self.jobs.len()) else { return };
        match event.change {
            AttemptChange::Started { nodes } => self.started(site, nth, event, nodes),
            AttemptChange::Stopped => self.stopped(site, nth, event.lease),
        }
    }

    /// An attempt has started on one node. The job runs once it has started on all.
    fn started(&mut self, site: usize, nth: usize, event: AttemptEvent, size: u32) {
        let job = &self.jobs[nth];
        let run = &mut self.runs[nth];
        if run.lease != Some((site, event.lease)) {
            run.lease = Some((site, event.lease));
            run.nodes.clear();
        }
        run.nodes.push(event.node);
        if run.nodes.len() < size as usize {
            return;
        }
        run.size = size;
        run.attempt += 1;
        run.is_running = true;
        run.since = self.now;
        let restart = if run.attempt > 1 { restart_cost(job.gpus()) * 1_000 } else { 0 };
        let start_up = job.options.start_up.map_or(restart + run.unfinished_start_up, |it| it.0);
        run.timing = AttemptTiming { start_up, cycle: job.options.checkpoints };
        let attempt = run.attempt;
        let ends =
            self.now.saturating_add(run.timing.duration(scale(run.remaining, job.nodes, size)));
        self.shrunk.extend((size < job.nodes).then_some(nth));
        self.idle_polls = 0;
        self.movable += u64::from(is_movable(job, site));
        self.recorder.attempt_started(nth, site, scale(job.held(), size, job.nodes), self.now);
        if !job.is_background {
            self.running += 1;
            self.schedule(ends, Event::Exit { job: nth, attempt });
        }
        if site != job.home {
            self.just_spilled.push(nth);
        }
        // The home's demand has changed, and real hosts would learn of that within a second.
        let demands = self.demands.iter().filter(|(home, _)| *home == job.home);
        self.reports_due.extend(demands.map(|(home, host)| (*host, *home)));
    }

    /// Orders have stopped an attempt. The job keeps its work, and pays [`restart_cost`] later.
    fn stopped(&mut self, site: usize, nth: usize, lease: LeaseId) {
        let run = &mut self.runs[nth];
        if run.lease != Some((site, lease)) || !run.is_running {
            return;
        }
        let spent = run.timing.until_stop(self.now - run.since);
        run.unfinished_start_up = run.timing.start_up - spent.start_up;
        self.end_attempt(site, nth, spent);
        self.recorder.job_requeued(nth, site, self.now);
        if self.jobs[nth].options.elastic.is_some() {
            self.poll_after(&RESIZE_POLLS);
        }
    }

    fn end_attempt(&mut self, site: usize, nth: usize, spent: SpentTime) {
        let run = &mut self.runs[nth];
        let full = self.jobs[nth].nodes;
        let counted = run.timing.until_stop(self.recorder.last_submit.saturating_sub(run.since));
        self.recorder.jobs[nth].done += scale(counted.kept.min(spent.kept), run.size, full);
        let spent = spent.at_size(run.size, full);
        self.shrunk.remove(&nth);
        run.is_running = false;
        run.lease = None;
        run.nodes.clear();
        run.remaining = run.remaining.saturating_sub(spent.kept);
        if !self.jobs[nth].is_background {
            self.running -= 1;
            self.active_at = self.now;
        }
        self.movable -= u64::from(is_movable(&self.jobs[nth], site));
        self.recorder.attempt_ended(nth, site, self.now, spent);
    }
}

/// Failures of nodes.
impl SimulatedWorld<'_> {
    fn schedule_failure(&mut self, site: usize) {
        let nodes = self.sites[site].nodes();
        let interval = self.failures.and_then(|it| it.draw_interval(&mut self.rng, nodes));
        if let Some(at) = interval.and_then(|interval| self.now.checked_add(interval)) {
            self.schedule(at, Event::Failure { site });
        }
    }

    /// The node's jobs make no more progress. Their other nodes hang until they are stopped.
    fn fail_node(&mut self, site: usize) -> Result<(), SimulateError> {
        self.schedule_failure(site);
        let node = self.rng.below(self.sites[site].nodes());
        if self.sites[site].has_failed(node) {
            return Ok(());
        }
        let jobs = self.sites[site].jobs().filter_map(|job| usize::try_from(job.0 - 1).ok());
        for nth in jobs.collect::<Vec<_>>() {
            let run = &mut self.runs[nth];
            let Some((_, lease)) = run.lease.filter(|_| run.is_running) else { continue };
            let ran = self.now - run.since;
            // Only the decisions after a failure need checkpoints, so they are not reported sooner.
            if let Some(saved) = run.timing.last_checkpoint(ran) {
                self.sites[site].report_checkpoint(run.nodes[0], lease, run.since + saved);
            }
            if run.nodes.contains(&node) {
                let spent = run.timing.until_failure(ran);
                run.unfinished_start_up = 0;
                self.end_attempt(site, nth, spent);
                self.recorder.enqueue(nth, self.now);
            }
        }
        self.sites[site].sync_nodes(self.now)?;
        self.sites[site].fail(node);
        self.node_failures += 1;
        for step in [OutageStep::Suspect, OutageStep::Release, OutageStep::Return] {
            if let Some(delay) = self.failures.and_then(|failures| failures.delay_of(step)) {
                self.schedule(self.now + delay, Event::Outage { site, node, step });
            }
        }
        Ok(())
    }

    fn advance_outage(
        &mut self,
        site: usize,
        node: usize,
        step: OutageStep,
    ) -> Result<(), SimulateError> {
        let has_fencing = self.failures.is_some_and(|failures| failures.fence.is_some());
        match step {
            OutageStep::Suspect => self.sites[site].suspect(node, self.now)?,
            OutageStep::Release if has_fencing => self.sites[site].fence(node, self.now)?,
            // The leader finds that the lease has expired.
            OutageStep::Release => {}
            OutageStep::Return => self.sites[site].boot(node, self.now)?,
        }
        self.poll_all();
        self.poll_after(if self.has_elastic_jobs { &RESIZE_POLLS } else { &OUTAGE_POLLS });
        Ok(())
    }

    fn poll_after(&mut self, delays: &[Time]) {
        for delay in delays {
            self.schedule(self.now + delay, Event::FollowUpPoll);
        }
    }

    fn poll_all(&mut self) {
        for site in 0..self.sites.len() {
            self.sites[site].needs_poll = true;
            self.request_reports(site);
        }
    }
}

fn is_movable(job: &SimulatedJob, site: usize) -> bool {
    site != job.home && job.options.resume.is_some_and(|resume| resume.at_any_site)
}

fn homes(jobs: &Jobs, sites: usize) -> Vec<bool> {
    let mut homes = vec![false; sites];
    for job in jobs.jobs.iter().filter(|job| !job.is_background) {
        homes[job.home] = true;
    }
    homes
}

/// The spec that is submitted for a job. It does not contain the duration.
fn spec(job: &SimulatedJob, may_spill: bool) -> Result<JobSpec, SimulateError> {
    let class = if job.is_background { JobClass::Service } else { JobClass::Training };
    let together = job.options.together.clone();
    let needs = NodeRequirements { gpu_milli: job.milli, together, ..NodeRequirements::default() };
    let spec = JobSpec {
        class,
        priority: job.options.priority.unwrap_or(PRIORITY),
        nodes: job.nodes,
        gpus_per_node: GpuCount(job.per_node),
        gpu_classes: job.classes.clone(),
        command: vec!["simulated".to_owned()],
        env: BTreeMap::new(),
        grace: Millis(0),
        retries: RETRIES_MAX,
        on_partition: OnPartition::Restart,
        placement: PlacementSpec {
            sites: Vec::new(),
            residency: Vec::new(),
            spill: may_spill && !job.is_background,
        },
        time_limit: Millis(0),
        labels: BTreeMap::new(),
        needs: OrDefault(needs),
        preemptible: job.options.preemptible,
        resume: job.options.resume,
        elastic: job.sizes(),
        ..JobSpec::named(&"job".parse().map_err(|_| SimulateError::Internal("a job's name"))?)
    };
    spec.check().map_err(|error| SimulateError::Refused(error.to_string()))?;
    Ok(spec)
}
