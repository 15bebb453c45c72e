//! A load that draws as much power as the tensor cores can, in launches of a chosen length, so that
//! it can be switched on and off. Long chains mask some wrong bits; the rest are detected by vote.

use std::cell::Cell;

use gpu_agent_core::burn_in::vote::{self, Round};

use super::arch::{self, Power};
use super::cuda::{Argument, CudaGpu, Failure, FailureKind, Kernel};
use super::kernels;
use super::request::Request;
use super::sm_launch::{RoundSpec, SmLauncher};

/// The load that runs on all GPUs.
const COMMON: Power = Power { name: "tensor_bf16", chain: 64, brief: 64 };

/// A load on all SMs of a GPU.
pub(super) struct Load<'a> {
    launcher: SmLauncher<'a>,
    kernel: Kernel,
    name: String,
    chain: u32,
    seed: u64,
    /// The kernel had run before the last launch.
    was_warm: Cell<bool>,
}

impl<'a> Load<'a> {
    /// Uses the architecture's own instruction, or one that all GPUs have.
    ///
    /// # Errors
    /// A driver call fails.
    pub(super) fn new(gpu: &'a CudaGpu, request: &Request, seed: u64) -> Result<Self, Failure> {
        Self::with(gpu, request, seed, |it| it.chain)
    }

    /// The same in steps of some tens of microseconds, to be switched thousands of times a second.
    ///
    /// # Errors
    /// A driver call fails.
    pub(super) fn brief(gpu: &'a CudaGpu, request: &Request) -> Result<Self, Failure> {
        Self::with(gpu, request, request.seed, |it| it.brief)
    }

    fn with(
        gpu: &'a CudaGpu,
        request: &Request,
        seed: u64,
        chain: impl Fn(Power) -> u32,
    ) -> Result<Self, Failure> {
        let launcher = SmLauncher::new(gpu)?;
        let family = arch::family(gpu.info.compute).filter(|_| !request.plain);
        let own = family.and_then(|family| Some((family.ptx, family.power?)));
        let (ptx, power) = own.unwrap_or((kernels::TENSOR, COMMON));
        let (kernel, power) = match load_kernel(&launcher, ptx, power) {
            Err(failure) if failure.kind == FailureKind::Kernels => {
                (load_kernel(&launcher, kernels::TENSOR, COMMON)?, COMMON)
            }
            loaded => (loaded?, power),
        };
        let chain = chain(power);
        let name = format!("{}_power", power.name.trim_end_matches("_power"));
        Ok(Self { launcher, kernel, name, chain, seed, was_warm: Cell::new(false) })
    }

    /// Starts a launch of `steps` steps on all SMs without waiting; launches are queued. The
    /// duration of a step has to be measured with `CudaGpu::timed`.
    ///
    /// # Errors
    /// A driver call fails.
    pub(super) fn start(&self, steps: u32) -> Result<(), Failure> {
        use Argument::{Long, Word};
        self.was_warm.set(self.kernel.is_warm());
        self.launcher.start(&self.kernel, &[Long(self.seed), Word(steps), Word(self.chain)], None)
    }

    /// Waits for all launches, and returns the votes of the last one, which had `steps` steps.
    /// Equal steps produce equal digests, so `vote::judge` treats SMs that disagree as wrong.
    ///
    /// # Errors
    /// The GPU fails.
    pub(super) fn finish(&self, steps: u32) -> Result<Round, Failure> {
        self.launcher.gpu.wait()?;
        let spec = RoundSpec { name: &self.name, is_paced: true, steps, ..RoundSpec::default() };
        let mut round = self.launcher.empty(spec);
        round.is_warm = self.was_warm.get();
        self.launcher.collect(&mut round);
        self.launcher.clear();
        Ok(round)
    }
}

fn load_kernel(launcher: &SmLauncher, ptx: &str, power: Power) -> Result<Kernel, Failure> {
    let kernel = launcher.load(ptx, &[power.name])?.pop();
    kernel.ok_or_else(|| Failure::driver("the load's kernel is missing"))
}

/// Runs at least two rounds of the load, for the requested time. Returns the first, the last, and
/// all that are not unanimous.
///
/// # Errors
/// A driver call or the GPU fails.
pub(super) fn rounds(gpu: &CudaGpu, request: &Request) -> Result<Vec<Round>, Failure> {
    /// The number of steps doubles until a launch takes this long.
    const LAUNCH_NANOS: u64 = 100_000_000;
    let budget_nanos = request.nanos_each();
    let mut load = Load::new(gpu, request, request.seed_of(0))?;
    let mut spent = 0_u64;
    let mut steps = 1_u32;
    let mut retained = Vec::new();
    loop {
        let nanos = gpu.timed(|| load.start(steps))?;
        let round = load.finish(steps)?;
        spent = spent.saturating_add(nanos.max(1));
        // The first round ran with a cold instruction cache.
        let is_last = round.is_warm && spent >= budget_nanos;
        if is_last || retained.is_empty() || !vote::is_unanimous(&round) {
            retained.push(round);
        }
        if is_last || retained.len() >= 4 {
            return Ok(retained);
        }
        if nanos < LAUNCH_NANOS {
            steps = steps.saturating_mul(2);
        }
        load.seed = request.seed;
    }
}
