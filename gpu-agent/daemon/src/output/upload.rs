//! Uploads the output of tasks to the job's home while they run, so that it outlives this node. See
//! `specs/decisions/files.md`.
//!
//! The upload of an ended attempt is retried for at most a day, also by the agent's next process. It
//! does not delay the report of the attempt's end. An agent that leaves waits for pending uploads.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use fabric_files::directory::run_pooled;
use fabric_files::protocol::{call, is_refusal};
use fabric_quic::backoff::Backoff;
use fabric_quic::endpoint::Endpoint;
use fabric_quic::env::Env;
use fabric_quic::pool::Pool;
use gpu_agent_attempts::files::{AttemptRecord, Attempts};
use gpu_agent_attempts::protocol::Assignment;
use gpu_agent_machine::data_dir::config::Config;
use gpu_agent_machine::error;
use specs::fault::{Fault, FaultCode};
use specs::id::{LeaseId, NodeId, SiteId};
use specs::unit::{Instant, Millis};
use specs::wire::method::{Rpc, rpc};
use specs::wire::output::{LogStatus, LogStatusQuery};
use tokio::sync::{Notify, Semaphore, oneshot, watch};

use super::follower::Follower;
use super::segments::SegmentSender;
use super::streams::Streams;
use super::tails::TailSender;
use crate::link::Link;

/// How often the output of running tasks is sent.
const INTERVAL: Millis = Millis(5_000);
/// If segments take longer, the tails are sent beside them.
const SEGMENT_PATIENCE: Millis = Millis(2_000);
/// The output of running tasks is in a store after this time, however short it is.
const FLUSH_INTERVAL: Millis = Millis(6 * 3_600_000);
/// The pause after a refusal by the stores, and between questions about second copies.
const STORE_PAUSE: Millis = Millis(30_000);
/// A shorter log of an ended attempt is only kept as tails, which needs no entry in the home's log.
const STORED_BYTES_MIN: u64 = 64 << 10;
/// After this many failures of the tails, the stores get all output.
const TAIL_FAILURES_MAX: u32 = 2;
/// For this many retries, an attempt counts as unsent while its segments lack a copy.
const COPY_TRIES: u32 = 5;
/// The same while no store answers: some minutes.
const STORE_TRIES: u32 = 12;
/// A leaving agent gives up after this long without progress.
const STALL_SPAN: Millis = Millis(10_000);
/// Most segments in memory, and most ended attempts whose tails are.
const UPLOADS_IN_FLIGHT: usize = 4;
const RETRY: Backoff = Backoff { base: Millis(250), cap: Millis(60_000) };

/// Runs one upload for each attempt.
pub(crate) struct Uploader {
    context: Arc<UploadContext>,
    running: BTreeMap<LeaseId, RunningUpload>,
}

specs::collections!(Uploader: running);

struct RunningUpload {
    home: SiteId,
    /// Dropping it cancels the upload.
    end: oneshot::Sender<()>,
}

/// What all uploads share.
pub(super) struct UploadContext {
    env: Env,
    attempts: Attempts,
    link: Link,
    pub(super) site: SiteId,
    pub(super) node: NodeId,
    /// Logs do not share connections with checkpoints and results.
    pub(super) pool: Pool,
    pub(super) segment_permits: Semaphore,
    pub(super) end_permits: Semaphore,
    /// Selects the controller.
    failed_calls: AtomicU32,
    /// The ended attempts whose homes still lack output that they would take.
    unsent: watch::Sender<BTreeMap<LeaseId, SiteId>>,
}

impl Uploader {
    /// Continues the uploads of earlier processes. Blocks on the disk.
    pub(crate) fn start(
        endpoint: &Endpoint,
        config: &Config,
        attempts: &Attempts,
        adopted: &BTreeSet<LeaseId>,
        link: &Link,
    ) -> Self {
        let context = UploadContext {
            env: endpoint.env().clone(),
            attempts: attempts.clone(),
            link: link.clone(),
            site: config.site.clone(),
            node: config.node.clone(),
            pool: Pool::new(endpoint.clone()),
            segment_permits: Semaphore::new(UPLOADS_IN_FLIGHT),
            end_permits: Semaphore::new(UPLOADS_IN_FLIGHT),
            failed_calls: AtomicU32::new(0),
            unsent: watch::Sender::default(),
        };
        let now = context.env.clock.wall();
        let mut uploader = Self { context: Arc::new(context), running: BTreeMap::new() };
        for AttemptRecord { lease, home, .. } in attempts.records().unwrap_or_default() {
            if adopted.contains(&lease) {
                uploader.spawn(lease, home, None);
            } else if attempts.needs_upload(lease, now) {
                uploader.spawn(lease, home, None);
                uploader.handle_end(lease);
            }
        }
        uploader
    }

