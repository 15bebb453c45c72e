//! The library that replaces the driver's on machines without a GPU. It is embedded in the program,
//! so that it is available however the program was installed.
//!
//! This module belongs to the binary and not to the package's library: cargo builds a binary only
//! after all its dependencies, including dynamic libraries.

use std::fs;
use std::io;
use std::path::Path;

use fabric_quic::atomic_file::{self, DEFAULT_MODE, Flush};

static LIBRARY: &[u8] = include_bytes!(gpu_agent_cdylib::path!(gpu_agent_emulator));
/// The file names that programs look for.
const NAMES: [&str; 2] = ["libcuda.so.1", "libnvidia-ml.so.1"];

/// Writes the libraries into a directory, which is created if necessary.
pub(crate) fn write_to(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let [first, others @ ..] = NAMES;
    // Write under a temporary name: a program may have the old file open.
    let new = dir.join(format!(".{first}.new"));
    atomic_file::replace(&dir.join(first), &new, DEFAULT_MODE, Flush::Nothing, LIBRARY)?;
    for name in others {
        let link = dir.join(name);
        let _ = fs::remove_file(&link);
        std::os::unix::fs::symlink(first, &link)?;
    }
    Ok(())
}
