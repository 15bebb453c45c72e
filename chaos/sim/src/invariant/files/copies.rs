//! The loss of one store's disk loses no confirmed folder, and leaves a checkpoint to each job that
//! has had one with two copies. In the end each folder has two copies, and no result is lost while
//! its node lives. Source: `specs/decisions/files.md`.

use federation_core::{Command, State, StoredCheckpoint, StoredPart};
use specs::id::JobId;
use specs::job::files::FolderId;

use crate::invariant::BrokenProperties;
use crate::world::World;
use crate::world::coverage::Mark;

const SURVIVES: &str = "copies: a confirmed folder survives the loss of a store";
const RESUMES: &str = "copies: a checkpoint survives the loss of a store";

/// A site promises a second copy once two of its stores have reported.
pub(crate) fn on_complete(world: &mut World, state: &State, id: &FolderId) {
    if state.stores.values().filter(|store| !store.address.is_empty()).count() > 1 {
        world.files.oracle.confirmed.insert(id.clone());
    }
}

pub(super) fn on_commit(world: &mut World, site: usize, command: &Command, before: &State) {
    let after = world.sites[site].log.latest().clone();
    world.coverage.add(Mark::CopiesDropped, u64::from(matches!(command, Command::DropCopies(_))));
    let oracle = &mut world.files.oracle;
    if let Command::RecordFolder(record) = command
        && let Some(id) = record.write.folder.as_ref().map(|folder| &folder.id)
    {
        if !before.folders.contains(id) {
            oracle.confirmed.remove(id);
        }
        oracle.protected_jobs.extend(id.job.filter(|job| {
            has_checkpoint(&after, *job, |id| {
                after.folders.get(id).is_some_and(|it| it.stores.len() > 1)
            })
        }));
    }
    let Command::LoseFolders(loss) = command else { return };
    // The job starts from what is left.
    for id in loss.folders.iter().filter(|id| !after.folders.contains(*id)) {
        let Some(job) = id.job else { continue };
        for shards in oracle.recorded.entry(job).or_default().values_mut() {
            shards.retain(|_, it| after.folders.contains(&FolderId { digest: *it, ..id.clone() }));
        }
        let epoch = oracle.origins[&id.digest].epoch;
        oracle.attempts.entry((job, epoch)).or_default().was_silent = true;
    }
}

/// Call this before the store's folders are deleted.
pub(crate) fn on_disk_loss(world: &mut World, index: usize) -> BrokenProperties {
    let store = world.files.stores[index].clone();
    let oracle = &mut world.files.oracle;
    oracle.damaged.insert(store.site);
    for sender in store.outbox.keys() {
        oracle.attempts.entry((sender.job, sender.epoch)).or_default().was_silent = true;
    }
    let oracle = &world.files.oracle;
    let state = world.sites[store.site].log.latest();
    let mut found = BrokenProperties::new();
    for id in state.folders.keys().filter(|id| oracle.confirmed.contains(id)) {
        if !survives(world, index, id) {
            found.push((SURVIVES, format!("only {} has {id:?}", store.name)));
        }
    }
    for job in oracle.protected_jobs.iter().filter(|job| state.job_files.contains(*job)) {
        let mut holders = holders(state, *job).into_iter();
        if !holders.any(|job| has_checkpoint(state, job, |id| survives(world, index, id))) {
            found.push((RESUMES, format!("each checkpoint of {job} needs {}", store.name)));
        }
    }
    found
}

/// Describes the folders with another number of copies than two, and the lost results.
pub(crate) fn left_over(world: &World) -> Vec<String> {
    let mut left = Vec::new();
    for site in &world.files.oracle.replicating {
        let state = world.sites[*site].log.latest();
        for (id, folder) in state.folders.iter() {
            let listed = world.files.stores_of(*site).filter(|it| folder.stores.contains(&it.name));
            if listed.filter(|store| store.folders.contains_key(id)).count() != 2 {
                left.push(format!("the log has {id:?} in {:?}", folder.stores));
            }
        }
        for (job, record) in state.job_files.iter() {
            let lost = record.results.iter().filter(|part| {
                folder_id(state, *job, part).is_some_and(|id| !state.folders.contains(&id))
                    && can_send_again(world, state, *job, part)
            });
            left.extend(lost.map(|part| format!("{job} has lost the result {part:?}")));
        }
    }
    left
}

/// True if the home still has the job and its host, and the host still has the part's node.
fn can_send_again(world: &World, state: &State, job: JobId, part: &StoredPart) -> bool {
    let attempts = state.jobs.get(&job).into_iter().flat_map(|job| &job.attempts);
    let hosts =
        attempts.map(|it| &it.host).filter(|it| state.is_own(it) || state.peers.contains(*it));
    let mut hosts = hosts.filter_map(|host| world.site_index(host));
    hosts.any(|host| world.sites[host].log.latest().nodes.contains(&part.node))
}

fn survives(world: &World, lost: usize, id: &FolderId) -> bool {
    let lost = &world.files.stores[lost];
    let Some(folder) = world.sites[lost.site].log.latest().folders.get(id) else { return false };
    let mut others = world.files.stores_of(lost.site).filter(|store| store.name != lost.name);
    others.any(|store| folder.stores.contains(&store.name) && store.folders.contains_key(id))
}

/// The job, and the other starts of its notebook.
fn holders(state: &State, job: JobId) -> Vec<JobId> {
    let start = state.job_files.get(&job).and_then(|record| record.notebook.as_ref());
    let Some(start) = start else { return vec![job] };
    let all = state.job_files.iter();
    let starts = all.filter(|(_, it)| it.notebook.as_ref().is_some_and(|it| it.key == start.key));
    starts.map(|(job, _)| *job).collect()
}

/// True if each folder of one of the job's checkpoints passes the test.
fn has_checkpoint(state: &State, job: JobId, test: impl Fn(&FolderId) -> bool) -> bool {
    let mut checkpoints = state.job_files.get(&job).into_iter().flat_map(|it| &it.checkpoints);
    checkpoints.any(|StoredCheckpoint { parts, .. }| {
        parts.iter().all(|part| folder_id(state, job, part).is_some_and(|id| test(&id)))
    })
}

fn folder_id(state: &State, job: JobId, part: &StoredPart) -> Option<FolderId> {
    let account = state.job_files.get(&job)?.account.clone();
    Some(FolderId { home: state.own()?.clone(), account, job: Some(job), digest: part.digest? })
}
