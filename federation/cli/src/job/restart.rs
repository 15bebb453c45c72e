//! `federation job restart`.

use clap::Args;
use federation_client::display::span;
use federation_client::jobs::restart::restart_from;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::id::Epoch;
use specs::wire::client::JobState;

#[derive(Debug, Args)]
pub(crate) struct RestartArgs {
    /// A job name, number, id or id prefix; an array's name selects its running elements
    job: String,
    /// Restart only this attempt, so that the command is safe to repeat [default: the current one]
    #[arg(long, value_name = "N")]
    epoch: Option<u32>,
    /// Start the next attempt from this kept checkpoint: its number or label in `job show`, or `previous`
    #[arg(long, value_name = "NAME")]
    from_checkpoint: Option<String>,
    #[command(flatten)]
    format: FormatArgs,
}

pub(crate) async fn run(app: &App, args: RestartArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let jobs = restart_from(
        &mut client,
        &args.job,
        args.epoch.map(Epoch),
        args.from_checkpoint.as_deref(),
    )
    .await?;
    client.close().await;
    app.output(args.format).list(&jobs, None)?;
    if let Some(job) = jobs.iter().find(|job| job.state == JobState::Stopping) {
        let grace = span(job.spec.grace);
        note(&format!("the tasks have {grace} to save and exit; the next attempt uses no retry"));
    }
    Ok(())
}
