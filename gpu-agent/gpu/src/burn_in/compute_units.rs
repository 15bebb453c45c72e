//! Checks the arithmetic units and the tensor cores by a vote among all SMs.
//!
//! Every result of a tensor operation enters the digest, because rounding would hide wrong bits in
//! a longer chain of operations.

use gpu_agent_core::burn_in::Severity;
use gpu_agent_core::burn_in::tensor::{self, Exact};
use gpu_agent_core::burn_in::vote::{self, Expected, Round};

use super::cuda::{Argument, CudaGpu, Failure, FailureKind, Kernel, Pinned};
use super::request::Request;
use super::sm_launch::{self, RoundSpec, SmLauncher};
use super::{arch, caches, kernels, power};

/// The number of steps doubles until a launch takes this long.
const LAUNCH_NANOS: u64 = 50_000_000;
const STEPS_MAX: u32 = 1 << 20;

/// The severity if a difference in most SMs is more likely a fault of the kernel than of the GPU.
const UNTRIED: Severity = Severity::Warning;
/// The host computes the expected result for at most this many steps.
const EXACT_STEPS_MAX: u32 = 16;

pub(super) struct VoteTest {
    pub name: &'static str,
    steps: u32,
    /// False if SMs share the resource under test.
    is_paced: bool,
    /// How the host computes the expected result.
    exact: Option<(Exact, Severity)>,
}

impl VoteTest {
    pub(super) const fn new(name: &'static str, steps: u32) -> Self {
        Self { name, steps, is_paced: true, exact: None }
    }

    const fn shared(name: &'static str, steps: u32) -> Self {
        Self { name, steps, is_paced: false, exact: None }
    }

    /// A test of an instruction whose layouts no GPU has confirmed yet.
    pub(super) const fn exact(name: &'static str, exact: Exact) -> Self {
        Self { name, steps: 2, is_paced: true, exact: Some((exact, UNTRIED)) }
    }

    fn expected(&self, seed: u64, steps: u32) -> Option<Expected> {
        let (exact, if_most_differ) = self.exact.filter(|_| steps <= EXACT_STEPS_MAX)?;
        Some(Expected { by_warp: tensor::digests(exact, seed, steps).into(), if_most_differ })
    }
}

const UNITS: &[VoteTest] = &[
    VoteTest::new("unit_integer", 64),
    VoteTest::new("unit_float", 64),
    VoteTest::new("unit_special", 64),
    VoteTest::new("unit_registers", 16),
    VoteTest::new("unit_shared", 2),
    VoteTest::shared("unit_atomic", 32),
];
// The cache that holds the table may be shared with a neighbouring SM.
const CONSTANT: &[VoteTest] = &[VoteTest::shared("unit_constant", 64)];
const TENSOR: &[VoteTest] = &[
    VoteTest::new("tensor_bf16", 8),
    VoteTest::new("tensor_fp16", 8),
    VoteTest::new("tensor_tf32", 8),
    VoteTest {
        name: "tensor_int8",
        steps: 8,
        is_paced: true,
        exact: Some((Exact::Int8, Severity::Fault)),
    },
    VoteTest::new("tensor_fp64", 8),
];
const TENSOR_FP8: &[VoteTest] = &[VoteTest::new("tensor_fp8", 8)];

/// The tests of the SMs' units.
///
/// # Errors
/// A driver call or the GPU fails.
pub(super) fn units(gpu: &CudaGpu, request: &Request) -> Result<Vec<Round>, Failure> {
    let mut rounds = family(gpu, request, kernels::UNITS, UNITS)?;
    rounds.extend(family(gpu, request, kernels::CONSTANT, CONSTANT)?);
    rounds.extend(caches::rounds(gpu, request)?);
    Ok(rounds)
}

/// The tests of the tensor cores, in the formats that the GPU has.
///
/// # Errors
/// A driver call or the GPU fails.
pub(super) fn tensor(gpu: &CudaGpu, request: &Request) -> Result<Vec<Round>, Failure> {
    let mut rounds = family(gpu, request, kernels::TENSOR, TENSOR)?;
    // On 9.0 and 10.0 the fp16 units execute this operation, so it would test nothing new.
    if matches!(gpu.info.compute, (8, 9) | (12, _)) {
        rounds.extend(family(gpu, request, kernels::TENSOR_FP8, TENSOR_FP8)?);
    }
    rounds.extend(power::rounds(gpu, &Request { plain: true, ..request.clone() })?);
    Ok(rounds)
}