    pub(crate) fn handle_start(&mut self, assignment: &Assignment) {
        self.spawn(assignment.lease, assignment.home.clone(), Some(assignment));
    }

    /// The attempt of an earlier process has no `assignment`.
    fn spawn(&mut self, lease: LeaseId, home: SiteId, assignment: Option<&Assignment>) {
        let spec = assignment.map(|assignment| &assignment.launch.spec);
        let may_be_restricted =
            spec.is_none_or(|it| !it.placement.residency.is_empty() || !it.data.is_empty());
        let (end, ended) = oneshot::channel();
        let context = self.context.clone();
        let needs_consent = may_be_restricted && home != context.site;
        let is_temporary = assignment.is_some_and(|it| it.allocation.is_some());
        let has_output = Arc::new(Notify::new());
        let follower = assignment.and_then(|it| {
            Follower::start(&context.env, &context.attempts, it, has_output.clone())
        });
        self.context.env.spawn(async move {
            Box::pin(run(&context, lease, needs_consent, is_temporary, &has_output, ended)).await;
            if let Some(follower) = follower {
                follower.finish(&context.env).await;
            }
            context.settle(lease);
        });
        self.running.insert(lease, RunningUpload { home, end });
    }

    /// Call this when the attempt's output is complete.
    pub(crate) fn handle_end(&mut self, lease: LeaseId) {
        let Some(RunningUpload { home, end }) = self.running.remove(&lease) else { return };
        self.context.unsent.send_modify(|unsent| drop(unsent.insert(lease, home)));
        if end.send(()).is_err() {
            self.context.settle(lease);
        }
    }

    /// For an attempt that has ended without output.
    pub(crate) fn cancel(&mut self, lease: LeaseId) {
        self.running.remove(&lease);
    }

    /// The homes that still lack output of ended attempts, and may take it.
    pub(crate) fn awaiting_homes(&self) -> Vec<SiteId> {
        let homes: BTreeSet<SiteId> = self.context.unsent.borrow().values().cloned().collect();
        homes.into_iter().collect()
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.context.unsent.borrow().is_empty()
    }

    /// Waits for the uploads of ended attempts while they make progress, or a segment is in flight.
    pub(crate) async fn flush(&self) {
        let mut changes = self.context.unsent.subscribe();
        while self.is_busy() {
            let is_quiet = self.context.env.timeout(STALL_SPAN, changes.changed()).await.is_err();
            if is_quiet && self.context.segment_permits.available_permits() == UPLOADS_IN_FLIGHT {
                return;
            }
        }
    }
}

impl UploadContext {
    pub(super) async fn call<R: Rpc>(
        &self,
        _: R,
        request: &R::Request,
    ) -> Result<R::Answer, Fault> {
        let failed = self.failed_calls.load(Ordering::Relaxed);
        let connection = self.link.nth(failed).ok_or_else(error::not_connected)?;
        let answer = call(&connection, R::METHOD, request).await;
        if answer.as_ref().is_err_and(|fault| fault.code.is_retryable()) {
            self.failed_calls.store(failed.wrapping_add(1), Ordering::Relaxed);
        }
        answer
    }

    pub(super) async fn log_status(&self, record: &AttemptRecord) -> Result<LogStatus, Fault> {
        let AttemptRecord { job, epoch, .. } = *record;
        let query =
            LogStatusQuery { home: record.home.clone(), job, epoch, node: self.node.clone() };
        self.call(rpc::NodeLogStatus, &query).await
    }

