//! Records the results of attempts that a restored site does not know.

use specs::unit::{Millis, Timestamp};
use specs::wire::parts::Part;

use super::folders;
use crate::command::{RecordFolder, WriteOrigin};
use crate::rules::files::recovered::{is_recoverable, is_unverified, was_in_transit};
use crate::rules::files::space::RESULT_KEPT;
use crate::state::State;
use crate::state::restore::ResultSender;

/// For this long after a restore, nodes and hosts may deliver such results.
const DELIVERY_SPAN: Millis = Millis(7 * 86_400_000);
/// Most nodes and attempts that are recorded for one folder.
const SENDERS_MAX: usize = 4_096;

/// Handles a write that no job takes. Returns true if its folder is kept.
pub(super) fn record(state: &mut State, command: &RecordFolder) -> bool {
    let RecordFolder { store, origin, write, at, .. } = command;
    end_deliveries(state, *at);
    let Some(part) = &write.part else { return false };
    let is_kept = match origin {
        WriteOrigin::Restore => is_recoverable(state, part) && !is_known_result(state, part),
        WriteOrigin::Attempt => was_in_transit(state, &command.sender, part),
        WriteOrigin::Upload | WriteOrigin::Copy => false,
    };
    let Some(folder) = part.folder.as_ref().filter(|_| is_kept) else { return false };
    let known = state.agreed.recovered.take(&folder.id);
    let is_unprotected = *origin == WriteOrigin::Attempt && is_unverified(state, part);
    let kept = if known.is_some() || is_unprotected { Millis::ZERO } else { RESULT_KEPT };
    folders::insert(state, store, folder, *at, kept);
    let mut recovered = known.unwrap_or_default();
    let sender = ResultSender { epoch: part.epoch, node: part.node.clone() };
    if recovered.senders.len() < SENDERS_MAX && !recovered.senders.contains(&sender) {
        recovered.senders.push(sender);
    }
    state.agreed.recovered.insert(folder.id.clone(), recovered);
    true
}

fn end_deliveries(state: &mut State, at: Timestamp) {
    if let Some(restore) = &mut state.agreed.last_restore {
        restore.accepts_results &= at.since(restore.at) < DELIVERY_SPAN;
    }
}

/// True if the backup has the part's folder among the outputs of its job.
fn is_known_result(state: &State, part: &Part) -> bool {
    let Some(record) = state.job_files.get(&part.job) else { return false };
    let mut results = record.results.iter().chain(record.earlier_parts());
    part.folder.as_ref().is_some_and(|folder| {
        state.folders.contains(&folder.id) && results.any(|it| it.digest == Some(folder.id.digest))
    })
}
