//! `federation secret …`.

use std::ffi::OsString;

use clap::{Args, Subcommand};
use federation_client::display::joined;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::id::{AccountId, SecretName, SiteId};
use specs::jobfile::{Path, secret_name};
use specs::version::ClusterVersion;
use specs::wire::client::Empty;
use specs::wire::method::rpc;
use specs::wire::secret::{
    SECRET_BYTES_MAX, SecretRemoveRequest, SecretSetRequest, SecretSharing, SecretValue, SecretView,
};

use super::secret_input;

const FEATURE: &str = "a secret";

#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Create or change a secret for the jobs of an account and its subaccounts; the value is read from stdin
    Set(SecretSetArgs),
    /// List the secrets, without their values
    Ls {
        /// Only the secrets of this account, its subaccounts and the accounts above it
        #[arg(long, short = 'A')]
        account: Option<AccountId>,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Remove a secret. Running jobs keep it, and queued jobs wait until it is set again
    Rm(SecretArgs),
}

#[derive(Debug, Args)]
pub(crate) struct SecretArgs {
    /// The secret's name, such as `HF_TOKEN`
    name: String,
    /// The account that has the secret [default: your default account]
    #[arg(long, short = 'A')]
    account: Option<AccountId>,
}

#[derive(Debug, Args)]
pub(crate) struct SecretSetArgs {
    #[command(flatten)]
    secret: SecretArgs,
    /// All peer sites that may receive the secret with a job [default: as before, and none for a new secret]
    #[arg(long, value_delimiter = ',', value_name = "PEER", group = "sharing")]
    share: Vec<SiteId>,
    /// Share the secret with no peer
    #[arg(long, group = "sharing")]
    no_share: bool,
    /// Change only the peers, and read no value
    #[arg(long, requires = "sharing")]
    keep_value: bool,
    /// Catches a value, which the parser's error would repeat
    #[arg(hide = true)]
    operands: Vec<OsString>,
}

impl SecretArgs {
    fn name(&self) -> Outcome<SecretName> {
        secret_name(Path::of("name"), &self.name)
            .map_err(|error| Failure::usage(error.reason()).with_hint(error.hint()))
    }
}

pub(crate) async fn run(app: &App, command: SecretCommand) -> Outcome<()> {
    match command {
        SecretCommand::Set(args) => set(app, args).await,
        SecretCommand::Ls { account, format } => {
            let mut client = app.client()?;
            let mut views = client.call(rpc::SecretList, &Empty {}).await?;
            let stale = client.close().await;
            if let Some(account) = &account {
                views
                    .secrets
                    .retain(|it| it.account.is_within(account) || account.is_within(&it.account));
            }
            app.output(format).as_of(stale).list(&views.secrets, Some(views.revision))
        }
        SecretCommand::Rm(args) => {
            let request = SecretRemoveRequest { name: args.name()?, account: args.account };
            let mut client = app.client()?;
            client.require_version(ClusterVersion::TENANT_SEPARATION, FEATURE).await?;
            let removed = client.call(rpc::SecretRemove, &request).await?;
            client.close().await;
            app.note_deleted([removed]);
            Ok(())
        }
    }
}

async fn set(app: &App, args: SecretSetArgs) -> Outcome<()> {
    let name = args.secret.name()?;
    // `docker secret create` names standard input with `-`.
    if args.operands.iter().any(|operand| operand != "-") {
        return Err(Failure::usage("the value is read from standard input, not from an argument")
            .with_hint(format!("federation secret set {name} < FILE")));
    }
    let changes_peers = args.no_share || !args.share.is_empty();
    let request = SecretSetRequest {
        value: (!args.keep_value).then(|| read_value(&name)).transpose()?,
        name,
        account: args.secret.account,
        sharing: changes_peers.then_some(SecretSharing { peers: args.share }),
    };
    let mut client = app.client()?;
    client.require_version(ClusterVersion::TENANT_SEPARATION, FEATURE).await?;
    let SecretView { name, account, shared_with, .. } =
        client.call(rpc::SecretSet, &request).await?;
    client.close().await;
    let peers = if shared_with.is_empty() { "no peer".into() } else { joined(&shared_with) };
    note(&format!("the secret {name} of {account} is stored; it is shared with {peers}"));
    Ok(())
}

fn read_value(name: &SecretName) -> Outcome<SecretValue> {
    let read = secret_input::read(&format!("value of {name}:"), SECRET_BYTES_MAX + 1);
    let bytes = read.map_err(|error| Failure::usage(format!("cannot read the value: {error}")))?;
    let value = SecretValue(bytes);
    value.check().map_err(|fault| {
        Failure::usage(format!("standard input: {}", fault.message)).with_hint(fault.hint)
    })?;
    Ok(value)
}
