//! What the checks know about the words of shell commands.

use crate::shell::is_name_char;
pub(super) use crate::shell::{Context, contexts, file_name, is_shell};

/// Programs and builtins that commonly begin a line of a job's script.
const COMMANDS: &[&str] = &[
    "accelerate",
    "apt-get",
    "bash",
    "cat",
    "cd",
    "conda",
    "cp",
    "curl",
    "date",
    "deepspeed",
    "echo",
    "exec",
    "export",
    "git",
    "hostname",
    "ls",
    "make",
    "mkdir",
    "module",
    "mpirun",
    "mv",
    "nvidia-smi",
    "pip",
    "pip3",
    "python",
    "python3",
    "rm",
    "sh",
    "sleep",
    "source",
    "tar",
    "torchrun",
    "uv",
    "wget",
];
/// Programs and subcommands that take another command as their arguments.
const WRAPPERS: &[&str] = &[
    "env",
    "eval",
    "exec",
    "flock",
    "horovodrun",
    "launch",
    "mpiexec",
    "mpirun",
    "nice",
    "nohup",
    "nsys",
    "ncu",
    "numactl",
    "parallel",
    "run",
    "srun",
    "ssh",
    "stdbuf",
    "su",
    "sudo",
    "taskset",
    "time",
    "timeout",
    "torchrun",
    "watch",
    "xargs",
    "--",
];

pub(super) fn is_common_command(word: &str) -> bool {
    COMMANDS.contains(&file_name(word))
}

pub(super) fn is_wrapper(word: &str) -> bool {
    WRAPPERS.contains(&file_name(word))
}

/// True for `NAME=value`.
pub(super) fn is_assignment(word: &str) -> bool {
    word.split_once('=').is_some_and(|(name, _)| !name.is_empty() && name.chars().all(is_name_char))
}

/// True for `-x` and `--name`, but not for a negative number.
pub(super) fn is_option(word: &str) -> bool {
    word.starts_with('-') && word.trim_start_matches('-').starts_with(char::is_alphabetic)
}

/// The first variable that the text refers to as `$NAME`, `${NAME}` or `$(NAME)`. Names in lower case do not count, because
/// passwords and configuration languages contain them.
pub(super) fn first_variable(text: &str) -> Option<&str> {
    variables(text).next()
}

pub(super) fn variables(text: &str) -> impl Iterator<Item = &str> {
    text.split('$').skip(1).filter_map(|rest| {
        let rest = rest.strip_prefix(['{', '(']).unwrap_or(rest);
        let name = rest.split(|c| !is_name_char(c)).next()?;
        let is_upper_case = !name.contains(|c: char| c.is_ascii_lowercase());
        let begins_with_letter = name.starts_with(|c: char| c.is_ascii_uppercase());
        (name.len() > 1 && begins_with_letter && is_upper_case).then_some(name)
    })
}

/// True for a path that begins in the home directory.
pub(super) fn has_tilde(path: &str) -> bool {
    path == "~" || path.starts_with("~/")
}
