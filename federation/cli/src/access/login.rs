//! `federation login`, and the login with `SPILLWAY_TOKEN`.

use std::fs;
use std::path::Path;

use clap::Args;
use fabric_quic::env::Env;
use fabric_quic::pki::{Credentials, KeyRequest, PkiError, pin_of};
use fabric_quic::redeem::login::LoggedIn;
use fabric_quic::token::{Token, TokenKind};
use federation_client::{BUDGET, Target, login};
use federation_terminal::app::App;
use federation_terminal::config::{Config, Context};
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::input_file;
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::note;
use federation_terminal::target::check_servers;
use serde_json::json;
use specs::fault::{Fault, FaultCode};
use specs::id::UserId;
use specs::text::error_chain;

use super::sso_login;
use crate::context::{self, TOKEN_VARIABLE};
use crate::site::peering::TOKEN_BYTES_MAX;

#[derive(Debug, Args)]
pub(crate) struct LoginArgs {
    /// The login token, or `-` to read it from stdin. A token given here is visible in the process
    /// list
    #[arg(value_name = "TOKEN", default_value = "-")]
    token: String,
    /// Sign in with a browser at the site's page, such as `https://gpu.example.org`, instead; the
    /// context lasts 7 days
    #[arg(long, value_name = "URL", conflicts_with = "token")]
    sso: Option<String>,
    /// The name of the new context; by default the site's name, or USER@SITE if that is taken
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    #[command(flatten)]
    format: FormatArgs,
}

pub(crate) async fn run(app: &App, args: LoginArgs) -> Outcome<()> {
    let token = match &args.sso {
        Some(url) => {
            args.name.as_deref().map(check_name).transpose()?;
            sso_login::obtain_token(app, url).await?
        }
        None => read_token(args.token)?,
    };
    let user = token.bound.as_deref().and_then(|name| UserId::new(name).ok());
    let user =
        user.ok_or_else(|| Failure::new(FaultCode::TokenInvalid, "the token names no user"))?;
    check_servers(&app.global().server)?;
    let path = app.config_path()?;
    let name = context_name(app.env(), &Config::load(&path)?, args.name, &token, &user)?;
    let dir = std::path::absolute(context::own_credentials(&path, &name));
    let dir = dir.map_err(|error| Failure::file("use", &path, &error))?;
    // The key is stored before it is sent, so that an interrupted login can be repeated.
    let stem = format!("login-{:032x}", token.id.0);
    let key = pending_key(app.env(), &token, &dir, &stem).map_err(|error| {
        Failure::internal(error_chain(&error)).with_hint("the token has not been used")
    })?;
    let budget = app.timeout().unwrap_or(BUDGET);
    let outcome = login::with_key(app.env(), &token, &key, &app.global().server, budget).await;
    if outcome.as_ref().is_err_and(|fault| !fault.code.is_retryable()) {
        remove_pending_key(&dir, &stem);
    }
    let LoggedIn { credentials, controllers } = outcome?;
    context::save(&credentials, &dir, user.as_str())?;
    let given = &app.global().server;
    let servers = if given.is_empty() { controllers } else { given.clone() };
    let context = Context { servers, credentials: dir.clone(), user: user.to_string() };
    Config::change(&path, |config| {
        config.contexts.insert(name.clone(), context);
        config.current = Some(name.clone());
    })?;
    remove_pending_key(&dir, &stem);
    let output = app.output(args.format);
    if output.format() == Format::Json {
        let key = credentials.key_id(app.env()).to_string();
        let site = token.site.as_str();
        let body = json!({ "context": name, "site": site, "user": user.as_str(), "key": key });
        return output.document("Login", body);
    }
    note(&format!("logged in to {} as {user}; commands now use context {name}", token.site));
    Ok(())
}

fn read_token(argument: String) -> Outcome<Token> {
    let text = if argument == "-" {
        input_file::read_text(Path::new("-"), TOKEN_BYTES_MAX)?
    } else {
        argument
    };
    let hint =
        "an admin of the site prints one with `federation user add` or `federation user token`";
    if text.trim().is_empty() {
        return Err(Failure::usage("there is no token").with_hint(hint));
    }
    Token::parse_as(TokenKind::Login, &text)
        .map_err(|error| Failure::new(FaultCode::TokenInvalid, error.to_string()).with_hint(hint))
}

