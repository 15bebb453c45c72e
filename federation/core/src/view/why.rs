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
mod home_site;
mod images;
mod lending;
pub(crate) mod messages;
pub(crate) mod node_shortage;
mod peer_capacity;
mod peer_proofs;
mod peer_sites;
pub(crate) mod policy;
mod prefetch;
pub(crate) mod queue;
mod quota;
mod silent_hosts;

use alloc::vec::Vec;

use federation_state::rules::capacity::could_hold;
use federation_state::state::{Job, JobPhase, Peer, State};
use specs::job::JobSpec;
use specs::unit::Instant;
use specs::wire::client::SiteWhy;

use crate::leader::Leader;
use messages::Reason;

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
    if spec.nodes != spec.min_nodes() {
        return never(state, leader, &spec.with_nodes(spec.min_nodes()));
    }
    let Some(site) = &state.site else { return Vec::new() };
    let at_home = policy::forbids_site(state, spec, &site.site, site.country)
        .or_else(|| never_at_home(state, leader, spec));
    let Some(at_home) = at_home else { return Vec::new() };
    let mut reasons = alloc::vec![at_home.at(&site.site)];
    for peer in state.peers.values() {
        let Some(reason) = never_at_peer(state, leader, spec, peer) else { return Vec::new() };
        reasons.push(reason.at(&peer.site));
    }
    reasons
}

fn never_at_home(state: &State, leader: &mut Leader, spec: &JobSpec) -> Option<Reason> {
    if !federation_state::rules::engines::suitable(state, spec).is_empty() {
        return None;
    }
    if let Some(reason) = engines::lacks_namespace(state, spec) {
        return Some(reason);
    }
    let mut reason = node_shortage::never(state, spec, &leader.lack(state, spec)?);
    images::name_nodes(state, leader, spec, &mut reason);
    files::name_nodes(state, spec, &mut reason);
    engines::add_mismatches(state, spec, &mut reason);
    Some(reason)
}

fn never_at_peer(state: &State, leader: &Leader, spec: &JobSpec, peer: &Peer) -> Option<Reason> {
    if let Some(reason) = policy::forbids_peer(state, spec, peer) {
        return Some(reason);
    }
    if let Some(reason) = images::earlier_release(leader, spec, peer) {
        return Some(reason);
    }
    let capacity = leader.peer_capacity(&peer.site);
    let spec = &peer_capacity::smallest_at(leader.host_status(&peer.site), spec);
    let may_hold = capacity.is_empty() || capacity.iter().any(|class| could_hold(class, spec));
    (!may_hold).then(|| peer_capacity::why(capacity, spec))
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
    let at_home = policy::forbids_site(state, spec, &site.site, site.country)
        .unwrap_or_else(|| why_at_home(state, leader, now, job, spec));
    let mut reasons = alloc::vec![at_home.at(&site.site)];
    reasons.extend(peer_sites::why(state, leader, now, job));
    reasons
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
