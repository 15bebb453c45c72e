//! Tensor kernels for one compute capability each. Their PTX loads only on that capability, and
//! only with drivers that support it.

use gpu_agent_core::burn_in::tensor::Exact;
use gpu_agent_core::burn_in::{FaultLocation, Finding, Severity};

use super::compute_units::VoteTest;
use super::kernels;
use super::request::Check;

/// The kernels of one architecture, which share a PTX file.
pub(super) struct GpuFamily {
    /// Major and minor; the PTX loads on no other.
    compute: (u32, u32),
    pub ptx: &'static str,
    pub tests: &'static [VoteTest],
    /// Its instructions take operands by descriptors that no real GPU has confirmed, so a trap or a
    /// hang may be the kernel's own fault.
    pub is_untried: bool,
    pub power: Option<Power>,
}

/// The test that draws most power.
#[derive(Clone, Copy)]
pub(super) struct Power {
    pub name: &'static str,
    /// The length of a chain of operations before it enters the digest: long enough that other work
    /// is negligible.
    pub chain: u32,
    /// The same for a cycled load, where a step should take some tens of microseconds.
    pub brief: u32,
}

const FAMILIES: [GpuFamily; 3] = [
    GpuFamily {
        compute: (9, 0),
        ptx: kernels::WGMMA,
        tests: &[
            VoteTest::new("tensor_wgmma_bf16", 8),
            VoteTest::exact("tensor_wgmma_exact", Exact::Wgmma),
        ],
        is_untried: true,
        power: Some(Power { name: "tensor_wgmma_power", chain: 512, brief: 32 }),
    },
    GpuFamily {
        compute: (10, 0),
        ptx: kernels::TCGEN05,
        tests: &[
            VoteTest::new("tensor_tcgen05_bf16", 8),
            VoteTest::exact("tensor_tcgen05_exact", Exact::Tcgen05),
        ],
        is_untried: true,
        power: Some(Power { name: "tensor_tcgen05_bf16", chain: 2_048, brief: 256 }),
    },
    GpuFamily {
        compute: (12, 0),
        ptx: kernels::MMA_SM120A,
        tests: &[
            VoteTest::new("tensor_f8f6f4", 2),
            VoteTest::exact("tensor_f8f6f4_exact", Exact::Signs),
            VoteTest::exact("tensor_nvfp4", Exact::Nvfp4),
        ],
        is_untried: false,
        power: None,
    },
];

/// The kernels for a compute capability, if there are any.
pub(super) fn family(compute: (u32, u32)) -> Option<&'static GpuFamily> {
    FAMILIES.iter().find(|it| it.compute == compute)
}

/// Downgrades the findings of architecture-specific tests to warnings if no real GPU has confirmed
/// those tests. They may be wrong themselves, and the GPU passes without them.
pub(super) fn weighed(compute: (u32, u32), mut findings: Vec<Finding>) -> Vec<Finding> {
    if family(compute).is_some_and(|it| it.is_untried) {
        for it in &mut findings {
            it.severity = Severity::Warning;
            it.message.push_str(" (no GPU has confirmed this test yet)");
        }
    }
    findings
}

/// The warning for an architecture that has its own instructions, but no test of them here.
pub(super) fn untested(compute: (u32, u32)) -> Option<Finding> {
    let (major, minor) = compute;
    let is_missing = major >= 9 && family(compute).is_none();
    let what = format!("tensor instructions of compute capability {major}.{minor}");
    let message = format!(
        "there is no test of the {what}: only the instructions common to all GPUs were tested"
    );
    let blame = FaultLocation::Test { what };
    is_missing.then(|| Finding::new(Check::Own.name(), Severity::Warning, blame, message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_ptx_file_targets_its_architecture() {
        for it in &FAMILIES {
            let (major, minor) = it.compute;
            let target = format!(".target sm_{major}{minor}a");
            assert!(it.ptx.lines().any(|line| line == target), "{target}");
            let names = it.tests.iter().map(|test| test.name);
            for name in names.chain(it.power.map(|it| it.name)) {
                assert!(it.ptx.contains(&format!(".entry {name}(")), "{name}");
            }
        }
        let severity = |compute| {
            let blame = FaultLocation::Device { what: "x".into() };
            weighed(compute, vec![Finding::new("x", Severity::Fault, blame, "x")])[0].severity
        };
        assert_eq!((severity((10, 0)), severity((12, 0))), (Severity::Warning, Severity::Fault));
        assert!(family((8, 0)).is_none() && family((10, 3)).is_none());
        assert!(untested((10, 3)).is_some() && untested((8, 0)).is_none());
        assert!(untested((12, 1)).is_some() && untested((9, 0)).is_none());
    }
}
