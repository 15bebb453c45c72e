//! Follows the imports and exports of this site's stores. See `specs/decisions/inputs.md`.

mod assignment;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use federation_state::command::{Command, UpdateBucketTasks};
use federation_state::rules::buckets::endpoints::resolve_task;
use federation_state::rules::buckets::tries::{is_orphaned, lacks_marker, source_problem};
use federation_state::rules::files::inputs::results_at;
use federation_state::rules::files::space::UPLOAD_KEPT;
use federation_state::state::{BucketTask, State};
use specs::id::StoreId;
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::bucket::{
    BucketFailure, BucketOrder, BucketOutcome, BucketProgress, BucketStatus, BucketTaskId,
    BucketTryId,
};
use specs::wire::store::StoreReport;

pub(crate) use self::assignment::able_stores;
use super::stores::TrackedStores;
use crate::leader::clock::LeaderClock;

/// A try moves to another store after this long. A store without orders stops its exports sooner.
const STORE_SILENCE_MAX: Millis = Millis(30_000);
/// An import without a job is abandoned after this long without a query.
const CLIENT_SILENCE_MAX: Millis = Millis(60_000);
/// Most ended tasks that one poll examines, and most imports that it abandons.
const BATCH_MAX: usize = 200;

#[derive(Debug, Clone, Default)]
pub(crate) struct BucketWatch {
    /// When a client last asked for each open import without a job.
    queried_at: BTreeMap<BucketTaskId, Instant>,
    /// The ended task that was examined last.
    cursor: Option<BucketTaskId>,
}

specs::collections!(BucketWatch: queried_at);

impl BucketWatch {
    pub(super) fn handle_query(&mut self, now: Instant, id: BucketTaskId) {
        self.queried_at.insert(id, now);
    }

    /// Ends the tries that cannot continue, and the tasks that nobody needs.
    pub(crate) fn poll(
        &mut self,
        clock: LeaderClock,
        state: &State,
        stores: &TrackedStores,
    ) -> Option<Command> {
        self.queried_at.retain(|id, _| state.open_bucket_tasks.contains(id));
        let mut update = UpdateBucketTasks { at: clock.at, ..UpdateBucketTasks::default() };
        for (id, task) in state.open_bucket_tasks.iter() {
            let is_deserted = task.is_push()
                && clock.now.since(*self.queried_at.entry(*id).or_insert(clock.now))
                    >= CLIENT_SILENCE_MAX;
            if is_deserted || is_orphaned(state, *id, task) {
                update.abandoned.push(*id);
            } else {
                update.ended.extend(interruption(clock, state, stores, *id, task));
            }
        }
        update.abandoned.truncate(BATCH_MAX);
        let first = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        for (id, task) in state.ended_bucket_tasks.range((first, Bound::Unbounded)).take(BATCH_MAX)
        {
            self.cursor = Some(*id);
            update.expired.extend(is_expired(state, task, clock.at).then_some(*id));
        }
        command_of(update)
    }
}

/// Ends the tries whose outcome the store reports, and assigns further tasks to it.
pub(super) fn handle_report(
    at: Timestamp,
    state: &State,
    stores: &TrackedStores,
    name: &StoreId,
    report: &StoreReport,
) -> Option<Command> {
    let ended = report.buckets.iter().filter(|status| {
        let running = state.task_of_try(status.id).and_then(BucketTask::running_try);
        status.outcome.is_some() && running.is_some_and(|it| it.store == *name)
    });
    let ended = Vec::from_iter(ended.cloned());
    let started = assignment::assign(at, state, stores, name, &ended);
    command_of(UpdateBucketTasks { ended, started, at, ..UpdateBucketTasks::default() })
}

/// The tries of a store, with sealed keys.
pub(super) fn orders(state: &State, name: &StoreId) -> Vec<BucketOrder> {
    let orders = state.open_bucket_tasks.iter().filter_map(|(id, task)| {
        let running = task.running_try().filter(|it| it.store == *name)?;
        let access = resolve_task(state, task).ok()?;
        export_problem(state, *id, task).is_none().then(|| BucketOrder {
            id: BucketTryId { task: *id, started_in: running.started_in },
            account: task.account.clone(),
            server: access.endpoint.server.clone(),
            keys: access.keys.map(|keys| keys.sealed),
            bucket: task.url.bucket.clone(),
            key: task.url.key.clone(),
            export: id.job.map(|job| results_at(state, job, &task.path)),
            is_incomplete: lacks_marker(state, *id, task),
        })
    });
    orders.collect()
}

/// An order lists only stored parts, so it must not outlive one of them.
fn export_problem(state: &State, id: BucketTaskId, task: &BucketTask) -> Option<String> {
    id.job.and_then(|_| source_problem(state, id, task))
}

/// The failure of a running try that its store will not report. The next start decides whether the
/// failure is permanent.
fn interruption(
    clock: LeaderClock,
    state: &State,
    stores: &TrackedStores,
    id: BucketTaskId,
    task: &BucketTask,
) -> Option<BucketStatus> {
    let running = task.running_try()?;
    let name = &running.store;
    let tracked = stores.get(name);
    let message =
        if clock.now.since(tracked.map_or(clock.reign, |it| it.heard_at)) >= STORE_SILENCE_MAX {
            format!("the store {name} is down")
        } else if tracked.is_some_and(|it| !it.serves_buckets) {
            format!("the store {name} is of an earlier release")
        } else if let Err(fault) = resolve_task(state, task) {
            fault.message
        } else {
            export_problem(state, id, task)?
        };
    Some(BucketStatus {
        id: BucketTryId { task: id, started_in: running.started_in },
        progress: BucketProgress::default(),
        outcome: Some(BucketOutcome::Failed(BucketFailure { message, is_permanent: false })),
    })
}

/// The task of a job lives as long as the record of the job's files.
fn is_expired(state: &State, task: &BucketTask, at: Timestamp) -> bool {
    if task.is_push() {
        return at >= task.ended_at.after(UPLOAD_KEPT);
    }
    !task.jobs.as_slice().iter().rev().any(|job| state.job_files.contains(job))
}

fn command_of(update: UpdateBucketTasks) -> Option<Command> {
    let empty = UpdateBucketTasks { at: update.at, ..UpdateBucketTasks::default() };
    (update != empty).then_some(Command::UpdateBucketTasks(update))
}
