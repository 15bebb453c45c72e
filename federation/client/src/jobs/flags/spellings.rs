//! Values of flags as users of Slurm write them. Only spellings with one meaning are accepted.

use std::convert::Infallible;

use federation_slurm::values;
use specs::gpu::{UNKNOWN_CLASS, class_of_product};
use specs::jobfile::written_span;

/// `2`, `b200:2`, `gpu:b200:2` or `0.5`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GpuFlag {
    pub model: Option<String>,
    pub amount: GpuAmount,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GpuAmount {
    Whole(u64),
    /// Thousandths of one GPU.
    Milli(u64),
}

impl GpuFlag {
    pub(super) fn whole(&self) -> Option<u64> {
        match self.amount {
            GpuAmount::Whole(gpus) => Some(gpus),
            GpuAmount::Milli(_) => None,
        }
    }
}

pub(super) fn parse_gpus(text: &str) -> Result<GpuFlag, &'static str> {
    let request = if text == "gpu" { "1" } else { text.strip_prefix("gpu:").unwrap_or(text) };
    let (model, number) = request.split_once(':').map_or((None, request), |it| (Some(it.0), it.1));
    let amount = number.parse().ok().map(GpuAmount::Whole).or_else(|| share(number));
    let amount = amount.ok_or("write it as `2`, `b200:2`, or `0.5` for a share of one GPU")?;
    Ok(GpuFlag { model: model.map(str::to_owned), amount })
}

fn share(text: &str) -> Option<GpuAmount> {
    let digits = text.strip_prefix("0.").filter(|digits| digits.len() <= 3)?;
    let is_number = digits.bytes().all(|digit| digit.is_ascii_digit());
    let milli: u64 = format!("{digits:0<3}").parse().ok().filter(|_| is_number)?;
    (milli > 0).then_some(GpuAmount::Milli(milli))
}

/// Reads `64G` as `64Gi`, as Slurm does. The rules of job files check any other text.
pub fn parse_memory(text: &str) -> Result<String, Infallible> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = text[digits.len()..].to_ascii_uppercase();
    let unit = unit.strip_suffix('B').unwrap_or(&unit);
    let is_slurm = ["M", "G", "T"].contains(&unit) && digits.parse::<u64>().is_ok();
    Ok(if is_slurm { format!("{digits}{unit}i") } else { text.to_owned() })
}

/// Reads `02:00:00` and `1-12` as Slurm does. `30` and `10:00` stay errors, because many take them
/// for seconds and hours.
pub fn parse_time(text: &str) -> Result<String, Infallible> {
    let is_clear = text.contains('-') || text.matches(':').count() == 2;
    let limit = values::time_limit(text).ok().flatten().filter(|_| is_clear);
    Ok(limit.map_or_else(|| text.to_owned(), written_span))
}

pub(super) fn parse_class(text: &str) -> Result<String, String> {
    if class_of_product(text) != UNKNOWN_CLASS {
        return Err(format!("this is the kind of workload; for a GPU model, use `--model {text}`"));
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpus_may_name_a_model_or_a_share() {
        let typed = GpuFlag { model: Some("b200".into()), amount: GpuAmount::Whole(2) };
        assert_eq!(
            [parse_gpus("b200:2"), parse_gpus("gpu:b200:2")],
            [Ok(typed.clone()), Ok(typed)]
        );
        assert_eq!(parse_gpus("gpu:1"), Ok(GpuFlag { model: None, amount: GpuAmount::Whole(1) }));
        assert_eq!(parse_gpus("0.25").unwrap().amount, GpuAmount::Milli(250));
        for wrong in ["", "b200", "1.5", "0.", "0.0", "0.0005", "0.+5", "a:1,b:1", "-1"] {
            assert!(parse_gpus(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_unambiguous_sizes_and_times_are_translated() {
        for (text, read) in [("64G", "64Gi"), ("500mb", "500Mi"), ("64Gi", "64Gi"), ("64", "64")] {
            assert_eq!(parse_memory(text).unwrap(), read);
        }
        for (text, read) in [("02:30:00", "2h30m"), ("1-0", "1d"), ("10:00", "10:00"), ("-1", "-1")]
        {
            assert_eq!(parse_time(text).unwrap(), read);
        }
    }
}
