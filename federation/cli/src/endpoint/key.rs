//! `federation endpoint key …`.

use clap::Subcommand;
use federation_client::Client;
use federation_client::display::local;
use federation_client::documents::endpoint_key::NewEndpointKeyDocument;
use federation_client::documents::to_json;
use federation_client::endpoint_keys::{self, EndpointKeyOptions, NewEndpointKey};
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::{Format, FormatArgs, parse_span};
use federation_terminal::output::{self, note};
use specs::id::{AccountId, ExposedName};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{Empty, EndpointKeyView};
use specs::wire::method::rpc;

#[derive(Debug, Subcommand)]
pub(crate) enum EndpointKeyCommand {
    /// Print a key that reaches your jobs at one address, such as the API key of an OpenAI client
    Add {
        /// The name that the jobs have in --expose
        endpoint: ExposedName,
        /// The endpoint's account [default: your default account]
        #[arg(long, short = 'A')]
        account: Option<AccountId>,
        /// A name that reminds you of the key's purpose, such as `web-shop`
        #[arg(long)]
        name: Option<String>,
        /// How long the key is valid [default: until it is removed]
        #[arg(long, value_parser = parse_span, value_name = "SPAN")]
        ttl: Option<Millis>,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// List the keys of your accounts, without their secrets
    Ls {
        /// Only the keys for this exposed name
        endpoint: Option<ExposedName>,
        /// Only the keys of this account and its subaccounts
        #[arg(long, short = 'A')]
        account: Option<AccountId>,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Revoke a key, and abort its open requests
    #[command(alias = "revoke")]
    Rm {
        /// The key's name or id, as `federation endpoint key ls` lists it
        key: String,
    },
}

pub(super) async fn run(app: &App, command: EndpointKeyCommand) -> Outcome<()> {
    let mut client = app.client()?;
    client.require_version(ClusterVersion::ENDPOINTS, "an endpoint's key").await?;
    match command {
        EndpointKeyCommand::Add { endpoint, account, name, ttl, format } => {
            let options =
                EndpointKeyOptions { endpoint, account, name: name.unwrap_or_default(), ttl };
            let new = endpoint_keys::add(&mut client, options).await?;
            note_address(&mut client, &new.view).await;
            print_key(app, &new, format)?;
        }
        EndpointKeyCommand::Ls { endpoint, account, format } => {
            let views = endpoint_keys::list(&mut client, endpoint, account).await?;
            app.output(format).list(&views.keys, Some(views.revision))?;
        }
        EndpointKeyCommand::Rm { key } => {
            let removed = endpoint_keys::remove(&mut client, &key).await?;
            note(&format!("the key {} for {} is revoked", removed.id, removed.endpoint.name));
        }
    }
    client.close().await;
    Ok(())
}

async fn note_address(client: &mut Client, EndpointKeyView { endpoint, .. }: &EndpointKeyView) {
    let Ok(views) = client.call(rpc::ExposedList, &Empty {}).await else { return };
    match views.endpoints.iter().find(|view| view.endpoint == *endpoint) {
        Some(view) => note(&format!("URL: {}", super::url_text(&view.url))),
        None => note(&format!("no job of {} exposes {} yet", endpoint.account, endpoint.name)),
    }
}

fn print_key(app: &App, new: &NewEndpointKey, format: FormatArgs) -> Outcome<()> {
    let output = app.output(format);
    if output.format() == Format::Json {
        return output.document("NewEndpointKey", to_json(NewEndpointKeyDocument::from(new)));
    }
    let EndpointKeyView { id, endpoint, expires_at, enters_all, .. } = &new.view;
    let reach = if *enters_all { "all" } else { "your" };
    let until = expires_at.map(|end| format!(" until {}", local(end))).unwrap_or_default();
    note(&format!(
        "this key reaches {reach} replicas of {}{until}; it is a secret, and is shown only once. \
         To revoke it:\n  federation endpoint key rm {id}",
        endpoint.name
    ));
    output::line(&new.text, "\n")
}
