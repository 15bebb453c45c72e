//! Plain statements and plain test names. The counts of each crate may fall but not rise.
//!
//! A packed `let` is `let (a, b) = (x, y);`. A named closure is `let is_due = |job| …`. A tuple
//! parameter is `fn place((state, job): (&State, &Job))`. Comments, literals and tests do not count.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::fs;
use std::path::{Path, PathBuf};

use crate::sources::{crates, root, sources};

/// The named closures that each crate may have. Any other crate may have none.
const NAMED_CLOSURES_MAX: &[(&str, usize)] =
    &[("federation/raft", 1), ("federation/core", 1), ("federation/replay", 1)];
/// Most files at the top of a crate's `src`. Further files belong in folders.
const TOP_FILES_MAX: usize = 15;
/// A test name with one of these words does not name its subject.
const VAGUE_WORDS: &[&str] =
    &["who", "whom", "whoever", "what", "those", "nobody", "he", "him", "his"];

#[derive(Debug, Default, PartialEq, Eq)]
struct Counts {
    packed_lets: usize,
    named_closures: usize,
    tuple_parameters: usize,
}

impl Counts {
    fn add_source(&mut self, source: &str) {
        let tokens = tokens(source);
        let mut at = 0;
        while at < tokens.len() {
            match &tokens[at..] {
                ["#", "[", "cfg", "(", "test", ")", "]", "mod", _, "{", ..] => {
                    at += 9 + group_len(&tokens[at + 9..]);
                    continue;
                }
                ["let", "mut", _, "=", rest @ ..] | ["let", _, "=", rest @ ..] => {
                    self.named_closures +=
                        usize::from(matches!(rest, ["|", ..] | ["move", "|", ..]));
                }
                ["let", rest @ ..] => self.packed_lets += usize::from(is_packed(rest)),
                ["fn", name, rest @ ..] if is_word(name) => {
                    self.tuple_parameters += usize::from(has_tuple_parameter(rest));
                }
                _ => {}
            }
            at += 1;
        }
    }
}

fn is_word(token: &str) -> bool {
    token.starts_with(is_word_char)
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Splits source code into words, literals and punctuation, without comments.
fn tokens(source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    let mut rest = source.trim_start();
    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_len(rest));
        if !token.starts_with("//") {
            tokens.push(token);
        }
        rest = after.trim_start();
    }
    tokens
}

fn token_len(text: &str) -> usize {
    if text.starts_with("//") {
        return text.find('\n').unwrap_or(text.len());
    }
    if text.starts_with("->") {
        return 2;
    }
    if let Some(len) = raw_string_len(text).or_else(|| quoted_len(text)) {
        return len;
    }
    let word = text.find(|c| !is_word_char(c)).unwrap_or(text.len());
    word.max(text.chars().next().unwrap().len_utf8())
}

fn raw_string_len(text: &str) -> Option<usize> {
    let hashes = text.strip_prefix('r').or_else(|| text.strip_prefix("br"))?;
    let content = hashes.trim_start_matches('#').strip_prefix('"')?;
    let closing = format!("\"{}", &hashes[..hashes.len() - content.len() - 1]);
    Some(text.len() - content.len() + content.find(&closing)? + closing.len())
}

/// The length of a string or character literal. A lifetime is neither.
fn quoted_len(text: &str) -> Option<usize> {
    let mut chars = text.char_indices();
    let quote = chars.next().map(|(_, c)| c).filter(|c| matches!(c, '"' | '\''))?;
    if quote == '\'' && !text.starts_with("'\\") && text.chars().nth(2) != Some('\'') {
        return None;
    }
    while let Some((at, c)) = chars.next() {
        if c == quote {
            return Some(at + 1);
        }
        if c == '\\' {
            chars.next();
        }
    }
    None
}

/// The number of tokens from an opening bracket to the matching closing one.
fn group_len(tokens: &[&str]) -> usize {
    let mut depth = 0;
    let end = tokens.iter().position(|token| {
        depth += i32::from(["(", "[", "{"].contains(token));
        depth -= i32::from([")", "]", "}"].contains(token));
        depth == 0
    });
    end.map_or(tokens.len(), |end| end + 1)
}

