//! `federation registry …`.

use std::io;

use clap::{Args, Subcommand};
use federation_client::display::joined;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::id::{AccountId, SiteId};
use specs::job::image::registry_host;
use specs::version::ClusterVersion;
use specs::wire::client::{Empty, RegistryLoginRequest, RegistryLoginView, RegistryLogoutRequest};
use specs::wire::image::{PASSWORD_BYTES_MAX, Password};
use specs::wire::method::rpc;

use super::secret_input;

const FEATURE: &str = "a registry login";

#[derive(Debug, Subcommand)]
pub(crate) enum RegistryCommand {
    /// Store a login for the jobs of an account and its subaccounts; the password is read from stdin
    Login(RegistryLoginArgs),
    /// List the stored logins, without their passwords
    Ls(FormatArgs),
    /// Remove a login
    Logout(RegistryLoginName),
}

#[derive(Debug, Args)]
pub(crate) struct RegistryLoginName {
    /// The registry, such as `nvcr.io` or `docker.io`
    #[arg(value_name = "HOST", value_parser = registry_host)]
    registry: String,
    /// The account whose jobs use the login [default: your default account]
    #[arg(long, short = 'A')]
    account: Option<AccountId>,
}

#[derive(Debug, Args)]
pub(crate) struct RegistryLoginArgs {
    #[command(flatten)]
    name: RegistryLoginName,
    /// The user name at the registry [default: the account's name; `$oauthtoken` for nvcr.io]
    #[arg(long, short = 'u', value_name = "NAME")]
    username: Option<String>,
    /// Peer sites that receive the login with a job. Jobs that need it run at no other peer
    #[arg(long, value_delimiter = ',', value_name = "PEER")]
    share: Vec<SiteId>,
    /// Has no effect; accepted for scripts that were written for `docker login`
    #[arg(long = "password-stdin", hide = true)]
    _password_stdin: bool,
}

pub(crate) async fn run(app: &App, command: RegistryCommand) -> Outcome<()> {
    match command {
        RegistryCommand::Login(args) => log_in(app, args).await,
        RegistryCommand::Ls(format) => {
            let mut client = app.client()?;
            let views = client.call(rpc::RegistryList, &Empty {}).await?;
            let stale = client.close().await;
            app.output(format).as_of(stale).list(&views.logins, Some(views.revision))
        }
        RegistryCommand::Logout(RegistryLoginName { registry, account }) => {
            let mut client = app.client()?;
            client.require_version(ClusterVersion::IMAGES, FEATURE).await?;
            let request = RegistryLogoutRequest { registry, account };
            let before = client.call(rpc::RegistryList, &Empty {}).await?;
            client.call(rpc::RegistryLogout, &request).await?;
            let after = client.call(rpc::RegistryList, &Empty {}).await?;
            client.close().await;
            app.note_deleted(before.logins.into_iter().filter(|it| !after.logins.contains(it)));
            note(&format!("the login for {} is removed", request.registry));
            Ok(())
        }
    }
}

async fn log_in(app: &App, args: RegistryLoginArgs) -> Outcome<()> {
    let request = RegistryLoginRequest {
        password: read_password(&args.name.registry)?,
        registry: args.name.registry,
        account: args.name.account,
        username: args.username.unwrap_or_default(),
        shared_with: args.share,
    };
    let mut client = app.client()?;
    client.require_version(ClusterVersion::IMAGES, FEATURE).await?;
    let stored = client.call(rpc::RegistryLogin, &request).await?;
    client.close().await;
    let RegistryLoginView { registry, account, username, shared_with, .. } = stored;
    let peers = if shared_with.is_empty() { "no peer".into() } else { joined(&shared_with) };
    note(&format!(
        "jobs of {account} log in to {registry} as {username}; the login is shared with {peers}. \
         The registry checks it at the first pull"
    ));
    Ok(())
}

/// Reads one line from a terminal, and everything from a pipe: some passwords are JSON files.
fn read_password(registry: &str) -> Outcome<Password> {
    // Room for a line end, and one byte more to detect a password that is too long.
    let read = secret_input::read(&format!("password for {registry}:"), PASSWORD_BYTES_MAX + 3);
    let read = read.and_then(|bytes| String::from_utf8(bytes).map_err(io::Error::other));
    let text =
        read.map_err(|error| Failure::usage(format!("cannot read the password: {error}")))?;
    let password = text.trim_start_matches('\u{feff}').trim_end_matches(['\n', '\r']);
    if password.is_empty() {
        return Err(Failure::usage("standard input has no password")
            .with_hint(format!("federation registry login {registry} -u NAME < FILE")));
    }
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(Failure::usage(format!(
            "the password is longer than {PASSWORD_BYTES_MAX} bytes"
        )));
    }
    Ok(Password(password.to_owned()))
}
