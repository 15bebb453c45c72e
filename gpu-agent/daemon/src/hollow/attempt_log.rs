//! A file with one line of JSON for the start and for the end of each attempt of hollow nodes. It
//! replaces the evidence that real jobs leave, so that a test can check what ran where and when.

use std::fs::File;
use std::io::Write;
use std::path::Path;

use gpu_agent_core::KnownAttempt;
use gpu_agent_machine::error;
use serde_json::{Value, json};
use specs::fault::Fault;
use specs::id::{LeaseId, NodeId};
use specs::unit::Instant;
use specs::wire::agent::{Ending, Launch};

/// Records nothing without a file.
pub(super) struct AttemptLog(Option<File>);

impl AttemptLog {
    pub(super) fn open(path: Option<&Path>) -> Result<Self, Fault> {
        let Some(path) = path else { return Ok(Self(None)) };
        let file = File::options().create(true).append(true).open(path).map_err(|why| {
            error::invalid_argument(format!("cannot open {}: {why}", path.display()))
                .with_hint("name a file in an existing directory with --attempt-log")
        })?;
        Ok(Self(Some(file)))
    }

    pub(super) fn record_start(
        &self,
        now: Instant,
        node: &NodeId,
        lease: LeaseId,
        attempt: &KnownAttempt,
        launch: &Launch,
    ) {
        self.append(|| {
            json!({
                "event": "start",
                "at_ms": now.0,
                "node": node.as_str(),
                "lease": lease.to_string(),
                "job": attempt.job.to_string(),
                "epoch": attempt.epoch.0,
                "gpus": launch.gpus.iter().map(|gpu| gpu.0).collect::<Vec<_>>(),
            })
        });
    }

    pub(super) fn record_end(&self, now: Instant, node: &NodeId, lease: LeaseId, ending: Ending) {
        self.append(|| {
            json!({
                "event": "end",
                "at_ms": now.0,
                "node": node.as_str(),
                "lease": lease.to_string(),
                "ending": ending.as_str(),
            })
        });
    }

    /// Each line is one write, so the lines of several threads do not mix.
    fn append(&self, event: impl FnOnce() -> Value) {
        let Some(mut file) = self.0.as_ref() else { return };
        if let Err(error) = file.write_all(format!("{}\n", event()).as_bytes()) {
            tracing::error!(%error, "cannot write the attempt log; it will lack this event");
        }
    }
}
