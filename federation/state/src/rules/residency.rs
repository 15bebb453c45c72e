//! Where data sets are, how long their transfer takes, and where they may be used.
//!
//! A name can have an operator's entry and an owner's pushed data set. The rules of both apply.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{Country, DataName, SiteId};
use specs::job::packed::PackedSpec;
use specs::job::{DataNeed, JobSpec};
use specs::signals::{DataSet, LINK_MBIT_DEFAULT, Link};
use specs::unit::Millis;

use super::fits::is_of_union;
use crate::state::State;

const UNION: &str = "EU";

/// True if the country is allowed. An empty list allows all countries.
pub(crate) fn allows(allowed: &[Country], country: Country) -> bool {
    allowed.is_empty()
        || allowed.iter().any(|it| *it == country || (it.as_str() == UNION && is_of_union(country)))
}

/// The job's first known data set that may not be used at the site.
pub fn forbidden<'a>(
    state: &'a State,
    spec: &'a JobSpec,
    site: &SiteId,
    country: Country,
) -> Option<(&'a DataName, &'a DataSet)> {
    data_sets(state, spec).find(|(_, set)| !may_be_used(set, site, country))
}

/// The job's data sets that this site knows.
pub(crate) fn data_sets<'a>(
    state: &'a State,
    spec: &'a JobSpec,
) -> impl Iterator<Item = (&'a DataName, &'a DataSet)> {
    let names = spec.data.iter().map(|need| &need.name);
    names.flat_map(|name| rules_of(state, name).map(move |set| (name, set)))
}

/// The owner's rules, and then the operator's.
pub(crate) fn rules_of<'a>(
    state: &'a State,
    name: &'a DataName,
) -> impl Iterator<Item = &'a DataSet> {
    let pushed = state.pushed_sets.get(name).map(|set| &set.rules);
    pushed.into_iter().chain(state.data_sets.get(name))
}

pub(crate) fn may_be_used(set: &DataSet, site: &SiteId, country: Country) -> bool {
    (set.sites.is_empty() || set.sites.contains(site)) && allows(&set.countries, country)
}

/// The spec to send to a host, with its placement restricted to where its data may be used. Hosts
/// do not know this site's data sets, and check only the job's own placement.
pub fn narrowed(state: &State, packed: &PackedSpec) -> PackedSpec {
    let spec = packed.outline();
    if data_sets(state, &spec).all(|(_, set)| set.sites.is_empty() && set.countries.is_empty()) {
        return packed.clone();
    }
    let mut placement = spec.placement.clone();
    let mut is_empty = false;
    for (_, set) in data_sets(state, &spec) {
        is_empty |= !narrow_sites(&mut placement.sites, &set.sites);
        is_empty |= !narrow_countries(&mut placement.residency, &set.countries);
    }
    // A list that allows nothing must not become one that allows anything.
    if is_empty {
        placement.sites = state.own().cloned().into_iter().collect();
    }
    let mut whole = packed.whole();
    Arc::make_mut(&mut whole).placement = placement;
    PackedSpec::from(&*whole)
}

/// False if nothing is left.
pub(crate) fn narrow_sites(allowed: &mut Vec<SiteId>, also: &[SiteId]) -> bool {
    if also.is_empty() {
        return true;
    }
    if allowed.is_empty() {
        allowed.extend_from_slice(also);
        return true;
    }
    allowed.retain(|site| also.contains(site));
    !allowed.is_empty()
}

pub(crate) fn narrow_countries(allowed: &mut Vec<Country>, also: &[Country]) -> bool {
    if also.is_empty() {
        return true;
    }
    if allowed.is_empty() {
        allowed.extend_from_slice(also);
        return true;
    }
    let mut left: BTreeSet<Country> = allowed_by(allowed, also).collect();
    left.extend(allowed_by(also, allowed));
    let has_union = left.iter().any(|it| it.as_str() == UNION);
    left.retain(|it| !has_union || it.as_str() == UNION || !is_of_union(*it));
    *allowed = left.into_iter().collect();
    !allowed.is_empty()
}

/// The entries of `countries` that `other` allows as well.
fn allowed_by(countries: &[Country], other: &[Country]) -> impl Iterator<Item = Country> {
    countries.iter().copied().filter(|country| {
        if country.as_str() == UNION { other.contains(country) } else { allows(other, *country) }
    })
}

