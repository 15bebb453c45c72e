//! The operands of `job run` and `job check`: job files, or one script or command with its
//! arguments.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::{Command, CommandFactory};
use federation_client::jobs::files::upload::resolve_paths;
use federation_client::jobs::flags::JobFlags;
use federation_client::jobs::source::{self, JobReading, JobSource, ReadError, is_script};
use federation_slurm::script::{self, Problem};
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::input_file;
use federation_terminal::output::note;
use serde_json::Value;
use specs::job::JobSpec;
use specs::jobfile;
use specs::unit::Timestamp;

use crate::args::Cli;

/// Longest job file that is read. In UTF-16 it has twice as many bytes as the parser accepts.
const FILE_BYTES_MAX: u64 = 2 * jobfile::FILE_BYTES_MAX as u64 + 4;
/// The id of the operands in clap.
const OPERANDS: &str = "files";
/// Flags that are probably misplaced if they follow a script.
const OWN_FLAGS: &[&str] = &["--wait", "--follow", "--request-id", "--context"];
/// The hidden flag of [`JobFlags`] that marks the operands as a command.
const COMMAND_FLAG: &str = "--operands-are-command";
const JOB_FILE_EXTENSIONS: &[&str] = &["yaml", "yml", "json", "toml"];
const ELF_MAGIC: [u8; 4] = *b"\x7fELF";

/// A job and the file that describes it. For a command, the file is its program.
pub(crate) struct Input {
    pub(crate) file: PathBuf,
    pub(crate) spec: JobSpec,
    /// What the file asks for in vain; usually empty.
    pub(crate) remark: String,
    pub(crate) warnings: Vec<Problem>,
    notes: Vec<Problem>,
    pub(crate) allows_large_upload: bool,
}

impl Input {
    pub(crate) fn new(file: PathBuf, spec: JobSpec) -> Self {
        Self {
            file,
            spec,
            remark: String::new(),
            warnings: Vec::new(),
            notes: Vec::new(),
            allows_large_upload: false,
        }
    }

    fn of(file: PathBuf, reading: Result<JobReading, ReadError>) -> Outcome<Self> {
        let JobReading { spec, remark, warnings, notes, allows_large_upload } =
            reading.map_err(|error| to_failure(error, &input_file::name(&file)))?;
        Ok(Self { file, spec, remark, warnings, notes, allows_large_upload })
    }

    pub(crate) fn print_warnings(&self) {
        for remark in &self.notes {
            note(&format!("note: {}", remark.summary(&input_file::name(&self.file))));
        }
        for warning in &self.warnings {
            note(&format!("warning: {}", warning.located(&input_file::name(&self.file))));
            if !warning.hint.is_empty() {
                note(&format!("  hint: {}", warning.hint));
            }
        }
    }
}

/// Prepares a command line for clap, which neither reports a `--` nor looks into files.
///
/// Inserts `--` before a script, so that its arguments are left alone, and [`COMMAND_FLAG`] before
/// the `--` of a command. Flags after a job file remain flags. A pipe can be read only once, so it
/// is not examined here.
pub(crate) fn mark_operands(mut line: Vec<OsString>) -> Vec<OsString> {
    line = with_fetch_folder(&line).unwrap_or(line);
    let Some(first) = first_operand(&line) else { return line };
    let path = Path::new(&line[first]);
    if path == Path::new("-") {
        return line;
    }
    if line[first - 1] == "--" {
        if is_program(path) {
            line.insert(first - 1, COMMAND_FLAG.into());
        }
        return line;
    }
    if is_script_file(path) || interpreter_of(path).is_some() {
        line.insert(first, "--".into());
    }
    line
}

/// Keeps clap from taking the script or the job file after `--fetch` for the flag's folder.
fn with_fetch_folder(line: &[OsString]) -> Option<Vec<OsString>> {
    let position = line.iter().position(|word| word == "--fetch")?;
    line.get(position + 1).filter(|next| *next == "-" || Path::new(next).is_file())?;
    let mut changed = line.to_vec();
    changed[position] = "--fetch=.".into();
    (first_operand(&changed)? == position + 1).then_some(changed)
}

pub(crate) fn is_script_file(path: &Path) -> bool {
    path.is_file()
        && input_file::read_text(path, FILE_BYTES_MAX)
            .is_ok_and(|text| is_script(&text, &input_file::name(path)))
}

