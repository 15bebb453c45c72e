//! Output of tasks: from the node that has it, wherever it is, in pieces with offsets, so that a
//! reader goes on where it stopped.

use std::sync::Arc;

use bytes::Bytes;
use federation_core::{Attempt, Job, JobPhase, State};
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{Epoch, NodeId, SiteId};
use specs::unit::Millis;
use specs::wire::agent::{LogChunk, NodeLogs};
use specs::wire::client::JobLogs;
use specs::wire::method::Method;
use specs::wire::peer::PeerLogs;

use crate::reachability::controller_calls::call_agent;
use crate::reachability::peer_calls::call_peer;
use crate::service::lookup::{not_here, unread};
use crate::service::peer::asking_site;
use crate::service::{ClientRequest, decode, encode, output};
use crate::shared::Shared;

/// What is left for the way back, of a question that waits.
const MARGIN: Millis = Millis(3_000);
/// Spans are cut to this.
const WAIT_MAX: Millis = Millis(20_000);

/// Reads output for a user of this site, at this site or through the one that hosts the attempt.
pub(crate) async fn for_client(
    shared: &Arc<Shared>,
    asked: &ClientRequest,
) -> Result<Bytes, Fault> {
    let it: JobLogs = decode(asked)?;
    let state = shared.confirm().await?;
    let archived;
    let job = match state.jobs.get(&it.job) {
        Some(job) => job,
        None => {
            let found = shared.group.archived_job(it.job).await.map_err(|e| unread(&e))?;
            let message = format!("there is no job {}", it.job);
            let none = || not_here(shared, Fault::new(FaultCode::NotFound, message));
            archived = found.ok_or_else(none)?;
            &archived
        }
    };
    let attempt = match it.epoch {
        Epoch(0) => with_output(job),
        epoch => job.attempts.iter().find(|attempt| attempt.epoch == epoch),
    };
    let Some(attempt) = attempt else { return nothing_yet(job, &it) };
    let wait = it.wait.min(asked.deadline.minus(MARGIN)).min(WAIT_MAX);
    let node = node_at(&attempt.nodes, it.node_rank)?;
    let question = NodeLogs {
        home: shared.site.clone(),
        job: it.job,
        epoch: attempt.epoch,
        task: it.task,
        stream: it.stream,
        offset: it.offset,
        max_bytes: it.max_bytes,
        wait,
        tail_lines: it.tail_lines,
    };
    let output = if let Some(fault) = silence(&state, &attempt.host, node, it.wait > Millis::ZERO) {
        Err(fault)
    } else if state.is_own(&attempt.host) {
        from_node(shared, node, &question).await
    } else {
        from_peer(shared, &attempt.host, node, &question).await
    };
    match output {
        Err(fault) if attempt.outcome.is_some() => {
            let is_gone = is_gone(&state, &attempt.host, node, &fault);
            let kept = output::read(shared, at_node(node, &question)).await;
            // A node that is away for a moment may have more.
            let misses = |it: &LogChunk| it.offset > question.offset && question.tail_lines == 0;
            kept.filter(|it| is_gone || !misses(it)).map(|it| encode(&it)).ok_or_else(|| {
                if !fault.hint.is_empty() {
                    return fault;
                }
                fault.with_hint(
                    "nothing was kept of it here: it wrote nothing, or was lost with its node",
                )
            })
        }
        output => output,
    }
}

/// Why there is no point in asking at all: nobody waits for an answer that will not come.
fn silence(state: &State, host: &SiteId, node: &NodeId, waits: bool) -> Option<Fault> {
    let (is_silent, who) = if state.is_own(host) {
        let is_silent = state.nodes.get(node).is_some_and(|node| node.suspicion.is_some());
        (is_silent, format!("node {node}"))
    } else {
        let is_silent = state.peers.get(host).is_some_and(|peer| peer.suspicion.is_some());
        (is_silent, format!("site {host}"))
    };
    let message = format!("{who} has the output, and is silent");
    let hint = "it can be read when that is heard again; `federation job why` says what becomes of the job";
    // Who follows the job asks again.
    let code = if waits { FaultCode::Unreachable } else { FaultCode::NotFound };
    is_silent.then(|| Fault::new(code, message).with_hint(hint))
}

