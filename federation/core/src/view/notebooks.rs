//! The view of notebooks and of their saved folders.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::rules::access::Principal;
use federation_state::rules::files::notebooks::{self, NotebookJob};
use federation_state::state::charge::account_of;
use federation_state::state::{FileWaitKind, State};
use specs::job::notebook::NOTEBOOK_FOLDER;
use specs::unit::Instant;
use specs::wire::notebook::{NotebookSave, NotebookView, NotebookViews};

use super::client::job_state;
use crate::leader::Leader;

#[must_use]
pub fn notebook_views(
    state: &State,
    leader: &Leader,
    now: Instant,
    principal: &Principal,
) -> NotebookViews {
    let mut views = Vec::new();
    for (key, jobs) in notebooks::all(state) {
        let Some(last) = jobs.last().filter(|_| notebooks::may_open(principal, key)) else {
            continue;
        };
        let job = state.jobs.get(&last.id).filter(|job| !job.has_ended());
        let mut waits = jobs.iter().filter_map(|job| state.file_waits.get(&job.id));
        views.push(NotebookView {
            name: key.name.clone(),
            account: key.account.clone(),
            user: key.user.clone(),
            is_own: notebooks::is_owner(principal, key),
            job: last.id,
            state: job.map(|job| job_state(state, job)),
            is_active: last.is_active(state),
            is_saving: waits.any(|wait| wait.kind == FileWaitKind::Checkpoint)
                || jobs.iter().any(|job| job.id != last.id && !job.has_ended(state)),
            saved: notebooks::holder(&jobs).and_then(|job| save_of(state, job)),
            warning: warnings(state, leader, now, &jobs).join("; "),
        });
    }
    let account = principal.account_for(state, None).ok();
    NotebookViews {
        notebooks: views,
        settings: state.notebook_settings.as_deref().cloned().unwrap_or_default(),
        default_account: account
            .map(|it| it.unwrap_or_else(|| account_of(principal.user.as_str()))),
    }
}

fn save_of(state: &State, job: NotebookJob<'_>) -> Option<NotebookSave> {
    let folder = job.last_save(state)?;
    let at = job.record.checkpoints.last()?.saved_at();
    Some(NotebookSave { job: job.id, at, bytes: folder.bytes, files: folder.files })
}

fn warnings(state: &State, leader: &Leader, now: Instant, jobs: &[NotebookJob<'_>]) -> Vec<String> {
    let mut texts = Vec::new();
    let holder = notebooks::holder(jobs).map_or(0, |job| job.start.number);
    for NotebookJob { id, record, start } in jobs {
        if start.is_late && !record.checkpoints.is_empty() {
            texts.push(format!(
                "a save arrived after the next start; copy it with \
                 `federation job cp {id}:{NOTEBOOK_FOLDER} DIR`"
            ));
        }
        if start.number < holder {
            continue;
        }
        let job = state.jobs.get(id).filter(|_| record.ended_nodes.is_empty());
        let pending = job.and_then(|job| leader.files().in_transit.of_attempt(now, *id, job.epoch));
        if let Some(pending) = pending.filter(|it| !it.obstacle.is_empty()) {
            texts.push(format!("the latest changes are not stored yet: {}", pending.obstacle));
        }
        if !record.discarded.is_empty() {
            texts.push(format!("the latest save failed: {}", record.discarded));
        }
        if let Some(lost) = &record.lost {
            texts.push(format!("a save was lost: {}", lost.checkpoint.reason));
        }
        let part = record.checkpoints.last().and_then(|checkpoint| checkpoint.parts.first());
        texts.extend(part.map(|part| part.note.clone()).filter(|note| !note.is_empty()));
    }
    texts
}
