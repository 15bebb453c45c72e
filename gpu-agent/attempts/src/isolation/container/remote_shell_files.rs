//! The remote shell for a container. The agent's program needs the node's C library, which the image
//! may lack or have in an older version. So a script runs it with the node's loader and libraries.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use gpu_agent_machine::THIS_PROGRAM;
use specs::shell::single_quoted;

use crate::files::REMOTE_SHELL;
use crate::isolation::mount_calls::bind;
use crate::isolation::mounts::{open_program, show_program};
use crate::slurm::command_files::NAME_OPTION;
use crate::system::program::RunningProgram;

const LIBRARIES: &str = "lib";
pub const LOADER: &str = "ld.so";
const LIST_SECONDS: u32 = 30;

/// A line of the loader's list.
#[derive(Debug, PartialEq, Eq)]
pub struct Library {
    pub name: String,
    pub path: PathBuf,
}

/// Creates the files in `staged`, which the container sees at `visible`.
pub(super) fn create(staged: &Path, visible: &Path) -> io::Result<()> {
    let script = staged.join(REMOTE_SHELL);
    let libraries = list_libraries()?;
    if libraries.is_empty() {
        return show_program(open_program().as_ref(), &script);
    }
    let directory = staged.join(LIBRARIES);
    for Library { name, path } in libraries {
        bind(&path, &directory.join(name))?;
    }
    show_program(open_program().as_ref(), &directory.join(REMOTE_SHELL))?;
    let quoted = single_quoted(&visible.join(LIBRARIES).to_string_lossy());
    let command = format!("{quoted}/{LOADER} --library-path {quoted} {quoted}/{REMOTE_SHELL}");
    let name = format!("\"{NAME_OPTION}${{0##*/}}\"");
    fs::write(&script, format!("#!/bin/sh\nexec {command} {name} \"$@\"\n"))?;
    fs::set_permissions(script, Permissions::from_mode(0o755))
}

/// Empty for a statically linked program, which prints its version instead.
pub fn list_libraries() -> io::Result<Vec<Library>> {
    let mut command = Command::new(THIS_PROGRAM);
    command.arg("--version").env_clear().env("LD_TRACE_LOADED_OBJECTS", "1").stdin(Stdio::null());
    let list = RunningProgram::start(&mut command)?.wait(LIST_SECONDS)?.into_result()?;
    Ok(list.lines().filter_map(parse_library).collect())
}

fn parse_library(line: &str) -> Option<Library> {
    let (entry, _address) = line.trim().rsplit_once(" (")?;
    let (name, path) = entry.split_once(" => ").unwrap_or((entry, entry));
    let name = if name.starts_with('/') { LOADER } else { name };
    path.starts_with('/').then(|| Library { name: name.into(), path: path.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_of_the_loader_is_parsed() {
        let list = "\tlinux-vdso.so.1 (0x01)\n\tlibc.so.6 => /lib/libc.so.6 (0x02)\n\t/lib64/ld-2.so (0x03)";
        let libraries: Vec<Library> = list.lines().filter_map(parse_library).collect();
        let expected = [["libc.so.6", "/lib/libc.so.6"], [LOADER, "/lib64/ld-2.so"]];
        assert_eq!(
            libraries,
            expected.map(|[name, path]| Library { name: name.into(), path: path.into() })
        );
    }
}
