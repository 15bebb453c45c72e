//! Proofs of GPUs that a host sends to a home, which verifies them before it uses the grant.
//!
//! ```text
//!   host: GPUs and their proof numbers ─▶ PeerReport ─▶ BorrowedGrant::slots
//!   home: the proofs that it lacks     ─▶ PeerOrders ─▶ host
//!   host: signed proof and its age     ─▶ PeerReport ─▶ signature (shell) ─▶ judge
//!                                         ─▶ RecordProofs ─▶ BorrowedGrant::proofs ─▶ loans
//! ```
//!
//! # Invariants
//! * Below [`SINCE`] nothing here is ever set, and a home trusts its hosts.
//! * A stored proof matches a GPU and a proof number in a held slot.
//! * The record of a proof never makes it younger than it is.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use specs::id::GrantId;
use specs::wire::peer::{ProofKey, Slot};

use crate::apply::effect::{Effect, Effects};
use crate::command::{RecordProofs, Reply};
use crate::rules::peer_proofs::{SINCE, find, keys};
use crate::state::{BorrowedGrant, BorrowedGrantKey, State, VerifiedProof};

/// At the home: the verified proofs that remain valid when a grant's slots are reported again.
pub(crate) fn still_valid(before: Option<&BorrowedGrant>, slots: &[Slot]) -> Vec<VerifiedProof> {
    let Some(before) = before.filter(|held| !held.proofs.is_empty()) else { return Vec::new() };
    let mut valid: Vec<VerifiedProof> =
        slots.iter().flat_map(keys).filter_map(|key| find(&before.proofs, &key).cloned()).collect();
    sort(&mut valid);
    valid
}

fn sort(proofs: &mut Vec<VerifiedProof>) {
    proofs.sort_by(|one, other| one.key.cmp(&other.key));
    proofs.dedup_by(|one, other| one.key == other.key);
}

/// Records the verified proofs whose GPUs are still reported with the same proof number.
pub(crate) fn record(state: &mut State, fx: &mut Effects, command: &RecordProofs) -> Reply {
    if state.version < SINCE {
        return Reply::NoOp("the site's version takes in no proofs of peers");
    }
    let mut announced: BTreeMap<ProofKey, GrantId> = BTreeMap::new();
    for (grant, held) in state.held_at(&command.peer) {
        announced.extend(held.slots.iter().flat_map(keys).map(|key| (key, grant)));
    }
    let mut by_grant: BTreeMap<GrantId, Vec<VerifiedProof>> = BTreeMap::new();
    for proof in &command.proofs {
        if let Some(grant) = announced.get(&proof.key) {
            by_grant.entry(*grant).or_default().push(proof.clone());
        }
    }
    if by_grant.is_empty() {
        return Reply::NoOp("none of the GPUs is told with that proof");
    }
    for (grant, proofs) in by_grant {
        let key = BorrowedGrantKey { host: command.peer.clone(), grant };
        let Some(held) = state.agreed.held.get_mut(&key) else { continue };
        held.proofs.extend(proofs);
        sort(&mut held.proofs);
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

#[cfg(test)]
mod tests {
    use specs::gpu::BurnInTier;

    use super::*;
    use crate::command::{Command, RecordPeer};
    use specs::codec::Message;
    use specs::id::GpuIndex;
    use specs::id::Revision;
    use specs::id::SiteId;
    use specs::unit::Timestamp;

    #[test]
    fn recorded_peer_proofs_keep_their_bytes() {
        let name = |name: &str| name.parse().expect("the name is valid");
        let key = ProofKey { node: name("n1"), index: GpuIndex(3), number: Revision(300) };
        let proof = VerifiedProof {
            key,
            tier: BurnInTier::T3,
            passed_at: Timestamp(7),
            expires_at: Timestamp(9),
        };
        let peer: SiteId = "giga".parse().expect("the name is valid");
        let record = RecordProofs { peer: peer.clone(), proofs: [proof].into() };
        let peer_bytes = [0x0a, 4, b'g', b'i', b'g', b'a'];
        let key = [0x0a, 9, 0x0a, 2, b'n', b'1', 0x10, 3, 0x18, 0xac, 2];
        let rest = [0x10, 4, 0x18, 7, 0x20, 9];
        let bytes = [&[0x8a, 3, 25][..], &peer_bytes, &[0x12, 17], &key, &rest].concat();
        assert_eq!(Command::RecordProofs(record.clone()).encode(), bytes);
        assert_eq!(Command::decode(&bytes), Ok(Command::RecordProofs(record)));
        let grants = Vec::new();
        let guests = Vec::new();
        let revision = Revision(1);
        let at = Timestamp(2);
        let record = RecordPeer { peer, revision, grants, guests, at, shows: true };
        let bytes = [&peer_bytes[..], &[0x10, 1, 0x28, 2, 0x50, 1]].concat();
        assert_eq!(record.encode(), bytes);
    }
}
