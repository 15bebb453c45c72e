//! `federation endpoint …`.

mod key;

use clap::{Args, Subcommand};
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::id::{AccountId, ExposedName, UserId};
use specs::version::ClusterVersion;
use specs::wire::client::Empty;
use specs::wire::endpoint::{Audience, ShareRequest};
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
    /// Let colleagues open your jobs at an address in a browser, with the rights of those jobs
    Share {
        #[command(flatten)]
        address: AddressArgs,
        /// Only this user of your top-level account; may be repeated [default: the account's users]
        #[arg(long = "user", short = 'u', value_name = "USER")]
        users: Vec<UserId>,
        /// The account's users, besides those of --user
        #[arg(long)]
        with_account: bool,
    },
    /// Stop sharing an address, and end its visitors' connections
    Unshare(AddressArgs),
    /// Manage the bearer keys with which programs call an endpoint
    #[command(subcommand)]
    Key(key::EndpointKeyCommand),
}

#[derive(Debug, Args)]
pub(crate) struct AddressArgs {
    /// The name that the jobs have in --expose
    endpoint: ExposedName,
    /// The endpoint's account [default: your default account]
    #[arg(long, short = 'A')]
    account: Option<AccountId>,
}

pub(crate) async fn run(app: &App, command: ExposedCommand) -> Outcome<()> {
    match command {
        ExposedCommand::Key(command) => Box::pin(key::run(app, command)).await,
        ExposedCommand::Ls { account, format } => list(app, account, format).await,
        ExposedCommand::Share { address, users, with_account } => {
            let has_account = with_account || users.is_empty();
            share(app, address, Audience { has_account, users }).await
        }
        ExposedCommand::Unshare(address) => share(app, address, Audience::default()).await,
    }
}

async fn share(app: &App, address: AddressArgs, audience: Audience) -> Outcome<()> {
    let AddressArgs { endpoint, account } = address;
    let mut client = app.client()?;
    client.require_version(ClusterVersion::V35, "sharing an address").await?;
    let view =
        client.call(rpc::ExposedShare, &ShareRequest { endpoint, account, audience }).await?;
    client.close().await;
    let name = &view.endpoint.name;
    note(&match &view.share {
        None => format!("{name} is private; the connections of its visitors end within seconds"),
        Some(share) => format!(
            "{name} is open to {} until your jobs there have ended. Visitors act with the job's \
             rights, and need the site's shared web server. URL: {}",
            share.audience.text(&view.endpoint.account),
            url_text(&view.url)
        ),
    });
    Ok(())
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
