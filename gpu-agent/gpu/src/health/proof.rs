//! Signs the health proof of a GPU that passed its burn-in.

use fabric_quic::env::Env;
use fabric_quic::pki::{Credentials, PkiError};
use gpu_agent_core::burn_in::baseline;
use gpu_agent_core::health::PROOF_SPAN;
use gpu_agent_machine::credentials::SharedCredentials;
use specs::codec::{Blob, Message};
use specs::gpu::{BurnInTier, GpuInfo, HealthProof, SignedProof};
use specs::id::NodeId;

use crate::burn_in;

/// Signs with the agent's own key, so that any site that trusts the agent's site can verify it.
pub struct Signer {
    node: NodeId,
    credentials: SharedCredentials,
}

/// SHA-256 of the list of the kernels' hashes.
pub fn kernels(env: &Env) -> Blob {
    Blob(env.crypto.sha256(burn_in::MANIFEST.as_bytes()).to_vec())
}

impl Signer {
    pub fn new(node: NodeId, credentials: SharedCredentials) -> Self {
        Self { node, credentials }
    }

    pub fn sign(
        &self,
        env: &Env,
        info: &GpuInfo,
        product: String,
        tier: BurnInTier,
    ) -> Result<SignedProof, PkiError> {
        let credentials = self.credentials.get();
        let site = credentials.identity().site().cloned();
        let site = site.ok_or_else(|| PkiError::Request("the agent has no site".into()))?;
        let baseline = baseline::of(&product).map_or("", |it| it.name).to_owned();
        let proof = HealthProof {
            site,
            node: self.node.clone(),
            index: info.index,
            uuid: info.uuid.clone(),
            product,
            tier,
            kernels: kernels(env),
            passed_at: env.clock.wall(),
            valid_for: PROOF_SPAN,
            agent: env!("CARGO_PKG_VERSION").into(),
            baseline,
        };
        signed(&credentials, &proof)
    }

    /// The certificate that proofs are signed with at present.
    pub(crate) fn certificate(&self) -> Vec<u8> {
        self.credentials.get().certificate().to_vec()
    }

    /// Signs with the current certificate and the current name of the node.
    pub(crate) fn sign_again(&self, proof: &HealthProof) -> Result<SignedProof, PkiError> {
        signed(&self.credentials.get(), &HealthProof { node: self.node.clone(), ..proof.clone() })
    }
}

fn signed(credentials: &Credentials, proof: &HealthProof) -> Result<SignedProof, PkiError> {
    let body = Blob(proof.encode());
    let signature = credentials.sign(&HealthProof::signed_bytes(&body))?;
    let certificate = Blob(credentials.certificate().to_vec());
    Ok(SignedProof { body, signature: Blob(signature), certificate: certificate.into() })
}

#[cfg(test)]
mod tests {
    use specs::gpu::KERNELS;

    use super::*;

    /// Peers identify a release's kernels by its version.
    #[test]
    fn kernels_of_this_release_are_registered() {
        let proof = HealthProof {
            site: "giga".parse().unwrap(),
            node: "g1".parse().unwrap(),
            index: specs::id::GpuIndex(0),
            uuid: String::new(),
            product: String::new(),
            tier: BurnInTier::T2,
            kernels: kernels(&Env::system()),
            passed_at: specs::unit::Timestamp(0),
            valid_for: PROOF_SPAN,
            agent: env!("CARGO_PKG_VERSION").into(),
            baseline: String::new(),
        };
        assert!(KERNELS.iter().any(|(version, _)| *version == proof.agent), "{}", proof.agent);
        assert!(
            proof.names_its_kernels(),
            "write {} into KERNELS in specs/src/gpu.rs",
            hex::encode(&proof.kernels.0)
        );
        let other = HealthProof { kernels: Blob(vec![7; 32]), ..proof.clone() };
        assert!(!other.names_its_kernels());
        assert!(!HealthProof { kernels: Blob::default(), ..proof }.names_its_kernels());
        assert!(HealthProof { agent: "99.0.0".into(), ..other }.names_its_kernels());
    }
}
