//! The attempts of a hollow node. The first task of each writes the output of its command, which is
//! uploaded when it ends.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::backoff::Backoff;
use fabric_quic::env::{BoxFuture, Env};
use fabric_quic::service::{Request, Service};
use gpu_agent_core::KnownAttempt;
use gpu_agent_machine::error;
use parking_lot::Mutex;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{GpuIndex, LeaseId, NodeId};
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Cause, Ending, Launch, LogChunk, LogStream, NodeLogs, Outcome, Wakeup};
use specs::wire::method::Method;
use specs::wire::output::{NodeOutput, OutputPiece, OutputTail};
use tokio::sync::Notify;

use super::command::HollowCommand;
use crate::link::Link;

/// The number of ended attempts whose output a node can still serve.
const OUTPUTS_KEPT: usize = 16;
const UPLOAD_RETRY: Backoff = Backoff { base: Millis(500), cap: Millis(60_000) };
const UPLOAD_TRIES: u32 = 10;

struct HollowAttempt {
    gpus: Vec<GpuIndex>,
    started_at: Instant,
    /// None on a node that has no tasks of its own.
    duration: Option<Millis>,
    exit_code: i32,
    /// Zero for none.
    time_limit: Millis,
}

impl HollowAttempt {
    fn exceeds_limit(&self) -> bool {
        self.time_limit > Millis::ZERO && self.duration.is_none_or(|it| it > self.time_limit)
    }

    fn ends_at(&self) -> Option<Instant> {
        let span = if self.exceeds_limit() { self.time_limit } else { self.duration? };
        Some(self.started_at.after(span))
    }
}

pub(super) struct HollowAttempts {
    env: Env,
    running: BTreeMap<LeaseId, HollowAttempt>,
    service: Arc<HollowService>,
    link: Link,
}

impl HollowAttempts {
    pub(super) fn new(env: &Env, service: Arc<HollowService>, link: Link) -> Self {
        Self { env: env.clone(), running: BTreeMap::new(), service, link }
    }

    pub(super) fn start(
        &mut self,
        now: Instant,
        lease: LeaseId,
        known: KnownAttempt,
        launch: &Launch,
    ) {
        let HollowCommand { duration, exit_code, output } =
            HollowCommand::parse(&launch.spec.command);
        let attempt = HollowAttempt {
            gpus: launch.gpus.clone(),
            started_at: now,
            duration: launch.has_tasks().then_some(duration),
            exit_code,
            time_limit: launch.spec.time_limit,
        };
        self.running.insert(lease, attempt);
        let text = if launch.has_tasks() { output } else { String::new() };
        self.service.outputs.lock().insert(lease, HollowOutput { known, text, has_ended: false });
    }

    pub(super) fn set_time_limit(&mut self, lease: LeaseId, time_limit: Millis) {
        if let Some(attempt) = self.running.get_mut(&lease) {
            attempt.time_limit = time_limit;
        }
    }

    pub(super) fn next_end(&self) -> Option<Instant> {
        self.running.values().filter_map(HollowAttempt::ends_at).min()
    }

    /// An attempt whose time is over, with its outcome. The caller removes it.
    pub(super) fn poll_end(&self, now: Instant) -> Option<(LeaseId, Outcome)> {
        let mut running = self.running.iter();
        let (lease, attempt) = running.find(|(_, it)| it.ends_at().is_some_and(|at| at <= now))?;
        if attempt.exceeds_limit() {
            let outcome = Outcome::of(Ending::Stopped, "it reached its time limit");
            return Some((*lease, outcome.by(Cause::TimeLimit)));
        }
        Some((*lease, Outcome::exited(attempt.exit_code, 0)))
    }

    /// Ends an attempt, and uploads its output. False if it was not running.
    pub(super) fn remove(&mut self, lease: LeaseId) -> bool {
        if let Some(output) = self.service.end_output(lease) {
            self.env.spawn(upload(self.env.clone(), self.link.clone(), output.encode().into()));
        }
        self.running.remove(&lease).is_some()
    }

