//! A notebook starts after its earlier jobs have ended, with their latest save. The save of a stop
//! has arrived by then, unless its holders were silent. Source: `specs/decisions/sessions.md`.

use federation_core::{Job, State};
use specs::id::{Epoch, JobId};
use specs::job::files::Digest;
use specs::wire::agent::Ending;

use super::checkpoints;
use crate::invariant::BrokenProperties;
use crate::world::World;
use crate::world::coverage::Mark;

const ONE_AT_A_TIME: &str = "notebooks: a start follows the end of all earlier ones";
const LAST_SAVE: &str = "notebooks: a start waits for the save of the previous stop";

/// Call this after [`checkpoints::on_placement`].
pub(super) fn on_commit(
    world: &mut World,
    site: usize,
    before: &State,
    after: &State,
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let records = after.job_files.iter().filter(|(_, record)| record.notebook.is_some());
    for job in records.filter_map(|(id, _)| after.jobs.get(id)) {
        let Some(old) = before.jobs.get(&job.id) else {
            world.files.oracle.notebook_starts.entry(site).or_default().push(job.id);
            continue;
        };
        if job.epoch > old.epoch {
            found.extend(on_placement(world, site, job));
        } else if job.has_ended() && !old.has_ended() && !old.is_queued() {
            checkpoints::on_requeue(world, job);
        }
    }
    found
}

fn on_placement(world: &mut World, site: usize, job: &Job) -> BrokenProperties {
    let starts = world.files.oracle.notebook_starts[&site].iter().copied();
    let earlier: Vec<JobId> = starts.take_while(|id| *id != job.id).collect();
    let inherited = earlier.iter().rev().find_map(|id| last_save(world, *id));
    let truth = world.files.oracle.attempts.entry((job.id, job.epoch)).or_default();
    if truth.starts_from.is_empty() {
        truth.starts_from.extend(inherited);
        world.coverage.add(Mark::NotebooksContinued, u64::from(inherited.is_some()));
    }
    if job.epoch > Epoch(1) {
        return Vec::new();
    }
    let mut found = BrokenProperties::new();
    for id in earlier {
        let broken = broken_by(world, site, id);
        found.extend(broken.map(|property| (property, format!("{} after {id}", job.id))));
    }
    found
}

/// The property that a start breaks if it does not wait for this earlier job.
fn broken_by(world: &mut World, site: usize, id: JobId) -> Option<&'static str> {
    let saved = last_save(world, id);
    let job = world.sites[site].log.job(&id)?;
    if !job.has_ended() {
        return Some(ONE_AT_A_TIME);
    }
    job.attempts.last()?.outcome.as_ref().filter(|outcome| outcome.ending == Ending::Stopped)?;
    let truth = world.files.oracle.attempts.get_mut(&(id, job.epoch))?;
    checkpoints::note_silence(truth, world.now, world.knobs.terms.loan_term);
    let final_save = *truth.final_parts.first()?;
    (saved != Some(final_save) && !truth.was_silent).then_some(LAST_SAVE)
}

/// The latest save that still exists. One that was lost with its store has no shards.
fn last_save(world: &World, job: JobId) -> Option<Digest> {
    let saves = world.files.oracle.recorded.get(&job)?;
    saves.values().rev().find_map(|shards| shards.values().next().copied())
}
