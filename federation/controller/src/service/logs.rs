//! Reads task output from the node that has it, at any site, or from what its home keeps. Chunks
//! have offsets, so that a reader can resume.

use std::sync::Arc;

use federation_core::{Attempt, Job, JobPhase, LogKey, State, StoredStream, check_keeps_output};
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, NodeId, SiteId};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{LogChunk, LogStream, NodeLogs};
use specs::wire::client::JobLogs;
use specs::wire::failure::JobFailure;
use specs::wire::method::Method;
use specs::wire::output::{LogAnswer, stream_index};
use specs::wire::peer::PeerLogs;

use crate::access::authenticate::check_unchanged;
use crate::reachability::controller_calls::call_agent;
use crate::reachability::peer_calls::call_peer;
use crate::request::{ClientRequest, decode};
use crate::service::kept_log::KeptLog;
use crate::service::lookup;
use crate::service::peer::calling_site;
use crate::shared::Shared;

/// The part of a long poll's deadline that is reserved for the answer.
const MARGIN: Millis = Millis(3_000);
/// The maximum duration of a long poll.
const WAIT_MAX: Millis = Millis(20_000);
/// The limits for the standard error in the explanation of a failure.
const ERROR_LINES: u32 = 10;
const ERROR_BYTES: usize = 4 << 10;
/// The lines are read in chunks of this size. A progress bar makes a long line.
const ERROR_READ_BYTES: u32 = 256 << 10;
const ERROR_TIMEOUT: Millis = Millis(5_000);

/// Reads output for a user of this site, from a local node or through the attempt's host.
pub(crate) async fn for_client(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: JobLogs,
) -> Result<LogAnswer, Fault> {
    let state = shared.confirm().await?;
    let found = lookup::find_by_id(shared, request, &state, args.job).await?;
    let job = found.job.as_ref();
    if state.deleted_logs.contains(&job.id) {
        return Err(Fault::new(FaultCode::NotFound, "the job's output was deleted with its files"));
    }
    let attempt = match args.epoch {
        Epoch(0) => with_output(job),
        epoch => job.attempts.iter().find(|attempt| attempt.epoch == epoch),
    };
    let Some(attempt) = attempt else { return nothing_yet(job, &args) };
    let wait = args.wait.min(request.deadline.minus(MARGIN)).min(WAIT_MAX);
    let node = node_at(&attempt.nodes, args.node_rank)?;
    let query = NodeLogs {
        home: shared.site.clone(),
        job: args.job,
        epoch: attempt.epoch,
        task: args.task,
        stream: args.stream,
        offset: args.offset,
        max_bytes: args.max_bytes,
        wait,
        tail_lines: args.tail_lines,
    };
    let key = LogKey { job: job.id, epoch: attempt.epoch, rank: args.node_rank };
    let stored = StoredStream::of(&state, key, stream_index(args.task, args.stream));
    let kept = KeptLog {
        shared,
        query: at_node(node, &query),
        stored: stored.filter(|_| args.reads_stores),
        stores: shared.with_leader(|leader, _| leader.store_addresses(&state))?,
    };
    if let Some(referral) = kept.bulk_referral() {
        return Ok(referral);
    }
    let output = if let Some(fault) = silence(&state, &attempt.host, node, args.wait > Millis::ZERO)
    {
        Err(fault)
    } else if state.is_own(&attempt.host) {
        // A reader must not wait for a node that was removed.
        let is_removed = attempt.outcome.is_some() && !state.nodes.contains(node);
        let output = from_node(shared, node, &query).await;
        output.map_err(|it| if is_removed { Fault { code: FaultCode::NotFound, ..it } } else { it })
    } else {
        let answer = call_peer(shared, &attempt.host, Method::PeerLogs, kept.query.encode(), wait);
        answer.await.and_then(|answer| decode(&answer))
    };
    check_unchanged(shared, request)?;
    let has_begun = attempt.outcome.is_some() || attempt.started_at != Timestamp(0);
    match output {
        Ok(chunk) => Ok(kept.fill_gap(chunk)),
        Err(fault) if has_begun && args.task < job.spec().tasks_per_node => {
            let answer = without_node(&state, attempt, &kept, &args, &fault).await;
            answer.ok_or_else(|| explain_absence(&state, job, attempt, fault))
        }
        Err(fault) => Err(fault),
    }
}