    pub(super) fn busy_gpus(&self) -> BTreeSet<GpuIndex> {
        self.running.values().flat_map(|attempt| attempt.gpus.iter().copied()).collect()
    }
}

async fn upload(env: Env, link: Link, body: Bytes) {
    for tries in 0..UPLOAD_TRIES {
        if let Some(connection) = link.nth(tries)
            && connection.call(Method::NodeOutput, body.clone(), None).await.is_ok()
        {
            return;
        }
        env.sleep(UPLOAD_RETRY.delay(tries, env.random_u64())).await;
    }
}

struct HollowOutput {
    known: KnownAttempt,
    text: String,
    has_ended: bool,
}

/// Answers the requests of controllers.
pub(super) struct HollowService {
    env: Env,
    node: NodeId,
    pub(super) wake: Arc<Notify>,
    outputs: Mutex<BTreeMap<LeaseId, HollowOutput>>,
    output_ended: Notify,
}

impl HollowService {
    pub(super) fn new(env: &Env, node: NodeId) -> Self {
        Self {
            env: env.clone(),
            node,
            wake: Arc::default(),
            outputs: Mutex::default(),
            output_ended: Notify::new(),
        }
    }

    /// Marks the output as complete. Returns its upload unless it is empty.
    fn end_output(&self, lease: LeaseId) -> Option<NodeOutput> {
        let mut outputs = self.outputs.lock();
        let ended: Vec<LeaseId> =
            outputs.iter().filter(|(_, it)| it.has_ended).map(|(lease, _)| *lease).collect();
        for old in ended.iter().rev().skip(OUTPUTS_KEPT) {
            outputs.remove(old);
        }
        let output = outputs.get_mut(&lease).filter(|output| !output.has_ended)?;
        output.has_ended = true;
        self.output_ended.notify_waiters();
        let data = Blob(Some(&output.text).filter(|text| !text.is_empty())?.clone().into_bytes());
        let pieces = vec![
            OutputPiece { task: 0, stream: LogStream::Stdout, offset: 0, data },
            OutputPiece { task: 0, stream: LogStream::Stderr, offset: 0, data: Blob::default() },
        ];
        let KnownAttempt { home, job, epoch } = output.known.clone();
        let tail = OutputTail { pieces, ..OutputTail::empty(job, epoch, self.node.clone()) };
        Some(NodeOutput { home, tail })
    }

    fn read_chunk(&self, query: &NodeLogs) -> Result<LogChunk, Fault> {
        let wanted = KnownAttempt { home: query.home.clone(), job: query.job, epoch: query.epoch };
        let outputs = self.outputs.lock();
        let output = outputs.values().find(|output| output.known == wanted).ok_or_else(|| {
            Fault::new(FaultCode::NotFound, format!("{} has no output of {}", self.node, query.job))
        })?;
        let has_text = query.task == 0 && query.stream == LogStream::Stdout;
        let text = if has_text { output.text.as_bytes() } else { &[] };
        let offset = usize::try_from(query.offset).unwrap_or(usize::MAX).min(text.len());
        let data = Blob(text[offset..].to_vec());
        Ok(LogChunk { offset: offset as u64, data, end: output.has_ended })
    }

    async fn read_logs(&self, query: &NodeLogs) -> Result<LogChunk, Fault> {
        let ended = self.output_ended.notified();
        let chunk = self.read_chunk(query)?;
        if chunk.end || !chunk.data.0.is_empty() {
            return Ok(chunk);
        }
        let _ = self.env.timeout(query.wait, ended).await;
        self.read_chunk(query)
    }
}

impl Service for HollowService {
    fn call(&self, request: Request) -> BoxFuture<'_, Result<Bytes, Fault>> {
        Box::pin(async move {
            if request.method == Method::NodeNudge {
                self.wake.notify_one();
                return Ok(Wakeup {}.encode().into());
            }
            // The access table admits only one other method.
            let query = NodeLogs::decode(&request.body)
                .map_err(|why| error::invalid_argument(why.to_string()))?;
            Ok(self.read_logs(&query).await?.encode().into())
        })
    }
}
