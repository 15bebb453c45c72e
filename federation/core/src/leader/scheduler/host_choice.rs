//! Chooses the one host at which each waiting job stands in line.
//!
//! A job takes the best offer that earlier jobs have left. Without one, it waits at the host with
//! the best score, where freed GPUs accumulate for it, and it leaves only for an offer. An offer
//! reserves nothing, so a host that does not keep it is passed over for a while.
//!
//! The choices are in the leader's memory. A wrong or lost one costs only time.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use federation_state::rules::files::inputs::start_files;
use federation_state::state::{Job, State};
use specs::backoff::Backoff;
use specs::id::{GpuClass, JobId, SiteId};
use specs::unit::{GpuCount, Instant, Millis};

use crate::leader::clock::LeaderClock;
use crate::leader::placement::file_locations::FileLocations;
use crate::leader::placement::plan::spill_timer::SpillingJob;
use crate::leader::placement::sites::SiteCandidate;

/// The longest time from an offer to its grant.
const OFFER_KEPT_WITHIN: Millis = Millis(10_000);
/// How long a job stays with a host at which nothing has accumulated for it.
const EMPTY_LINE_MAX: Millis = Millis(600_000);
/// How long a host is passed over. The time doubles with each repetition.
const PASSED_OVER: Backoff = Backoff { base: Millis(60_000), cap: Millis(3_600_000) };

/// The choices of all jobs that may spill.
#[derive(Debug, Clone, Default)]
pub(super) struct HostChoices {
    jobs: BTreeMap<JobId, HostChoice>,
}

specs::collections!(HostChoices: jobs);

#[derive(Debug, Clone, Default)]
struct HostChoice {
    line: Option<Line>,
    passed_over: Vec<PassedOverHost>,
}

/// A job's place in the line for a class at a host.
#[derive(Debug, Clone)]
pub(super) struct Line {
    pub site: SiteId,
    pub class: GpuClass,
    since: Instant,
    /// Since when nothing has kept the host from serving the job.
    due_since: Option<Instant>,
    has_offer: bool,
}

#[derive(Debug, Clone)]
struct PassedOverHost {
    site: SiteId,
    class: GpuClass,
    times: u32,
    until: Instant,
}

/// One revision of all choices.
struct Round<'a> {
    clock: LeaderClock,
    state: &'a State,
    files: &'a FileLocations,
    /// The offered GPUs that jobs count on.
    taken: BTreeMap<(&'a SiteId, &'a GpuClass), GpuCount>,
}

impl HostChoices {
    pub(super) fn line_of(&self, job: JobId) -> Option<&Line> {
        self.jobs.get(&job)?.line.as_ref()
    }

    /// `spilling` is in queue order. Returns true if a job has joined a line.
    pub(super) fn review(
        &mut self,
        clock: LeaderClock,
        state: &State,
        files: &FileLocations,
        spilling: &[SpillingJob],
    ) -> bool {
        let mut round = Round { clock, state, files, taken: BTreeMap::new() };
        let mut reviewed = Vec::with_capacity(spilling.len());
        // The jobs in a line have the first right to its offer.
        for waiting in spilling {
            let Some(job) = state.jobs.get(&waiting.job) else { continue };
            let mut choice = self.jobs.remove(&job.id).unwrap_or_default();
            round.review_line(job, waiting, &mut choice);
            reviewed.push((job, waiting, choice));
        }
        let mut has_changed = false;
        for (job, waiting, choice) in &mut reviewed {
            if let Some(line) = round.better_line(job, waiting, choice) {
                choice.line = Some(line);
                has_changed = true;
            }
        }
        self.jobs = reviewed.into_iter().map(|(job, _, choice)| (job.id, choice)).collect();
        has_changed
    }
}

impl HostChoice {
    fn passed_over_until(&self, host: &SiteCandidate) -> Option<Instant> {
        let mut all = self.passed_over.iter();
        all.find(|it| it.site == host.site && it.class == host.class).map(|it| it.until)
    }

    fn pass_over(&mut self, now: Instant, Line { site, class, .. }: Line) {
        let known = self.passed_over.iter().position(|it| it.site == site && it.class == class);
        let times = known.map_or(0, |position| self.passed_over.remove(position).times);
        let until = now.after(PASSED_OVER.pause(times));
        let times = times.saturating_add(1);
        self.passed_over.push(PassedOverHost { site, class, times, until });
    }
}