/// True if the tokens after `let` bind several names to a tuple expression.
fn is_packed(tokens: &[&str]) -> bool {
    let (pattern, rest) = tokens.split_at(group_len(tokens));
    let ["(", names @ .., ")"] = pattern else { return false };
    names.contains(&",")
        && names.iter().all(|token| *token == "," || is_word(token))
        && rest.starts_with(&["=", "("])
}

/// True if the tokens after a function's name declare a parameter with a tuple pattern.
fn has_tuple_parameter(tokens: &[&str]) -> bool {
    let mut depth = 0;
    let mut in_parameters = false;
    for pair in tokens.windows(2) {
        in_parameters |= depth == 0 && pair[0] == "(";
        depth += i32::from(["(", "[", "{", "<"].contains(&pair[0]));
        depth -= i32::from([")", "]", "}", ">"].contains(&pair[0]));
        if in_parameters && depth == 0 {
            return false;
        }
        if in_parameters && depth == 1 && matches!(pair, ["(" | ",", "("]) {
            return true;
        }
    }
    false
}

fn test_names(source: &str) -> Vec<&str> {
    let tokens = tokens(source);
    let mut names = Vec::new();
    let mut is_test = false;
    for window in tokens.windows(3) {
        match window {
            ["[" | ":", "test", "]" | "("] => is_test = true,
            ["fn", name, _] if is_test => {
                names.push(*name);
                is_test = false;
            }
            _ => {}
        }
    }
    names
}

fn rust_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    sources(folder, &mut files);
    files
}

#[test]
fn counts_of_packed_statements_do_not_rise() {
    let mut failures = Vec::new();
    for folder in crates() {
        let name = folder.strip_prefix(root()).unwrap().to_str().unwrap();
        let mut counts = Counts::default();
        for file in rust_files(&folder.join("src")) {
            let mut parts = file.strip_prefix(&folder).unwrap().iter();
            if !parts.any(|part| part == "tests" || part == "tests.rs") {
                counts.add_source(&fs::read_to_string(file).unwrap());
            }
        }
        let entry = NAMED_CLOSURES_MAX.iter().find(|(path, _)| *path == name);
        let limit =
            Counts { named_closures: entry.map_or(0, |(_, max)| *max), ..Counts::default() };
        if counts != limit {
            failures.push(format!("{name}: {counts:?}, expected {limit:?}"));
        }
    }
    assert!(
        failures.is_empty(),
        "use plain statements, or lower `NAMED_CLOSURES_MAX` if a count fell:\n{}",
        failures.join("\n")
    );
}

#[test]
fn test_names_name_their_subject() {
    let mut total = 0;
    let mut vague = Vec::new();
    for file in crates().iter().flat_map(|folder| rust_files(folder)) {
        for name in test_names(&fs::read_to_string(&file).unwrap()) {
            total += 1;
            if name.split('_').any(|word| VAGUE_WORDS.contains(&word)) {
                vague.push(format!("{}: {name}", file.display()));
            }
        }
    }
    assert!(total > 1_000, "found only {total} tests");
    assert!(vague.is_empty(), "name the subject of these tests:\n{}", vague.join("\n"));
}

#[test]
fn source_folders_are_not_flat() {
    for folder in crates() {
        let src = folder.join("src");
        let top = rust_files(&src).iter().filter(|file| file.parent() == Some(&src)).count();
        assert!(top <= TOP_FILES_MAX, "{} has {top} files at its top", src.display());
    }
}

#[test]
fn each_kind_of_packed_statement_is_counted() {
    let mut counts = Counts::default();
    counts.add_source(
        "fn place<'a, F: Fn(u8, (u8, u8)) -> u8>(f: F, (state, job): (&'a State, &Job)) {
            let (mut left, right) = (1, '(');
            let is_due = |job| job.is_due();
            let mut next = move || 1;
        }",
    );
    assert_eq!(counts, Counts { packed_lets: 1, named_closures: 2, tuple_parameters: 1 });
}

#[test]
fn comments_literals_and_tests_are_not_counted() {
    let mut counts = Counts::default();
    counts.add_source(
        r##"fn plain(pair: (u8, u8), map: BTreeMap<u8, (u8, u8)>) -> (u8, u8) {
            // let (a, b) = (1, 2);
            let (a, b) = split("\" let f = |x| x", r#"" let g = |x| x"#, '"');
        }
        #[cfg(test)]
        mod tests { fn f((a, b): (u8, u8)) { let f = || 1; } }"##,
    );
    assert_eq!(counts, Counts::default());
}
