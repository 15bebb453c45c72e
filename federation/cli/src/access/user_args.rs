//! The command line of `federation user`. Doc comments here are the help texts.

use clap::{Args, Subcommand};
use federation_client::documents::user::parse_role;
use federation_terminal::options::{FormatArgs, parse_span};
use specs::id::{AccountId, KeyId, UnixName};
use specs::unit::Millis;
use specs::wire::client::{NotifyChannel, OpenIdIdentity, UserRole};
use specs::wire::notification::is_email_address;

use super::user_name::UserName;
use crate::reservation::args::{Moment, parse_moment};

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user, and print its one-time login token
    Add(UserAddArgs),
    /// List the users
    Ls(FormatArgs),
    /// Show a user's role, accounts, keys and tokens
    Show {
        #[arg(value_name = "NAME")]
        user: UserName,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Change a user's role, accounts, expiry, address or Unix name; it applies to the next request
    Set(UserSetArgs),
    /// Remove a user and revoke all its keys, or revoke one of them
    Rm(UserRemoveArgs),
    /// Print a one-time login token for another machine, or a reusable token for automation
    Token(UserTokenArgs),
    /// Show your user name, role and permissions
    Whoami(FormatArgs),
}

#[derive(Debug, Args)]
pub(crate) struct UserAddArgs {
    /// The user's name. A name such as `J_Doe` creates the user `j-doe` with the Unix name `J_Doe`
    #[arg(value_name = "NAME")]
    pub(super) user: UserName,
    /// The role: viewer, submitter, operator, admin or gateway
    #[arg(long, value_parser = parse_role)]
    pub(super) role: UserRole,
    /// An account that the user may use, including its subaccounts; the first is the default for
    /// jobs
    #[arg(long = "account", value_name = "ACCOUNT", value_delimiter = ',')]
    pub(super) accounts: Vec<AccountId>,
    /// When the user's access expires: a duration from now, or a date and time
    #[arg(long, value_parser = parse_moment, value_name = "TIME")]
    pub(super) expires: Option<Moment>,
    #[command(flatten)]
    pub(super) open_id: OpenIdArgs,
    /// The Unix user of the user's jobs on nodes with `--run-as submitter` [default: NAME]
    #[arg(long, value_name = "NAME")]
    pub(super) unix_name: Option<UnixName>,
    #[command(flatten)]
    pub(super) notifications: UserNotifyArgs,
    /// How long the token is valid
    #[arg(long, value_parser = parse_span, default_value = "7d", value_name = "SPAN")]
    pub(super) ttl: Millis,
    #[command(flatten)]
    pub(super) format: FormatArgs,
}

#[derive(Debug, Args)]
pub(crate) struct UserSetArgs {
    #[arg(value_name = "NAME")]
    pub(super) user: UserName,
    /// The role: viewer, submitter, operator, admin or gateway
    #[arg(long, value_parser = parse_role)]
    pub(super) role: Option<UserRole>,
    /// Replace the user's accounts with these
    #[arg(long = "account", value_name = "ACCOUNT", value_delimiter = ',')]
    pub(super) accounts: Vec<AccountId>,
    /// Remove all of the user's accounts; a viewer can then read the jobs of every account
    #[arg(long, conflicts_with = "accounts")]
    pub(super) no_accounts: bool,
    /// Take the role and the accounts from the user's groups; the user must sign in again
    #[arg(long, conflicts_with_all = ["role", "accounts", "no_accounts", "no_oidc"])]
    pub(super) follow_groups: bool,
    /// When the user's access expires: a duration from now, or a date and time
    #[arg(long, value_parser = parse_moment, value_name = "TIME")]
    pub(super) expires: Option<Moment>,
    /// Remove the expiry
    #[arg(long, conflicts_with = "expires")]
    pub(super) no_expiry: bool,
    #[command(flatten)]
    pub(super) open_id: OpenIdArgs,
    /// Remove the OpenID identity
    #[arg(long, conflicts_with = "oidc_issuer")]
    pub(super) no_oidc: bool,
    /// The Unix user of the user's new jobs on nodes with `--run-as submitter`
    #[arg(long, value_name = "NAME")]
    pub(super) unix_name: Option<UnixName>,
    /// Use the user's own name on the nodes
    #[arg(long, conflicts_with = "unix_name")]
    pub(super) no_unix_name: bool,
    #[command(flatten)]
    pub(super) notifications: UserNotifyArgs,
    /// Remove the address that --email has set
    #[arg(long, conflicts_with = "email")]
    pub(super) no_email: bool,
    /// Accept only the keys that `federation user show` lists; do not add unlisted keys on first
    /// use
    #[arg(long)]
    pub(super) known_keys_only: bool,
    #[command(flatten)]
    pub(super) format: FormatArgs,
}

#[derive(Debug, Args)]
pub(crate) struct UserNotifyArgs {
    /// The address for notifications [default: that of the user's last sign-in]
    #[arg(long, value_parser = parse_email, value_name = "ADDRESS")]
    pub(super) email: Option<String>,
    /// Let this gateway send the site's notifications: mail or webhook
    #[arg(long, value_parser = parse_channel, value_name = "CHANNEL")]
    pub(super) sends: Option<NotifyChannel>,
}

#[derive(Debug, Args)]
pub(crate) struct OpenIdArgs {
    /// The user's OpenID provider; the user can sign in there if `federation sso set` names it
    #[arg(long, value_name = "URL", requires = "oidc_subject")]
    oidc_issuer: Option<String>,
    /// The user's id at that provider
    #[arg(long, value_name = "ID", requires = "oidc_issuer")]
    oidc_subject: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct UserRemoveArgs {
    #[arg(value_name = "NAME")]
    pub(super) user: UserName,
    /// Revoke only this key or token, as `federation user show` lists it
    #[arg(long, value_name = "ID")]
    pub(super) key: Option<KeyId>,
    /// Cancel the user's jobs too; otherwise they continue
    #[arg(long, conflicts_with = "key")]
    pub(super) cancel_jobs: bool,
    #[command(flatten)]
    pub(super) format: FormatArgs,
}

#[derive(Debug, Args)]
pub(crate) struct UserTokenArgs {
    #[arg(value_name = "NAME")]
    pub(super) user: UserName,
    /// Print a token for the variable SPILLWAY_TOKEN, which works until it expires or is revoked
    #[arg(long)]
    pub(super) reusable: bool,
    /// How long the token is valid [default: 7d, or 90d with --reusable]
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    pub(super) ttl: Option<Millis>,
    /// Limit the reusable token to a role below the user's
    #[arg(long, value_parser = parse_role, requires = "reusable")]
    pub(super) role: Option<UserRole>,
    #[command(flatten)]
    pub(super) format: FormatArgs,
}

impl OpenIdArgs {
    pub(super) fn into_identity(self) -> Option<OpenIdIdentity> {
        Some(OpenIdIdentity { issuer: self.oidc_issuer?, subject: self.oidc_subject? })
    }
}

fn parse_channel(text: &str) -> Result<NotifyChannel, &'static str> {
    text.parse().map_err(|_| "the channels are mail and webhook")
}

fn parse_email(text: &str) -> Result<String, &'static str> {
    is_email_address(text)
        .then(|| text.into())
        .ok_or("write one ASCII address, such as ada@example.org")
}
