//! Why the home site could not run a job even if it were empty.

use alloc::vec::Vec;
use core::cmp::Reverse;

use federation_state::rules::fits::class_will_do;
use federation_state::rules::shapes;
use federation_state::state::State;
use specs::job::JobSpec;
use specs::site::SiteSpec;
use specs::unit::GpuCount;

use super::messages::Reason;
use super::ranking::{Distance, SiteAnswer};
use super::{engines, files, images, node_shortage, policy};
use crate::leader::Leader;

/// `spec` has the job's smallest size.
pub(super) fn exclusion_at_home(
    state: &State,
    leader: &mut Leader,
    spec: &JobSpec,
    site: &SiteSpec,
) -> Option<SiteAnswer> {
    if let Some(reason) = policy::forbids_site(state, spec, &site.site, site.country) {
        return Some(SiteAnswer { why: reason.at(&site.site), distance: Distance::Policy });
    }
    let sizes = if spec.has_auto_nodes { leader.capacity(state).node_sizes() } else { Vec::new() };
    for shape in shapes::on_sizes(spec, &sizes) {
        never_at_home(state, leader, &spec.with_shape(shape))?;
    }
    let why = never_at_home(state, leader, spec)?.at(&site.site);
    let suitable = leader.capacity(state).totals().filter(|(it, _)| class_will_do(spec, it));
    let gpus = u32::try_from(suitable.map(|(_, gpus)| gpus).sum::<u64>()).unwrap_or(u32::MAX);
    Some(SiteAnswer { why, distance: Distance::Hardware(Reverse(GpuCount(gpus))) })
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
