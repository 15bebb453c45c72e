//! Brings a new signing key to the controllers, and makes each use the key that the state names.
//!
//! ```text
//!   leader ──key──▶ a majority stores it as pending ──▶ the record is committed ──▶ each activates
//!   a member without the pending key ──fetches all keys──▶ any member that has activated it
//! ```
//!
//! A key passes only to a connection whose own key the state lists, because the thief of the
//! current signing key can make any certificate.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::atomic_file::{self, Flush, PRIVATE_MODE};
use fabric_quic::identity::Identity;
use fabric_quic::pki::offline_key::OfflineKey;
use fabric_quic::pki::{Authority, pin_of};
use fabric_quic::service::Request;
use fabric_quic::trust::rotation;
use federation_core::{KeyHolder, SiteAuthority, State, is_key_listed, member_keys};
use federation_raft::REACHABLE_SPAN;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::ControllerId;
use specs::text::error_chain;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::method::Method;

use crate::data_dir::key_ring::{AUTHORITY_DIR, KeyRing};
use crate::reachability::controller_calls::{call_member, other_controllers};
use crate::request::decode;
use crate::shared::Shared;

const CHECK_INTERVAL: Millis = Millis(500);
/// An activation closes connections. It waits this long, so that its request is answered first.
const ACTIVATION_DELAY: Millis = Millis(100);
const RETRY_DELAY: Millis = Millis(5_000);

specs::message! {
    pub struct PendingKey {
        /// The number of the key that it will replace.
        1 => replaces: u64,
        /// PKCS#8; a secret.
        2 => key: Blob,
    }

    /// Asks for all keys, if there is a later one than this.
    pub struct KeyRingQuery {
        1 => number: u64,
    }
}

/// Refuses requests while the state names a later key than this controller uses.
pub(crate) fn check_current(shared: &Shared, state: &State) -> Result<(), Fault> {
    if shared.keys.borrow().number() >= state.authority.former.len() {
        return Ok(());
    }
    let message = format!("controller {} is changing to the site's new key", shared.id);
    Err(Fault::new(FaultCode::Busy, message))
}

/// Stores the key here and at a majority, so that any later majority has it.
pub(crate) async fn distribute(shared: &Shared, pending: &PendingKey) -> Result<(), Fault> {
    store_pending(shared, pending)?;
    let method = Method::MemberKeyStore;
    let others = other_controllers(shared);
    let calls = others
        .iter()
        .map(|it| call_member(shared, it, method, pending.encode(), method.deadline()));
    let mut failures = Vec::new();
    for (other, answer) in others.iter().zip(join_all(calls).await) {
        if let Err(error) = answer {
            failures.push(format!("{}: {}", other.id, error.into_fault().message));
        }
    }
    if failures.len() * 2 <= others.len() {
        return Ok(());
    }
    let message = format!("no majority has stored the new key; {}", failures.join("; "));
    Err(Fault::new(FaultCode::Busy, message)
        .with_hint("see `federation doctor`, and repeat the command"))
}

pub(crate) fn answer_store(shared: &Shared, request: &Request) -> Result<Bytes, Fault> {
    calling_member(&shared.group.state(), request)?;
    store_pending(shared, &decode(&request.body)?).map(|()| Bytes::new())
}

pub(crate) fn answer_fetch(shared: &Shared, request: &Request) -> Result<Bytes, Fault> {
    let KeyRingQuery { number } = decode(&request.body)?;
    let ring = shared.key_ring();
    let state = shared.group.state();
    let member = calling_member(&state, request)?;
    // A state from before the rotation may list a controller that was removed.
    if ring.number() as u64 <= number || state.authority.former.len() < ring.number() {
        return Err(Fault::new(FaultCode::NotFound, "this controller has no later key"));
    }
    tracing::info!(%member, "sending the site's signing keys to a controller that lacks one");
    Ok(ring.encode().into())
}

fn calling_member(state: &State, request: &Request) -> Result<ControllerId, Fault> {
    if let Identity::Controller { id, .. } = &request.caller
        && let Some(key) = request.connection.peer_key()
        && state.controllers.contains(id)
        && is_key_listed(state, &KeyHolder::Controller(*id), key.id)
    {
        return Ok(*id);
    }
    Err(Fault::new(FaultCode::Forbidden, format!("{} is not a member", request.caller)))
}

