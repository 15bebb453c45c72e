//! Checks copies between the host and a GPU, within the GPU, and to other GPUs. Copies are compared
//! word by word: on the GPU by the kernels of the memory test, on the host by this module.

use std::iter;
use std::thread;
use std::time::Duration;

use gpu_agent_core::burn_in::links::{Links, Peers, Transfer, Way, WrongWord};

use super::cuda::{
    self, Argument, CudaGpu, DeviceInfo, Failure, FailureKind, Kernel, Pinned, Shape, Stream,
};
use super::request::Request;
use super::sampler::{Sample, Sampler};
use super::{kernels, memory};

/// The largest copy, in bytes and as a share of the free memory.
const BYTES_MAX: u64 = 256 << 20;
const SHARE: u64 = 8;
/// Copies that are timed together.
const COPIES: u32 = 8;
/// The most wrong words that are reported.
const REPORTED_MAX: usize = 16;
const THREADS: u32 = 256;
/// Blocks of each SM.
const BLOCKS: u32 = 8;

/// The words of `memory_fill_random`, from the first vector on.
fn words(seed: u64) -> impl Iterator<Item = u32> {
    let s = low(seed);
    let t = low(seed >> 32);
    (0_u32..).flat_map(move |index| {
        let x = kernels::mix(index ^ s);
        [
            x,
            kernels::mix(x ^ t),
            kernels::mix(x.wrapping_add(0x9e37_79b9)),
            kernels::mix(x.wrapping_sub(t)),
        ]
    })
}

fn low(value: u64) -> u32 {
    #[expect(clippy::cast_possible_truncation, reason = "the low half is wanted")]
    let value = value as u32;
    value
}

/// One GPU's kernels that write and check memory.
struct Checker<'a> {
    gpu: &'a CudaGpu,
    fill: Kernel,
    check: Kernel,
    writers: Pinned,
    log: Pinned,
    bytes: u64,
}

/// The errors that the kernels found.
#[derive(Default)]
struct LinkErrors {
    wrong: Vec<WrongWord>,
    /// There was a record for each vector that differed.
    is_all: bool,
    /// A word differed, but not in the same way when it was read again, so the reading SM is at
    /// fault.
    is_unsteady: bool,
}

impl<'a> Checker<'a> {
    fn new(gpu: &'a CudaGpu, bytes: u64) -> Result<Self, Failure> {
        let names = ["memory_fill_random", "memory_check_random"];
        let mut loaded = gpu.load(kernels::MEMORY, &names)?.into_iter();
        let (Some(fill), Some(check)) = (loaded.next(), loaded.next()) else {
            return Err(Failure::new(FailureKind::Driver, "the kernels are not there"));
        };
        let writers = gpu.pinned((gpu.info.sms * BLOCKS) as usize)?;
        let log = gpu.pinned(memory::HEAD + memory::RECORDS * memory::RECORD)?;
        Ok(Self { gpu, fill, check, writers, log, bytes })
    }

    fn allocate(&self) -> Result<u64, Failure> {
        let address = self.gpu.allocate(self.bytes);
        address.ok_or_else(|| Failure::driver("no memory of the GPU is free"))
    }

    fn shape(&self) -> Shape {
        Shape { blocks: self.gpu.info.sms * BLOCKS, threads: THREADS, shared: 0 }
    }

    fn count(&self) -> u32 {
        u32::try_from(self.bytes / 16).unwrap_or(u32::MAX)
    }

    fn fill(&self, at: u64, seed: u64) -> Result<(), Failure> {
        use Argument::{Long, Word};
        let writers = Long(self.writers.address());
        let arguments = [Long(at), Word(self.count()), Long(0), Long(seed), Word(0), writers];
        self.gpu.launch(&self.fill, self.shape(), &arguments)?;
        self.gpu.wait()
    }

    /// Checks a wrong word again with other SMs: an SM that miscomputes the expected value is not a
    /// fault of the link.
    fn check(&self, at: u64, seed: u64) -> Result<LinkErrors, Failure> {
        let mut first = self.check_once(at, seed, 0)?;
        if !first.wrong.is_empty() {
            let second = self.check_once(at, seed, 1)?;
            let is_complete = first.is_all && second.is_all;
            let is_other = is_complete && first.wrong != second.wrong;
            first.is_unsteady |= second.is_unsteady || is_other;
            first.wrong.truncate(REPORTED_MAX);
        }
        Ok(first)
    }

    fn check_once(&self, at: u64, seed: u64, shift: u32) -> Result<LinkErrors, Failure> {
        use Argument::{Long, Word};
        self.log.clear();
        let arguments = [
            Long(at),
            Word(self.count()),
            Long(0),
            Long(seed),
            Word(0),
            Word(0),
            Word(shift),
            Long(self.writers.address()),
            Long(self.log.address()),
        ];
        self.gpu.launch(&self.check, self.shape(), &arguments)?;
        self.gpu.wait()?;
        Ok(self.read_log())
    }