/// Answers from the home's copy after the node's `fault`. None if the reader should get that fault.
async fn without_node(
    state: &State,
    attempt: &Attempt,
    kept: &KeptLog<'_>,
    args: &JobLogs,
    fault: &Fault,
) -> Option<LogAnswer> {
    let answer = kept.read().await?;
    let has_ended = attempt.outcome.is_some();
    let is_gone = is_gone(state, &attempt.host, &kept.query.node, fault);
    let is_final = has_ended && is_gone;
    // A node that is only briefly away may have what the home lacks.
    let awaits_node = !is_final && (has_ended || args.wait > Millis::ZERO);
    let has_gap = args.tail_lines == 0 && answer.offset > args.offset;
    if has_gap && (awaits_node || !is_gone) {
        return None;
    }
    if answer.end || answer.stored.is_some() || !answer.data.0.is_empty() {
        return Some(answer);
    }
    // A client of an earlier release would not show the note.
    if awaits_node || !(is_final || args.reads_stores) {
        return None;
    }
    Some(LogAnswer { end: is_final, note: fault.message.clone(), ..answer })
}

fn explain_absence(state: &State, job: &Job, attempt: &Attempt, fault: Fault) -> Fault {
    if let Err(refusal) = check_keeps_output(state, job) {
        return fault.with_hint(refusal.message);
    }
    if attempt.outcome.is_none() || !fault.hint.is_empty() {
        return fault;
    }
    fault.with_hint(
        "no output is stored: the job wrote nothing, or the output was lost with its node",
    )
}

/// The end of the failed task's standard error. None if it cannot be read soon.
pub(crate) async fn error_tail(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    job: &Job,
    failure: &JobFailure,
) -> Option<String> {
    let spec = job.spec();
    let rank = failure.task?;
    let mut args = JobLogs {
        job: job.id,
        epoch: failure.epoch,
        node_rank: rank.checked_div(spec.tasks_per_node)?,
        task: rank.checked_rem(spec.tasks_per_node)?,
        stream: if spec.merges_streams() { LogStream::Stdout } else { LogStream::Stderr },
        offset: 0,
        max_bytes: ERROR_READ_BYTES,
        wait: Millis::ZERO,
        tail_lines: ERROR_LINES,
        reads_stores: false,
    };
    let read = Box::pin(async {
        let mut tail = Vec::new();
        loop {
            let chunk = for_client(shared, request, args.clone()).await.ok()?;
            tail.extend_from_slice(&chunk.data.0);
            tail.drain(..tail.len().saturating_sub(ERROR_BYTES));
            if chunk.end || chunk.data.0.is_empty() {
                return Some(String::from_utf8_lossy(&tail).into_owned());
            }
            args.offset = chunk.offset.saturating_add(chunk.data.0.len() as u64);
            args.tail_lines = 0;
        }
    });
    shared.env.timeout(ERROR_TIMEOUT, read).await.ok()?
}

/// The fault to return at once if the node or the host is suspected, instead of waiting for a
/// timeout.
fn silence(state: &State, host: &SiteId, node: &NodeId, waits: bool) -> Option<Fault> {
    let (is_silent, holder) = if state.is_own(host) {
        let is_silent = state.nodes.get(node).is_some_and(|node| node.suspicion.is_some());
        (is_silent, format!("node {node}"))
    } else {
        let is_silent = state.peers.get(host).is_some_and(|peer| peer.suspicion.is_some());
        (is_silent, format!("site {host}"))
    };
    let message = format!("{holder} has the output, and is unreachable");
    let hint =
        "try again when it is reachable; `federation job why` explains what happens to the job";
    // A caller that follows the output retries.
    let code = if waits { FaultCode::Unreachable } else { FaultCode::NotFound };
    is_silent.then(|| Fault::new(code, message).with_hint(hint))
}

