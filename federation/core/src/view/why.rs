//! Why a job is not running: per site the constraint that binds, and what would change it. For the job's
//! home the planner's own rules tell, for other sites what they said they have.

mod blocking_leases;
mod home_site;
pub(crate) mod messages;
pub(crate) mod node_shortage;
mod peer_proofs;
mod peer_sites;
pub(crate) mod queue;
mod silent_hosts;

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use specs::gpu::ProofNeed;
use specs::id::{Country, SiteId};
use specs::job::{JobSpec, NodeRequirements};
use specs::unit::{Instant, Millis};
use specs::version::ClusterVersion;
use specs::wire::client::SiteWhy;
use specs::wire::peer::ClassCapacity;

use crate::leader::Leader;
use crate::leader::placement::capacity::proof_filter::UnprovenGpus;
use crate::leader::placement::feasibility::UnmetRule;
use crate::leader::placement::plan::home_site::could_run_at_home;
use crate::rules::capacity::{could_carry, could_hold, may_have_attributes};
use crate::rules::quota::{PlannedUse, check};
use crate::rules::{fits, residency};
use crate::state::charge::Charge;
use crate::state::{Job, JobPhase, Peer, State};
use messages::Reason;

/// True if any site could ever hold the gang, going by what each said it has. A peer that was never
/// heard may be able to.
#[must_use]
pub fn could_ever_run(state: &State, leader: &mut Leader, spec: &JobSpec) -> bool {
    never(state, leader, spec).is_empty()
}

/// Site by site what keeps the job from it whatever becomes free there; nothing if a site could hold the
/// job, or may for all that is known.
#[must_use]
pub fn never(state: &State, leader: &mut Leader, spec: &JobSpec) -> Vec<SiteWhy> {
    let Some(site) = &state.site else { return Vec::new() };
    let here = forbids(state, spec, &site.site, site.country).or_else(|| {
        let lack = leader.lack(state, spec)?;
        Some(of(&site.site, node_shortage::never(state, spec, &lack)))
    });
    let peers = state.peers.values().map(|peer| never_there(state, leader, spec, peer));
    core::iter::once(here).chain(peers).collect::<Option<Vec<SiteWhy>>>().unwrap_or_default()
}

fn never_there(state: &State, leader: &Leader, spec: &JobSpec, peer: &Peer) -> Option<SiteWhy> {
    let said = leader.peer_capacity(&peer.site);
    let may_hold = said.is_empty() || said.iter().any(|class| could_hold(class, spec));
    let forbidden = never_allowed(state, spec, peer);
    forbidden.or_else(|| (!may_hold).then(|| of(&peer.site, sum_up(said, spec))))
}

/// A peer's capacity beside the job's request.
fn sum_up(capacity: &[ClassCapacity], spec: &JobSpec) -> Reason {
    let ask = alloc::format!("{} x {} GPUs", spec.nodes, spec.gpus_per_node);
    let of_class = capacity.iter().filter(|it| fits::class_will_do(spec, &it.class));
    let of_class: Vec<_> = of_class.collect();
    if of_class.is_empty() {
        return messages::has_no_class(spec);
    }
    let has_all = |it: &&&ClassCapacity| may_have_attributes(it, &spec.needs);
    let fitting: Vec<_> = of_class.iter().filter(has_all).copied().collect();
    if fitting.is_empty() {
        // Each may be there, and no node has all.
        let one = |(name, value): (&String, &String)| {
            let attributes = [(name.clone(), value.clone())].into();
            let needs = NodeRequirements { attributes, ..NodeRequirements::default() };
            let is_told = of_class.iter().any(|it| may_have_attributes(it, &needs));
            (!is_told).then(|| alloc::format!("{name}={value}"))
        };
        let missing = spec.needs.attributes.iter().find_map(one);
        return messages::has_no_attribute(spec, &missing.unwrap_or_default());
    }
    let free: u32 = fitting.iter().map(|it| it.free.0).sum();
    let total: u32 = fitting.iter().map(|it| it.total.0).sum();
    let node = fitting.iter().map(|it| it.node_gpus_max.0).max().unwrap_or(0);
    if node < spec.gpus_per_node.0 {
        let lack = UnmetRule::Gpus { nodes: 0, most: node, is_mixed: false };
        return messages::lack(&lack, spec);
    }
    if !fitting.iter().any(|it| could_carry(it, spec)) {
        return too_little_carried(&fitting, spec);
    }
    if total < spec.gpus().0 {
        let constraint = alloc::format!("has {total} GPUs that would do, the job asks {ask}");
        return (constraint, alloc::format!("{} more GPUs", spec.gpus().0 - total));
    }
    let missing = spec.gpus().0.saturating_sub(free);
    let constraint = alloc::format!("{free} of {total} GPUs free, the job asks {ask}");
    let change = if missing > 0 {
        alloc::format!("{missing} more free GPUs")
    } else {
        alloc::format!("{} free on each of {} nodes", spec.gpus_per_node, spec.nodes)
    };
    (constraint, change)
}

