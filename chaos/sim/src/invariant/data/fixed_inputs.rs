//! Every attempt starts with the versions that its job was admitted with, and with the files of one
//! complete import. Source: `specs/decisions/inputs.md`.

use federation_core::{Reply, State};
use gpu_agent_core::KnownAttempt;
use specs::wire::agent::Launch;
use specs::wire::client::BucketTaskState;

use crate::invariant::BrokenProperties;
use crate::world::World;
use crate::world::coverage::Mark;

const FIXED: &str = "data: all attempts start with the job's versions and imports";
const COMPLETE: &str = "buckets: an import has the files of one complete try";

pub(super) fn on_commit(
    world: &mut World,
    reply: &Reply,
    before: &State,
    after: &State,
) -> BrokenProperties {
    let oracle = &mut world.data.oracle;
    if let Reply::Jobs { jobs, repeated: false } = reply {
        for job in jobs.iter().filter_map(|id| after.jobs.get(id)) {
            let files = job.spec.files().unwrap_or_default();
            let mounts =
                files.data.iter().map(|it| (it.to.clone(), it.folders().cloned().collect()));
            let imports = files.imports.iter().map(|it| (it.to.clone(), Vec::new()));
            oracle.inputs.insert(job.id, mounts.chain(imports).collect());
        }
    }
    let mut found = BrokenProperties::new();
    let imports = before.open_bucket_tasks.keys().filter(|id| id.job.is_none());
    let ended = imports.filter_map(|id| after.ended_bucket_tasks.get(id));
    for task in ended.filter(|task| task.state == BucketTaskState::Done) {
        world.coverage.mark(Mark::ImportsDone);
        if !oracle.listings.contains(&task.imported.folders) {
            found.push((COMPLETE, format!("{task:?}")));
        }
        for job in task.jobs.as_slice() {
            let folders = oracle.inputs.get_mut(job).and_then(|it| it.get_mut(&task.path));
            if let Some(folders) = folders.filter(|it| it.is_empty()) {
                folders.clone_from(&task.imported.folders);
            }
        }
    }
    found
}

pub(crate) fn on_launch(
    world: &mut World,
    known: &KnownAttempt,
    launch: &Launch,
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for (path, expected) in world.data.oracle.inputs.get(&known.job).into_iter().flatten() {
        let input = launch.files.iter().flat_map(|it| &it.inputs).find(|it| it.to == *path);
        let named = input.iter().flat_map(|it| &it.parts).map(|part| &part.folder);
        if expected.is_empty() || !named.eq(expected) {
            found.push((FIXED, format!("{known:?} has {input:?} at {path}, not {expected:?}")));
        }
        let is_repeated = known.epoch.0 > 1 && input.is_some_and(|it| !it.is_data_set);
        world.coverage.add(Mark::ImportsReused, u64::from(is_repeated));
    }
    found
}
