//! Enrols, lists and removes stores.

use std::sync::atomic::Ordering;

use fabric_quic::identity::Identity;
use fabric_quic::pki::key_facts;
use federation_core::{
    Command, EnrolStore, RemoveStore, State, StoreRemoval, UpdateStore, built_in_store,
    last_live_copies, mark_full_stores, mark_single_copies, own_addresses, sole_files, store_views,
};
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, StoreId};
use specs::job::files::size_text;
use specs::version::ClusterVersion;
use specs::wire::client::{
    BuiltInStoreEnrol, SingleCopies, SoleFiles, StoreEnrol, StoreEnrolled, StoreOwner, StoreRemove,
    StoreRemoved, StoreViews,
};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

pub(crate) async fn enrol(
    shared: &Shared,
    request: &ClientRequest,
    enrol: StoreEnrol,
) -> Result<StoreEnrolled, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::FILES, "a store")?;
    admit(shared, request, &state, enrol, None).await
}

/// A controller enrols its built-in store at each start.
pub(crate) async fn enrol_built_in(
    shared: &Shared,
    request: &ClientRequest,
    BuiltInStoreEnrol { enrol, directory, address }: BuiltInStoreEnrol,
) -> Result<StoreEnrolled, Fault> {
    let Identity::Controller { id, .. } = request.caller else {
        return Err(Fault::new(FaultCode::Forbidden, "only a controller has a built-in store"));
    };
    specs::address::check(&address).map_err(invalid)?;
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::STORES, "a built-in store")?;
    let name = enrol.name.clone();
    let owner = StoreOwner { controller: id, directory };
    let enrolled = admit(shared, request, &state, enrol, Some(owner)).await?;
    // Messages about a store that never starts name its address too.
    if !state.stores.contains(&name) {
        let update = UpdateStore { name, address, max_bytes: 0, shared_dir: String::new() };
        shared.propose(Command::UpdateStore(update)).await?;
    }
    Ok(enrolled)
}

async fn admit(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    enrol: StoreEnrol,
    owner: Option<StoreOwner>,
) -> Result<StoreEnrolled, Fault> {
    let StoreEnrol { name, csr } = enrol;
    let identity = Identity::Store { site: shared.site.clone(), name: name.clone() };
    let certificate = shared.authority().issue(&shared.env, &identity, &csr.0).map_err(invalid)?;
    let key = key_facts(&shared.env.crypto, &certificate).map_err(invalid)?.id;
    let is_known =
        state.stores.get(&name).is_some_and(|it| it.key == key) && !state.is_revoked(key);
    // The restart of a built-in store is no event for the audit log.
    if owner.is_none() || !is_known {
        let command = EnrolStore { name, key, owner };
        audited::propose(shared, request, Command::EnrolStore(command)).await?;
    }
    Ok(StoreEnrolled { certificate: Blob(certificate), controllers: own_addresses(state) })
}

pub(super) fn invalid(error: impl ToString) -> Fault {
    Fault::new(FaultCode::InvalidArgument, error.to_string())
}

/// Refuses for the moment that this controller needs to enrol the first store of its site.
pub(super) fn check_store_started(shared: &Shared, state: &State) -> Result<(), Fault> {
    if state.stores.is_empty() && shared.local.awaits_store.load(Ordering::Relaxed) {
        return Err(Fault::new(FaultCode::Busy, "the built-in store is starting"));
    }
    Ok(())
}

/// Refuses `traffic` at a site that has no store to relay it.
pub(super) fn require_store(shared: &Shared, state: &State, traffic: &str) -> Result<(), Fault> {
    check_store_started(shared, state)?;
    if !state.stores.is_empty() {
        return Ok(());
    }
    let message = format!("{traffic} pass through a store, and {} has no store", shared.site);
    Err(Fault::new(FaultCode::NotFound, message)
        .with_hint("an admin starts one with `federation store serve`"))
}

pub(crate) async fn list(shared: &Shared) -> Result<StoreViews, Fault> {
    let state = shared.confirm().await?;
    check_store_started(shared, &state)?;
    let mut stores = shared.with_leader(|leader, now| store_views(&state, leader, now))?;
    mark_full_stores(&state, &mut stores, shared.env.clock.wall());
    mark_single_copies(&state, &mut stores, shared.env.clock.wall());
    Ok(StoreViews { revision: state.revision, stores })
}