/// True if a grant there could carry what the job asks for beside its GPUs.
fn is_carried(capacity: &[ClassCapacity], spec: &JobSpec) -> bool {
    let mut fitting = capacity.iter().filter(|it| fits::class_will_do(spec, &it.class));
    fitting.any(|it| could_carry(it, spec) && may_have_attributes(it, &spec.needs))
}

/// CPU and memory that come with a loan there are not enough.
fn too_little_carried(fitting: &[&ClassCapacity], spec: &JobSpec) -> Reason {
    let needs = &spec.needs;
    let gpus = spec.gpus_per_node;
    let most = |each: fn(&ClassCapacity) -> u32| {
        let most = fitting.iter().map(|it| each(it)).max().unwrap_or(0);
        most.saturating_mul(gpus.0)
    };
    let cpu = most(|it| it.gpu_cpu_milli);
    let memory = most(|it| it.gpu_memory_mib);
    if needs.exclusive && cpu >= needs.cpu_milli && memory >= needs.memory_mib {
        let sizes = fitting.iter().map(|it| it.node_gpus_max);
        let size = sizes.max().unwrap_or_default();
        let constraint = alloc::format!(
            "a loan has nodes for itself with all their GPUs: they have {size}, the job asks {gpus}"
        );
        return (constraint, alloc::format!("{size} GPUs per node"));
    }
    if (cpu, memory) == (0, 0) {
        let constraint =
            "its loans carry GPUs alone: its version is older, or its nodes do not say";
        return (constraint.into(), "no CPU and no memory asked for".into());
    }
    let constraint = alloc::format!(
        "{gpus} GPUs of a node carry {cpu} milli-CPU and {memory} MiB there, the job asks {} milli-CPU \
         and {} MiB",
        needs.cpu_milli,
        needs.memory_mib
    );
    (constraint, alloc::format!("at most {cpu} milli-CPU and {memory} MiB per node"))
}

fn one_site(site: &SiteId, constraint: impl Into<String>, change: impl Into<String>) -> SiteWhy {
    let constraint = constraint.into();
    let change = change.into();
    SiteWhy { site: site.clone(), constraint, change, cost: None }
}

fn of(site: &SiteId, (constraint, change): Reason) -> SiteWhy {
    one_site(site, constraint, change)
}

/// Per site, why the job does not run there at present. A job that has a place hears only of silent nodes
/// there.
#[must_use]
pub fn why(state: &State, leader: &mut Leader, now: Instant, job: &Job) -> Vec<SiteWhy> {
    let spec = &job.spec();
    let mut reasons = Vec::new();
    let Some(site) = &state.site else { return reasons };
    let JobPhase::Queued(_) = job.phase else { return silent_hosts::why(state, leader, now, job) };
    if state.is_blocked(job) {
        return reasons;
    }
    if let Some(reason) = super::reservation::why_named(state, leader.wall(), spec) {
        return alloc::vec![of(&site.site, reason)];
    }
    reasons.push(match forbids(state, spec, &site.site, site.country) {
        Some(why) => why,
        None => of(&site.site, home_site::why(state, leader, now, job)),
    });
    let bound = PlannedUse::default().closed(state, job, spec);
    let closed = bound.as_deref().unwrap_or_default();
    let home_could = could_run_at_home(state, leader.capacity(state), job, spec, closed);
    let seen = leader.seen_since(job.id);
    let waited = seen.map_or(Millis::ZERO, |since| now.since(since));
    let sites = leader.sites(now, state);
    let weighed = sites.weigh_anew(job, spec);
    let patience = weighed.patience(home_could);
    for peer in state.peers.values() {
        let mut places = weighed.candidates.iter().filter(|it| it.site == peer.site);
        let is_open = |class| bound.as_ref().is_ok_and(|closed| !closed.contains(class));
        let open = places.clone().find(|it| is_open(&it.class));
        let place = open.or_else(|| places.next());
        // Quota closes all classes to the job, or all that would do there.
        let bound = match (&bound, place.filter(|_| open.is_none())) {
            (Err(bound), _) => Some(bound.clone()),
            (Ok(_), Some(it)) => {
                check(state, &Charge::new(job, spec, Some(it.class.clone()))).err()
            }
            (Ok(_), None) => None,
        };
        let told = (peer, leader.peer_capacity(&peer.site));
        let unproven = peer_proofs::why(state, spec, told, leader.wall());
        let mut why = match (refuses(state, leader, now, spec, peer), &bound) {
            (Some(why), _) => why,
            (None, Some(bound)) => of(&peer.site, home_site::said_of_quota(state, bound, spec)),
            (None, None) if let Some(reason) = unproven => of(&peer.site, reason),
            (None, None) => match place {
                // The GPUs that are held there already may carry it, but no new grant will.
                Some(it) if is_carried(leader.peer_capacity(&peer.site), spec) => {
                    peer_sites::why(spec, &weighed, it, (waited, patience), sites.told(&peer.site))
                }
                Some(_) | None => of(&peer.site, sum_up(leader.peer_capacity(&peer.site), spec)),
            },
        };
        why.cost = place.map(|it| peer_sites::cost(&weighed, it, patience));
        reasons.push(why);
    }
    reasons
}

