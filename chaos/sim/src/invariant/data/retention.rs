//! A home keeps the current versions, the inputs of active jobs, and the results that wait for their
//! export. Only a forced removal or a lost disk takes them. Source:
//! `specs/manual/operate/storage.md`.

use federation_core::{Command, State};
use specs::job::files::FolderId;

use crate::invariant::BrokenProperties;
use crate::world::World;
use crate::world::coverage::Mark;

const CURRENT: &str = "data: the current version stays";
const IN_USE: &str = "data: the versions and imports of active jobs stay";
const UNEXPORTED: &str = "buckets: results stay until they are exported";

pub(super) fn on_commit(
    world: &mut World,
    command: &Command,
    before: &State,
    after: &State,
) -> BrokenProperties {
    if let Command::EvictFolders(eviction) = command {
        for id in eviction.folders.iter().filter(|id| before.folders.contains(*id)) {
            let rule = protecting_rule(world, before, id);
            world.coverage.add(Mark::DataEvicted, u64::from(!after.folders.contains(id)));
            world.coverage.add(Mark::InputsSpared, u64::from(rule == Some(IN_USE)));
            world.coverage.add(Mark::ResultsSpared, u64::from(rule == Some(UNEXPORTED)));
        }
    }
    let is_loss =
        matches!(command, Command::LoseFolders(_)) && !world.files.oracle.damaged.is_empty();
    if is_loss || matches!(command, Command::DeleteData(it) if it.force) {
        return Vec::new();
    }
    let gone = before.folders.keys().filter(|id| !after.folders.contains(*id));
    gone.filter_map(|id| Some((protecting_rule(world, after, id)?, format!("{id:?} is gone"))))
        .collect()
}

fn protecting_rule(world: &World, state: &State, id: &FolderId) -> Option<&'static str> {
    if let Some(job) = id.job {
        let is_open = state.open_bucket_tasks.keys().any(|task| task.job == Some(job));
        let record = state.job_files.get(&job);
        let is_result =
            record.is_none_or(|it| it.results.iter().any(|part| part.digest == Some(id.digest)));
        return (is_open && is_result).then_some(UNEXPORTED);
    }
    let current = state.pushed_sets.values().filter_map(|set| set.versions.last());
    if current.flat_map(|version| &version.folders).any(|folder| folder.id == *id) {
        return Some(CURRENT);
    }
    let oracle = &world.data.oracle;
    let active = state
        .jobs
        .values()
        .filter(|job| !job.has_ended() && !oracle.revoked_jobs.contains(&job.id));
    let inputs = active.filter_map(|job| oracle.inputs.get(&job.id)).flat_map(|it| it.values());
    inputs.flatten().any(|folder| folder.id == *id).then_some(IN_USE)
}
