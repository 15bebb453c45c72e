//! Runs this program beside a task. The task's sandbox may hide its file, and its image may have no
//! C library. So the program, the node's loader and its libraries are passed as descriptors.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use gpu_agent_machine::THIS_PROGRAM;

use crate::isolation::container::remote_shell_files::{LOADER, list_libraries};
use crate::isolation::entry::inherit_files;
use crate::system::program::memory_file;
use crate::task::task_context::TaskContext;

/// The mode bits with which all users may read and execute a file.
const PUBLIC: u32 = 0o005;

pub(crate) fn command(task: &TaskContext) -> io::Result<Command> {
    if task.sandbox.is_none() {
        return Ok(without_loader_variables(task, THIS_PROGRAM));
    }
    let program = open_public()?;
    let mut words = vec![inherited_path(&program)];
    let mut files = vec![program];
    let mut libraries = Vec::new();
    for library in list_libraries()? {
        let file = File::open(&library.path)?;
        if library.name == LOADER {
            words.insert(0, inherited_path(&file));
        } else {
            libraries.push(inherited_path(&file));
        }
        files.push(file);
    }
    let mut command = without_loader_variables(task, &words[0]);
    // The loader does not search for a library that it has already loaded.
    command.args(&words[1..]).env("LD_PRELOAD", libraries.join(":"));
    inherit_files(&mut command, files);
    Ok(command)
}

fn without_loader_variables(task: &TaskContext, program: &str) -> Command {
    let mut command = task.command(program);
    for name in task.env.keys().filter(|name| name.as_bytes().starts_with(b"LD_")) {
        command.env_remove(name);
    }
    command
}

/// The program's file, or a copy if the job's user may not run that.
fn open_public() -> io::Result<File> {
    let mut program = File::open(THIS_PROGRAM)?;
    if program.metadata()?.mode() & PUBLIC == PUBLIC {
        return Ok(program);
    }
    let mut copy = memory_file()?;
    io::copy(&mut program, &mut copy)?;
    Ok(copy)
}

fn inherited_path(file: &File) -> String {
    format!("/proc/self/fd/{}", file.as_raw_fd())
}
