//! Which files in a checkpoint's folder are logs. A job may append to a log at any time, so a log
//! is copied as it is. A change to any other file discards the checkpoint.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The names of files that are logs in every job.
pub const DEFAULT_PATTERNS: [&str; 4] = ["*.log", "*.csv", "*.jsonl", "*tfevents*"];
/// Most entries of `spec.checkpoint.logs`.
pub const PATTERNS_MAX: usize = 64;
/// Longest pattern, in bytes.
pub const PATTERN_BYTES_MAX: usize = 256;

/// True if the file at `path`, relative to the work folder, is a log.
///
/// A default pattern matches the file's name. One of the job's `patterns` matches consecutive
/// components anywhere in the path, so the pattern of a folder includes all files below it.
#[must_use]
pub fn is_log(path: &[u8], patterns: &[String]) -> bool {
    matches(path, &DEFAULT_PATTERNS, patterns)
}

pub(super) fn matches(path: &[u8], defaults: &[&str], patterns: &[String]) -> bool {
    let names: Vec<&[u8]> = path.split(|byte| *byte == b'/').collect();
    let file_name = names.last().copied().unwrap_or_default();
    defaults.iter().any(|pattern| matches_name(pattern, file_name))
        || patterns.iter().any(|pattern| matches_path(pattern, &names))
}

/// Checks the patterns of a job.
///
/// # Errors
/// There are too many, or one is empty, too long, or has syntax that is not supported.
pub fn check(patterns: &[String]) -> Result<(), String> {
    if patterns.len() > PATTERNS_MAX {
        return Err(format!("{} patterns are more than {PATTERNS_MAX}", patterns.len()));
    }
    for pattern in patterns {
        if pattern.is_empty() || pattern.len() > PATTERN_BYTES_MAX {
            return Err(format!("a pattern has 1 to {PATTERN_BYTES_MAX} bytes"));
        }
        if pattern.contains(['[', '{', '$']) || pattern.starts_with('!') {
            return Err(format!("`{pattern}`: a pattern has only the wildcards `*`, `?` and `**`"));
        }
        if pattern.split('/').all(|name| name.bytes().all(|byte| byte == b'*')) {
            return Err(format!("`{pattern}` matches the checkpoint itself"));
        }
    }
    Ok(())
}

fn matches_path(pattern: &str, names: &[&[u8]]) -> bool {
    let parts: Vec<&str> = ["**"].into_iter().chain(pattern.split('/')).chain(["**"]).collect();
    matches_sequence(&parts, names, |part| *part == "**", |part, name| matches_name(part, name))
}

pub(super) fn matches_name(pattern: &str, name: &[u8]) -> bool {
    matches_sequence(
        pattern.as_bytes(),
        name,
        |symbol| *symbol == b'*',
        |symbol, byte| *symbol == b'?' || symbol == byte,
    )
}

/// Wildcard matching in at most `pattern.len() * items.len()` steps. A star matches any number of
/// items.
fn matches_sequence<Symbol, Item>(
    pattern: &[Symbol],
    items: &[Item],
    is_star: impl Fn(&Symbol) -> bool,
    matches: impl Fn(&Symbol, &Item) -> bool,
) -> bool {
    let mut position = 0;
    let mut index = 0;
    // The position after the last star, and the first item that the star has not consumed.
    let mut after_star = None;
    let mut star_end = 0;
    while let Some(item) = items.get(index) {
        match pattern.get(position) {
            Some(symbol) if is_star(symbol) => {
                position += 1;
                after_star = Some(position);
                star_end = index;
            }
            Some(symbol) if matches(symbol, item) => {
                position += 1;
                index += 1;
            }
            Some(_) | None => {
                let Some(restart) = after_star else { return false };
                star_end += 1;
                position = restart;
                index = star_end;
            }
        }
    }
    pattern[position..].iter().all(is_star)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_patterns_match_only_the_names_of_files() {
        let logs = ["c/train.log", "c/v0/metrics.csv", "c/a.jsonl", "c/events.out.tfevents.17.h"];
        for path in logs {
            assert!(is_log(path.as_bytes(), &[]), "{path}");
        }
        for path in ["c/model.pt", "c/a.json", "c/run.log/model.pt", "c/train.log.1", "c/log"] {
            assert!(!is_log(path.as_bytes(), &[]), "{path}");
        }
    }

    #[test]
    fn patterns_of_a_job_match_anywhere_in_the_path() {
        let patterns = ["wandb", "rank-?.txt", "runs/**/*.out"].map(String::from);
        for path in ["c/wandb/run/a.bin", "c/x/rank-3.txt", "c/runs/a.out", "c/runs/1/2/a.out"] {
            assert!(is_log(path.as_bytes(), &patterns), "{path}");
        }
        for path in ["c/wandb.pt", "c/rank-12.txt", "c/a.out", "c/runs/model.pt"] {
            assert!(!is_log(path.as_bytes(), &patterns), "{path}");
        }
    }

    #[test]
    fn patterns_that_would_not_work_as_written_are_refused() {
        for pattern in ["", "*", "**/*", "rank[0-9].txt", "*.{out,err}", "!model.pt", "$LOG"] {
            assert!(check(&[pattern.into()]).is_err(), "{pattern}");
        }
        assert_eq!(check(&["logs/**".into(), "*.txt".into()]), Ok(()));
    }
}
