//! The command line of `federation replay`. Doc comments here are the help texts.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use federation_replay::{fgd, queue, spill};
use federation_terminal::options::{FormatArgs, parse_span};
use specs::unit::Millis;

/// Most seeds of one command.
const SEEDS_MAX: u64 = 10_000;

#[derive(Debug, Subcommand)]
pub(crate) enum ReplayCommand {
    /// Compare placement policies: fill a cluster with pods, one at a time (Weng et al., USENIX ATC
    /// 2023)
    Fgd(FgdArgs),
    /// Compare queueing policies for multi-GPU jobs on one cluster (Hu et al., SC 2021)
    Queue(QueueArgs),
    /// Compare policies for sending jobs to a remote site (after Luo et al., USENIX ATC 2024)
    Spill(SpillArgs),
}

#[derive(Debug, Args)]
pub(crate) struct FgdArgs {
    /// The nodes, as CSV or gzipped CSV
    #[arg(long, value_name = "FILE")]
    pub(crate) nodes: PathBuf,
    /// The pods, as CSV or gzipped CSV
    #[arg(long, value_name = "FILE")]
    pub(crate) pods: PathBuf,
    /// The placement policy
    #[arg(long, value_enum, default_value = "all")]
    pub(crate) policy: FgdPolicy,
    /// The range of random seeds; each seed gives another order of arrival
    #[arg(long, default_value = "42..51", value_parser = parse_seeds, value_name = "A..B")]
    pub(crate) seeds: Seeds,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

#[derive(Debug, Args)]
pub(crate) struct QueueArgs {
    /// A CSV file, plain or gzipped, with the columns `gpus`, `submit_s` and `duration_s`
    #[arg(long, value_name = "FILE")]
    pub(crate) jobs: PathBuf,
    /// Only jobs with this value in the column `tenant` or, if there are none, in the column `cluster`
    #[arg(long, value_name = "NAME")]
    pub(crate) cluster: Option<String>,
    /// Number of nodes in the cluster
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) nodes: u32,
    #[arg(
        long,
        default_value_t = 8,
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=1_024),
        help = "GPUs of each node"
    )]
    pub(crate) gpus_per_node: u32,
    /// Only jobs submitted at or after this second of the trace
    #[arg(long, default_value_t = 0, value_name = "SECONDS")]
    pub(crate) from: u64,
    /// Only jobs submitted up to this second of the trace
    #[arg(long, default_value_t = u64::MAX, hide_default_value = true, value_name = "SECONDS")]
    pub(crate) to: u64,
    /// The queueing policy
    #[arg(long, value_enum, default_value = "all")]
    pub(crate) policy: QueuePolicy,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SpillArgs {
    /// A CSV file, plain or gzipped, with the columns `gpus`, `submit_s` and `duration_s`
    #[arg(long, value_name = "FILE")]
    pub(crate) jobs: PathBuf,
    /// Number of GPUs at the home site
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    pub(crate) home: u32,
    /// Number of GPUs at the remote site
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=10_000_000))]
    pub(crate) remote: u32,
    #[arg(
        long,
        default_value_t = 8,
        value_name = "N",
        value_parser = clap::value_parser!(u32).range(1..=1_024),
        help = "GPUs of each node"
    )]
    pub(crate) gpus_per_node: u32,
    /// How the workload is derived from the trace
    #[arg(long, value_enum, default_value = "file")]
    pub(crate) scenario: Scenario,
    /// Offered load, as a fraction of the home site's capacity; for `s1` and `s2`
    #[arg(long, default_value_t = 1.2, value_parser = parse_factor, value_name = "FACTOR")]
    pub(crate) load: f64,
    /// The fraction of the remote site that other users occupy
    #[arg(long, default_value_t = 0.0, value_parser = parse_part, value_name = "PART")]
    pub(crate) remote_load: f64,
    /// Tune each policy to this mean wait [default: the published settings]
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    pub(crate) wait_budget: Option<Millis>,
    /// Count a spill as unnecessary if the job could have started at home within this time
    #[arg(long, default_value = "60s", value_parser = parse_span, value_name = "SPAN")]
    pub(crate) transfer: Millis,
    /// The longest single wait at home that the policy `ours` imposes before a job spills
    #[arg(
        long = "max-home-wait",
        alias = "patience-max",
        default_value = "720h",
        value_parser = parse_span,
        value_name = "SPAN"
    )]
    pub(crate) patience_max: Millis,
    /// The random seed for copying jobs and shifting their submit times
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub(crate) seed: u64,
    /// The spilling policy
    #[arg(long, value_enum, default_value = "all")]
    pub(crate) policy: SpillPolicy,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum FgdPolicy {
    Ours,
    /// Spillway's placement, as a controller runs it
    Live,
    /// Spillway's placement without its fragmentation score
    LiveTight,
    Fgd,
    Bestfit,
    Dotprod,
    Packing,
    Clustering,
    Random,
    /// Spillway's policy and the published ones
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum QueuePolicy {
    /// Spillway's scheduler, with jobs that can resume from a checkpoint (`spec.resume`)
    Ours,
    /// Spillway's scheduler, with jobs that cannot resume from a checkpoint
    OursNopreempt,
    /// The same as `ours`
    LeastService,
    Fifo,
    /// Shortest job first; knows job durations in advance
    Sjf,
    /// Shortest remaining time first; knows job durations in advance, and preempts
    Srtf,
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum SpillPolicy {
    /// Spillway's scheduler, with jobs that can resume from a checkpoint (`spec.resume`)
    Ours,
    NoWait,
    ConstantWait,
    ResourceWait,
    /// Waits in proportion to a job's GPU time; knows job durations in advance
    ComputeWait,
    /// The same as `ours`
    CallBack,
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// The jobs of the trace, unchanged
    File,
    /// Jobs longer than 30 days appear once; the others are copied to reach the load
    S1,
    /// Jobs are copied and shifted by whole weeks to reach the load
    S2,
}

impl From<Scenario> for spill::Recipe {
    fn from(scenario: Scenario) -> Self {
        match scenario {
            Scenario::File => Self::File,
            Scenario::S1 => Self::S1,
            Scenario::S2 => Self::S2,
        }
    }
}

/// Seeds, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Seeds(pub(crate) Vec<u64>);

impl FgdArgs {
    pub(crate) fn policies(&self) -> Vec<fgd::PlacementPolicy> {
        match self.policy {
            FgdPolicy::Ours => vec![fgd::PlacementPolicy::Ours],
            FgdPolicy::Live => vec![fgd::PlacementPolicy::Live],
            FgdPolicy::LiveTight => vec![fgd::PlacementPolicy::LiveTight],
            FgdPolicy::Fgd => vec![fgd::PlacementPolicy::Fgd],
            FgdPolicy::Bestfit => vec![fgd::PlacementPolicy::BestFit],
            FgdPolicy::Dotprod => vec![fgd::PlacementPolicy::DotProduct],
            FgdPolicy::Packing => vec![fgd::PlacementPolicy::Packing],
            FgdPolicy::Clustering => vec![fgd::PlacementPolicy::Clustering],
            FgdPolicy::Random => vec![fgd::PlacementPolicy::Random],
            FgdPolicy::All => fgd::PlacementPolicy::COMPARED.to_vec(),
        }
    }
}

impl QueueArgs {
    pub(crate) fn policies(&self) -> Vec<queue::QueueingPolicy> {
        match self.policy {
            QueuePolicy::Ours => vec![queue::QueueingPolicy::Ours],
            QueuePolicy::OursNopreempt => vec![queue::QueueingPolicy::OursNoPreempt],
            QueuePolicy::LeastService => vec![queue::QueueingPolicy::LeastService],
            QueuePolicy::Fifo => vec![queue::QueueingPolicy::Fifo],
            QueuePolicy::Sjf => vec![queue::QueueingPolicy::Sjf],
            QueuePolicy::Srtf => vec![queue::QueueingPolicy::Srtf],
            QueuePolicy::All => queue::QueueingPolicy::ALL.to_vec(),
        }
    }
}

impl SpillArgs {
    pub(crate) fn policies(&self) -> Vec<spill::SpillingPolicy> {
        match self.policy {
            SpillPolicy::Ours => vec![spill::SpillingPolicy::Ours],
            SpillPolicy::NoWait => vec![spill::SpillingPolicy::NoWait],
            SpillPolicy::ConstantWait => vec![spill::SpillingPolicy::ConstantWait],
            SpillPolicy::ResourceWait => vec![spill::SpillingPolicy::ResourceWait],
            SpillPolicy::ComputeWait => vec![spill::SpillingPolicy::ComputeWait],
            SpillPolicy::CallBack => vec![spill::SpillingPolicy::CallBack],
            SpillPolicy::All => spill::SpillingPolicy::ALL.to_vec(),
        }
    }
}

/// Parses an inclusive range: `42..51` is ten seeds, as in the publication.
fn parse_seeds(text: &str) -> Result<Seeds, String> {
    let hint = "write it as `42..51` (inclusive) or `42`";
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    let first: u64 = first.parse().map_err(|_| hint)?;
    let last: u64 = last.trim_start_matches('=').parse().map_err(|_| hint)?;
    if last < first {
        return Err(format!("{last} is before {first}"));
    }
    if last - first >= SEEDS_MAX {
        return Err(format!("more than {SEEDS_MAX} seeds"));
    }
    Ok(Seeds((first..=last).collect()))
}

fn parse_factor(text: &str) -> Result<f64, String> {
    let factor = text.parse().ok().filter(|factor: &f64| factor.is_finite() && *factor > 0.0);
    factor.ok_or_else(|| format!("`{text}` is not a number above 0"))
}

fn parse_part(text: &str) -> Result<f64, String> {
    let part: f64 = text.parse().map_err(|_| format!("`{text}` is not a number"))?;
    if (0.0..=1.0).contains(&part) { Ok(part) } else { Err("it is not between 0 and 1".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_is_a_number_above_zero() {
        assert_eq!(parse_factor("1.2"), Ok(1.2));
        for wrong in ["", "NaN", "inf", "-1", "0", "much"] {
            assert!(parse_factor(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_range_of_seeds_is_inclusive() {
        assert_eq!(parse_seeds("42..51").unwrap().0.len(), 10);
        assert_eq!(parse_seeds("42..=43").unwrap(), parse_seeds("42..43").unwrap());
        assert_eq!(parse_seeds("7").unwrap(), Seeds(vec![7]));
        for wrong in ["", "..", "5..4", "a..b", "-1..2", "0..99999999999"] {
            assert!(parse_seeds(wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_part_is_between_zero_and_one() {
        assert_eq!(parse_part("0.95"), Ok(0.95));
        for wrong in ["-0.1", "1.1", "NaN", "x", ""] {
            assert!(parse_part(wrong).is_err(), "{wrong:?}");
        }
    }
}
