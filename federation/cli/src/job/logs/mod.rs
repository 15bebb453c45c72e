//! `federation job logs`: prints the output of tasks unchanged. Resumes at the last offset when a
//! controller or a link fails.
//!
//! ```text
//!   a task's stdout ──▶ LogReader ──▶ stdout      raw bytes; with `--task all`, prefixed lines
//!   its stderr      ──▶ LogReader ──▶ stderr
//! ```

mod follow;
mod reader;

use std::collections::BTreeSet;
use std::str::FromStr;

use clap::Args;
use specs::fault::FaultCode;
use specs::id::{Epoch, JobId};
use specs::unit::Millis;
use specs::wire::agent::{LogChunk, LogStream};
use specs::wire::client::{JobLogs, JobState, JobView};
use specs::wire::method::Method;

use crate::app::App;
use crate::client::Client;
use crate::error::{Failure, Outcome};
use crate::job::{show, view};
use crate::output::note;
use reader::{LogReader, ReadStatus, Sink};

pub(crate) use follow::follow_to_end;

/// Maximum number of bytes in one request.
const CHUNK_BYTES_MAX: u32 = 256 << 10;

/// One output stream of one task.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Source {
    pub(crate) job: JobId,
    pub(crate) node_rank: u32,
    pub(crate) task: u32,
    pub(crate) stream: LogStream,
}

/// The value of `--task`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tasks {
    One(u32),
    All,
}

impl FromStr for Tasks {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "all" {
            return Ok(Self::All);
        }
        text.parse().map(Self::One).map_err(|_| "give the number of a task, or `all`")
    }
}

/// Which outputs of a job are printed, and how.
#[derive(Debug, Clone, Copy)]
struct Selection {
    tasks: Tasks,
    /// Restricts `tasks` to this node.
    node: Option<u32>,
    /// Print only stderr, on stdout.
    only_errors: bool,
    tail: Option<u32>,
}

impl Selection {
    /// The output of the first task.
    const FIRST: Self = Self { tasks: Tasks::One(0), node: None, only_errors: false, tail: None };

    fn of(args: &LogsArgs) -> Self {
        let LogsArgs { task, rank, stderr, tail, .. } = *args;
        Self { tasks: task, node: rank, only_errors: stderr, tail }
    }

    /// The node and the local rank of each chosen task.
    fn positions(&self, job: &JobView) -> Outcome<Vec<(u32, u32)>> {
        let nodes = job.spec.nodes.max(1);
        let per_node = job.spec.tasks_per_node.max(1);
        let on_nodes = match self.node {
            Some(node) => node..=node,
            None => 0..=nodes - 1,
        };
        let positions: Vec<(u32, u32)> = match (self.tasks, self.node) {
            (Tasks::One(task), None) => vec![(task / per_node, task % per_node)],
            (Tasks::One(task), Some(node)) => vec![(node, task)],
            (Tasks::All, _) => {
                on_nodes.flat_map(|node| (0..per_node).map(move |task| (node, task))).collect()
            }
        };
        if positions.iter().all(|(node, task)| *node < nodes && *task < per_node) {
            return Ok(positions);
        }
        let message = format!("{} has no such task", job.spec.name());
        let hint = format!("it has {nodes} × {per_node} tasks, counted from 0");
        Err(Failure::new(FaultCode::NotFound, message).with_hint(hint))
    }

    fn readers(&self, job: &JobView) -> Outcome<Vec<LogReader>> {
        let streams: &[(LogStream, Sink)] = if self.only_errors {
            &[(LogStream::Stderr, Sink::Stdout)]
        } else {
            &[(LogStream::Stdout, Sink::Stdout), (LogStream::Stderr, Sink::Stderr)]
        };
        let mut readers = Vec::new();
        for (node_rank, task) in self.positions(job)? {
            let rank = node_rank.saturating_mul(job.spec.tasks_per_node).saturating_add(task);
            let prefix = (self.tasks == Tasks::All).then_some(rank);
            for &(stream, sink) in streams {
                let source = Source { job: job.id, node_rank, task, stream };
                readers.push(LogReader::new(source, sink, prefix, self.tail));
            }
        }
        Ok(readers)
    }
}

pub(crate) async fn run(app: &App, args: LogsArgs) -> Outcome<()> {
    let selection = Selection::of(&args);
    if args.follow {
        return follow::run(app, &args, selection).await;
    }
    let mut client = app.client()?;
    let jobs = show::select(&mut client, &args.job).await?;
    let view = one_of(jobs, args.index, &args.job)?;
    let epoch = args.epoch.map_or(view.epoch, Epoch);
    let readers = selection.readers(&view)?;
    if epoch == Epoch(0) {
        note(&format!("{} has not started: it is {}", view::name(&view), view.state));
        return Ok(());
    }
    print_all(&mut client, readers, epoch).await?;
    client.close().await;
    // A finished job has a reason only if something may be wrong with its output.
    if view.state == JobState::Finished && !view.reason.is_empty() {
        note(&format!("{}: {}", view::name(&view), view.reason));
    }
    Ok(())
}

