//! Searches files and processes for a text that they must not have.

use std::fs;
use std::io::{BufRead, Read};
use std::path::{Path, PathBuf};

const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// The files at or below `path` that have the text. Snapshots, backups and stores compress their
/// contents, so this also searches each zstd frame.
pub(crate) fn files_with(path: &Path, text: &str) -> Vec<PathBuf> {
    let Ok(metadata) = path.symlink_metadata() else { return Vec::new() };
    if metadata.is_dir() {
        let entries = fs::read_dir(path).into_iter().flatten().flatten();
        return entries.flat_map(|entry| files_with(&entry.path(), text)).collect();
    }
    let bytes = if metadata.is_file() { fs::read(path).unwrap_or_default() } else { Vec::new() };
    let mut frames = positions(&bytes, &ZSTD_MAGIC).into_iter();
    let has_text = has(&bytes, text) || frames.any(|at| has(&decompressed(&bytes[at..]), text));
    Vec::from_iter(has_text.then(|| path.to_owned()))
}

/// The processes that have the text in that file of `/proc`.
pub(crate) fn processes_with(pids: &[u32], file: &str, text: &str) -> Vec<PathBuf> {
    pids.iter()
        .flat_map(|pid| files_with(Path::new(&format!("/proc/{pid}/{file}")), text))
        .collect()
}

fn decompressed(frame: &[u8]) -> Vec<u8> {
    let mut plain = Vec::new();
    // Other bytes may look like the start of a frame.
    let _ = zstd::Decoder::new(frame).unwrap().single_frame().read_to_end(&mut plain);
    plain
}

fn has(bytes: &[u8], text: &str) -> bool {
    !positions(bytes, text.as_bytes()).is_empty()
}

/// `skip_until` is fast in a debug build too, and a log has many megabytes of zeros.
fn positions(bytes: &[u8], wanted: &[u8]) -> Vec<usize> {
    let mut rest = bytes;
    let mut found = Vec::new();
    while rest.skip_until(wanted[0]).unwrap() > 0 {
        if rest.starts_with(&wanted[1..]) {
            found.push(bytes.len() - rest.len() - 1);
        }
    }
    found
}
