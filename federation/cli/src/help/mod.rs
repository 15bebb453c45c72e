//! The help that clap cannot lay out: `-h`, which fits one screen, and the grouped list of commands.

pub(crate) mod completion;
pub(crate) mod examples;
pub(crate) mod spellings;

use std::ffi::OsString;

use clap::{Arg, Command};
use federation_terminal::output::TerminalSize;
use federation_terminal::table::wrapped;

use spellings::{SHORT_COMMANDS, named_commands};

/// The screen that is assumed in a pipe, and the smallest one that the help is written for.
const SCREEN: TerminalSize = TerminalSize { columns: 80, rows: 24 };
const COLUMNS_MAX: u16 = 100;

/// Commands that serve one task.
struct CommandGroup {
    heading: &'static str,
    commands: &'static [&'static str],
}

const GROUPS: &[CommandGroup] = &[
    CommandGroup {
        heading: "Run jobs",
        commands: &[
            "run",
            "ls",
            "logs",
            "cancel",
            "status",
            "job",
            "endpoint",
            "notebook",
            "data",
            "capacity",
            "secret",
            "registry",
            "web",
            "slurm-commands",
        ],
    },
    CommandGroup { heading: "Connect to a site", commands: &["login", "context", "token"] },
    CommandGroup {
        heading: "Try Spillway",
        commands: &["dev", "demo", "simulate", "replay", "bench"],
    },
    CommandGroup {
        heading: "Set up a site",
        commands: &["init", "serve", "controller", "node", "gpu", "store", "notify"],
    },
    CommandGroup {
        heading: "Share GPUs between sites",
        commands: &["invite", "join", "site", "loan", "grant"],
    },
    CommandGroup {
        heading: "Manage users",
        commands: &["user", "sso", "account", "usage", "reservation", "audit"],
    },
    CommandGroup {
        heading: "Maintain a site",
        commands: &[
            "apply",
            "diff",
            "export",
            "doctor",
            "backup",
            "restore",
            "upgrade",
            "authority",
        ],
    },
    CommandGroup { heading: "Other", commands: &["completion", "manual", "version"] },
];

/// The options and commands that `-h` shows first, where their own order would hide them.
const MOST_USED: &[(&str, &str)] = &[
    ("job", "run ls logs cancel why show cp exec wait check rerun set usage"),
    ("job run", "gpus model nodes time name upload fetch follow image interactive memory env"),
    ("job check", "gpus model nodes time upload site image"),
    ("job rerun", "gpus nodes time name env follow from-checkpoint"),
    ("account set", "max guaranteed model budget-hours budget-eur storage weight"),
    ("node", "ls show add drain resume rm"),
];

/// A command or an option, and what it does.
struct Entry {
    name: String,
    text: String,
}

/// The help of `federation --help`; none if the line names a command, whose help clap writes.
pub(crate) fn long(
    root: &Command,
    line: &[OsString],
    size: Option<TerminalSize>,
) -> Option<String> {
    if !named_commands(root, line).is_empty() {
        return None;
    }
    let width = screen(size).columns;
    let mut text = introduction(root, "federation", width) + "\nCommands:\n";
    for group in GROUPS {
        let entries = group.commands.iter().filter_map(|name| root_entry(root, name));
        text += &format!(" {}:\n", group.heading);
        text.extend(entries.map(|entry| entry.lines(14, width)));
        text += "\n";
    }
    text += "Options:\n";
    text.extend(root.get_arguments().map(|argument| Entry::of_argument(argument).lines(20, width)));
    Some(format!("{text}\n{}\n", root.get_after_help()?))
}

/// The help of `-h`: as many options as the screen has room for, and one example.
pub(crate) fn short(root: &Command, line: &[OsString], size: Option<TerminalSize>) -> String {
    let TerminalSize { columns, rows } = screen(size);
    let named = named_commands(root, line);
    let Some(command) = named.last() else { return overview(root, columns) };
    let words = Vec::from_iter(named.iter().map(|command| command.get_name())).join(" ");
    let mut text = introduction(command, &format!("federation {words}"), columns) + "\n";
    let example = examples::first(&words).map(|example| format!("\n{example}\n"));
    let end =
        format!("{}\n`federation {words} --help` has all details.\n", example.unwrap_or_default());
    // The prompt needs the last row.
    let mut room = usize::from(rows - 1).saturating_sub(text.lines().count() + end.lines().count());
    let entries = entries(command, &words);
    let name_width = entries.iter().take(room).map(|entry| entry.name.len()).max().unwrap_or(0);
    for (position, entry) in entries.iter().enumerate() {
        let lines = entry.lines(name_width.min(24), columns);
        let left = entries.len() - position;
        if lines.lines().count() + usize::from(left > 1) > room {
            text += &format!("  … and {left} more\n");
            break;
        }
        room -= lines.lines().count();
        text += &lines;
    }
    text + &end
}

fn screen(size: Option<TerminalSize>) -> TerminalSize {
    let TerminalSize { columns, rows } = size.unwrap_or(SCREEN);
    TerminalSize { columns: columns.clamp(40, COLUMNS_MAX), rows: rows.max(SCREEN.rows) }
}

fn overview(root: &Command, width: u16) -> String {
    let mut text = introduction(root, "federation", width) + "\n";
    for CommandGroup { heading, commands } in GROUPS {
        text += &Entry { name: format!("{heading}:"), text: commands.join(", ") }.lines(25, width);
    }
    text + "\n`federation --help` describes these commands, and `federation COMMAND -h` one.\n\
            To try Spillway on this machine, start with `federation dev`.\n"
}

