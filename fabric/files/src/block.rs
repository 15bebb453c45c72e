//! Blocks: the units in which folders are stored, verified and sent. An encoded block is one byte
//! for its encoding, followed by its content.
//!
//! Each block has its own digest. Unlike verified ranges of a whole file, that also lets a changed
//! upload reuse the blocks of the old one.

use std::borrow::Cow;

use bytes::Bytes;
use specs::fault::{Fault, FaultCode};
use specs::job::files::Digest;

/// Most bytes of a block's content.
pub const BLOCK_BYTES_MAX: usize = 4 << 20;

const PLAIN: u8 = 0;
const ZSTD: u8 = 1;
/// The fastest standard level: a store has to keep up with a link.
const ZSTD_LEVEL: i32 = 1;
/// A block is compressed only if a sample of this size shrinks by an eighth. Model weights do not.
const SAMPLE_BYTES: usize = 64 << 10;

specs::message! {
    #[derive(Copy)]
    pub struct BlockRef {
        /// The digest of its content, not of its encoding.
        1 => digest: Digest,
        2 => bytes: u32,
    }
}

#[must_use]
pub fn digest(bytes: &[u8]) -> Digest {
    Digest(*blake3::hash(bytes).as_bytes())
}

impl BlockRef {
    /// `content` has at most [`BLOCK_BYTES_MAX`] bytes.
    #[must_use]
    pub fn of(content: &[u8]) -> Self {
        Self { digest: digest(content), bytes: u32::try_from(content.len()).unwrap_or(u32::MAX) }
    }

    /// The content of an encoded block.
    ///
    /// # Errors
    /// It is not this block.
    pub fn decode_block<'a>(&self, encoded: &'a [u8]) -> Result<Cow<'a, [u8]>, Fault> {
        let content = content_of(encoded, (self.bytes as usize).min(BLOCK_BYTES_MAX));
        content.filter(|content| Self::of(content) == *self).ok_or_else(|| {
            Fault::new(
                FaultCode::Internal,
                format!("block {} does not match its digest", self.digest),
            )
        })
    }

    /// As [`BlockRef::decode_block`]. Content that is not compressed shares the buffer.
    pub(crate) fn decode_shared(&self, encoded: &Bytes) -> Result<Bytes, Fault> {
        Ok(match self.decode_block(encoded)? {
            Cow::Borrowed(content) => encoded.slice_ref(content),
            Cow::Owned(content) => content.into(),
        })
    }
}

/// True if an encoded block has content with this digest, of any size.
#[must_use]
pub fn has_digest(encoded: &[u8], expected: Digest) -> bool {
    content_of(encoded, BLOCK_BYTES_MAX).is_some_and(|content| digest(&content) == expected)
}

fn content_of(encoded: &[u8], bytes_max: usize) -> Option<Cow<'_, [u8]>> {
    match encoded.split_first()? {
        (&PLAIN, content) => Some(content.into()),
        // A sender must not use more space than the block is accounted for.
        (&ZSTD, frame) if frame.len() < bytes_max => {
            zstd::bulk::decompress(frame, bytes_max).ok().map(Cow::Owned)
        }
        _ => None,
    }
}

#[must_use]
pub fn encode(content: &[u8]) -> Vec<u8> {
    encode_compressed(content).unwrap_or_else(|| [&[PLAIN], content].concat())
}

/// Encodes the content that `fill` writes, without a copy.
pub(crate) fn encode_with(
    block: BlockRef,
    fill: impl FnOnce(&mut [u8]) -> Result<(), Fault>,
) -> Result<Vec<u8>, Fault> {
    let mut plain = vec![PLAIN; 1 + block.bytes as usize];
    fill(&mut plain[1..])?;
    Ok(encode_compressed(&plain[1..]).unwrap_or(plain))
}

fn encode_compressed(content: &[u8]) -> Option<Vec<u8>> {
    let middle = &content[content.len().saturating_sub(SAMPLE_BYTES) / 2..];
    compress(&middle[..middle.len().min(SAMPLE_BYTES)])?;
    Some([&[ZSTD][..], &compress(content)?].concat())
}

fn compress(bytes: &[u8]) -> Option<Vec<u8>> {
    let frame = zstd::bulk::compress(bytes, ZSTD_LEVEL).ok()?;
    (frame.len() < bytes.len() - bytes.len() / 8).then_some(frame)
}

/// Disables transparent huge pages for a process that mostly moves blocks. Each thread uses a small
/// part of each huge page, and zeroing the rest takes a fifth of the processor time of a transfer.
pub fn disable_huge_pages() {
    // A kernel that refuses is only slower.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
