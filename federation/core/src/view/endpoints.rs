//! Endpoints, which exist only as the jobs that expose them.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::rules::access::Principal;
use federation_state::rules::account::is_purged;
use federation_state::rules::network::separates;
use federation_state::rules::sessions::may_serve;
use federation_state::rules::shares::{active_share, present_audience};
use federation_state::state::{Job, State};
use specs::id::{EndpointLabel, UserId};
use specs::job::JobSpec;
use specs::job::expose::EndpointId;
use specs::unit::Instant;
use specs::wire::client::JobState;
use specs::wire::endpoint::{
    AbsenceKind, AppsAddress, EndpointReplica, EndpointReplicas, EndpointView, ReplicaAbsence,
    ShareView,
};

use super::client::{job_state, job_view};
use super::notifications::owner_of;
use super::redaction::Redaction;
use super::why::queue::queue_why;
use super::why::why;
use crate::leader::Leader;

/// Most constraints in the reason of a queued job.
const CONSTRAINTS_MAX: usize = 4;

/// A job that takes no requests.
struct AbsentJob<'a> {
    kind: AbsenceKind,
    job: &'a Job,
}

/// The jobs of an endpoint to which the principal may send requests. Without that right, the
/// answer equals that for an unknown label.
#[must_use]
pub fn endpoint_replicas(
    state: &State,
    principal: &Principal,
    label: &EndpointLabel,
) -> EndpointReplicas {
    let mut found = EndpointReplicas::default();
    let mut absent: BTreeMap<Option<UserId>, Vec<AbsentJob<'_>>> = BTreeMap::new();
    for job in state.exposed_jobs(label) {
        if !may_serve(state, principal, job) || is_purged(state, job) {
            continue;
        }
        found.endpoint = found.endpoint.or_else(|| job.exposed());
        let submitter = owner_of(state, job).map(|owner| owner.user);
        let kind = absence_kind(job_state(state, job));
        if kind.is_none_or(|kind| kind == AbsenceKind::Stopping) {
            let expose = job.spec.expose();
            found.replicas.push(EndpointReplica {
                wants_local_host: expose.as_ref().is_some_and(|it| it.wants_local_host),
                has_own_login: expose.as_ref().is_some_and(|it| it.has_own_login),
                job: job.id,
                epoch: job.epoch,
                submitter: submitter.clone(),
                ready: expose.map(|expose| expose.ready).unwrap_or_default(),
                is_stopping: kind.is_some(),
            });
        }
        if let Some(kind) = kind {
            absent.entry(submitter).or_default().push(AbsentJob { kind, job });
        }
    }
    for jobs in absent.values() {
        let closest = jobs.iter().min_by_key(|it| (it.kind.number(), Reverse(it.job.order)));
        found.absences.extend(closest.map(|it| it.view(state)));
    }
    found.absences.sort_by_key(|absence| absence.kind.number());
    found
}

/// Adds the constraints of `job why` to the reason of a queued job, as its account sees them.
pub fn explain_wait(
    state: &State,
    leader: &mut Leader,
    now: Instant,
    absence: &mut ReplicaAbsence,
) {
    let Some(job) = state.jobs.get(&absence.job).filter(|job| job.is_queued()) else { return };
    let Some(owner) = confined_owner(state, job) else { return };
    let mut sites = why(state, leader, now, job);
    let mut queue = queue_why(state, leader, leader.wall(), job);
    Redaction::new(state, &owner).why(&mut sites, &mut queue);
    sites.retain(|site| queue.iter().all(|it| it.constraint != site.constraint));
    let of_sites = sites.iter().map(|it| format!("{}: {}", it.site, it.constraint));
    let constraints = queue.into_iter().map(|it| it.constraint).chain(of_sites);
    for constraint in constraints.take(CONSTRAINTS_MAX) {
        if !absence.message.contains(&constraint) {
            absence.message += &format!("; {constraint}");
        }
    }
}