/// What the command does, and its usage.
fn introduction(command: &Command, name: &str, width: u16) -> String {
    let about = command.get_about().map(ToString::to_string).unwrap_or_default();
    let usage = command.clone().bin_name(name).render_usage().to_string();
    let usage = usage.lines().take(2).flat_map(|line| {
        let indent = if line.starts_with(' ') { "       " } else { "" };
        wrapped(line.trim_start(), width).map(move |part| format!("{indent}{part}"))
    });
    wrapped(&about, width).chain(["\n".to_owned()]).chain(usage).collect()
}

fn root_entry(root: &Command, name: &str) -> Option<Entry> {
    let parent = if SHORT_COMMANDS.contains(&name) { root.find_subcommand("job")? } else { root };
    parent.find_subcommand(name).map(Entry::of_command)
}

/// The subcommands and the arguments, each with the first clause of its text. What is required
/// comes first, and then what is used most.
fn entries(command: &Command, words: &str) -> Vec<Entry> {
    let most_used = MOST_USED.iter().find(|(name, _)| *name == words).map_or("", |(_, it)| it);
    let mut commands = Vec::from_iter(command.get_subcommands().filter(|it| !it.is_hide_set()));
    commands.sort_by_key(|command| rank(most_used, command.get_name()));
    let mut arguments = Vec::from_iter(
        command.get_arguments().filter(|it| !it.is_hide_set() && it.get_help().is_some()),
    );
    arguments.sort_by_key(|it| {
        let is_optional = !it.is_positional() && !it.is_required_set();
        (is_optional, rank(most_used, it.get_long().unwrap_or_default()))
    });
    let entries = commands.into_iter().map(Entry::of_command);
    entries.chain(arguments.into_iter().map(Entry::of_argument)).map(Entry::first_clause).collect()
}

fn rank(most_used: &str, name: &str) -> usize {
    most_used.split(' ').position(|known| known == name).unwrap_or(usize::MAX)
}

impl Entry {
    fn of_command(command: &Command) -> Self {
        let text = command.get_about().map(ToString::to_string).unwrap_or_default();
        Self { name: command.get_name().to_owned(), text }
    }

    fn of_argument(argument: &Arg) -> Self {
        let value = argument.get_value_names().and_then(<[_]>::first).map(ToString::to_string);
        let value = value.unwrap_or_else(|| argument.get_id().as_str().to_uppercase());
        let is_optional = argument.get_num_args().is_some_and(|count| count.min_values() == 0);
        let value = if is_optional { format!("[{value}]") } else { value };
        let parts = [
            argument.get_short().map(|letter| format!("-{letter},")),
            argument.get_long().map(|name| format!("--{name}")),
            argument.get_action().takes_values().then_some(value),
        ];
        let text = argument.get_help().map(ToString::to_string).unwrap_or_default();
        Self { name: Vec::from_iter(parts.into_iter().flatten()).join(" "), text }
    }

    fn first_clause(mut self) -> Self {
        let end = ["; ", ". ", " [default"].iter().filter_map(|mark| self.text.find(mark)).min();
        self.text.truncate(end.unwrap_or(self.text.len()));
        self
    }

    /// A name that is wider than its column gets a line of its own.
    fn lines(&self, name_width: usize, width: u16) -> String {
        let indent = name_width + 4;
        let mut parts =
            wrapped(&self.text, width.saturating_sub(u16::try_from(indent).unwrap_or(0)));
        let first = if self.name.len() > name_width { None } else { parts.next() };
        let first = format!("  {:name_width$}  {}", self.name, first.unwrap_or_default());
        let rest = parts.map(|part| format!("{:indent$}{part}", ""));
        [format!("{}\n", first.trim_end())].into_iter().chain(rest).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    #[test]
    fn help_lists_each_command_once_within_80_columns() {
        let root = Cli::command();
        let visible = root.get_subcommands().filter(|command| !command.is_hide_set());
        let expected: BTreeSet<&str> =
            visible.map(Command::get_name).chain(SHORT_COMMANDS).collect();
        let mut listed = Vec::from_iter(GROUPS.iter().flat_map(|group| group.commands).copied());
        listed.sort_unstable();
        assert_eq!(listed, Vec::from_iter(expected));
        let help = long(&root, &[], None).unwrap();
        assert!(listed.iter().all(|name| help.contains(&format!("\n  {name} "))), "{help}");
        assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
    }

    #[test]
    fn the_short_help_of_every_command_fits_80_columns_and_24_rows() {
        let root = Cli::command();
        let mut unread = vec![(vec![OsString::from("federation")], &root)];
        while let Some((line, command)) = unread.pop() {
            let help = short(&root, &line, None);
            assert!(help.lines().count() < 24, "{help}");
            assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
            for inner in command.get_subcommands() {
                unread.push(([&line[..], &[inner.get_name().into()]].concat(), inner));
            }
        }
    }

    #[test]
    fn the_most_used_names_exist() {
        let root = Cli::command();
        for (words, names) in MOST_USED {
            let command = words.split(' ').try_fold(&root, Command::find_subcommand).unwrap();
            for name in names.split(' ') {
                let is_flag = command.get_arguments().any(|it| it.get_long() == Some(name));
                assert!(is_flag || command.find_subcommand(name).is_some(), "{words}: {name}");
            }
        }
    }
}
