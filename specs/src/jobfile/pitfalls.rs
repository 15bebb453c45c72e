//! Commands and variables that are valid YAML or TOML but do not mean what they appear to.
//!
//! A file is refused only if it cannot have worked as its author meant. Everything else is a warning.
//! The checks read the source text, so they do not apply to jobs that programs build in memory.

mod env;
mod escapes;
mod list;
mod script;
mod shell;

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::document::{Kind, Position, Tree};
use super::error::{JobFileError, Path};
use super::parse::{FILE_BYTES_MAX, Format, parse, place};
use crate::text::plain;

/// The warnings about a job file that was read without an error. Each has a place and a hint.
#[must_use]
pub fn warnings(text: &str, format: Format, file_name: &str) -> Vec<JobFileError> {
    if text.len() > FILE_BYTES_MAX {
        return Vec::new();
    }
    let text = plain(text);
    let Ok(tree) = parse(&text, format) else { return Vec::new() };
    let mut warnings = Vec::new();
    for finding in find(&text, &tree) {
        let at = tree.find(finding.error.path());
        warnings.push(finding.error.with_place(place(&text, file_name, at)));
    }
    warnings
}

/// Refuses a job file with a command or variable that cannot work.
pub(super) fn check(text: &str, tree: &Tree) -> Result<(), JobFileError> {
    match find(text, tree).into_iter().find(|finding| finding.severity == Severity::Error) {
        Some(finding) => Err(finding.error),
        None => Ok(()),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Severity {
    Warning,
    Error,
}

struct Finding {
    severity: Severity,
    error: JobFileError,
}

/// The text of a job file.
struct Source<'a> {
    text: &'a str,
    line_starts: Vec<usize>,
    /// Programs write JSON, and pass whole environments through it.
    is_json: bool,
}

/// One value with its source text.
struct Scalar<'a> {
    path: Path,
    /// Empty if the value is not a text.
    value: &'a str,
    /// The line up to the value.
    before: &'a str,
    /// The file from the value on. For a block scalar it begins at the content.
    source: &'a str,
    is_json: bool,
}

impl<'a> Source<'a> {
    fn new(text: &'a str) -> Self {
        let later_lines = text.match_indices('\n').map(|(at, _)| at + 1);
        let line_starts = core::iter::once(0).chain(later_lines).collect();
        Self { text, line_starts, is_json: text.trim_start().starts_with('{') }
    }

    fn scalar(&self, path: Path, tree: &'a Tree) -> Scalar<'a> {
        let Position { line, column } = tree.at;
        let start = self.line_starts.get(line - 1).copied().unwrap_or(self.text.len());
        let rest = &self.text[start..];
        let offset = rest.char_indices().nth(column - 1).map_or(rest.len(), |(at, _)| at);
        let (before, source) = rest.split_at(offset);
        let value = if let Kind::Text(text) = &tree.kind { text.as_str() } else { "" };
        Scalar { path, value, before, source, is_json: self.is_json }
    }
}

impl Scalar<'_> {
    fn finding(&self, severity: Severity, reason: impl Into<String>, hint: &str) -> Finding {
        Finding { severity, error: JobFileError::new(self.path.clone(), reason).with_hint(hint) }
    }

    fn warning(&self, reason: impl Into<String>, hint: &str) -> Finding {
        self.finding(Severity::Warning, reason, hint)
    }

    fn error(&self, reason: impl Into<String>, hint: &str) -> Finding {
        self.finding(Severity::Error, reason, hint)
    }

    /// The quote that encloses the value in the file. A block scalar may begin with a quote of its own.
    fn quote(&self) -> Option<char> {
        let first_line = self.source.lines().next().unwrap_or_default().trim_end();
        let quote = self.source.chars().next().filter(|c| matches!(c, '"' | '\''));
        quote.filter(|_| !self.value.starts_with(first_line))
    }
}

fn keeps_entry_point(tree: &Tree) -> bool {
    let field = ["spec", "kubernetes", "keepEntryPoint"].into_iter().try_fold(tree, Tree::get);
    field.is_some_and(|field| matches!(field.kind, Kind::Bool(true)))
}

fn find(text: &str, tree: &Tree) -> Vec<Finding> {
    let Some(run) = tree.get("spec").and_then(|spec| spec.get("run")) else { return Vec::new() };
    let source = Source::new(text);
    let mut findings = blank_conditions(&source, tree);
    for key in ["setup", "command"] {
        let Some(command) = run.get(key) else { continue };
        let path = Path::of("spec.run").key(key);
        if let Kind::List(items) = &command.kind {
            findings.extend(list::find(&source, &path, items, !keeps_entry_point(tree)));
        } else {
            let scalar = source.scalar(path, command);
            findings.extend(escapes::find(&scalar, Severity::Error));
            findings.extend(script::find(&scalar));
            findings.extend(batch_directives(&scalar));
        }
    }
    if let Some(Tree { kind: Kind::Map(variables), .. }) = run.get("env") {
        for (key, value) in variables {
            let scalar = source.scalar(Path::of("spec.run.env").key(&key.name), value);
            findings.extend(env::find(&key.name, &scalar));
        }
    }
    if let Some(workdir) = run.get("workdir") {
        findings.extend(env::in_workdir(&source.scalar(Path::of("spec.run.workdir"), workdir)));
    }
    findings
}

/// An unset variable of a template leaves these keys without a value, and the job would start at once or anywhere.
fn blank_conditions(source: &Source<'_>, tree: &Tree) -> Vec<Finding> {
    let mut findings = Vec::new();
    for key in ["after", "reservation"] {
        let value = tree.get("spec").and_then(|spec| spec.get(key));
        if !source.is_json && value.is_some_and(|value| matches!(value.kind, Kind::Null)) {
            let error = JobFileError::new(Path::of("spec").key(key), "has no value")
                .with_hint("give it a value, or remove the key");
            findings.push(Finding { severity: Severity::Error, error });
        }
    }
    findings
}

fn batch_directives(command: &Scalar<'_>) -> Option<Finding> {
    let kind = command.value.lines().find_map(super::foreign_formats::batch_directive)?;
    let reason = format!("has directives of {kind}, which Spillway does not read");
    Some(
        command.warning(reason, "ask for resources in `spec.resources`, and remove the directives"),
    )
}