/// True if `path` names a program for the nodes to find, and not a file to read here.
fn is_program(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    if JOB_FILE_EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known)) {
        return false;
    }
    if !path.is_file() {
        return !path.exists() || path.is_dir();
    }
    let mut magic = [0; 4];
    File::open(path).and_then(|mut file| file.read_exact(&mut magic)).is_ok() && magic == ELF_MAGIC
}

/// Reads the jobs that the operands describe, with one result for each job.
pub(crate) fn read(operands: &[OsString], flags: &JobFlags, now: Timestamp) -> Vec<Outcome<Input>> {
    if flags.operands_are_command {
        return vec![from_command(operands, flags)];
    }
    let mut inputs = Vec::new();
    for (index, operand) in operands.iter().enumerate() {
        let file = PathBuf::from(operand);
        let name = input_file::name(&file).into_owned();
        let input = match input_file::read_text(&file, FILE_BYTES_MAX) {
            Ok(text) if index == 0 && is_script(&text, &name) => {
                return vec![from_script(file, &text, &operands[1..], flags, now)];
            }
            Ok(text)
                if index == 0
                    && let Some(interpreter) = interpreter_of(&file) =>
            {
                let Ok(input) = from_job_file(file, &text, flags) else {
                    return vec![Err(lacks_interpreter(interpreter, operands, flags))];
                };
                Ok(input)
            }
            Ok(text) => from_job_file(file, &text, flags),
            Err(failure) if index > 0 && is_program(&file) => {
                Err(failure.with_hint("pass either job files or a command, not both"))
            }
            Err(failure) if is_program(&file) => {
                let line = corrected_line(None, operands, flags);
                let hint =
                    format!("to run it as a command on the nodes, put `--` before it: `{line}`");
                return vec![Err(failure.with_hint(hint))];
            }
            Err(failure) => Err(failure),
        };
        inputs.push(input);
    }
    inputs
}

fn interpreter_of(path: &Path) -> Option<&'static str> {
    jobfile::interpreter_of(path.to_str()?).filter(|_| path.is_file())
}

fn lacks_interpreter(interpreter: &str, operands: &[OsString], flags: &JobFlags) -> Failure {
    let name = operands[0].display();
    let line = corrected_line(Some(interpreter), operands, flags);
    Failure::usage(format!("{name} is a program without a `#!` line, not a job file"))
        .with_hint(format!("to run it with {interpreter}: {line}"))
}

/// The command line of this process, changed so that it runs the operands as a command. It uploads
/// the current folder if the command names a file in it.
fn corrected_line(interpreter: Option<&str>, operands: &[OsString], flags: &JobFlags) -> String {
    let typed: Vec<OsString> = std::env::args_os().skip(1).collect();
    let before = typed.strip_suffix(operands).unwrap_or_default();
    let mut words: Vec<&OsStr> = before.iter().map(OsString::as_os_str).collect();
    words.pop_if(|last| *last == "--");
    if words.is_empty() {
        words.push("run".as_ref());
    }
    let has_file = operands.iter().map(Path::new).any(|path| path.is_relative() && path.is_file());
    if has_file && !flags.has_own_folder() {
        words.extend(["--upload", "."].map(OsStr::new));
    }
    words.extend(["--"].into_iter().chain(interpreter).map(OsStr::new));
    words.extend(operands.iter().map(OsString::as_os_str));
    let quoted = words.iter().map(|word| specs::shell::quoted(&word.to_string_lossy()));
    format!("federation {}", quoted.collect::<Vec<String>>().join(" "))
}

/// The job that a job file, given as a tree, and the flags describe.
pub(crate) fn from_tree(file: Value, flags: &JobFlags) -> Outcome<JobSpec> {
    let file = serde_json::from_value(file)
        .map_err(|error| Failure::internal(format!("cannot describe the job: {error}")))?;
    source::to_spec(file, flags).map_err(|error| to_failure(error, "the job"))
}

fn from_job_file(file: PathBuf, text: &str, flags: &JobFlags) -> Outcome<Input> {
    let reading = source::read_job_file(text, &input_file::name(&file), flags);
    let mut input = Input::of(file, reading)?;
    resolve_paths(&mut input.spec, &input.file)?;
    Ok(input)
}

