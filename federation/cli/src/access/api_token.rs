//! `federation token …`.

use clap::Subcommand;
use federation_client::api_tokens;
use federation_client::display::local;
use federation_client::documents::api_token::NewApiTokenDocument;
use federation_client::documents::to_json;
use federation_client::documents::user::parse_role;
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::{Format, FormatArgs, parse_span};
use federation_terminal::output::{self, note};
use specs::unit::Millis;
use specs::wire::client::{ApiTokenOptions, ApiTokenView, Empty, UserRole};
use specs::wire::method::rpc;

use super::user::with_upgrade_hint;

#[derive(Debug, Subcommand)]
pub(crate) enum ApiTokenCommand {
    /// Print a token that acts as you, for SPILLWAY_TOKEN and the HTTP API
    #[command(name = "add")]
    Create {
        /// A name that reminds you of its purpose, such as `notebook`
        name: Option<String>,
        /// How long the token is valid [default: 30d, or the site's limit if that is lower]
        #[arg(long, value_parser = parse_span, value_name = "SPAN")]
        ttl: Option<Millis>,
        /// Limit the token to a lower role [default: your present role]
        #[arg(long, value_parser = parse_role)]
        role: Option<UserRole>,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// List your tokens, without their secrets
    Ls(FormatArgs),
    /// Revoke a token, and the tokens that were created with it. Its jobs continue
    #[command(alias = "revoke")]
    Rm {
        /// The token's name or id, as `federation token ls` lists it
        name: String,
    },
}

pub(crate) async fn run(app: &App, command: ApiTokenCommand) -> Outcome<()> {
    let outcome = match command {
        ApiTokenCommand::Create { name, ttl, role, format } => {
            create(app, ApiTokenOptions { name: name.unwrap_or_default(), ttl, role }, format).await
        }
        ApiTokenCommand::Ls(format) => list(app, format).await,
        ApiTokenCommand::Rm { name } => revoke(app, &name).await,
    };
    outcome.map_err(with_upgrade_hint)
}

async fn create(app: &App, options: ApiTokenOptions, format: FormatArgs) -> Outcome<()> {
    let ttl = options.ttl;
    let mut client = app.client()?;
    let new = api_tokens::create(&mut client, options).await?;
    client.close().await;
    let ApiTokenView { id, user, role, created_at, expires_at, .. } = &new.view;
    if ttl.is_some_and(|ttl| expires_at.since(*created_at) < ttl) {
        note("the lifetime was shortened: your user, or the token that you use, expires earlier");
    }
    let output = app.output(format);
    if output.format() == Format::Json {
        return output.document("NewApiToken", to_json(NewApiTokenDocument::from(&new)));
    }
    note(&format!(
        "this token acts as {user} ({role}) until {}; it is a secret, and is shown only once. To \
         revoke it:\n  federation token rm {id}",
        local(*expires_at)
    ));
    output::line(&new.text, "\n")
}

async fn list(app: &App, format: FormatArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let views = client.call(rpc::ApiTokenList, &Empty {}).await?;
    client.close().await;
    app.output(format).list(&views.tokens, Some(views.revision))
}

async fn revoke(app: &App, name: &str) -> Outcome<()> {
    let mut client = app.client()?;
    let revoked = api_tokens::revoke(&mut client, name).await?;
    client.close().await;
    note(&format!("the token {} is revoked, as is any token created with it", revoked.id));
    Ok(())
}