/// True if there is no point in asking again.
fn is_gone(state: &State, host: &SiteId, node: &NodeId, fault: &Fault) -> bool {
    let is_silent = if state.is_own(host) {
        state.nodes.get(node).is_none_or(|node| node.suspicion.is_some())
    } else {
        state.peers.get(host).is_none_or(|peer| peer.suspicion.is_some())
    };
    is_silent || fault.code == FaultCode::NotFound
}

/// The attempt a reader means who names none: the one whose result counts, else the last.
fn with_output(job: &Job) -> Option<&Attempt> {
    let finished = |attempt: &&Attempt| {
        let outcome = attempt.outcome.as_ref();
        outcome.is_some_and(|it| it.ending == specs::wire::agent::Ending::Exited)
    };
    job.attempts.iter().find(finished).or_else(|| job.attempts.last())
}

/// A job that has not begun has no output yet; one that ended without beginning never will.
fn nothing_yet(job: &Job, it: &JobLogs) -> Result<Bytes, Fault> {
    match job.phase {
        JobPhase::Queued(_) if it.epoch == Epoch(0) => {
            let fault = Fault::new(FaultCode::NotFound, "the job has not started yet");
            Err(fault.with_hint("follow it with `federation job logs -f`"))
        }
        JobPhase::Ended(_) if it.epoch == Epoch(0) => {
            Err(Fault::new(FaultCode::NotFound, "the job ended before it started"))
        }
        JobPhase::Queued(_) | JobPhase::Leased(_) | JobPhase::Loaned(_) | JobPhase::Ended(_) => {
            let message = format!("the job has no attempt {}", it.epoch);
            Err(Fault::new(FaultCode::NotFound, message))
        }
    }
}

fn node_at(nodes: &[NodeId], rank: u32) -> Result<&NodeId, Fault> {
    let node = usize::try_from(rank).ok().and_then(|rank| nodes.get(rank));
    node.ok_or_else(|| {
        let message = format!("there is no rank {rank}: the gang has {} nodes", nodes.len());
        Fault::new(FaultCode::NotFound, message)
    })
}

async fn from_peer(
    shared: &Arc<Shared>,
    host: &SiteId,
    node: &NodeId,
    it: &NodeLogs,
) -> Result<Bytes, Fault> {
    let question = at_node(node, it).encode();
    call_peer(shared, host, Method::PeerLogs, question, it.wait).await
}

/// The question to others that know of the job's nodes.
fn at_node(node: &NodeId, it: &NodeLogs) -> PeerLogs {
    PeerLogs {
        job: it.job,
        epoch: it.epoch,
        node: node.clone(),
        task: it.task,
        stream: it.stream,
        offset: it.offset,
        max_bytes: it.max_bytes,
        wait: it.wait,
        tail_lines: it.tail_lines,
    }
}

/// Reads a guest's output for its home; the node gives it to no other home.
pub(crate) async fn for_peer(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    let it: PeerLogs = decode(asked)?;
    let question = NodeLogs {
        home: asking_site(asked)?.clone(),
        job: it.job,
        epoch: it.epoch,
        task: it.task,
        stream: it.stream,
        offset: it.offset,
        max_bytes: it.max_bytes,
        wait: it.wait.min(asked.deadline.minus(MARGIN)).min(WAIT_MAX),
        tail_lines: it.tail_lines,
    };
    let output = from_node(shared, &it.node, &question).await;
    output.map_err(|fault| {
        let state = shared.group.state();
        if !is_gone(&state, &shared.site, &it.node, &fault) {
            return fault;
        }
        // The home knows no better than that, and has the last of it.
        Fault { code: FaultCode::NotFound, ..fault }
    })
}

async fn from_node(
    shared: &Arc<Shared>,
    node: &NodeId,
    question: &NodeLogs,
) -> Result<Bytes, Fault> {
    let span = question.wait.plus(MARGIN);
    let answer = call_agent(shared, node, Method::NodeLogs, question.encode(), span).await;
    let answer = answer.map_err(|fault| {
        if fault.code != FaultCode::Unreachable {
            return fault;
        }
        let message = format!("no controller reaches node {node}, which has the output");
        Fault { message: format!("{message}: {}", fault.message), ..fault }
    })?;
    let chunk = LogChunk::decode(&answer).map_err(|error| {
        Fault::new(FaultCode::Internal, format!("node {node} answered strangely: {error}"))
    })?;
    Ok(encode(&chunk))
}