/// The tests of architecture-specific instructions; none for other GPUs. They run in their own
/// process, so that a crash affects no other check.
///
/// # Errors
/// A driver call or the GPU fails.
pub(super) fn own(gpu: &CudaGpu, request: &Request) -> Result<Vec<Round>, Failure> {
    let Some(it) = arch::family(gpu.info.compute) else { return Ok(Vec::new()) };
    let mut rounds = match family(gpu, request, it.ptx, it.tests) {
        Err(failure) if failure.kind == FailureKind::Kernels => {
            return Ok(refused(gpu, it, &failure));
        }
        other => other?,
    };
    if it.power.is_some() {
        rounds.extend(power::rounds(gpu, request)?);
    }
    Ok(rounds)
}

/// If the driver rejects the kernels of one architecture, only their tests remain unjudged.
fn refused(gpu: &CudaGpu, family: &arch::GpuFamily, failure: &Failure) -> Vec<Round> {
    let mut rounds = Vec::new();
    for test in family.tests {
        let mut round =
            sm_launch::empty(gpu, RoundSpec { name: test.name, ..RoundSpec::default() });
        round.refused = Some(failure.message.clone());
        rounds.push(round);
    }
    rounds
}

fn family(
    gpu: &CudaGpu,
    request: &Request,
    ptx: &str,
    tests: &[VoteTest],
) -> Result<Vec<Round>, Failure> {
    let names: Vec<&str> = tests.iter().map(|it| it.name).collect();
    let launcher = SmLauncher::new(gpu)?;
    let loaded = launcher.load(ptx, &names)?;
    let check = VoteCheck { launcher, scratch: gpu.pinned(64 * gpu.info.sms as usize)? };
    let mut rounds = Vec::new();
    for (nth, (test, kernel)) in tests.iter().zip(&loaded).enumerate() {
        rounds.extend(check.test(test, kernel, request)?);
        // One canary round in each family proves that a deviating SM is detected.
        if nth == 0 {
            let canary_sm = SmLauncher::canary_sm(request.seed, &rounds);
            rounds.push(check.round(test, kernel, request.seed, test.steps, Some(canary_sm))?.0);
        }
    }
    Ok(rounds)
}

struct VoteCheck<'a> {
    launcher: SmLauncher<'a>,
    /// Scratch memory for the test of atomic operations. It is host memory, so that a broken memory
    /// cell is not mistaken for a broken unit.
    scratch: Pinned,
}

impl VoteCheck<'_> {
    /// Runs rounds until the time is up. Returns the first, the last, and all that are not
    /// unanimous.
    fn test(
        &self,
        test: &VoteTest,
        kernel: &Kernel,
        request: &Request,
    ) -> Result<Vec<Round>, Failure> {
        let budget = request.nanos_each();
        let mut spent = 0_u64;
        let mut steps = test.steps;
        let mut retained = Vec::new();
        for nth in 0_u64.. {
            let (round, nanos) = self.round(test, kernel, request.seed_of(nth), steps, None)?;
            spent = spent.saturating_add(nanos.max(1));
            let is_last = nth >= 1 && spent >= budget;
            if is_last || nth == 0 || !vote::is_unanimous(&round) {
                retained.push(round);
            }
            if is_last || retained.len() >= 4 {
                break;
            }
            if nanos < LAUNCH_NANOS && budget > 0 {
                steps = (steps * 2).min(STEPS_MAX);
            }
        }
        Ok(retained)
    }

    fn round(
        &self,
        test: &VoteTest,
        kernel: &Kernel,
        seed: u64,
        steps: u32,
        canary: Option<u32>,
    ) -> Result<(Round, u64), Failure> {
        use Argument::{Long, Word};
        let mut between = vec![Long(seed)];
        match test.name {
            "unit_shared" => between.push(Word(self.launcher.shared / 4)),
            "unit_atomic" => between.push(Long(self.scratch.address())),
            _ => {}
        }
        between.push(Word(steps));
        if test.name.starts_with("tensor") {
            between.push(Word(1));
        }
        let name = test.name;
        let is_paced = test.is_paced;
        let expected = test.expected(seed, steps);
        let spec = RoundSpec { name, canary, is_paced, steps, expected };
        self.launcher.round(spec, kernel, &between)
    }
}
