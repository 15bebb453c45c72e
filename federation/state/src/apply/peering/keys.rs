//! Follows the keys of peers. Loans, guests, grants and user ids stay as they are.

use specs::codec::Blob;
use specs::id::{Revision, SiteId};
use specs::wire::peer::LoanOrder;

use crate::apply::effect::{Effect, Effects};
use crate::command::{RecordPeerKeys, Reply};
use crate::rules::metering::batches::last_receipt;
use crate::state::{DeletedGuest, GuestKey, PeerKeys, State};

/// Most deleted guests that are remembered for one home. The older half is dropped at this limit.
const DELETED_MAX: usize = 4_096;

pub(crate) fn record(state: &mut State, fx: &mut Effects, command: &RecordPeerKeys) -> Reply {
    let site = &command.peer;
    let agreed = &mut state.agreed;
    let former = agreed.former_peers.iter_mut().rfind(|it| it.site == *site);
    let is_changed = match (agreed.peers.get_mut(site), former) {
        (Some(peer), _) => advance(&mut peer.ca, &mut peer.keys.0, command),
        (None, Some(former)) => advance(&mut former.ca, &mut former.keys.0, command),
        (None, None) => false,
    };
    if !is_changed {
        return Reply::NoOp("the change is not for the keys that are stored");
    }
    if command.ca != command.known {
        forget_claims(state, site);
    }
    fx.insert(Effect::SyncTrust);
    if state.peers.contains(site) {
        fx.insert(Effect::SyncPeer(site.clone()));
    }
    Reply::Done
}

/// Remembers a deleted guest, if its home has prepared a key.
pub(super) fn record_deletion(state: &mut State, guest: &GuestKey) {
    let peer = state.agreed.peers.get_mut(&guest.home);
    let Some(peer) = peer.filter(|peer| !peer.keys.chain.records.is_empty()) else { return };
    let deleted = &mut peer.keys.0.deleted;
    if deleted.len() >= DELETED_MAX {
        deleted.drain(..DELETED_MAX / 2);
    }
    deleted.push(DeletedGuest { job: guest.job, epoch: guest.epoch });
}

/// True if the attempt has ended here. Until a key is replaced, revisions exclude such an order.
pub(super) fn was_deleted(state: &State, home: &SiteId, order: &LoanOrder) -> bool {
    let guest = DeletedGuest { job: order.job, epoch: order.epoch };
    state
        .peers
        .get(home)
        .is_some_and(|it| !it.keys.former.is_empty() && it.keys.deleted.contains(&guest))
}

/// A thief of the replaced key may have sent any revision or revocation. The shell discards reports
/// and orders that were made under that key, so no late message needs these revisions. They
/// remain only as evidence of a rollback.
fn forget_claims(state: &mut State, site: &SiteId) {
    let last_batch = last_receipt(state, site).map(|receipt| receipt.number);
    state.agreed.peer_revocations.remove(site);
    let Some(peer) = state.agreed.peers.get_mut(site) else { return };
    let former = peer.keys.0.revisions.get_or_insert_default();
    former.obeyed = former.obeyed.max(peer.obeyed);
    former.seen = former.seen.max(peer.seen);
    peer.seen = Revision(0);
    peer.obeyed = Revision(0);
    peer.moved = Revision(0);
    peer.keys.0.last_batch = last_batch;
}

/// Returns false if the command is stale, or would return to a replaced key.
fn advance(ca: &mut Blob, keys: &mut PeerKeys, command: &RecordPeerKeys) -> bool {
    let offered = &command.chain.records;
    let is_replacement = offered.is_empty() && command.ca != *ca;
    let is_newer = is_replacement || offered.len() > keys.chain.records.len();
    if *ca != command.known || !is_newer || keys.former.contains(&command.ca) {
        return false;
    }
    for certificate in offered.iter().map(|record| &record.ca).chain([&command.known]) {
        if *certificate != command.ca && !keys.former.contains(certificate) {
            keys.former.push(certificate.clone());
        }
    }
    ca.clone_from(&command.ca);
    keys.chain.clone_from(&command.chain);
    true
}
