//! The examples in the help. `tests/promises/examples.rs` runs them in the order of their file.

use clap::Command;

/// A line `== COMMAND` begins the examples of that command. Empty lines separate examples.
const EXAMPLES: &str = include_str!("examples.txt");

/// The words of each command after `federation`, and the text of its examples.
fn sections() -> impl Iterator<Item = (&'static str, &'static str)> {
    EXAMPLES.split("== ").filter_map(|section| section.trim_end().split_once('\n'))
}

/// The first example of the command with these words.
pub(super) fn first(words: &str) -> Option<&'static str> {
    sections().find(|(command, _)| *command == words)?.1.split("\n\n").next()
}

pub(crate) fn add(root: Command) -> Command {
    sections().fold(root, |root, (command, text)| {
        add_below(root, &Vec::from_iter(command.split(' ')), text)
    })
}

/// `mut_subcommand` would move the command to the end of its list.
fn add_below(mut command: Command, path: &[&str], text: &str) -> Command {
    let found = path.iter().try_fold(&mut command, |outer, name| outer.find_subcommand_mut(name));
    let found = found.expect("each example is of an existing command");
    let header = found.get_styles().get_header();
    let mut help = format!("{header}Examples:{header:#}\n");
    for line in text.lines() {
        help += format!("  {line}").trim_end();
        help += "\n";
    }
    *found = std::mem::take(found).after_help(help);
    command
}
