//! Checks that the manual's reference page matches the command line definition.

use std::path::Path;
use std::{env, fs};

use clap::CommandFactory;

use crate::args::Cli;

#[test]
fn the_manual_has_every_command_and_flag() {
    let generated = clap_markdown::help_markdown_command(&Cli::command());
    let page =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../specs/manual/reference/federation.md");
    if env::var_os("UPDATE").is_some() {
        fs::write(&page, &generated).expect("the page can be written");
    }
    let stored = fs::read_to_string(&page).unwrap_or_default();
    assert!(
        stored == generated,
        "renew the page: `UPDATE=1 cargo test -p federation-cli the_manual_has`"
    );
}
