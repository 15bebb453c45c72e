//! Why a job does not run at a peer whose GPUs lack the required proofs.

use alloc::format;

use federation_state::rules::{fits, peer_proofs};
use federation_state::state::{Peer, State};
use specs::job::JobSpec;
use specs::unit::Timestamp;
use specs::wire::peer::ClassCapacity;

use super::messages::{Reason, proof};
use crate::leader::placement::capacity::proof_filter::UnprovenGpus;

/// None if proofs are not the reason.
pub(super) fn why(
    state: &State,
    spec: &JobSpec,
    peer: &Peer,
    capacity: &[ClassCapacity],
    at: Timestamp,
) -> Option<Reason> {
    let need = spec.needs.proof.as_ref();
    if need.is_none() && !peer_proofs::are_required(state, &peer.site) {
        return None;
    }
    if !peer_proofs::are_shown(state, &peer.site) {
        let constraint = "it reports no burn-in proofs for its GPUs: its version is older";
        return Some(Reason::new(constraint, "no spec.health, or version 8 there"));
    }
    let asked = spec.gpus();
    let UnprovenGpus { lacking, free } = unproven_in_grants(state, spec, peer, at);
    if lacking > 0 && free - lacking < asked.0 {
        let proof = need.map_or_else(|| "proof".into(), proof);
        let constraint = format!(
            "{lacking} of {free} GPUs granted there have no {proof} that this site accepts"
        );
        return Some(Reason::new(constraint, "burn-ins there, or another spec.health"));
    }
    let mut classes = capacity.iter().filter(|it| fits::class_will_do(spec, &it.class));
    let total: u32 = classes.clone().map(|class| class.total.0).sum();
    let proven: u32 = classes.clone().map(|class| class.proven.0).sum();
    if total < asked.0 || classes.any(|class| class.proven >= asked) {
        return None;
    }
    let constraint =
        format!("{proven} of {total} GPUs there have a burn-in proof, the job asks {asked}");
    Some(Reason::new(constraint, "burn-ins there"))
}

/// Counts the granted GPUs that no loan names, and how many of them lack the required proof.
fn unproven_in_grants(state: &State, spec: &JobSpec, peer: &Peer, at: Timestamp) -> UnprovenGpus {
    let need = spec.needs.proof.as_ref();
    let mut unproven = UnprovenGpus { lacking: 0, free: 0 };
    for (id, grant) in state.held_at(&peer.site).filter(|(_, it)| !it.recalled && !it.returned) {
        for slot in grant.slots.iter().filter(|slot| fits::class_will_do(spec, &slot.class)) {
            for gpu in &slot.which {
                if peer_proofs::is_named(state, &peer.site, id, &slot.node, gpu.index) {
                    continue;
                }
                let proof = peer_proofs::of(grant, slot, gpu);
                unproven.free += 1;
                unproven.lacking += u32::from(!proof.is_some_and(|proof| proof.will_do(need, at)));
            }
        }
    }
    unproven
}