/// Chooses a name that is free, or whose context is that of the same user at the same site.
fn context_name(
    env: &Env,
    config: &Config,
    wanted: Option<String>,
    token: &Token,
    user: &UserId,
) -> Outcome<String> {
    let site = &token.site;
    let candidates =
        wanted.map_or_else(|| vec![site.to_string(), format!("{user}@{site}")], |it| vec![it]);
    for name in &candidates {
        check_name(name)?;
        if config.contexts.get(name).is_none_or(|known| is_same_user(env, known, token, user)) {
            return Ok(name.clone());
        }
    }
    let message = format!(
        "a context named {} already exists, for another user or site",
        candidates.join(" and ")
    );
    let unused = if token.kind == TokenKind::Login { "; the token is not used yet" } else { "" };
    Err(Failure::new(FaultCode::Conflict, message)
        .with_hint(format!("choose another with --name{unused}")))
}

fn check_name(name: &str) -> Outcome<()> {
    if name.is_empty() || name.starts_with('.') || name.contains('/') {
        return Err(Failure::usage(format!("`{name}` is not usable as the name of a context")));
    }
    Ok(())
}

fn is_same_user(env: &Env, context: &Context, token: &Token, user: &UserId) -> bool {
    let Ok(credentials) = Credentials::load(env, &context.credentials, &context.user) else {
        return context.user == user.as_str();
    };
    let is_same_site = pin_of(env, credentials.founding_ca()).is_ok_and(|pin| pin == token.pin)
        || credentials.chain().records.iter().any(|record| record.next.0 == token.pin);
    context.user == user.as_str() && is_same_site
}

/// The token of a session certifies only its own key.
fn pending_key(env: &Env, token: &Token, dir: &Path, stem: &str) -> Result<KeyRequest, PkiError> {
    if token.kind == TokenKind::Reusable {
        return KeyRequest::from_seed(env, &token.secret.0);
    }
    if let Ok(key) = KeyRequest::load(env, dir, stem) {
        return Ok(key);
    }
    let key = KeyRequest::create(env)?;
    key.save(dir, stem)?;
    Ok(key)
}

fn remove_pending_key(dir: &Path, stem: &str) {
    // Leftovers are harmless, and the directory stays if it holds anything else.
    for ending in ["csr", "key"] {
        let _ = fs::remove_file(dir.join(format!("{stem}.{ending}")));
    }
    let _ = fs::remove_dir(dir);
}

/// Logs in with `SPILLWAY_TOKEN`, or else renews the context's credentials if they are due.
pub(crate) async fn prepare_credentials(app: &App) {
    if let Some(token) = token_from_environment(app) {
        app.use_token(Box::pin(with_reusable_token(app, &token)).await);
    } else {
        context::relocate_all_credentials(app);
        context::renewal::renew_if_due(app).await;
    }
}

/// The value of `SPILLWAY_TOKEN`, unless `--context` on the command line overrides it.
fn token_from_environment(app: &App) -> Option<String> {
    let context = &app.global().context;
    if context.is_some() && *context != std::env::var("SPILLWAY_CONTEXT").ok() {
        return None;
    }
    let token = std::env::var_os(TOKEN_VARIABLE)?;
    Some(token.to_string_lossy().into_owned())
}

/// Exchanges a reusable token for a certificate that exists only in memory.
async fn with_reusable_token(app: &App, text: &str) -> Result<Target, Fault> {
    // A pipeline whose secret is missing must not act with the rights of a context.
    if text.is_empty() {
        return Err(Fault::new(FaultCode::TokenInvalid, format!("{TOKEN_VARIABLE} is empty"))
            .with_hint("set it to a token, or unset it to use a context"));
    }
    let token = Token::parse_as(TokenKind::Reusable, text).map_err(|error| {
        Fault::new(FaultCode::TokenInvalid, format!("{TOKEN_VARIABLE}: {error}"))
            .with_hint("`federation token add` prints one")
    })?;
    let global = app.global();
    check_servers(&global.server)
        .map_err(|failure| Fault::new(FaultCode::InvalidArgument, failure.message()))?;
    let budget = global.timeout.unwrap_or(BUDGET);
    let target = login::with_reusable_token(app.env(), &token, &global.server, budget).await?;
    Ok(Target { is_stale: global.stale, ..target })
}
