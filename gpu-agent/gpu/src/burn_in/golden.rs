//! Runs a small training step on every SM: on generated operands, of which the host can verify one
//! kind, and on the operands of a failing job.

use gpu_agent_core::burn_in::Severity;
use gpu_agent_core::burn_in::dump::{self, Dump};
use gpu_agent_core::burn_in::golden::{OperandFormat, Operands, Shape, Unfit, exact_digests};
use gpu_agent_core::burn_in::vote::{Expected, Round};

use super::cuda::{Argument, CudaGpu, Failure, Kernel, Pinned};
use super::request::Request;
use super::sm_launch::{RoundSpec, SmLauncher};
use super::{caches, kernels};

/// Repetitions of a step in one launch.
const STEPS: u32 = 1;
/// How often a job's operands are replayed.
const REPLAYS: usize = 2;

struct GoldenTest {
    name: &'static str,
    format: OperandFormat,
    is_exact: bool,
}

const TESTS: [GoldenTest; 4] = [
    GoldenTest { name: "golden_bf16", format: OperandFormat::Bf16, is_exact: false },
    GoldenTest { name: "golden_fp16", format: OperandFormat::Fp16, is_exact: false },
    GoldenTest { name: "golden_exact_bf16", format: OperandFormat::Bf16, is_exact: true },
    GoldenTest { name: "golden_exact_fp16", format: OperandFormat::Fp16, is_exact: true },
];

/// Runs the step on operands generated from the seed: each kind at least twice, and one canary
/// round.
///
/// # Errors
/// A driver call or the GPU fails.
pub(super) fn test(gpu: &CudaGpu, request: &Request) -> Result<Vec<Round>, Failure> {
    let launcher = SmLauncher::new(gpu)?;
    let kernels = launcher.load(kernels::GOLDEN, &TESTS.map(|it| it.name))?;
    let pinned = OperandBuffers::new(gpu, Shape::TILE)?;
    let check = GoldenCheck { launcher, pinned };
    let mut rounds = Vec::new();
    for (nth, (test, kernel)) in TESTS.iter().zip(&kernels).enumerate() {
        rounds.extend(caches::vote_on(request, |seed| {
            check.generated_round(test, kernel, seed, None)
        })?);
        if nth == 0 {
            let canary_sm = SmLauncher::canary_sm(request.seed, &rounds);
            rounds.push(check.generated_round(test, kernel, request.seed, Some(canary_sm))?.0);
        }
    }
    Ok(rounds)
}

/// Replays a job's step, often enough to see whether its result is repeatable.
///
/// # Errors
/// The file is invalid, or a driver call or the GPU fails.
pub(super) fn replay(gpu: &CudaGpu, file: &[u8]) -> Result<Vec<Round>, Failure> {
    let Dump { operands, seed, .. } =
        dump::parse(file).map_err(|error| Failure::driver(error.to_string()))?;
    let name = match operands.format() {
        OperandFormat::Bf16 => "golden_bf16",
        OperandFormat::Fp16 => "golden_fp16",
    };
    let launcher = SmLauncher::new(gpu)?;
    let kernels = launcher.load(kernels::GOLDEN, &[name])?;
    let check = GoldenCheck { pinned: OperandBuffers::new(gpu, operands.shape())?, launcher };
    check.pinned.fill(&operands);
    let mut rounds = Vec::new();
    for kernel in kernels.iter().cycle().take(REPLAYS) {
        let spec = RoundSpec { name, steps: STEPS, ..RoundSpec::default() };
        rounds.push(check.step(spec, kernel, operands.shape(), seed)?.0);
    }
    Ok(rounds)
}

struct GoldenCheck<'a> {
    launcher: SmLauncher<'a>,
    pinned: OperandBuffers,
}

/// The operands. They are in host memory, so that a broken memory cell is not mistaken for a broken
/// unit.
struct OperandBuffers {
    x: Pinned,
    w: Pinned,
}

impl OperandBuffers {
    fn new(gpu: &CudaGpu, shape: Shape) -> Result<Self, Failure> {
        let (x, w) = shape.counts();
        Ok(Self { x: gpu.pinned(x / 2)?, w: gpu.pinned(w / 2)? })
    }

    fn fill(&self, operands: &Operands) {
        for (place, numbers) in [&self.x, &self.w].into_iter().zip(operands.numbers()) {
            let (pairs, _) = numbers.as_chunks();
            place.fill(pairs.iter().map(|[low, high]| u32::from(*high) << 16 | u32::from(*low)));
        }
    }
}

impl GoldenCheck<'_> {
    fn generated_round(
        &self,
        test: &GoldenTest,
        kernel: &Kernel,
        seed: u64,
        canary: Option<u32>,
    ) -> Result<(Round, u64), Failure> {
        let make = if test.is_exact { Operands::whole } else { Operands::random };
        let operands = make(test.format, Shape::TILE, seed)
            .map_err(|_: Unfit| Failure::driver("the step's own operands do not fit it"))?;
        self.pinned.fill(&operands);
        let exact = if test.is_exact { exact_digests(&operands, seed, STEPS) } else { None };
        let expected =
            exact.map(|it| Expected { by_warp: it.into(), if_most_differ: Severity::Fault });
        let spec = RoundSpec { name: test.name, canary, is_paced: false, steps: STEPS, expected };
        self.step(spec, kernel, Shape::TILE, seed)
    }

    fn step(
        &self,
        spec: RoundSpec,
        kernel: &Kernel,
        shape: Shape,
        seed: u64,
    ) -> Result<(Round, u64), Failure> {
        use Argument::{Long, Word};
        use gpu_agent_core::burn_in::golden::TILE;
        let between = [
            Long(self.pinned.x.address()),
            Long(self.pinned.w.address()),
            Word(shape.rows / TILE),
            Word(shape.depth / TILE),
            Word(shape.columns / TILE),
            Long(seed),
            Word(STEPS),
        ];
        self.launcher.round(spec, kernel, &between)
    }
}
