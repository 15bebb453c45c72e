//! Verifies the signatures of GPU health proofs. The core evaluates their contents.

use fabric_quic::env::Env;
use fabric_quic::identity::Identity;
use fabric_quic::trust::TrustStore;
use fabric_quic::verify::past_signer;
use specs::gpu::{HealthProof, SignedProof};
use specs::id::{NodeId, SiteId};
use specs::wire::peer::ShownProof;

use crate::shared::Shared;

/// The number of proofs that are verified between yields: about a millisecond.
const BATCH_SIZE: usize = 8;

/// Checks that the agent of `node` at `site` has signed a proof. Its certificate may be from before
/// a rotation, because the sender of the proof is authenticated under the current key.
///
/// # Errors
/// The reason, as text.
pub(super) fn check(
    env: &Env,
    trust: &TrustStore,
    site: &SiteId,
    node: &NodeId,
    proof: &SignedProof,
) -> Result<(), String> {
    let statement = HealthProof::signed_bytes(&proof.body);
    let certificate = &proof.certificate.0;
    let signature = &proof.signature.0;
    let now = env.clock.wall();
    let signer = past_signer(&env.crypto, trust, now, certificate, &statement, signature)
        .map_err(|refusal| refusal.to_string())?;
    let expected = Identity::Agent { site: site.clone(), node: node.clone() };
    if signer == expected { Ok(()) } else { Err(format!("{signer} signed it")) }
}

/// Checks all proofs from a host, and returns each with its result. It yields to other tasks, so
/// the caller must not rely on state that it read before.
pub(super) async fn check_all(
    shared: &Shared,
    host: &SiteId,
    proofs: Vec<ShownProof>,
) -> Vec<(ShownProof, Result<(), String>)> {
    let mut checked = Vec::with_capacity(proofs.len());
    for (nth, shown) in (1..).zip(proofs) {
        let signed = check(&shared.env, &shared.trust, host, &shown.key.node, &shown.proof);
        checked.push((shown, signed));
        if nth % BATCH_SIZE == 0 {
            tokio::task::yield_now().await;
        }
    }
    checked
}

#[cfg(test)]
mod tests;
