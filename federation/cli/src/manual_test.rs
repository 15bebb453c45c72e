//! Holds the manual's page on this program to the program.

use std::path::Path;
use std::{env, fs};

use clap::CommandFactory;

use crate::args::Cli;

#[test]
fn the_manual_has_every_command_and_flag() {
    let made = clap_markdown::help_markdown_command(&Cli::command());
    let page =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../specs/manual/reference/federation.md");
    if env::var_os("UPDATE").is_some() {
        fs::write(&page, &made).expect("the page can be written");
    }
    let kept = fs::read_to_string(&page).unwrap_or_default();
    assert!(kept == made, "renew the page: `UPDATE=1 cargo test -p federation-cli the_manual_has`");
}
