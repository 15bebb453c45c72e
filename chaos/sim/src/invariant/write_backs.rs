//! No job starts while the files of a script that it depends on are being written back, and a
//! dependent script starts only with its collection. Source: `specs/src/job/folder_sync.rs`.

use federation_core::{Job, State};
use specs::job::folder_sync::FolderSync;

use super::BrokenProperties;
use crate::world::World;

const RULE: &str = "a dependent job starts with the files of its scripts";

/// Call this for a job that no condition holds back any more.
pub(super) fn check(world: &World, site: usize, state: &State, job: &Job) -> BrokenProperties {
    let spec = job.whole_spec();
    let named = spec.after.all.iter().flat_map(|dependency| world.named_jobs(site, dependency));
    let write_backs = named.map(|script| FolderSync::WriteBack.job_of(script));
    let open = write_backs.filter(|id| state.folder_syncs.contains(id));
    let mut found =
        Vec::from_iter(open.map(|id| (RULE, format!("{} does not await {id}", job.id))));
    if spec.writes_back() && spec.files.as_ref().is_none_or(|files| files.collector().is_none()) {
        found.push((RULE, format!("{} has no collection", job.id)));
    }
    found
}