pub(super) fn from_script(
    file: PathBuf,
    text: &str,
    operands: &[OsString],
    flags: &JobFlags,
    now: Timestamp,
) -> Outcome<Input> {
    let arguments = arguments(operands, "script")?;
    let name = input_file::name(&file).into_owned();
    let reading = source::read(JobSource { name: &name, path: &file, text, arguments }, flags, now);
    Input::of(file, reading)
}

fn from_command(operands: &[OsString], flags: &JobFlags) -> Outcome<Input> {
    let command = arguments(operands, "command")?;
    let program = command.first().map_or("", String::as_str);
    if program.contains(char::is_whitespace) && !program.starts_with(['/', '.']) {
        let failure = Failure::usage(format!("`{program}` is not the name of a program"));
        return Err(failure.with_hint("remove the quotes, or use a shell: `-- sh -c '…'`"));
    }
    if program.split_once('=').is_some_and(|(name, _)| jobfile::is_shell_identifier(name)) {
        let failure = Failure::usage("the command begins with a variable, not with a program");
        return Err(failure.with_hint("set variables with `--env NAME=VALUE` before `--`"));
    }
    let input = from_words(program.into(), &command, flags)?;
    let missing = local_file_among(&command[1..], &input.spec);
    if let Some(missing) = missing.filter(|_| flags.starts_in_empty_dir()) {
        note(&format!(
            "note: {missing} is not sent with the job, which starts in an empty directory; add `--upload .`"
        ));
    }
    Ok(input)
}

/// The first argument that names a file relative to the current directory, and that no bucket or
/// data set provides.
fn local_file_among<'a>(arguments: &'a [String], spec: &JobSpec) -> Option<&'a String> {
    let imported = spec.files.iter().flat_map(|files| &files.imports).map(|it| &it.to);
    let mounted = spec.files.iter().flat_map(|files| &files.data).map(|it| &it.to);
    let provided = Vec::from_iter(imported.chain(mounted));
    arguments.iter().find(|argument| {
        let path = Path::new(argument.trim_start_matches("./"));
        path.is_relative() && path.is_file() && !provided.iter().any(|to| path.starts_with(to))
    })
}

/// Converts the operands to text. `receiver` is what they are passed to.
fn arguments(operands: &[OsString], receiver: &str) -> Outcome<Vec<String>> {
    let mut arguments = Vec::new();
    for operand in operands {
        let Some(argument) = operand.to_str() else {
            let message = format!("the argument `{}` is not valid UTF-8", operand.display());
            return Err(Failure::usage(message));
        };
        if OWN_FLAGS.contains(&argument) {
            note(&format!(
                "note: {argument} is passed to the {receiver}; flags for federation go before the {receiver}"
            ));
        }
        arguments.push(argument.to_owned());
    }
    Ok(arguments)
}

/// The job that runs `command`, named after `file`.
pub(super) fn from_words(file: PathBuf, command: &[String], flags: &JobFlags) -> Outcome<Input> {
    let name = script::job_name(&file.file_name().unwrap_or_default().to_string_lossy());
    Input::of(file, source::read_command(&name, command, flags))
}

fn to_failure(error: ReadError, name: &str) -> Failure {
    match error {
        ReadError::JobFile(error) => error.into(),
        ReadError::Manifest(found) => found.fault(name).into(),
        ReadError::Script(problems) => Problem::fault(&problems, name).into(),
        ReadError::Settings(problem) => Failure::usage(problem.message).with_hint(problem.hint),
    }
}

/// The position of the first operand in a command line of `job run` or `job check`.
fn first_operand(line: &[OsString]) -> Option<usize> {
    let has_subcommand =
        line.iter().any(|word| word == "run" || word == "submit" || word == "check");
    if !has_subcommand {
        return None;
    }
    let command = Cli::command().mut_subcommand("job", |job| {
        job.mut_subcommand("run", with_trailing_operands)
            .mut_subcommand("check", with_trailing_operands)
    });
    let matches = command.try_get_matches_from(line).ok()?;
    let (_, matches) = matches.subcommand_matches("job")?.subcommand()?;
    let operands = matches.try_get_raw(OPERANDS).ok()??;
    line.len().checked_sub(operands.len())
}

fn with_trailing_operands(command: Command) -> Command {
    command.mut_arg(OPERANDS, |operands| operands.trailing_var_arg(true))
}

#[cfg(test)]
mod script_tests;
#[cfg(test)]
mod tests;
