//! Reads a daemon's flags from a TOML file. Each flag has a key, with `_` for `-`, and a repeatable
//! flag takes a list.

mod value;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, Error, Parser};
use specs::jobfile::{self, Format, JobFileError, closest, read_settings_as};
use toml::Table;

/// The id of the flag that names the file, in each subcommand that has one.
pub const ID: &str = "flag_file";

/// Parses the command line and the file that the flag [`ID`] names. Exits with a message if either
/// is invalid.
#[must_use]
pub fn parse<C: Parser>() -> C {
    parse_from(std::env::args_os().collect()).unwrap_or_else(|error| error.exit())
}

/// As [`parse`], for a given command line.
///
/// # Errors
/// The command line or the file is invalid.
pub fn parse_from<C: Parser>(mut line: Vec<OsString>) -> Result<C, Error> {
    let mut root = C::command();
    let strict = root.try_get_matches_from_mut(&line);
    // Errors of the command line are reported below, after the file has been added to it.
    let matches = match &strict {
        Ok(matches) => Ok(matches.clone()),
        Err(_) => C::command().ignore_errors(true).try_get_matches_from(&line),
    };
    let Ok(matches) = matches else { return C::from_arg_matches(&strict?) };
    refuse_unexpanded_home(&root, &matches)?;
    let mut names = Vec::new();
    let mut given = &matches;
    let path = loop {
        let Some((name, inner)) = given.subcommand() else { return C::from_arg_matches(&strict?) };
        names.push(name);
        given = inner;
        if let Ok(Some(path)) = given.try_get_one::<PathBuf>(ID) {
            break path;
        }
    };
    // Only a command that was built knows the global flags.
    root.build();
    let command = names.into_iter().try_fold(&root, |outer, name| outer.find_subcommand(name));
    let command = command.expect("the matches come from this command");
    let file = read(command, given, path)?;
    line.extend(file.flags);
    C::try_parse_from(line).map_err(|error| match file.missing {
        Some(key) if error.kind() == ErrorKind::MissingRequiredArgument => {
            let flag = key.replace('_', "-");
            let hint = format!("add the key to the file, or --{flag} to the command");
            refusal(&format!("{}: `{key}` is missing\n  hint: {hint}", path.display()))
        }
        Some(_) | None => error,
    })
}

/// The content of a file.
struct FileFlags {
    /// Without those that the command line gives.
    flags: Vec<OsString>,
    /// A required key that neither the file nor the command line has.
    missing: Option<String>,
}

fn read(command: &Command, given: &ArgMatches, path: &Path) -> Result<FileFlags, Error> {
    let name = path.to_string_lossy();
    let text =
        crate::text_file::read(path).map_err(|error| refusal(&format!("{name}: {error}")))?;
    let read =
        read_settings_as(&text, Format::Toml, &name, |table| convert(command, given, &table));
    read.map_err(|error| refusal(&without_secrets(&error)))
}

fn convert(
    command: &Command,
    given: &ArgMatches,
    table: &Table,
) -> Result<FileFlags, JobFileError> {
    let mut flags = Vec::new();
    let mut seen: Vec<&Arg> = Vec::new();
    for (key, value) in table {
        let path = jobfile::Path::default().key(key);
        let arg = find(command, key).ok_or_else(|| unknown_key(command, key, value))?;
        if seen.contains(&arg) {
            let error = JobFileError::new(path, "is set twice, with `_` and with `-`");
            return Err(error.with_hint("leave one of them out"));
        }
        seen.push(arg);
        if is_on_command_line(arg, given) {
            continue;
        }
        flags.extend(value::as_flags(arg, &path, value)?);
        // An absent list can mean "as before". An empty one means "none".
        let negation = find(command, &format!("no-{key}"));
        if let Some(negation) = negation.filter(|arg| !is_on_command_line(arg, given))
            && value.as_array().is_some_and(Vec::is_empty)
        {
            flags.push(format!("--{}", negation.get_long().unwrap_or_default()).into());
        }
    }
    let mut required = settable(command).filter(|arg| arg.is_required_set());
    let missing = required.find(|arg| !seen.contains(arg) && !is_on_command_line(arg, given));
    Ok(FileFlags { flags, missing: missing.map(key_of) })
}

/// The flags that a file may set.
fn settable(command: &Command) -> impl Iterator<Item = &Arg> {
    let flags = command.get_arguments().filter(|arg| arg.get_long().is_some());
    flags.filter(|arg| ![ID, "help", "version"].contains(&arg.get_id().as_str()))
}

fn find<'a>(command: &'a Command, key: &str) -> Option<&'a Arg> {
    let long = key.replace('_', "-");
    settable(command).find(|arg| arg.get_long() == Some(&long))
}

fn key_of(arg: &Arg) -> String {
    arg.get_long().unwrap_or_default().replace('-', "_")
}

fn is_on_command_line(arg: &Arg, given: &ArgMatches) -> bool {
    given.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine)
}

