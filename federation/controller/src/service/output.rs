//! Receives and replicates the tails of task output, and reads them when their node is gone. Tells
//! nodes what the stores have of their output.

use std::io;
use std::sync::Arc;

use fabric_daemon::beside;
use fabric_quic::identity::Identity;
use federation_core::{check_keeps_output, log_status};
use futures::future::join_all;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{NodeId, SiteId};
use specs::unit::Millis;
use specs::wire::agent::LogChunk;
use specs::wire::client::Empty;
use specs::wire::method::Method;
use specs::wire::output::{LogStatus, LogStatusQuery, NodeOutput, OutputTail, tail_bytes};
use specs::wire::peer::PeerLogs;
use tokio::sync::mpsc;

use crate::data_dir::file_system::free_bytes;
use crate::reachability::controller_calls::{call_controller, other_controllers};
use crate::reachability::peer_calls::call_peer;
use crate::request::{ClientRequest, decode};
use crate::service::lookup::archive_fault;
use crate::shared::Shared;

/// The interval between sweeps for old output.
const SWEEP_INTERVAL: Millis = Millis(600_000);
/// The timeout of calls to other controllers.
const CALL_TIMEOUT: Millis = Millis(4_000);
/// How long a reader waits for another controller, and a write for its turn.
const WAIT_TIMEOUT: Millis = Millis(2_000);
/// A larger message does not wait in memory.
const WAITING_BYTES_MAX: usize = 64 << 10;

/// Stores a tail from an agent, at this site or at the job's home.
pub(crate) async fn from_agent(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    NodeOutput { home, tail }: NodeOutput,
) -> Result<Empty, Fault> {
    check_caller(request, &tail.node)?;
    if home == shared.site {
        return keep(shared, &home, tail).await;
    }
    call_peer(shared, &home, Method::PeerOutput, tail.encode(), CALL_TIMEOUT).await?;
    Ok(Empty {})
}

fn check_caller(request: &ClientRequest, named: &NodeId) -> Result<(), Fault> {
    if matches!(&request.caller, Identity::Agent { node, .. } if node == named) {
        return Ok(());
    }
    let message = format!("{} may not speak for node {named}", request.caller);
    Err(Fault::new(FaultCode::Forbidden, message))
}

/// Asks the job's home, and adds the stores of this site.
pub(crate) async fn status_for_agent(
    shared: &Shared,
    request: &ClientRequest,
    query: LogStatusQuery,
) -> Result<LogStatus, Fault> {
    check_caller(request, &query.node)?;
    let status = if query.home == shared.site {
        status(shared, &shared.site, query).await?
    } else {
        let answer =
            call_peer(shared, &query.home, Method::PeerLogStatus, query.encode(), Millis::ZERO);
        decode(&answer.await?)?
    };
    let state = shared.group.state();
    if state.stores.is_empty() {
        return Err(Fault::new(FaultCode::Conflict, format!("{} has no store", shared.site)));
    }
    let stores = shared.with_leader(|leader, _| leader.store_addresses(&state))?;
    Ok(LogStatus { stores, ..status })
}

pub(crate) async fn status(
    shared: &Shared,
    host: &SiteId,
    query: LogStatusQuery,
) -> Result<LogStatus, Fault> {
    let state = shared.confirm().await?;
    shared.with_leader(|leader, now| {
        log_status(&state, host, &query, |id| leader.handle_copy_query(now, &state, id))
    })?
}

/// Stores a tail of a job that ran at `host`. Returns when a majority of the controllers has it.
pub(crate) async fn keep(
    shared: &Arc<Shared>,
    host: &SiteId,
    tail: OutputTail,
) -> Result<Empty, Fault> {
    let Some(tail) = admit(shared, host, tail).await? else { return Ok(Empty {}) };
    let others = other_controllers(shared);
    let members = others.len() + 1;
    let (sender, mut answers) = mpsc::channel(members);
    for other in others {
        let task = shared.clone();
        let sender = sender.clone();
        let body = tail.encode();
        shared.env.spawn(async move {
            let answer =
                call_controller(&task, &other, Method::OutputKeep, body, CALL_TIMEOUT).await;
            // The receiver is gone once a majority has answered.
            let _ = sender.try_send(answer.is_ok());
        });
    }
    drop(sender);
    let own = store_locally(shared, tail).await;
    let mut kept = usize::from(own.is_ok());
    while kept <= members / 2 {
        let Some(is_kept) = answers.recv().await else {
            let why =
                own.err().map_or_else(|| "others do not answer".into(), |fault| fault.message);
            let message = format!("{kept} of {members} controllers keep the output: {why}");
            return Err(Fault::new(FaultCode::Busy, message));
        };
        kept += usize::from(is_kept);
    }
    Ok(Empty {})
}