    fn read_log(&self) -> LinkErrors {
        let log = self.log.read();
        let count = log[0] as usize;
        let mut errors = LinkErrors { is_all: count <= memory::RECORDS, ..LinkErrors::default() };
        let (records, _) = log[memory::HEAD..].as_chunks::<{ memory::RECORD }>();
        for record in records.iter().take(count) {
            let is_whole = record[memory::RECORD - 1] == kernels::sum(record[..16].iter().copied());
            let [want, got, again] = [2, 6, 10].map(|at| &record[at..at + 4]);
            errors.is_unsteady |= !is_whole || got != again;
            let index = kernels::join_words(record[0], record[1]);
            for (nth, (want, got)) in iter::zip(want, got).enumerate() {
                if want != got {
                    let offset = index * 16 + nth as u64 * 4;
                    errors.wrong.push(WrongWord { offset, want: *want, got: *got });
                }
            }
        }
        // SMs write their records in any order.
        errors.wrong.sort_unstable_by_key(|it| it.offset);
        errors
    }

    /// True if memory holds what the GPU itself writes to it.
    fn holds(&self, at: u64, seed: u64) -> Result<bool, Failure> {
        self.fill(at, seed)?;
        let errors = self.check(at, seed)?;
        Ok(errors.wrong.is_empty() && !errors.is_unsteady)
    }
}

/// Tests the link between the host and a GPU.
///
/// # Errors
/// A driver call or the GPU fails.
pub(super) fn test(gpu: &CudaGpu, request: &Request) -> Result<Links, Failure> {
    LinkCheck::new(gpu, request)?.run(request)
}

/// Tests copies to other GPUs. A failure with one of them is reported, but is not a fault of this
/// GPU.
///
/// # Errors
/// A driver call or the GPU fails.
pub(super) fn test_peers(gpu: &CudaGpu, request: &Request) -> Result<Links, Failure> {
    let check = LinkCheck::new(gpu, request)?;
    let is_sound = check.checker.holds(check.buffers[0], check.seed)?;
    let mut links = Links::default();
    for info in &cuda::devices()? {
        let is_requested = request.peers.as_ref().is_none_or(|peers| peers.contains(&info.uuid));
        if info.uuid == gpu.info.uuid || !is_requested {
            continue;
        }
        match check.peer(info, is_sound) {
            Ok(Some(transfer)) => {
                links.transfers.push(transfer);
                links.peers = Peers::Tested;
            }
            Ok(None) => links.peers = links.peers.or_no_access(),
            Err(failure) => {
                let uuid = &info.uuid;
                let why = failure.message;
                links.missed.push(format!("copies to {uuid} were not tested: {why}"));
            }
        }
        gpu.enter()?;
    }
    Ok(links)
}

struct LinkCheck<'a> {
    checker: Checker<'a>,
    /// The addresses of two buffers on the GPU.
    buffers: [u64; 2],
    source: Pinned,
    sink: Pinned,
    streams: [Stream; 2],
    seed: u64,
}

impl<'a> LinkCheck<'a> {
    fn new(gpu: &'a CudaGpu, request: &Request) -> Result<Self, Failure> {
        let (free, _) = gpu.settled_bytes()?;
        let bytes = (free / SHARE).min(BYTES_MAX) / 4_096 * 4_096;
        let checker = Checker::new(gpu, bytes)?;
        let words = usize::try_from(bytes / 4).unwrap_or(0);
        Ok(Self {
            buffers: [checker.allocate()?, checker.allocate()?],
            source: gpu.pinned(words)?,
            sink: gpu.pinned(words)?,
            streams: [gpu.stream()?, gpu.stream()?],
            checker,
            seed: request.seed,
        })
    }

    fn run(&self, request: &Request) -> Result<Links, Failure> {
        self.source.fill(words(self.seed));
        let sampler = Sampler::start(&request.uuid);
        let host = [self.host_to_device()?, self.device_to_host()?, self.both_ways()?];
        let mut links = Links { transfers: host.into(), ..Links::default() };
        self.wake(&sampler)?;
        let samples = sampler.end();
        links.lanes = samples.iter().filter_map(|sample| sample.lanes).max();
        links.lanes_max = samples.iter().filter_map(|sample| sample.lanes_max).max();
        links.generation = samples.iter().filter_map(|sample| sample.generation).max();
        links.generation_max = samples.iter().filter_map(|sample| sample.generation_max).max();
        self.within(&mut links)?;
        Ok(links)
    }

