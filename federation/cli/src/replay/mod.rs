//! `federation replay`: published scheduling protocols on trace files.

mod args;

use std::io::{self, IsTerminal};
use std::path::Path;

use federation_client::documents::{Item, Listed};
use federation_replay::fgd::cluster::{Cluster, ClusterError};
use federation_replay::read::{Progress, ReadError};
use federation_replay::trace::{JobRow, Needs, read_jobs, read_nodes};
use federation_replay::{fgd, queue, spill};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::note;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::text::error_chain;
use specs::unit::Timestamp;

use args::{FgdArgs, QueueArgs, SpillArgs};

pub(crate) use args::ReplayCommand;

const SECONDS: f64 = 1_000.0;

pub(crate) fn run(app: &App, command: ReplayCommand) -> Outcome<()> {
    match command {
        ReplayCommand::Fgd(args) => placement(app, &args),
        ReplayCommand::Queue(args) => queueing(app, &args),
        ReplayCommand::Spill(args) => spilling(app, &args),
    }
}

fn placement(app: &App, args: &FgdArgs) -> Outcome<()> {
    let mut bar = Bar::new();
    let nodes = read_nodes(&args.nodes, &mut bar).map_err(read_failure)?;
    let pods = read_jobs(&args.pods, Needs::Shapes, &mut bar).map_err(read_failure)?;
    let cluster = Cluster::of(&nodes, &pods).map_err(|error| {
        let path = if error == ClusterError::NoGpus { &args.nodes } else { &args.pods };
        unusable_file(path, error.line(), &error.to_string())
    })?;
    if cluster.is_list_wrong {
        note(&format!(
            "{}: `in_gpu_node_list` names nodes without GPUs; all {} nodes with GPUs are used",
            args.nodes.display(),
            cluster.nodes.len()
        ));
    }
    let policies = args.policies();
    let report = fgd::replay(&cluster, &policies, &args.seeds.0, &mut bar);
    bar.end();
    let rows = policies.iter().filter_map(|policy| {
        let mean = report.mean.get(policy.name())?;
        let cells = ["90", "95", "100", "130"].map(|percent| mean.get(percent).copied());
        let cells = cells.map(|value| value.unwrap_or(f64::NAN));
        let deviation = report.deviation.get(policy.name()).copied().unwrap_or_default();
        let cells = cells.into_iter().chain([deviation]).map(|value| decimal(value, 2)).collect();
        Some(PolicyRow { name: policy.name(), cells })
    });
    print::<Placement>(app, args.format, "FgdReplay", &report, rows.collect())
}

fn queueing(app: &App, args: &QueueArgs) -> Outcome<()> {
    let mut bar = Bar::new();
    let jobs = read_jobs(&args.jobs, Needs::Times, &mut bar).map_err(read_failure)?;
    let question = queue::QueueQuestion {
        cluster: args.cluster.as_deref(),
        nodes: args.nodes,
        gpus_per_node: args.gpus_per_node,
        from: args.from,
        to: args.to,
    };
    let report = queue::replay(&jobs, &question, &args.policies(), &mut bar);
    bar.end();
    let report =
        report.map_err(|error| unusable_file(&args.jobs, error.line(), &error.to_string()))?;
    let rows = report.results.iter().map(|result| PolicyRow {
        name: result.policy,
        cells: vec![
            result.jobs.to_string(),
            decimal(result.mean_jct_s, 0),
            decimal(result.mean_queue_s, 0),
            result.p95_queue_s.to_string(),
            result.longest_wait_s.to_string(),
            result.evictions.to_string(),
            yes_or_no(result.knows_durations),
        ],
    });
    let rows = rows.collect();
    print::<Queueing>(app, args.format, "QueueReplay", &report, rows)
}

fn spilling(app: &App, args: &SpillArgs) -> Outcome<()> {
    let mut bar = Bar::new();
    let jobs: Vec<JobRow> = read_jobs(&args.jobs, Needs::Times, &mut bar).map_err(read_failure)?;
    let question = spill::SpillQuestion {
        recipe: args.scenario.into(),
        load: args.load,
        home_gpus: args.home,
        remote_gpus: args.remote,
        gpus_per_node: args.gpus_per_node,
        remote_load: args.remote_load,
        wait_budget: args.wait_budget.map(|budget| budget.0 as f64 / SECONDS),
        transfer: args.transfer.0 / 1_000,
        patience_max: args.patience_max.0 / 1_000,
        seed: args.seed,
    };
    let report = spill::replay(&jobs, &question, &args.policies(), &mut bar);
    bar.end();
    let report =
        report.map_err(|error| unusable_file(&args.jobs, error.line(), &error.to_string()))?;
    let rows = report.results.iter().map(|result| PolicyRow {
        name: result.policy,
        cells: vec![
            decimal(result.mean_wait_s, 0),
            decimal(result.remote_gpu_hours, 0),
            decimal(result.home_utilisation, 4),
            decimal(result.mean_jct_s, 0),
            result.longest_first_wait_s.to_string(),
            result.longest_wait_s.to_string(),
            result.spilled_jobs.to_string(),
            decimal(result.wrong_way_percent, 2),
            yes_or_no(result.knows_durations),
        ],
    });
    let rows = rows.collect();
    print::<Spilling>(app, args.format, "SpillReplay", &report, rows)
}