/// Accepts output only for an attempt that ran on that node. Returns none if the site must not keep
/// it: an agent would repeat a refused call.
async fn admit(
    shared: &Arc<Shared>,
    host: &SiteId,
    mut tail: OutputTail,
) -> Result<Option<OutputTail>, Fault> {
    let state = shared.group.state();
    let archived;
    let job = match state.jobs.get(&tail.job) {
        Some(job) => job,
        None => {
            archived =
                shared.group.archived_job(tail.job).await.map_err(|it| archive_fault(&it))?;
            // This controller may not have applied the job yet.
            archived.as_ref().ok_or_else(|| {
                Fault::new(FaultCode::Busy, format!("there is no job {}", tail.job))
            })?
        }
    };
    let ran = job
        .attempts
        .iter()
        .any(|it| it.epoch == tail.epoch && it.host == *host && it.nodes.contains(&tail.node));
    if !ran {
        let message = format!("attempt {} of {} was not on {}", tail.epoch, tail.job, tail.node);
        return Err(Fault::new(FaultCode::Busy, message));
    }
    let spec = job.spec();
    tail.additions.retain(|piece| piece.task < spec.tasks_per_node && !piece.data.0.is_empty());
    let nodes = job.attempt_size(tail.epoch).unwrap_or(spec.nodes);
    tail.tail_bytes = tail_bytes(nodes, spec.tasks_per_node);
    tail.is_last =
        tail.pieces.last().is_some_and(|it| it.stream_index() + 1 == 2 * spec.tasks_per_node);
    Ok(check_keeps_output(&state, job).ok().map(|()| tail))
}

pub(crate) async fn store_locally(shared: &Arc<Shared>, tail: OutputTail) -> Result<(), Fault> {
    let bytes: usize = tail.pieces.iter().chain(&tail.additions).map(|it| it.data.0.len()).sum();
    let intake = &shared.outputs.intake;
    let mut permit = intake.try_acquire().ok();
    if permit.is_none() && bytes <= WAITING_BYTES_MAX {
        permit = shared.env.timeout(WAIT_TIMEOUT, intake.acquire()).await.ok().and_then(Result::ok);
    }
    let _permit = permit.ok_or_else(|| {
        Fault::new(FaultCode::Busy, "this controller is busy receiving other output")
    })?;
    let task = shared.clone();
    let kept =
        beside::run("outputs", move || task.outputs.keep(&tail, free_bytes(&task.local.dir))).await;
    kept.flatten()
        .map_err(|error| Fault::new(FaultCode::Busy, format!("cannot keep output: {error}")))
}

pub(crate) async fn read_locally(shared: &Arc<Shared>, request: PeerLogs) -> Option<LogChunk> {
    let task = shared.clone();
    beside::run("outputs", move || task.outputs.read(&request)).await.ok()?
}

/// Reads stored output from any controller of this site; `None` if no reachable one has it.
pub(crate) async fn read(shared: &Arc<Shared>, request: PeerLogs) -> Option<LogChunk> {
    let own = read_locally(shared, request.clone()).await;
    let next = own.as_ref().filter(|it| request.tail_lines == 0 && it.offset == request.offset);
    if own.as_ref().is_some_and(|it| it.end) || next.is_some_and(|it| !it.data.0.is_empty()) {
        return own;
    }
    // This controller may have missed some additions.
    let others = other_controllers(shared);
    let method = Method::OutputRead;
    let calls = others
        .iter()
        .map(|other| call_controller(shared, other, method, request.encode(), WAIT_TIMEOUT));
    let answers = join_all(calls).await.into_iter();
    let chunks = answers.filter_map(|answer| LogChunk::decode(&answer.ok()?).ok()).chain(own);
    if request.tail_lines == 0 {
        return chunks.min_by_key(|it| (it.data.0.is_empty(), it.offset, !it.end));
    }
    chunks.max_by_key(|it| (it.offset.saturating_add(it.data.0.len() as u64), it.data.0.len()))
}

/// Deletes old output periodically.
pub(crate) async fn sweep_periodically(shared: Arc<Shared>) {
    loop {
        let kept = shared.clone();
        let swept = beside::run("outputs", move || kept.outputs.sweep()).await;
        match swept.flatten() {
            // The directory does not exist before the first write.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(
                %error,
                "cannot clean up old job output; it uses disk space until a later sweep succeeds"
            ),
            Ok(()) => {}
        }
        shared.env.sleep(SWEEP_INTERVAL).await;
    }
}
