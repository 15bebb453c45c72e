//! Records the outputs that pass from each attempt to the next, and what they lack.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use specs::id::{Epoch, JobId};
use specs::job::JobSpec;
use specs::job::files::is_within;
use specs::wire::parts::{Part, PartKind};

use super::folders::{collect_garbage, remove};
use crate::rules::files::carried_outputs::{lack_folders, lack_inherited, loss_of, unsent_ranks};
use crate::rules::files::gaps::lost_files;
use crate::rules::files::parts::{folder_of, id_of};
use crate::state::files::{CarriedOutputs, CarriedPart, UnsentOutputs};
use crate::state::{ATTEMPTS_MAX, Job, JobFiles, State, StoredPart};

/// Most losses that a job lists.
const LOSSES_MAX: usize = 16;
/// Begins a loss of a job that this one continues.
const INHERITED: &str = "in an earlier run, ";

/// The record of a new job. `continued` is the job that it resumes.
pub(super) fn at_admission(
    spec: &JobSpec,
    continued: Option<JobId>,
) -> Option<Box<CarriedOutputs>> {
    let files = spec.files.as_ref()?;
    let rules = spec.output_rules();
    let checkpoint_path = files.checkpoint.as_ref().map(|checkpoint| checkpoint.path.clone());
    let is_heir = rules.restores_outputs || (rules.has_default_results && !files.omits_outputs());
    let mut outputs = files.outputs.iter();
    let path = checkpoint_path.as_ref();
    Some(Box::new(CarriedOutputs {
        rules,
        parts: Vec::new(),
        contains_checkpoint: path.is_some_and(|path| outputs.any(|it| is_within(path, it))),
        checkpoint_path,
        inherits: continued.filter(|_| is_heir),
        losses: Vec::new(),
        unsent: Vec::new(),
    }))
}

/// Records what a result or a copy of the outputs says about gaps. Call this before it is added.
pub(super) fn note_losses(record: &mut JobFiles, part: &Part) {
    // The loss of a last default result concerns only a job that continues this one.
    let is_own_loss = !part.is_default || part.epoch != record.result_epoch;
    let Some(carried) = &mut record.carried else { return };
    if is_own_loss && !part.loss.is_empty() {
        carried.add_loss(part.loss.clone());
    }
    let had_outputs = carried.parts.iter().any(|it| it.epoch < part.epoch)
        || (carried.inherits.is_some() && carried.rules.restores_outputs);
    if had_outputs && part.folder.is_some() && !part.has_restored {
        carried.add_loss(format!(
            "attempt {} did not get the earlier outputs, because an agent or a site has an earlier \
             release; a file that it wrote has replaced the earlier one",
            part.epoch
        ));
    }
}

/// Replaces the node's earlier part of the same attempt.
pub(super) fn add(state: &mut State, part: &Part) {
    let Some(record) = state.agreed.job_files.get_mut(&part.job) else { return };
    let nodes = record.nodes as usize;
    let Some(carried) = &mut record.carried else { return };
    let displaced = carried.put(part);
    let latest = carried.parts.iter().take_while(|it| it.epoch == part.epoch);
    let shares = latest.filter(|it| it.part.is_share()).count();
    let has_older = carried.parts.len() > nodes || carried.inherits.is_some();
    if shares >= nodes && has_older && are_latest_stored(state, part) {
        return drop_older(state, part.job, part.epoch);
    }
    // A collection looks up every folder of the job, which a large gang cannot afford for each node.
    let Some(record) = state.job_files.get(&part.job) else { return };
    let unnamed = displaced.and_then(|it| it.digest);
    let unnamed = unnamed.filter(|digest| record.digests().all(|it| it != *digest));
    if let Some(id) = unnamed.and_then(|digest| id_of(state, part.job, record, digest)) {
        remove(state, &id);
    }
}

fn are_latest_stored(state: &State, part: &Part) -> bool {
    let Some(record) = state.job_files.get(&part.job) else { return false };
    let latest = record.carried_parts().filter(|it| it.epoch == part.epoch).map(|it| &it.part);
    let mut stored = latest.filter(|it| it.digest.is_some());
    stored.all(|it| folder_of(state, part.job, record, it).is_some())
}

fn drop_older(state: &mut State, id: JobId, epoch: Epoch) {
    let record = state.agreed.job_files.get_mut(&id);
    let Some(carried) = record.and_then(|record| record.carried.as_mut()) else { return };
    carried.parts.retain(|it| it.epoch >= epoch);
    carried.inherits.take_if(|_| carried.rules.restores_outputs);
    collect_garbage(state, id);
}

/// Drops the parts that the job's results replace. Call this after the results have changed.
pub(super) fn handle_results(state: &mut State, id: JobId) {
    let Some(record) = state.job_files.get(&id) else { return };
    let epoch = record.result_epoch;
    let is_heir = record.carried.as_ref().is_some_and(|carried| carried.inherits.is_some());
    if epoch == Epoch(0) || (record.carried_parts().next().is_none() && !is_heir) {
        return;
    }
    if record.has_last_results() && record.results.iter().all(StoredPart::is_share) {
        return drop_older(state, id, Epoch(u32::MAX));
    }
    let Some(record) = state.agreed.job_files.get_mut(&id) else { return };
    let shares = record.results.iter().filter(|part| part.is_share());
    let nodes = BTreeSet::from_iter(shares.map(|part| &part.node));
    let Some(carried) = &mut record.carried else { return };
    carried
        .parts
        .retain(|it| it.epoch < epoch || (it.epoch == epoch && !nodes.contains(&it.part.node)));
}

