//! `federation user …`: adds, changes and removes users, and prints their tokens.

use fabric_quic::pki::pin_of;
use fabric_quic::redeem::login::UnregisteredToken;
use fabric_quic::token::TokenKind;
use federation_client::Client;
use federation_client::display::{local, moment_ms};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, note};
use serde_json::json;
use specs::fault::FaultCode;
use specs::id::{AccountId, UserId};
use specs::text::error_chain;
use specs::unit::{Millis, Timestamp};
use specs::version::{ClusterVersion, UPGRADE_HINT};
use specs::wire::client::{
    AccountList, Empty, OpenIdIdentity, TokenRegistered, TokenRequest, UserAdd, UserList,
    UserRemove, UserRemoved, UserRole, UserSet, UserToken,
};
use specs::wire::method::rpc;

use super::confirmation::Unconfirmed;
use super::user_args::{UserAddArgs, UserCommand, UserRemoveArgs, UserSetArgs, UserTokenArgs};
use super::user_name::{UserName, all_users};
use super::user_views::{principal_details, user_details};

const LOGIN_TTL: Millis = Millis(7 * 86_400_000);
const REUSABLE_TTL: Millis = Millis(90 * 86_400_000);

pub(crate) async fn run(app: &App, command: UserCommand) -> Outcome<()> {
    let outcome = match command {
        UserCommand::Add(args) => add(app, args).await,
        UserCommand::Ls(format) => list(app, format).await,
        UserCommand::Show { user, format } => show(app, user, format).await,
        UserCommand::Set(args) => set(app, args).await,
        UserCommand::Rm(args) => remove(app, args).await,
        UserCommand::Token(args) => token(app, args).await,
        UserCommand::Whoami(format) => whoami(app, format).await,
    };
    outcome.map_err(with_upgrade_hint)
}

/// Explains the fault of a controller that does not know the method.
pub(super) fn with_upgrade_hint(failure: Failure) -> Failure {
    if failure.code() != Some(FaultCode::Unimplemented) {
        return failure;
    }
    failure.with_hint(UPGRADE_HINT)
}

async fn add(app: &App, args: UserAddArgs) -> Outcome<()> {
    let UserAddArgs {
        user,
        role,
        accounts,
        expires,
        open_id,
        unix_name,
        notifications,
        ttl,
        format,
    } = args;
    let unix_name = unix_name.or(user.unix_name);
    let user = user.id;
    let change = UserSet {
        email: notifications.email,
        sends: notifications.sends,
        ..UserSet::unchanged(user.clone())
    };
    if change.sends.is_some() && role != UserRole::Gateway {
        return Err(Failure::usage("--sends needs --role gateway"));
    }
    let secret = generate(app)?;
    let request = UserAdd {
        user: user.clone(),
        role,
        accounts: without_repeats(accounts),
        expires_at: expires.map(|moment| moment.from(app.env().clock.wall())),
        open_id: open_id.into_identity(),
        unix_name,
        token: TokenRequest {
            public_key: secret.public_key(),
            ttl,
            is_reusable: false,
            role: None,
        },
    };
    let mut client = app.client()?;
    if request.unix_name.is_some() {
        client.require_version(ClusterVersion::TENANTS, "a Unix name").await?;
    }
    check_site_version(&mut client, &change).await?;
    let registered = client.call(rpc::UserAdd, &request).await?;
    if change.sets_notifications() {
        let hint = format!("{user} was added; continue with `user set` and `user token`");
        client.call(rpc::UserSet, &change).await.map_err(|error| error.with_hint(hint))?;
    }
    if let Some(unix_name) = &request.unix_name {
        note(&format!("the user is called {user}, and its Unix name is {unix_name}"));
    }
    note_new_accounts(&registered.new_accounts);
    let issued = IssuedToken { secret, kind: TokenKind::Login, user, registered };
    issued.print(app, client, format).await
}

