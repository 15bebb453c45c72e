//! Which stores take new files, and which files only one store has.

use specs::id::{ControllerId, StoreId};
use specs::job::files::FolderId;

use crate::state::{State, Store, StoredFolder};

/// True if the store is built in, and the site has a separate store that has run and is not being
/// removed.
pub fn is_standby(state: &State, store: &Store) -> bool {
    let mut separate = state.stores.values().filter(|it| it.owner.is_none());
    store.owner.is_some() && separate.any(|it| !it.address.is_empty() && !it.is_draining)
}

/// False for an unknown store, for one that is being removed, and for one on standby.
#[must_use]
pub fn takes_new_files(state: &State, name: &StoreId) -> bool {
    state.stores.get(name).is_some_and(|store| !store.is_draining && !is_standby(state, store))
}

/// True if the store is built into a controller that is no member any more.
pub fn is_orphaned(state: &State, name: &StoreId) -> bool {
    let owner = state.stores.get(name).and_then(|store| store.owner.as_ref());
    owner.is_some_and(|owner| !state.controllers.contains(&owner.controller))
}

/// The built-in store of a controller.
#[must_use]
pub fn built_in_store(state: &State, controller: ControllerId) -> Option<&StoreId> {
    let mut stores = state.stores.iter();
    let found =
        stores.find(|(_, it)| it.owner.as_ref().is_some_and(|it| it.controller == controller));
    found.map(|(name, _)| name)
}

/// The folders that no other store keeps.
pub fn sole_folders<'a>(
    state: &'a State,
    store: &'a StoreId,
) -> impl Iterator<Item = (&'a FolderId, &'a StoredFolder)> {
    state.folders.iter().filter(move |(_, folder)| {
        let mut others = folder.stores.iter().filter(|name| *name != store);
        folder.stores.contains(store)
            && !others.any(|name| state.stores.get(name).is_some_and(|it| !it.is_draining))
    })
}
