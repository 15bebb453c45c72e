//! The flags for failures of nodes, and the table of goodput.

use clap::Args;
use federation_client::documents::{Item, Listed};
use federation_replay::simulate::{
    CheckpointCycle, FAILURE_RATE_MAX, FAILURE_SPAN_MAX, GoodputShares, NodeFailures, Report,
};
use federation_terminal::error::Outcome;
use federation_terminal::options::{Format, parse_span};
use federation_terminal::output::{Output, line};
use serde_json::{Value, json};
use specs::unit::{Millis, Timestamp};

use super::KIND;
use super::tables::percent;

#[derive(Debug, Args)]
#[group(conflicts_with_all = ["scenario", "schema"], requires = "failure_rate")]
pub(crate) struct FailureArgs {
    /// Let nodes fail this often per 1,000 node-days, such as 6.5, and report the goodput
    #[arg(long, value_parser = parse_rate, value_name = "RATE")]
    failure_rate: Option<f64>,
    /// How long a failed node is out of service
    #[arg(long, default_value = "1d", value_parser = parse_delay, value_name = "SPAN")]
    repair_time: Millis,
    /// Fence a node this long after its failure [default: its jobs wait for its lease]
    #[arg(long, value_parser = parse_delay, value_name = "SPAN")]
    fence_after: Option<Millis>,
    /// How long each attempt takes before it does any work [default: 7s to 60s for a restart]
    #[arg(long, value_parser = parse_delay, value_name = "SPAN")]
    pub(super) start_up: Option<Millis>,
    /// The work between two checkpoints [default: a failure loses all work of its attempt]
    #[arg(long, value_parser = parse_interval, value_name = "SPAN")]
    checkpoint_every: Option<Millis>,
    /// How long each checkpoint interrupts the work [default: 0s]
    #[arg(long, requires = "checkpoint_every", value_parser = parse_delay, value_name = "SPAN")]
    checkpoint_save: Option<Millis>,
}

impl FailureArgs {
    pub(super) fn failures(&self) -> Option<NodeFailures> {
        let rate = self.failure_rate?;
        Some(NodeFailures { rate, repair: self.repair_time, fence: self.fence_after })
    }

    pub(super) fn checkpoints(&self) -> Option<CheckpointCycle> {
        let save = self.checkpoint_save.unwrap_or_default();
        Some(CheckpointCycle { every: self.checkpoint_every?, save })
    }
}

fn parse_rate(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate| (0.0..=FAILURE_RATE_MAX).contains(rate));
    rate.ok_or_else(|| format!("`{text}` is not a number between 0 and {FAILURE_RATE_MAX}"))
}

fn parse_delay(text: &str) -> Result<Millis, String> {
    let span = parse_span(text)?;
    if span > FAILURE_SPAN_MAX {
        return Err("that is longer than a year".into());
    }
    Ok(span)
}

fn parse_interval(text: &str) -> Result<Millis, String> {
    let span = parse_delay(text)?;
    if span == Millis::ZERO {
        return Err("the interval must not be zero".into());
    }
    Ok(span)
}

/// The jobs of one home and one size.
pub(super) struct GoodputLine {
    home: String,
    gang: String,
    shares: GoodputShares,
    gpu_hours_done: f64,
}

/// No lines for a simulation without interruptions. `case` names it among several.
pub(super) fn goodput_lines(case: Option<&str>, report: &Report) -> Vec<GoodputLine> {
    let mut lines = Vec::new();
    for site in report.sites.iter().filter(|_| report.has_interruptions) {
        let home = case.map_or(site.site.clone(), |case| format!("{} ({case})", site.site));
        for gang in &site.wait_by_gang {
            let Some(shares) = gang.goodput else { continue };
            lines.push(GoodputLine {
                home: home.clone(),
                gang: gang.of.clone(),
                shares,
                gpu_hours_done: gang.gpu_hours_done,
            });
        }
    }
    lines
}

pub(super) fn print_goodput(
    output: Output,
    lines: impl IntoIterator<Item = GoodputLine>,
) -> Outcome<()> {
    let lines = Vec::from_iter(lines);
    if lines.is_empty() || output.format() != Format::Table {
        return Ok(());
    }
    line("", "\n")?;
    output.list(&lines, None)
}

impl Listed for GoodputLine {
    const KIND: &'static str = KIND;
    const HEADERS: &'static [&'static str] = &[
        "HOME",
        "GANG",
        "FAILURES",
        "GOODPUT",
        "SAVING",
        "START-UP",
        "UNSAVED",
        "RECOVERY",
        "PREEMPTED",
        "SHRUNK",
        "GPU-H DONE",
    ];

    fn row(&self, _: Timestamp) -> Vec<Item> {
        let GoodputShares {
            failures,
            kept,
            saving,
            start_up,
            unsaved,
            recovery,
            preempted,
            shrunk,
        } = self.shares;
        let mut row = vec![Item::of(&self.home), Item::of(&self.gang), Item::of(failures)];
        row.extend(
            [kept, saving, start_up, unsaved, recovery, preempted, shrunk]
                .map(percent)
                .map(Item::of),
        );
        row.push(Item::of(format!("{:.0}", self.gpu_hours_done)));
        row
    }

    fn name(&self) -> String {
        self.home.clone()
    }

    fn json(&self) -> Value {
        json!({ "site": self.home })
    }
}
