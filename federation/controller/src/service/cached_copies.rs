//! Tells nodes, stores and hosts which of their cached copies they have to delete.

use fabric_quic::identity::Identity;
use federation_core::{CacheCheck, check_hosted_copies};
use futures::future::join_all;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::unit::Millis;
use specs::wire::cached_copies::{CachedCopies, HostedCopies, ObsoleteCopies, StoredCopies};
use specs::wire::method::Method;

use crate::reachability::peer_calls::call_peer;
use crate::shared::Shared;

/// A home that takes longer does not delay the answers of the others.
const HOME_TIMEOUT: Millis = Millis(10_000);

pub(crate) async fn for_node(
    shared: &Shared,
    caller: &Identity,
    copies: CachedCopies,
) -> Result<ObsoleteCopies, Fault> {
    let Identity::Agent { node, .. } = caller else {
        return Err(Fault::new(FaultCode::Forbidden, format!("{caller} is not a node")));
    };
    let state = shared.confirm_for_agent().await?;
    let check = shared.run_long(move || CacheCheck::of_node(&state, node, copies));
    Ok(ask_homes(shared, check, false).await)
}

pub(crate) async fn for_store(
    shared: &Shared,
    stored: StoredCopies,
) -> Result<ObsoleteCopies, Fault> {
    let copies = CachedCopies { folders: stored.folders, pool_uids: Vec::new() };
    let state = shared.confirm().await?;
    let check = shared.run_long(move || CacheCheck::new(&state, copies));
    Ok(ask_homes(shared, check, !stored.are_partial).await)
}

pub(crate) async fn for_host(
    shared: &Shared,
    host: &SiteId,
    copies: HostedCopies,
) -> Result<ObsoleteCopies, Fault> {
    let state = shared.confirm().await?;
    if copies.are_stored {
        shared.with_leader(|leader, now| {
            leader.handle_stored_copies(now, &state, host, &copies.folders);
        })?;
    }
    Ok(shared.run_long(|| check_hosted_copies(&state, host, &copies)))
}

async fn ask_homes(shared: &Shared, mut check: CacheCheck, are_stored: bool) -> ObsoleteCopies {
    let homes: Vec<SiteId> = check.questions().keys().cloned().collect();
    let mut calls = Vec::new();
    for (home, question) in check.questions() {
        calls.push(ask_home(shared, home, HostedCopies { are_stored, ..question.clone() }));
    }
    let answers = join_all(calls).await;
    for (home, answer) in homes.iter().zip(answers) {
        if let Some(answer) = answer {
            check.handle_answer(home, answer);
        }
    }
    shared.run_long(|| check.finish(&shared.group.state()))
}

/// None if the home is unreachable, or of an earlier release.
async fn ask_home(
    shared: &Shared,
    home: &SiteId,
    question: HostedCopies,
) -> Option<ObsoleteCopies> {
    let state = shared.group.state();
    if !shared.with_leader(|leader, _| leader.checks_copies(&state, home)).ok()? {
        return None;
    }
    drop(state);
    let call = call_peer(shared, home, Method::PeerCacheCheck, question.encode(), Millis::ZERO);
    let answer = shared.env.timeout(HOME_TIMEOUT, Box::pin(call)).await.ok()?.ok()?;
    ObsoleteCopies::decode(&answer).ok()
}
