//! Answers the requests of stores. No file content passes through here.

use std::net::{IpAddr, SocketAddr};

use fabric_quic::identity::Identity;
use federation_core::{
    Command, EvictFolders, FolderCaller, KeyCheck, RecordFolder, SpaceShortage, State, WriteKind,
    WriteOrigin, authenticate, check_list, check_node_key, check_read, check_write,
    select_dropped_copies, select_evictions,
};
use specs::fault::{Fault, FaultCode};
use specs::id::{KeyId, SiteId, StoreId};
use specs::job::files::FolderId;
use specs::wire::client::Empty;
use specs::wire::revocation::ReportTrailer;
use specs::wire::revocation::{HeldList, Revoked};
use specs::wire::store::{
    AccessGranted, AccessQuery, CopyQuery, FolderAccess, FolderCopies, StoreCaller, StoreOrders,
    StoreRecord, StoreReport,
};

use super::stores::invalid;
use crate::access::authenticate::check_store_key;
use crate::access::list_holders::ListHolder;
use crate::access::{audited, sealing};
use crate::request::ClientRequest;
use crate::shared::Shared;

pub(crate) async fn report(
    shared: &Shared,
    request: &ClientRequest,
    mut report: StoreReport,
) -> Result<StoreOrders, Fault> {
    let name = store_name(request)?;
    let trailer = ReportTrailer { next_key: report.next_key.clone(), ..ReportTrailer::default() };
    shared.list_holders.note(ListHolder::Store(name.clone()), trailer);
    if let Some(port) = report.address.strip_prefix(':') {
        let ip: IpAddr = request.address.parse().map_err(invalid)?;
        report.address = SocketAddr::new(ip, port.parse().map_err(invalid)?).to_string();
    }
    specs::address::check_list(&report.address).map_err(invalid)?;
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
    let mut orders =
        orders.ok_or_else(|| Fault::new(FaultCode::Busy, "the site begins a recovery"))?;
    sealing::open_for_store(shared, &mut orders);
    Ok(orders)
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
        FolderAccess::Read(id) if is_prefetch(shared, &caller, id)? => Ok(None),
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
    if write.folder.is_some()
        && !shared.with_leader(|leader, _| leader.takes_new_files(&state, store))?
    {
        check_takes_copy(&state, store, origin)?;
    }
    let folder = write.folder.as_ref().filter(|_| origin.is_some());
    let keepers = shared.with_leader(|leader, _| leader.keepers_beside(&state, store))?;
    let kind = WriteKind::of(&state, write, &keepers);
    let shortage = SpaceShortage { store, bytes: short_bytes, folder, kind };
    let evicted = make_room(shared, &state, &keepers, shortage);
    Ok(AccessGranted { evicted: evicted.await?, content_refusal })
}

fn is_prefetch(shared: &Shared, caller: &FolderCaller, id: &FolderId) -> Result<bool, Fault> {
    let FolderCaller::Node(node) = caller else { return Ok(false) };
    shared.with_leader(|leader, _| leader.may_prefetch(node, id))
}

/// Returns the folders that the store has to delete. It asks again if they are not enough.
async fn make_room(
    shared: &Shared,
    state: &State,
    keepers: &[StoreId],
    shortage: SpaceShortage<'_>,
) -> Result<Vec<FolderId>, Fault> {
    let at = shared.env.clock.wall();
    let dropped = select_dropped_copies(state, shortage, keepers, at);
    let mut folders = match &dropped {
        Some(dropped) => dropped.folders.clone(),
        None => select_evictions(state, shortage, at)?,
    };
    if folders.is_empty() {
        return Ok(folders);
    }
    let eviction = Command::EvictFolders(EvictFolders { folders: folders.clone(), at });
    shared.propose(dropped.map_or(eviction, Command::DropCopies)).await?;
    let state = shared.group.state();
    folders.retain(|id| state.folders.get(id).is_none_or(|it| !it.stores.contains(shortage.store)));
    Ok(folders)
}

/// Tells a sender how many copies its folder has. This site's log has none of another home's.
pub(crate) async fn copies(
    shared: &Shared,
    CopyQuery { caller, write }: CopyQuery,
) -> Result<FolderCopies, Fault> {
    let state = shared.confirm().await?;
    check_write(&state, &identify(shared, &state, &caller)?, &write)?;
    let folder = write.folder.ok_or_else(|| invalid("the write has no folder"))?;
    let copies =
        shared.with_leader(|leader, now| leader.handle_copy_query(now, &state, &folder.id));
    Ok(FolderCopies { state: copies? })
}

/// A store on standby takes only copies from the site's other stores.
fn check_takes_copy(
    state: &State,
    name: &StoreId,
    origin: Option<WriteOrigin>,
) -> Result<(), Fault> {
    let is_draining = state.stores.get(name).is_none_or(|store| store.is_draining);
    if origin == Some(WriteOrigin::Copy) && !is_draining {
        return Ok(());
    }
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
            // A store's connections outlast a rotation, so a replaced key may have certified the name.
            let trusts_name =
                matches!(check, KeyCheck::Unrecorded) && state.authority.former.is_empty();
            (matches!(check, KeyCheck::Known) || trusts_name).then_some(FolderCaller::Node(node))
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
