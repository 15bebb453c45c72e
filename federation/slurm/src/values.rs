//! The notations that `sbatch` and `srun` share for the values of options. An error is a reason for
//! the script's author.

use std::ops::RangeInclusive;
use std::str::FromStr;

use specs::unit::Millis;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GpuRequest {
    /// The type as the cluster spells it.
    pub model: Option<String>,
    pub count: u32,
}

/// `--export`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Export {
    pub copies_all: bool,
    /// A variable without a value is copied.
    pub variables: Vec<(String, Option<String>)>,
}

pub fn number(text: &str) -> Result<u32, String> {
    text.trim().parse().map_err(|_| format!("`{text}` is not a whole number"))
}

pub fn count(text: &str) -> Result<u32, String> {
    number(text)
        .ok()
        .filter(|count| *count > 0)
        .ok_or_else(|| format!("`{text}` is not a number above 0"))
}

/// `MIN[-MAX]`.
pub fn node_range(text: &str) -> Result<RangeInclusive<u32>, String> {
    let (least, most) = text.split_once('-').unwrap_or((text, text));
    let range = count(least)?..=count(most)?;
    if range.is_empty() {
        return Err(format!("the range `{text}` ends before it starts"));
    }
    Ok(range)
}

/// `COUNT`, `TYPE` or `TYPE:COUNT`.
pub fn gpus(text: &str) -> Result<GpuRequest, String> {
    if text.contains(',') {
        return Err("a job has GPUs of one type".into());
    }
    if let Some((model, count)) = text.rsplit_once([':', '=']) {
        let model = (!model.is_empty()).then(|| model.to_owned());
        return Ok(GpuRequest { model, count: number(count)? });
    }
    if text.starts_with(char::is_alphanumeric) && text.contains(char::is_alphabetic) {
        return Ok(GpuRequest { model: Some(text.to_owned()), count: 1 });
    }
    Ok(GpuRequest { model: None, count: number(text)? })
}

/// The GPUs in a list of generic resources. `none` is zero GPUs, and so is a list without them.
pub fn gres(text: &str) -> Result<GpuRequest, String> {
    let requests: Vec<&str> = text.split(',').filter_map(gpu_entry).collect();
    if requests.is_empty() {
        return Ok(GpuRequest::default());
    }
    gpus(&requests.join(","))
}

/// What follows `gpu:` in one generic resource; none for another resource.
pub(crate) fn gpu_entry(entry: &str) -> Option<&str> {
    let entry = entry.trim_start_matches("gres/").trim_start_matches("gres:");
    let (name, request) = entry.split_once([':', '=']).unwrap_or((entry, "1"));
    (name == "gpu").then_some(request)
}

/// A number with `K`, `M`, `G` or `T`, and MiB without one.
pub fn memory_mib(text: &str) -> Result<u32, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let amount = digits.parse::<u64>().ok();
    let mib = match text[digits.len()..].to_ascii_uppercase().as_str() {
        "K" | "KB" | "KIB" => amount.map(|kib| kib.div_ceil(1 << 10)),
        "" | "M" | "MB" | "MIB" => amount,
        "G" | "GB" | "GIB" => amount.map(|gib| gib.saturating_mul(1 << 10)),
        "T" | "TB" | "TIB" => amount.map(|tib| tib.saturating_mul(1 << 20)),
        _ => None,
    };
    let mib = mib.ok_or_else(|| format!("`{text}` is not a size, such as `500M` or `64G`"))?;
    u32::try_from(mib).map_err(|_| format!("`{text}` is too large"))
}

/// None for no limit.
pub fn time_limit(text: &str) -> Result<Option<Millis>, String> {
    if ["infinite", "unlimited", "-1"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Ok(None);
    }
    let seconds = seconds_of(text)
        .ok_or_else(|| format!("`{text}` is not a time, such as `30`, `2:00:00` or `1-12`"))?;
    Ok((seconds > 0).then_some(Millis(seconds * 1_000)))
}

fn seconds_of(text: &str) -> Option<u64> {
    let (days, clock) = text.split_once('-').map_or((None, text), |(days, it)| (Some(days), it));
    let clock = if days.is_some() && clock.is_empty() { "0" } else { clock };
    let parts: Vec<u64> =
        clock.split(':').map(|it| number(it).ok().map(u64::from)).collect::<Option<_>>()?;
    let days = days.map(number).transpose().ok()?;
    let seconds = match (days, parts.as_slice()) {
        (None, [minutes]) => minutes * 60,
        (None, [minutes, seconds]) => minutes * 60 + seconds,
        (Some(_), [hours]) => hours * 3_600,
        (Some(_), [hours, minutes]) => hours * 3_600 + minutes * 60,
        (_, [hours, minutes, seconds]) => hours * 3_600 + minutes * 60 + seconds,
        _ => return None,
    };
    Some(days.map_or(0, u64::from) * 86_400 + seconds)
}

/// Slurm reads only the first letter of `--open-mode`.
pub fn appends(text: &str) -> Result<bool, String> {
    match text.chars().next() {
        Some('a' | 'A') => Ok(true),
        Some('t' | 'T') => Ok(false),
        _ => Err(format!("`{text}` is not `append` or `truncate`")),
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
        for entry in split_outside_quotes(text).filter(|entry| !entry.is_empty()) {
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

fn split_outside_quotes(text: &str) -> impl Iterator<Item = &str> {
    let mut quote = None;
    text.split(move |c| {
        if quote == Some(c) {
            quote = None;
        } else if quote.is_none() && matches!(c, '"' | '\'') {
            quote = Some(c);
        }
        c == ',' && quote.is_none()
    })
}
