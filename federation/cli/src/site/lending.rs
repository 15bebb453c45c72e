//! `federation grant ls` and `federation loan …`.

use clap::Subcommand;
use federation_client::documents::lending::RecalledGuest;
use federation_client::pages;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::note;
use specs::id::SiteId;
use specs::version::ClusterVersion;
use specs::wire::client::{GrantViews, LoanView, LoanViews, RecallRequest, RecalledGuests};
use specs::wire::method::rpc;

/// `federation grant …`.
pub(crate) async fn grants(app: &App, command: ListCommand) -> Outcome<()> {
    let ListCommand::Ls(format) = command;
    let mut client = app.client()?;
    let GrantViews { revision, grants, .. } = pages::grants(&mut client).await?;
    let stale = client.close().await;
    app.output(format).as_of(stale).list(&grants, Some(revision))
}

/// `federation loan …`.
pub(crate) async fn loans(app: &App, command: LoanCommand) -> Outcome<()> {
    match command {
        LoanCommand::Ls(format) => list_loans(app, format).await,
        LoanCommand::Recall { jobs, peer, format } => {
            let mut client = app.client()?;
            client.require_version(ClusterVersion::RECALLS, "recalling guests").await?;
            let request = RecallRequest { jobs, peer };
            let RecalledGuests { guests } = client.call(rpc::LoanRecall, &request).await?;
            client.close().await;
            note(&format!("recalled guests: {}", guests.len()));
            print_recalled(app, format, guests)
        }
    }
}

pub(super) fn print_recalled(app: &App, format: FormatArgs, guests: Vec<LoanView>) -> Outcome<()> {
    let output = app.output(format);
    if guests.is_empty() && output.format() == Format::Table {
        return Ok(());
    }
    output.list(&guests.into_iter().map(RecalledGuest).collect::<Vec<_>>(), None)
}

async fn list_loans(app: &App, format: FormatArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let LoanViews { revision, loans, .. } = pages::loans(&mut client).await?;
    let stale = client.close().await;
    app.output(format).as_of(stale).list(&loans, Some(revision))
}

#[derive(Debug, Subcommand)]
pub(crate) enum ListCommand {
    /// List the GPUs that this site and its peers have set aside for each other
    Ls(FormatArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum LoanCommand {
    /// List the jobs that run on GPUs borrowed from or lent to a peer
    Ls(FormatArgs),
    /// Take GPUs back: stop peers' jobs at this site, even protected ones; each gets its grace
    /// period, and its home site restarts it
    Recall {
        /// Job names, ids or id prefixes; see `federation loan ls`
        #[arg(value_name = "JOB", required_unless_present = "peer")]
        jobs: Vec<String>,
        /// Only jobs of this peer; without JOB, all of them
        #[arg(long)]
        peer: Option<SiteId>,
        #[command(flatten)]
        format: FormatArgs,
    },
}
