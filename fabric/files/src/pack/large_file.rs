//! Hashes a file of several blocks on several threads. The size of a block is a power of two, so each
//! block is a subtree of the file's BLAKE3 tree.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::panic::resume_unwind;
use std::thread;

use blake3::Hasher;
use blake3::hazmat::{
    ChainingValue, HasherExt, Mode, merge_subtrees_non_root, merge_subtrees_root,
};
use specs::job::files::Digest;

use crate::block::{BLOCK_BYTES_MAX, BlockRef};
use crate::directory::processors;

const THREADS_MAX: usize = 8;
/// A piece stays in the processor's cache for both of its digests.
const PIECE_BYTES: usize = 256 << 10;

struct HashedBlock {
    block: BlockRef,
    subtree: ChainingValue,
}

/// Appends the blocks of a file's first `bytes`, which exceed one block. Returns their digest.
pub(super) fn hash(file: &File, bytes: u64, blocks: &mut Vec<BlockRef>) -> io::Result<Digest> {
    let starts: Vec<u64> = (0..bytes).step_by(BLOCK_BYTES_MAX).collect();
    let shares = starts.chunks(starts.len().div_ceil(processors().min(THREADS_MAX)));
    let mut hashed = Vec::new();
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for share in shares.clone() {
            let builder = thread::Builder::new();
            threads.push(builder.spawn_scoped(scope, move || hash_blocks(file, share, bytes)));
        }
        for (thread, share) in threads.into_iter().zip(shares) {
            hashed.extend(match thread {
                Ok(thread) => thread.join().unwrap_or_else(|it| resume_unwind(it))?,
                Err(_) => hash_blocks(file, share, bytes)?,
            });
        }
        io::Result::Ok(())
    })?;
    blocks.extend(hashed.iter().map(|it| it.block));
    Ok(root(&Vec::from_iter(hashed.iter().map(|it| it.subtree))))
}

/// The chaining value of the block that begins at `start` of its file.
pub(super) fn subtree_at(start: u64, content: &[u8]) -> Digest {
    Digest(Hasher::new().set_input_offset(start).update(content).finalize_non_root())
}

/// The digest of a file of at least two blocks.
pub(super) fn root(blocks: &[ChainingValue]) -> Digest {
    let [left, right] = children(blocks);
    Digest(*merge_subtrees_root(&left, &right, Mode::Hash).as_bytes())
}

fn hash_blocks(file: &File, starts: &[u64], file_bytes: u64) -> io::Result<Vec<HashedBlock>> {
    let mut buffer = vec![0; PIECE_BYTES];
    starts.iter().map(|start| hash_block(file, *start, file_bytes, &mut buffer)).collect()
}

fn hash_block(
    file: &File,
    start: u64,
    file_bytes: u64,
    buffer: &mut [u8],
) -> io::Result<HashedBlock> {
    let end = file_bytes.min(start + BLOCK_BYTES_MAX as u64);
    let mut alone = Hasher::new();
    let mut in_file = Hasher::new();
    in_file.set_input_offset(start);
    for offset in (start..end).step_by(PIECE_BYTES) {
        let len = usize::try_from(end - offset).unwrap_or(usize::MAX).min(PIECE_BYTES);
        let piece = &mut buffer[..len];
        file.read_exact_at(piece, offset)?;
        alone.update(piece);
        in_file.update(piece);
    }
    let digest = Digest(*alone.finalize().as_bytes());
    let bytes = u32::try_from(end - start).unwrap_or(u32::MAX);
    Ok(HashedBlock { block: BlockRef { digest, bytes }, subtree: in_file.finalize_non_root() })
}

/// The two subtrees of at least two blocks.
fn children(blocks: &[ChainingValue]) -> [ChainingValue; 2] {
    let (left, right) = blocks.split_at(blocks.len().next_power_of_two() / 2);
    [subtree(left), subtree(right)]
}

fn subtree(blocks: &[ChainingValue]) -> ChainingValue {
    if let [only] = blocks {
        return *only;
    }
    let [left, right] = children(blocks);
    merge_subtrees_non_root(&left, &right, Mode::Hash)
}
