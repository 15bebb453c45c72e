//! Ends the jobs that every place which could run them has refused, and tells homes of the obstacles
//! of their jobs.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::command::{Command, RefuseJobs, RefusedJob};
use federation_state::rules::capacity::could_hold;
use federation_state::rules::{credentials, engines, fits};
use federation_state::state::{Peer, RequestSpec, State};
use specs::id::SiteId;
use specs::job::JobSpec;
use specs::unit::{Instant, Millis};
use specs::version::ClusterVersion;
use specs::wire::engine::{DETAIL_BYTES_MAX, GuestObstacle};
use specs::wire::peer::Demand;

use super::failures::RequestGroup;
use super::{Engines, candidates};
use crate::leader::clock::LeaderClock;
use crate::leader::indexes::Indexes;
use crate::leader::placement::pending_jobs::Request;
use crate::leader::placement::sites::Sites;

/// Most jobs in one command, and in one report to a home.
const JOBS_MAX: usize = 256;
/// How long a refused job waits for peers that are not full. Their reports do not show whether their
/// nodes and lend rules will ever allow it.
const PEER_WAIT_SPAN: Millis = Millis(300_000);

impl Engines {
    /// Proposes the end of the waiting jobs that have no place left.
    pub(crate) fn refuse(
        &mut self,
        clock: LeaderClock,
        state: &State,
        waiting: &[Request<'_>],
        sites: &Sites<'_>,
        indexes: &mut Indexes,
    ) -> Option<Command> {
        self.record_hosts(state, sites);
        self.peer_waits.retain(|attempt, _| engines::waiting_job(state, attempt).is_some());
        if state.version < ClusterVersion::SHARED_ENGINES {
            return None;
        }
        let refused = waiting.iter().filter_map(|request| {
            let refused = self.refusal(clock.now, state, *request, sites)?;
            (!has_own_nodes(state, indexes, &request.pending.spec)).then_some(refused)
        });
        let jobs: Vec<RefusedJob> = refused.take(JOBS_MAX).collect();
        (!jobs.is_empty()).then_some(Command::RefuseJobs(RefuseJobs { jobs, at: clock.at }))
    }

    /// A job asks its hosts in turn, so their refusals arrive at different times.
    fn record_hosts(&mut self, state: &State, sites: &Sites<'_>) {
        self.host_refusals.retain(|attempt, _| engines::waiting_job(state, attempt).is_some());
        for host in state.peers.keys() {
            let obstacles = sites.status(host).into_iter().flat_map(|it| it.obstacles.values());
            for obstacle in obstacles.filter(|obstacle| obstacle.is_final) {
                let job = state.jobs.get(&obstacle.job).filter(|job| job.is_queued());
                let attempt = job.and_then(|job| engines::next_attempt(state, job));
                let Some(attempt) = attempt.filter(|it| it.epoch == obstacle.epoch) else {
                    continue;
                };
                let detail = &obstacle.detail;
                let why = format!(
                    "at {host}, {}",
                    &detail[..detail.floor_char_boundary(2 * DETAIL_BYTES_MAX)]
                );
                self.host_refusals.entry(attempt).or_default().insert(host.clone(), why);
            }
        }
    }

    /// None unless an engine or a host has refused the job, and no other could run it.
    fn refusal(
        &mut self,
        now: Instant,
        state: &State,
        request: Request<'_>,
        sites: &Sites<'_>,
    ) -> Option<RefusedJob> {
        let attempt = engines::next_attempt(state, request.job)?;
        let by_hosts = self.host_refusals.get(&attempt);
        if by_hosts.is_none() && !self.failures.has_any(&attempt) {
            return None;
        }
        let specs = candidates::for_own_job(state, request.job, &request.pending.spec);
        let others = state
            .peers
            .values()
            .filter(|peer| by_hosts.is_none_or(|it| !it.contains_key(&peer.site)));
        let may_leave = specs.is_empty() || !request.job.is_homebound();
        if !self.has_given_up(&specs) {
            self.peer_waits.remove(&attempt);
            return None;
        }
        let hosts: Vec<&Peer> =
            others.filter(|peer| may_leave && could_host(state, sites, request, peer)).collect();
        let since = self.peer_waits.entry(attempt.clone()).or_insert(now);
        if hosts.iter().any(|peer| is_queued_at(sites, request, peer)) {
            *since = now;
        }
        if !hosts.is_empty() && now.since(*since) < PEER_WAIT_SPAN {
            return None;
        }
        let why = self.obstacle(&specs).or_else(|| by_hosts?.values().next().cloned())?;
        Some(RefusedJob { attempt, why })
    }

    /// Why the jobs that a home asks for have no request. Refusals come first.
    pub(crate) fn guest_obstacles(
        &self,
        state: &State,
        home: &SiteId,
        demands: &[Demand],
        indexes: &mut Indexes,
    ) -> Vec<GuestObstacle> {
        let mut obstacles = Vec::new();
        for demand in demands {
            for demanded in &demand.attempts {
                let Some(job) = candidates::demanded_job(demand, demanded) else { continue };
                let specs = candidates::for_guest(state, home, demanded, &job);
                let Some(detail) = self.obstacle(&specs) else { continue };
                let nodes = demand
                    .elastic
                    .as_ref()
                    .map_or(job.nodes, |it| it.sizes.min.clamp(1, job.nodes));
                let is_final = self.has_given_up(&specs)
                    && indexes.unmet_rule(state, &job.with_nodes(nodes)).is_some();
                obstacles.push(GuestObstacle {
                    job: demanded.job,
                    epoch: demanded.epoch,
                    detail,
                    is_final,
                });
            }
        }
        obstacles.sort_by_key(|obstacle| !obstacle.is_final);
        obstacles.truncate(JOBS_MAX);
        obstacles
    }

    /// True if none of these requests is repeated.
    fn has_given_up(&self, specs: &[RequestSpec]) -> bool {
        specs.iter().all(|spec| self.failures.of(spec).is_some_and(|it| it.is_final))
    }

    /// What has kept one of these requests from starting, or else another of its group.
    pub(crate) fn obstacle(&self, specs: &[RequestSpec]) -> Option<String> {
        for spec in specs {
            let Some(failures) = self.failures.of(spec) else { continue };
            if failures.is_final {
                return Some(format!("the engine {} cannot run it: {}", spec.engine, failures.why));
            }
            return Some(format!(
                "its request to the engine {} failed: {}",
                spec.engine, failures.why
            ));
        }
        specs.iter().find_map(|spec| {
            let group = RequestGroup::of(spec);
            let failed = self.failures.of_group(&group).map(|failures| &failures.why);
            let why = self.blocked_groups.get(&group).or(failed)?;
            Some(format!(
                "a similar job of its user could not start on the engine {}: {why}",
                spec.engine
            ))
        })
    }
}

/// True if the site's own nodes could ever run the job.
fn has_own_nodes(state: &State, indexes: &mut Indexes, spec: &JobSpec) -> bool {
    fits::may_be_here(state, spec) && indexes.unmet_rule(state, spec).is_none()
}

/// A peer that has not reported to this leader counts as able to.
fn could_host(state: &State, sites: &Sites<'_>, request: Request<'_>, peer: &Peer) -> bool {
    let spec = &*request.pending.spec;
    fits::may_leave(state, spec)
        && fits::may_go_to(state, spec, peer)
        && credentials::unshared(state, request.job, spec, &peer.site).is_none()
        && sites.status(&peer.site).filter(|status| status.at != Instant(0)).is_none_or(|status| {
            let mut classes = status.capacity.iter();
            classes.any(|it| {
                could_hold(it, &status.smallest(spec, &it.class))
                    && !status.unlent_classes.contains(&it.class)
            })
        })
}

/// True if the job waits in the peer's cluster, or for its busy GPUs. The GPUs of engines are never
/// reported as free.
fn is_queued_at(sites: &Sites<'_>, request: Request<'_>, peer: &Peer) -> bool {
    let Some(status) = sites.status(&peer.site) else { return false };
    let spec = &*request.pending.spec;
    let is_full = status.capacity.iter().any(|it| could_hold(it, spec) && it.free < spec.gpus());
    status.request_for(request.job).is_some() || (is_full && !status.has_engines)
}