/// Prints the existing output. An unavailable stream does not prevent printing the others.
async fn print_all(client: &mut Client, readers: Vec<LogReader>, epoch: Epoch) -> Outcome<()> {
    let mut missing: Option<Failure> = None;
    // Each request to an unresponsive node would use up the whole timeout.
    let mut silent = BTreeSet::new();
    for mut reader in readers {
        if silent.contains(&reader.node_rank()) {
            note(&format!("cannot read {reader} either"));
            continue;
        }
        loop {
            match reader.request_chunk(client, epoch, Millis::ZERO).await {
                Ok(chunk) => match reader.print(chunk)? {
                    ReadStatus::Data => {}
                    ReadStatus::Empty | ReadStatus::End => break,
                },
                Err(failure) => {
                    if failure.code().is_some_and(FaultCode::is_retryable) {
                        silent.insert(reader.node_rank());
                    }
                    if missing.is_some() {
                        note(&format!("cannot read {reader}: {}", failure.message()));
                    }
                    missing.get_or_insert(failure);
                    break;
                }
            }
        }
        reader.finish()?;
    }
    missing.map_or(Ok(()), Err)
}

/// Prints the last lines that a task wrote to stderr, each marked with the task.
async fn print_last_errors(client: &mut Client, job: &JobView, rank: u32, lines: u32) {
    let selection = Selection { tasks: Tasks::One(rank), ..Selection::FIRST };
    let Ok(positions) = selection.positions(job) else { return };
    for (node_rank, task) in positions {
        let source = Source { job: job.id, node_rank, task, stream: LogStream::Stderr };
        let reader = LogReader::new(source, Sink::Stderr, Some(rank), Some(lines));
        if let Err(failure) = print_all(client, vec![reader], job.epoch).await {
            note(&format!("cannot read stderr of task {rank}: {}", failure.message()));
        }
    }
}

fn one_of(jobs: Vec<JobView>, index: Option<u32>, text: &str) -> Outcome<JobView> {
    let count = jobs.len();
    let mut fitting: Vec<JobView> =
        jobs.into_iter().filter(|job| index.is_none_or(|index| job.array_index == index)).collect();
    match (fitting.pop(), fitting.is_empty()) {
        (Some(job), true) => Ok(job),
        (Some(_), false) => {
            let failure = Failure::usage(format!("`{text}` is an array of {count} jobs"));
            Err(failure.with_hint("choose one with --index N"))
        }
        (None, _) => {
            let message = format!("`{text}` has no element with that index");
            Err(Failure::new(FaultCode::NotFound, message))
        }
    }
}

/// Reads one chunk of a task's output.
pub(crate) async fn fetch(
    client: &mut Client,
    source: Source,
    epoch: Epoch,
    offset: u64,
    wait: Millis,
) -> Outcome<LogChunk> {
    request_chunk(client, &chunk_request(source, epoch, offset, wait)).await
}

fn chunk_request(source: Source, epoch: Epoch, offset: u64, wait: Millis) -> JobLogs {
    let Source { job, node_rank, task, stream } = source;
    JobLogs {
        job,
        epoch,
        node_rank,
        task,
        stream,
        offset,
        max_bytes: CHUNK_BYTES_MAX,
        wait,
        tail_lines: 0,
    }
}

async fn request_chunk(client: &mut Client, request: &JobLogs) -> Outcome<LogChunk> {
    request_chunk_with_slack(client, request, Millis::ZERO).await
}

/// Like [`request_chunk`], with extra time for a chunk that is queued behind others.
async fn request_chunk_with_slack(
    client: &mut Client,
    request: &JobLogs,
    slack: Millis,
) -> Outcome<LogChunk> {
    client.poll(Method::JobLogs, request, request.wait.plus(slack)).await
}

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// A job name, id or id prefix
    pub(crate) job: String,
    /// Stream the output until the job ends, across failovers and restarts
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// Print only the job's stderr, on stdout
    #[arg(long)]
    pub(crate) stderr: bool,
    /// Which node of a multi-node job, counted from 0; `--task` then counts the tasks of that node
    #[arg(long, value_name = "N")]
    pub(crate) rank: Option<u32>,
    /// Which task, by its RANK; `all` prints all tasks and marks each line with its task
    #[arg(long, default_value = "0", value_name = "N|all")]
    pub(crate) task: Tasks,
    /// Print only the last N lines of each output
    #[arg(long, value_name = "N")]
    pub(crate) tail: Option<u32>,
    /// Which element of an array
    #[arg(long, value_name = "N")]
    pub(crate) index: Option<u32>,
    /// Which attempt of a restarted job, as in the column EPOCH of `job show` [default: the last]
    #[arg(long, value_name = "N")]
    pub(crate) epoch: Option<u32>,
}
