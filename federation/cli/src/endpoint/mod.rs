//! `federation endpoint …`.

mod key;

use clap::Subcommand;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::id::AccountId;
use specs::version::ClusterVersion;
use specs::wire::client::Empty;
use specs::wire::method::rpc;

const NO_URL: &str = "none until `federation web` runs, on your machine or with --apps-domain";

#[derive(Debug, Subcommand)]
pub(crate) enum ExposedCommand {
    /// List the endpoints of jobs that have not ended
    Ls {
        /// Only the endpoints of this account and its subaccounts
        #[arg(long, short = 'A')]
        account: Option<AccountId>,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Manage the bearer keys with which programs call an endpoint
    #[command(subcommand)]
    Key(key::EndpointKeyCommand),
}

pub(crate) async fn run(app: &App, command: ExposedCommand) -> Outcome<()> {
    match command {
        ExposedCommand::Key(command) => Box::pin(key::run(app, command)).await,
        ExposedCommand::Ls { account, format } => list(app, account, format).await,
    }
}

/// An endpoint's URL, or the way to get one.
pub(crate) fn url_text(url: &str) -> &str {
    if url.is_empty() { NO_URL } else { url }
}

async fn list(app: &App, account: Option<AccountId>, format: FormatArgs) -> Outcome<()> {
    let mut client = app.client()?;
    client.require_version(ClusterVersion::ENDPOINTS, "an endpoint").await?;
    let mut views = client.call(rpc::ExposedList, &Empty {}).await?.endpoints;
    client.close().await;
    if let Some(account) = &account {
        views.retain(|view| view.endpoint.account.is_within(account));
    }
    if views.iter().any(|view| view.url.is_empty()) {
        note(&format!("URL: {NO_URL}"));
    }
    app.output(format).list(&views, None)
}
