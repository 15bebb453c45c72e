//! The difference between two encoded messages. The receiver rebuilds the exact bytes and verifies
//! their digest, so no code that reads the message knows that it arrived as a difference.
//!
//! Messages are compared field by field. An unchanged field is copied from the base, wherever it is
//! there. Of a changed field, the equal beginning and the equal end are copied. A field of the base
//! that no piece copies is removed.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::codec::{Blob, Reader, Wire};
use specs::job::files::Digest;

/// A shorter range costs less as a literal.
const COPY_BYTES_MIN: usize = 12;

specs::message! {
    /// A message as its difference from a base.
    pub struct Delta {
        /// None if the pieces copy nothing.
        1 => base: Option<Digest>,
        /// The digest of the whole message.
        2 => digest: Digest,
        3 => pieces: Vec<DeltaPiece>,
    }

    /// New bytes, followed by a range of the base.
    #[derive(Default)]
    pub struct DeltaPiece {
        1 => literal: Blob,
        2 => offset: u64,
        3 => copied: u64,
    }
}

/// Why a message cannot be rebuilt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum DeltaError {
    /// The sender has to send the whole message.
    #[error("the base of the short message is unknown")]
    UnknownBase,
    #[error("the short message is malformed, too large, or does not match its digest")]
    Invalid,
}

/// An encoded message with its digest. Cheap to clone.
#[derive(Debug, Clone)]
pub struct DigestedMessage {
    bytes: Arc<[u8]>,
    digest: Digest,
}

impl DigestedMessage {
    #[must_use]
    pub fn new(bytes: &[u8]) -> Self {
        Self { digest: Digest(*blake3::hash(bytes).as_bytes()), bytes: bytes.into() }
    }

    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digest
    }
}

impl AsRef<[u8]> for DigestedMessage {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Delta {
    #[must_use]
    pub fn between(base: Option<&DigestedMessage>, message: &DigestedMessage) -> Self {
        let mut writer = PieceWriter::default();
        match base {
            Some(base) => writer.add_fields(&base.bytes, &message.bytes),
            None => writer.add_literal(&message.bytes),
        }
        Self { base: base.map(|it| it.digest), digest: message.digest, pieces: writer.pieces }
    }

    /// Rebuilds the message from the last one that the receiver has.
    ///
    /// # Errors
    /// `known` is not the base, or the result is invalid or longer than `bytes_max`.
    pub fn apply(
        &self,
        known: Option<&DigestedMessage>,
        bytes_max: usize,
    ) -> Result<DigestedMessage, DeltaError> {
        if let Some(duplicate) = known.filter(|known| known.digest == self.digest) {
            return Ok(duplicate.clone());
        }
        let base: &[u8] = match (self.base, known) {
            (None, _) => &[],
            (Some(digest), Some(known)) if digest == known.digest => &known.bytes,
            (Some(_), _) => return Err(DeltaError::UnknownBase),
        };
        let mut parts = Vec::new();
        let mut len = 0;
        for piece in &self.pieces {
            let copied = piece.range_of(base).ok_or(DeltaError::Invalid)?;
            len += piece.literal.0.len() + copied.len();
            if len > bytes_max {
                return Err(DeltaError::Invalid);
            }
            parts.extend([&piece.literal.0, copied]);
        }
        let message = DigestedMessage::new(&parts.concat());
        if message.digest != self.digest {
            return Err(DeltaError::Invalid);
        }
        Ok(message)
    }
}

impl DeltaPiece {
    fn range_of<'a>(&self, base: &'a [u8]) -> Option<&'a [u8]> {
        base.get(usize::try_from(self.offset).ok()?..)?.get(..usize::try_from(self.copied).ok()?)
    }
}

/// A top-level field of a message.
struct EncodedField<'a> {
    tag: u32,
    offset: usize,
    /// Its key, its length and its content.
    bytes: &'a [u8],
    /// Empty unless the field is delimited.
    content: &'a [u8],
}

/// Splits a message. Bytes that are not a field end it as one field with tag zero.
fn fields_of(message: &[u8]) -> Vec<EncodedField<'_>> {
    let mut fields = Vec::new();
    let mut offset = 0;
    while offset < message.len() {
        let bytes = &message[offset..];
        let field = read_field(bytes, offset);
        let field = field.unwrap_or(EncodedField { tag: 0, offset, bytes, content: &[] });
        offset += field.bytes.len();
        fields.push(field);
    }
    fields
}

fn read_field(rest: &[u8], offset: usize) -> Option<EncodedField<'_>> {
    let mut reader = Reader::new(rest);
    let (tag, wire) = reader.field().ok()??;
    let mut content: &[u8] = &[];
    if wire == Wire::Bytes {
        content = reader.bytes().ok()?;
    } else {
        reader.skip(wire).ok()?;
    }
    Some(EncodedField { tag, offset, bytes: &rest[..rest.len() - reader.rest().len()], content })
}

#[derive(Default)]
struct PieceWriter {
    pieces: Vec<DeltaPiece>,
}

impl PieceWriter {
    fn add_fields(&mut self, base: &[u8], message: &[u8]) {
        let known = fields_of(base);
        let positions: BTreeMap<&[u8], usize> = known.iter().map(|it| it.bytes).zip(0..).collect();
        let mut next = 0;
        for field in fields_of(message) {
            while known.get(next).is_some_and(|it| it.tag < field.tag) {
                next += 1;
            }
            let expected = known.get(next).filter(|it| it.tag == field.tag);
            let equal = match expected {
                Some(expected) if expected.bytes == field.bytes => Some(next),
                Some(_) | None => positions.get(field.bytes).copied(),
            };
            if let Some(position) = equal {
                self.add_copy(known[position].offset, field.bytes);
                next = position + 1;
            } else if let Some(expected) = expected {
                self.add_changed(expected, &field);
                next += 1;
            } else {
                self.add_literal(field.bytes);
            }
        }
    }

