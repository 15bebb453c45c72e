//! Finds the host at which an elastic job can be larger than where it runs. A call-back brings it
//! to its home.

use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::apply::restart::after_stop;
use federation_state::rules::elastic::{growth_delay, may_move, size_within_quota};
use federation_state::rules::files::inputs::start_files;
use federation_state::rules::residency::time_to_bring;
use federation_state::rules::yielding::run_time;
use federation_state::state::{Job, JobPhase};
use specs::id::SiteId;
use specs::job::JobSpec;
use specs::job::elastic::ElasticSize;
use specs::unit::{Instant, Millis};
use specs::version::ClusterVersion;

use super::{GrowingLoan, GrowthSearch, WantedNodes};
use crate::leader::placement::sites::{SiteCandidate, SiteScores};

/// A job asks another host after this long without a grant.
const GRANT_AWAITED: Millis = Millis(30_000);
/// The same for the host at which it runs.
const IN_PLACE_AWAITED: Millis = Millis(8_000);
/// The time in which a job that may grow does so at its home, if there is room.
const HOME_AWAITED: Millis = Millis(5_000);

impl WantedNodes {
    /// The new value of `overdue`. The asked host moves to its end if it has not granted in time.
    pub(super) fn overdue_hosts(&self, job: &Job, now: Instant) -> Vec<SiteId> {
        let is_in_place = job.attempts.last().is_some_and(|attempt| attempt.host == self.peer);
        let awaited = if is_in_place { IN_PLACE_AWAITED } else { GRANT_AWAITED };
        let mut hosts = self.overdue.clone();
        if now.since(self.since) >= awaited {
            hosts.retain(|host| *host != self.peer);
            hosts.push(self.peer.clone());
        }
        hosts
    }
}

impl<'a> GrowthSearch<'a, '_> {
    /// The best host that offers more nodes than the job can have where it runs. `last` is what the
    /// job asked before.
    pub(super) fn at_other_host(
        &self,
        job: &'a Job,
        spec: &Arc<JobSpec>,
        in_place: Option<&GrowingLoan<'_>>,
        last: Option<&WantedNodes>,
    ) -> Option<GrowingLoan<'a>> {
        // An offer may count the spare GPUs of the job's own nodes, so it is believed only for a while.
        let believed = in_place.filter(|loan| !self.overdue.contains(loan.peer));
        let reachable = believed.map_or(spec.nodes, |loan| loan.offered);
        let head_start =
            if matches!(job.phase, JobPhase::Leased(_)) { HOME_AWAITED } else { Millis::ZERO };
        if self.state.version < ClusterVersion::V35
            || !may_move(job, spec)
            || reachable >= spec.max_nodes()
            || run_time(job, self.inputs.at) < growth_delay(job)?.plus(head_start)
        {
            return None;
        }
        let scores = self.plan.sites.compute_scores(job, &spec.with_nodes(spec.min_nodes()));
        let current = &job.attempts.last()?.host;
        let larger = scores.candidates.iter().filter(|host| {
            host.site != *current
                && host.could_hold
                && !host.has_refused
                && host.offered_size > reachable
                && in_place.is_none_or(|loan| self.turn(&host.site) <= self.turn(loan.peer))
        });
        let mut hosts: Vec<&SiteCandidate> = larger.collect();
        // The job stays with the host that it has asked, until that one is overdue.
        let asked = last.map(|last| &last.peer);
        hosts.sort_by_key(|host| (self.turn(&host.site), Some(&host.site) != asked));
        hosts.retain(|host| run_time(job, self.inputs.at) >= patience(&scores, job, host));
        hosts.into_iter().find_map(|host| self.move_to(job, spec, host, reachable))
    }

    /// The order in which hosts are asked. Those that were never overdue come first.
    fn turn(&self, host: &SiteId) -> Option<usize> {
        self.overdue.iter().position(|overdue| overdue == host)
    }

    fn move_to(
        &self,
        job: &'a Job,
        spec: &Arc<JobSpec>,
        host: &SiteCandidate,
        reachable: u32,
    ) -> Option<GrowingLoan<'a>> {
        let Self { state, inputs, quota, .. } = *self;
        let check = inputs.start_check(state);
        if job.avoids(&host.site, inputs.at) > Millis::ZERO
            || !check.allows_host(job, &host.site)
            || !check.takes_files(job, &host.site)
        {
            return None;
        }
        let stopped = after_stop(state, job, inputs.at);
        let files = start_files(state, job).map_or(0, |files| files.bytes());
        let transfer = host.transfer.max(time_to_bring(files, state.links.get(&host.site)));
        let all = spec.elastic?;
        let min = self.first_worthwhile_size(job, spec, transfer)?;
        let min = min.max(all.largest_within(reachable)? + all.step);
        let max = size_within_quota(&stopped, quota, job, spec, &host.class)?;
        let sizes = ElasticSize { min, max, ..all };
        let moving = GrowingLoan {
            spec: spec.clone(),
            peer: &state.peers.get(&host.site)?.site,
            class: host.class.clone(),
            running: &[],
            offered: sizes.largest_within(host.offered_size).filter(|_| min <= max)?,
            sizes,
        };
        (!moving.has_competitor(state, self.plan)).then_some(moving)
    }
}

/// The job has lacked nodes since its start, and that wait must have cost the host's extra price.
fn patience(scores: &SiteScores, job: &Job, host: &SiteCandidate) -> Millis {
    let JobPhase::Loaned(loan) = &job.phase else { return scores.patience.at_home(host) };
    let current = scores.candidates.iter().find(|it| it.site == loan.peer);
    current.map_or(scores.patience.at_home(host), |it| scores.patience.for_cheapest(host, it))
}
