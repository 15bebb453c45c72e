//! No folder reaches a site that its job's residency forbids. A job takes GPUs at a peer only after
//! its files were in a store there, and they stay until its nodes have read them.

use federation_core::{Job, Loan};
use specs::job::JobSpec;
use specs::job::files::FolderId;

use super::attempt_of;
use crate::invariant::{BrokenProperties, s7_residency};
use crate::world::coverage::Mark;
use crate::world::files::AttemptFiles;
use crate::world::{NodeRef, World};

const RESIDENCY: &str = "S7: files stay where they may be";
const BEFORE_GPUS: &str = "files: they are at a peer before its GPUs are taken";
const READABLE: &str = "files: a starting attempt's folders are in a store of its site";
const KEPT: &str = "files: a store keeps the folders that the log has in it";

/// A store of the site has synced the folder.
pub(crate) fn on_arrival(world: &mut World, site: usize, id: &FolderId) -> BrokenProperties {
    world.files.oracle.arrived.insert((site, id.clone()));
    let Some(home) = world.site_index(&id.home) else { return Vec::new() };
    let log = &world.sites[home].log;
    let writer = id.job.and_then(|job| log.job(&job)).map(|job| JobSpec::clone(&job.spec()));
    let uploader = world.files.oracle.uploads.get(&id.digest).map(|spec| JobSpec::clone(spec));
    let Some(spec) = writer.or(uploader) else { return Vec::new() };
    let there = &world.sites[site];
    let is_allowed = if site == home || id.job.is_some() {
        // Another job may read results at a site where their own job does not run.
        s7_residency::includes(&spec.placement.residency, there.country)
    } else {
        spec.placement.spill && s7_residency::allows(&spec, &there.name, there.country)
    };
    if is_allowed {
        return Vec::new();
    }
    vec![(RESIDENCY, format!("{id:?} is at {} in {}", there.name, there.country))]
}

pub(super) fn on_loan(world: &mut World, job: &Job, loan: &Loan) -> BrokenProperties {
    let Some(host) = world.site_index(&loan.peer) else { return Vec::new() };
    let folders: Vec<_> = loan.files.iter().flat_map(|files| files.folders()).collect();
    world.coverage.add(Mark::LoansWithFiles, u64::from(!folders.is_empty()));
    let arrived = &world.files.oracle.arrived;
    let missing = folders.iter().filter(|it| !arrived.contains(&(host, it.id.clone())));
    missing
        .map(|it| (BEFORE_GPUS, format!("{}: {} lacks {:?}", job.id, loan.peer, it.id)))
        .collect()
}

/// A node waits for the folders of an attempt.
pub(crate) fn on_wait(world: &World, at: NodeRef, attempt: &AttemptFiles) -> BrokenProperties {
    if world.files.oracle.damaged.contains(&at.site)
        || world.data.oracle.revoked_jobs.contains(&attempt.known.job)
    {
        return Vec::new();
    }
    let known = &attempt.known;
    let job = world.site_index(&known.home).and_then(|it| world.sites[it].log.job(&known.job));
    let is_open =
        job.and_then(|job| attempt_of(job, known.epoch)).is_some_and(|it| it.outcome.is_none());
    let absent = attempt.missing.iter().filter(|id| {
        is_open && !world.files.stores_of(at.site).any(|store| store.folders.contains_key(*id))
    });
    absent.map(|id| (READABLE, format!("{} waits for {id:?}", world.node_name(at)))).collect()
}

pub(crate) fn on_deletion(world: &World, store: usize, id: &FolderId) -> BrokenProperties {
    let store = &world.files.stores[store];
    let folder = world.sites[store.site].log.latest().folders.get(id);
    let recorded = folder.filter(|folder| folder.stores.contains(&store.name));
    Vec::from_iter(recorded.map(|_| (KEPT, format!("{} deletes {id:?}", store.name))))
}