fn store_pending(shared: &Shared, pending: &PendingKey) -> Result<(), Fault> {
    if shared.key_ring().number() as u64 != pending.replaces {
        return Err(Fault::new(FaultCode::Busy, "another rotation is in progress"));
    }
    let key = OfflineKey::from_secret(&shared.env, &pending.key.0)
        .map_err(|error| Fault::new(FaultCode::InvalidArgument, error_chain(&error)))?;
    let path = pending_path(shared, key.pin(&shared.env));
    // A repeated request may overlap with the first.
    let draft = path.with_extension(format!("{:x}.tmp", shared.env.random_u64()));
    let written: io::Result<()> = shared.env.block_in_place(|| {
        atomic_file::replace(&path, &draft, PRIVATE_MODE, Flush::All, key.secret())
    });
    written.map_err(|error| {
        Fault::new(FaultCode::Internal, format!("cannot write {}: {error}", path.display()))
    })
}

/// Each key has its own file, so that no request replaces the key of a committed record.
fn pending_path(shared: &Shared, pin: [u8; 32]) -> PathBuf {
    let name = u128::from_be_bytes(pin.first_chunk().copied().unwrap_or_default());
    shared.local.dir.join(AUTHORITY_DIR).join(format!("pending-{name:032x}"))
}

/// Keeps this controller's keys and its trust in its own site up to date with the state.
pub(crate) async fn follow(shared: Arc<Shared>) {
    let mut exempted = BTreeSet::new();
    loop {
        if shared.group.version() >= ClusterVersion::KEY_ROTATION {
            let agreed = shared.group.inspect(|state| state.authority.0.clone());
            let members = shared.group.inspect(member_keys);
            if members != exempted {
                shared.trust.exempt(&shared.site, members.clone());
                exempted = members;
            }
            catch_up(&shared, &agreed).await;
        }
        let _ = shared.env.timeout(CHECK_INTERVAL, shared.authority_changed.notified()).await;
    }
}

async fn catch_up(shared: &Shared, agreed: &SiteAuthority) {
    let Some(ring) = next_ring(shared, agreed).await else { return };
    shared.env.sleep(ACTIVATION_DELAY).await;
    if let Err(error) = shared.env.block_in_place(|| activate(shared, ring)) {
        tracing::error!(
            error,
            "cannot store the site's signing keys; this controller cannot follow a rotation until \
             a retry succeeds"
        );
        shared.env.sleep(RETRY_DELAY).await;
    }
}

/// None if this controller is up to date, or cannot get the key yet.
async fn next_ring(shared: &Shared, agreed: &SiteAuthority) -> Option<KeyRing> {
    let ring = shared.key_ring();
    let chain = &agreed.chain;
    if chain.current() == Some(ring.current().certificate()) && chain != ring.chain() {
        return Some(ring.prepared(chain.clone()));
    }
    if agreed.former.len() == ring.number() + 1
        && let Some(authority) = chain.current().and_then(|ca| load_pending(shared, ca))
    {
        return Some(ring.rotated(authority, chain.clone()));
    }
    // A leader that has joined meanwhile is not accepted before its signing key is known.
    if agreed.former.len() > ring.number() || !shared.has_majority_within(REACHABLE_SPAN) {
        return fetch(shared, &ring, agreed).await;
    }
    None
}

fn load_pending(shared: &Shared, ca: &[u8]) -> Option<Authority> {
    let key = fs::read(pending_path(shared, pin_of(&shared.env, ca).ok()?)).ok()?;
    Authority::from_parts(&shared.env, ca, &key).ok()
}

async fn fetch(shared: &Shared, own: &KeyRing, agreed: &SiteAuthority) -> Option<KeyRing> {
    let method = Method::MemberKeyFetch;
    let query = KeyRingQuery { number: own.number() as u64 };
    let others = other_controllers(shared);
    let mut calls: FuturesUnordered<_> = others
        .iter()
        .map(|other| call_member(shared, other, method, query.encode(), method.deadline()))
        .collect();
    let trusted = own.current().certificate();
    while let Some(answer) = calls.next().await {
        let ring = answer.ok().and_then(|bytes| KeyRing::decode(&shared.env, &bytes));
        let Some(ring) = ring.filter(|ring| ring.number() > own.number()) else { continue };
        let is_agreed = agreed.former.len() == ring.number() && agreed.chain == *ring.chain();
        if is_agreed || rotation::accepts(&shared.env.crypto, own.chain(), trusted, ring.chain()) {
            return Some(ring);
        }
    }
    None
}

/// The trust changes before the key is used, so that the new key signs nothing for a caller that
/// only the old key has certified.
fn activate(shared: &Shared, ring: KeyRing) -> Result<(), String> {
    ring.save(&shared.local.dir.join(AUTHORITY_DIR)).map_err(|error| error_chain(&error))?;
    for authority in ring.all() {
        let _ = fs::remove_file(pending_path(shared, authority.pin()));
    }
    ring.install(&shared.trust).map_err(|error| error_chain(&error))?;
    tracing::info!(number = ring.number(), "the record of the site's signing key is in effect");
    shared.keys.send_replace(Arc::new(ring));
    shared.list_holders.forget_signatures();
    Ok(())
}