    /// Extends the wait of a leaving agent.
    pub(super) fn record_progress(&self) {
        self.unsent.send_modify(|_| {});
    }

    fn settle(&self, lease: LeaseId) {
        self.unsent.send_if_modified(|unsent| unsent.remove(&lease).is_some());
    }
}

async fn run(
    context: &Arc<UploadContext>,
    lease: LeaseId,
    needs_consent: bool,
    is_temporary: bool,
    has_output: &Notify,
    ended: oneshot::Receiver<()>,
) {
    let env = &context.env;
    let mut upload = None;
    let mut ended = std::pin::pin!(ended);
    let mut due_at = env.clock.now().after(INTERVAL);
    loop {
        let end = tokio::select! {
            biased;
            end = env.timeout(due_at.since(env.clock.now()), &mut ended) => end.ok(),
            () = has_output.notified() => None,
        };
        if matches!(end, Some(Err(_))) {
            return;
        }
        due_at = env.clock.now().after(INTERVAL);
        if upload.is_none() {
            upload = Upload::open(context, lease, needs_consent).await;
        }
        if end.is_some() {
            break;
        }
        if let Some(upload) = &mut upload
            && let Err(fault) = upload.send_running().await
        {
            tracing::debug!(%lease, %fault, "its output is not home yet");
        }
    }
    if let Some(mut upload) = upload {
        upload.reports_empty = is_temporary;
        upload.finish().await;
    }
}

/// Whether the job's data residency lets its home keep the output.
#[derive(PartialEq)]
enum Consent {
    Unknown,
    Given,
    Refused,
}

struct Upload {
    context: Arc<UploadContext>,
    streams: Arc<Streams>,
    consent: Consent,
    tails: TailSender,
    segments: SegmentSender,
    has_sent_ends: bool,
    /// The attempt has ended on a node that leaves, so its home needs even empty streams.
    reports_empty: bool,
    /// When the stores were last asked, and their fault.
    asked_at: Instant,
    store_fault: Option<FaultCode>,
    flush_at: Instant,
}

impl Upload {
    /// None while the attempt has no directory.
    async fn open(
        context: &Arc<UploadContext>,
        lease: LeaseId,
        needs_consent: bool,
    ) -> Option<Self> {
        let attempts = context.attempts.clone();
        let streams = run_pooled(move || {
            Ok(attempts.record(lease).map(|record| Streams { attempts, record }))
        });
        let streams = Arc::new(streams.await.ok()??);
        let now = context.env.clock.now();
        Some(Self {
            context: context.clone(),
            consent: if needs_consent { Consent::Unknown } else { Consent::Given },
            tails: TailSender::new(context.clone(), streams.clone()),
            segments: SegmentSender::new(context.clone(), streams.clone()),
            streams,
            has_sent_ends: false,
            reports_empty: false,
            asked_at: now,
            store_fault: None,
            flush_at: now.after(FLUSH_INTERVAL),
        })
    }

    /// The lengths of the streams; none if nothing is to be sent.
    async fn sendable(&mut self) -> Result<Option<Vec<u64>>, Fault> {
        let lengths = lengths_of(&self.streams).await?;
        if !self.reports_empty && lengths.iter().all(|len| *len == 0) {
            return Ok(None);
        }
        if self.consent == Consent::Unknown {
            self.consent = match self.context.log_status(&self.streams.record).await {
                Err(fault) if fault.code.is_retryable() => return Err(fault),
                Err(fault) if fault.code == FaultCode::Forbidden => Consent::Refused,
                Ok(_) | Err(_) => Consent::Given,
            };
        }
        Ok((self.consent == Consent::Given).then_some(lengths))
    }

    async fn send_running(&mut self) -> Result<(), Fault> {
        let Some(lengths) = self.sendable().await? else { return Ok(()) };
        let env = self.context.env.clone();
        if let Some(ends) = self.due_segments(&lengths) {
            let sent = tokio::select! {
                sent = self.segments.send(&ends) => sent,
                never = send_tails_meanwhile(&env, &self.streams, &mut self.tails) => match never {},
            };
            self.asked_at = env.clock.now();
            self.store_fault = sent.err().map(|fault| fault.code);
            self.tails.skip_stored(&self.segments.stored);
        }
        if self.segments.unsent_bytes(&lengths) == 0 {
            self.flush_at = env.clock.now().after(FLUSH_INTERVAL);
        }
        self.tails.send_additions(&lengths).await
    }