    /// Continues to copy until the link reaches its highest generation, or a timeout: the link of
    /// an idle GPU speeds up gradually.
    fn wake(&self, sampler: &Sampler) -> Result<(), Failure> {
        const TRIES: u32 = 60;
        const PAUSE: Duration = Duration::from_millis(25);
        let [at, _] = self.buffers;
        for _ in 0..TRIES {
            let samples = sampler.samples();
            if samples.is_empty() || samples.iter().any(is_at_full_speed) {
                break;
            }
            self.in_once(at, &self.streams[0])?;
            self.checker.gpu.wait()?;
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    fn bytes(&self) -> usize {
        usize::try_from(self.checker.bytes).unwrap_or(0)
    }

    fn transfer(&self, way: Way, copies: u32, nanos: u64) -> Transfer {
        let bytes = self.checker.bytes * u64::from(copies);
        let peer = String::new();
        Transfer { way, peer, bytes, nanos, wrong: Vec::new(), is_doubtful: false }
    }

    fn in_once(&self, at: u64, stream: &Stream) -> Result<(), Failure> {
        self.checker.gpu.copy_in(at, &self.source, self.bytes(), stream)
    }

    fn out_once(&self, at: u64, stream: &Stream) -> Result<(), Failure> {
        self.checker.gpu.copy_out(&self.sink, at, self.bytes(), stream)
    }

    /// Runs [`COPIES`] copies, and returns their nanoseconds.
    fn timed_copies(&self, copy: impl Fn() -> Result<(), Failure>) -> Result<u64, Failure> {
        self.checker.gpu.timed(|| (0..COPIES).try_for_each(|_| copy()))
    }

    fn host_to_device(&self) -> Result<Transfer, Failure> {
        let [at, _] = self.buffers;
        let nanos = self.timed_copies(|| self.in_once(at, &self.streams[0]))?;
        let mut transfer = self.transfer(Way::HostToDevice, COPIES, nanos);
        self.judge_arrival(at, &mut transfer)?;
        Ok(transfer)
    }

    /// Verifies a copy from the host to an address on the GPU.
    fn judge_arrival(&self, at: u64, transfer: &mut Transfer) -> Result<(), Failure> {
        let errors = self.checker.check(at, self.seed)?;
        if !errors.wrong.is_empty() {
            transfer.is_doubtful = errors.is_unsteady || !self.checker.holds(at, self.seed)?;
            transfer.wrong = errors.wrong;
        }
        Ok(())
    }

    fn device_to_host(&self) -> Result<Transfer, Failure> {
        let [at, _] = self.buffers;
        let is_sound = self.checker.holds(at, self.seed)?;
        self.sink.clear();
        let nanos = self.timed_copies(|| self.out_once(at, &self.streams[0]))?;
        let mut transfer = self.transfer(Way::DeviceToHost, COPIES, nanos);
        transfer.wrong = self.arrived();
        transfer.is_doubtful = !is_sound;
        Ok(transfer)
    }

    /// The wrong words that arrived at the host.
    fn arrived(&self) -> Vec<WrongWord> {
        self.sink.differing(words(self.seed), REPORTED_MAX)
    }

    fn both_ways(&self) -> Result<Transfer, Failure> {
        let [here, there] = self.buffers;
        let mut is_sound = self.checker.holds(there, self.seed)?;
        // Detects aliased addresses, where a copy to one buffer would change the copy from the
        // other.
        self.checker.fill(here, !self.seed)?;
        is_sound &= self.checker.check(there, self.seed)?.wrong.is_empty();
        self.sink.clear();
        let nanos = self.timed_copies(|| {
            self.in_once(here, &self.streams[0])?;
            self.out_once(there, &self.streams[1])
        })?;
        let mut transfer = self.transfer(Way::BothWays, 2 * COPIES, nanos);
        self.judge_arrival(here, &mut transfer)?;
        if transfer.wrong.is_empty() {
            transfer.wrong = self.arrived();
        }
        transfer.is_doubtful |= !is_sound;
        Ok(transfer)
    }

    fn within(&self, links: &mut Links) -> Result<(), Failure> {
        let [from, to] = self.buffers;
        let gpu = self.checker.gpu;
        links.copy_nanos = self.timed_copies(|| gpu.copy_within(to, from, self.bytes()))?;
        // Each byte is read and written.
        links.copy_bytes = 2 * self.checker.bytes * u64::from(COPIES);
        Ok(())
    }

    /// Tests copies to another GPU; none if the driver provides no access to it.
    fn peer(&self, info: &DeviceInfo, is_sound: bool) -> Result<Option<Transfer>, Failure> {
        let gpu = self.checker.gpu;
        let [from, _] = self.buffers;
        let other = CudaGpu::open(info.index)?;
        let Some(peer) = gpu.peer(&other)? else { return Ok(None) };
        other.enter()?;
        let there = Checker::new(&other, self.checker.bytes)?;
        let to = there.allocate()?;
        gpu.enter()?;
        let nanos = self.timed_copies(|| peer.copy(to, from, self.bytes()))?;
        let mut transfer = self.transfer(Way::Peer, COPIES, nanos);
        transfer.peer.clone_from(&info.uuid);
        other.enter()?;
        let errors = there.check(to, self.seed)?;
        if !errors.wrong.is_empty() {
            transfer.is_doubtful =
                !is_sound || errors.is_unsteady || !there.holds(to, self.seed)?;
            transfer.wrong = errors.wrong;
        }
        Ok(Some(transfer))
    }
}

/// Also true if the generation of the link is unknown.
fn is_at_full_speed(sample: &Sample) -> bool {
    sample.generation.zip(sample.generation_max).is_none_or(|(current, max)| current >= max)
}
