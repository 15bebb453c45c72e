//! The promises about the files of jobs, and the ground truth that they use. Source:
//! `specs/decisions/files.md`.

pub(crate) mod checkpoints;
pub(crate) mod copies;
pub(crate) mod locations;
mod notebooks;
pub(crate) mod outputs;
pub(crate) mod results;

use federation_core::{Attempt, Command, Job, JobPhase, Reply, State};
use specs::id::Epoch;
use specs::wire::parts::PartKind;

use super::BrokenProperties;
use super::file_history::AttemptTruth;
use crate::machine::log::Entry;
use crate::world::World;
use crate::world::coverage::Mark;

pub(crate) fn on_commit(
    world: &mut World,
    site: usize,
    entry: &Entry,
    before: &State,
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    if !world.knobs.has_files {
        return found;
    }
    let after = world.sites[site].log.latest().clone();
    checkpoints::note_dead_nodes(world, site, &after);
    copies::on_commit(world, site, &entry.command, before);
    if let Command::RecordFolder(command) = &*entry.command {
        if let Reply::Refused(fault) = &entry.reply {
            results::note_refusal(world, before, &command.write, fault);
        } else if let Some(part) = &command.write.part {
            found.extend(checkpoints::on_record(world, before, part));
            world.coverage.add(Mark::ResultsRecorded, u64::from(part.kind == PartKind::Result));
        }
    }
    if let Command::EndFileWaits(command) = &*entry.command {
        let silent = command.waits.iter().filter(|it| it.wait.epoch != Epoch(0));
        world.coverage.add(Mark::FileWaitsExpired, silent.count() as u64);
    }
    for (id, record) in after.job_files.iter() {
        let Some((old, job)) = before.jobs.get(id).zip(after.jobs.get(id)) else { continue };
        if job.epoch > old.epoch {
            found.extend(checkpoints::on_placement(world, &after, job));
            found.extend(outputs::on_placement(world, &after, job));
            if let JobPhase::Loaned(loan) = &job.phase {
                found.extend(locations::on_loan(world, job, loan));
            }
        } else if job.is_queued() && !old.is_queued() {
            checkpoints::on_requeue(world, job);
        } else if job.has_ended() {
            found.extend(outputs::check_results(world, &after, job));
        }
        found.extend(results::check_stored(world, job, record));
    }
    found.extend(notebooks::on_commit(world, site, before, &after));
    found
}

fn attempt_of(job: &Job, epoch: Epoch) -> Option<&Attempt> {
    job.attempts.iter().find(|attempt| attempt.epoch == epoch)
}
