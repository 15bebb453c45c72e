//! Recognises processes that wrap others: shells that wait for a command, and launchers that
//! forward signals to theirs.

use std::fs;
use std::path::Path;

use gpu_agent_machine::process_table;

use super::signal_order::Role;

/// Programs that forward signals to the program that they started, and exit when it exits. Some
/// launchers of trainers also kill it soon afterwards, whether it has saved or not.
const LAUNCHERS: &[&str] = &[
    "accelerate",
    "accelerate-launch",
    "catatonit",
    "deepspeed",
    "dumb-init",
    "horovodrun",
    "runuser",
    "srun",
    "su",
    "sudo",
    "timeout",
    "tini",
    "tini-static",
    "torchrun",
    "uv",
    // Modules of Python.
    "accelerate.commands.launch",
    "deepspeed.launcher.launch",
    "torch.distributed.launch",
    "torch.distributed.run",
];

/// The launchers of Open MPI and MPICH, and their daemons.
const MPI_LAUNCHERS: &[&str] = &[
    "hydra_pmi_proxy",
    "mpiexec",
    "mpiexec.hydra",
    "mpiexec.mpich",
    "mpiexec.openmpi",
    "mpirun",
    "mpirun.mpich",
    "mpirun.openmpi",
    "orted",
    "orterun",
    "prte",
    "prted",
    "prterun",
];

pub(super) fn role(pid: i32) -> Role {
    if process_table::is_shell(pid) {
        return if process_table::waits_for_others(pid) { Role::Shell } else { Role::Plain };
    }
    match program(pid) {
        Some(name) if MPI_LAUNCHERS.contains(&name.as_str()) => Role::Mpi,
        Some(name) if LAUNCHERS.contains(&name.as_str()) => Role::Launcher,
        _ => Role::Plain,
    }
}

/// The file name of a process's program; for Python, its script or module.
pub(super) fn program(pid: i32) -> Option<String> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    program_of(String::from_utf8_lossy(&line).split('\0')).map(str::to_owned)
}

fn program_of<'a>(mut words: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let program = file_name(words.next()?)?;
    if !program.starts_with("python") {
        return Some(program);
    }
    file_name(words.find(|word| !word.starts_with('-'))?)
}

fn file_name(path: &str) -> Option<&str> {
    Path::new(path).file_name()?.to_str()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_launcher(line: &str) -> bool {
        LAUNCHERS.contains(&program_of(line.split(' ')).unwrap())
    }

    #[test]
    fn launchers_are_known_however_they_are_started() {
        assert!(
            is_launcher("timeout 1h python3 train.py") && is_launcher("/usr/bin/tini -- train")
        );
        assert!(is_launcher(
            "/opt/venv/bin/python3 /opt/venv/bin/torchrun --nproc-per-node 8 train.py"
        ));
        assert!(is_launcher("python3 -u -m torch.distributed.run train.py"));
        assert!(
            !is_launcher("python3 train.py timeout")
                && !is_launcher("python3 -m train uv")
                && !is_launcher("train")
        );
    }
}
