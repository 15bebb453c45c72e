//! Names and comments: each type is named once in its crate, so that a search finds it, and a comment
//! begins with the thing that it is about. Help texts of the command line are such comments.
#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::sources::{crates, sources};

/// A comment that begins so does not say what it is about.
const VAGUE: [&str; 5] = ["Who", "Whoever", "Whom", "Those", "Of"];
const KEYWORDS: [&str; 5] = ["struct", "enum", "union", "trait", "type"];

/// The text of a file without its tests.
fn without_tests(path: &Path) -> String {
    let is_test = path.components().any(|part| {
        let name = part.as_os_str();
        name == "tests" || name == "tests.rs"
    });
    let text = if is_test { String::new() } else { fs::read_to_string(path).unwrap() };
    text.split("#[cfg(test)]\nmod ").next().unwrap_or_default().to_owned()
}

/// The type that a line defines, also inside a macro of ours. Types of traits' implementations stand
/// deeper, and belong to them.
fn defined(line: &str) -> Option<&str> {
    let code = line.trim_start();
    let depth = line.len() - code.len();
    let code = code.strip_prefix("pub").map_or(code, |rest| {
        rest.strip_prefix('(').and_then(|rest| rest.split_once(") ")).map_or(rest, |(_, rest)| rest)
    });
    let (keyword, rest) = code.trim_start().split_once(' ')?;
    let is_type = KEYWORDS.contains(&keyword) && (keyword != "type" || depth == 0);
    let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
    (is_type && depth <= 4 && end > 0).then(|| &rest[..end])
}

/// True if the comment begins with a word that names nothing.
fn is_vague(line: &str) -> bool {
    let line = line.trim_start();
    let comment = line.strip_prefix("/// ").or_else(|| line.strip_prefix("//! "));
    comment.and_then(|text| text.split(' ').next()).is_some_and(|word| VAGUE.contains(&word))
}

/// True for the first line of a comment.
fn begins(lines: &[&str], at: usize) -> bool {
    let is_comment = |line: &str| {
        let line = line.trim_start();
        (line.starts_with("///") || line.starts_with("//!")) && line.len() > 3
    };
    at == 0 || !is_comment(lines[at - 1])
}

#[test]
fn a_type_is_named_once_in_its_crate() {
    let mut type_count = 0;
    let mut faults = Vec::new();
    for folder in crates() {
        let (mut files, mut types) = (Vec::new(), BTreeMap::<String, Vec<PathBuf>>::new());
        sources(&folder.join("src"), &mut files);
        for path in files {
            for name in without_tests(&path).lines().filter_map(defined) {
                types.entry(name.to_owned()).or_default().push(path.clone());
            }
        }
        type_count += types.len();
        let twice = types.into_iter().filter(|(_, files)| files.len() > 1);
        faults.extend(twice.map(|(name, files)| format!("{name}: {files:?}")));
    }
    assert!(type_count > 0, "no type was found");
    assert!(faults.is_empty(), "these names are given more than once:\n{}", faults.join("\n"));
}

#[test]
fn comment_begins_with_its_subject() {
    let mut faults = Vec::new();
    for folder in crates() {
        let mut files = Vec::new();
        sources(&folder.join("src"), &mut files);
        for path in files {
            let text = without_tests(&path);
            let lines: Vec<&str> = text.lines().collect();
            let vague = (0..lines.len()).filter(|at| is_vague(lines[*at]) && begins(&lines, *at));
            faults.extend(vague.map(|at| format!("{}:{}", path.display(), at + 1)));
        }
    }
    assert!(faults.is_empty(), "name the thing first, here:\n{}", faults.join("\n"));
}

#[test]
fn planted_lines_are_judged() {
    let cases = [
        ("pub(crate) struct Grant {", Some("Grant")),
        ("    pub struct Grant {", Some("Grant")),
        ("enum Kind<'a> {", Some("Kind")),
        ("type Cost = (u64, u64);", Some("Cost")),
        ("    type Error = Fault;", None),
        ("        struct Inside;", None),
        ("// struct Grant {", None),
        ("let structure = 1;", None),
    ];
    for (line, name) in cases {
        assert_eq!(defined(line), name, "{line}");
    }
    assert!(is_vague("    /// Those of one node") && is_vague("//! Who may ask"));
    assert!(
        !is_vague("/// Offers") && !is_vague("// Those that run") && !is_vague("/// GPUs of it")
    );
    let lines = ["/// GPUs.", "/// Of one node.", "", "/// Of one node."];
    assert!(!begins(&lines, 1) && begins(&lines, 3));
}
