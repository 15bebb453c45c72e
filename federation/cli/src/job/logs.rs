//! `federation job logs`: prints the output of tasks unchanged.

use clap::Args;
use federation_client::Client;
use federation_client::documents::job::listed_name;
use federation_client::jobs::logs::LogStreams;
use federation_client::jobs::logs::follow::Follower;
use federation_client::jobs::logs::{self, Selection, Tasks, one_of};
use federation_client::jobs::show::select;
use federation_client::jobs::wait::{CompletedJobs, find};
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::output::{Console, note};
use specs::id::{Epoch, JobId};
use specs::unit::Instant;
use specs::wire::agent::LogStream;
use specs::wire::method::Method;

use super::wait;

pub(crate) async fn run(app: &App, args: LogsArgs) -> Outcome<()> {
    let LogsArgs { task, rank, stderr, tail, .. } = args;
    let streams = if stderr { LogStreams::Only(LogStream::Stderr) } else { LogStreams::Both };
    let selection = Selection { tasks: task, node: rank, streams, offset: 0, tail };
    if args.follow {
        return follow(app, &args, selection).await;
    }
    let mut client = app.client()?;
    let mut views = select(&mut client, &args.job).await?;
    if args.index.is_some() {
        views = vec![one_of(views, args.index, &args.job)?];
    }
    for view in &views {
        if views.len() > 1 {
            note(&format!("==> {} <==", listed_name(view)));
        }
        if args.all_attempts {
            logs::read_earlier(&mut client, &mut Console, view, selection).await?;
        }
        logs::read(&mut client, &mut Console, view, selection, args.epoch.map(Epoch)).await?;
    }
    client.close().await;
    Ok(())
}

async fn follow(app: &App, args: &LogsArgs, selection: Selection) -> Outcome<()> {
    let begun = app.env().clock.now();
    let mut client = app.client_for_waiting()?;
    let resume = format!("federation job logs -f {}", args.job);
    let finding = async {
        let jobs = find(&mut client, &args.job).await;
        let view = jobs.and_then(|jobs| one_of(jobs, args.index, &args.job));
        let job = view.and_then(|view| selection.check(&view).map(|()| view));
        job.map_err(|failure| wait::no_job(app, failure, Method::JobLogs))
    };
    let view = wait::with_deadline(app, begun, &resume, finding).await?;
    if args.all_attempts {
        logs::read_earlier(&mut client, &mut Console, &view, selection).await?;
    }
    let follower = Follower { job: view.id, selection, only: args.epoch.map(Epoch) };
    to_end(app, begun, client, follower).await?.map_or(Ok(()), |ends| wait::exit_as(&ends))
}

/// Prints the first task's output until the job ends. `--timeout` counts from `begun`.
pub(crate) async fn follow_to_end(
    app: &App,
    begun: Instant,
    client: Client,
    job: JobId,
) -> Outcome<Option<CompletedJobs>> {
    to_end(app, begun, client, Follower { job, selection: Selection::FIRST, only: None }).await
}

async fn to_end(
    app: &App,
    begun: Instant,
    mut client: Client,
    follower: Follower,
) -> Outcome<Option<CompletedJobs>> {
    let resume = format!("federation job logs -f {}", follower.job);
    let following = async {
        let ends = Box::pin(follower.to_end(&mut client, &mut Console)).await;
        ends.map_err(|failure| wait::abort(app, failure, &resume))
    };
    let ends = wait::with_deadline(app, begun, &resume, following).await?;
    client.close().await;
    Ok(ends)
}

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// A job name, number, id or id prefix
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
    #[arg(long, short = 'n', value_name = "N")]
    pub(crate) tail: Option<u32>,
    /// Which element of an array [default without --follow: each in turn]
    #[arg(long, value_name = "N")]
    pub(crate) index: Option<u32>,
    /// Which attempt of a restarted job, as in the column EPOCH of `job show` [default: the last]
    #[arg(long, value_name = "N")]
    pub(crate) epoch: Option<u32>,
    /// Print the output of all attempts, the first one first
    #[arg(long, conflicts_with_all = ["epoch", "tail"])]
    pub(crate) all_attempts: bool,
}
