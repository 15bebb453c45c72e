//! Checks the proofs in a node's report. The signature of a proof is verified once, and not again
//! by each leader.

use fabric_quic::pki::key_facts;
use federation_core::State;
use specs::codec::Message;
use specs::fault::Fault;
use specs::gpu::{GpuHealth, GpuReport, GpuState, HealthProof, ProofSummary, SignedProof};
use specs::id::{GpuIndex, NodeId, SiteId};
use specs::wire::agent::{Inventory, NodeReport};

use super::signatures;
use crate::request::ClientRequest;
use crate::shared::Shared;

/// Removes every proof that the node's agent has not signed, or that is for another GPU.
pub(super) fn check_proofs(
    shared: &Shared,
    request: &ClientRequest,
    report: &mut NodeReport,
) -> Result<(), Fault> {
    report.health.iter_mut().for_each(|gpu| gpu.passed = passed_as_proven(gpu));
    let node = report.node.clone();
    let unknown: Vec<usize> = shared.with_leader(|leader, _| {
        let gpus = report.health.iter().enumerate();
        gpus.filter(|(_, gpu)| leader.proof(&node, gpu.health.index) != gpu.proof.as_ref())
            .map(|(position, _)| position)
            .collect()
    })?;
    if unknown.is_empty() {
        return Ok(());
    }
    let state = shared.group.state();
    // The proofs of a node usually have one certificate.
    let mut own_certificate = None;
    for position in unknown {
        let gpu = &report.health[position];
        let index = gpu.health.index;
        let Some(proof) = &gpu.proof else { continue };
        let mut checked = check_statement(&shared.site, &node, &report.inventory, index, proof);
        let is_verified = is_recorded(&state, report, gpu)
            && (own_certificate.as_ref() == Some(&proof.certificate)
                || has_callers_key(shared, request, proof));
        if is_verified {
            own_certificate = Some(proof.certificate.clone());
        } else {
            checked = signatures::check(&shared.env, &shared.trust, &shared.site, &node, proof)
                .and(checked);
        }
        if let Err(why) = checked {
            tracing::warn!(
                %node, gpu = %index, why,
                "cannot verify a GPU's burn-in proof; treating the GPU as untested"
            );
            let why = format!("its health proof is invalid: {why}");
            let gpu = &mut report.health[position];
            gpu.health = GpuHealth::new(index, GpuState::Discovered, why);
            gpu.proof = None;
            gpu.passed = None;
        }
    }
    Ok(())
}

/// True if the log has this proof of this incarnation. A leader records only what it has verified.
fn is_recorded(state: &State, report: &NodeReport, gpu: &GpuReport) -> bool {
    let node = state.nodes.get(&report.node).filter(|it| it.incarnation == report.incarnation);
    let known = node.and_then(|node| node.gpus.iter().find(|it| it.info.index == gpu.health.index));
    let recorded = known.and_then(|known| known.proven.as_ref());
    recorded.zip(gpu.passed).is_some_and(|(recorded, passed)| recorded.is_of(&passed))
}

/// True if the proof's certificate has not expired, and is for the key that has sent the report. A
/// report with a revoked key is refused.
fn has_callers_key(shared: &Shared, request: &ClientRequest, proof: &SignedProof) -> bool {
    key_facts(&shared.env.crypto, &proof.certificate.0).is_ok_and(|key| {
        Some(key.id) == request.key_id() && key.not_after > shared.env.clock.wall()
    })
}

/// The reported summary of a proof, if it matches the signed proof.
fn passed_as_proven(gpu: &GpuReport) -> Option<ProofSummary> {
    let passed = gpu.passed?;
    let signed = HealthProof::decode(&gpu.proof.as_ref()?.body.0).ok()?;
    (signed.tier == passed.tier && signed.passed_at == passed.at).then_some(passed)
}

fn check_statement(
    site: &SiteId,
    node: &NodeId,
    inventory: &Inventory,
    index: GpuIndex,
    proof: &SignedProof,
) -> Result<(), String> {
    let statement = HealthProof::decode(&proof.body.0).map_err(|error| error.to_string())?;
    let info = inventory.gpus.iter().find(|gpu| gpu.index == index);
    let is_same = info.is_some_and(|info| !info.uuid.is_empty() && info.uuid == statement.uuid);
    if statement.site != *site || statement.node != *node || statement.index != index || !is_same {
        return Err(format!(
            "it was issued for GPU {} ({}) of {}",
            statement.index, statement.uuid, statement.node
        ));
    }
    if statement.tier.proves() {
        Ok(())
    } else {
        Err(format!("a {} burn-in is too short for a proof", statement.tier))
    }
}

#[cfg(test)]
mod tests {
    use specs::codec::Blob;
    use specs::gpu::BurnInTier;
    use specs::unit::{Millis, Timestamp};

    use super::*;

    fn proof(tier: BurnInTier, passed_at: u64) -> SignedProof {
        let statement = HealthProof {
            site: "berlin".parse().unwrap(),
            node: "b1".parse().unwrap(),
            index: GpuIndex(0),
            uuid: "GPU-a".into(),
            product: "NVIDIA H200".into(),
            tier,
            kernels: Blob(vec![1]),
            passed_at: Timestamp(passed_at),
            valid_for: Millis(7),
            agent: "0.1.0".into(),
            baseline: String::new(),
        };
        let signature = Blob::default();
        let certificate = Blob::default();
        SignedProof { body: Blob(statement.encode()), signature, certificate: certificate.into() }
    }

    #[test]
    fn a_summary_is_accepted_only_if_it_matches_its_proof() {
        let summary = |proof, tier, at| {
            let health = GpuHealth::new(GpuIndex(0), GpuState::Healthy, "");
            let passed = Some(ProofSummary { tier, at: Timestamp(at), ago: Millis(5) });
            let due = None;
            let last = None;
            passed_as_proven(&GpuReport { health, proof, due, last, passed, earlier: None })
        };
        let t2 = BurnInTier::T2;
        let t3 = BurnInTier::T3;
        let kept = summary(Some(proof(t2, 9)), t2, 9);
        assert_eq!(kept, Some(ProofSummary { tier: t2, at: Timestamp(9), ago: Millis(5) }));
        assert_eq!(summary(Some(proof(t2, 9)), t3, 9), None, "a better tier than was signed");
        assert_eq!(summary(Some(proof(t2, 9)), t2, 10), None, "a later time than was signed");
        assert_eq!(summary(None, t2, 9), None, "without a proof");
        let body = Blob(b"no proof".to_vec());
        let broken = SignedProof { body, ..proof(t2, 9) };
        assert_eq!(summary(Some(broken), t2, 9), None);
    }
}
