//! The enrolment, the settings and the removal of stores.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::wire::client::StoreOwner;
use specs::wire::parts::STORES_MAX;
use specs::wire::revocation::{Revoked, RevokedKey};

use super::folders;
use crate::apply::access::revocations;
use crate::apply::effect::{Effect, Effects};
use crate::command::{EnrolStore, RemoveStore, Reply, StoreRemoval, UpdateStore};
use crate::rules::files::stores::sole_folders;
use crate::state::{State, Store};

pub(crate) fn enrol(state: &mut State, fx: &mut Effects, command: &EnrolStore) -> Reply {
    let EnrolStore { name, key, owner } = command;
    if state.is_revoked(*key) {
        let fault = Fault::new(FaultCode::Forbidden, format!("the store {name} was removed"));
        return Reply::Refused(fault.with_hint("start a new store with an empty directory"));
    }
    if let Some(known) = state.stores.get(name) {
        if known.key == *key {
            return Reply::NoOp("the store is enrolled");
        }
        if may_take_over(state, known, owner.as_ref()) {
            return take_over(state, fx, command);
        }
        let fault = Fault::new(FaultCode::Conflict, format!("another store is named {name}"));
        let hint = format!("choose another --name, or run `federation store rm {name}`");
        return Reply::Refused(fault.with_hint(hint));
    }
    if state.stores.len() >= STORES_MAX {
        let message = format!("the site has {STORES_MAX} stores, which is the limit");
        return Reply::Refused(Fault::new(FaultCode::Conflict, message));
    }
    let store = Store {
        key: *key,
        address: String::new(),
        max_bytes: 0,
        shared_dir: String::new(),
        is_draining: false,
        owner: owner.clone(),
    };
    state.agreed.stores.insert(name.clone(), store);
    Reply::Done
}

/// A controller may take over the built-in store of one that it replaces, or that is no member.
fn may_take_over(state: &State, store: &Store, new: Option<&StoreOwner>) -> bool {
    let (Some(old), Some(new)) = (&store.owner, new) else { return false };
    let replaced = state.controllers.get(&new.controller).and_then(|it| it.replaces);
    !state.controllers.contains(&old.controller) || replaced == Some(old.controller)
}

/// The store keeps its folders and gets a new key. The old key is revoked, so that the directory
/// that was copied cannot run beside its copy.
fn take_over(state: &mut State, fx: &mut Effects, command: &EnrolStore) -> Reply {
    let Some(store) = state.agreed.stores.get_mut(&command.name) else {
        return Reply::NoOp("there is no such store");
    };
    let key = core::mem::replace(&mut store.key, command.key);
    store.owner.clone_from(&command.owner);
    revocations::revoke(state, fx, [Revoked::Key(RevokedKey { key })].into(), None);
    sync_peers(state, fx);
    Reply::Done
}

pub(crate) fn update(state: &mut State, fx: &mut Effects, command: &UpdateStore) -> Reply {
    let Some(store) = state.agreed.stores.get_mut(&command.name) else {
        return Reply::NoOp("there is no such store");
    };
    store.address.clone_from(&command.address);
    store.max_bytes = command.max_bytes;
    store.shared_dir.clone_from(&command.shared_dir);
    sync_peers(state, fx);
    Reply::Done
}

pub(crate) fn remove(state: &mut State, fx: &mut Effects, command: &RemoveStore) -> Reply {
    let name = &command.name;
    let Some(store) = state.agreed.stores.get_mut(name) else {
        return Reply::NoOp("there is no such store");
    };
    store.is_draining = command.step != StoreRemoval::Undo;
    let key = store.key;
    sync_peers(state, fx);
    let is_due = match command.step {
        StoreRemoval::Drain | StoreRemoval::Undo => false,
        StoreRemoval::Complete => sole_folders(state, name).next().is_none(),
        StoreRemoval::Force => true,
    };
    if !is_due {
        return Reply::Done;
    }
    let held = state.folders.iter().filter(|(_, folder)| folder.stores.contains(name));
    let held: Vec<_> = held.map(|(id, _)| id.clone()).collect();
    folders::remove_copies(state, name, &held);
    state.agreed.stores.remove(name);
    revocations::revoke(state, fx, [Revoked::Key(RevokedKey { key })].into(), None);
    fx.insert(Effect::Plan);
    Reply::Done
}

fn sync_peers(state: &State, fx: &mut Effects) {
    for peer in state.peers.keys() {
        fx.insert(Effect::SyncPeer(peer.clone()));
    }
}
