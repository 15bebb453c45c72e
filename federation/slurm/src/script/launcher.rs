//! A script that is submitted without a job file.
//!
//! The script travels as an argument of a short shell command, which writes it to a file on the
//! node and executes its interpreter. Agents therefore need no support for scripts, and the script
//! has a real `$0` or `__file__`.

use std::path::Path;

use specs::id::{JobName, NAME_LEN_MAX};
use specs::job::{COMMAND_BYTES_MAX, JobSpec};
use specs::jobfile::is_shell_identifier;
use specs::jobfile::{self, Format};
use specs::shell::quoted;

use super::directives::has_directives;
use super::problem::Problem;

/// The shell command up to the interpreter. `$0` is the file name and `$1` the script. The
/// interpreter is executed explicitly because the agent's directory may be mounted `noexec`.
///
/// Hollow agents recognise it by the assignment in its first line.
const LAUNCHER: &str = r#"SPILLWAY_SCRIPT=$SPILLWAY_ATTEMPT_DIR/.script-$RANK/$0
command -p mkdir -p "${SPILLWAY_SCRIPT%/*}" && printf %s "$1" >"$SPILLWAY_SCRIPT" || exit 126
command -p chmod u+x "$SPILLWAY_SCRIPT"
shift
exec"#;
/// The file name and job name of a script that has no usable name.
const DEFAULT_NAME: &str = "script";

/// A script with its arguments.
#[derive(Debug, PartialEq, Eq)]
pub struct Script {
    pub file_name: String,
    pub text: String,
    pub arguments: Vec<String>,
}

/// True if `text` is a script. A job file with a `#!` line, which makes it executable, is not one.
pub fn is_script(text: &str, file_name: &str) -> bool {
    let first_line = text.lines().next().unwrap_or_default();
    first_line.starts_with("#!")
        && !first_line.split_whitespace().any(|word| Path::new(word).ends_with("federation"))
        && jobfile::read(text, Format::of(file_name), file_name).is_err()
}

impl Script {
    /// # Errors
    /// The script is too long, or has directives for another system than Slurm, which would be ignored silently.
    pub fn new(path: &Path, text: &str, arguments: Vec<String>) -> Result<Self, Problem> {
        // A script for several batch systems is read as one for Slurm.
        let foreign = if has_directives(text) { "" } else { text };
        for (number, line) in (1..).zip(foreign.lines()) {
            let Some(kind) = jobfile::batch_directive(line) else { continue };
            let message = format!("this is {kind}; Spillway does not read its directives");
            return Err(Problem::new(message).at(number).with_hint(
 "remove the directives and pass flags instead, such as `federation job run --nodes 2 \
                 --gpus-per-node 8 --time 2h SCRIPT`",
            ));
        }
        let file_name = path.file_name().filter(|_| path != Path::new("-"));
        let file_name = file_name.map_or(DEFAULT_NAME.into(), |name| name.to_string_lossy());
        let has_dos_line_ends = text.split('\n').next().is_some_and(|line| line.ends_with('\r'));
        let text = if has_dos_line_ends { text.replace("\r\n", "\n") } else { text.to_owned() };
        let script = Self { file_name: file_name.into_owned(), text, arguments };
        let bytes: usize = script.command().iter().map(String::len).sum();
        if bytes > COMMAND_BYTES_MAX {
            let message = format!(
                "the script and its arguments need {bytes} bytes; the limit is {COMMAND_BYTES_MAX}"
            );
            return Err(Problem::new(message).with_hint(
                "store it where the nodes can read it, and submit a script that calls it",
            ));
        }
        Ok(script)
    }

    /// The script of `sbatch --wrap`.
    #[must_use]
    pub fn wrap(command: &str) -> Self {
        let text = format!("#!/bin/sh\n{command}\n");
        Self { file_name: "wrap".into(), text, arguments: Vec::new() }
    }

    /// The script of a command that [`Script::command`] made.
    pub fn from_command(command: &[String]) -> Option<Self> {
        let command = crate::pyxis::without_prefix(command);
        let [_, _, launcher, file_name, text, arguments @ ..] = command else { return None };
        launcher.starts_with(LAUNCHER).then(|| Self {
            file_name: file_name.clone(),
            text: text.clone(),
            arguments: arguments.to_vec(),
        })
    }

    pub fn command(&self) -> Vec<String> {
        self.command_with_input(None)
    }

    /// `input` is a shell's word for the file that becomes the script's standard input.
    pub(super) fn command_with_input(&self, input: Option<&str>) -> Vec<String> {
        let redirection = input.map(|word| format!(" <{word}")).unwrap_or_default();
        let interpreter: Vec<String> = interpreter(&self.text).into_iter().map(quoted).collect();
        let launcher = format!(
            "{LAUNCHER} {} \"$SPILLWAY_SCRIPT\" \"$@\"{redirection}\n",
            interpreter.join(" ")
        );
        let mut command = vec!["/bin/sh".to_owned(), "-c".to_owned(), launcher];
        command.extend([self.file_name.clone(), self.text.clone()]);
        command.extend(self.arguments.iter().cloned());
        command
    }

