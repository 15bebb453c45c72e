//! `job why`: for each site, the constraint that keeps a job from running, and the change that
//! would lift it.
//!
//! For the home site, the answer starts from the planner's decision. For peers, it is based on the
//! planner's site scores and on the capacity that the peers reported.

mod blocking_leases;
mod cpu_shortage;
mod credentials;
mod engines;
pub(crate) mod failure;
mod files;
mod home_exclusion;
mod home_site;
mod images;
mod lending;
pub(crate) mod messages;
pub(crate) mod node_shortage;
pub(crate) mod node_sizes;
pub(crate) mod obstacle;
mod peer_capacity;
mod peer_proofs;
mod peer_sites;
pub(crate) mod policy;
mod prefetch;
pub(crate) mod queue;
mod quota;
mod ranking;
mod silent_hosts;

use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::rules::{price_limit, shapes};
use federation_state::state::{Job, JobPhase, State};
use specs::job::JobSpec;
use specs::site::SiteSpec;
use specs::unit::{GpuCount, Instant, Millis};
use specs::wire::client::{ExpectedStart, SiteWhy};

use crate::leader::Leader;
use crate::leader::placement::plan::Decision;
use home_exclusion::exclusion_at_home;
use messages::Reason;
use peer_sites::exclusion;
use ranking::{Distance, SiteAnswer, ranked};

/// True if any site could ever run the job, according to its reported capacity. A peer that has not
/// reported yet counts as able to.
#[must_use]
pub fn could_ever_run(state: &State, leader: &mut Leader, spec: &JobSpec) -> bool {
    never(state, leader, spec).is_empty()
}

/// For each site, why it could not run the job even if it were empty. Returns nothing if some site
/// could run the job or is not known to be unable to.
#[must_use]
pub fn never(state: &State, leader: &mut Leader, spec: &JobSpec) -> Vec<SiteWhy> {
    let Some(site) = &state.site else { return Vec::new() };
    let spec = &spec.with_nodes(spec.min_nodes());
    // The peers come first, because their reports are cheaper to check than this site's nodes.
    let at_peers = state.peers.values().map(|peer| exclusion(state, leader, spec, peer));
    let Some(mut answers) = at_peers.collect::<Option<Vec<_>>>() else { return Vec::new() };
    let Some(at_home) = exclusion_at_home(state, leader, spec, site) else { return Vec::new() };
    answers.insert(0, at_home);
    ranked(answers)
}

/// For each site, why the job does not run there now. For a job that is already placed, lists only
/// its problems.
#[must_use]
pub fn why(state: &State, leader: &mut Leader, now: Instant, job: &Job) -> Vec<SiteWhy> {
    let Some(site) = &state.site else { return Vec::new() };
    let JobPhase::Queued(_) = job.phase else { return silent_hosts::why(state, leader, now, job) };
    if let Some(reason) = credentials::unusable(state, job) {
        return alloc::vec![reason.at(&site.site)];
    }
    if state.blocked.contains(&job.order) || job.start_wait.is_some() {
        return Vec::new();
    }
    if state.is_blocked(job) {
        let wait = files::wait(state, leader, now, job);
        return Vec::from_iter(wait.map(|it| Reason::new(it.constraint, it.change).at(&site.site)));
    }
    if let Some(reason) = files::no_store(state, leader, job) {
        return alloc::vec![reason.at(&site.site)];
    }
    let spec = &job.spec();
    if let Some(reason) = prefetch::wait(state, leader, job, None) {
        return alloc::vec![reason.at(&site.site)];
    }
    if let Some((constraint, change)) = super::reservation::why_named(state, leader.wall(), spec) {
        return alloc::vec![Reason::new(constraint, change).at(&site.site)];
    }
    let mut answers = alloc::vec![answer_at_home(state, leader, now, job, site)];
    answers.extend(peer_sites::why(state, leader, now, job));
    ranked(answers)
}

fn answer_at_home(
    state: &State,
    leader: &mut Leader,
    now: Instant,
    job: &Job,
    site: &SiteSpec,
) -> SiteAnswer {
    let spec = &shapes::waiting_spec(job);
    let excluded = exclusion_at_home(state, leader, spec, site).map(|answer| answer.distance);
    let reason = policy::forbids_site(state, spec, &site.site, site.country)
        .unwrap_or_else(|| why_at_home(state, leader, now, job, spec));
    let mut why = reason.at(&site.site);
    if why.constraint != home_site::FITS {
        let full = Distance::Room { missing: GpuCount::ZERO, position: 0 };
        why.start =
            claimed_start(state, leader, job).map(|after| ExpectedStart { after, price: None });
        let claimed = why.start.map(|it| Distance::Time {
            after: it.after,
            size: Reverse(spec.gpus().0),
            position: 0,
        });
        return SiteAnswer { why, distance: claimed.or(excluded).unwrap_or(full) };
    }
    let mut size = spec.nodes;
    let mut price = None;
    if let Decision::Start { place, charge, .. } = leader.dry_run(now, state, job).decide() {
        size = place.nodes();
        price = charge.class.and_then(|class| price_limit::paid_by(state, job, &site.site, &class));
    }
    why.start = Some(ExpectedStart { after: Millis::ZERO, price });
    let size = Reverse(spec.gpus_per_node.times(size).0);
    SiteAnswer { why, distance: Distance::Time { after: Millis::ZERO, size, position: 0 } }
}

/// The latest start on the nodes that the job claims at its home, by the limits of the jobs there.
fn claimed_start(state: &State, leader: &Leader, job: &Job) -> Option<Millis> {
    let at = leader.wall();
    let claim = leader.claim_list().of_job(job.id).find(|claim| claim.has_whole_nodes())?;
    Some(super::claims::first_start(state, leader, claim, at)?.since(at))
}

/// The reason of the site's own nodes, and that of its engines.
fn why_at_home(
    state: &State,
    leader: &mut Leader,
    now: Instant,
    job: &Job,
    spec: &JobSpec,
) -> Reason {
    let of_engines = engines::why(state, leader, now, job);
    let needs_engine = of_engines.is_some() && leader.lack(state, spec).is_some();
    let of_engines = match of_engines {
        Some(reason) if needs_engine => return reason,
        other => other,
    };
    let mut reason = home_site::why(state, leader, now, job);
    images::name_nodes(state, leader, spec, &mut reason);
    files::name_nodes(state, spec, &mut reason);
    match of_engines {
        Some(more) => {
            reason.constraint = alloc::format!("{}; {}", reason.constraint, more.constraint)
        }
        None => engines::add_mismatches(state, &job.placement_spec(), &mut reason),
    }
    reason
}
