//! The policies that exclude a site for a job, regardless of the site's capacity.

use alloc::format;
use alloc::vec::Vec;

use federation_state::rules::{fits, residency};
use federation_state::state::{Peer, State};
use specs::id::{Country, SiteId};
use specs::job::JobSpec;
use specs::version::ClusterVersion;

use super::messages::{Reason, join};

/// The placement or residency policy that excludes the site, if any.
pub(super) fn forbids_site(
    state: &State,
    spec: &JobSpec,
    site: &SiteId,
    country: Country,
) -> Option<Reason> {
    let placement = &spec.placement;
    if !placement.sites.is_empty() && !placement.sites.contains(site) {
        let constraint = format!("the job may only run at {}", join(&placement.sites, ", "));
        return Some(Reason::new(constraint, "another --site (spec.placement.sites)"));
    }
    if !fits::may_run_at(spec, site, country) {
        let countries = join(&placement.residency, ", ");
        let constraint = format!("is in {country}, the job may only run in {countries}");
        return Some(Reason::new(constraint, "spec.placement.dataResidency"));
    }
    let (name, data_set) = residency::forbidden(state, spec, site, country)?;
    let mut allowed = Vec::new();
    if !data_set.countries.is_empty() {
        allowed.push(format!("in {}", join(&data_set.countries, ", ")));
    }
    if !data_set.sites.is_empty() {
        allowed.push(format!("at {}", join(&data_set.sites, ", ")));
    }
    let constraint = format!("data: {name} may only be used {}", allowed.join(", "));
    let is_pushed = state.pushed_sets.get(name).is_some_and(|set| set.rules == *data_set);
    let command = if is_pushed { "data set" } else { "site residency add" };
    Some(Reason::new(constraint, format!("federation {command} {name}")))
}

/// True if no policy keeps the job from the peer.
pub(crate) fn allows_peer(state: &State, spec: &JobSpec, peer: &Peer) -> bool {
    forbids_peer(state, spec, peer).is_none()
}

/// Like [`forbids_site`], including the policies that apply only to loans.
pub(super) fn forbids_peer(state: &State, spec: &JobSpec, peer: &Peer) -> Option<Reason> {
    if spec.is_cpu_only() {
        return Some(Reason::new("a job without GPUs runs only at its home", ""));
    }
    if spec.reservation.is_some() {
        return Some(Reason::new("the job names a reservation of its home", ""));
    }
    if !spec.placement.spill {
        let needs_upload = spec.script.is_some() && spec.files.is_none();
        let change = if needs_upload {
            "the line `#SPILLWAY --upload .` in the script, which lets it run in a copy of its folder"
        } else if spec.is_bound_by_licenses(state.own()) {
            "--site with this site's name; --licenses keeps a job at its home"
        } else if spec.spills_with_secrets() {
            "its Secrets as shared secrets of its account, and a new submission"
        } else {
            "spec.placement.spill: true"
        };
        return Some(Reason::new("the job may not spill", change));
    }
    if !fits::may_leave(state, spec) {
        return Some(unsupported_by_loans(state, spec));
    }
    let site = &peer.site;
    let Some(announced) = peer.announced_country else {
        return forbids_site(state, spec, site, peer.country);
    };
    if let Some(reason) = forbids_site(state, spec, site, announced) {
        return Some(reason);
    }
    forbids_site(state, spec, site, peer.country)?;
    let constraint = format!("counts as in {} until its new country is accepted", peer.country);
    Some(Reason::new(constraint, format!("federation site accept {site} --country {announced}")))
}

/// The job's requirement that this site's loans cannot carry.
fn unsupported_by_loans(state: &State, spec: &JobSpec) -> Reason {
    let needs = &spec.needs;
    if needs.gpu_milli > 0 {
        return Reason::new(
            "the job asks for a fraction of a GPU, and only whole GPUs are lent",
            "whole GPUs",
        );
    }
    if needs.proof.is_some() {
        return Reason::new(
            "requiring burn-in proofs at a peer needs version 8 of this site",
            "federation upgrade finalize, or no spec.health",
        );
    }
    let constraint = if needs.exclusive {
        "exclusive nodes at a peer need version 7 of this site"
    } else if needs.ask_beside_gpus() && state.version < ClusterVersion::DEMANDS {
        "requesting CPU and memory at a peer needs version 7 of this site"
    } else {
        "requesting topology or attributes at a peer needs version 6 of this site"
    };
    Reason::new(constraint, "federation upgrade finalize")
}
