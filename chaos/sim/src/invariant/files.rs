//! The promises about the files of jobs, and the ground truth that they use. Source: decision 0063.

pub(crate) mod checkpoints;
pub(crate) mod locations;
pub(crate) mod results;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use federation_core::{Attempt, Command, Job, JobPhase, Reply, State};
use specs::id::{Epoch, JobId};
use specs::job::JobSpec;
use specs::job::files::{Digest, FolderId};
use specs::wire::parts::PartKind;

use super::BrokenProperties;
use crate::machine::clock::Time;
use crate::machine::log::Entry;
use crate::world::World;
use crate::world::coverage::Mark;

#[derive(Debug, Clone, Default)]
pub(crate) struct FileOracle {
    /// The job for which each folder was uploaded.
    pub(crate) uploads: BTreeMap<Digest, Arc<JobSpec>>,
    /// The attempt that wrote each other folder.
    pub(crate) origins: BTreeMap<Digest, FolderOrigin>,
    pub(crate) attempts: BTreeMap<(JobId, Epoch), AttemptTruth>,
    /// The shards that a home has recorded, by checkpoint and rank.
    recorded: BTreeMap<JobId, BTreeMap<FolderOrigin, BTreeMap<u32, Digest>>>,
    /// The folders that were ever in a store of each site.
    arrived: BTreeSet<(usize, FolderId)>,
}

/// Later checkpoints of a job compare as greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FolderOrigin {
    pub(crate) epoch: Epoch,
    pub(crate) step: u64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct AttemptTruth {
    pub(crate) began_at: Option<Time>,
    /// The parts of the checkpoint that it saved on SIGTERM.
    pub(crate) final_parts: BTreeSet<Digest>,
    /// The last complete checkpoint at its placement.
    starts_from: Vec<Digest>,
    /// When its home recorded its end, or last received a report of its pending files after that.
    reported_at: Option<Time>,
    /// Its holders were silent for a loan term.
    was_silent: bool,
    /// Why its home refused one of its results while it had the job.
    refusal: Option<String>,
}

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
            if let JobPhase::Loaned(loan) = &job.phase {
                found.extend(locations::on_loan(world, job, loan));
            }
        } else if job.is_queued() && !old.is_queued() {
            checkpoints::on_requeue(world, job);
        }
        found.extend(results::check_stored(world, job, record));
    }
    found
}

fn attempt_of(job: &Job, epoch: Epoch) -> Option<&Attempt> {
    job.attempts.iter().find(|attempt| attempt.epoch == epoch)
}
