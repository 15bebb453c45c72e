//! Launches the same kernel as one block on each SM, and collects the SMs' results as votes.

use std::collections::BTreeSet;

use gpu_agent_core::burn_in::vote::{Expected, Round, Vote};

use super::cuda::{Argument, CudaGpu, Failure, Kernel, Pinned, Shape};
use super::kernels;

/// Threads per block, and the resulting warps per SM.
const THREADS: u32 = 256;
const WARPS: u32 = THREADS / 32;
/// Words of a record.
const RECORD: usize = 8;
/// No SM is the canary.
const NO_CANARY: u32 = u32::MAX;
/// The most launches until every SM has taken part.
const TRIES: u32 = 8;

pub(super) struct SmLauncher<'a> {
    pub gpu: &'a CudaGpu,
    /// Bytes of shared memory per block: so many that two blocks do not fit on one SM.
    pub shared: u32,
    pinned: Pinned,
}

/// The parameters of a round.
#[derive(Default)]
pub(super) struct RoundSpec<'a> {
    pub name: &'a str,
    /// The SM that is instructed to return a wrong result.
    pub canary: Option<u32>,
    /// False if SMs share the resource under test.
    pub is_paced: bool,
    /// How often each warp does the kernel's work.
    pub steps: u32,
    pub expected: Option<Expected>,
}

impl<'a> SmLauncher<'a> {
    /// # Errors
    /// There is no memory for records.
    pub(super) fn new(gpu: &'a CudaGpu) -> Result<Self, Failure> {
        let pinned = gpu.pinned(RECORD * (gpu.info.sms * WARPS) as usize)?;
        Ok(Self { gpu, shared: gpu.shared_alone(), pinned })
    }

    /// Loads kernels that end with a vote.
    ///
    /// # Errors
    /// The driver rejects them.
    pub(super) fn load(&self, ptx: &str, names: &[&str]) -> Result<Vec<Kernel>, Failure> {
        let kernels = self.gpu.load(ptx, names)?;
        kernels.iter().try_for_each(|it| self.gpu.allow_shared(it, self.shared))?;
        Ok(kernels)
    }

    /// Chooses the SM that returns a wrong result, to prove that deviations are detected. It is one
    /// that took part, because SM ids need not be consecutive.
    pub(super) fn canary_sm(seed: u64, of: &[Round]) -> u32 {
        let votes = of.first().map_or(&[][..], |round| &round.votes);
        let sms: BTreeSet<u32> = votes.iter().map(|it| it.sm).collect();
        let nth = seed.checked_rem(sms.len() as u64).and_then(|nth| usize::try_from(nth).ok());
        nth.and_then(|nth| sms.into_iter().nth(nth)).unwrap_or(0)
    }

    /// Starts a kernel. Its first argument is the address of the records, its last is the canary,
    /// and `between` are the others. Records of an earlier launch are not cleared.
    ///
    /// # Errors
    /// A driver call fails.
    pub(super) fn start(
        &self,
        kernel: &Kernel,
        between: &[Argument],
        canary: Option<u32>,
    ) -> Result<(), Failure> {
        use Argument::{Long, Word};
        let records = Long(self.pinned.address());
        let canary = Word(canary.unwrap_or(NO_CANARY));
        let all = [&[records], between, &[canary]].concat();
        let shape = Shape { blocks: self.gpu.info.sms, threads: THREADS, shared: self.shared };
        self.gpu.launch(kernel, shape, &all)
    }

    /// Runs one round, with further launches until all SMs have taken part. Also returns its
    /// nanoseconds.
    ///
    /// # Errors
    /// A driver call or the GPU fails.
    pub(super) fn round(
        &self,
        spec: RoundSpec,
        kernel: &Kernel,
        between: &[Argument],
    ) -> Result<(Round, u64), Failure> {
        let canary = spec.canary;
        let mut round = self.empty(spec);
        round.is_warm = kernel.is_warm();
        let mut nanos = 0;
        for _ in 0..TRIES {
            self.clear();
            nanos += self.gpu.timed(|| self.start(kernel, between, canary))?;
            if self.collect(&mut round) {
                break;
            }
        }
        Ok((round, nanos))
    }

    pub(super) fn empty(&self, spec: RoundSpec) -> Round {
        empty(self.gpu, spec)
    }

    /// Clears the records.
    pub(super) fn clear(&self) {
        self.pinned.clear();
    }

    /// Adds the records of finished launches to the round, and counts those with a wrong checksum.
    /// Returns true if all SMs have taken part.
    pub(super) fn collect(&self, round: &mut Round) -> bool {
        let words = self.pinned.read();
        let (records, _) = words.as_chunks::<RECORD>();
        for [sm, block, warp, sum, low, high, spent_low, spent_high] in records.iter().copied() {
            // This record was never written. The count of SMs below detects the gap.
            if low | high | spent_low | spent_high == 0 {
                continue;
            }
            let expected_sum = kernels::sum([sm, block, warp, low, high, spent_low, spent_high]);
            if sum != expected_sum {
                round.spoiled += 1;
                continue;
            }
            let digest = kernels::join_words(low, high);
            let cycles = kernels::join_words(spent_low, spent_high);
            round.votes.push(Vote { sm, warp, digest, cycles });
        }
        let mut sms: Vec<u32> = round.votes.iter().map(|it| it.sm).collect();
        sms.sort_unstable();
        sms.dedup();
        sms.len() >= self.gpu.info.sms as usize
    }
}

/// A round without votes.
pub(super) fn empty(gpu: &CudaGpu, spec: RoundSpec) -> Round {
    let RoundSpec { name, canary, is_paced, steps, expected } = spec;
    Round {
        name: name.to_owned(),
        votes: Vec::new(),
        spoiled: 0,
        sms: gpu.info.sms,
        canary,
        is_paced,
        is_warm: false,
        steps,
        expected,
        refused: None,
    }
}
