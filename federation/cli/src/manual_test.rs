//! Checks that the manual's reference page matches the command line definition.

use std::path::Path;
use std::{env, fs};

use clap::{Args, Command, CommandFactory};
use clap_markdown::MarkdownOptions;
use federation_terminal::options::FormatArgs;

use crate::args::Cli;

/// Stands for the options of [`FormatArgs`] in each command that has them.
const COMMON_OPTIONS_LINK: &str = "Accepts the [output options](#output-options).";

/// Replaces the output options with a link, and formats the examples as code.
fn for_reference(command: Command, common: &Command) -> Command {
    let mut command = command.mut_subcommands(|subcommand| for_reference(subcommand, common));
    let mut text = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    if !text.is_empty() {
        text = format!("```text\n{}\n```", text.trim_end());
    }
    let has_common = common.get_arguments().all(|wanted| {
        let mut arguments = command.get_arguments();
        arguments.any(|it| it.get_id() == wanted.get_id() && it.get_help() == wanted.get_help())
    });
    if has_common {
        for argument in common.get_arguments() {
            command = command.mut_arg(argument.get_id(), |argument| argument.hide(true));
        }
        text = format!("{COMMON_OPTIONS_LINK}\n\n{text}");
    }
    if text.is_empty() { command } else { command.after_help(text.trim_end().to_owned()) }
}

fn reference_page() -> String {
    let common = FormatArgs::augment_args(Command::new("COMMAND"));
    let root = Cli::command();
    let options = MarkdownOptions::new().show_footer(false).title("`federation`".to_owned());
    let commands =
        clap_markdown::help_markdown_command_custom(&for_reference(root, &common), &options);
    let output_options = clap_markdown::help_markdown_command_custom(&common, &options);
    let (_, output_options) = output_options.split_once("**Options:**").unwrap();
    format!("{}\n\n## Output options{}\n", commands.trim_end(), output_options.trim_end())
}

#[test]
fn the_manual_has_every_command_and_flag() {
    let generated = reference_page();
    let page =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../specs/manual/reference/federation.md");
    if env::var_os("UPDATE").is_some() {
        fs::write(&page, &generated).expect("the page can be written");
    }
    let stored = fs::read_to_string(&page).unwrap_or_default();
    assert!(
        stored == generated,
        "regenerate the page: `UPDATE=1 cargo test -p federation-cli the_manual_has`"
    );
}
