//! The pushed data sets that a user may read.

use alloc::vec::Vec;

use federation_state::rules::access::Principal;
use federation_state::rules::files::mounts::visible;
use federation_state::state::{PushedSet, State};
use specs::fault::Fault;
use specs::id::DataName;
use specs::signals::DataSet;
use specs::wire::client::{DataQuery, DataResidency, DataState, PushedSetView, PushedSetViews};

const PAGE_SETS: usize = 256;

/// One page, without the stores.
///
/// # Errors
/// As [`pushed_set_view`], if the query has a name.
pub fn pushed_set_views(
    state: &State,
    principal: &Principal,
    query: &DataQuery,
) -> Result<PushedSetViews, Fault> {
    let mut sets = Vec::new();
    if let Some(name) = &query.name {
        sets.push(pushed_set_view(state, principal, name)?);
    } else {
        let later =
            state.pushed_sets.iter().skip_while(|(name, _)| Some(*name) <= query.cursor.as_ref());
        let page = later.filter(|(_, set)| principal.sees_pushed(set)).take(PAGE_SETS);
        sets.extend(page.map(|(name, set)| view(state, principal, name, set)));
    }
    let cursor = sets.get(PAGE_SETS - 1).map(|last| last.name.clone());
    Ok(PushedSetViews { revision: state.revision, sets, stores: Vec::new(), cursor })
}

/// # Errors
/// `not-found`, also for a data set that the principal may not read.
pub fn pushed_set_view(
    state: &State,
    principal: &Principal,
    name: &DataName,
) -> Result<PushedSetView, Fault> {
    Ok(view(state, principal, name, visible(state, principal, name)?))
}

fn view(state: &State, principal: &Principal, name: &DataName, set: &PushedSet) -> PushedSetView {
    let is_owner = principal.sees_account(&set.owner);
    let readers = set.readers.iter().filter(|it| is_owner || principal.sees_resources_of(it));
    PushedSetView {
        name: name.clone(),
        account: set.owner.clone(),
        state: state_of(state, set),
        current: set.versions.last().cloned(),
        pushed_at: set.pushed_at,
        residency: residency_of(&set.rules),
        site_residency: state.data_sets.get(name).map(residency_of),
        readers: readers.cloned().collect(),
    }
}

fn state_of(state: &State, set: &PushedSet) -> DataState {
    if set.is_removed() {
        DataState::Removed
    } else if set.versions.is_empty() {
        DataState::Incomplete
    } else if set.current().iter().all(|folder| state.folders.contains(&folder.id)) {
        DataState::Ready
    } else {
        DataState::Lost
    }
}

fn residency_of(rules: &DataSet) -> DataResidency {
    DataResidency { countries: rules.countries.clone(), sites: rules.sites.clone() }
}
