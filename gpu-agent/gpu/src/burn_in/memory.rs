//! Tests all free memory of a GPU with passes of patterns.

use std::time::Duration;

use gpu_agent_core::burn_in::memory::{Canary, Mismatch, Numbers, Pattern, Piece, VECTOR};

use super::cuda::{Argument, CudaGpu, Failure, FailureKind, Kernel, Pinned, Shape};
use super::kernels;
use super::request::Request;

const THREADS: u32 = 256;
/// Blocks of each SM.
const BLOCKS: u32 = 8;
/// The layout of the error log: words before the records, words per record, and records.
pub(super) const HEAD: usize = 8 + 512;
pub(super) const RECORD: usize = 20;
pub(super) const RECORDS: usize = 512;
/// Row sizes for alternating reads. The real row layout is not published, so several are tried.
const ROWS: [u64; 4] = [1 << 10, 2 << 10, 4 << 10, 8 << 10];
/// How often a stretch of rows is read, and its size as a multiple of the L2 cache: repeated reads
/// have to come from memory.
const ROW_TIMES: u32 = 4;
const STRETCH: u64 = 4;
/// The most mismatches that are reported for one pass, so that an answer stays small.
const REPORTED_MAX: usize = 256;
/// The largest and smallest allocation, and the memory that is left to the driver.
const PIECE_MAX: u64 = 4 << 30;
const PIECE_MIN: u64 = 1 << 10;
const PIECES_MAX: usize = 256;
const RESERVE_MAX: u64 = 48 << 20;
const PATTERNS: [(Pattern, &str); 5] = [
    (Pattern::Address, "address"),
    (Pattern::Random, "random"),
    (Pattern::Walk, "walk"),
    (Pattern::Checker, "checker"),
    (Pattern::Modulo, "modulo"),
];

/// A pattern's two kernels.
struct Pair {
    pattern: Pattern,
    fill: Kernel,
    check: Kernel,
}

/// The step between writing and checking.
#[derive(Clone, Copy)]
enum Between {
    Nothing,
    /// Memory is left untouched.
    Hold(Duration),
    /// Rows are read alternately.
    Rows,
}

struct MemoryCheck<'a> {
    gpu: &'a CudaGpu,
    pairs: Vec<Pair>,
    rows: Kernel,
    pieces: Vec<Piece>,
    /// By piece and block: the SM that wrote last, in the fill and in the check that inverts.
    writers: [Pinned; 2],
    log: Pinned,
}

/// Allocates all free memory and tests it.
///
/// # Errors
/// A driver call or the GPU fails.
pub(super) fn test(gpu: &CudaGpu, request: &Request) -> Result<Numbers, Failure> {
    let fills = PATTERNS.map(|(_, name)| format!("memory_fill_{name}"));
    let checks = PATTERNS.map(|(_, name)| format!("memory_check_{name}"));
    let mut names: Vec<&str> = fills.iter().chain(&checks).map(String::as_str).collect();
    names.push("memory_read_rows");
    let mut fills = gpu.load(kernels::MEMORY, &names)?;
    let rows = fills.pop().ok_or_else(|| Failure::driver("the kernels are not there"))?;
    let checks = fills.split_off(PATTERNS.len());
    let pairs = PATTERNS.iter().zip(fills).zip(checks);
    let (free, total) = gpu.settled_bytes()?;
    let pieces = allocate_all(gpu, total)?;
    let blocks = (gpu.info.sms * BLOCKS) as usize * pieces.len();
    let check = MemoryCheck {
        gpu,
        rows,
        pairs: pairs.map(|((it, fill), check)| Pair { pattern: it.0, fill, check }).collect(),
        writers: [gpu.pinned(blocks)?, gpu.pinned(blocks)?],
        log: gpu.pinned(HEAD + RECORDS * RECORD)?,
        pieces,
    };
    check.run(request, free)
}

/// Allocates the largest possible pieces until almost nothing is left.
fn allocate_all(gpu: &CudaGpu, total: u64) -> Result<Vec<Piece>, Failure> {
    let reserve = (total / 256).min(RESERVE_MAX);
    let mut pieces = Vec::new();
    let mut size = PIECE_MAX;
    let mut first = 0;
    while size >= PIECE_MIN && pieces.len() < PIECES_MAX {
        let (free, _) = gpu.free_bytes()?;
        let taken = if free < size + reserve { None } else { gpu.allocate(size) };
        match taken {
            Some(address) => {
                let count = size / VECTOR;
                pieces.push(Piece { first, count, address });
                first += count;
            }
            None => size /= 2,
        }
    }
    if pieces.is_empty() {
        return Err(Failure::new(FailureKind::Driver, "no memory of the GPU is free"));
    }
    Ok(pieces)
}

