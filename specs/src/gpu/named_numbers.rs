//! A map from names to numbers in one shared allocation. A leader holds two for each GPU of its
//! site; as trees of strings they would take four times the memory.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use core::ops::Range;

use crate::codec::{
    DecodeError, Field, Reader, Value, Wire, put_delimited, put_encoded, put_present,
};

const NAME_TAG: u32 = 1;
const NUMBER_TAG: u32 = 2;
/// The same tags as they are encoded, with their wire types.
const NAME_KEY: u8 = 0x0a;
const NUMBER_KEY: u8 = 0x10;
/// The measurements of one burn-in fit into this.
const USUAL_BYTES: usize = 2_048;

/// Immutable, and cheap to clone. It is encoded like a `BTreeMap<String, u64>`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct NamedNumbers {
    /// Each entry is a delimited pair of a map. Invariant: the names strictly increase.
    entries: Arc<[u8]>,
}

impl NamedNumbers {
    /// In the order of the names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        let entries = read_entries(&self.entries);
        entries.filter_map(|(name, number)| Some((core::str::from_utf8(name).ok()?, number)))
    }

    #[must_use]
    pub fn get(&self, name: &str) -> Option<u64> {
        self.iter().find(|(known, _)| *known == name).map(|(_, number)| number)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}

fn read_pairs(entries: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut reader = Reader::new(entries);
    core::iter::from_fn(move || reader.bytes().ok())
}

fn read_entries(entries: &[u8]) -> impl Iterator<Item = (&[u8], u64)> {
    read_pairs(entries).filter_map(|pair| {
        let mut pair = Reader::new(pair.get(1..)?);
        let name = pair.bytes().ok()?;
        Some((name, u64::get(&mut Reader::new(pair.rest().get(1..)?)).ok()?))
    })
}

/// The name in a pair as this release writes it: short, and in ASCII. Such a pair is stored as it is.
fn plain_name(pair: &[u8]) -> Option<&[u8]> {
    let [NAME_KEY, len @ 0..0x80, rest @ ..] = pair else { return None };
    let Some((name, [NUMBER_KEY, number @ ..])) = rest.split_at_checked(usize::from(*len)) else {
        return None;
    };
    let mut number = Reader::new(number);
    (name.is_ascii() && u64::get(&mut number).is_ok() && number.is_empty()).then_some(name)
}

fn append_entry(name: &str, number: u64, slot: &mut DecodedNumbers) {
    slot.pair.clear();
    put_encoded(name.as_bytes(), NAME_TAG, &mut slot.pair);
    put_present(&number, NUMBER_TAG, &mut slot.pair);
    put_delimited(&slot.pair, &mut slot.entries);
}

/// The entries of a [`NamedNumbers`] in the order of their arrival.
#[derive(Debug, Default)]
pub struct DecodedNumbers {
    entries: Vec<u8>,
    /// A buffer for one entry.
    pair: Vec<u8>,
    /// The position in `entries` of the last plain name.
    last_name: Range<usize>,
    /// False while the names are known to increase.
    needs_sorting: bool,
}

impl DecodedNumbers {
    fn append_plain(&mut self, name: &[u8], pair: &[u8]) {
        if self.entries.is_empty() {
            self.entries.reserve(USUAL_BYTES);
        }
        self.needs_sorting |= self.entries.get(self.last_name.clone()) >= Some(name);
        put_delimited(pair, &mut self.entries);
        // The name follows its key and its length.
        let start = self.entries.len() - pair.len() + 2;
        self.last_name = start..start + name.len();
    }
}

/// The last entry with a name counts.
impl<S: AsRef<str> + Ord> FromIterator<(S, u64)> for NamedNumbers {
    fn from_iter<I: IntoIterator<Item = (S, u64)>>(pairs: I) -> Self {
        let mut slot = DecodedNumbers::default();
        for (name, number) in BTreeMap::from_iter(pairs) {
            append_entry(name.as_ref(), number, &mut slot);
        }
        Self { entries: slot.entries.into() }
    }
}

impl<const N: usize> From<[(String, u64); N]> for NamedNumbers {
    fn from(pairs: [(String, u64); N]) -> Self {
        Self::from_iter(pairs)
    }
}

impl fmt::Debug for NamedNumbers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Field for NamedNumbers {
    type Slot = DecodedNumbers;

    fn put_field(&self, tag: u32, out: &mut Vec<u8>) {
        read_pairs(&self.entries).for_each(|pair| put_encoded(pair, tag, out));
    }

    fn fill(
        slot: &mut DecodedNumbers,
        tag: u32,
        wire: Wire,
        reader: &mut Reader<'_>,
    ) -> Result<(), DecodeError> {
        if wire != Wire::Bytes {
            return Err(DecodeError::WireType { tag, wire: wire.number() });
        }
        let pair = reader.bytes()?;
        if let Some(name) = plain_name(pair) {
            slot.append_plain(name, pair);
            return Ok(());
        }
        slot.needs_sorting = true;
        let mut pair = Reader::new(pair);
        let mut name = "";
        let mut number = 0;
        while let Some((tag, wire)) = pair.field()? {
            match (tag, wire) {
                (NAME_TAG, Wire::Bytes) => name = pair.text()?,
                (NUMBER_TAG, Wire::Varint) => number = u64::get(&mut pair)?,
                (NAME_TAG | NUMBER_TAG, _) => {
                    return Err(DecodeError::WireType { tag, wire: wire.number() });
                }
                _ => pair.skip(wire)?,
            }
        }
        append_entry(name, number, slot);
        Ok(())
    }

    fn finish(slot: DecodedNumbers, _name: &'static str) -> Result<Self, DecodeError> {
        let numbers = Self { entries: slot.entries.into() };
        if !slot.needs_sorting {
            return Ok(numbers);
        }
        Ok(numbers.iter().collect())
    }
}

#[cfg(test)]
#[expect(unreachable_pub, reason = "the macro declares public messages")]
mod tests {
    use super::*;
    use crate::codec::{Message, put_entry};

    crate::message! {
        pub struct AsTree {
            7 => numbers: BTreeMap<String, u64>,
        }

        pub struct AsPacked {
            7 => numbers: NamedNumbers,
        }
    }

    #[test]
    fn any_order_of_entries_decodes_like_a_map() {
        let mut bytes = Vec::new();
        for (name, number) in [("b", 1), ("", 0), ("ä", u64::MAX), ("b", 300)] {
            put_entry(&String::from(name), &number, 7, &mut bytes);
        }
        let packed = AsPacked::decode(&bytes).unwrap();
        assert_eq!(packed.encode(), AsTree::decode(&bytes).unwrap().encode());
        assert_eq!(packed.numbers.get("b"), Some(300));
        assert_eq!(AsPacked::decode(&packed.encode()).unwrap(), packed);
    }

    #[test]
    fn plain_names_out_of_order_or_repeated_are_sorted() {
        for names in [["a", "b", "c"], ["a", "c", "b"], ["a", "b", "b"], ["ab", "a", "b"]] {
            let mut bytes = Vec::new();
            for (number, name) in (1_u64..).zip(names) {
                put_entry(&String::from(name), &number, 7, &mut bytes);
            }
            let packed = AsPacked::decode(&bytes).unwrap();
            assert_eq!(packed.encode(), AsTree::decode(&bytes).unwrap().encode(), "{names:?}");
        }
    }
}
