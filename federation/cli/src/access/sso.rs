//! `federation sso …`: the site's OpenID provider, and the rights of its groups.

use clap::{Args, Subcommand};
use federation_client::documents::sso::SsoDocument;
use federation_client::documents::to_json;
use specs::fault::FaultCode;
use specs::id::AccountId;
use specs::wire::client::{
    Empty, GroupMapping, SsoChange, SsoChanged, SsoProvider, SsoSettings, UserRole,
};
use specs::wire::method::rpc;

use super::user::{with_upgrade_hint, without_repeats};
use super::user_args::parse_role;
use crate::app::App;
use crate::error::{Failure, Outcome};
use crate::options::{Format, FormatArgs};
use crate::output::{self, note, pairs};

#[derive(Debug, Subcommand)]
pub(crate) enum SsoCommand {
    /// Set the OpenID provider at which users sign in
    Set(SsoSetArgs),
    /// Remove the provider; sessions last until they expire
    Unset(FormatArgs),
    /// Give the members of a group a role; it applies from their next sign-in
    Map(SsoMapArgs),
    /// Remove the mapping of a group; sessions last until they expire
    Unmap {
        /// The group, as the ID token names it
        group: String,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Show the provider and the mapped groups
    Show(FormatArgs),
}

#[derive(Debug, Args)]
pub(crate) struct SsoSetArgs {
    /// The provider's issuer, such as `https://id.example.org/realms/staff`
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// The id of the site's client at the provider
    #[arg(long, value_name = "ID")]
    client_id: String,
    /// The claim of the ID token that lists a user's groups; dots select a nested claim
    #[arg(long, default_value = "groups", value_name = "CLAIM")]
    groups_claim: String,
    /// Take a new user's name at the provider as its Unix name; only if users cannot choose it
    #[arg(long)]
    trust_names: bool,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(Debug, Args)]
pub(crate) struct SsoMapArgs {
    /// The group, as the ID token names it
    group: String,
    /// The role: viewer, submitter, operator or admin
    #[arg(long, value_parser = parse_role)]
    role: UserRole,
    /// An account that the members may use, including its subaccounts
    #[arg(long = "account", value_name = "ACCOUNT", value_delimiter = ',')]
    accounts: Vec<AccountId>,
    #[command(flatten)]
    format: FormatArgs,
}

pub(crate) async fn run(app: &App, command: SsoCommand) -> Outcome<()> {
    let unchanged = SsoChange::default();
    let outcome = match command {
        SsoCommand::Set(SsoSetArgs { issuer, client_id, groups_claim, trust_names, format }) => {
            let provider = SsoProvider {
                issuer,
                client_id,
                groups_claim,
                trusts_names: trust_names,
                ..SsoProvider::default()
            };
            change(app, SsoChange { provider: Some(provider), ..unchanged }, format).await
        }
        SsoCommand::Unset(format) => {
            change(app, SsoChange { removes_provider: true, ..unchanged }, format).await
        }
        SsoCommand::Map(SsoMapArgs { group, role, accounts, format }) => {
            let mapping = GroupMapping {
                group,
                role,
                accounts: without_repeats(accounts),
                provider: String::new(),
                includes_subgroups: false,
            };
            change(app, SsoChange { mapping: Some(mapping), ..unchanged }, format).await
        }
        SsoCommand::Unmap { group, format } => unmap(app, group, format).await,
        SsoCommand::Show(format) => show(app, format).await,
    };
    outcome.map_err(with_upgrade_hint)
}

async fn read(app: &App) -> Outcome<SsoSettings> {
    let mut client = app.client()?;
    let settings = client.call(rpc::SsoShow, &Empty {}).await?;
    client.close().await;
    Ok(settings)
}

async fn show(app: &App, format: FormatArgs) -> Outcome<()> {
    print(app, &read(app).await?, format)
}

/// A misspelt group would keep its rights unnoticed.
async fn unmap(app: &App, group: String, format: FormatArgs) -> Outcome<()> {
    let was_mapped = read(app).await?.mappings.iter().any(|mapping| mapping.group == group);
    let failure = Failure::new(FaultCode::NotFound, format!("the group `{group}` has no mapping"));
    let changed =
        send(app, &SsoChange { unmapped_group: Some(group), ..SsoChange::default() }).await?;
    if !was_mapped {
        return Err(failure.with_hint("see `federation sso show`"));
    }
    print(app, &changed.settings, format)
}

async fn change(app: &App, change: SsoChange, format: FormatArgs) -> Outcome<()> {
    print(app, &send(app, &change).await?.settings, format)
}

async fn send(app: &App, change: &SsoChange) -> Outcome<SsoChanged> {
    let mut client = app.client()?;
    let changed = client.call(rpc::SsoSet, change).await?;
    client.close().await;
    changed.remarks.iter().for_each(|remark| note(&format!("warning: {remark}")));
    Ok(changed)
}

fn print(app: &App, settings: &SsoSettings, format: FormatArgs) -> Outcome<()> {
    let output = app.output(format);
    match output.format() {
        Format::Json => return output.document("Sso", to_json(SsoDocument::from(settings))),
        Format::Name => {
            return settings.mappings.iter().try_for_each(|it| output::line(&it.group, "\n"));
        }
        Format::Table => {}
    }
    match &settings.provider {
        Some(provider) => pairs(&[
            ("Issuer", provider.issuer.clone()),
            ("Client id", provider.client_id.clone()),
            ("Groups claim", provider.groups_claim.clone()),
            (
                "Unix names",
                if provider.trusts_names { "the provider's" } else { "sso-NAME" }.into(),
            ),
        ])?,
        None => note("single sign-on is off; turn it on with `federation sso set`"),
    }
    if settings.mappings.is_empty() {
        return Ok(());
    }
    output::line(&format!("\n{}", output.table_text(&settings.mappings).trim_end()), "\n")
}
