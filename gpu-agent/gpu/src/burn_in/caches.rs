//! Checks the paths between an SM and the memory, and between the lanes of a warp. The L1 cache and
//! the shuffle paths belong to one SM, and are checked by vote. The L2 cache holds data that all
//! SMs wrote and added to; what each SM reads from it is compared with the expected values.

use gpu_agent_core::burn_in::Severity;
use gpu_agent_core::burn_in::digest::{LANES, WARPS, join};
use gpu_agent_core::burn_in::vote::{self, Expected, Round};

use super::cuda::{Argument, CudaGpu, Failure, Kernel, Shape};
use super::kernels;
use super::request::Request;
use super::sm_launch::{RoundSpec, SmLauncher};

/// Tenths of the L2 cache that are filled. The rest is left for other data.
const TENTHS: u64 = 8;
/// The bytes that the L1 test reads, which is also the least that is filled.
const FIRST_BYTES: u64 = 16 << 10;
const SECOND_BYTES_MAX: u64 = 1 << 30;
const THREADS: u32 = 256;
const STEPS: u32 = 8;
const SHUFFLES: u32 = 64;
const SHUFFLE: &str = "unit_shuffle";

struct CacheCheck<'a> {
    launcher: SmLauncher<'a>,
    /// The kernels that fill memory and add to it.
    fill: Kernel,
    add: Kernel,
    memory: u64,
    /// The number of 16-byte vectors.
    fours: u32,
}

/// Runs each test at least twice, and one canary round.
///
/// # Errors
/// A driver call or the GPU fails.
pub(super) fn rounds(gpu: &CudaGpu, request: &Request) -> Result<Vec<Round>, Failure> {
    use Argument::{Long, Word};
    const NAMES: [&str; 5] =
        [SHUFFLE, vote::FIRST_LEVEL, vote::SECOND_LEVEL, "cache_fill", "cache_add"];
    let launcher = SmLauncher::new(gpu)?;
    let loaded = launcher.load(kernels::CACHES, &NAMES)?;
    let Ok([shuffle, first, second, fill, add]) = <[Kernel; 5]>::try_from(loaded) else {
        return Err(Failure::driver("kernels of caches are missing"));
    };
    let bytes = (gpu.second_level_bytes()? * TENTHS / 10).clamp(FIRST_BYTES, SECOND_BYTES_MAX);
    let memory =
        gpu.allocate(bytes).ok_or_else(|| Failure::driver("no memory is free for caches"))?;
    let fours = u32::try_from(bytes / 16).unwrap_or(u32::MAX);
    let check = CacheCheck { launcher, fill, add, memory, fours };
    let mut rounds = vote_on(request, |seed| check.shuffle(&shuffle, seed, None))?;
    let canary_sm = SmLauncher::canary_sm(request.seed, &rounds);
    rounds.push(check.shuffle(&shuffle, request.seed, Some(canary_sm))?.0);
    rounds.extend(vote_on(request, |seed| {
        check.fill(seed)?;
        let spec = RoundSpec { name: vote::FIRST_LEVEL, steps: STEPS, ..RoundSpec::default() };
        check.launcher.round(spec, &first, &[Long(memory), Long(seed), Word(STEPS)])
    })?);
    rounds.extend(vote_on(request, |seed| check.second(&second, seed, false))?);
    rounds.extend(vote_on(request, |seed| check.second(&second, seed, true))?);
    Ok(rounds)
}

impl CacheCheck<'_> {
    fn shape(&self) -> Shape {
        Shape { blocks: self.launcher.gpu.info.sms, threads: THREADS, shared: 0 }
    }

    fn shuffle(
        &self,
        kernel: &Kernel,
        seed: u64,
        canary: Option<u32>,
    ) -> Result<(Round, u64), Failure> {
        use Argument::{Long, Word};
        let spec =
            RoundSpec { name: SHUFFLE, canary, is_paced: true, steps: SHUFFLES, expected: None };
        self.launcher.round(spec, kernel, &[Long(seed), Word(SHUFFLES)])
    }

    fn fill(&self, seed: u64) -> Result<(), Failure> {
        use Argument::{Long, Word};
        let arguments = [Long(self.memory), Word(self.fours), Long(seed)];
        self.launcher.gpu.launch(&self.fill, self.shape(), &arguments)
    }

    /// All SMs read what all have written, or what all have added to.
    fn second(&self, kernel: &Kernel, seed: u64, adds: bool) -> Result<(Round, u64), Failure> {
        use Argument::{Long, Word};
        self.fill(seed)?;
        let mut added = 0;
        if adds {
            let shape = self.shape();
            self.launcher.gpu.launch(&self.add, shape, &[Long(self.memory), Word(self.fours)])?;
            added = (1..=shape.blocks).sum();
        }
        // A correct word adds nothing to a digest.
        let right = join([seed; LANES]);
        let expected =
            Some(Expected { by_warp: vec![right; WARPS], if_most_differ: Severity::Fault });
        let spec =
            RoundSpec { name: vote::SECOND_LEVEL, steps: 1, expected, ..RoundSpec::default() };
        let between = [Long(self.memory), Word(self.fours), Long(seed), Word(added), Word(1)];
        self.launcher.round(spec, kernel, &between)
    }
}

/// Runs at least two rounds with different seeds, until the time is up. Returns the first, the
/// last, and all that are not unanimous.
///
/// # Errors
/// A round fails.
pub(super) fn vote_on(
    request: &Request,
    round: impl Fn(u64) -> Result<(Round, u64), Failure>,
) -> Result<Vec<Round>, Failure> {
    let mut spent = 0_u64;
    let mut retained = Vec::new();
    for turn in 0_u64.. {
        let (round, nanos) = round(request.seed_of(turn))?;
        spent = spent.saturating_add(nanos.max(1));
        let is_last = turn >= 1 && spent >= request.nanos_each();
        if is_last || turn == 0 || !vote::is_unanimous(&round) {
            retained.push(round);
        }
        if is_last || retained.len() >= 4 {
            break;
        }
    }
    Ok(retained)
}