async fn token(app: &App, args: UserTokenArgs) -> Outcome<()> {
    let UserTokenArgs { user, reusable, ttl, role, format } = args;
    let secret = generate(app)?;
    let ttl = ttl.unwrap_or(if reusable { REUSABLE_TTL } else { LOGIN_TTL });
    let token = TokenRequest { public_key: secret.public_key(), ttl, is_reusable: reusable, role };
    let mut client = app.client()?;
    let user = user.resolve(&mut client).await?;
    let request = UserToken { user: user.clone(), token };
    let registered = client.call(rpc::UserToken, &request).await?;
    let kind = if reusable { TokenKind::Reusable } else { TokenKind::Login };
    IssuedToken { secret, kind, user, registered }.print(app, client, format).await
}

fn generate(app: &App) -> Outcome<UnregisteredToken> {
    UnregisteredToken::generate(app.env()).map_err(|error| Failure::internal(error_chain(&error)))
}

/// A token that the site has registered.
struct IssuedToken {
    secret: UnregisteredToken,
    kind: TokenKind,
    user: UserId,
    registered: TokenRegistered,
}

impl IssuedToken {
    /// Prints only the token on stdout, and instructions on stderr.
    async fn print(self, app: &App, client: Client, format: FormatArgs) -> Outcome<()> {
        let Self { secret, kind, user, registered } = self;
        let pin = pin_of(app.env(), &client.ca())
            .map_err(|error| Failure::internal(error_chain(&error)))?;
        let text =
            secret.into_token(kind, client.site().clone(), pin, &user, &registered).to_text();
        client.close().await;
        let TokenRegistered { key, expires_at, .. } = registered;
        let output = app.output(format);
        if output.format() == Format::Json {
            let body = json!({
                "token": text,
                "user": user.as_str(),
                "key": key.to_string(),
                "reusable": kind == TokenKind::Reusable,
                "expires_ms": moment_ms(expires_at),
            });
            return output.document("Token", body);
        }
        let until = local(expires_at);
        note(&if kind == TokenKind::Reusable {
            format!(
                "this token acts as {user} until {until}; it is a secret. Set SPILLWAY_TOKEN to it. \
                 To revoke it:\n  federation user rm {user} --key {key}"
            )
        } else {
            format!(
                "this token logs {user} in once, until {until}; it is a secret. At the user's \
                 machine, with the token on stdin:\n  federation login -"
            )
        });
        output::line(&text, "\n")
    }
}

pub(super) fn without_repeats(accounts: Vec<AccountId>) -> Vec<AccountId> {
    let mut unique = Vec::new();
    for account in accounts {
        if !unique.contains(&account) {
            unique.push(account);
        }
    }
    unique
}

fn note_new_accounts(accounts: &[AccountId]) {
    for account in accounts {
        note(&format!(
            "the account {account} is new and has no limit: `federation account set {account} --max N`"
        ));
    }
}

async fn list(app: &App, format: FormatArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let views = all_users(&mut client).await?;
    let stale = client.close().await;
    app.output(format).as_of(stale).list(&views.users, Some(views.revision))
}

async fn show(app: &App, user: UserName, format: FormatArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let request = UserList { user: Some(user.resolve(&mut client).await?), after: None };
    let views = client.call(rpc::UserList, &request).await?;
    let stale = client.close().await;
    let view = views.users.first().ok_or_else(|| Failure::internal("the answer names no user"))?;
    app.output(format).as_of(stale).one(view, Some(views.revision), || user_details(view))
}

/// An older controller would drop the fields that it does not know.
async fn check_site_version(client: &mut Client, change: &UserSet) -> Outcome<()> {
    if change.unix_name.is_some() || change.removes_unix_name {
        client.require_version(ClusterVersion::TENANTS, "a Unix name").await?;
    }
    if change.follows_groups {
        client.require_version(ClusterVersion::KEY_ROTATION, "--follow-groups").await?;
    }
    if change.sets_notifications() {
        client.require_version(ClusterVersion::BILLING, "--email or --sends").await?;
    }
    Ok(())
}

