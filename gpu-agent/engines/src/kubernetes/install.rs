//! Copies this program into a pod, in a form that runs in any image.
//!
//! The image may have no C library, or an old one. The copy therefore names a copy of the loader as
//! its interpreter, and `build.rs` makes that loader look for libraries in [`LIBRARIES`] first.
//! Running the loader as a command would break every use of `/proc/self/exe`, and
//! `LD_LIBRARY_PATH` would be missing when a task starts the remote shell.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use gpu_agent_attempts::isolation::container::remote_shell_files::{
    LOADER, Library, list_libraries,
};
use gpu_agent_machine::{THIS_PROGRAM, error};
use specs::fault::Fault;
use specs::job::pod::AGENT_FOLDER;

/// The copy's name in [`AGENT_FOLDER`].
pub(super) const PROGRAM: &str = "gpu-agent";
/// The folder in [`AGENT_FOLDER`] with the loader and the libraries.
const LIBRARIES: &str = "lib";
/// NVIDIA's driver needs these too, and they must be of the same C library.
const DRIVER_LIBRARIES: [&str; 3] = ["libdl.so.2", "libpthread.so.0", "librt.so.1"];
/// The path of the interpreter follows the program headers.
const HEADER_BYTES: usize = 4_096;

/// # Errors
/// The pod's volume cannot be written.
pub fn install_agent() -> Result<(), Fault> {
    super::shared_claim::remove_empty_folders();
    let folder = Path::new(AGENT_FOLDER);
    super::volumes::create_entries().map_err(error::disk("create volumes in", folder))?;
    install(folder).map_err(error::disk("copy the agent to", folder))
}

fn install(folder: &Path) -> io::Result<()> {
    gpu_agent_attempts::kubernetes::pod_hosts::install(folder)?;
    let libraries = folder.join(LIBRARIES);
    fs::create_dir_all(&libraries)?;
    fs::set_permissions(&libraries, Permissions::from_mode(0o755))?;
    let mut program = fs::read(THIS_PROGRAM)?;
    for Library { name, path } in list_libraries()? {
        write(&libraries.join(&name), &fs::read(&path)?)?;
        if name == LOADER {
            set_interpreter(&mut program, &path, &libraries.join(LOADER))?;
        }
        for other in DRIVER_LIBRARIES.into_iter().filter(|_| name.starts_with("libc.so")) {
            write(&libraries.join(other), &fs::read(path.with_file_name(other))?)?;
        }
    }
    write(&folder.join(PROGRAM), &program)
}

/// The job's container may have another user.
fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    fs::write(path, bytes)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

fn set_interpreter(program: &mut [u8], old: &Path, new: &Path) -> io::Result<()> {
    let old = old.as_os_str().as_bytes();
    let mut new = new.as_os_str().as_bytes().to_vec();
    let start = program.windows(old.len()).take(HEADER_BYTES).position(|bytes| bytes == old);
    let Some(start) = start.filter(|_| new.len() <= old.len()) else {
        return Err(io::Error::other("the program's interpreter cannot be replaced"));
    };
    new.resize(old.len(), 0);
    program[start..start + old.len()].copy_from_slice(&new);
    Ok(())
}
