//! The results that a restore has recovered.

use serde_json::Value;
use specs::job::files::size_text;
use specs::unit::Timestamp;
use specs::wire::client::RecoveredResult;

use super::{Item, Listed, to_json};
use crate::display::moment;

document! {
    /// The results of an attempt that the backup did not have.
    pub struct RecoveredResultDocument(result: &RecoveredResult) {
        job: String = result.job.to_string(),
        attempt: u32 = result.epoch.0,
        account: String = result.account.to_string(),
        /// The nodes whose files are stored.
        nodes: Vec<String> = result.parts.iter().flat_map(|it| &it.node).map(ToString::to_string).collect(),
        files: u64 = result.parts.iter().map(|part| part.folder.files).sum(),
        bytes: u64 = result.parts.iter().map(|part| part.folder.bytes).sum(),
        /// They are not evicted before this time, in milliseconds since 1970.
        kept_until_ms: u64 = result.keep_until.0,
    }
}

impl Listed for RecoveredResult {
    const KIND: &'static str = "RecoveredResult";
    const HEADERS: &'static [&'static str] =
        &["JOB", "ATTEMPT", "ACCOUNT", "NODES", "FILES", "SIZE", "KEPT UNTIL"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let document = RecoveredResultDocument::from(self);
        vec![
            Item::of(document.job),
            Item::of(document.attempt),
            Item::of(document.account),
            Item::of(document.nodes.len()),
            Item::of(document.files),
            Item::of(size_text(document.bytes)),
            Item::of(format!("{:.10}", moment(self.keep_until))),
        ]
    }

    fn name(&self) -> String {
        self.job.to_string()
    }

    fn json(&self) -> Value {
        to_json(RecoveredResultDocument::from(self))
    }
}