/// The endpoints of the active jobs that the principal sees, by account and name.
#[must_use]
pub fn endpoint_views(
    state: &State,
    principal: &Principal,
    address: Option<&AppsAddress>,
) -> Vec<EndpointView> {
    let mut views: BTreeMap<EndpointId, EndpointView> = BTreeMap::new();
    let jobs = state.exposed.keys().filter_map(|key| state.jobs.get(&key.job));
    for job in jobs.filter(|job| !job.has_ended() && principal.sees(state, job)) {
        let Some(endpoint) = job.exposed() else { continue };
        let view = views.entry(endpoint.clone()).or_insert_with(|| EndpointView {
            url: address.map(|it| it.url(&endpoint.label())).unwrap_or_default(),
            share: active_share(state, &endpoint.label()).map(|share| ShareView {
                submitter: share.submitter.clone(),
                audience: present_audience(state, share),
            }),
            has_own_job: false,
            endpoint,
            running: 0,
            pending: 0,
            sites: Vec::new(),
            newest_job: job.id,
        });
        view.newest_job = job.id;
        view.has_own_job |= principal.owns(job);
        if job_state(state, job) != JobState::Running {
            view.pending += 1;
            continue;
        }
        view.running += 1;
        if let Some(attempt) = job.attempts.last()
            && let Err(position) = view.sites.binary_search(&attempt.host)
        {
            view.sites.insert(position, attempt.host.clone());
        }
    }
    views.into_values().collect()
}

/// Says where other tenants can reach the port of an exposed job without the gateway. A notebook
/// requires the attempt's secret.
#[must_use]
pub fn port_remark(state: &State, spec: &JobSpec) -> String {
    if spec.expose.as_ref().is_none_or(|expose| expose.is_personal) {
        return String::new();
    }
    let is_open_here =
        !state.engines.is_empty() || state.nodes.values().any(|node| !separates(state, node));
    let place = if is_open_here {
        "on nodes of this site that do not separate networks"
    } else if spec.placement.spill && !state.peers.is_empty() {
        "at a peer that does not separate networks (--no-spill avoids that)"
    } else {
        return String::new();
    };
    format!(
        "other tenants can reach the job's port {place}, so let the server require \
         $SPILLWAY_ENDPOINT_SECRET on every path"
    )
}

impl AbsentJob<'_> {
    fn view(&self, state: &State) -> ReplicaAbsence {
        let mut message = String::from(match self.kind {
            AbsenceKind::Starting => "the job is starting",
            AbsenceKind::Queued => "the job is queued",
            AbsenceKind::Stopping => "the job is stopping",
            AbsenceKind::Ended => "the job has ended",
        });
        let owner = confined_owner(state, self.job);
        if let Some(owner) = &owner {
            let reason = Redaction::new(state, owner).job(job_view(state, self.job, None)).reason;
            if !reason.is_empty() {
                message += &format!(": {reason}");
            }
        }
        if self.kind == AbsenceKind::Ended && self.job.spec().is_notebook() {
            message += "; start the notebook again on the page, or with `federation notebook`";
        }
        let submitter = owner.map(|owner| owner.user);
        ReplicaAbsence { job: self.job.id, submitter, kind: self.kind, message }
    }
}

/// The job's submitter, confined to the job's account: the holders of keys read its reasons.
fn confined_owner(state: &State, job: &Job) -> Option<Principal> {
    let accounts = Vec::from([job.account()]);
    Some(Principal { accounts, sees_all_accounts: false, ..owner_of(state, job)? })
}

fn absence_kind(state: JobState) -> Option<AbsenceKind> {
    match state {
        JobState::Running => None,
        JobState::Starting => Some(AbsenceKind::Starting),
        JobState::Queued => Some(AbsenceKind::Queued),
        JobState::Stopping => Some(AbsenceKind::Stopping),
        JobState::Finished | JobState::Cancelled | JobState::Lost | JobState::Refused => {
            Some(AbsenceKind::Ended)
        }
    }
}
