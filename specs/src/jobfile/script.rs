//! A command that is written as one text: which program runs it.

use alloc::borrow::ToOwned;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

/// Programs that take a script as an argument, and the flag before it.
const TAKES_TEXT: &[(&str, &str)] = &[
    ("sh", "-c"),
    ("ash", "-c"),
    ("bash", "-c"),
    ("dash", "-c"),
    ("fish", "-c"),
    ("ksh", "-c"),
    ("mksh", "-c"),
    ("zsh", "-c"),
    ("python", "-c"),
    ("pypy", "-c"),
    ("perl", "-e"),
    ("ruby", "-e"),
    ("node", "-e"),
    ("julia", "-e"),
    ("Rscript", "-e"),
];

/// The program and its arguments for a script: the program that the first line names after `#!`, as
/// if the script were a file, or else `/bin/sh`.
///
/// # Errors
/// The program, if it cannot be given a script as an argument.
pub(super) fn run(script: String) -> Result<Vec<String>, String> {
    let first = script.lines().next().and_then(|line| line.strip_prefix("#!"));
    let words: Vec<&str> = first.unwrap_or_default().split_whitespace().collect();
    let Some((path, arguments)) = words.split_first() else {
        return Ok(vec!["/bin/sh".to_owned(), "-c".to_owned(), script]);
    };
    let program = match name(path) {
        "env" => arguments
            .iter()
            .find(|word| !word.starts_with('-') && !word.contains('='))
            .map_or("env", |word| name(word)),
        other => other,
    };
    let plain = program.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    let Some((_, flag)) = TAKES_TEXT.iter().find(|(known, _)| *known == plain) else {
        return Err(program.to_owned());
    };
    let mut command: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
    command.extend([(*flag).to_owned(), script]);
    Ok(command)
}

/// The hint for a script whose program cannot run it.
pub(super) fn hint(program: &str) -> String {
    format!("write the command as a list: `{program}`, and then its arguments")
}

fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(first: &str) -> Result<String, String> {
        let command = run(format!("{first}\necho $0\n"))?;
        let (script, words) = command.split_last().unwrap();
        assert_eq!(*script, format!("{first}\necho $0\n"));
        Ok(words.join(" "))
    }

    #[test]
    fn a_script_is_run_by_the_program_that_its_first_line_names() {
        let cases = [
            ("set -e", "/bin/sh -c"),
            ("", "/bin/sh -c"),
            ("# !/bin/bash", "/bin/sh -c"),
            ("#!", "/bin/sh -c"),
            ("#!/bin/sh", "/bin/sh -c"),
            ("#!/bin/bash", "/bin/bash -c"),
            ("#! /bin/bash -eu", "/bin/bash -eu -c"),
            ("#!/usr/bin/env bash", "/usr/bin/env bash -c"),
            ("#!/usr/bin/env -S bash -l", "/usr/bin/env -S bash -l -c"),
            ("#!/usr/bin/env A=1 python3.12", "/usr/bin/env A=1 python3.12 -c"),
            ("#!/opt/conda/bin/python3 -u", "/opt/conda/bin/python3 -u -c"),
            ("#!/usr/bin/perl -w", "/usr/bin/perl -w -e"),
        ];
        for (first, expected) in cases {
            assert_eq!(words(first).as_deref(), Ok(expected), "{first}");
        }
        assert_eq!(words("#!/usr/bin/awk -f"), Err("awk".into()));
        assert_eq!(words("#!/usr/bin/env make"), Err("make".into()));
    }
}
