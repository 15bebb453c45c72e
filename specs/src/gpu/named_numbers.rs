//! A compact map from names to numbers. A leader holds two for each GPU of its site, and most have
//! the same names.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use crate::codec::{
    DecodeError, Field, Reader, Value, Wire, put_delimited, put_encoded, put_present,
};

const NAME_TAG: u32 = 1;
const NUMBER_TAG: u32 = 2;
/// The measurements of one burn-in fit into this.
const USUAL_ENTRIES: usize = 32;
const USUAL_ENTRY_BYTES: usize = 48;

/// Immutable, and cheap to clone. It is encoded like a `BTreeMap<String, u64>`.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct NamedNumbers {
    /// Each is preceded by its length. Invariant: they strictly increase.
    names: Arc<[u8]>,
    numbers: Arc<[u64]>,
}

impl NamedNumbers {
    /// In the order of the names.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.entries().filter_map(|(name, number)| Some((core::str::from_utf8(name).ok()?, number)))
    }

    #[must_use]
    pub fn get(&self, name: &str) -> Option<u64> {
        self.iter().find(|(known, _)| *known == name).map(|(_, number)| number)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    /// Uses the memory of the other map's names if they are equal. The content does not change.
    pub fn share_names(&mut self, other: &Self) {
        if self.names == other.names {
            self.names = other.names.clone();
        }
    }

    fn entries(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let mut names = Reader::new(&self.names);
        self.numbers.iter().map_while(move |number| Some((names.bytes().ok()?, *number)))
    }
}

/// The entries of a [`NamedNumbers`] in the order of their arrival.
#[derive(Debug, Default)]
pub struct DecodedNumbers {
    names: Vec<u8>,
    numbers: Vec<u64>,
    /// The position in `names` at which the text of the last one begins.
    last_name: usize,
    needs_sorting: bool,
}

impl DecodedNumbers {
    fn append(&mut self, name: &str, number: u64) {
        if self.numbers.is_empty() {
            self.names.reserve(USUAL_ENTRIES * USUAL_ENTRY_BYTES);
            self.numbers.reserve(USUAL_ENTRIES);
        } else {
            self.needs_sorting |= self.names.get(self.last_name..) >= Some(name.as_bytes());
        }
        put_delimited(name.as_bytes(), &mut self.names);
        self.last_name = self.names.len() - name.len();
        self.numbers.push(number);
    }
}

/// The last entry with a name counts.
impl<S: AsRef<str> + Ord> FromIterator<(S, u64)> for NamedNumbers {
    fn from_iter<I: IntoIterator<Item = (S, u64)>>(pairs: I) -> Self {
        let mut slot = DecodedNumbers::default();
        for (name, number) in BTreeMap::from_iter(pairs) {
            slot.append(name.as_ref(), number);
        }
        Self { names: slot.names.into(), numbers: slot.numbers.into() }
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
        let mut pair = Vec::with_capacity(USUAL_ENTRY_BYTES);
        for (name, number) in self.entries() {
            pair.clear();
            put_encoded(name, NAME_TAG, &mut pair);
            put_present(&number, NUMBER_TAG, &mut pair);
            put_encoded(&pair, tag, out);
        }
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
        let mut pair = Reader::new(reader.bytes()?);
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
        slot.append(name, number);
        Ok(())
    }

    fn finish(slot: DecodedNumbers, _name: &'static str) -> Result<Self, DecodeError> {
        let numbers = Self { names: slot.names.into(), numbers: slot.numbers.into() };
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
    fn names_out_of_order_or_repeated_are_sorted() {
        for names in [["a", "b", "c"], ["a", "c", "b"], ["a", "b", "b"], ["ab", "a", "b"]] {
            let mut bytes = Vec::new();
            for (number, name) in (1_u64..).zip(names) {
                put_entry(&String::from(name), &number, 7, &mut bytes);
            }
            let packed = AsPacked::decode(&bytes).unwrap();
            assert_eq!(packed.encode(), AsTree::decode(&bytes).unwrap().encode(), "{names:?}");
        }
    }

    #[test]
    fn only_equal_names_are_shared() {
        let mut numbers = NamedNumbers::from_iter([("a", 1)]);
        for (name, is_shared) in [("b", false), ("a", true)] {
            let other = NamedNumbers::from_iter([(name, 2)]);
            numbers.share_names(&other);
            assert_eq!(Arc::ptr_eq(&numbers.names, &other.names), is_shared);
            assert_eq!(numbers.get("a"), Some(1));
        }
    }
}
