//! S7: no process of a job runs at a site that its policy forbids. Source: the design, promise S7.
//! The rule is reimplemented here.

use federation_core::State;
use specs::id::{Country, SiteId};
use specs::job::{DataNeed, JobSpec};
use specs::signals::DataSet;

use super::BrokenProperties;
use crate::world::World;
use crate::world::oracle::Executing;
use crate::world::process::Process;

/// The simulated countries that are members of the EU.
const UNION: [&str; 3] = ["DE", "FI", "FR"];
const CORRECTED: &str = "S7: residency follows a corrected country";

/// True if a job may run at a site.
pub(crate) fn allows(spec: &JobSpec, site: &SiteId, country: Country) -> bool {
    let placement = &spec.placement;
    (placement.sites.is_empty() || placement.sites.contains(site))
        && includes(&placement.residency, country)
}

/// True if this record of a data set allows its use at the site.
pub(super) fn may_be_used(set: &DataSet, site: &SiteId, country: Country) -> bool {
    (set.sites.is_empty() || set.sites.contains(site)) && includes(&set.countries, country)
}

/// An empty list allows every country.
pub(super) fn includes(allowed: &[Country], country: Country) -> bool {
    let is_in_union = UNION.contains(&country.as_str());
    allowed.is_empty()
        || allowed.iter().any(|it| *it == country || (it.as_str() == "EU" && is_in_union))
}

/// True if the records of both the home and the site `at` allow the data to be used there.
pub(crate) fn allows_data(world: &World, home: usize, at: usize, data: &[DataNeed]) -> bool {
    let site = &world.sites[at];
    let pushed = &world.sites[home].log.latest().pushed_sets;
    let mut pushed = data.iter().filter_map(|need| pushed.get(&need.name));
    if !pushed.all(|set| may_be_used(&set.rules, &site.name, site.country)) {
        return false;
    }
    [home, at].into_iter().all(|knows| {
        let sets = &world.sites[knows].log.latest().data_sets;
        let known = data.iter().filter_map(|need| sets.get(&need.name));
        known.into_iter().all(|set| may_be_used(set, &site.name, site.country))
    })
}

/// The job's data sets according to its home: a host of an earlier version does not store them.
fn read_by(world: &World, process: &Process) -> Vec<DataNeed> {
    let home = world.sites.iter().find(|site| site.name == process.known.home);
    let job = home.and_then(|home| home.log.latest().jobs.get(&process.known.job));
    job.map_or_else(|| process.spec.data.clone(), |job| job.spec().data.clone())
}

pub(crate) fn on_start(world: &World, part: &Executing, process: &Process) -> BrokenProperties {
    let site = &world.sites[part.at.site];
    let is_home = process.known.home == site.name;
    let spills = is_home || process.spec.placement.spill;
    let mut found = BrokenProperties::new();
    if !spills || !allows(&process.spec, &site.name, site.country) {
        let detail = format!("{} runs at {} in {}", process.known.job, site.name, site.country);
        found.push(("S7: residency holds", detail));
    }
    let data = read_by(world, process);
    for knows in [&process.known.home, &site.name] {
        let Some(knows) = world.sites.iter().find(|it| it.name == *knows) else { continue };
        for need in &data {
            let set = knows.log.latest().data_sets.get(&need.name);
            if set.is_some_and(|set| !may_be_used(set, &site.name, site.country)) {
                let job = process.known.job;
                let name = &need.name;
                let rule = &knows.name;
                let detail = format!("{job} uses {name} at {}, which {rule} forbids", site.name);
                found.push(("S7: data stays where it may be", detail));
            }
        }
    }
    found
}

/// True if the process reads a data set that some site has a record of.
pub(crate) fn reads_data(world: &World, process: &Process) -> bool {
    read_by(world, process)
        .iter()
        .any(|need| world.sites.iter().any(|site| site.log.latest().data_sets.contains(&need.name)))
}

/// After a change of a country, each attempt that forbids it is being stopped.
pub(super) fn on_commit(state: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let stated = state.site.as_ref().filter(|site| site.is_country_stated).map(|site| site.country);
    if let Some(country) = stated {
        let running = state.leases.values().filter(|lease| lease.stop.is_none());
        for lease in running.filter(|it| !includes(&it.spec.placement.residency, country)) {
            found.push((CORRECTED, format!("{} stays in {country}", lease.id)));
        }
    }
    for peer in state.peers.values() {
        let Some(country) = peer.announced_country else { continue };
        let running = state.loans_to(&peer.site).filter(|(_, loan)| loan.stop.is_none());
        for (job, _) in
            running.filter(|(job, _)| !includes(&job.spec().placement.residency, country))
        {
            found.push((CORRECTED, format!("{} stays on loan in {country}", job.id)));
        }
    }
    found
}