/// Mixes the pass into the seed: with some seeds a pattern would otherwise repeat.
fn pass_seed(request: &Request, pass: u32) -> u64 {
    let mixed = u64::from(kernels::mix(pass.wrapping_add(1)));
    request.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ mixed << 32 ^ mixed.rotate_left(7)
}

fn saturating_word(value: u64) -> Argument {
    Argument::Word(u32::try_from(value).unwrap_or(u32::MAX))
}

/// The four words of a vector in a record.
fn vector_at(record: &[u32; RECORD], at: usize) -> [u32; 4] {
    std::array::from_fn(|nth| record[at + nth])
}

impl MemoryCheck<'_> {
    fn run(self, request: &Request, free: u64) -> Result<Numbers, Failure> {
        let mut numbers = Numbers {
            pieces: self.pieces.clone(),
            bytes_free: free,
            passes: request.passes,
            ..Numbers::default()
        };
        for pass in 0..request.passes {
            self.pass(pass, pass_seed(request, pass), Between::Nothing, &mut numbers)?;
        }
        // A random pattern exposes half of the bits to decay, and its complement the other half.
        let random = (request.passes..).filter(|it| self.pattern(*it) == Pattern::Random);
        let mut random = random.map(|pass| (pass, pass_seed(request, pass)));
        if let Some((pass, seed)) = random.next().filter(|_| request.hold_seconds > 0) {
            // Cells need time to lose their charge.
            let hold = Duration::from_secs(request.hold_seconds.into());
            self.pass(pass, seed, Between::Hold(hold), &mut numbers)?;
            numbers.held = Some(pass);
            numbers.passes += 1;
        }
        if let Some((pass, seed)) = random.next().filter(|_| request.rows) {
            self.pass(pass, seed, Between::Rows, &mut numbers)?;
            numbers.disturbed = Some(pass);
            numbers.passes += 1;
        }
        self.canary(pass_seed(request, numbers.passes), request.seed, &mut numbers)?;
        Ok(numbers)
    }

    fn pattern(&self, pass: u32) -> Pattern {
        self.pairs[pass as usize % self.pairs.len()].pattern
    }

    /// Writes, checks while inverting, and checks the complement. `between` runs before each check.
    fn pass(
        &self,
        pass: u32,
        seed: u64,
        between: Between,
        numbers: &mut Numbers,
    ) -> Result<(), Failure> {
        let pair = &self.pairs[pass as usize % self.pairs.len()];
        let blocks = self.gpu.info.sms * BLOCKS;
        // Different SMs write, check and check again, and their distance varies from pass to pass.
        // So mismatches that follow one SM are not an effect of the mapping from addresses to SMs.
        let apart = 1 + pass % self.gpu.info.sms.saturating_sub(1).max(1);
        let shifts = [0, 1, 2].map(|nth| pass.wrapping_mul(3).wrapping_add(nth * apart) % blocks);
        let nanos = self.gpu.timed(|| self.fill(pair, seed, shifts[0]))?;
        numbers.nanos += nanos;
        for (shift, flipped) in [(shifts[1], false), (shifts[2], true)] {
            self.gpu.wait()?;
            match between {
                Between::Nothing => {}
                Between::Hold(hold) => std::thread::sleep(hold / 2),
                Between::Rows => self.read_rows()?,
            }
            self.log.clear();
            numbers.nanos += self.gpu.timed(|| self.check(pair, seed, shift, flipped))?;
            self.collect(pass, pair.pattern, seed, flipped, numbers);
        }
        numbers.bytes_moved += numbers.bytes() * 4;
        Ok(())
    }

    /// For each row size, reads every second row of all memory, and then the other rows.
    fn read_rows(&self) -> Result<(), Failure> {
        use Argument::{Long, Word};
        let stretch = (self.gpu.second_level_bytes()? * STRETCH).next_multiple_of(1 << 20);
        for piece in &self.pieces {
            let end = piece.address + piece.count * VECTOR;
            let begins = (0..).map(|nth| piece.address + nth * stretch);
            for begin in begins.take_while(|at| *at < end) {
                let bytes = (end - begin).min(stretch);
                for (row, odd) in ROWS.iter().flat_map(|row| [(*row, 0), (*row, 1)]) {
                    let rows = saturating_word(bytes / row);
                    let row = saturating_word(row);
                    let arguments = [Long(begin), rows, row, Word(odd), Word(ROW_TIMES)];
                    self.gpu.launch(&self.rows, self.shape(), &arguments)?;
                }
            }
        }
        self.gpu.wait()
    }

    /// The address at which the writing SMs of each piece are recorded.
    fn writers_of(&self, of: usize) -> impl Iterator<Item = u64> {
        let bytes = u64::from(self.gpu.info.sms * BLOCKS) * 4;
        let first = self.writers[of].address();
        (0..).map(move |nth: u64| first + nth * bytes)
    }

    fn shape(&self) -> Shape {
        Shape { blocks: self.gpu.info.sms * BLOCKS, threads: THREADS, shared: 0 }
    }

    fn fill(&self, pair: &Pair, seed: u64, shift: u32) -> Result<(), Failure> {
        use Argument::{Long, Word};
        for (piece, writers) in self.pieces.iter().zip(self.writers_of(0)) {
            let arguments = [
                Long(piece.address),
                saturating_word(piece.count),
                Long(piece.first),
                Long(seed),
                Word(shift),
                Long(writers),
            ];
            self.gpu.launch(&pair.fill, self.shape(), &arguments)?;
        }
        Ok(())
    }

    fn check(&self, pair: &Pair, seed: u64, shift: u32, flipped: bool) -> Result<(), Failure> {
        use Argument::{Long, Word};
        for (piece, writers) in self.pieces.iter().zip(self.writers_of(1)) {
            let arguments = [
                Long(piece.address),
                saturating_word(piece.count),
                Long(piece.first),
                Long(seed),
                Word(if flipped { u32::MAX } else { 0 }),
                Word(u32::from(!flipped)),
                Word(shift),
                Long(writers),
                Long(self.log.address()),
            ];
            self.gpu.launch(&pair.check, self.shape(), &arguments)?;
        }
        Ok(())
    }

    fn collect(
        &self,
        pass: u32,
        pattern: Pattern,
        seed: u64,
        flipped: bool,
        numbers: &mut Numbers,
    ) {
        let words = self.log.read();
        let count = words[0] as usize;
        numbers.count += u64::from(words[0]);
        let writers = self.writers[usize::from(flipped)].read();
        let (records, _) = words[HEAD..].as_chunks::<RECORD>();
        let mut reported = 0;
        for record in records.iter().take(count.min(RECORDS)) {
            if record[RECORD - 1] != kernels::sum(record[..16].iter().copied()) {
                numbers.spoiled += 1;
                continue;
            }
            reported += 1;
            if reported > REPORTED_MAX {
                break;
            }
            let index = kernels::join_words(record[0], record[1]);
            let want = vector_at(record, 2);
            let got = vector_at(record, 6);
            let again = vector_at(record, 10);
            let writer = writers.get(self.row_of(index)).copied().unwrap_or(u32::MAX);
            let reader = record[14];
            numbers.mismatches.push(Mismatch {
                pass,
                pattern,
                seed,
                flipped,
                index,
                want,
                got,
                again,
                reader,
                writer,
            });
        }
    }

    /// The index at which a vector's writer is recorded: by piece, then by block, as the kernels
    /// number blocks after their shift.
    fn row_of(&self, index: u64) -> usize {
        let blocks = u64::from(self.gpu.info.sms * BLOCKS);
        let piece = self.pieces.iter().rposition(|piece| piece.first <= index).unwrap_or(0);
        let block = (index - self.pieces[piece].first) / u64::from(THREADS) % blocks;
        usize::try_from(piece as u64 * blocks + block).unwrap_or(0)
    }

    /// Flips one bit between writing and checking. If the check misses it, it would miss real
    /// errors.
    fn canary(&self, seed: u64, chance: u64, numbers: &mut Numbers) -> Result<(), Failure> {
        let pair = &self.pairs[1];
        let piece = self.pieces[0];
        let nth = chance.wrapping_mul(0x2545_f491_4f6c_dd1d) % piece.count;
        self.fill(pair, seed, 0)?;
        self.gpu.wait()?;
        let bit = chance % 128;
        self.gpu.change_vector(piece.address + nth * VECTOR, |words| {
            words[usize::try_from(bit / 32).unwrap_or(0)] ^= 1 << (bit % 32);
        })?;
        self.log.clear();
        self.check(pair, seed, 1 % (self.gpu.info.sms * BLOCKS), false)?;
        self.gpu.wait()?;
        let mut canary_numbers = Numbers { pieces: self.pieces.clone(), ..Numbers::default() };
        self.collect(numbers.passes, pair.pattern, seed, false, &mut canary_numbers);
        let found = canary_numbers.mismatches.iter().map(|it| it.index).collect();
        numbers.canary = Some(Canary { index: piece.first + nth, found });
        Ok(())
    }
}
