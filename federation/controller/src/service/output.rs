//! Takes in the last that tasks wrote, and finds it again when their node is gone.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use fabric_daemon::beside;
use fabric_quic::identity::Identity;
use futures::future::join_all;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, SiteId};
use specs::unit::Millis;
use specs::wire::agent::LogChunk;
use specs::wire::client::Empty;
use specs::wire::method::Method;
use specs::wire::output::{NodeOutput, OutputTail};
use specs::wire::peer::PeerLogs;

use crate::data_dir::file_system::free_bytes;
use crate::reachability::controller_calls::{call_fellow, fellows};
use crate::reachability::peer_calls::call_peer;
use crate::service::lookup::unread;
use crate::service::peer::asking_site;
use crate::service::{ClientRequest, decode, encode, malformed};
use crate::shared::Shared;

/// How often old output is looked for.
const SWEEP_SPAN: Millis = Millis(600_000);
/// How long fellow controllers may take.
const FELLOW_SPAN: Millis = Millis(4_000);

/// Keeps what an agent sends, here or at the job's home.
pub(crate) async fn from_agent(
    shared: &Arc<Shared>,
    asked: &ClientRequest,
) -> Result<Bytes, Fault> {
    let NodeOutput { home, tail } = decode(asked)?;
    if !matches!(&asked.caller, Identity::Agent { node, .. } if *node == tail.node) {
        let message = format!("{} may not speak for node {}", asked.caller, tail.node);
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    if home == shared.site {
        return keep(shared, &home, tail).await;
    }
    call_peer(shared, &home, Method::PeerOutput, tail.encode(), FELLOW_SPAN).await
}

/// Keeps what a host sends of a job that it ran.
pub(crate) async fn from_peer(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    keep(shared, &asking_site(asked)?.clone(), decode(asked)?).await
}

async fn keep(shared: &Arc<Shared>, host: &SiteId, tail: OutputTail) -> Result<Bytes, Fault> {
    check(shared, host, &tail).await?;
    let fellows = fellows(shared);
    let members = fellows.len() + 1;
    let body = tail.encode();
    let told = fellows.iter().map(|(id, address)| {
        let call = (Method::OutputKeep, body.clone());
        call_fellow(shared, (*id, address), Method::OutputKeep, call, FELLOW_SPAN)
    });
    let (own, others) = futures::join!(keep_here(shared, tail), join_all(told));
    let kept = usize::from(own.is_ok()) + others.iter().filter(|it| it.is_ok()).count();
    if kept > members / 2 {
        return Ok(encode(&Empty {}));
    }
    let why = own.err().map_or_else(|| "others do not answer".into(), |fault| fault.message);
    let message = format!("{kept} of {members} controllers keep the output: {why}");
    Err(Fault::new(FaultCode::Busy, message))
}

/// Only the output of an attempt that was on that node is kept.
async fn check(shared: &Arc<Shared>, host: &SiteId, tail: &OutputTail) -> Result<(), Fault> {
    let state = shared.group.state();
    let archived;
    let job = match state.jobs.get(&tail.job) {
        Some(job) => job,
        None => {
            archived = shared.group.archived_job(tail.job).await.map_err(|it| unread(&it))?;
            // This controller may not have heard of it yet.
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

async fn keep_here(shared: &Arc<Shared>, tail: OutputTail) -> Result<(), Fault> {
    let full = |_| Fault::new(FaultCode::Busy, "this controller takes in much output already");
    let _permit = shared.outputs.intake.try_acquire().map_err(full)?;
    let task = shared.clone();
    let kept =
        beside::run("outputs", move || task.outputs.keep(&tail, free_bytes(&task.about.dir))).await;
    let busy = |error| Fault::new(FaultCode::Busy, format!("cannot keep output: {error}"));
    kept.and_then(|it| it).map_err(busy)
}

/// Answers a fellow controller.
pub(crate) async fn for_fellow(
    shared: &Arc<Shared>,
    method: Method,
    body: &[u8],
) -> Result<Bytes, Fault> {
    if method == Method::OutputKeep {
        let tail = OutputTail::decode(body).map_err(|error| malformed(&error))?;
        return keep_here(shared, tail).await.map(|()| encode(&Empty {}));
    }
    let asked = PeerLogs::decode(body).map_err(|error| malformed(&error))?;
    let none = || Fault::new(FaultCode::NotFound, "nothing was kept here");
    read_here(shared, asked).await.map(|chunk| encode(&chunk)).ok_or_else(none)
}

async fn read_here(shared: &Arc<Shared>, asked: PeerLogs) -> Option<LogChunk> {
    let task = shared.clone();
    beside::run("outputs", move || task.outputs.read(&asked)).await.ok()?
}

/// What this site kept of a task's output; none if no controller that answers has it.
pub(crate) async fn read(shared: &Arc<Shared>, asked: PeerLogs) -> Option<LogChunk> {
    if let Some(chunk) = read_here(shared, asked.clone()).await {
        return Some(chunk);
    }
    let fellows = fellows(shared);
    let ask = |(id, address): &(ControllerId, String)| {
        let id = *id;
        let address = address.clone();
        let body = asked.encode();
        async move {
            let call = (Method::OutputRead, body);
            call_fellow(shared, (id, &address), Method::OutputRead, call, FELLOW_SPAN).await
        }
    };
    join_all(fellows.iter().map(ask))
        .await
        .into_iter()
        .find_map(|answer| LogChunk::decode(&answer.ok()?).ok())
}

/// Removes old output for as long as the controller runs.
pub(crate) async fn tend(shared: Arc<Shared>) {
    loop {
        let kept = shared.clone();
        let swept = beside::run("outputs", move || kept.outputs.sweep()).await;
        match swept.and_then(|it| it) {
            // Nothing was ever kept.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(%error, "cannot look for old output of jobs"),
            Ok(()) => {}
        }
        shared.env.sleep(SWEEP_SPAN).await;
    }
}