impl Line {
    fn new(host: &SiteCandidate, now: Instant, has_offer: bool) -> Self {
        let site = host.site.clone();
        Self { site, class: host.class.clone(), since: now, due_since: None, has_offer }
    }

    fn is_at(&self, host: &SiteCandidate) -> bool {
        self.site == host.site && self.class == host.class
    }
}

impl<'a> Round<'a> {
    /// Takes the job out of its line if the host can no longer take it, or has failed to serve it.
    fn review_line(&mut self, job: &Job, waiting: &'a SpillingJob, choice: &mut HostChoice) {
        let now = self.clock.now;
        let Some(mut line) = choice.line.take() else { return };
        let Some(host) = waiting.hosts().find(|host| line.is_at(host)) else { return };
        line.has_offer = self.is_open(job, choice, host) && self.take_offer(waiting, host);
        line.due_since = self.is_due(job, &line, host).then(|| line.due_since.unwrap_or(now));
        let idle = self.state.terms().grant_idle;
        let term = if line.has_offer { idle.min(OFFER_KEPT_WITHIN) } else { idle };
        let is_overdue = line.due_since.is_some_and(|since| now.since(since) >= term);
        let is_empty = host.offered == GpuCount::ZERO && now.since(line.since) >= EMPTY_LINE_MAX;
        if is_overdue || is_empty {
            return choice.pass_over(now, line);
        }
        choice.line = Some(line);
    }

    /// True if the host should serve the job now, or cannot get its files.
    fn is_due(&self, job: &Job, line: &Line, host: &SiteCandidate) -> bool {
        let files = start_files(self.state, job);
        match files.filter(|files| !self.files.are_staged(files, &host.site)) {
            Some(files) => {
                self.files.obstacle(&files, &host.site).is_some()
                    || self.files.exceeded_limit(&files, &host.site).is_some()
            }
            None => line.has_offer || host.may_request_nodes,
        }
    }

    /// None if the job stays where it is.
    fn better_line(
        &mut self,
        job: &Job,
        waiting: &'a SpillingJob,
        choice: &HostChoice,
    ) -> Option<Line> {
        let now = self.clock.now;
        if choice.line.as_ref().is_some_and(|line| line.has_offer) {
            return None;
        }
        for host in waiting.hosts() {
            if host.has_room && self.is_open(job, choice, host) && self.take_offer(waiting, host) {
                return Some(Line::new(host, now, true));
            }
        }
        let current =
            choice.line.as_ref().and_then(|it| waiting.hosts().find(|host| it.is_at(host)));
        if current.is_some_and(|host| host.may_request_nodes || host.offered > GpuCount::ZERO) {
            return None;
        }
        // An engine offers nothing, but may get nodes at once.
        let mut open = waiting.hosts().filter(|host| self.is_open(job, choice, host));
        if let Some(host) = open.clone().find(|host| host.may_request_nodes) {
            return Some(Line::new(host, now, false));
        }
        if current.is_some() {
            return None;
        }
        let host = open
            .next()
            .or_else(|| waiting.hosts().min_by_key(|it| choice.passed_over_until(it)))?;
        Some(Line::new(host, now, false))
    }

    /// False while the host is passed over, or has just refused the job.
    fn is_open(&self, job: &Job, choice: &HostChoice, host: &SiteCandidate) -> bool {
        choice.passed_over_until(host).is_none_or(|until| until <= self.clock.now)
            && job.avoids(&host.site, self.clock.at) == Millis::ZERO
    }

    /// Sets GPUs of the host's offer aside for the job, if enough are left.
    fn take_offer(&mut self, waiting: &SpillingJob, host: &'a SiteCandidate) -> bool {
        if !host.has_room {
            return false;
        }
        let taken = self.taken.entry((&host.site, &host.class)).or_default();
        if taken.plus(waiting.gpus_per_node.times(host.min_nodes)) > host.offered {
            return false;
        }
        *taken = taken.plus(waiting.gpus_per_node.times(host.min_nodes.max(host.offered_size)));
        true
    }
}