/// Records what the attempt that has just begun starts without. Returns the warnings for it.
pub(super) fn handle_placement(state: &mut State, job: &Job) -> Vec<String> {
    let Some(record) = state.job_files.get(&job.id) else { return Vec::new() };
    let Some(carried) = &record.carried else { return Vec::new() };
    let mut carried = carried.clone();
    let known = carried.losses.len();
    for loss in losses_before(state, job, record) {
        carried.add_loss(loss);
    }
    if let Some(previous) = job.attempts.iter().nth_back(1) {
        let ranks = unsent_ranks(job, record, previous);
        let epoch = previous.epoch;
        carried.unsent.extend((!ranks.is_empty()).then_some(UnsentOutputs { epoch, ranks }));
    }
    carried.drop_lost(|part| folder_of(state, job.id, record, part).is_none());
    carried.unsent.retain(|it| job.attempt(it.epoch).is_some());
    let epochs = BTreeSet::from_iter(carried.parts.iter().map(|it| it.epoch));
    if let Some(dropped) = epochs.iter().nth_back(ATTEMPTS_MAX) {
        carried.parts.retain(|it| it.epoch > *dropped);
        carried.add_loss(format!("the outputs of attempt {dropped} were dropped at the limit"));
    }
    let mut warnings = carried.losses[known..].to_vec();
    // Such a note names an entry that cannot travel, such as a link to a folder of the node.
    let mut complete = carried.parts.iter().filter(|it| it.part.missing_outputs == Some(0));
    let noted = complete.find(|it| !it.part.is_incomplete && !it.part.note.is_empty());
    warnings.extend(
        noted.map(|it| format!("not restored from attempt {}: {}", it.epoch, it.part.note)),
    );
    if let Some(record) = state.agreed.job_files.get_mut(&job.id) {
        record.carried = Some(carried);
    }
    warnings
}

fn losses_before(state: &State, job: &Job, record: &JobFiles) -> Vec<String> {
    let mut losses = Vec::new();
    let previous = job.attempts.iter().nth_back(1);
    losses.extend(previous.and_then(|attempt| loss_of(job, record, attempt)));
    let inherited = record.carried.as_ref().and_then(|carried| carried.inherits);
    let source = inherited.and_then(|id| Some((id, state.job_files.get(&id)?)));
    if let Some((id, source)) = source.filter(|_| previous.is_none()) {
        let unrestored = source.results.iter().filter(|part| !part.loss.is_empty()).take(1);
        let of_source = lost_files(state, id, source).into_iter();
        let of_source = of_source.chain(unrestored.map(|part| part.loss.clone()));
        losses.extend(
            of_source.map(|loss| {
                format!("{INHERITED}{}", loss.strip_prefix(INHERITED).unwrap_or(&loss))
            }),
        );
    }
    if lack_inherited(state, record) {
        losses.push("results of the job that it continues were deleted or evicted".into());
    } else if lack_folders(state, job.id, record) {
        losses.push("outputs of earlier attempts were evicted, or their store lost them".into());
    }
    // A restore has forgotten the attempt that saved the checkpoint.
    let saved = record.checkpoints.last().filter(|_| record.output_rules().restores_outputs);
    if saved.is_some_and(|it| previous.is_none_or(|attempt| attempt.epoch < it.epoch)) {
        losses.push(
            "the outputs are older than the checkpoint, because the site was restored".into(),
        );
    }
    losses
}

impl CarriedOutputs {
    fn add_loss(&mut self, loss: String) {
        if self.losses.len() < LOSSES_MAX && !self.losses.contains(&loss) {
            self.losses.push(loss);
        }
    }

    /// Drops the parts whose folders no store has. They count as unsent, so that they are merged if
    /// their nodes send them again.
    fn drop_lost(&mut self, is_lost: impl Fn(&StoredPart) -> bool) {
        let lost = self.parts.extract_if(.., |it| it.part.digest.is_some() && is_lost(&it.part));
        let lost = Vec::from_iter(lost);
        for attempt in lost.chunk_by(|one, other| one.epoch == other.epoch) {
            let ranks = attempt.iter().map(|it| it.part.rank).collect();
            self.unsent.push(UnsentOutputs { epoch: attempt[0].epoch, ranks });
        }
    }

    /// Returns the part that is not listed any more: the node's earlier one, or the new one.
    fn put(&mut self, part: &Part) -> Option<StoredPart> {
        let is_last = part.is_last || part.kind == PartKind::Result;
        let mut new = CarriedPart { epoch: part.epoch, part: StoredPart::of(part), is_last };
        let mut own = self.parts.iter_mut().take_while(|it| it.epoch == part.epoch);
        let Some(known) = own.find(|it| it.part.node == part.node) else {
            let key = (Reverse(part.epoch), part.rank);
            let position =
                self.parts.partition_point(|it| (Reverse(it.epoch), it.part.rank) <= key);
            self.parts.insert(position, new);
            return None;
        };
        if known.is_last || (!is_last && known.part.saved_at > part.saved_at) {
            return Some(new.part);
        }
        // The earlier copy is better than no files, or than files that a power loss may have damaged.
        if part.is_incomplete && part.kept_names.is_none() && known.part.digest.is_some() {
            core::mem::swap(&mut new.part.digest, &mut known.part.digest);
        }
        Some(core::mem::replace(known, new).part)
    }
}
