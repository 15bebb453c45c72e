//! Loads the tensor cores steadily, then switches the load on and off with a duty cycle of 50 %, at
//! 1 Hz to 5 kHz. All SMs vote in each cycle.

use std::thread;
use std::time::Duration;

use gpu_agent_core::burn_in::vote::{self, Round};
use gpu_agent_core::burn_in::wave::{Sweep, Wave};

use super::cuda::{CudaGpu, Failure};
use super::power::Load;
use super::request::Request;
use super::sampler::{Sample, Sampler};

const HERTZ: [u32; 12] = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1_000, 2_000, 5_000];
/// This check uses one `SHARE`th of the requested time, and one `STEADY`th of that for the steady
/// load.
const SHARE: u64 = 3;
const STEADY: u64 = 4;
const TURNS_MAX: u64 = 20_000;
/// A launch that takes this long is enough to measure the duration of a step.
const PROBE_NANOS: u64 = 1_000_000;
/// The most rounds that are reported besides the first. Only rounds that are not unanimous are.
const REPORTED_MAX: usize = 4;
/// The samples that have to show a throttle reason before it counts as permanent, and the most
/// pauses to wait for them.
const HELD_MIN: usize = 3;
const RESTS_MAX: u32 = 50;

/// # Errors
/// A driver call or the GPU fails.
pub(super) fn test(gpu: &CudaGpu, request: &Request) -> Result<(Wave, Vec<Round>), Failure> {
    let idle = Sampler::start(&request.uuid).end();
    let mut check =
        WaveCheck { gpu, load: Load::brief(gpu, request)?, step: 1, rounds: Vec::new(), rests: 0 };
    check.probe()?;
    let budget = u64::from(request.seconds) * 1_000_000_000 / SHARE;
    let is_silent = idle.is_empty();
    let start = if is_silent { Sampler::start_again } else { Sampler::start };
    let sampler = start(&request.uuid);
    let steady = check.steady(budget / STEADY)?.then(|| sampler.samples());
    let mut sweeps = Vec::new();
    let each = (budget - budget / STEADY) / HERTZ.len() as u64;
    for (nth, hertz) in HERTZ.into_iter().enumerate() {
        let period = 1_000_000_000 / u64::from(hertz);
        let turns = (each / period).min(TURNS_MAX);
        // The highest frequency is tested however short the time is.
        let turns = if nth + 1 == HERTZ.len() { turns.max(1) } else { turns };
        if turns > 0 {
            let turns = u32::try_from(turns).unwrap_or(u32::MAX);
            sweeps.push(check.sweep(hertz, period / 2, turns)?);
        }
    }
    // A permanent throttle reason needs several samples.
    while !is_silent && sampler.samples().len() < HELD_MIN && check.rests < RESTS_MAX {
        check.rest()?;
    }
    let samples = sampler.end();
    let mut wave = Wave { sweeps, ..Wave::default() };
    sum_up(&idle, steady.as_deref().unwrap_or_default(), &samples, &mut wave);
    Ok((wave, check.rounds))
}

struct WaveCheck<'a> {
    gpu: &'a CudaGpu,
    load: Load<'a>,
    /// The duration of a step, in nanoseconds.
    step: u64,
    rounds: Vec<Round>,
    rests: u32,
}

impl WaveCheck<'_> {
    /// Runs one step, and waits for another sample.
    fn rest(&mut self) -> Result<(), Failure> {
        self.rests += 1;
        self.load.start(1)?;
        self.vote(1)?;
        thread::sleep(Duration::from_millis(10));
        Ok(())
    }

    /// Measures how long a step takes.
    fn probe(&mut self) -> Result<(), Failure> {
        let mut steps = 1_u32;
        loop {
            let nanos = self.gpu.timed(|| self.load.start(steps))?;
            let round = self.load.finish(steps)?;
            if nanos >= PROBE_NANOS || steps >= 1 << 20 {
                self.step = (nanos / u64::from(steps)).max(1);
                self.rounds.push(round);
                return Ok(());
            }
            steps *= 2;
        }
    }

    fn steps_of(&self, nanos: u64) -> u32 {
        u32::try_from((nanos / self.step).max(1)).unwrap_or(u32::MAX)
    }

    fn vote(&mut self, steps: u32) -> Result<(), Failure> {
        let round = self.load.finish(steps)?;
        if !vote::is_unanimous(&round) && self.rounds.len() <= REPORTED_MAX {
            self.rounds.push(round);
        }
        Ok(())
    }

    /// Loads the GPU without a pause. Returns false if there is no time for it.
    fn steady(&mut self, budget: u64) -> Result<bool, Failure> {
        /// The duration of one launch.
        const LAUNCH_NANOS: u64 = 100_000_000;
        let steps = self.steps_of(LAUNCH_NANOS);
        let mut spent = 0;
        while spent < budget {
            spent += self.gpu.timed(|| self.load.start(steps))?.max(1);
            self.vote(steps)?;
        }
        Ok(budget > 0)
    }

    fn sweep(&mut self, hertz: u32, half: u64, turns: u32) -> Result<Sweep, Failure> {
        let gpu = self.gpu;
        let steps = self.steps_of(half);
        let nanos = gpu.timed(|| {
            for _ in 0..turns {
                self.load.start(steps)?;
                self.vote(steps)?;
                thread::sleep(Duration::from_nanos(half));
            }
            Ok(())
        })?;
        Ok(Sweep { hertz, turns, nanos })
    }
}

fn sum_up(idle: &[Sample], steady: &[Sample], all: &[Sample], wave: &mut Wave) {
    let bits = all.iter().filter_map(|sample| sample.throttle);
    wave.throttle = bits.reduce(|all, it| all | it);
    // The samples of the steady load once clocks have settled; all samples if there are too few.
    let settled =
        steady.get(steady.len() / 2..).filter(|sample| sample.len() >= HELD_MIN).unwrap_or(all);
    let bits = settled.iter().filter_map(|sample| sample.throttle);
    wave.throttle_held = bits.reduce(|held, it| held & it).filter(|_| settled.len() >= HELD_MIN);
    wave.idle_celsius = idle.iter().find_map(|sample| sample.celsius);
    wave.most_milliwatts =
        all.iter().filter_map(|sample| sample.power_milliwatts).max().map(u64::from);
    // Only in the second half does the reported power reflect the load.
    let steady = steady.get(steady.len() / 2..).unwrap_or_default();
    wave.load_milliwatts = mean(steady, |sample| sample.power_milliwatts);
    wave.load_megahertz = mean(steady, |sample| sample.clock_megahertz);
    wave.load_celsius = steady.iter().rev().find_map(|sample| sample.celsius);
}

fn mean(samples: &[Sample], field: fn(&Sample) -> Option<u32>) -> Option<u64> {
    let values: Vec<u64> = samples.iter().filter_map(field).map(u64::from).collect();
    values.iter().sum::<u64>().checked_div(values.len() as u64)
}