/// GPUs are free, and their proofs are not what the job demands.
fn of_proofs(unproven: UnprovenGpus, spec: &JobSpec) -> String {
    let UnprovenGpus { lacking, free } = unproven;
    let need = spec.needs.proof.as_ref().map(proof_words).unwrap_or_default();
    alloc::format!("{lacking} of {free} free GPUs have no {need}")
}

/// A demand in words: `t3 proof younger than 24 h`.
fn proof_words(need: &ProofNeed) -> String {
    let tier = need.tier;
    let units = [(3_600_000, "h"), (60_000, "min"), (1_000, "s"), (1, "ms")];
    let whole = units.iter().find(|(unit, _)| need.age_max.0.is_multiple_of(*unit));
    match whole.filter(|_| need.age_max > Millis::ZERO) {
        Some((unit, name)) => {
            alloc::format!("{tier} proof younger than {} {name}", need.age_max.0 / unit)
        }
        None => alloc::format!("{tier} proof"),
    }
}

/// The policy that forbids the site.
fn forbids(state: &State, spec: &JobSpec, site: &SiteId, country: Country) -> Option<SiteWhy> {
    let placement = &spec.placement;
    if !placement.sites.is_empty() && !placement.sites.contains(site) {
        let sites: Vec<String> = placement.sites.iter().map(ToString::to_string).collect();
        let constraint = alloc::format!("the job may only run at {}", sites.join(", "));
        return Some(one_site(site, constraint, "spec.placement.sites"));
    }
    if !fits::may_run_at(spec, site, country) {
        let countries: Vec<String> = placement.residency.iter().map(ToString::to_string).collect();
        let constraint =
            alloc::format!("is in {country}, the job may only run in {}", countries.join(", "));
        return Some(one_site(site, constraint, "spec.placement.dataResidency"));
    }
    let (name, set) = residency::forbidden(state, spec, site, country)?;
    let list = |what: &str, names: Vec<String>| {
        (!names.is_empty()).then(|| alloc::format!("{what} {}", names.join(", ")))
    };
    let countries = list("in", set.countries.iter().map(ToString::to_string).collect());
    let sites = list("at", set.sites.iter().map(ToString::to_string).collect());
    let only: Vec<String> = countries.into_iter().chain(sites).collect();
    let constraint = alloc::format!("data: {name} may only be used {}", only.join(", "));
    Some(one_site(site, constraint, alloc::format!("federation site data add {name}")))
}

/// The requirement of a job that no loan of this site carries.
fn carries_not(state: &State, spec: &JobSpec) -> (&'static str, &'static str) {
    let needs = &spec.needs;
    let is_old = |version| state.version < version;
    if needs.gpu_milli > 0 {
        ("the job asks for a part of a GPU, which no loan carries", "whole GPUs")
    } else if needs.proof.is_some() {
        (
            "a loan demands proofs from version 8 of this site on",
            "federation upgrade finalize, or no spec.health",
        )
    } else if needs.exclusive {
        (
            "a loan has nodes for itself from version 7 of this site on",
            "federation upgrade finalize",
        )
    } else if needs.ask_beside_gpus() && is_old(ClusterVersion::DEMANDS) {
        (
            "a loan carries CPU and memory from version 7 of this site on",
            "federation upgrade finalize",
        )
    } else {
        (
            "a loan carries places and attributes from version 6 of this site on",
            "federation upgrade finalize",
        )
    }
}

/// Why the job may not go to a peer, whatever the peer has.
fn never_allowed(state: &State, spec: &JobSpec, peer: &Peer) -> Option<SiteWhy> {
    let site = &peer.site;
    if spec.reservation.is_some() {
        return Some(one_site(site, "the job names a reservation of its home", ""));
    }
    if !spec.placement.spill {
        return Some(one_site(site, "the job may not spill", "spec.placement.spill: true"));
    }
    if !fits::may_leave(state, spec) {
        let (constraint, change) = carries_not(state, spec);
        return Some(one_site(site, constraint, change));
    }
    forbids(state, spec, site, peer.country)
}

/// Why a peer is not even weighed.
fn refuses(
    state: &State,
    leader: &Leader,
    now: Instant,
    spec: &JobSpec,
    peer: &Peer,
) -> Option<SiteWhy> {
    let site = &peer.site;
    if let Some(why) = never_allowed(state, spec, peer) {
        return Some(why);
    }
    if peer.suspicion.is_some() {
        let silent = leader.peer_silence(now, site).map(|span| span.0 / 1_000);
        let constraint = match silent {
            Some(seconds) => alloc::format!("not heard for {seconds} s"),
            None => "not heard".into(),
        };
        return Some(one_site(site, constraint, "the link to it"));
    }
    let is_silent = leader.peer_capacity(site).is_empty();
    is_silent.then(|| one_site(site, "has not said yet what it has", "its first report"))
}
