//! What the hollow nodes of one process share.

use std::path::PathBuf;

use fabric_quic::env::Env;
use fabric_quic::token::Token;
use specs::node_names::NodeNames;
use specs::unit::Millis;
use tokio::sync::Semaphore;

use super::attempt_log::AttemptLog;
use super::status::FleetCounters;
use crate::metrics::Metrics;

/// How hollow agents are started.
#[derive(Debug, Clone)]
pub struct HollowOptions {
    pub nodes: NodeNames,
    pub gpus: u16,
    pub token: Token,
    pub burn_in_span: Millis,
    /// The Unix socket on which [`send_action`](super::send_action) is served.
    pub control: Option<PathBuf>,
    /// The file to which the starts and ends of attempts are appended.
    pub attempt_log: Option<PathBuf>,
}

pub(super) struct Fleet {
    pub(super) env: Env,
    pub(super) options: HollowOptions,
    /// Reporters count in them. They are not served.
    pub(super) metrics: Metrics,
    pub(super) enrolments: Semaphore,
    pub(super) turns: Semaphore,
    pub(super) counters: FleetCounters,
    pub(super) attempt_log: AttemptLog,
}

impl Fleet {
    /// Admits a few new reports or enrolments for each pass of the run queue. Real machines have a
    /// processor each, so their timeouts never expire because of each other's work. A slow
    /// controller does not slow this down.
    pub(super) async fn wait_for_turn(&self) {
        let _turn = self.turns.acquire().await;
        tokio::task::yield_now().await;
    }
}
