//! Answers the requests of stores. No file content passes through here.

use std::net::{IpAddr, SocketAddr};

use fabric_quic::identity::Identity;
use federation_core::{
    Command, EvictFolders, FolderCaller, KeyCheck, RecordFolder, SpaceShortage, State, WriteOrigin,
    authenticate, check_list, check_node_key, check_read, check_write, select_evictions,
    takes_new_files,
};
use specs::fault::{Fault, FaultCode};
use specs::id::{KeyId, SiteId, StoreId};
use specs::wire::client::Empty;
use specs::wire::revocation::{HeldList, Revoked};
use specs::wire::store::{
    AccessGranted, AccessQuery, FolderAccess, StoreCaller, StoreOrders, StoreRecord, StoreReport,
    WriteRequest,
};

use super::stores::invalid;
use crate::access::audited;
use crate::access::authenticate::check_store_key;
use crate::request::ClientRequest;
use crate::shared::Shared;

pub(crate) async fn report(
    shared: &Shared,
    request: &ClientRequest,
    mut report: StoreReport,
) -> Result<StoreOrders, Fault> {
    let name = store_name(request)?;
    if let Some(port) = report.address.strip_prefix(':') {
        let ip: IpAddr = request.address.parse().map_err(invalid)?;
        report.address = SocketAddr::new(ip, port.parse().map_err(invalid)?).to_string();
    }
    specs::address::check(&report.address).map_err(invalid)?;
    let mut state = shared.confirm().await?;
    let news =
        shared.with_leader(|leader, now| leader.handle_store_report(now, &state, name, &report))?;
    if news.needs_plan {
        shared.plan.notify_one();
    }
    if !news.commands.is_empty() {
        shared.propose_all(&news.commands).await?;
        state = shared.confirm().await?;
    }
    let orders =
        shared.with_leader(|leader, now| leader.store_orders(now, &state, name, &report))?;
    orders.ok_or_else(|| Fault::new(FaultCode::Busy, "the site begins a recovery"))
}

/// Decides whether the caller of a store may read or write, and evicts folders for a write.
pub(crate) async fn access(
    shared: &Shared,
    request: &ClientRequest,
    AccessQuery { caller, access, short_bytes, limits_reads }: AccessQuery,
) -> Result<AccessGranted, Fault> {
    let store = store_name(request)?;
    let state = shared.confirm().await?;
    let mut content_refusal = None;
    let checked = identify(shared, &state, &caller).and_then(|caller| match &access {
        FolderAccess::Read(id) if limits_reads => {
            content_refusal = check_read(&state, &caller, id).err();
            check_list(&state, &caller, id).map(|()| None)
        }
        FolderAccess::Read(id) => check_read(&state, &caller, id).map(|()| None),
        FolderAccess::Write(write) => check_write(&state, &caller, write),
    });
    let origin = checked.inspect_err(|fault| note_refusal(shared, request, &caller, fault))?;
    let FolderAccess::Write(write) = &access else {
        return Ok(AccessGranted { evicted: Vec::new(), content_refusal });
    };
    check_takes_files(&state, store, write)?;
    let is_counted = matches!(origin, Some(WriteOrigin::Upload | WriteOrigin::Attempt));
    let folder = write.folder.as_ref().filter(|_| is_counted);
    let at = shared.env.clock.wall();
    let mut evicted =
        select_evictions(&state, SpaceShortage { store, bytes: short_bytes, folder }, at)?;
    if !evicted.is_empty() {
        shared
            .propose(Command::EvictFolders(EvictFolders { folders: evicted.clone(), at }))
            .await?;
        let state = shared.group.state();
        evicted.retain(|id| !state.folders.contains(id));
    }
    Ok(AccessGranted { evicted, content_refusal })
}

