//! The notations of `sbatch` for the values of options. An error is a reason for the script's author.

use std::str::FromStr;

use specs::job::SIGNALS;
use specs::job::batch_script::parse_indexes;
use specs::unit::Millis;

/// The default of `sbatch --signal`.
const SIGNAL_BEFORE_SECONDS: u64 = 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GpuUnit {
    Job,
    Node,
    Task,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GpuRequest {
    pub model: Option<String>,
    pub count: u64,
    pub per: GpuUnit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MemoryUnit {
    Node,
    Cpu,
    Gpu,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MemoryRequest {
    pub mib: u64,
    pub per: MemoryUnit,
}

/// `--array`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ArrayIndexes {
    /// Without the limit after `%`.
    pub text: String,
    pub count: usize,
    pub running_max: Option<u64>,
}

/// `--export`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Export {
    pub copies_all: bool,
    /// A variable without a value is copied.
    pub variables: Vec<(String, Option<String>)>,
}

/// `--signal`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SignalRequest {
    pub name: &'static str,
    pub before: Millis,
    pub is_for_script: bool,
}

/// Numbers have 32 bits, so that the product of two cannot overflow.
fn number(text: &str) -> Result<u64, String> {
    text.parse::<u32>().map(u64::from).map_err(|_| format!("`{text}` is not a whole number"))
}

pub(super) fn count(text: &str) -> Result<u64, String> {
    number(text)
        .ok()
        .filter(|count| *count > 0)
        .ok_or_else(|| format!("`{text}` is not a number above 0"))
}

/// The lower end of `MIN[-MAX]`.
pub(super) fn least_nodes(text: &str) -> Result<u64, String> {
    let (least, most) = text.split_once('-').unwrap_or((text, text));
    if count(most)? < count(least)? {
        return Err(format!("the range `{text}` ends before it starts"));
    }
    count(least)
}

/// `[TYPE:]COUNT`.
pub(super) fn gpus(text: &str, per: GpuUnit) -> Result<GpuRequest, String> {
    if text.contains(',') {
        return Err("a job has GPUs of one type".into());
    }
    let (model, count) =
        text.rsplit_once(':').map_or((None, text), |(it, count)| (Some(it), count));
    Ok(GpuRequest { model: model.map(str::to_owned), count: number(count)?, per })
}

/// `gpu[:TYPE][:COUNT]`, or `none`.
pub(super) fn gres(text: &str) -> Result<Option<GpuRequest>, String> {
    let request = match text.split_once(':').unwrap_or((text, "1")) {
        ("none", _) => return Ok(None),
        ("gpu", rest) if !rest.contains(',') => rest,
        _ => return Err(format!("`{text}` is not supported; only `gpu[:TYPE][:COUNT]` is")),
    };
    let is_type = !request.contains(':') && !request.bytes().all(|byte| byte.is_ascii_digit());
    let request = if is_type { format!("{request}:1") } else { request.to_owned() };
    gpus(&request, GpuUnit::Node).map(Some)
}

/// A number with `K`, `M`, `G` or `T`, and MiB without one.
pub(super) fn memory(text: &str, per: MemoryUnit) -> Result<MemoryRequest, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let amount = number(digits).ok();
    let mib = match text[digits.len()..].to_ascii_uppercase().as_str() {
        "K" | "KB" | "KIB" => amount.map(|kib| kib.div_ceil(1 << 10)),
        "" | "M" | "MB" | "MIB" => amount,
        "G" | "GB" | "GIB" => amount.map(|gib| gib << 10),
        "T" | "TB" | "TIB" => amount.map(|tib| tib << 20),
        _ => None,
    };
    let mib = mib.ok_or_else(|| format!("`{text}` is not a size, such as `500M` or `64G`"))?;
    Ok(MemoryRequest { mib, per })
}

/// None for no limit.
pub(super) fn time_limit(text: &str) -> Result<Option<Millis>, String> {
    if ["infinite", "unlimited", "-1"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Ok(None);
    }
    let seconds = seconds_of(text)
        .ok_or_else(|| format!("`{text}` is not a time, such as `30`, `2:00:00` or `1-12`"))?;
    Ok((seconds > 0).then_some(Millis(seconds * 1_000)))
}

fn seconds_of(text: &str) -> Option<u64> {
    let (days, clock) = text.split_once('-').map_or((None, text), |(days, it)| (Some(days), it));
    let parts: Vec<u64> = clock.split(':').map(number).collect::<Result<_, _>>().ok()?;
    let days = days.map(number).transpose().ok()?;
    let seconds = match (days, parts.as_slice()) {
        (None, [minutes]) => minutes * 60,
        (None, [minutes, seconds]) => minutes * 60 + seconds,
        (Some(_), [hours]) => hours * 3_600,
        (Some(_), [hours, minutes]) => hours * 3_600 + minutes * 60,
        (_, [hours, minutes, seconds]) => hours * 3_600 + minutes * 60 + seconds,
        _ => return None,
    };
    Some(days.unwrap_or(0) * 86_400 + seconds)
}

pub(super) fn appends(text: &str) -> Result<bool, String> {
    match text.to_ascii_lowercase().as_str() {
        "append" => Ok(true),
        "truncate" => Ok(false),
        _ => Err(format!("`{text}` is not `append` or `truncate`")),
    }
}

impl FromStr for ArrayIndexes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (indexes, limit) = text.split_once('%').unwrap_or((text, "0"));
        let indexes =
            indexes.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(indexes);
        let count = parse_indexes(indexes)?.len();
        let running_max = Some(number(limit)?.min(count as u64)).filter(|limit| *limit > 0);
        Ok(Self { text: indexes.to_owned(), count, running_max })
    }
}

impl Default for Export {
    fn default() -> Self {
        Self { copies_all: true, variables: Vec::new() }
    }
}

impl FromStr for Export {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut export = Self { copies_all: false, variables: Vec::new() };
        for entry in text.split(',') {
            let (name, value) =
                entry.split_once('=').map_or((entry, None), |(name, it)| (name, Some(it)));
            match name.to_ascii_uppercase().as_str() {
                "" => return Err("a variable has no name".into()),
                "ALL" if value.is_none() => export.copies_all = true,
                "NONE" | "NIL" if value.is_none() => {}
                _ => export.variables.push((name.to_owned(), value.map(str::to_owned))),
            }
        }
        Ok(export)
    }
}

impl FromStr for SignalRequest {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (targets, rest) = text.split_once(':').unwrap_or(("", text));
        if !targets.chars().all(|c| matches!(c, 'B' | 'R')) {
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
        Ok(Self { name, before: Millis(seconds * 1_000), is_for_script: targets.contains('B') })
    }
}
