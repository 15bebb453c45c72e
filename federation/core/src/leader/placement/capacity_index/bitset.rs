//! Ordered sets of small numbers, as three levels of bits. A bit marks a non-empty word on the
//! level below, so finding the next member reads only a few words, however large the range is.

use alloc::boxed::Box;
use alloc::vec::Vec;

/// Converts a 32-bit number to a position in a list.
pub(crate) fn at(n: u32) -> usize {
    n as usize
}

/// Converts a length to 32 bits, saturating.
pub(crate) fn number(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}

const fn bit(n: u32) -> u64 {
    1 << (n & 63)
}

/// Invariant: a bit of `sums` is set if its word of `words` is not zero, and a bit of `tops` if its
/// word of `sums` is not zero.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Bits {
    words: Vec<u64>,
    sums: Vec<u64>,
    tops: Vec<u64>,
}

/// True if the word was empty before.
fn set(words: &mut Vec<u64>, n: u32) -> bool {
    let word = at(n >> 6);
    if word >= words.len() {
        words.resize(word + 1, 0);
    }
    let before = words[word];
    words[word] = before | bit(n);
    before == 0
}

/// True if the word is empty afterwards.
fn clear(words: &mut [u64], n: u32) -> bool {
    words.get_mut(at(n >> 6)).is_none_or(|word| {
        *word &= !bit(n);
        *word == 0
    })
}

/// The first set bit at or after `from`, within the same word.
fn next_in(words: &[u64], from: u32) -> Option<u32> {
    let word = words.get(at(from >> 6))? & (u64::MAX << (from & 63));
    (word != 0).then(|| (from & !63) | word.trailing_zeros())
}

impl Bits {
    pub(super) fn insert(&mut self, n: u32) {
        if set(&mut self.words, n) && set(&mut self.sums, n >> 6) {
            set(&mut self.tops, n >> 12);
        }
    }

    pub(super) fn remove(&mut self, n: u32) {
        if clear(&mut self.words, n) && clear(&mut self.sums, n >> 6) {
            clear(&mut self.tops, n >> 12);
        }
    }

    /// The least member that is no less than `from`.
    pub(super) fn next(&self, from: u32) -> Option<u32> {
        if let Some(found) = next_in(&self.words, from) {
            return Some(found);
        }
        let word = next_in(&self.sums, (from >> 6) + 1).or_else(|| {
            let sum = next_in_any(&self.tops, (from >> 12) + 1)?;
            next_in(&self.sums, sum << 6)
        })?;
        next_in(&self.words, word << 6)
    }

    /// The greatest member.
    pub(super) fn last(&self) -> Option<u32> {
        let top = self.tops.iter().rposition(|word| *word != 0)?;
        let sum = last_in(&self.tops, top)?;
        let word = last_in(&self.sums, sum)?;
        last_in(&self.words, word).map(number)
    }

    #[cfg(test)]
    pub(super) fn iter(&self) -> impl Iterator<Item = u32> {
        core::iter::successors(self.next(0), |last| self.next(last + 1))
    }
}

/// The highest set bit of one word.
fn last_in(words: &[u64], index: usize) -> Option<usize> {
    let word = words.get(index).filter(|word| **word != 0)?;
    Some(index * 64 + at(word.ilog2()))
}

/// Like [`next_in`], continuing through the following words. A bit of `tops` covers 4,096 members.
fn next_in_any(words: &[u64], from: u32) -> Option<u32> {
    let mut from = from;
    while at(from >> 6) < words.len() {
        if let Some(found) = next_in(words, from) {
            return Some(found);
        }
        from = (from | 63) + 1;
    }
    None
}

/// Larger sets are stored as bits.
const FEW_MAX: usize = 32;
/// At this size a set becomes a list again. The gap to [`FEW_MAX`] prevents oscillation.
const FEW_AGAIN: u32 = 8;

/// An ordered set that is small while it has few members.
#[derive(Debug, Clone)]
pub(crate) enum NodeSet {
    /// In order.
    Few(Vec<u32>),
    /// In a box, so that a map of small sets stays small.
    Many(Box<Many>),
}

#[derive(Debug, Clone)]
pub(super) struct Many {
    bits: Bits,
    count: u32,
}

impl Default for NodeSet {
    fn default() -> Self {
        Self::Few(Vec::new())
    }
}

impl NodeSet {
    /// `n` must not be a member.
    pub(super) fn insert(&mut self, n: u32) {
        match self {
            Self::Few(list) if list.len() < FEW_MAX => {
                if let Err(place) = list.binary_search(&n) {
                    list.insert(place, n);
                }
            }
            Self::Few(list) => {
                let mut bits = Bits::default();
                for member in list.iter().copied().chain([n]) {
                    bits.insert(member);
                }
                *self = Self::Many(Box::new(Many { bits, count: number(FEW_MAX + 1) }));
            }
            Self::Many(many) => {
                many.bits.insert(n);
                many.count += 1;
            }
        }
    }

    /// `n` must be a member. Returns true if the set is empty afterwards.
    pub(super) fn remove(&mut self, n: u32) -> bool {
        match self {
            Self::Few(list) => {
                if let Ok(place) = list.binary_search(&n) {
                    list.remove(place);
                }
                list.is_empty()
            }
            Self::Many(many) => {
                many.bits.remove(n);
                many.count -= 1;
                if many.count <= FEW_AGAIN {
                    *self = Self::Few(self.iter().collect());
                }
                false
            }
        }
    }

    pub(super) fn len(&self) -> u32 {
        match self {
            Self::Few(list) => number(list.len()),
            Self::Many(many) => many.count,
        }
    }

    pub(super) fn first(&self) -> Option<u32> {
        match self {
            Self::Few(list) => list.first().copied(),
            Self::Many(many) => many.bits.next(0),
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u32> {
        let (list, bits): (&[u32], _) = match self {
            Self::Few(list) => (list, None),
            Self::Many(many) => (&[], Some(&many.bits)),
        };
        let of_bits = core::iter::successors(bits.and_then(|bits| bits.next(0)), move |last| {
            bits.and_then(|bits| bits.next(last + 1))
        });
        list.iter().copied().chain(of_bits)
    }
}

impl PartialEq for NodeSet {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.iter().eq(other.iter())
    }
}

impl Eq for NodeSet {}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_node_set_behaves_like_a_btree_set(
            steps in prop::collection::vec((any::<bool>(), 0u32..300_000, 0u32..90), 1..400)
        ) {
            let mut members = NodeSet::default();
            let mut bits = Bits::default();
            let mut known = BTreeSet::new();
            for (put, far, near) in steps {
                // Half of the numbers lie close together, so that they are met again.
                let n = if far % 2 == 0 { near } else { far };
                if put && known.insert(n) {
                    members.insert(n);
                    bits.insert(n);
                } else if !put && known.remove(&n) {
                    prop_assert_eq!(members.remove(n), known.is_empty());
                    bits.remove(n);
                }
                prop_assert_eq!(members.len() as usize, known.len());
                prop_assert_eq!(members.first(), known.first().copied());
                prop_assert_eq!(bits.next(far), known.range(far..).next().copied());
                prop_assert_eq!(bits.last(), known.last().copied());
            }
            prop_assert!(members.iter().eq(known.iter().copied()));
            prop_assert!(bits.iter().eq(known.iter().copied()));
        }
    }
}
