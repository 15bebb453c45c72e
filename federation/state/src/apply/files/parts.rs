//! Records uploads, and the parts that attempts send home.

use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::DiscardedCheckpoint;
use specs::wire::parts::{Part, PartKind};

use super::{carried_outputs, copies, earlier_outputs, folders, logs, notebooks, waits};
use crate::apply::effect::{Effect, Effects};
use crate::command::{RecordFolder, Reply, RequestSnapshots, WriteOrigin};
use crate::rules::files::carried_outputs::{is_carried, is_repeated};
use crate::rules::files::copies::wanted_copies;
use crate::rules::files::earlier_outputs::is_kept;
use crate::rules::files::imports;
use crate::rules::files::parts::{
    check, check_restored, is_covered, may_become_final, shard_count,
};
use crate::rules::files::space::{self, RESULT_KEPT, UPLOAD_KEPT};
use crate::state::{
    ATTEMPTS_MAX, JobFiles, JobPhase, ProvisionalResults, State, StoredCheckpoint, StoredPart,
};

/// Most incomplete checkpoints of a job. The oldest is dropped first.
const PARTIAL_MAX: usize = 16;

pub(crate) fn record(state: &mut State, fx: &mut Effects, command: &RecordFolder) -> Reply {
    let RecordFolder { store, origin, write, at, .. } = command;
    if !state.stores.contains(store) {
        return Reply::Refused(Fault::new(FaultCode::Unreachable, "the store was removed"));
    }
    // These only add a copy if the log has the folder, whatever became of its part.
    let is_copy = matches!(origin, WriteOrigin::Copy | WriteOrigin::Restore)
        && write.folder.as_ref().is_some_and(|it| folders::add_copy(state, store, &it.id));
    if let Some(folder) = write.folder.as_ref().filter(|_| is_copy) {
        logs::remove_covered(state, &folder.id);
    }
    if is_copy && *origin == WriteOrigin::Copy {
        write.folder.iter().for_each(|folder| copies::handle_copy(state, &folder.id));
        return Reply::Done;
    }
    if let Err(fault) = check_record(state, command) {
        let is_recovered = super::recovered::record(state, command);
        return if is_copy || is_recovered { Reply::Done } else { Reply::Refused(fault) };
    }
    if let Some(part) = write.log_part() {
        logs::add(state, store, part, *at);
        return Reply::Done;
    }
    if let Some(folder) = write.folder.as_ref().filter(|_| !is_copy) {
        let kept = match &write.part {
            None if write.import.is_some() => Millis::ZERO,
            None => UPLOAD_KEPT,
            Some(part) if is_protected_result(state, part) => RESULT_KEPT,
            Some(_) => Millis::ZERO,
        };
        folders::insert(state, store, folder, *at, kept);
        crate::apply::buckets::tries::handle_record(state, write);
    }
    if let Some(part) = &write.part {
        let parts_before = state.job_files.get(&part.job).map_or(0, JobFiles::needed_parts);
        add_part(state, &storable(state.version, part));
        if may_have_garbage(state, part, parts_before) {
            folders::collect_garbage(state, part.job);
        }
        if part.kind == PartKind::Checkpoint {
            notebooks::handle_save(state, part.job, *at);
        }
        waits::handle_part(state, fx, part.job);
        earlier_outputs::protect(state, part.job, *at);
    }
    Reply::Done
}

/// The part without the fields that a site of that version does not store.
fn storable(version: ClusterVersion, part: &Part) -> Part {
    let is_unchanged = part.is_unchanged && version >= ClusterVersion::REPAIRS;
    let part = Part { is_unchanged, ..part.clone() };
    if version >= ClusterVersion::V35 {
        return part;
    }
    Part { has_restored: false, missing_outputs: None, loss: String::new(), ..part }
}

/// False if the part was added, and has displaced no other. A collection looks up every folder of
/// the job, which a large gang cannot afford for each node.
fn may_have_garbage(state: &State, part: &Part, parts_before: usize) -> bool {
    let added =
        usize::from(!matches!(part.kind, PartKind::End | PartKind::Discarded | PartKind::Outputs));
    state.version < ClusterVersion::COPIES
        || state.job_files.get(&part.job).is_none_or(|it| it.needed_parts() != parts_before + added)
}

fn is_protected_result(state: &State, part: &Part) -> bool {
    let record = state.job_files.get(&part.job);
    let record = record.filter(|it| !it.output_rules().has_default_results);
    part.kind == PartKind::Result && record.is_some_and(|it| it.result_epoch == part.epoch)
}

fn check_record(state: &State, command: &RecordFolder) -> Result<(), Fault> {
    let folder = command.write.folder.as_ref();
    if let Some(import) = command.write.import {
        imports::check_write(state, import, &command.write)?;
    }
    match (command.origin, &command.write.part) {
        (WriteOrigin::Attempt, Some(part)) => check(state, &command.sender, part)?,
        (WriteOrigin::Restore, Some(part)) => return check_restored(state, part),
        (WriteOrigin::Upload | WriteOrigin::Restore, None)
            if folder.is_some_and(|it| it.id.job.is_none() && state.is_own(&it.id.home)) => {}
        (
            WriteOrigin::Upload | WriteOrigin::Attempt | WriteOrigin::Copy | WriteOrigin::Restore,
            _,
        ) => {
            return Err(Fault::new(FaultCode::Conflict, "no job has the folder"));
        }
    }
    let new = folder.filter(|folder| !state.folders.contains(&folder.id));
    let excess = new.and_then(|folder| space::excess(state, folder));
    excess.filter(|_| command.origin != WriteOrigin::Restore).map_or(Ok(()), |it| Err(it.fault()))
}

