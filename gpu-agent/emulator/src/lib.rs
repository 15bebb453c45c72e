//! A GPU in software: an interpreter that runs the PTX that is shipped, behind stand-ins for the
//! driver's libraries. A program finds them where it looks for the real ones, and runs unchanged.
//!
//! ```text
//!   the agent ─dlopen─▶ libcuda.so.1 ───────▶ Device ─▶ Launch ─▶ blocks ─▶ warps of 32 lanes
//!        │                  (cuda)               │           (ptx)      (machine)
//!        └─────dlopen─▶ libnvidia-ml.so.1        └─ Memory: stuck, aliased, lost, wrong once
//!                           (nvml)                    SMs: flaky, slow
//!                                   ◀── control file, and events beside it
//! ```
//!
//! Both libraries are this crate's `libgpu_agent_emulator.so`; [`stage`] makes a folder in which it
//! has their names, for `LD_LIBRARY_PATH`.
//!
//! # The control file
//! TOML, named by [`control::VARIABLE`]; [`control::Control`] and [`fault::Fault`] are its form.
//! ```toml
//! [[gpu]]
//! memory_kib = 65536
//! sms = 8
//! [[gpu.fault]]
//! kind = "stuck-bit"
//! address = 4096      # bytes from the beginning of the device's memory
//! bit = 3             # of the word of 32 bits there
//! one = true
//! ```
//! GPU activity that other processes can observe (a GPU has worked, or fell off the bus) is
//! recorded in a file with the same name and the suffix `.events`.
//!
//! # Supported PTX
//! The instructions that the shipped kernels use; `ptx::lower` is the list. Any other is refused,
//! with its name and line, when the module is loaded. Also refused: calls, local
//! memory, bytes and half words in memory, grids of more than one dimension, and the targets sm_90a
//! and sm_100a.
//!
//! # Invariants
//! * Equal control files and calls give equal results, whatever the machine: no clock, no chance.
//!   (Events that programs time themselves with do read a clock.)
//! * Without a planted fault, results follow the PTX specification. Matrix operations and special
//!   functions are modelled as exact sums that are rounded once, so digests differ from a real
//!   GPU's.
//!
//! Deliberately absent: caches, memory ordering, races (blocks and warps run in order), streams
//! that overlap, wgmma and tcgen05.

pub mod control;
mod cuda;
mod device;
pub mod fault;
#[cfg(test)]
mod kernel_tests;
mod machine;
mod nvml;
#[cfg(test)]
mod other_tools_tests;
pub mod plant;
pub mod profile;
mod ptx;

use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// The library's own file, and the names that programs look for.
const LIBRARY: &str = "libgpu_agent_emulator.so";
const NAMES: [&str; 3] = ["libcuda.so", "libcuda.so.1", "libnvidia-ml.so.1"];

/// Finds the library beside the running program, where `cargo build` puts it.
#[must_use]
pub fn library() -> Option<PathBuf> {
    let library = std::env::current_exe().ok()?.with_file_name(LIBRARY);
    library.exists().then_some(library)
}

/// Creates a folder with links to the library under the driver's names.
///
/// # Errors
/// The folder or a link cannot be created.
pub fn stage(library: &Path, folder: &Path) -> io::Result<()> {
    std::fs::create_dir_all(folder)?;
    for name in NAMES {
        let link = folder.join(name);
        match symlink(library, &link) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            other => other?,
        }
    }
    Ok(())
}

#[expect(clippy::print_stderr, reason = "a library that stands in for a driver has no log")]
fn eprint_line(line: &str) {
    eprintln!("{line}");
}
