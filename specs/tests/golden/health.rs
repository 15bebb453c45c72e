//! Values of the messages about burn-ins and the health of GPUs.

use specs::codec::Blob;
use specs::gpu::{
    BoundUnit, BurnInEnd, BurnInPermit, BurnInResult, BurnInTier, EarlierResults, GpuBound,
    GpuHealth, GpuReport, GpuState, HealthLimits, HealthProof, SignedProof,
};
use specs::id::{GpuIndex, Revision};
use specs::unit::{Millis, Timestamp};

use super::measures;
use super::values::{node, passed, site};

pub(crate) fn health_proof() -> HealthProof {
    HealthProof {
        site: site("berlin"),
        node: node("n01"),
        index: GpuIndex(5),
        uuid: "GPU-1b2d".to_owned(),
        product: "NVIDIA B200".to_owned(),
        tier: BurnInTier::T2,
        kernels: Blob(vec![11; 32]),
        passed_at: Timestamp(1_790_000_000_123),
        valid_for: Millis(604_800_000),
        agent: "0.1.2".to_owned(),
        baseline: "b200-1".to_owned(),
    }
}

pub(crate) fn signed_proof() -> SignedProof {
    SignedProof {
        body: Blob(vec![12, 13]),
        signature: Blob(vec![14, 15]),
        certificate: Blob(vec![16, 17]).into(),
    }
}

pub(crate) fn gpu_health() -> GpuHealth {
    GpuHealth {
        index: GpuIndex(6),
        state: GpuState::Suspect,
        why: "SM 7 is two percent late".to_owned(),
    }
}

pub(crate) fn gpu_report() -> GpuReport {
    GpuReport {
        health: gpu_health(),
        proof: Some(signed_proof()),
        due: Some(BurnInTier::T1),
        last: Some(burn_in_result().into()),
        passed: Some(passed()),
        earlier: Some(earlier_results()),
    }
}

pub(crate) fn earlier_results() -> EarlierResults {
    EarlierResults { results: vec![burn_in_result()] }
}

pub(crate) fn burn_in_result() -> BurnInResult {
    BurnInResult {
        number: Revision(4_713),
        tier: BurnInTier::T3,
        end: BurnInEnd::Unknown,
        why: "no majority".to_owned(),
        ended_at: Timestamp(1_780_000_000_007),
        took: Millis(231_000),
        numbers: [("memoryBytesPerSecond".to_owned(), 4_300_000_000_000)].into(),
        make: Some(measures::make()),
        capped: true,
        digests: Some(measures::digests()),
    }
}

pub(crate) fn burn_in_permit() -> BurnInPermit {
    BurnInPermit { index: GpuIndex(6), number: Revision(4_714), tier: BurnInTier::T4 }
}

pub(crate) fn health_limits() -> HealthLimits {
    HealthLimits {
        retests: GpuBound { unit: BoundUnit::Gpus, value: 12 },
        admissions: GpuBound { unit: BoundUnit::Percent, value: 25 },
        quarantined: GpuBound { unit: BoundUnit::Percent, value: 10 },
        quarantines: 32,
        withholds_outliers: true,
    }
}
