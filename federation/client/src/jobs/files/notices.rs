//! Tells a user who waits for jobs about discarded checkpoints, slow imports and exports, and stores
//! that are down.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use specs::id::{JobId, StoreId};
use specs::unit::{Instant, Millis};
use specs::wire::client::{JobFilesQuery, JobFilesView, JobView};
use specs::wire::method::rpc;
use specs::wire::parts::StoreAddress;

use super::has_files;
use crate::documents::job;
use crate::{Client, Observer};

const POLL_INTERVAL: Millis = Millis(2_000);
/// A store that is starting, or that has a new leader, is down for less than this.
const DOWN_SPAN_MIN: Millis = Millis(1_500);
/// An import or an export is first reported after this time, and then at intervals.
const BUCKET_QUIET_SPAN: Millis = Millis(1_500);
const BUCKET_INTERVAL: Millis = Millis(10_000);
/// Most warnings about files in one command. An array may have thousands.
const WARNINGS_MAX: usize = 20;

pub(crate) struct FileNotices {
    observer: Arc<dyn Observer>,
    warnings: BTreeSet<String>,
    /// Why the newest checkpoint was not at home at the last poll.
    last_obstacle: String,
    down: BTreeMap<StoreId, DownStore>,
    last_bucket_status: String,
    bucket_status_due: Option<Instant>,
}

struct DownStore {
    since: Instant,
    is_reported: bool,
}

impl FileNotices {
    pub(crate) fn new(client: &Client) -> Self {
        Self {
            observer: client.observer.clone(),
            warnings: BTreeSet::new(),
            last_obstacle: String::new(),
            down: BTreeMap::new(),
            last_bucket_status: String::new(),
            bucket_status_due: None,
        }
    }

    /// Reports on the job's files while `work` runs.
    pub(crate) async fn during<T>(
        &mut self,
        mut client: Client,
        job: &JobView,
        work: impl Future<Output = T>,
    ) -> T {
        if !has_files(job) {
            return work.await;
        }
        let mut work = Box::pin(work);
        let name = job::name(job);
        loop {
            tokio::select! {
                outcome = &mut work => return outcome,
                () = Box::pin(self.poll(&mut client, job.id, &name)) => {}
            }
        }
    }

    /// The wait itself reports a site that does not answer.
    async fn poll(&mut self, client: &mut Client, job: JobId, name: &str) {
        client.env().sleep(POLL_INTERVAL).await;
        let query = JobFilesQuery { text: job.to_string(), first_index: 0, wait: Millis::ZERO };
        let answer = client.poll(rpc::FilesList, &query, Millis::ZERO).await;
        if let Some(view) = answer.iter().flat_map(|views| &views.jobs).next() {
            self.report_discard(view, name);
            // An obstacle that lasts, such as a full quota, leaves the job with an old checkpoint.
            if self.last_obstacle == view.checkpoint_note {
                self.report_checkpoints(view, name);
            }
            self.last_obstacle.clone_from(&view.checkpoint_note);
            self.report_down_stores(client.env().clock.now(), &view.down_stores);
            self.report_buckets(client.env().clock.now(), view);
        }
    }

    /// Reports on the first import or export that has not ended.
    pub(super) fn report_buckets(&mut self, now: Instant, view: &JobFilesView) {
        let Some(task) = view.buckets.iter().find(|task| task.state.is_open()) else { return };
        let due = self.bucket_status_due.get_or_insert(now.after(BUCKET_QUIET_SPAN));
        let status = task.to_string();
        if now >= *due && status != self.last_bucket_status {
            *due = now.after(BUCKET_INTERVAL);
            self.observer.note(&status);
            self.last_bucket_status = status;
        }
    }

    /// Prints each reason once.
    fn report_discard(&mut self, view: &JobFilesView, name: &str) {
        if let Some(discard) = &view.last_discard {
            self.warn(format!("a checkpoint of {name} was discarded: {}", discard.reason));
        }
        if let Some(last) = view.checkpoints.last().filter(|it| !it.note.is_empty()) {
            self.warn(format!("a checkpoint of {name} is incomplete: {}", last.note));
        }
    }

    /// Also reports why the last checkpoint is not at home.
    pub(super) fn report_checkpoints(&mut self, view: &JobFilesView, name: &str) {
        self.report_discard(view, name);
        let reason = &view.checkpoint_note;
        if !reason.is_empty() && view.last_discard.as_ref().is_none_or(|it| it.reason != *reason) {
            self.warn(format!("the last checkpoint of {name} is not stored: {reason}"));
        }
    }

    fn warn(&mut self, text: String) {
        self.warn_once(format!("warning: {text}"));
    }

    pub(super) fn warn_once(&mut self, text: String) {
        if self.warnings.len() >= WARNINGS_MAX || self.warnings.contains(&text) {
            return;
        }
        self.observer.note(&text);
        self.warnings.insert(text);
        if self.warnings.len() == WARNINGS_MAX {
            self.observer
                .note("further warnings about files are left out; see `federation job show`");
        }
    }

    /// Returns for how long one of the stores has been down.
    pub(super) fn report_down_stores(&mut self, now: Instant, stores: &[StoreAddress]) -> Millis {
        self.down.retain(|name, _| stores.iter().any(|store| store.name == *name));
        let mut longest = Millis::ZERO;
        for store in stores {
            let new = DownStore { since: now, is_reported: false };
            let down = self.down.entry(store.name.clone()).or_insert(new);
            longest = longest.max(now.since(down.since));
            if now.since(down.since) >= DOWN_SPAN_MIN && !down.is_reported {
                self.observer
                    .note(&format!("waiting for {store}: it is down; see `federation store ls`"));
                down.is_reported = true;
            }
        }
        longest
    }
}
