//! Makes removals take effect: closes connections, completes removals that had to wait, and stores
//! the revocation list for a restore.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use fabric_quic::connection::Connection;
use fabric_quic::env::Env;
use fabric_quic::identity::Identity;
use fabric_quic::trust::revocation;
use federation_core::{
    Command, KeyCheck, RemoveNode, RevokeController, State, check_controller_key, check_node_key,
    list_update, waits_there,
};
use specs::codec::Message;
use specs::id::{KeyId, NodeId, UserId};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::revocation::{HeldList, RevocationUpdate};

use crate::data_dir::layout::write_durably;
use crate::shared::Shared;

/// The file that holds the site's newest list. It lies with the signing key, so that a copy of that
/// directory includes it.
const LIST_FILE: &str = "revocations";
const CHECK_INTERVAL: Millis = Millis(200);
/// Connections are closed after this delay, so that the request that revoked their key is answered.
const CLOSE_DELAY: Millis = Millis(200);
const STORE_INTERVAL: Millis = Millis(1_000);

/// Loads the peers' lists into the trust store, which closes the connections that they revoke.
pub(crate) fn trust_peer_lists(shared: &Shared, state: &State) {
    for peer in state.peers.values() {
        // A handshake may have shown that the list's key is replaced.
        let is_current = shared.trust.authority(&peer.site).is_some_and(|ca| ca == peer.ca.0);
        let held = state.peer_revocations.get(&peer.site).filter(|_| is_current);
        if let Some(whole) = held.and_then(HeldList::whole) {
            shared.trust.revoke(&whole);
        }
    }
}

/// Closes the connections of this site's revoked keys whenever the list has changed.
pub(crate) async fn close_revoked(shared: Arc<Shared>) {
    loop {
        shared.revoked.notified().await;
        shared.env.sleep(CLOSE_DELAY).await;
        let state = shared.group.state();
        for connection in shared.connected.authenticated() {
            if connection.peer().site() == Some(&shared.site) && is_revoked(&state, &connection) {
                tracing::info!(peer = %connection.peer(), "closing the connection of a revoked key");
                connection.close("its key was revoked");
            }
        }
    }
}

fn is_revoked(state: &State, connection: &Connection) -> bool {
    let Some(key) = connection.peer_key().map(|key| key.id) else { return false };
    match connection.peer() {
        Identity::User { user, .. } => is_user_revoked(state, user, key),
        Identity::Agent { node, .. } => check_node_key(state, node, key) == KeyCheck::Revoked,
        Identity::Controller { id, .. } => {
            check_controller_key(state, *id, key) == KeyCheck::Revoked
        }
        // A removed store learns of its removal from the answer to its next report.
        Identity::Store { .. } | Identity::Anonymous => false,
    }
}

/// A state without users decides nothing: a controller that has just started may not have applied
/// the log yet.
fn is_user_revoked(state: &State, user: &UserId, key: KeyId) -> bool {
    let is_unknown = !state.keys.contains(&key) && !state.users.contains(user);
    state.is_revoked(key) || (is_unknown && state.version >= ClusterVersion::USERS)
}

/// The leader's loop that revokes controllers once they have left the Raft group, and removes
/// revoked nodes once their attempts have certainly ended.
pub(crate) async fn complete(shared: &Shared) {
    loop {
        shared.env.sleep(CHECK_INTERVAL).await;
        let state = shared.group.state();
        let mut commands = Vec::new();
        for id in &state.access.leaving_controllers {
            if *id != shared.id && shared.group.members().iter().all(|member| member.id != *id) {
                commands.push(Command::RevokeController(RevokeController { id: *id }));
            }
        }
        let removable =
            state.revoked_nodes.keys().filter_map(|id| node_removal(shared, &state, id));
        commands.extend(removable.map(Command::RemoveNode));
        if let Err(fault) = shared.propose_all(&commands).await {
            tracing::debug!(%fault, "a removal is not complete yet");
        }
    }
}

/// The command that removes a node, if it has no attempt that may still be running.
pub(crate) fn node_removal(shared: &Shared, state: &State, id: &NodeId) -> Option<RemoveNode> {
    let suspicion = state.nodes.get(id)?.suspicion;
    if state.leases_of(id).next().is_some() {
        let is_over = suspicion.is_some() && time_left(shared, state, id) == Millis::ZERO;
        if !is_over || waits_there(state, id).is_some() {
            return None;
        }
    }
    Some(RemoveNode { node: id.clone(), suspicion, at: shared.env.clock.wall() })
}

/// How much longer a node has to be silent until its leases have certainly expired.
pub(crate) fn time_left(shared: &Shared, state: &State, id: &NodeId) -> Millis {
    let silence = shared.with_leader(|leader, now| leader.silent_for(now, id)).unwrap_or_default();
    let terms = state.longest_terms();
    terms.suspect_node_after.plus(terms.release_node_after()).minus(silence)
}

/// Writes the signed list into the data directory whenever it or the site's key has changed.
pub(crate) async fn store_list(shared: Arc<Shared>) {
    let mut signer = shared.authority();
    let dir = shared.local.dir.join("authority");
    let mut stored =
        stored_list(&shared.env, &dir, signer.certificate()).map_or(0, |list| list.number);
    loop {
        shared.env.sleep(STORE_INTERVAL).await;
        if signer.pin() != shared.authority().pin() {
            signer = shared.authority();
            stored = 0;
        }
        let state = shared.group.state();
        if state.access.list_number <= stored {
            continue;
        }
        let signed = list_update(&state, None).map(|it| revocation::sign(&signer, &it));
        let Some(Ok(signed)) = signed else { continue };
        let mut held = HeldList::default();
        held.accept(&signed);
        let path = dir.join(LIST_FILE);
        let written = shared.group.journals().audit.off_thread(move |_| {
            write_durably(&path, &held.encode()).map_err(|it| std::io::Error::other(it.to_string()))
        });
        match written.await {
            Ok(()) => stored = state.access.list_number,
            Err(error) => tracing::debug!(%error, "cannot store the revocation list"),
        }
    }
}

/// The list in the directory of the signing key, if it has one that the authority `ca` has signed.
pub(crate) fn stored_list(env: &Env, dir: &Path, ca: &[u8]) -> Option<RevocationUpdate> {
    let held = HeldList::decode(&fs::read(dir.join(LIST_FILE)).ok()?).ok()?;
    revocation::verify_whole(&env.crypto, ca, &held)
}

#[cfg(test)]
mod tests {
    use federation_core::FIRST_ADMIN;

    use super::*;

    #[test]
    fn a_controller_that_has_not_applied_its_log_keeps_the_connections_of_users() {
        let admin = UserId::new(FIRST_ADMIN).unwrap();
        assert!(!is_user_revoked(&State::default(), &admin, KeyId(1)));
    }
}
