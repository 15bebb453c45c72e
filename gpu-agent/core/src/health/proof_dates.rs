//! The dates in proofs. A proof says by the wall clock when its GPU passed, and how long ago that was is
//! counted by a clock that never steps. When the wall clock steps, the proof is signed anew with the date that
//! is right now; nothing is burnt in anew for it. The same when the agent has a new certificate.

use alloc::vec::Vec;

use specs::codec::Message;
use specs::gpu::{HealthProof, SignedProof};
use specs::id::GpuIndex;
use specs::unit::{Instant, Millis, Timestamp};

use super::Health;

/// Clocks that are set by others drift less.
const APART_MAX: Millis = Millis(3_600_000);

impl Health {
    /// The proofs that are to be signed anew.
    #[must_use]
    pub fn to_sign(
        &self,
        now: Instant,
        wall: Timestamp,
        certificate: &[u8],
    ) -> Vec<(GpuIndex, HealthProof)> {
        let dated = |(index, gpu): (&GpuIndex, &super::Gpu)| {
            let proof = gpu.proof.as_ref()?;
            let said = HealthProof::decode(&proof.body.0).ok()?;
            let ago = gpu.passed(now, proof)?.ago;
            let passed_at = Timestamp(wall.0.saturating_sub(ago.0));
            let is_off = said.passed_at.0.abs_diff(passed_at.0) > APART_MAX.0;
            let passed_at = if is_off { passed_at } else { said.passed_at };
            let is_due = is_off || proof.certificate.0 != certificate;
            is_due.then_some((*index, HealthProof { passed_at, ..said }))
        };
        self.gpus.iter().filter_map(dated).collect()
    }

    /// Takes the place of the proof that the GPU has.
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

    fn said(passed_at: u64) -> HealthProof {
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

    fn signed(said: &HealthProof) -> SignedProof {
        let signature = Blob::default();
        let certificate = Blob(vec![1]);
        SignedProof { body: Blob(said.encode()), signature, certificate }
    }

    #[test]
    fn a_step_of_the_clock_dates_proofs_anew_and_burns_nothing_in() {
        let begun = Instant(1_000);
        let mut health = Health::new(begun, [(GPU, None)]);
        let none = BTreeSet::new();
        health.handle_wishes(true, &none, &none, none.clone());
        assert!(health.poll_burn_in(begun).is_some());
        let tier = BurnInTier::T2;
        let warning = String::new();
        let proof = signed(&said(400 * DAY));
        health.handle_evidence(begun, GPU, Evidence::Passed { tier, proof, warning });
        let now = begun.after(Millis(DAY));
        health.handle_timeout(now);
        assert_eq!(health.to_sign(now, Timestamp(401 * DAY + 60_000), &[1]), []);
        let told = health.to_sign(now, Timestamp(430 * DAY), &[1]);
        assert_eq!(told, [(GPU, said(429 * DAY))], "a day old, as it is");
        health.handle_signed(GPU, signed(&told[0].1));
        assert_eq!(health.to_sign(now, Timestamp(430 * DAY), &[1]), []);
        assert!(health.poll_burn_in(now).is_none());
        assert_eq!(health.to_sign(now, Timestamp(430 * DAY), &[2]).len(), 1, "a new certificate");
    }
}
