//! Proofs as the simulator signs them.

use specs::codec::{Blob, Message};
use specs::gpu::{HealthProof, SignedProof};
use specs::id::{NodeId, SiteId};
use specs::unit::{Millis, Timestamp};

pub(crate) fn signature(site: &SiteId, node: &NodeId) -> Blob {
    Blob(format!("{site}/{node}").into_bytes())
}

/// Backdates a proof, as if its agent had signed it that much earlier.
pub(crate) fn make_older(proof: &mut SignedProof, by: Millis) {
    if let Ok(mut decoded) = HealthProof::decode(&proof.body.0) {
        decoded.passed_at = Timestamp(decoded.passed_at.0.saturating_sub(by.0));
        proof.body = Blob(decoded.encode());
    }
}
