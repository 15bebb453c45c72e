//! The operands of the small training step (`golden.cu`), and the expected results of its exact
//! form. That form uses integers, whose sums do not depend on their order, so every GPU and every
//! processor computes the same.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::digest::{LANES, WARPS, fold, join, mix};

/// The rows and columns of one tile.
pub const TILE: u32 = 64;
/// Most rows or columns of an operand.
pub const SIDE_MAX: u32 = 1_024;
/// The integers of the exact form are in `-WHOLE..WHOLE`.
const WHOLE: i32 = 8;

/// The number format of operands. All have 16 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OperandFormat {
    Bf16,
    Fp16,
}

/// X has `rows` rows and `depth` columns, W `depth` rows and `columns` columns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shape {
    pub rows: u32,
    pub depth: u32,
    pub columns: u32,
}

/// The operands of a step, row by row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operands {
    format: OperandFormat,
    // Invariant: each side is a multiple of TILE, from TILE to SIDE_MAX.
    shape: Shape,
    // Invariant: the lengths match the shape.
    x: Vec<u16>,
    w: Vec<u16>,
}

/// Why operands are invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unfit {
    /// A side, by its name, that is not a multiple of [`TILE`] up to [`SIDE_MAX`].
    Side(&'static str, u32),
    /// An operand's name, its actual length and its required length.
    Count(&'static str, usize, usize),
}

impl Shape {
    /// One tile of each.
    pub const TILE: Self = Self { rows: TILE, depth: TILE, columns: TILE };

    /// The lengths of X and of W.
    #[must_use]
    pub const fn counts(self) -> (usize, usize) {
        let depth = self.depth as usize;
        (self.rows as usize * depth, depth * self.columns as usize)
    }

    /// # Errors
    /// A side is not a multiple of [`TILE`] up to [`SIDE_MAX`].
    pub fn check(self) -> Result<(), Unfit> {
        for (name, side) in [("rows", self.rows), ("depth", self.depth), ("columns", self.columns)]
        {
            if side == 0 || side > SIDE_MAX || !side.is_multiple_of(TILE) {
                return Err(Unfit::Side(name, side));
            }
        }
        Ok(())
    }
}

impl Operands {
    /// # Errors
    /// The shape is invalid, or the lengths do not match it.
    pub fn new(
        format: OperandFormat,
        shape: Shape,
        x: Vec<u16>,
        w: Vec<u16>,
    ) -> Result<Self, Unfit> {
        shape.check()?;
        let (of_x, of_w) = shape.counts();
        if x.len() != of_x {
            return Err(Unfit::Count("X", x.len(), of_x));
        }
        if w.len() != of_w {
            return Err(Unfit::Count("W", w.len(), of_w));
        }
        Ok(Self { format, shape, x, w })
    }

    /// Numbers near one with any sign and mantissa, from a seed.
    ///
    /// # Errors
    /// The shape is invalid.
    pub fn random(format: OperandFormat, shape: Shape, seed: u64) -> Result<Self, Unfit> {
        Self::made(format, shape, seed, |drawn| match format {
            OperandFormat::Bf16 => (drawn & 0x81ff).wrapping_add(0x3e80),
            OperandFormat::Fp16 => (drawn & 0x87ff).wrapping_add(0x3400),
        })
    }

    /// Small whole numbers, from a seed.
    ///
    /// # Errors
    /// The shape is invalid.
    pub fn whole(format: OperandFormat, shape: Shape, seed: u64) -> Result<Self, Unfit> {
        Self::made(format, shape, seed, |drawn| write(format, i32::from(drawn & 15) - WHOLE))
    }

    #[expect(clippy::cast_possible_truncation, reason = "the halves are wanted")]
    fn made(
        format: OperandFormat,
        shape: Shape,
        seed: u64,
        number: impl Fn(u16) -> u16,
    ) -> Result<Self, Unfit> {
        let low = seed as u32;
        let high = (seed >> 32) as u32;
        let (of_x, of_w) = shape.counts();
        let indexes = (0..).take(of_x).chain((1 << 31..).take(of_w));
        let numbers = indexes.map(|nth: u32| number((mix(mix(low ^ nth) ^ high) >> 16) as u16));
        let mut x: Vec<u16> = numbers.collect();
        let w = x.split_off(of_x);
        Self::new(format, shape, x, w)
    }

    #[must_use]
    pub fn format(&self) -> OperandFormat {
        self.format
    }

    #[must_use]
    pub fn shape(&self) -> Shape {
        self.shape
    }

    /// X and W.
    #[must_use]
    pub fn numbers(&self) -> [&[u16]; 2] {
        [&self.x, &self.w]
    }
}

/// The digests of the exact step by warp. None unless all operands are small integers.
#[must_use]
pub fn exact_digests(of: &Operands, seed: u64, steps: u32) -> Option<[u64; WARPS]> {
    let x: Vec<i32> = of.x.iter().map(|bits| whole(of.format, *bits)).collect::<Option<_>>()?;
    let w: Vec<i32> = of.w.iter().map(|bits| whole(of.format, *bits)).collect::<Option<_>>()?;
    let tiles = results(of.shape, &x, &w);
    let mut digests = [0; WARPS];
    for (warp, digest) in digests.iter_mut().enumerate() {
        let lanes = core::array::from_fn(|lane| {
            let row = warp / 2 * 16 + lane / 4;
            let column = warp % 2 * 32 + lane % 4 * 2;
            let mut digest = seed;
            for tile in (0..steps).flat_map(|_| &tiles) {
                for part in 0..16 {
                    let row = row + part / 2 % 2 * 8;
                    let column = column + part / 4 * 8 + part % 2;
                    digest = fold(digest, single_bits(tile.0[row * SIDE + column]));
                }
            }
            digest
        });
        let lanes: [u64; LANES] = lanes;
        *digest = join(lanes);
    }
    Some(digests)
}

const SIDE: usize = TILE as usize;

/// 64 by 64 whole numbers, row by row.
struct Tile([i32; SIDE * SIDE]);

impl Tile {
    /// Adds the product of two tiles, whose elements `a` and `b` return by row and column.
    fn add(&mut self, a: impl Fn(usize, usize) -> i32, b: impl Fn(usize, usize) -> i32) {
        for row in 0..SIDE {
            for inner in 0..SIDE {
                let a = a(row, inner);
                for column in 0..SIDE {
                    self.0[row * SIDE + column] += a * b(inner, column);
                }
            }
        }
    }
}

/// All results, in the order in which the kernel folds them.
fn results(shape: Shape, x: &[i32], w: &[i32]) -> Vec<Tile> {
    let depth = shape.depth as usize;
    let columns = shape.columns as usize;
    let mut all = Vec::new();
    for i in (0..shape.rows as usize).step_by(SIDE) {
        for j in (0..columns).step_by(SIDE) {
            let mut h = Tile([0; SIDE * SIDE]);
            for k in (0..depth).step_by(SIDE) {
                h.add(
                    |row, inner| x[(i + row) * depth + k + inner],
                    |inner, column| w[(k + inner) * columns + j + column],
                );
            }
            let g: Vec<i32> = h.0.iter().map(|it| (it & 15) - WHOLE).collect();
            all.push(h);
            for k in (0..depth).step_by(SIDE) {
                let mut back = Tile([0; SIDE * SIDE]);
                back.add(
                    |row, inner| g[row * SIDE + inner],
                    |inner, column| w[(k + column) * columns + j + inner],
                );
                all.push(back);
                let mut change = Tile([0; SIDE * SIDE]);
                change.add(
                    |row, inner| x[(i + inner) * depth + k + row],
                    |inner, column| g[inner * SIDE + column],
                );
                all.push(change);
            }
        }
    }
    all
}

/// The bits of a whole number in single precision: below 2^24, so that it is exact.
#[expect(clippy::cast_precision_loss, reason = "small numbers")]
fn single_bits(number: i32) -> u32 {
    (number as f32).to_bits()
}

fn write(format: OperandFormat, number: i32) -> u16 {
    let bits = single_bits(number);
    let narrow = match format {
        OperandFormat::Bf16 => bits >> 16,
        OperandFormat::Fp16 if number == 0 => 0,
        OperandFormat::Fp16 => (bits >> 16 & 0x8000) | ((bits >> 13 & 0x3_ffff) - (112 << 10)),
    };
    u16::try_from(narrow).unwrap_or(0)
}

fn whole(format: OperandFormat, bits: u16) -> Option<i32> {
    (-WHOLE..WHOLE).find(|number| write(format, *number) == bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_are_encoded_in_both_formats() {
        assert_eq!(
            [0, 1, -8, 7].map(|it| write(OperandFormat::Bf16, it)),
            [0, 0x3f80, 0xc100, 0x40e0]
        );
        assert_eq!(
            [0, 1, -8, 7].map(|it| write(OperandFormat::Fp16, it)),
            [0, 0x3c00, 0xc800, 0x4700]
        );
        for number in -WHOLE..WHOLE {
            for format in [OperandFormat::Bf16, OperandFormat::Fp16] {
                assert_eq!(whole(format, write(format, number)), Some(number));
            }
        }
        assert_eq!(whole(OperandFormat::Bf16, 0x3f81), None);
    }

    #[test]
    fn every_number_of_both_operands_changes_the_digests() {
        let shape = Shape { rows: TILE, depth: 2 * TILE, columns: TILE };
        let sound = Operands::whole(OperandFormat::Bf16, shape, 5).unwrap();
        let right = exact_digests(&sound, 1, 1).unwrap();
        for at in [0, 63, 64, 127, 4_096, 8_191] {
            for of_x in [true, false] {
                let mut it = sound.clone();
                let number = if of_x { &mut it.x[at] } else { &mut it.w[at] };
                *number = write(
                    OperandFormat::Bf16,
                    (whole(OperandFormat::Bf16, *number).unwrap() + 9) % 8,
                );
                assert_ne!(exact_digests(&it, 1, 1), Some(right), "{at}");
            }
        }
        assert_ne!(exact_digests(&sound, 2, 1), Some(right));
        assert_ne!(exact_digests(&sound, 1, 2), Some(right));
    }

    #[test]
    fn fractional_operands_have_no_exact_digest() {
        let it = Operands::random(OperandFormat::Fp16, Shape::TILE, 1).unwrap();
        assert_eq!(exact_digests(&it, 1, 1), None);
    }

    #[test]
    fn a_shape_that_does_not_fit_is_refused() {
        let with = |rows| Operands::random(OperandFormat::Bf16, Shape { rows, ..Shape::TILE }, 1);
        for rows in [0, 63, 65, SIDE_MAX + TILE] {
            assert_eq!(with(rows).err(), Some(Unfit::Side("rows", rows)));
        }
        let short = Operands::new(OperandFormat::Bf16, Shape::TILE, Vec::new(), Vec::new());
        assert_eq!(short.err(), Some(Unfit::Count("X", 0, 4_096)));
    }
}
