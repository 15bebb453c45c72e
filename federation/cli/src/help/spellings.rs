//! The spellings that work without being in the help, and the tips for those that do not.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Error};

/// The commands of `job` that also work without that word.
pub(crate) const SHORT_COMMANDS: [&str; 4] = ["run", "ls", "logs", "cancel"];
/// The global options whose value may be the next word.
const VALUED_OPTIONS: [&str; 4] = ["--context", "--server", "--timeout", "--config"];

/// The verbs of all groups of commands, each with the words that other tools have for it.
const VERBS: [(&str, &[&str]); 5] = [
    ("ls", &["list"]),
    ("show", &["get", "describe"]),
    ("add", &["create"]),
    ("set", &["update"]),
    ("rm", &["remove", "delete"]),
];

/// Flags of `sbatch` that mean something else here, or need more than another name.
const SBATCH_FLAGS: &[(&[&str], &str)] = &[
    (&["-c", "--cpus-per-task"], "use --cpus, which counts the cores of each node"),
    (&["-n", "--ntasks"], "use --nodes and --tasks-per-node"),
    (&["--gpus-per-task"], "use --gpus-per-node"),
    (&["--mem-per-cpu", "--mem-per-gpu"], "use --memory, which counts the memory of each node"),
    (&["-d", "--dependency"], "use `--after JOB` or `--after JOB:any`"),
    (&["--error"], "use --stderr"),
    (&["--mail-type", "--mail-user"], "use --notify; messages go to your own address"),
    (&["-C", "--constraint"], "use --model, --arch or --gpu-memory"),
    (&["-q", "--qos", "--nice"], "use --priority"),
    (&["--wrap"], "put the command after `--`, such as `-- sh -c 'make && make test'`"),
    (&["-w", "--nodelist"], "a job cannot choose its nodes; see --exclude and --reservation"),
    (&["--pty"], "use --interactive"),
];

/// Turns `federation run …` into `federation job run …`.
pub(crate) fn expand_short_command(mut line: Vec<OsString>) -> Vec<OsString> {
    let mut position = 1;
    while let Some(word) = line.get(position).and_then(|word| word.to_str()) {
        if SHORT_COMMANDS.contains(&word) {
            line.insert(position, "job".into());
            break;
        }
        if !word.starts_with('-') && word != "help" {
            break;
        }
        position += if VALUED_OPTIONS.contains(&word) { 2 } else { 1 };
    }
    line
}

/// The commands that a line names, each with its present name. The root is not among them.
pub(crate) fn named_commands<'a>(root: &'a Command, line: &[OsString]) -> Vec<&'a Command> {
    let mut named = Vec::new();
    let mut words = line.iter().skip(1).map(|word| word.to_str().unwrap_or_default());
    while let Some(word) = words.next() {
        if VALUED_OPTIONS.contains(&word) {
            words.next();
        } else if word != "help" && !word.starts_with('-') {
            let Some(next) = named.last().unwrap_or(&root).find_subcommand(word) else { break };
            named.push(next);
        }
    }
    named
}

/// Gives each verb its aliases, and `--account` its letter.
pub(crate) fn add_aliases(command: Command) -> Command {
    let verb = VERBS.iter().find(|(verb, _)| *verb == command.get_name());
    let aliases = verb.map_or(&[][..], |(_, aliases)| aliases);
    command.aliases(aliases).mut_args(with_letter).mut_subcommands(add_aliases)
}

fn with_letter(argument: Arg) -> Arg {
    if argument.get_long() == Some("account") { argument.short('A') } else { argument }
}

/// Replaces clap's guess, which goes by spelling, where the user's intention is known.
pub(crate) fn add_tip(error: &mut Error, root: &Command, line: &[OsString]) {
    let Some(tip) = tip(error, root, line) else { return };
    error.remove(ContextKind::SuggestedArg);
    error.remove(ContextKind::SuggestedSubcommand);
    error.remove(ContextKind::Usage);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
}

fn tip(error: &Error, root: &Command, line: &[OsString]) -> Option<String> {
    let named = named_commands(root, line);
    if error.kind() == ErrorKind::InvalidSubcommand && named.is_empty() {
        let word = error.get(ContextKind::InvalidSubcommand)?.to_string();
        let name = root.find_subcommand("job")?.find_subcommand(word)?.get_name();
        return Some(format!("use `federation job {name}`"));
    }
    // Only the commands that describe a job have this flag.
    named.last()?.get_arguments().find(|it| it.get_long() == Some("outputs"))?;
    let flag = error.get(ContextKind::InvalidArg)?.to_string();
    if error.kind() == ErrorKind::InvalidValue && flag.starts_with("--format") {
        return Some("--outputs names the results to keep, and --stdout a file for the log".into());
    }
    let known = SBATCH_FLAGS.iter().find(|(flags, _)| flags.contains(&flag.as_str()));
    known.map(|(_, tip)| (*tip).to_owned())
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::args::Cli;

    fn words(line: &str) -> Vec<OsString> {
        expand_short_command(line.split(' ').map(Into::into).collect())
    }

    #[test]
    fn only_a_first_command_is_short_for_one_of_job() {
        for (line, expected) in [
            ("f --context ls --stale ls -a", "f --context ls --stale job ls -a"),
            ("f --context=a run -- ls", "f --context=a job run -- ls"),
            ("f help logs", "f help job logs"),
            ("f node ls", "f node ls"),
        ] {
            assert_eq!(words(line).join(" ".as_ref()), expected);
        }
    }

    #[test]
    fn earlier_spellings_equal_the_spellings_in_the_help() {
        for (earlier, present) in [
            ("quota set a --class b200 --max 1", "account set a --model b200 --max 1"),
            ("node enroll n1", "node add n1"),
            ("token create", "token add"),
            ("store endpoint list", "store s3 ls"),
            ("site data remove d", "site residency rm d"),
            ("peer get paris", "site show paris"),
            ("reservation delete r", "reservation rm r"),
            ("controller remove c1", "controller rm c1"),
            ("job set x --time-limit 2h", "job set x --time 02:00:00"),
            ("job list --submitter ada --output json", "ls --user ada --format json"),
            ("secret ls --account a", "secret ls -A a"),
            ("job submit --gres gpu:2 --mem 64G x", "run --gpus-per-node 2 --memory 64Gi x"),
        ] {
            let [earlier, present] = [earlier, present].map(|line| {
                format!("{:?}", Cli::try_parse_from(words(&format!("f {line}"))).unwrap())
            });
            assert_eq!(earlier, present);
        }
    }

    #[test]
    fn a_slip_gets_the_spelling_that_works() {
        for (line, tip) in [
            ("f why x", "`federation job why`"),
            ("f run -c 4 -- x", "use --cpus"),
            ("f run --dependency=afterok:1 -- x", "--after JOB"),
            ("f run --output results -- x", "--outputs names"),
            ("f run --class b200 -- x", "--model b200"),
        ] {
            let mut error = Cli::try_parse_from(words(line)).unwrap_err();
            add_tip(&mut error, &Cli::command(), &words(line));
            assert!(error.to_string().contains(tip), "{error}");
        }
    }
}