    /// The offsets up to which the stores should have the output; none if they need not be asked.
    fn due_segments(&self, lengths: &[u64]) -> Option<Vec<u64>> {
        let now = self.context.env.clock.now();
        let has_paused = now.since(self.asked_at) >= STORE_PAUSE;
        if self.store_fault.is_some_and(|code| !is_brief(code)) && !has_paused {
            return None;
        }
        let must_flush = now >= self.flush_at || self.tails.failures >= TAIL_FAILURES_MAX;
        if (must_flush && self.segments.unsent_bytes(lengths) > 0) || self.segments.is_due(lengths)
        {
            return Some(lengths.to_vec());
        }
        (self.segments.awaits_copies && has_paused).then(|| self.segments.stored.clone())
    }

    /// Uploads the rest of an ended attempt's output, and marks it as sent.
    async fn finish(mut self) {
        let context = self.context.clone();
        let env = &context.env;
        let lease = self.streams.record.lease;
        let mut tries = 0;
        loop {
            let stored = self.segments.stored.clone();
            let sent = self.send_ended().await;
            if self.segments.stored > stored {
                tries = 0;
            }
            match sent {
                Ok(()) if !self.segments.awaits_copies => break,
                Ok(()) if tries < COPY_TRIES => {}
                Ok(()) => context.settle(lease),
                Err(fault) => {
                    tracing::debug!(%lease, %fault, "its output is not home yet");
                    if !is_brief(fault.code) || (self.has_sent_ends && tries >= STORE_TRIES) {
                        context.settle(lease);
                    }
                }
            }
            env.sleep(RETRY.delay(tries, env.random_u64())).await;
            tries += 1;
            let attempts = context.attempts.clone();
            let now = env.clock.wall();
            if run_pooled(move || Ok(attempts.needs_upload(lease, now))).await == Ok(false) {
                return;
            }
        }
        if let Err(error) = context.attempts.mark_sent(lease) {
            tracing::debug!(%lease, %error, "its output is sent once more by the next process");
        }
    }

    async fn send_ended(&mut self) -> Result<(), Fault> {
        let Some(lengths) = self.sendable().await? else { return Ok(()) };
        let mut ends = Ok(());
        if !self.has_sent_ends {
            ends = self.tails.send_ends(&lengths).await;
            self.has_sent_ends = ends.is_ok();
        }
        let needs_store = lengths.iter().sum::<u64>() >= STORED_BYTES_MIN
            || self.segments.is_due(&lengths)
            || self.segments.awaits_copies
            || self.tails.failures >= TAIL_FAILURES_MAX;
        if !needs_store {
            return ends;
        }
        let sent = self.segments.send(&lengths).await;
        let fits_tails = lengths.iter().all(|len| *len <= self.streams.tail_bytes());
        if sent.is_err() && self.has_sent_ends && fits_tails {
            self.context.settle(self.streams.record.lease);
        }
        match sent {
            Err(fault) if is_refusal(&fault) || fault.code == FaultCode::Unimplemented => {
                self.segments.awaits_copies = false;
                ends
            }
            sent => ends.and(sent),
        }
    }
}

/// True if the fault may pass without an operator.
fn is_brief(code: FaultCode) -> bool {
    code.is_retryable() && code != FaultCode::DiskFull
}

async fn lengths_of(streams: &Arc<Streams>) -> Result<Vec<u64>, Fault> {
    let streams = streams.clone();
    run_pooled(move || Ok(streams.lengths())).await
}

/// Keeps the newest output flowing while a store is slow.
async fn send_tails_meanwhile(
    env: &Env,
    streams: &Arc<Streams>,
    tails: &mut TailSender,
) -> Infallible {
    env.sleep(SEGMENT_PATIENCE).await;
    loop {
        if let Ok(lengths) = lengths_of(streams).await {
            // The next round repeats what fails.
            let _ = tails.send_additions(&lengths).await;
        }
        env.sleep(INTERVAL).await;
    }
}
