//! The notations of the options that only `sbatch` honours. An error is a reason for the script's
//! author.

use std::str::FromStr;

use specs::job::SIGNALS;
use specs::job::batch_script::parse_indexes;
use specs::job::script_number::ScriptNumber;
use specs::shell::quoted;
use specs::unit::Millis;

use crate::values::number;

/// The default of `sbatch --signal`.
const SIGNAL_BEFORE_SECONDS: u32 = 60;
/// The letters that follow `%` in Slurm's file names, each with a shell's word for its value.
const PLACEHOLDERS: [(char, &str); 12] = [
    ('%', "%"),
    ('A', "${SLURM_ARRAY_JOB_ID:-$SLURM_JOB_ID}"),
    ('J', "$SLURM_JOB_ID"),
    ('N', "$SLURMD_NODENAME"),
    ('a', "${SLURM_ARRAY_TASK_ID:-4294967294}"),
    ('b', "$((${SLURM_ARRAY_TASK_ID:-4294967294} % 10))"),
    ('j', "$SLURM_JOB_ID"),
    ('n', "0"),
    ('s', "batch"),
    ('t', "0"),
    ('u', "$USER"),
    ('x', "$SLURM_JOB_NAME"),
];

/// `--array`.
#[derive(Debug)]
pub(super) struct ArrayIndexes {
    /// Without the limit after `%`.
    pub text: String,
    pub count: u64,
    pub running_max: Option<u64>,
}

/// `--signal`.
#[derive(Debug)]
pub(super) struct SignalRequest {
    pub name: &'static str,
    pub before: Millis,
    pub is_for_script: bool,
}

/// `--dependency`.
#[derive(Debug, Default)]
pub(super) struct DependencyList {
    /// The entries of `spec.after`.
    pub after: Vec<String>,
    pub is_singleton: bool,
}

/// The placeholder at the start of the text that follows a `%`.
struct FilePlaceholder<'a> {
    width: &'a str,
    letter: char,
    value: &'static str,
    rest: &'a str,
}

impl<'a> FilePlaceholder<'a> {
    fn read(text: &'a str) -> Option<Self> {
        let (width, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
        let (letter, value) = PLACEHOLDERS.into_iter().find(|(it, _)| rest.starts_with(*it))?;
        Some(Self { width, letter, value, rest: &rest[1..] })
    }
}

/// Escapes each `%` that Slurm would leave in a file name. A backslash disables all placeholders.
pub(super) fn file_pattern(mut text: &str) -> String {
    if text.eq_ignore_ascii_case("none") {
        return "/dev/null".into();
    }
    if text.contains('\\') {
        return text.replace('\\', "").replace('%', "%%");
    }
    let mut pattern = String::new();
    while let Some((before, after)) = text.split_once('%') {
        let percent = FilePlaceholder { width: "", letter: '%', value: "%", rest: after };
        let found = FilePlaceholder::read(after).unwrap_or(percent);
        pattern += &format!("{before}%{}{}", found.width, found.letter);
        text = found.rest;
    }
    pattern + text
}

/// A word that the job's shell expands to the path for a result of [`file_pattern`].
pub(super) fn shell_path(mut pattern: &str) -> String {
    let mut word = String::new();
    while let Some((before, after)) = pattern.split_once('%')
        && let Some(FilePlaceholder { width, letter, value, rest }) = FilePlaceholder::read(after)
    {
        word += &quoted(before);
        word += &match width.parse::<u8>().ok().filter(|_| "AJabjnt".contains(letter)) {
            Some(width) => format!("\"$(printf %0{}d {value})\"", width.min(10)),
            None => format!("\"{value}\""),
        };
        pattern = rest;
    }
    word + &quoted(pattern)
}

impl FromStr for DependencyList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains('?') {
            return Err("`?` is not supported; a job waits for all of its dependencies".into());
        }
        let mut list = Self::default();
        let mut condition = "any";
        for entry in text.to_ascii_lowercase().split(',').filter(|it| !["", "0"].contains(it)) {
            if entry == "singleton" {
                list.is_singleton = true;
                continue;
            }
            // A number alone has the type of the entry before it.
            let mut jobs = entry;
            if let Some((kind, numbers)) = entry.split_once(':') {
                condition = dependency_condition(kind)?;
                jobs = numbers;
            }
            for job in jobs.split(':').map(|job| job.trim_end_matches("_*")) {
                if ScriptNumber::parse(job).is_none() {
                    return Err(format!(
                        "`{job}` is not the number of a Spillway job; `job show` prints that, and \
                         `job run --after` also takes names"
                    ));
                }
                list.after.push(format!("{job}:{condition}"));
            }
        }
        Ok(list)
    }
}

pub(super) fn dependency_condition(kind: &str) -> Result<&'static str, String> {
    match kind {
        "afterok" => Ok("ok"),
        "afternotok" => Ok("failed"),
        "afterany" => Ok("any"),
        "aftercorr" => {
            Err("`aftercorr` is not supported; `afterok` waits for the whole array".into())
        }
        _ => Err(format!("`{kind}` is not supported; use `afterok`, `afternotok` or `afterany`")),
    }
}

impl FromStr for ArrayIndexes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("an array has at least one element".into());
        }
        let (indexes, limit) = text.split_once('%').unwrap_or((text, ""));
        let limit = if limit.is_empty() { 0 } else { number(limit)? };
        let indexes = indexes.trim_end_matches(',');
        let indexes =
            indexes.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(indexes);
        let count = parse_indexes(indexes)?.len() as u64;
        let running_max = Some(count.min(limit.into())).filter(|limit| *limit > 0);
        Ok(Self { text: indexes.to_owned(), count, running_max })
    }
}

impl FromStr for SignalRequest {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (targets, rest) = text.split_once(':').unwrap_or(("", text));
        if !targets.chars().all(|c| matches!(c, 'B' | 'R' | 'b' | 'r')) {
            return Err(format!("`{text}` is not `[B:]SIGNAL[@SECONDS]`"));
        }
        let (signal, seconds) =
            rest.split_once('@').map_or((rest, None), |(it, at)| (it, Some(at)));
        let wanted = signal.to_ascii_uppercase();
        let wanted = wanted.trim_start_matches("SIG");
        let known =
            SIGNALS.iter().find(|(name, number)| *name == wanted || wanted.parse() == Ok(*number));
        let Some((name, _)) = known else {
            return Err(format!("`{signal}` is not one of {}", SIGNALS.map(|it| it.0).join(", ")));
        };
        let seconds = seconds.map_or(Ok(SIGNAL_BEFORE_SECONDS), number)?.max(1);
        Ok(Self {
            name,
            before: Millis(u64::from(seconds) * 1_000),
            is_for_script: targets.contains(['B', 'b']),
        })
    }
}
