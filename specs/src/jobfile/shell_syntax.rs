//! Shell syntax in settings files. No shell reads these files, so `~` and `$HOME` would be taken literally.

use alloc::format;

use crate::jobfile::{JobFileError, Path};

/// Refuses a value that contains a variable: `$NAME` or `${NAME}`.
///
/// # Errors
/// Names the variable, at `key`.
pub fn refuse_variable(key: &Path, value: &str) -> Result<(), JobFileError> {
    let Some(variable) = first_variable(value) else { return Ok(()) };
    let reason = format!("`{variable}` is not expanded in this file");
    Err(JobFileError::new(key.clone(), reason).with_hint("write the value in full"))
}

/// Refuses a file name that starts with `~` or a systemd specifier such as `%h/`, or contains a variable.
///
/// # Errors
/// Names the part that is not expanded, at `key`.
pub fn refuse_in_path(key: &Path, value: &str) -> Result<(), JobFileError> {
    let first = value.split('/').next().unwrap_or_default();
    let is_home = first == "~" || (first.starts_with('~') && value.contains('/'));
    let is_specifier = first.starts_with('%') && first.len() == 2;
    let found = if is_home || is_specifier { Some(first) } else { first_variable(value) };
    let Some(found) = found else { return Ok(()) };
    let reason = format!("`{found}` is not expanded in this file");
    Err(JobFileError::new(key.clone(), reason).with_hint("write the full path, starting with `/`"))
}

fn first_variable(value: &str) -> Option<&str> {
    value.match_indices('$').find_map(|(start, _)| variable_at(&value[start..]))
}

/// The variable at the start of `text`, which starts with `$`.
fn variable_at(text: &str) -> Option<&str> {
    let rest = &text[1..];
    if rest.starts_with(['{', '(']) {
        let end = text.find(['}', ')'])?;
        return Some(&text[..=end]);
    }
    if !rest.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
        return None;
    }
    let length = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
    Some(&text[..=length])
}
