//! A data set reaches only the sites that its residency allows, and only the jobs of its readers. The
//! rules are reimplemented here. Source: `specs/decisions/inputs.md`.
//!
//! Rules change, and a transfer that was ordered earlier may still arrive. Orders and placements are
//! therefore compared with the present rules, and arrivals with all rules so far.

use federation_core::{Command, Job, JobPhase, PushedSet, Reply, State};
use specs::id::{AccountId, DataName};
use specs::job::files::FolderId;
use specs::wire::store::StoreOrders;

use crate::invariant::{BrokenProperties, s7_residency};
use crate::machine::log::Entry;
use crate::world::coverage::Mark;
use crate::world::{Site, World};

const RESIDENCY: &str = "S7: a data set stays where it may be";
const ORDERS: &str = "S7: no store is ordered to send a data set to a forbidden site";
const READERS: &str = "data: only the jobs of readers get a data set";

pub(crate) fn may_read(set: &PushedSet, account: &AccountId) -> bool {
    let mut allowed = set.readers.iter().chain([&set.owner]);
    allowed.any(|it| account.is_within(it) || it.is_within(account))
}

/// True if the folder belongs to a data set that may not be at the site.
pub(super) fn is_forbidden(home: &State, id: &FolderId, site: &Site) -> bool {
    let sets = home.pushed_sets.values().filter(|set| !allows(set, site));
    sets.flat_map(|set| &set.versions).flat_map(|it| &it.folders).any(|folder| folder.id == *id)
}

fn allows(set: &PushedSet, site: &Site) -> bool {
    s7_residency::may_be_used(&set.rules, &site.name, site.country)
}

pub(super) fn on_commit(
    world: &mut World,
    entry: &Entry,
    before: &State,
    after: &State,
) -> BrokenProperties {
    if entry.reply == Reply::Done {
        record_change(world, &entry.command, after);
    }
    let mut found = BrokenProperties::new();
    for job in after.jobs.values() {
        if before.jobs.get(&job.id).is_some_and(|old| old.epoch < job.epoch) {
            found.extend(on_placement(world, after, job));
        }
    }
    found
}

fn record_change(world: &mut World, command: &Command, after: &State) {
    if let Command::CommitDataPush(it) = command {
        world.mark(Mark::VersionsPushed);
        record_rules(world, after, &it.push.name);
    } else if let Command::ChangeData(it) = command {
        world.coverage.add(Mark::ReadersRemoved, it.removed_readers.len() as u64);
        record_rules(world, after, &it.name);
    } else if let Command::DeleteData(it) = command {
        world.mark(Mark::DataSetsRemoved);
        let jobs = users_of(after, &it.name).filter(|_| it.force);
        world.data.oracle.revoked_jobs.extend(jobs.map(|job| job.id));
    } else if let Command::RemoveAccount(_) = command {
        world.mark(Mark::OwnersPurged);
    }
}

fn record_rules(world: &mut World, state: &State, name: &DataName) {
    let Some(set) = state.pushed_sets.get(name) else { return };
    let oracle = &mut world.data.oracle;
    for folder in set.versions.iter().flat_map(|version| &version.folders) {
        let allowed = (0..world.sites.len()).filter(|site| allows(set, &world.sites[*site]));
        oracle.allowed_sites.entry(folder.id.clone()).or_default().extend(allowed);
    }
    let misplaced = users_of(state, name)
        .filter(|job| host_of(&world.sites, job).is_some_and(|host| !allows(set, host)));
    oracle.revoked_jobs.extend(misplaced.map(|job| job.id));
}

fn users_of<'a>(state: &'a State, name: &DataName) -> impl Iterator<Item = &'a Job> {
    state.jobs.values().filter(move |job| job.spec().data.iter().any(|need| need.name == *name))
}

/// None unless the job is on loan.
fn host_of<'a>(sites: &'a [Site], job: &Job) -> Option<&'a Site> {
    let JobPhase::Loaned(loan) = &job.phase else { return None };
    sites.iter().find(|site| site.name == loan.peer)
}

fn on_placement(world: &mut World, state: &State, job: &Job) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let host = host_of(&world.sites, job);
    let account = job.account();
    for mount in job.spec.files().unwrap_or_default().data {
        let set = state.pushed_sets.get(&mount.name).filter(|set| may_read(set, &account));
        let Some(set) = set else {
            found.push((READERS, format!("{} of {account} gets {}", job.id, mount.name)));
            continue;
        };
        if let Some(host) = host.filter(|host| !allows(set, host)) {
            found.push((RESIDENCY, format!("{} takes {} to {}", job.id, mount.name, host.name)));
        }
        let marks = [
            (Mark::MountsAtPeers, host.is_some()),
            (Mark::MountsOfReaders, !set.owner.is_within(&account)),
            (Mark::MountsOfOldVersions, set.versions.last() != mount.version.as_ref()),
            (Mark::MountsOfBoundSets, world.sites.iter().any(|site| !allows(set, site))),
        ];
        for (mark, is_hit) in marks {
            world.coverage.add(mark, u64::from(is_hit));
        }
    }
    found
}

/// A comparison sends the digests of blocks, so it counts as a transfer.
pub(crate) fn on_store_orders(
    world: &World,
    state: &State,
    orders: &StoreOrders,
) -> BrokenProperties {
    let transfers = orders.transfers.iter().map(|order| (&order.folder.id, &order.to));
    let all = transfers.chain(orders.gaps.iter().map(|gap| (&gap.folder, &gap.peer)));
    let forbidden = all.filter(|(id, to)| {
        world.site_index(to).is_some_and(|site| is_forbidden(state, id, &world.sites[site]))
    });
    forbidden.map(|(id, to)| (ORDERS, format!("{id:?} goes to {to}"))).collect()
}

/// A store of the site has synced the folder. Nodes read only from the stores of their site.
pub(crate) fn on_arrival(world: &World, site: usize, id: &FolderId) -> BrokenProperties {
    if world.data.oracle.allowed_sites.get(id).is_none_or(|allowed| allowed.contains(&site)) {
        return Vec::new();
    }
    vec![(RESIDENCY, format!("{id:?} is at {}", world.sites[site].name))]
}
