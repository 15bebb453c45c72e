//! The site and its holders move only forwards, and only to the keys that the operator has
//! prepared. Nothing that a removed controller has or signs outlasts a rotation, and no job notices
//! one. Source: `specs/decisions/certificates.md`.

use specs::id::KeyId;

use crate::access::world::proposal::Commit;
use crate::access::world::rotation::{FOUNDING_KEY, HeldKeys, key_bytes, key_of};
use crate::access::world::transit::Holder;
use crate::access::world::{AccessWorld, MAIN};
use crate::invariant::BrokenProperties;

/// Only the lists of a thief name this key.
pub(crate) const FORGED_REVOCATION: KeyId = KeyId(u128::MAX);

const PREPARED: &str = "only the prepared key follows a key";
const POWERLESS: &str = "a replaced key has no power";

pub(crate) fn on_commit(commit: &Commit<'_>) -> BrokenProperties {
    let Commit { before, after, .. } = commit;
    let mut found = BrokenProperties::new();
    let old = &before.authority.chain.records;
    let new = &after.authority.chain.records;
    if old == new {
        return found;
    }
    if !new.starts_with(old) || !is_genuine(&HeldKeys::of_site(after)) {
        found.push((PREPARED, format!("the site goes from {old:?} to {new:?}")));
    }
    if before.jobs != after.jobs || before.leases != after.leases || before.nodes != after.nodes {
        found.push(("a rotation disturbs no job", format!("at {}", after.revision)));
    }
    if !old.is_empty() && after.tokens.values().any(|token| token.used_by.0.is_empty()) {
        found.push((POWERLESS, "an open token outlasts the rotation".into()));
    }
    found
}

pub(crate) fn on_acceptance(holder: Holder, old: &HeldKeys, new: &HeldKeys) -> BrokenProperties {
    if is_genuine(new) && key_of(&new.ca) >= key_of(&old.ca) {
        return Vec::new();
    }
    vec![(PREPARED, format!("{holder:?} goes from {old:?} to {new:?}"))]
}

pub(crate) fn check(world: &AccessWorld) -> BrokenProperties {
    let state = &world.sites[MAIN].state;
    let mut found = BrokenProperties::new();
    for (key, site_key) in &world.rotation.directory_keys {
        if *site_key < world.site_key() && state.keys.contains(key) {
            found.push((POWERLESS, format!("{key} from an earlier directory is listed")));
        }
    }
    if state.is_revoked(FORGED_REVOCATION) {
        found.push((POWERLESS, "the site has merged a thief's list".into()));
    }
    found
}

/// The conditions that are not met yet.
pub(crate) fn pending(world: &AccessWorld) -> BrokenProperties {
    let chain = &world.sites[MAIN].state.authority.chain;
    if chain.records.len() < world.rotation.records {
        let detail = format!("{} of {} records", chain.records.len(), world.rotation.records);
        return vec![("a repeated command completes a rotation", detail)];
    }
    let holders = world.holders().into_iter();
    let late = holders.filter(|it| world.held_keys(*it).chain.next_key() != chain.next_key());
    late.map(|holder| ("every holder follows a rotation", format!("{holder:?}"))).collect()
}

fn is_genuine(keys: &HeldKeys) -> bool {
    let mut records = keys.chain.records.iter().zip(FOUNDING_KEY..);
    records.all(|(record, key)| key_of(&record.ca) == key && record.next == key_bytes(key + 1))
}