    fn add_changed(&mut self, old: &EncodedField<'_>, new: &EncodedField<'_>) {
        let old_end = old.offset + old.bytes.len();
        let (head, rest) = new.content.split_at(common_prefix(old.content, new.content));
        let pairs = old.content.iter().rev().zip(rest.iter().rev());
        let tail_len = pairs.take_while(|(old, new)| old == new).count();
        let (middle, tail) = rest.split_at(rest.len() - tail_len);
        self.add_literal(&new.bytes[..new.bytes.len() - new.content.len()]);
        self.add_copy(old_end - old.content.len(), head);
        self.add_literal(middle);
        self.add_copy(old_end - tail.len(), tail);
    }

    fn add_literal(&mut self, bytes: &[u8]) {
        match self.pieces.last_mut() {
            _ if bytes.is_empty() => {}
            Some(last) if last.copied == 0 => last.literal.0.extend_from_slice(bytes),
            Some(_) | None => {
                self.pieces.push(DeltaPiece {
                    literal: Blob(bytes.to_vec()),
                    offset: 0,
                    copied: 0,
                });
            }
        }
    }

    /// The base has `bytes` at `offset`.
    fn add_copy(&mut self, offset: usize, bytes: &[u8]) {
        let offset = offset as u64;
        let copied = bytes.len() as u64;
        match self.pieces.last_mut() {
            Some(last) if last.copied > 0 && last.offset + last.copied == offset => {
                last.copied += copied;
            }
            _ if bytes.len() < COPY_BYTES_MIN => self.add_literal(bytes),
            Some(last) if last.copied == 0 => {
                last.offset = offset;
                last.copied = copied;
            }
            Some(_) | None => {
                self.pieces.push(DeltaPiece { literal: Blob::default(), offset, copied })
            }
        }
    }
}

fn common_prefix(one: &[u8], other: &[u8]) -> usize {
    const STEP: usize = 64;
    let chunks = one.as_chunks::<STEP>().0.iter().zip(other.as_chunks::<STEP>().0);
    let whole = STEP * chunks.take_while(|(one, other)| one == other).count();
    let bytes = one[whole..].iter().zip(&other[whole..]);
    whole + bytes.take_while(|(one, other)| one == other).count()
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use specs::codec::{Message, put_encoded};

    use super::*;

    fn list(numbers: impl Iterator<Item = u32>) -> DigestedMessage {
        let mut bytes = Vec::new();
        for number in numbers {
            put_encoded(format!("the entry with number {number}").as_bytes(), 7, &mut bytes);
        }
        DigestedMessage::new(&bytes)
    }

    /// The size of the difference, which has to rebuild the message.
    fn delta_bytes(base: &DigestedMessage, message: &DigestedMessage) -> usize {
        let encoded = Delta::between(Some(base), message).encode();
        let rebuilt = Delta::decode(&encoded).unwrap().apply(Some(base), usize::MAX).unwrap();
        assert_eq!(rebuilt.as_ref(), message.as_ref());
        encoded.len()
    }

    #[test]
    fn size_follows_the_changes_and_not_the_message() {
        let base = list(0..10_000);
        let changed = list((0..10_000).map(|it| if it == 5_000 { 77_777 } else { it }));
        let removed = list((1..10_000).filter(|it| *it != 5_000));
        let inserted = list((0..5_000).chain([77_777]).chain(5_000..10_000));
        for message in [&base, &changed, &removed, &inserted, &list(0..0)] {
            assert!(delta_bytes(&base, message) < 128);
        }
    }

    #[test]
    fn any_bytes_are_rebuilt_from_any_base() {
        let original = list(0..6);
        for position in 0..original.bytes.len() {
            for byte in [0, 0x08, 0x3a, 0xff] {
                let mut bytes = original.bytes.to_vec();
                bytes[position] = byte;
                for damaged in [&bytes[..], &bytes[..=position], &bytes[position..]] {
                    delta_bytes(&original, &DigestedMessage::new(damaged));
                    delta_bytes(&DigestedMessage::new(damaged), &original);
                }
            }
        }
    }

    #[test]
    fn other_base_is_unknown_unless_it_is_the_result() {
        let delta = Delta::between(Some(&list(0..3)), &list(0..4));
        assert_eq!(delta.apply(None, 999).unwrap_err(), DeltaError::UnknownBase);
        assert_eq!(delta.apply(Some(&list(0..2)), 999).unwrap_err(), DeltaError::UnknownBase);
        assert_eq!(delta.apply(Some(&list(0..4)), 999).unwrap().digest, delta.digest);
    }

    #[test]
    fn wrong_digest_range_or_size_is_refused() {
        let base = list(0..3);
        let delta = Delta::between(Some(&base), &list(0..4));
        assert_eq!(delta.apply(Some(&base), base.bytes.len()).unwrap_err(), DeltaError::Invalid);
        for offset in [1, u64::MAX] {
            let mut damaged = delta.clone();
            damaged.pieces[0].offset = offset;
            assert_eq!(damaged.apply(Some(&base), 999).unwrap_err(), DeltaError::Invalid);
        }
        let forged = Delta { digest: Digest([1; 32]), ..delta };
        assert_eq!(forged.apply(Some(&base), 999).unwrap_err(), DeltaError::Invalid);
    }
}