fn add_part(state: &mut State, part: &Part) {
    let Some(job) = state.agreed.jobs.get(&part.job) else { return };
    let record = state.job_files.get(&part.job).filter(|it| !is_repeated(job, it, part));
    let Some(record) = record else { return };
    let files = job.spec.files().unwrap_or_default();
    let is_kept = is_kept(state, job, record, part);
    let is_carried = is_carried(job, record, part);
    let may_become_final = may_become_final(state, job, record, part);
    let shards = shard_count(job, record, part);
    let version = state.version;
    let checkpoints = record.checkpoints.len();
    let Some(record) = state.agreed.job_files.get_mut(&part.job) else { return };
    if is_carried || is_kept || (part.kind == PartKind::Result && part.epoch == record.result_epoch)
    {
        carried_outputs::note_losses(record, part);
    }
    match part.kind {
        PartKind::Checkpoint => add_checkpoint(record, part, shards),
        PartKind::Discarded => add_discard(record, part, version),
        PartKind::End if record.ended_nodes.contains(&part.node) => {}
        PartKind::End => record.ended_nodes.push(part.node.clone()),
        PartKind::Result if is_kept || is_carried => {
            if is_kept {
                earlier_outputs::add(record, &files, part);
            }
            if may_become_final {
                add_provisional(record, part);
            }
        }
        PartKind::Result if part.epoch != record.result_epoch => add_provisional(record, part),
        PartKind::Result => {
            put(&mut record.results, part);
            record.snapshot.clear();
        }
        PartKind::Snapshot => put(&mut record.snapshot, part),
        PartKind::Log | PartKind::Outputs => {}
    }
    if version >= ClusterVersion::V35 {
        record.fix_checkpoint_numbers();
    }
    // A part that is sent again adds a store to its folder, but its first store is down.
    if record.checkpoints.len() > checkpoints || wanted_copies(state) == 1 {
        copies::trim_checkpoints(state, part.job);
    }
    if is_carried {
        carried_outputs::add(state, part);
    } else if part.kind == PartKind::Result {
        carried_outputs::handle_results(state, part.job);
    }
}

fn add_discard(record: &mut JobFiles, part: &Part, version: ClusterVersion) {
    record.discarded.clone_from(&part.note);
    if version >= ClusterVersion::STORES {
        let Part { epoch, saved_at, .. } = *part;
        record.last_discard =
            Some(DiscardedCheckpoint { epoch, saved_at, reason: part.note.clone() });
    }
}

fn add_provisional(record: &mut JobFiles, part: &Part) {
    if let Some(known) = record.provisional.iter_mut().find(|it| it.epoch == part.epoch) {
        return put(&mut known.parts, part);
    }
    let mut results = ProvisionalResults { epoch: part.epoch, parts: Vec::new() };
    put(&mut results.parts, part);
    record.provisional.push(results);
    if record.provisional.len() > ATTEMPTS_MAX {
        record.provisional.remove(0);
    }
}

fn add_checkpoint(record: &mut JobFiles, part: &Part, shards: u32) {
    if is_covered(record, part) {
        return;
    }
    let known =
        record.partial.iter().position(|it| it.epoch == part.epoch && it.label == part.label);
    let mut checkpoint = match known {
        Some(position) => record.partial.remove(position),
        None => {
            let label = part.label.clone();
            StoredCheckpoint { epoch: part.epoch, label, parts: Vec::new(), number: 0 }
        }
    };
    put(&mut checkpoint.parts, part);
    if !part.label.is_empty() && checkpoint.parts.len() < shards as usize {
        record.partial.push(checkpoint);
        if record.partial.len() > PARTIAL_MAX {
            record.partial.remove(0);
        }
        return;
    }
    record.partial.retain(|older| {
        !older.parts.iter().any(|it| checkpoint.covers(older.epoch, it.rank, it.saved_at))
    });
    record.lost.take_if(|lost| {
        let is_newer = checkpoint.epoch > lost.checkpoint.epoch;
        !lost.is_final && (is_newer || checkpoint.saved_at() >= lost.checkpoint.saved_at)
    });
    record.selected.take_if(|selected| checkpoint.epoch > selected.epoch);
    record.checkpoints.push(checkpoint);
    record.continues = None;
    record.discarded = String::new();
}

/// Adds the part, or replaces that of the same node.
fn put(parts: &mut Vec<StoredPart>, part: &Part) {
    parts.retain(|known| known.node != part.node);
    parts.insert(parts.partition_point(|known| known.rank <= part.rank), StoredPart::of(part));
}

pub(crate) fn request_snapshots(
    state: &mut State,
    fx: &mut Effects,
    command: &RequestSnapshots,
) -> Reply {
    let request = state.revision;
    for id in &command.jobs {
        match state.jobs.get(id).map(|job| &job.phase) {
            Some(JobPhase::Leased(leased)) => {
                for part in state.leases.get(&leased.lease).into_iter().flat_map(|it| &it.parts) {
                    fx.insert(Effect::SyncNode(part.node.clone()));
                }
            }
            Some(JobPhase::Loaned(loan)) => fx.insert(Effect::SyncPeer(loan.peer.clone())),
            Some(JobPhase::Queued(_) | JobPhase::Ended(_)) | None => continue,
        }
        let Some(record) = state.agreed.job_files.get_mut(id) else { continue };
        record.snapshot_request = request;
        record.snapshot.clear();
    }
    Reply::Done
}
