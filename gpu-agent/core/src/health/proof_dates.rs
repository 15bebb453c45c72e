//! Corrects the dates in proofs. A proof carries the wall-clock time at which its GPU passed, while
//! its age is measured on the monotonic clock. When the wall clock steps, or the agent has a new
//! certificate, the proof is signed again with the correct date. That needs no burn-in.

use alloc::vec::Vec;

use specs::codec::Message;
use specs::gpu::{HealthProof, SignedProof};
use specs::id::GpuIndex;
use specs::unit::{Instant, Millis, Timestamp};

use super::Health;

/// The largest tolerated error of a date. A synchronized clock drifts less.
const APART_MAX: Millis = Millis(3_600_000);

impl Health {
    /// The proofs that must be signed again.
    #[must_use]
    pub fn to_sign(
        &self,
        now: Instant,
        wall: Timestamp,
        certificate: &[u8],
    ) -> Vec<(GpuIndex, HealthProof)> {
        let outdated = self.gpus.iter().filter_map(|(index, gpu)| {
            let proof = gpu.proof.as_ref()?;
            let body = HealthProof::decode(&proof.body.0).ok()?;
            let ago = gpu.proof_summary(now, proof)?.ago;
            let passed_at = Timestamp(wall.0.saturating_sub(ago.0));
            let is_off = body.passed_at.0.abs_diff(passed_at.0) > APART_MAX.0;
            let passed_at = if is_off { passed_at } else { body.passed_at };
            let is_due = is_off || proof.certificate.0 != certificate;
            is_due.then_some((*index, HealthProof { passed_at, ..body }))
        });
        outdated.collect()
    }

    /// Replaces the GPU's proof, if it still has one.
    pub fn handle_signed(&mut self, gpu: GpuIndex, proof: SignedProof) {
        if let Some(gpu) = self.gpus.get_mut(&gpu).filter(|gpu| gpu.proof.is_some()) {
            gpu.proof = Some(proof);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;
    use alloc::string::String;
    use alloc::vec;

    use specs::codec::Blob;
    use specs::gpu::BurnInTier;

    use super::super::{Evidence, PROOF_SPAN};
    use super::*;

    const GPU: GpuIndex = GpuIndex(0);
    const DAY: u64 = 86_400_000;

    fn body(passed_at: u64) -> HealthProof {
        HealthProof {
            site: "berlin".parse().expect("a name"),
            node: "b1".parse().expect("a name"),
            index: GPU,
            uuid: String::new(),
            product: String::new(),
            tier: BurnInTier::T2,
            kernels: Blob::default(),
            passed_at: Timestamp(passed_at),
            valid_for: PROOF_SPAN,
            agent: String::new(),
            baseline: String::new(),
        }
    }

    fn signed(body: &HealthProof) -> SignedProof {
        let signature = Blob::default();
        let certificate = Blob(vec![1]);
        SignedProof { body: Blob(body.encode()), signature, certificate: certificate.into() }
    }

    #[test]
    fn a_clock_step_corrects_the_dates_of_proofs_without_a_burn_in() {
        let begun = Instant(1_000);
        let mut health = Health::new(begun, [(GPU, None)]);
        let none = BTreeSet::new();
        health.handle_orders(true, &none, &none, none.clone());
        assert!(health.poll_burn_in(begun).is_some());
        let tier = BurnInTier::T2;
        let warning = String::new();
        let proof = signed(&body(400 * DAY));
        health.handle_evidence(begun, GPU, Evidence::Passed { tier, proof, warning });
        let now = begun.after(Millis(DAY));
        health.handle_timeout(now);
        assert_eq!(health.to_sign(now, Timestamp(401 * DAY + 60_000), &[1]), []);
        let outdated = health.to_sign(now, Timestamp(430 * DAY), &[1]);
        assert_eq!(outdated, [(GPU, body(429 * DAY))], "a day old, as it is");
        health.handle_signed(GPU, signed(&outdated[0].1));
        assert_eq!(health.to_sign(now, Timestamp(430 * DAY), &[1]), []);
        assert!(health.poll_burn_in(now).is_none());
        assert_eq!(health.to_sign(now, Timestamp(430 * DAY), &[2]).len(), 1, "a new certificate");
    }
}
