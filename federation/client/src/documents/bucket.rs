//! S3 endpoints, and the imports and exports of jobs.

use std::collections::BTreeMap;

use serde_json::Value;
use specs::job::files::shown;
use specs::unit::Timestamp;
use specs::wire::client::{
    BucketEndpoint, BucketKeyNames, BucketTaskState, BucketTaskView, JobFilesView,
};

use super::{Item, Listed, to_json};
use crate::display::moment_ms;

/// Most elements of an array that are named for one state.
const INDEXES_MAX: usize = 20;

document! {
    /// An S3 server that the site's stores may use.
    pub struct EndpointDocument(endpoint: &BucketEndpoint) {
        name: String = endpoint.name.to_string(),
        url: String = endpoint.server.url.clone(),
        region: String = endpoint.server.region.clone(),
        country: String = endpoint.country.to_string(),
        /// Names, and prefixes with a final `*`. A user who does not see all accounts gets only `*`.
        buckets: Vec<String> = endpoint.buckets.clone(),
        /// The secrets with the key id, the key and the session token; empty for unsigned requests.
        secrets: Vec<String> = secrets(endpoint),
        has_ca: bool = !endpoint.server.ca.is_empty(),
        virtual_hosted: bool = endpoint.server.is_virtual_hosted,
    }
}

document! {
    /// An import from a bucket, or an export to one.
    pub struct BucketTransferDocument(task: &BucketTaskView) {
        url: String = task.url.clone(),
        /// The path in the work folder.
        path: String = shown(&task.path).to_owned(),
        /// `waiting`, `running`, `done`, `failed` or `skipped`.
        state: &'static str = task.state.as_str(),
        done_bytes: u64 = task.progress.done_bytes,
        /// Zero until it is known, like `total_files`.
        total_bytes: u64 = task.progress.total_bytes,
        done_files: u64 = task.progress.done_files,
        total_files: u64 = task.progress.total_files,
        /// The number of tries that have failed.
        failures: u32 = task.failures,
        /// What it waits for, or why its last try has failed.
        note: String = task.note.clone(),
        /// The time of its next try after a failure, in milliseconds since 1970.
        retry_ms: Option<u64> = task.retry_at.and_then(moment_ms),
    }
}

impl Listed for BucketEndpoint {
    const KIND: &'static str = "Endpoint";
    const HEADERS: &'static [&'static str] = &["ENDPOINT", "URL", "COUNTRY", "BUCKETS", "SECRETS"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(&self.name),
            Item::of(&self.server.url),
            Item::of(self.country),
            Item::maybe(Some(self.buckets.join(", ")).filter(|names| !names.is_empty())),
            Item::of(if self.keys.is_some() {
                secrets(self).join(", ")
            } else {
                "unsigned".into()
            }),
        ]
    }

    fn name(&self) -> String {
        self.name.to_string()
    }

    fn json(&self) -> Value {
        to_json(EndpointDocument::from(self))
    }
}

/// The imports of an array, and the number of its exports in each state.
pub fn array_rows<'a>(
    views: impl Iterator<Item = &'a JobFilesView> + Clone,
) -> Vec<(&'static str, String)> {
    let mut rows =
        Vec::from_iter(views.clone().take(1).flat_map(JobFilesView::imports).map(task_row));
    let mut by_state: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for view in views {
        for export in view.exports() {
            by_state.entry(export.state.as_str()).or_default().push(view.array_index.to_string());
        }
    }
    let mut texts = Vec::new();
    for (state, mut indexes) in by_state {
        let mut text = format!("{} {state}", indexes.len());
        indexes.dedup();
        if state != BucketTaskState::Done.as_str() && indexes.len() <= INDEXES_MAX {
            text += &format!(" [{}]", indexes.join(","));
        }
        texts.push(text);
    }
    rows.extend((!texts.is_empty()).then(|| ("Exports", texts.join("; "))));
    rows
}

pub(super) fn task_row(task: &BucketTaskView) -> (&'static str, String) {
    let label = if task.is_export() { "Export" } else { "Import" };
    (label, format!("{} {}", task.url, task.status()))
}

fn secrets(endpoint: &BucketEndpoint) -> Vec<String> {
    endpoint.keys.iter().flat_map(BucketKeyNames::all).map(ToString::to_string).collect()
}
