//! The files of a journal. Each holds consecutive entries, and is named after the first.
//!
//! ```text
//!   frame    length: u32, big-endian │ encoded entry │ BLAKE3 of the entry: 32 bytes
//! ```
//!
//! A frame is recognised by its hash, so a reader finds the frames after a damaged one.

use std::fs;
use std::io::{self, ErrorKind};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use specs::codec::{Blob, Message};
use specs::unit::Timestamp;

const LENGTH_BYTES: usize = 4;
const HASH_BYTES: usize = 32;
/// The key of an entry's first field, its number.
const FIRST_BYTE: u8 = 0x08;
const ENDING: &str = ".log";

specs::message! {
    /// The fields with which the entries of every journal begin.
    pub struct EntryHead {
        1 => number: u64,
        /// The hash of the previous entry.
        2 => previous: Blob,
        /// Zero in a journal without a retention period.
        3 => at: Timestamp,
    }
}

/// An intact entry of a file.
pub struct EntryFrame<'a, E> {
    pub entry: E,
    pub hash: &'a [u8],
    /// The whole frame.
    pub bytes: &'a [u8],
    /// Bytes that are no frame precede it.
    pub follows_damage: bool,
}

/// Iterates over the intact frames in the bytes of a file.
pub struct Frames<'a, E> {
    bytes: &'a [u8],
    /// The end of the last intact frame.
    end: usize,
    entry: PhantomData<E>,
}

impl<'a, E> EntryFrame<'a, E> {
    /// The encoded entry.
    pub fn body(&self) -> &'a [u8] {
        &self.bytes[LENGTH_BYTES..self.bytes.len() - HASH_BYTES]
    }
}

impl<'a, E: Message> Frames<'a, E> {
    pub fn of(bytes: &'a [u8]) -> Self {
        Self { bytes, end: 0, entry: PhantomData }
    }

    /// The offset after the last frame that was returned.
    pub fn offset(&self) -> usize {
        self.end
    }

    /// True if the bytes after the last frame have the full length of a frame, and so were altered
    /// instead of cut off.
    pub fn has_altered_tail(&self) -> bool {
        split(&self.bytes[self.end..]).is_some()
    }
}

impl<'a, E: Message> Iterator for Frames<'a, E> {
    type Item = EntryFrame<'a, E>;

    fn next(&mut self) -> Option<EntryFrame<'a, E>> {
        let mut offsets = self.end..self.bytes.len();
        let (start, frame) = offsets.find_map(|at| Some((at, parse(&self.bytes[at..])?)))?;
        let follows_damage = start > self.end;
        self.end = start + frame.bytes.len();
        Some(EntryFrame { follows_damage, ..frame })
    }
}

/// The entry and the hash of the frame at the beginning of `bytes`, unverified.
fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = bytes.split_first_chunk::<LENGTH_BYTES>()?;
    let (body, rest) = rest.split_at_checked(usize::try_from(u32::from_be_bytes(*length)).ok()?)?;
    Some((body, rest.get(..HASH_BYTES)?))
}

fn parse<E: Message>(bytes: &[u8]) -> Option<EntryFrame<'_, E>> {
    let (body, hash) = split(bytes)?;
    if body.first() != Some(&FIRST_BYTE) || blake3::hash(body).as_bytes() != hash {
        return None;
    }
    let entry = E::decode(body).ok()?;
    let bytes = &bytes[..LENGTH_BYTES + body.len() + HASH_BYTES];
    Some(EntryFrame { entry, hash, bytes, follows_damage: false })
}

pub fn put_frame(body: &[u8], hash: &[u8; HASH_BYTES], out: &mut Vec<u8>) {
    // An entry is smaller than the command that produced it, times a small factor.
    out.extend(u32::try_from(body.len()).unwrap_or(u32::MAX).to_be_bytes());
    out.extend(body);
    out.extend(hash);
}

pub fn path(dir: &Path, first: u64) -> PathBuf {
    dir.join(format!("{first:020}{ENDING}"))
}

/// The first numbers of the files, ascending.
pub fn list(dir: &Path) -> io::Result<Vec<u64>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut firsts = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        firsts.extend(name.to_str().and_then(|it| it.strip_suffix(ENDING)?.parse::<u64>().ok()));
    }
    firsts.sort_unstable();
    Ok(firsts)
}

/// The files that may hold the entry `number` or a later one.
pub fn list_from(dir: &Path, number: u64) -> io::Result<Vec<u64>> {
    let mut firsts = list(dir)?;
    let skipped = firsts.partition_point(|first| *first <= number).saturating_sub(1);
    Ok(firsts.split_off(skipped))
}

/// The bytes of a file; none if it has been deleted since it was listed.
pub fn read(dir: &Path, first: u64) -> io::Result<Vec<u8>> {
    match fs::read(path(dir, first)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        bytes => bytes,
    }
}