    /// A command that passes the script to its interpreter as text, for the analysis of its
    /// programs.
    pub fn inline_command(&self) -> Vec<String> {
        let mut command: Vec<String> =
            interpreter(&self.text).into_iter().map(str::to_owned).collect();
        command.extend(["-c".to_owned(), self.text.clone()]);
        command
    }
}

/// A file name, with `-` in place of the characters that a job name cannot have.
pub fn job_name(file_name: &str) -> String {
    let mut name = String::new();
    for c in file_name.chars().take(NAME_LEN_MAX) {
        let is_valid = c.is_ascii_alphanumeric() || c == '_' || (c == '.' && !name.ends_with('.'));
        name.push(if is_valid { c } else { '-' });
    }
    let name = name.trim_matches(['-', '.']);
    if JobName::new(name).is_ok() { name } else { DEFAULT_NAME }.to_owned()
}

/// Starts a script through Bash if the job has variables that `/bin/sh` may drop, such as the
/// exported function `BASH_FUNC_module%%`.
pub fn preserve_environment(spec: &mut JobSpec) {
    let needs_bash = spec.env.keys().any(|name| !is_shell_identifier(name));
    if needs_bash && Script::from_command(&spec.command).is_some() {
        spec.command[0] = "/bin/bash".to_owned();
    }
}

/// The words of the `#!` line.
pub(super) fn interpreter(text: &str) -> Vec<&str> {
    let line = text.lines().next().unwrap_or_default().trim_start_matches("#!").trim();
    match line.split_once([' ', '\t']) {
        None if line.is_empty() => vec!["/bin/sh"],
        // `env -S` splits its argument itself, and understands quotes.
        Some((program, rest)) if rest.trim_start().starts_with("-S") => {
            vec![program, rest.trim_start()]
        }
        Some(_) | None => line.split_whitespace().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(path: &str, text: &str) -> Result<Script, Problem> {
        Script::new(Path::new(path), text, vec!["a b".to_owned()])
    }

    #[test]
    fn job_name_is_derived_from_the_file_name() {
        let long = "x".repeat(100);
        let cases = [
            ("jobs/train.sh", "train.sh"),
            ("_Align_Reads.sh", "_Align_Reads.sh"),
            ("my run (2).sh", "my-run--2-.sh"),
            (".a..b.", "a.-b"),
            ("-", "script"),
            ("訓練", "script"),
            (&long, &long[..NAME_LEN_MAX]),
        ];
        for (path, expected) in cases {
            let name = job_name(&script(path, "#!/bin/sh\n").unwrap().file_name);
            assert_eq!(JobName::new(&name).unwrap().as_str(), expected);
        }
    }

    #[test]
    fn batch_directives_are_refused_with_their_line() {
        for directive in ["#PBS -l nodes=2", "#BSUB -n 2", "#$ -cwd", "#FLUX: -N2"] {
            let failure = script("a.sh", &format!("#!/bin/sh\n\n{directive}\ntrue\n")).unwrap_err();
            assert!(failure.located("a.sh").starts_with("a.sh:3: this is a"), "{failure:?}");
        }
        assert!(script("a.sh", "#!/bin/sh\n##SBATCH -N 2\n").is_ok());
    }

    #[test]
    fn oversized_script_is_refused() {
        let text = format!("#!/bin/sh\n#{}", "x".repeat(COMMAND_BYTES_MAX));
        assert!(script("a.sh", &text).unwrap_err().message.contains("the limit is 65536"));
    }

    #[test]
    fn executable_job_file_is_not_a_script() {
        let job =
            "apiVersion: spillway/v1\nkind: Job\nmetadata: {name: a}\nspec: {run: {command: x}}";
        assert!(!is_script(&format!("#!/usr/local/bin/submit\n{job}"), "a"));
        assert!(!is_script("#!/usr/bin/env -S federation job run\nkind: Jb", "a"));
        assert!(is_script(&format!("#!/bin/sh\ncat <<END\n{job}\nEND\n"), "a"));
    }

    #[test]
    fn script_is_recovered_from_its_command() {
        let script = script("a.py", "#!/usr/bin/env -S python3 -u\r\nprint(1)\r\n").unwrap();
        assert_eq!(script.text, "#!/usr/bin/env -S python3 -u\nprint(1)\n");
        assert!(script.command()[2].contains("exec /usr/bin/env '-S python3 -u' "));
        assert_eq!(Script::from_command(&script.command()), Some(script));
    }
}
