//! Single values: how they are read, and how an error shows them.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use super::error::{JobFileError, Path};
use super::quantity::span_or_hint;
use crate::unit::Millis;

pub(super) fn number(path: &str, written: Option<u64>, default: u32) -> Result<u32, JobFileError> {
    let Some(written) = written else { return Ok(default) };
    u32::try_from(written)
        .map_err(|_| JobFileError::new(Path::of(path), format!("{written} is far too large")))
}

pub(super) fn named<T: FromStr>(path: &Path, written: &str) -> Result<T, JobFileError>
where
    T::Err: fmt::Display,
{
    written.parse().map_err(|error: T::Err| JobFileError::new(path.clone(), error.to_string()))
}

pub(super) fn not_one_of(path: &str, written: &str, known: &[&str]) -> JobFileError {
    let reason = format!("`{}` is not one of {}", shown(written), known.join(", "));
    let error = JobFileError::new(Path::of(path), reason);
    match closest(written, known.iter().copied()) {
        Some(close) => error.with_hint(format!("did you mean `{close}`?")),
        None => error,
    }
}

pub(super) fn span(
    path: &str,
    written: Option<&str>,
    default: Millis,
) -> Result<Millis, JobFileError> {
    let Some(written) = written else { return Ok(default) };
    span_or_hint(written).map_err(|hint| {
        let reason = format!("`{}` is not a duration", shown(written));
        JobFileError::new(Path::of(path), reason).with_hint(hint)
    })
}

/// A piece of a tenant's text that is short enough for an error.
pub(super) fn shown(text: &str) -> String {
    text.chars().take(40).flat_map(char::escape_debug).collect()
}

/// The candidate within a small edit distance of `text`.
#[must_use]
pub fn closest<'a>(text: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let near = candidates.map(|candidate| (distance(text, candidate), candidate));
    let limit = 1 + text.len().min(12) / 4;
    near.filter(|&(slips, _)| slips <= limit).min_by_key(|&(slips, _)| slips).map(|(_, near)| near)
}

/// The Levenshtein distance.
fn distance(left: &str, right: &str) -> usize {
    let right: Vec<char> = right.chars().collect();
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (above, letter) in left.chars().take(64).enumerate() {
        let mut diagonal = above;
        row[0] = above + 1;
        for (at, other) in right.iter().enumerate() {
            let change = diagonal + usize::from(!letter.eq_ignore_ascii_case(other));
            diagonal = row[at + 1];
            row[at + 1] = change.min(row[at] + 1).min(diagonal + 1);
        }
    }
    row[right.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_closest_name_is_found_and_a_far_one_is_not() {
        let names = ["nodes", "tasksPerNode"];
        assert_eq!(closest("node", names.into_iter()), Some("nodes"));
        assert_eq!(closest("taskPernode", names.into_iter()), Some("tasksPerNode"));
        assert_eq!(closest("replicas", names.into_iter()), None);
        assert_eq!(closest("", names.into_iter()), None);
    }
}