fn unknown_key(command: &Command, key: &str, value: &toml::Value) -> JobFileError {
    let own = settable(command).filter(|arg| !arg.is_global_set());
    let keys: Vec<String> = own.map(key_of).collect();
    let close = closest(key, keys.iter().map(String::as_str));
    // `token` for `token_file`, `data_dir` for `dir`.
    let related = keys.iter().find(|known| known.starts_with(key) || key.ends_with(known.as_str()));
    let known = keys.join(", ");
    let hint = match close.or(related.map(String::as_str)) {
        _ if value.is_table() => format!("this file has no tables. Known keys: {known}"),
        Some(close) => format!("did you mean `{close}`? Known here: {known}"),
        None => format!("known here: {known}"),
    };
    JobFileError::new(jobfile::Path::default().key(key), "is not a known field").with_hint(hint)
}

/// The text of an error. A line that may hold a pasted token is not quoted: the text goes into a service's log.
fn without_secrets(error: &JobFileError) -> String {
    let Some(place) = error.place() else { return error.to_string() };
    let key = place.source_line.split('=').next().unwrap_or_default().trim();
    if key == "token_file" || !key.to_ascii_lowercase().contains("token") {
        return error.to_string();
    }
    let bare = JobFileError::new(error.path().clone(), error.reason()).with_hint(error.hint());
    format!("{}:{}: {bare}", place.file_name, place.line)
}

/// Bash does not expand `--dir=~/site`, and systemd never expands `~`. Either would create a directory named `~`.
fn refuse_unexpanded_home(command: &Command, given: &ArgMatches) -> Result<(), Error> {
    for arg in command.get_arguments().filter(|arg| value::is_path(arg)) {
        let Some(long) = arg.get_long() else { continue };
        let paths = given.try_get_many::<PathBuf>(arg.get_id().as_str());
        let mut paths = paths.ok().flatten().into_iter().flatten();
        if let Some(path) = paths.find(|path| path.starts_with("~") && !path.exists()) {
            return Err(refusal(&format!(
                "--{long}: the `~` in `{}` was not expanded by a shell\n  hint: write the full path, starting with `/`",
                path.display()
            )));
        }
    }
    let Some((name, given)) = given.subcommand() else { return Ok(()) };
    command.find_subcommand(name).map_or(Ok(()), |inner| refuse_unexpanded_home(inner, given))
}

fn refusal(message: &str) -> Error {
    Error::raw(ErrorKind::ValueValidation, format!("{message}\n"))
}

#[cfg(test)]
mod tests {
    use clap::{Args, Subcommand};

    use super::*;

    #[derive(Debug, Parser)]
    struct Cli {
        #[command(subcommand)]
        command: Daemon,
    }

    #[derive(Debug, Subcommand)]
    enum Daemon {
        Run(RunArgs),
        Other,
    }

    #[derive(Debug, Args)]
    struct RunArgs {
        #[arg(id = ID, long = "config")]
        _config: Option<PathBuf>,
        #[arg(long)]
        dir: PathBuf,
        #[arg(long, default_value_t = 60)]
        burn_in_seconds: u32,
        #[arg(long = "attribute")]
        attributes: Vec<String>,
        #[arg(long)]
        check: bool,
    }

    fn run(text: impl AsRef<[u8]>, more: &[&str]) -> Result<RunArgs, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("agent.toml");
        std::fs::write(&path, text).unwrap();
        let mut line: Vec<OsString> = vec!["agent".into(), "run".into(), "--config".into()];
        line.push(path.into());
        line.extend(more.iter().map(OsString::from));
        match parse_from::<Cli>(line) {
            Ok(Cli { command: Daemon::Run(args) }) => Ok(args),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.to_string()),
        }
    }

    #[test]
    fn keys_are_flags_and_the_command_line_takes_precedence() {
        let text =
            "dir = '/a b'\nburn_in_seconds = 5\nattribute = ['os=x', 'image=y']\ncheck = true";
        let args = run(text, &[]).unwrap();
        assert_eq!((args.dir, args.burn_in_seconds, args.check), ("/a b".into(), 5, true));
        assert_eq!(args.attributes, ["os=x", "image=y"]);
        let args = run(text, &["--attribute", "image=z", "--dir=/c"]).unwrap();
        assert_eq!((args.dir, args.burn_in_seconds), ("/c".into(), 5));
        assert_eq!(args.attributes, ["image=z"]);
        let utf16 = "dir = '/a'\r\n".encode_utf16().flat_map(u16::to_le_bytes);
        let args = run([0xff, 0xfe].into_iter().chain(utf16).collect::<Vec<u8>>(), &[]).unwrap();
        assert_eq!((args.burn_in_seconds, args.check), (60, false));
    }

    #[test]
    fn errors_name_the_file_and_key() {
        for (text, expected) in [
            ("dir = '/a'\nburn_in = 5", "did you mean `burn_in_seconds`?"),
            ("dir = '/a'\nburn_in_seconds = 'long'", "agent.toml:2:19"),
            ("dir = '/a'\nburn_in_seconds = 1.5", "`burn_in_seconds`: expected a whole number"),
            ("config = 'more.toml'", "`config`: is not a known field"),
            ("dir = ", "agent.toml:1:"),
            ("", "agent.toml: `dir` is missing"),
        ] {
            let error = run(text, &[]).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn commands_without_a_file_are_read_as_ever() {
        let other = parse_from::<Cli>(vec!["agent".into(), "other".into()]);
        assert!(matches!(other, Ok(Cli { command: Daemon::Other })));
        let missing = vec!["agent".into(), "run".into(), "--config=/none".into()];
        let error = parse_from::<Cli>(missing).unwrap_err().to_string();
        assert!(error.contains("/none: No such file"), "{error}");
    }
}