async fn set(app: &App, args: UserSetArgs) -> Outcome<()> {
    let accounts = without_repeats(args.accounts);
    let expires_at = args.expires.map(|moment| moment.from(app.env().clock.wall()));
    let no_identity = OpenIdIdentity { issuer: String::new(), subject: String::new() };
    let mut client = app.client()?;
    let request = UserSet {
        user: args.user.resolve(&mut client).await?,
        role: args.role,
        accounts: (args.no_accounts || !accounts.is_empty()).then_some(AccountList { accounts }),
        expires_at: expires_at.or(args.no_expiry.then_some(Timestamp(0))),
        open_id: args.open_id.into_identity().or(args.no_oidc.then_some(no_identity)),
        known_keys_only: args.known_keys_only,
        unix_name: args.unix_name,
        removes_unix_name: args.no_unix_name,
        follows_groups: args.follow_groups,
        email: args.notifications.email.or(args.no_email.then(String::new)),
        sends: args.notifications.sends,
    };
    if request == UserSet::unchanged(request.user.clone()) {
        return Err(
            Failure::usage("no setting was given").with_hint("see `federation user set --help`")
        );
    }
    check_site_version(&mut client, &request).await?;
    let changed = client.call(rpc::UserSet, &request).await?;
    let is_exempt = changed.user.open_id.is_some()
        && (request.role.is_some() || request.accounts.is_some())
        && client.require_version(ClusterVersion::KEY_ROTATION, "an exemption").await.is_ok();
    let unconfirmed = Unconfirmed::wait_for(&mut client).await;
    client.close().await;
    note_new_accounts(&changed.new_accounts);
    if is_exempt {
        let name = &request.user;
        note(&format!(
            "these rights do not end with the groups of {name}; to change that: `federation user set {name} --follow-groups`"
        ));
    }
    unconfirmed.note();
    app.output(args.format).one(&changed.user, None, || user_details(&changed.user))
}

async fn remove(app: &App, args: UserRemoveArgs) -> Outcome<()> {
    let UserRemoveArgs { user, key, cancel_jobs, format } = args;
    let mut client = app.client()?;
    let user = user.resolve(&mut client).await?;
    let lookup = UserList { user: Some(user.clone()), after: None };
    let before = client.call(rpc::UserList, &lookup).await?;
    let request = UserRemove { user: user.clone(), key, cancel_jobs };
    let UserRemoved { active_jobs } = client.call(rpc::UserRemove, &request).await?;
    let unconfirmed = Unconfirmed::wait_for(&mut client).await;
    client.close().await;
    let output = app.output(format);
    if output.format() == Format::Json {
        let body = json!({
            "user": user.as_str(),
            "key": key.map(|key| key.to_string()),
            "active_jobs": active_jobs,
            "jobs_cancelled": cancel_jobs,
            "unconfirmed": unconfirmed.json(),
        });
        return output.document("UserRemoved", body);
    }
    app.note_deleted(before.users.into_iter().filter(|_| key.is_none()));
    note(&match key {
        Some(key) => format!("the key {key} of {user} is revoked"),
        None if active_jobs == 0 => format!("{user} is removed, and its keys are revoked"),
        None if cancel_jobs => {
            format!("{user} is removed, and its {active_jobs} jobs are cancelled")
        }
        None => format!(
            "{user} is removed; its {active_jobs} jobs continue: `federation job ls --submitter {user}`"
        ),
    });
    unconfirmed.note();
    Ok(())
}

async fn whoami(app: &App, format: FormatArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let view = client.call(rpc::UserWhoami, &Empty {}).await?;
    let site = client.site().clone();
    let stale = client.close().await;
    if let Some(warning) = &view.sign_in_warning {
        note(&format!("note: {warning}"));
    }
    app.output(format).as_of(stale).one(&view, None, || principal_details(&view, &site))
}