fn check_takes_files(state: &State, name: &StoreId, write: &WriteRequest) -> Result<(), Fault> {
    if write.folder.is_none() || takes_new_files(state, name) {
        return Ok(());
    }
    let is_draining = state.stores.get(name).is_none_or(|store| store.is_draining);
    let why = if is_draining { "is being removed" } else { "is on standby" };
    Err(Fault::new(FaultCode::Unreachable, format!("the store {name} {why}")))
}

/// Records a write that the store has synced. The caller's rights may have changed since it began.
pub(crate) async fn record(
    shared: &Shared,
    request: &ClientRequest,
    StoreRecord { caller, write }: StoreRecord,
) -> Result<Empty, Fault> {
    let store = store_name(request)?.clone();
    let state = shared.confirm().await?;
    let mut sender = shared.site.clone();
    let mut origin = Some(WriteOrigin::Restore);
    if let Some(caller) = &caller {
        let caller = identify(shared, &state, caller)?;
        origin = check_write(&state, &caller, &write)?;
        if let FolderCaller::Store(site) = caller {
            sender = site;
        }
    }
    let origin = origin.ok_or_else(|| invalid("the files are of another home"))?;
    let command = RecordFolder { store, origin, sender, write, at: shared.env.clock.wall() };
    shared.propose(Command::RecordFolder(command)).await?;
    Ok(Empty {})
}

pub(super) fn store_name(request: &ClientRequest) -> Result<&StoreId, Fault> {
    let Identity::Store { name, .. } = &request.caller else {
        return Err(Fault::new(FaultCode::Forbidden, format!("{} is not a store", request.caller)));
    };
    Ok(name)
}

/// Checks the key of a store's caller. The store has verified its certificate.
pub(super) fn identify(
    shared: &Shared,
    state: &State,
    caller: &StoreCaller,
) -> Result<FolderCaller, Fault> {
    let identity = Identity::parse(&caller.identity).map_err(invalid)?;
    let is_own = identity.site() == Some(&shared.site);
    let found = match identity {
        Identity::User { user, .. } if is_own => {
            let principal = authenticate(state, caller.key, shared.env.clock.wall())?;
            (principal.user == user).then_some(FolderCaller::User(principal))
        }
        Identity::Agent { node, .. } if is_own => {
            let check = check_node_key(state, &node, caller.key);
            matches!(check, KeyCheck::Known | KeyCheck::Unrecorded)
                .then_some(FolderCaller::Node(node))
        }
        Identity::Store { site, name } if is_own => {
            check_store_key(state, &name, Some(caller.key)).ok().map(|()| FolderCaller::Store(site))
        }
        Identity::Store { site, .. } => {
            is_of_peer(state, &site, caller.key).then_some(FolderCaller::Store(site))
        }
        Identity::User { .. }
        | Identity::Agent { .. }
        | Identity::Controller { .. }
        | Identity::Anonymous => None,
    };
    // Not `forbidden`, after which a sender would delete files: a restored site may lack a key.
    let message = format!("the site does not accept the key of {}", caller.identity);
    found.ok_or_else(|| Fault::new(FaultCode::TokenInvalid, message))
}

fn is_of_peer(state: &State, site: &SiteId, key: KeyId) -> bool {
    let list = state.peer_revocations.get(site).and_then(HeldList::whole);
    let mut entries = list.iter().flat_map(|list| &list.entries);
    state.peers.contains(site)
        && !entries.any(|entry| matches!(&entry.subject, Revoked::Key(it) if it.key == key))
}

/// Records the store's caller as the actor, and the store as the object.
fn note_refusal(shared: &Shared, request: &ClientRequest, caller: &StoreCaller, fault: &Fault) {
    if !matches!(fault.code, FaultCode::Forbidden | FaultCode::TokenInvalid) {
        return;
    }
    let identity = Identity::parse(&caller.identity).unwrap_or(Identity::Anonymous);
    let refused = ClientRequest::own(identity, caller.key, request.method, Vec::new());
    let object = store_name(request).map(|name| format!("store/{name}")).unwrap_or_default();
    audited::note_refusal(shared, &refused, &object, fault.code);
}
