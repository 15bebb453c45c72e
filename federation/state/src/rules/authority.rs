//! The conditions for a rotation of the site's key, and the keys that outlast one.

use alloc::collections::BTreeSet;
use alloc::format;

use specs::fault::{Fault, FaultCode};
use specs::id::KeyId;

use crate::command::RotateAuthority;
use crate::state::State;
use crate::state::access::KeyHolder;

/// Checks a rotation before its key is distributed, and again when it is applied.
///
/// # Errors
/// `conflict` for another key than the prepared one, and `busy` if a repetition may succeed.
pub fn check_rotation(state: &State, command: &RotateAuthority) -> Result<(), Fault> {
    let chain = &state.authority.chain;
    let mut kept = [].as_slice();
    if !command.is_unprepared {
        check_prepared(state, command)?;
        kept = chain.records.as_slice();
    }
    let is_extension = command.chain.records.split_last().is_some_and(|(_, rest)| rest == kept);
    if !is_extension || chain.current().is_some_and(|current| current != command.former.0) {
        return Err(Fault::new(FaultCode::Busy, "the site's key has changed during the request"));
    }
    if command.chain.next_key() == Some(&command.key) {
        return Err(Fault::new(FaultCode::InvalidArgument, "a key cannot be its own successor")
            .with_hint("name another file with --next"));
    }
    check_members(state)
}

fn check_prepared(state: &State, command: &RotateAuthority) -> Result<(), Fault> {
    let Some(prepared) = state.authority.chain.next_key() else {
        return Err(Fault::new(FaultCode::Conflict, "the site has no prepared key")
            .with_hint("run `federation authority prepare FILE` first"));
    };
    if *prepared != command.key {
        return Err(Fault::new(FaultCode::Conflict, "this is not the key that the site prepared")
            .with_hint("use the file that the last `prepare` or `rotate` wrote"));
    }
    Ok(())
}

/// A controller that is leaving must not get the key, and one without a recorded key cannot.
fn check_members(state: &State) -> Result<(), Fault> {
    let replaced = state.controllers.values().filter_map(|controller| controller.replaces);
    let mut replaced = replaced.filter(|id| state.controllers.contains(id));
    if let Some(id) = replaced.next().or(state.access.leaving_controllers.first().copied()) {
        let message = format!("the removal of controller {id} is not complete");
        return Err(
            Fault::new(FaultCode::Busy, message).with_hint("see `federation controller ls`")
        );
    }
    for id in state.controllers.keys() {
        if state.keys_of(&KeyHolder::Controller(*id)).next().is_none() {
            let message = format!("controller {id} has not announced its own key");
            return Err(Fault::new(FaultCode::Busy, message).with_hint("start it, or remove it"));
        }
    }
    Ok(())
}

/// True if the state records the key for this name. Only such a key gets a certificate in exchange
/// for one from a replaced authority, whose thief can certify any key.
#[must_use]
pub fn is_key_listed(state: &State, holder: &KeyHolder, key: KeyId) -> bool {
    state.keys.get(&key).is_some_and(|record| record.holder == *holder)
}

/// The keys of the Raft group's members.
#[must_use]
pub fn member_keys(state: &State) -> BTreeSet<KeyId> {
    let members = state.controllers.keys().chain(&state.access.leaving_controllers);
    members.flat_map(|id| state.keys_of(&KeyHolder::Controller(*id))).map(|(key, _)| key).collect()
}