/// True if a retry cannot succeed.
fn is_gone(state: &State, host: &SiteId, node: &NodeId, fault: &Fault) -> bool {
    let is_silent = if state.is_own(host) {
        state.nodes.get(node).is_none_or(|node| node.suspicion.is_some())
    } else {
        state.peers.get(host).is_none_or(|peer| peer.suspicion.is_some())
    };
    is_silent || fault.code == FaultCode::NotFound
}

/// The default attempt: the one with the job's result, otherwise the last.
fn with_output(job: &Job) -> Option<&Attempt> {
    let JobPhase::Ended(ended) = &job.phase else { return job.attempts.last() };
    let decisive = job.attempts.iter().rfind(|it| it.outcome.as_ref() == Some(&ended.outcome));
    decisive.or_else(|| job.attempts.last())
}

/// The fault for a job without the requested attempt: it has not started, or never will.
fn nothing_yet(job: &Job, args: &JobLogs) -> Result<LogAnswer, Fault> {
    match job.phase {
        JobPhase::Queued(_) if args.epoch == Epoch(0) => {
            let fault = Fault::new(FaultCode::NotFound, "the job has not started yet");
            Err(fault.with_hint("follow it with `federation job logs -f`"))
        }
        JobPhase::Ended(_) if args.epoch == Epoch(0) => {
            Err(Fault::new(FaultCode::NotFound, "the job ended before it started"))
        }
        JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => {
            let message = format!("the job has no attempt {}", args.epoch);
            Err(Fault::new(FaultCode::NotFound, message))
        }
    }
}

fn node_at(nodes: &[NodeId], rank: u32) -> Result<&NodeId, Fault> {
    if nodes.is_empty() {
        let message = "the attempt has no output, because it ended before its command started";
        let hint = "`federation job show` has the cause, such as the log of an init container";
        return Err(Fault::new(FaultCode::NotFound, message).with_hint(hint));
    }
    let node = usize::try_from(rank).ok().and_then(|rank| nodes.get(rank));
    node.ok_or_else(|| {
        let message = format!("there is no rank {rank}: the gang has {} nodes", nodes.len());
        Fault::new(FaultCode::NotFound, message)
    })
}

/// The same request with its node, for a peer or for the stored output.
fn at_node(node: &NodeId, args: &NodeLogs) -> PeerLogs {
    PeerLogs {
        job: args.job,
        epoch: args.epoch,
        node: node.clone(),
        task: args.task,
        stream: args.stream,
        offset: args.offset,
        max_bytes: args.max_bytes,
        wait: args.wait,
        tail_lines: args.tail_lines,
    }
}

/// Reads a guest's output for its home. The node refuses any other home.
pub(crate) async fn for_peer(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: PeerLogs,
) -> Result<LogChunk, Fault> {
    let query = NodeLogs {
        home: calling_site(request)?.clone(),
        job: args.job,
        epoch: args.epoch,
        task: args.task,
        stream: args.stream,
        offset: args.offset,
        max_bytes: args.max_bytes,
        wait: args.wait.min(request.deadline.minus(MARGIN)).min(WAIT_MAX),
        tail_lines: args.tail_lines,
    };
    let output = from_node(shared, &args.node, &query).await;
    output.map_err(|fault| {
        let state = shared.group.state();
        if !is_gone(&state, &shared.site, &args.node, &fault) {
            return fault;
        }
        // `NotFound` makes the home use its stored tail.
        Fault { code: FaultCode::NotFound, ..fault }
    })
}

async fn from_node(
    shared: &Arc<Shared>,
    node: &NodeId,
    query: &NodeLogs,
) -> Result<LogChunk, Fault> {
    let span = query.wait.plus(MARGIN);
    let answer = call_agent(shared, node, Method::NodeLogs, query.encode(), span).await;
    let answer = answer.map_err(|fault| {
        if fault.code != FaultCode::Unreachable {
            return fault;
        }
        let message = format!("no controller reaches node {node}, which has the output");
        Fault { message: format!("{message}: {}", fault.message), ..fault }
    })?;
    LogChunk::decode(&answer).map_err(|error| {
        Fault::new(FaultCode::Internal, format!("node {node} sent an invalid response: {error}"))
    })
}
