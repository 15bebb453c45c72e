//! Keeps this controller's tails in step with its site: fetches those that it has missed, and
//! deletes those that the site must not keep.

use std::collections::BTreeSet;
use std::sync::Arc;

use fabric_daemon::beside;
use fabric_quic::connection::CallError;
use federation_core::is_purged;
use futures::{StreamExt, TryStreamExt, stream};
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;
use specs::wire::method::{Rpc, rpc};
use specs::wire::output::{TailFetch, TailListQuery, TailNames, TailPage};

use crate::data_dir::file_system::free_bytes;
use crate::data_dir::task_outputs::job_of;
use crate::reachability::controller_calls::{OtherController, call_controller, other_controllers};
use crate::request::decode;
use crate::shared::Shared;

const POLL_INTERVAL: Millis = Millis(1_000);
const DELETION_INTERVAL: Millis = Millis(5_000);
/// The pause after a controller of an earlier release has refused, or this disk is full.
const REFUSAL_PAUSE: Millis = Millis(60_000);
const PAGE_NAMES: usize = 20_000;
const FETCHES_IN_FLIGHT: usize = 8;

/// Copies the tails of each other controller once. A majority has each tail, and this restores
/// that majority after a controller is added or replaced.
pub(crate) async fn fetch_missing(shared: Arc<Shared>) {
    let mut copied = BTreeSet::new();
    loop {
        let mut pause = POLL_INTERVAL;
        // Only members receive new tails.
        let is_member = shared.group.members().iter().any(|member| member.id == shared.id);
        let mut others = other_controllers(&shared);
        others.retain(|other| is_member && !copied.contains(&other.id));
        let copies = others.iter().map(|other| copy_all(&shared, other));
        for (other, outcome) in others.iter().zip(futures::future::join_all(copies).await) {
            let Err(fault) = outcome else {
                copied.insert(other.id);
                continue;
            };
            tracing::debug!(controller = %other.id, %fault, "cannot copy job output yet");
            if [FaultCode::Unimplemented, FaultCode::DiskFull].contains(&fault.code) {
                pause = REFUSAL_PAUSE;
            }
        }
        shared.env.sleep(pause).await;
    }
}

async fn copy_all(shared: &Arc<Shared>, other: &OtherController) -> Result<(), Fault> {
    let mut query = TailListQuery { after: String::new() };
    loop {
        let TailNames { mut names } = call(shared, other, rpc::OutputList, &query).await?;
        let Some(last) = names.last() else { return Ok(()) };
        query.after.clone_from(last);
        let missing = on_disk(shared, move |shared| {
            names.retain(|name| !shared.outputs.has_complete(name));
            names
        });
        let copies = stream::iter(missing.await?).map(|name| copy(shared, other, name));
        copies.buffer_unordered(FETCHES_IN_FLIGHT).try_collect::<()>().await?;
    }
}

async fn copy(shared: &Arc<Shared>, other: &OtherController, name: String) -> Result<(), Fault> {
    if is_deleted(shared, &name, true).await {
        return Ok(());
    }
    let mut next_stream = Some(0);
    while let Some(first_stream) = next_stream {
        let request = TailFetch { name: name.clone(), first_stream };
        let page = match call(shared, other, rpc::OutputFetch, &request).await {
            Err(fault) if fault.code == FaultCode::NotFound => break,
            page => page?,
        };
        next_stream = page.next_stream;
        let kept =
            on_disk(shared, move |it| it.outputs.keep_copy(&page, free_bytes(&it.local.dir)));
        kept.await?.map_err(|error| Fault::new(FaultCode::DiskFull, error.to_string()))?;
    }
    Ok(())
}

pub(crate) async fn list(shared: &Arc<Shared>, query: TailListQuery) -> Result<TailNames, Fault> {
    let names = on_disk(shared, |shared| shared.outputs.names()).await?.into_iter();
    Ok(TailNames { names: names.filter(|name| *name > query.after).take(PAGE_NAMES).collect() })
}

pub(crate) async fn page(shared: &Arc<Shared>, request: TailFetch) -> Result<TailPage, Fault> {
    let page = on_disk(shared, move |shared| shared.outputs.page(&request)).await?;
    page.ok_or_else(|| Fault::new(FaultCode::NotFound, "nothing was kept here"))
}

/// Deletes tails after `job files rm` and after a purge.
pub(crate) async fn follow_deletions(shared: Arc<Shared>) {
    let mut seen_deletion = None;
    let mut seen_purge = None;
    loop {
        shared.env.sleep(DELETION_INTERVAL).await;
        let deletion = shared.group.state().deleted_logs.values().max().copied();
        let purge = shared.group.state().purges.values().max().copied();
        if deletion == seen_deletion && purge == seen_purge {
            continue;
        }
        let Ok(names) = on_disk(&shared, |shared| shared.outputs.names()).await else { continue };
        for name in names {
            if is_deleted(&shared, &name, purge != seen_purge).await {
                let _ = on_disk(&shared, move |shared| shared.outputs.remove(&name)).await;
            }
            tokio::task::coop::consume_budget().await;
        }
        seen_deletion = deletion;
        seen_purge = purge;
    }
}

/// The check for a purge may read the archive.
async fn is_deleted(shared: &Shared, name: &str, checks_purges: bool) -> bool {
    let Some(id) = job_of(name) else { return false };
    let state = shared.group.state();
    if state.deleted_logs.contains(&id) {
        return true;
    }
    if !checks_purges || state.purges.is_empty() {
        return false;
    }
    if let Some(job) = state.jobs.get(&id) {
        return is_purged(&state, job);
    }
    shared.group.archived_job(id).await.ok().flatten().is_some_and(|job| is_purged(&state, &job))
}

async fn call<R: Rpc>(
    shared: &Shared,
    other: &OtherController,
    _: R,
    request: &R::Request,
) -> Result<R::Answer, Fault> {
    let answer = call_controller(shared, other, R::METHOD, request.encode(), R::METHOD.deadline());
    decode(&answer.await.map_err(CallError::into_fault)?)
}

async fn on_disk<T: Send + 'static>(
    shared: &Arc<Shared>,
    work: impl FnOnce(&Shared) -> T + Send + 'static,
) -> Result<T, Fault> {
    let shared = shared.clone();
    let done = beside::run("outputs", move || work(&shared)).await;
    done.map_err(|error| Fault::new(FaultCode::Busy, error.to_string()))
}
