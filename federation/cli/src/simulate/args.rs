//! The command line of `federation simulate`. Doc comments here are the help texts.

use std::path::PathBuf;

use clap::Args;
use federation_replay::simulate::sweep::{Goal, Sweep};
use federation_replay::simulate::{LOAD_MAX, SiteSetting, SiteSetup};
use federation_terminal::options::{FormatArgs, parse_span};
use specs::id::SiteId;
use specs::unit::Millis;

use super::failures::FailureArgs;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SimulateArgs {
    /// A file with sites, jobs and the policies to compare: YAML, TOML or JSON, as in
    /// `specs/examples/what-if.yaml`
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = [
            "jobs", "site", "cluster", "from", "to", "load_scale", "time_shift", "spill_after",
            "no_spill", "look", "prices", "watts_per_gpu", "seed",
        ]
    )]
    pub(crate) scenario: Option<PathBuf>,
    /// A CSV file, plain or gzipped, with the columns `gpus`, `submit_s` and `duration_s`; its jobs
    /// are submitted at SITE [default: the first site]
    #[arg(long, required_unless_present_any = ["scenario", "schema"], value_name = "[SITE=]FILE")]
    pub(crate) jobs: Vec<String>,
    /// A site to simulate; options after `:` are lend=N or N% (default all), keep=N (GPUs kept free
    /// for its own jobs), busy=N or N% (permanently occupied) and class=NAME (matched against the
    /// jobs' `gpu_type`)
    #[arg(long, required_unless_present_any = ["scenario", "schema"], value_name = "NAME=NODESxGPUS[:OPTION,…]")]
    pub(crate) site: Vec<SiteSetup>,
    /// Only jobs with this value in the column `tenant` or, if there are none, in the column `cluster`
    #[arg(long, value_name = "NAME")]
    pub(crate) cluster: Option<String>,
    /// Only jobs submitted at or after this second of the trace
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    pub(crate) from: u64,
    /// Only jobs submitted up to this second of the trace
    #[arg(long, default_value_t = u64::MAX, hide_default_value = true, value_name = "SECONDS")]
    pub(crate) to: u64,
    /// Multiply the load by this factor, by copying jobs; a copy is submitted up to half an hour
    /// earlier or later
    #[arg(long, value_parser = parse_load, value_name = "[SITE=]FACTOR")]
    pub(crate) load_scale: Vec<SiteSetting<f64>>,
    /// Delay every submission by this duration
    #[arg(long, value_parser = parse_shift, value_name = "[SITE=]SPAN")]
    pub(crate) time_shift: Vec<SiteSetting<Millis>>,
    /// How long a job waits at its home site before it may run at another
    #[arg(long, default_value = "0s", value_parser = parse_span, value_name = "SPAN")]
    pub(crate) spill_after: Millis,
    /// Run every job at its home site
    #[arg(long, conflicts_with = "spill_after")]
    pub(crate) no_spill: bool,
    /// The scheduling interval for waiting jobs and idle borrowed GPUs; at least 1s
    #[arg(long, default_value = "30s", value_parser = parse_span, value_name = "SPAN")]
    pub(crate) look: Millis,
    /// Electricity prices, as CSV: time_s (on the trace's clock), site, eur_per_kwh and optionally
    /// kg_co2_per_kwh
    #[arg(long, value_name = "FILE")]
    pub(crate) prices: Option<PathBuf>,
    /// Power draw of a busy GPU, including its share of the node and of cooling
    #[arg(
        long,
        default_value_t = 1_000,
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(0..=100_000)
    )]
    pub(crate) watts_per_gpu: u32,
    #[command(flatten)]
    pub(crate) failures: FailureArgs,
    /// The random seed for failures, and for copying jobs and shifting their submit times
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(crate) seed: u64,
    /// Repeat the simulation for several values of one parameter: a site's GPUs, lend(SITE),
    /// busy(SITE), load, load(SITE) or spill-after
    #[arg(long, value_name = "WHAT=A,B,C or WHAT=A..B")]
    pub(crate) sweep: Option<Sweep>,
    /// Find the value of --sweep that meets this condition, such as `p95_wait(berlin)<10m`; a range
    /// is bisected
    #[arg(long, requires = "sweep", value_name = "CONDITION")]
    pub(crate) until: Option<Goal>,
    /// Write a self-contained HTML report with plots to this file; overrides the scenario's report
    /// file
    #[arg(long, value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// Print the JSON Schema of scenario files, and exit
    #[arg(long, conflicts_with_all = OTHERS)]
    pub(crate) schema: bool,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

/// The arguments that conflict with `--schema`. `exclusive` would also refuse a configuration that
/// is named in the environment.
const OTHERS: [&str; 17] = [
    "scenario",
    "jobs",
    "site",
    "cluster",
    "from",
    "to",
    "load_scale",
    "time_shift",
    "spill_after",
    "no_spill",
    "look",
    "prices",
    "watts_per_gpu",
    "seed",
    "sweep",
    "until",
    "html",
];

const EXAMPLES: &str = "\
Examples:
  federation simulate --jobs jobs.csv --site berlin=32x8 --site gigafactory=400x8:lend=25%
  federation simulate --jobs jobs.csv --site berlin=32x8 --site gigafactory=64x8 \\
    --sweep gigafactory=0..512 --until 'p95_wait(berlin)<10m'
  federation simulate --scenario specs/examples/what-if.yaml --html report.html";

/// Splits `[SITE=]VALUE`.
fn split_site(text: &str) -> Result<(Option<SiteId>, &str), String> {
    match text.split_once('=') {
        Some((site, value)) => {
            let site = site.parse().map_err(|error| format!("{error}"))?;
            Ok((Some(site), value))
        }
        None => Ok((None, text)),
    }
}

fn parse_load(text: &str) -> Result<SiteSetting<f64>, String> {
    let (site, text) = split_site(text)?;
    let value: f64 = text.parse().map_err(|_| format!("`{text}` is not a number"))?;
    if (0.0..=LOAD_MAX).contains(&value) {
        Ok(SiteSetting { site, value })
    } else {
        Err(format!("{text} is not between 0 and {LOAD_MAX}"))
    }
}

fn parse_shift(text: &str) -> Result<SiteSetting<Millis>, String> {
    let (site, text) = split_site(text)?;
    Ok(SiteSetting { site, value: parse_span(text)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_and_a_shift_may_name_a_site() {
        assert_eq!(parse_load("1.5").unwrap(), SiteSetting { site: None, value: 1.5 });
        let berlin = Some("berlin".parse().unwrap());
        assert_eq!(
            parse_load("berlin=2").unwrap(),
            SiteSetting { site: berlin.clone(), value: 2.0 }
        );
        assert_eq!(
            parse_shift("berlin=6h").unwrap(),
            SiteSetting { site: berlin, value: Millis(21_600_000) }
        );
        for wrong in ["", "x", "-1", "NaN", "1000", "Berlin=1", "berlin="] {
            assert!(parse_load(wrong).is_err(), "{wrong:?}");
        }
    }
}
