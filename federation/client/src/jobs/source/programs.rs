//! Finds the programs that a job's command starts. Expands nothing and opens no file.

use specs::shell::{self, file_name, is_shell, is_short_option};

/// Keywords and programs that are followed by their options and then by a command.
const PREFIXES: &[&str] = &[
    "!", "{", "do", "elif", "else", "env", "exec", "if", "nice", "nohup", "numactl", "setsid",
    "stdbuf", "taskset", "then", "time", "timeout", "until", "while",
];
/// Programs whose subcommand `run` is such a prefix.
const ENVIRONMENT_MANAGERS: &[&str] = &["conda", "mamba", "micromamba", "pixi", "poetry", "uv"];
/// Options of prefixes whose value is the next word.
const OPTIONS_WITH_VALUE: &[&str] =
    &["-n", "-p", "-s", "-u", "--extra", "--name", "--prefix", "--project", "--python", "--with"];
/// How deeply `sh -c` is followed.
const NESTING_MAX: u32 = 4;

/// One simple command, without assignments and prefixes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Program {
    /// The file name of the program, or the module after `python -m`.
    pub(super) name: String,
    /// The words that start it, such as `python -m torch.distributed.run`.
    pub(super) start: Vec<String>,
    pub(super) arguments: Vec<String>,
}

impl Program {
    /// The value of a long option; empty if it is the last word. `-` and `_` in its name are the
    /// same.
    pub(super) fn option(&self, name: &str) -> Option<&str> {
        let mut words = self.arguments.iter();
        while let Some(word) = words.next() {
            let mut parts = word.splitn(2, '=');
            if parts.next()?.replace('_', "-") == name {
                return parts.next().or_else(|| words.next().map(String::as_str)).or(Some(""));
            }
        }
        None
    }

    pub(super) fn subcommand(&self) -> &str {
        self.arguments.first().map_or("", String::as_str)
    }

    /// True for a shell script in a file, which may start anything.
    pub(super) fn is_script(&self) -> bool {
        is_shell(&self.name) || self.name.ends_with(".sh")
    }

    pub(super) fn is_python(&self) -> bool {
        self.start.first().is_some_and(|word| file_name(word).starts_with("python"))
    }
}

pub(super) fn find(command: &[String]) -> Vec<Program> {
    let mut programs = Vec::new();
    collect(command, NESTING_MAX, &mut programs);
    programs
}

fn collect(words: &[String], nesting: u32, programs: &mut Vec<Program>) {
    let words = without_prefixes(words);
    let Some((path, arguments)) = words.split_first() else { return };
    let name = file_name(path);
    if is_shell(name)
        && nesting > 0
        && let Some(script) = arguments.iter().skip_while(|it| !is_short_option(it, 'c')).nth(1)
    {
        let commands = shell::commands(&script.replace("\r\n", "\n"));
        for command in commands.into_iter().filter(|it| !it.is_substituted) {
            let words: Vec<String> = command.words.into_iter().map(|word| word.text).collect();
            collect(&words, nesting - 1, programs);
        }
        return;
    }
    let mut options = arguments.iter().take_while(|word| word.starts_with('-'));
    let module = options.position(|word| word == "-m").filter(|_| name.starts_with("python"));
    let name_at = module.map_or(0, |at| (at + 2).min(arguments.len()));
    programs.push(Program {
        name: file_name(&words[name_at]).to_owned(),
        start: words[..=name_at].to_vec(),
        arguments: words[name_at + 1..].to_vec(),
    });
}

fn without_prefixes(mut words: &[String]) -> &[String] {
    while let Some((word, rest)) = words.split_first() {
        let name = file_name(word);
        let runs =
            ENVIRONMENT_MANAGERS.contains(&name) && rest.first().is_some_and(|it| it == "run");
        let is_option = word.starts_with(|c: char| c == '-' || c.is_ascii_digit());
        if runs || OPTIONS_WITH_VALUE.contains(&word.as_str()) {
            words = rest.get(1..).unwrap_or_default();
        } else if PREFIXES.contains(&name) || is_option || word.contains('=') {
            words = rest;
        } else {
            break;
        }
    }
    words
}
