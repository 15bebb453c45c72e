//! `federation user …`: adds, changes and removes users, and prints their tokens.

use fabric_quic::pki::pin_of;
use fabric_quic::redeem::login::UnregisteredToken;
use fabric_quic::token::TokenKind;
use serde_json::json;
use specs::fault::FaultCode;
use specs::id::{AccountId, UserId};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{
    AccountList, Empty, OpenIdIdentity, PrincipalView, TokenRegistered, TokenRequest, UserAdd,
    UserChanged, UserList, UserRemove, UserRemoved, UserSet, UserToken, UserViews,
};
use specs::wire::method::Method;

use super::confirmation::Unconfirmed;
use super::user_args::{UserAddArgs, UserCommand, UserRemoveArgs, UserSetArgs, UserTokenArgs};
use super::user_views::{principal_details, user_details};
use crate::app::App;
use crate::client::Client;
use crate::error::{Failure, Outcome, chain};
use crate::options::{Format, FormatArgs};
use crate::output::{self, local, moment_ms, note};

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
    failure.with_hint("upgrade the site's controllers, then run `federation upgrade finalize`")
}

async fn add(app: &App, args: UserAddArgs) -> Outcome<()> {
    let UserAddArgs { user, role, accounts, expires, open_id, ttl, format } = args;
    let secret = generate(app)?;
    let request = UserAdd {
        user: user.clone(),
        role,
        accounts: without_repeats(accounts),
        expires_at: expires.map(|moment| moment.from(app.env().clock.wall())),
        open_id: open_id.into_identity(),
        token: TokenRequest {
            public_key: secret.public_key(),
            ttl,
            is_reusable: false,
            role: None,
        },
    };
    let mut client = app.client()?;
    let registered: TokenRegistered = client.change(Method::UserAdd, &request).await?;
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
    let request = UserToken { user: user.clone(), token };
    let registered: TokenRegistered = client.change(Method::UserToken, &request).await?;
    let kind = if reusable { TokenKind::Reusable } else { TokenKind::Login };
    IssuedToken { secret, kind, user, registered }.print(app, client, format).await
}

fn generate(app: &App) -> Outcome<UnregisteredToken> {
    UnregisteredToken::generate(app.env()).map_err(|error| Failure::internal(chain(&error)))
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
        let pin =
            pin_of(app.env(), client.ca()).map_err(|error| Failure::internal(chain(&error)))?;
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

fn without_repeats(accounts: Vec<AccountId>) -> Vec<AccountId> {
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
            "the account {account} is new and has no limit: `federation quota set {account} --max N`"
        ));
    }
}

async fn list(app: &App, format: FormatArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let mut request = UserList { user: None, after: None };
    let mut page: UserViews = client.read(Method::UserList, &request).await?;
    let mut users = std::mem::take(&mut page.users);
    while page.has_more {
        request.after = users.last().map(|view| view.user.clone());
        page = client.read(Method::UserList, &request).await?;
        users.append(&mut page.users);
    }
    let stale = client.close().await;
    app.output(format).as_of(stale).list(&users, Some(page.revision))
}

async fn show(app: &App, user: UserId, format: FormatArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let request = UserList { user: Some(user), after: None };
    let views: UserViews = client.read(Method::UserList, &request).await?;
    let stale = client.close().await;
    let view = views.users.first().ok_or_else(|| Failure::internal("the answer names no user"))?;
    app.output(format).as_of(stale).one(view, Some(views.revision), || user_details(view))
}

async fn set(app: &App, args: UserSetArgs) -> Outcome<()> {
    let accounts = without_repeats(args.accounts);
    let expires_at = args.expires.map(|moment| moment.from(app.env().clock.wall()));
    let no_identity = OpenIdIdentity { issuer: String::new(), subject: String::new() };
    let request = UserSet {
        user: args.user,
        role: args.role,
        accounts: (args.no_accounts || !accounts.is_empty()).then_some(AccountList { accounts }),
        expires_at: expires_at.or(args.no_expiry.then_some(Timestamp(0))),
        open_id: args.open_id.into_identity().or(args.no_oidc.then_some(no_identity)),
        known_keys_only: args.known_keys_only,
    };
    let sets_rights =
        request.role.is_some() || request.accounts.is_some() || request.known_keys_only;
    if !sets_rights && request.expires_at.is_none() && request.open_id.is_none() {
        return Err(
            Failure::usage("nothing is to be set").with_hint("see `federation user set --help`")
        );
    }
    let mut client = app.client()?;
    let changed: UserChanged = client.change(Method::UserSet, &request).await?;
    let unconfirmed = Unconfirmed::wait_for(&mut client).await;
    client.close().await;
    note_new_accounts(&changed.new_accounts);
    unconfirmed.note();
    app.output(args.format).one(&changed.user, None, || user_details(&changed.user))
}

async fn remove(app: &App, args: UserRemoveArgs) -> Outcome<()> {
    let UserRemoveArgs { user, key, cancel_jobs, format } = args;
    let mut client = app.client()?;
    let request = UserRemove { user: user.clone(), key, cancel_jobs };
    let UserRemoved { active_jobs } = client.change(Method::UserRemove, &request).await?;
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
    let view: PrincipalView = client.read(Method::UserWhoami, &Empty {}).await?;
    let site = client.site().clone();
    let stale = client.close().await;
    app.output(format).as_of(stale).one(&view, None, || principal_details(&view, &site))
}