fn yes_or_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

fn decimal(value: f64, decimals: usize) -> String {
    if value.is_finite() { format!("{value:.decimals$}") } else { "-".to_owned() }
}

/// A missing file is `NotFound`; invalid content is a usage error.
pub(crate) fn read_failure(error: ReadError) -> Failure {
    let code = if error.is_missing() { FaultCode::NotFound } else { FaultCode::InvalidArgument };
    Failure::new(code, error_chain(&error))
}

/// A usage error for a well-formed file that the protocol cannot use.
fn unusable_file(path: &Path, line: Option<u64>, reason: &str) -> Failure {
    let line = line.map(|line| format!(":{line}")).unwrap_or_default();
    Failure::usage(format!("{}{line}: {reason}", path.display()))
}

/// The result of one policy, as a row of a table.
struct PolicyRow {
    name: &'static str,
    cells: Vec<String>,
}

/// The columns of one protocol.
trait Columns {
    const HEADERS: &'static [&'static str];
}

struct Placement;

struct Queueing;

struct Spilling;

impl Columns for Placement {
    const HEADERS: &'static [&'static str] =
        &["POLICY", "AT 90 %", "AT 95 %", "AT 100 %", "AT 130 %", "DEVIATION"];
}

impl Columns for Queueing {
    const HEADERS: &'static [&'static str] = &[
        "POLICY",
        "JOBS",
        "MEAN JCT",
        "MEAN QUEUE",
        "P95 QUEUE",
        "LONGEST WAIT",
        "EVICTIONS",
        "KNOWS DURATIONS",
    ];
}

impl Columns for Spilling {
    const HEADERS: &'static [&'static str] = &[
        "POLICY",
        "MEAN WAIT",
        "REMOTE GPU-H",
        "HOME USE",
        "MEAN JCT",
        "LONGEST FIRST WAIT",
        "LONGEST WAIT",
        "SPILLED",
        "WRONG WAY %",
        "KNOWS DURATIONS",
    ];
}

struct Line<C>(PolicyRow, std::marker::PhantomData<C>);

impl<C: Columns> Listed for Line<C> {
    const KIND: &'static str = "Replay";
    const HEADERS: &'static [&'static str] = C::HEADERS;

    fn row(&self, _: Timestamp) -> Vec<Item> {
        let cells = self.0.cells.iter().map(Item::of);
        std::iter::once(Item::of(self.0.name)).chain(cells).collect()
    }

    fn name(&self) -> String {
        self.0.name.to_owned()
    }

    fn json(&self) -> Value {
        json!({ "policy": self.0.name })
    }
}

fn print<C: Columns>(
    app: &App,
    format: FormatArgs,
    kind: &str,
    report: &impl Serialize,
    rows: Vec<PolicyRow>,
) -> Outcome<()> {
    let output = app.output(format);
    if format.format == Format::Json {
        return output.document(kind, document(report)?);
    }
    let lines: Vec<Line<C>> =
        rows.into_iter().map(|row| Line(row, std::marker::PhantomData)).collect();
    output.list(&lines, None)
}

pub(crate) fn document(report: &impl Serialize) -> Outcome<Value> {
    serde_json::to_value(report).map_err(|error| {
        Failure::new(FaultCode::Internal, format!("cannot write the report: {error}"))
    })
}

/// A progress bar, which is shown only on a terminal.
pub(crate) struct Bar(Option<ProgressBar>);

impl Bar {
    pub(crate) fn new() -> Self {
        if !io::stderr().is_terminal() {
            return Self(None);
        }
        let bar = ProgressBar::new(1);
        if let Ok(style) = ProgressStyle::with_template("{msg:>16} {wide_bar} {percent:>3} %") {
            bar.set_style(style);
        }
        Self(Some(bar))
    }

    pub(crate) fn end(&self) {
        if let Some(bar) = &self.0 {
            bar.finish_and_clear();
        }
    }
}

impl Progress for Bar {
    fn read(&mut self, bytes: u64, of: u64) {
        self.step("reading", bytes, of);
    }

    fn warn(&mut self, message: &str) {
        match &self.0 {
            Some(bar) => bar.suspend(|| note(message)),
            None => note(message),
        }
    }

    fn step(&mut self, what: &str, done: u64, of: u64) {
        if let Some(bar) = &self.0 {
            bar.set_message(what.to_owned());
            bar.set_length(of.max(1));
            bar.set_position(done);
        }
    }
}
