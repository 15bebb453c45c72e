//! Commands in list form that are written as if a shell read them. The list is one program and its arguments.

use alloc::format;
use alloc::vec::Vec;

use super::{Finding, Scalar, Severity, Source, escapes, script, shell};
use crate::jobfile::document::{Kind, Tree};
use crate::jobfile::error::Path;
use crate::jobfile::value::shown;

/// Items beyond this number are not examined.
const ITEMS_MAX: usize = 1_000;
const LINES_HINT: &str = "a list is one program and its arguments, one item each; for command lines write \
                          `command: |`, with `set -e` as the first line to stop at the first failure";
const SHELL_HINT: &str = "no shell reads a list: write `command` as one text";
const BUILTINS: &[&str] = &[".", "cd", "export", "set", "source", "ulimit"];
const OPERATORS: &[&str] = &["&&", "||", "|", "&", "<", ">", ">>", "2>", "2>&1", "&>"];
/// Programs that leave file name patterns to the shell.
const FILE_TOOLS: &[&str] = &["cat", "cp", "ls", "mv", "rm"];

pub(super) fn find(
    source: &Source<'_>,
    path: &Path,
    items: &[Tree],
    has_program: bool,
) -> Vec<Finding> {
    let scalars = items.iter().take(ITEMS_MAX).enumerate();
    let scalars: Vec<Scalar<'_>> =
        scalars.map(|(nth, item)| source.scalar(path.clone().index(nth), item)).collect();
    let Some(first) = scalars.first() else { return Vec::new() };
    let mut findings = Vec::from_iter(program(first).filter(|_| has_program));
    findings.extend(scalars.iter().filter_map(|item| escapes::find(item, Severity::Error)));
    let mut pairs = scalars.iter().zip(items.windows(2));
    findings.extend(pairs.find_map(|(item, pair)| split_at_comma(item, pair)));
    let script_at = shell_script_position(&scalars);
    if let Some(at) = script_at {
        findings.extend(script::find(&scalars[at]));
        findings.extend(ignored_arguments(&scalars[at], scalars.len() - at - 1));
    }
    for (nth, item) in scalars.iter().enumerate().filter(|(nth, _)| Some(*nth) != script_at) {
        findings.extend(script::dropped_text(item, Severity::Warning));
        // Code for an interpreter, and arguments that a script receives, may hold anything.
        let is_code = nth > 0 && ["-c", "-e"].contains(&scalars[nth - 1].value);
        if nth > 0 && !is_code && script_at.is_none_or(|at| nth < at) {
            findings.extend(argument(item, &scalars[..nth]));
        }
    }
    findings
}

fn program(item: &Scalar<'_>) -> Option<Finding> {
    let name = item.value;
    let words: Vec<&str> = name.split_whitespace().collect();
    if let [first, rest @ ..] = words.as_slice()
        && !rest.is_empty()
    {
        let is_path = first.contains('/') && !rest.iter().any(|it| is_shell_word(it));
        let severity = if is_path { Severity::Warning } else { Severity::Error };
        let reason =
            format!("`{}`, with its spaces, is taken as the name of a program", shown(name));
        return Some(item.finding(severity, reason, LINES_HINT));
    }
    if BUILTINS.contains(&name) || shell::is_assignment(name) {
        return Some(
            item.error(format!("`{}` is shell syntax, not a program", shown(name)), SHELL_HINT),
        );
    }
    unexpanded(item, Severity::Error)
}

fn is_shell_word(word: &str) -> bool {
    shell::is_option(word) || OPERATORS.contains(&word)
}

fn argument(item: &Scalar<'_>, earlier: &[Scalar<'_>]) -> Option<Finding> {
    let text = item.value;
    if OPERATORS.contains(&text) {
        return Some(
            item.warning(format!("`{text}` is passed to the program as an argument"), SHELL_HINT),
        );
    }
    if let Some((first, _)) = text.split_once(' ') {
        if shell::is_option(first) && !first.contains('=') {
            let reason = format!("`{}` and its value are passed as one argument", shown(first));
            return Some(item.warning(reason, "make the option and its value two items"));
        }
        let is_value = earlier.last().is_some_and(|it| shell::is_option(it.value));
        let is_wrapped = earlier.iter().any(|it| shell::is_wrapper(it.value));
        if (shell::is_common_command(first) || first.starts_with("./")) && !is_value && !is_wrapped
        {
            let reason =
                format!("the line that begins with `{}` is passed as one argument", shown(first));
            return Some(item.warning(reason, LINES_HINT));
        }
        if first.ends_with(".py") {
            let reason =
                format!("`{}` and what follows it are passed as one argument", shown(first));
            return Some(item.warning(reason, LINES_HINT));
        }
    }
    let program = shell::file_name(earlier.first()?.value);
    if FILE_TOOLS.contains(&program) && text.contains('*') {
        return Some(item.warning("`*` is not expanded", SHELL_HINT));
    }
    unexpanded(item, Severity::Warning)
}

fn unexpanded(item: &Scalar<'_>, severity: Severity) -> Option<Finding> {
    if let Some(variable) = shell::first_variable(item.value) {
        return Some(item.finding(
            severity,
            format!("`${}` is not expanded", shown(variable)),
            SHELL_HINT,
        ));
    }
    let path = item.value.rsplit('=').next()?;
    shell::has_tilde(path).then(|| item.finding(severity, "`~` is not expanded", SHELL_HINT))
}

/// The position of the script in `[bash, -c, SCRIPT]`, also behind a wrapper.
fn shell_script_position(items: &[Scalar<'_>]) -> Option<usize> {
    let shell = items.iter().position(|item| shell::is_shell(item.value))?;
    let option = (shell + 1..items.len()).find(|at| {
        let word = items[*at].value;
        word.starts_with('-') && !word.starts_with("--") && word.contains('c')
    })?;
    (option + 1..items.len())
        .find(|at| !shell::is_option(items[*at].value) && items[*at].value != "--")
}

fn ignored_arguments(script: &Scalar<'_>, arguments: usize) -> Option<Finding> {
    let mut after_dollars = script.value.split('$').skip(1).map(|it| it.trim_start_matches('{'));
    let uses_them =
        after_dollars.any(|it| it.starts_with(|c: char| c.is_ascii_digit() || "@*#".contains(c)));
    let reason = "the shell runs only this item, and ignores those after it";
    (arguments > 0 && !uses_them).then(|| script.warning(reason, LINES_HINT))
}

/// `[train, --gpus=0,1]` has three items. `pair` is this item and the next.
fn split_at_comma(item: &Scalar<'_>, pair: &[Tree]) -> Option<Finding> {
    if item.quote().is_some() || !item.before.ends_with(", ") {
        return None;
    }
    let (text, rest) = item.source.split_once(',')?;
    let is_whole_item = !text.contains(char::is_whitespace) && !text.contains(']');
    if !is_whole_item || rest.starts_with(|c: char| c.is_whitespace() || "]'\"".contains(c)) {
        return None;
    }
    // A number is refused in any case, and quoting it alone would keep the split.
    let are_texts = pair.iter().all(|it| matches!(it.kind, Kind::Text(_)));
    let severity = if are_texts { Severity::Warning } else { Severity::Error };
    let reason = format!("the comma after `{}` ends the argument", shown(text));
    Some(item.finding(
        severity,
        reason,
        "put an argument that contains commas in quotes, as a whole",
    ))
}
