//! Records the tests that this machine cannot run. Rust's test runners count them as passed.

use std::fs::File;
use std::io::{self, Write};
use std::{env, thread};

/// Reports that the calling test is skipped. Call it from the test's own thread, which has its name.
///
/// # Panics
/// `SPILLWAY_SKIPS` names a file to which the line `TEST<TAB>REASON` cannot be appended.
pub fn skip(reason: &str) {
    let thread = thread::current();
    let test = thread.name().unwrap_or("a test");
    // Unlike `eprintln`, this is not captured for a test that passes.
    let _ = writeln!(io::stderr(), "skipped {test}: {reason}");
    let Some(path) = env::var_os("SPILLWAY_SKIPS") else { return };
    let line = format!("{test}\t{}\n", reason.replace(['\t', '\n'], " "));
    let file = File::options().create(true).append(true).open(path);
    file.and_then(|mut it| it.write_all(line.as_bytes())).expect("SPILLWAY_SKIPS is writable");
}
