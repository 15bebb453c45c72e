//! Receives and replicates the tails of task output, and reads them when their node is gone.

use std::io;
use std::sync::Arc;

use fabric_daemon::beside;
use fabric_quic::identity::Identity;
use futures::future::join_all;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::unit::Millis;
use specs::wire::agent::LogChunk;
use specs::wire::client::Empty;
use specs::wire::method::Method;
use specs::wire::output::{NodeOutput, OutputTail};
use specs::wire::peer::PeerLogs;

use crate::data_dir::file_system::free_bytes;
use crate::reachability::controller_calls::{call_controller, other_controllers};
use crate::reachability::peer_calls::call_peer;
use crate::request::ClientRequest;
use crate::service::lookup::archive_fault;
use crate::shared::Shared;

/// The interval between sweeps for old output.
const SWEEP_INTERVAL: Millis = Millis(600_000);
/// The timeout of calls to other controllers.
const CALL_TIMEOUT: Millis = Millis(4_000);

/// Stores a tail from an agent, at this site or at the job's home.
pub(crate) async fn from_agent(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    NodeOutput { home, tail }: NodeOutput,
) -> Result<Empty, Fault> {
    if !matches!(&request.caller, Identity::Agent { node, .. } if *node == tail.node) {
        let message = format!("{} may not speak for node {}", request.caller, tail.node);
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    if home == shared.site {
        return keep(shared, &home, tail).await;
    }
    call_peer(shared, &home, Method::PeerOutput, tail.encode(), CALL_TIMEOUT).await?;
    Ok(Empty {})
}

/// Stores a tail of a job that ran at `host`, on a majority of the controllers.
pub(crate) async fn keep(
    shared: &Arc<Shared>,
    host: &SiteId,
    tail: OutputTail,
) -> Result<Empty, Fault> {
    check(shared, host, &tail).await?;
    let others = other_controllers(shared);
    let members = others.len() + 1;
    let body = tail.encode();
    let method = Method::OutputKeep;
    let calls = others
        .iter()
        .map(|other| call_controller(shared, other, method, body.clone(), CALL_TIMEOUT));
    let (own, others) = futures::join!(store_locally(shared, tail), join_all(calls));
    let kept = usize::from(own.is_ok()) + others.iter().filter(|it| it.is_ok()).count();
    if kept > members / 2 {
        return Ok(Empty {});
    }
    let why = own.err().map_or_else(|| "others do not answer".into(), |fault| fault.message);
    let message = format!("{kept} of {members} controllers keep the output: {why}");
    Err(Fault::new(FaultCode::Busy, message))
}

/// Accepts output only for an attempt that ran on that node.
async fn check(shared: &Arc<Shared>, host: &SiteId, tail: &OutputTail) -> Result<(), Fault> {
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
    if ran {
        return Ok(());
    }
    let message = format!("attempt {} of {} was not on {}", tail.epoch, tail.job, tail.node);
    Err(Fault::new(FaultCode::Busy, message))
}

pub(crate) async fn store_locally(shared: &Arc<Shared>, tail: OutputTail) -> Result<(), Fault> {
    let _permit = shared.outputs.intake.try_acquire().map_err(|_| {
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
    if let Some(chunk) = read_locally(shared, request.clone()).await {
        return Some(chunk);
    }
    let others = other_controllers(shared);
    let method = Method::OutputRead;
    let calls = others
        .iter()
        .map(|other| call_controller(shared, other, method, request.encode(), CALL_TIMEOUT));
    join_all(calls).await.into_iter().find_map(|answer| LogChunk::decode(&answer.ok()?).ok())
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