/// The size of a data set as an operator has registered it, or else as the job states it. Pushed
/// content does not count: without a mount, it does not move.
fn bytes_of(state: &State, need: &DataNeed) -> u64 {
    let known = state.data_sets.get(&need.name).map_or(0, |set| set.bytes);
    if known > 0 { known } else { need.bytes }
}

/// The bytes of the job's data that are missing at a site that holds the sets `held`. A data set
/// with a mount does not count here: its folders do.
pub fn missing(state: &State, spec: &JobSpec, held: &BTreeSet<DataName>) -> u64 {
    let mounts = spec.files.as_ref().map_or(&[][..], |files| &files.data);
    let missing = spec.data.iter().filter(|need| {
        !held.contains(&need.name) && mounts.iter().all(|mount| mount.name != need.name)
    });
    missing.fold(0, |sum, need| sum.saturating_add(bytes_of(state, need)))
}

/// The time to transfer that many bytes over a link.
pub fn time_to_bring(bytes: u64, link: Option<&Link>) -> Millis {
    let mbit = link.map_or(LINK_MBIT_DEFAULT, |link| link.mbit_per_second.max(1));
    let millis = u128::from(bytes) * 8 / (u128::from(mbit) * 1_000);
    Millis(u64::try_from(millis).unwrap_or(u64::MAX))
}

/// Checks that the files of a job may be stored at this site, its home, and that it has a store.
///
/// # Errors
/// `forbidden` or `conflict`, with the reason.
pub fn check_home(state: &State, spec: &JobSpec) -> Result<(), Fault> {
    let Some(site) = &state.site else { return Ok(()) };
    let forbidden = forbidden(state, spec, &site.site, site.country);
    if forbidden.is_some() || !allows(&spec.placement.residency, site.country) {
        let message = format!(
            "the files of a job are stored at its home, and its data residency forbids {} ({})",
            site.site, site.country
        );
        return Err(Fault::new(FaultCode::Forbidden, message)
            .with_hint("submit it at a site where its data may be"));
    }
    if state.stores.is_empty() {
        let message = format!("{} has no store for the files of jobs", site.site);
        return Err(Fault::new(FaultCode::Conflict, message)
            .with_hint("an admin starts one: `federation store serve --dir DIR --max SIZE`"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn countries(text: &str) -> Vec<Country> {
        text.split_whitespace().map(|name| name.parse().unwrap()).collect()
    }

    fn narrowed_to(one: &str, other: &str) -> Option<Vec<Country>> {
        let mut allowed = countries(one);
        narrow_countries(&mut allowed, &countries(other)).then_some(allowed)
    }

    #[test]
    fn narrowing_intersects_countries() {
        let cases = [
            ("", "DE US", Some("DE US")),
            ("DE US", "", Some("DE US")),
            ("DE US", "US FR", Some("US")),
            ("EU US", "DE FR US", Some("DE FR US")),
            ("DE NO", "EU", Some("DE")),
            ("EU DE", "EU FR", Some("EU")),
            ("DE", "US", None),
            ("EU", "US", None),
        ];
        for (one, other, left) in cases {
            assert_eq!(narrowed_to(one, other), left.map(countries), "{one} and {other}");
            let turned = narrowed_to(other, one);
            assert_eq!(turned, left.map(countries), "{other} and {one}");
        }
    }

    #[test]
    fn sites_are_narrowed_too() {
        let sites = |text: &str| -> Vec<SiteId> {
            text.split_whitespace().map(|name| name.parse().unwrap()).collect()
        };
        let mut allowed = sites("a b");
        assert!(narrow_sites(&mut allowed, &[]) && narrow_sites(&mut allowed, &sites("b c")));
        assert_eq!(allowed, sites("b"));
        assert!(!narrow_sites(&mut allowed, &sites("c")));
    }

    #[test]
    fn two_terabytes_take_half_an_hour_at_ten_gigabits() {
        let link = Link { mbit_per_second: 10_000 };
        assert_eq!(time_to_bring(2_250_000_000_000, Some(&link)), Millis(1_800_000));
        assert_eq!(time_to_bring(125_000_000, None), Millis(1_000));
        assert_eq!(time_to_bring(u64::MAX, None).0, 147_573_952_589_676);
    }
}
