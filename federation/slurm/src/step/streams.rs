//! The values of `--output`, `--error` and `--input`.

use std::collections::BTreeMap;

/// Slurm's limit for the width of a placeholder.
const WIDTH_MAX: usize = 10;
/// Slurm writes this for `%a` outside an array.
const NO_ARRAY_INDEX: &str = "4294967294";

/// What a standard stream of a step's tasks is connected to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamTarget<'a> {
    /// All tasks use the stream of `srun`.
    All,
    Nothing,
    /// Only the task of this rank uses the stream of `srun`.
    Task(u32),
    /// The pattern names one file on the node of `srun`.
    SharedFile(&'a str),
    /// The pattern names files on the nodes of the tasks.
    NodeFile(&'a str),
}

impl<'a> StreamTarget<'a> {
    #[must_use]
    pub fn of(value: Option<&'a str>, tasks: usize) -> Self {
        let Some(text) = value.filter(|text| !text.eq_ignore_ascii_case("all") && *text != "-")
        else {
            return Self::All;
        };
        if text.eq_ignore_ascii_case("none") {
            return Self::Nothing;
        }
        if let Some(rank) = text.parse::<u32>().ok().filter(|rank| (*rank as usize) < tasks) {
            return Self::Task(rank);
        }
        let mut is_per_node = false;
        replace(text, |letter, _| {
            is_per_node |= "tnN".contains(letter);
            None
        });
        if is_per_node { Self::NodeFile(text) } else { Self::SharedFile(text) }
    }
}

/// The name of the file for the task that has these `SLURM_*` variables.
#[must_use]
pub fn file_name(pattern: &str, variables: &BTreeMap<String, String>) -> String {
    let job = variables.get("SLURM_JOB_ID");
    let index = variables.get("SLURM_ARRAY_TASK_ID").map_or(NO_ARRAY_INDEX, String::as_str);
    replace(pattern, |letter, width| {
        let number: &str = match letter {
            'A' => variables.get("SLURM_ARRAY_JOB_ID").or(job)?,
            'a' => index,
            'b' => index.get(index.len().saturating_sub(1)..)?,
            'j' => job?,
            'n' => variables.get("SLURM_NODEID")?,
            'r' => variables.get("SLURM_RESTART_COUNT").map_or("0", String::as_str),
            's' => variables.get("SLURM_STEP_ID")?,
            't' => variables.get("SLURM_PROCID")?,
            'J' => return Some(format!("{:0>width$}.{}", job?, variables.get("SLURM_STEP_ID")?)),
            'N' => return variables.get("SLURMD_NODENAME").cloned(),
            'u' => return variables.get("SLURM_JOB_USER").or(variables.get("USER")).cloned(),
            'x' => return variables.get("SLURM_JOB_NAME").cloned(),
            '%' => return Some("%".into()),
            _ => return None,
        };
        Some(format!("{number:0>width$}"))
    })
}

/// A placeholder without a value stays. A backslash turns all placeholders off.
fn replace(pattern: &str, mut value: impl FnMut(char, usize) -> Option<String>) -> String {
    if pattern.contains('\\') {
        return pattern.replace('\\', "");
    }
    let mut name = String::new();
    let mut rest = pattern;
    while let Some((before, after)) = rest.split_once('%') {
        name.push_str(before);
        let tail = after.trim_start_matches(|c: char| c.is_ascii_digit());
        let width = after[..after.len() - tail.len()].parse().unwrap_or(0).min(WIDTH_MAX);
        let mut letters = tail.chars();
        let text = letters.next().and_then(|letter| value(letter, width));
        rest = letters.as_str();
        name += &text.unwrap_or_else(|| format!("%{}", &after[..after.len() - rest.len()]));
    }
    name + rest
}