/// Takes the next step of a removal. The client repeats the request until it is done.
pub(crate) async fn remove(
    shared: &Shared,
    request: &ClientRequest,
    StoreRemove { name, force, undo }: StoreRemove,
) -> Result<StoreRemoved, Fault> {
    let state = shared.confirm().await?;
    let views = shared.with_leader(|leader, now| store_views(&state, leader, now))?;
    let Some(view) = views.iter().find(|view| view.store.name == name) else {
        let fault = Fault::new(FaultCode::NotFound, format!("there is no store {name}"));
        return Err(fault.with_hint("see `federation store ls`"));
    };
    let keepers = shared.with_leader(|leader, _| leader.keepers_beside(&state, &name))?;
    let SingleCopies { folders: sole, bytes: sole_bytes, .. } =
        last_live_copies(&state, &keepers, &name);
    let has_target = state.stores.iter().any(|(other, it)| *other != name && !it.is_draining);
    let is_draining = state.stores.get(&name).is_some_and(|store| store.is_draining);
    if sole > 0 && !has_target && !force && !undo {
        let message = format!("no other store could take the folders of {name} ({sole})");
        let hint = "start another store first; with --force these files are lost";
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    // A store that is down may hold the results of guests, unless it never ran.
    let is_heard = view.is_up || view.store.address.is_empty();
    let step = if undo {
        Some(StoreRemoval::Undo)
    } else if force {
        Some(StoreRemoval::Force)
    } else if !is_draining {
        Some(StoreRemoval::Drain)
    } else {
        (sole == 0 && view.pending == 0 && is_heard).then_some(StoreRemoval::Complete)
    };
    if let Some(step) = step {
        let command = RemoveStore { name: name.clone(), step };
        audited::propose(shared, request, Command::RemoveStore(command)).await?;
    }
    let obstacle = if !is_heard {
        format!("{} is down; start it, or give up its files with --force", view.store)
    } else if sole == 0 && view.pending > 0 {
        "it has files of guests that are not at their homes yet".to_owned()
    } else if sole > 0 && views.iter().all(|it| it.store.name == name || !it.is_up) {
        "no other store is up".to_owned()
    } else {
        shared.with_leader(|leader, _| leader.copy_obstacle(&name))?
    };
    let is_done = !shared.group.state().stores.contains(&name);
    // A store that is down may return with its copies.
    let lost = is_done.then(|| sole_files(&state, &name));
    Ok(StoreRemoved {
        is_done,
        sole_bytes: lost.as_ref().map_or(sole_bytes, |lost| lost.bytes),
        sole_folders: lost.as_ref().map_or(sole, |lost| lost.folders),
        obstacle,
        lost: lost.filter(|lost| lost.folders > 0),
        is_down: !is_heard,
    })
}

/// Removes the built-in store of a controller that is about to be removed. Returns the files that
/// were given up.
pub(super) async fn remove_built_in(
    shared: &Shared,
    request: &ClientRequest,
    controller: ControllerId,
    is_forced: bool,
) -> Result<Option<SoleFiles>, Fault> {
    let state = shared.confirm().await?;
    let Some(name) = built_in_store(&state, controller) else { return Ok(None) };
    let files = sole_files(&state, name);
    let views = shared.with_leader(|leader, now| store_views(&state, leader, now))?;
    let has_guest_files = views.iter().any(|view| view.store.name == *name && view.pending > 0);
    if !is_forced && files.folders > 0 {
        let what = format!("{} of files that no other store has", size_text(files.bytes));
        return Err(holds_files(name, controller, &what));
    }
    let keepers = shared.with_leader(|leader, _| leader.keepers_beside(&state, name))?;
    if !is_forced && last_live_copies(&state, &keepers, name).folders > 0 {
        return Err(holds_files(
            name,
            controller,
            "files whose other copy is in a store that is down",
        ));
    }
    if !is_forced && has_guest_files {
        return Err(holds_files(
            name,
            controller,
            "files of guests that are not at their homes yet",
        ));
    }
    let step = if is_forced { StoreRemoval::Force } else { StoreRemoval::Complete };
    let command = RemoveStore { name: name.clone(), step };
    audited::propose(shared, request, Command::RemoveStore(command)).await?;
    if shared.group.state().stores.contains(name) {
        let command = RemoveStore { name: name.clone(), step: StoreRemoval::Undo };
        audited::propose(shared, request, Command::RemoveStore(command)).await?;
        return Err(holds_files(name, controller, "files that have just arrived"));
    }
    Ok(Some(files).filter(|files| files.folders > 0))
}

fn holds_files(name: &StoreId, controller: ControllerId, what: &str) -> Fault {
    let message = format!("the store {name} of controller {controller} holds {what}");
    Fault::new(FaultCode::Conflict, message).with_hint(format!(
        "start a separate store and run `federation store rm {name}` first, or move the store with \
         `federation controller replace {controller}`; with --force these files are lost"
    ))
}
