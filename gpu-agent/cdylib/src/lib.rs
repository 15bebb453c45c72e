//! Finds the shared library of a dependency, so that a program can embed it.
//!
//! Cargo builds each crate in a folder whose name is a hash, and its artifact dependencies are not
//! stable. It does pass each dependency's `rlib` to the compiler, in which this macro runs, and the
//! shared library is in the same folder.

use std::path::{Path, PathBuf};
use std::{env, fs};

use proc_macro::{Literal, TokenStream, TokenTree};

/// Expands `path!(some_crate)` to the path of that dependency's `cdylib`, as a string literal.
///
/// It works in binaries and tests, which Cargo compiles after it has linked their dependencies.
/// `cargo check`, clippy and rustdoc link nothing, and get the path of an empty file.
///
/// # Panics
/// The crate is not a dependency.
#[proc_macro]
pub fn path(name: TokenStream) -> TokenStream {
    let name = name.to_string();
    let Some(path) = find(&name, &compiler_arguments()) else {
        panic!("the compiler got no rlib of `{name}`; add the crate to the dependencies");
    };
    TokenTree::from(Literal::string(&path.to_string_lossy())).into()
}

/// Cargo moves a long command line into a file with one argument on each line.
fn compiler_arguments() -> Vec<String> {
    let mut arguments = Vec::new();
    for argument in env::args() {
        match argument.strip_prefix('@').and_then(|file| fs::read_to_string(file).ok()) {
            Some(text) => arguments.extend(text.lines().map(str::to_owned)),
            None => arguments.push(argument),
        }
    }
    arguments
}

fn find(name: &str, arguments: &[String]) -> Option<PathBuf> {
    let mut emitted = arguments.iter().filter_map(|argument| argument.strip_prefix("--emit="));
    if !emitted.any(|kinds| kinds.split(',').any(|kind| kind == "link")) {
        return Some("/dev/null".into());
    }
    let prefix = format!("{name}=");
    let mut files = arguments.iter().filter_map(|argument| argument.strip_prefix(&prefix));
    let rlib = files.find(|file| file.ends_with(".rlib"))?;
    Some(Path::new(rlib).with_extension("so"))
}
