//! `federation authority …`: replaces the site's signing key.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use fabric_quic::pki::offline_key::OfflineKey;
use fabric_quic::pki::{KeyRequest, PkiError, pin_of};
use fabric_quic::redeem::login::UnregisteredToken;
use fabric_quic::token::TokenKind;
use federation_client::documents::Listed;
use federation_client::{Client, login};
use federation_terminal::app::App;
use federation_terminal::config::Config;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::note;
use serde_json::{Value, json};
use specs::codec::Blob;
use specs::fault::FaultCode;
use specs::site::each_address;
use specs::text::error_chain;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{
    AuthorityPrepare, AuthorityRotate, AuthorityStatus, Empty, HashState, KeyKind, TokenRequest,
    UserToken,
};
use specs::wire::method::rpc;

use crate::context;
use crate::controller::refused;

/// How long a command waits for the controllers, nodes, stores and peers to follow.
const FOLLOW_SPAN: Millis = Millis(10_000);
const POLL_INTERVAL: Millis = Millis(300);
const LOGIN_TTL: Millis = Millis(600_000);

#[derive(Debug, Subcommand)]
pub(crate) enum AuthorityCommand {
    /// Create the site's next signing key, and publish its hash
    Prepare {
        /// The file for the key; it is created unless it exists. Keep it offline
        file: PathBuf,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Replace the signing key with the prepared one; repeat the command if it is interrupted
    Rotate(RotateArgs),
    /// Show which controllers, nodes, stores and peers have the hash of the next key
    Status(FormatArgs),
}

#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// The file with the prepared key
    file: PathBuf,
    /// The file for the key after this one, by default FILE.next; it is created unless it exists
    #[arg(long, value_name = "NEXT")]
    next: Option<PathBuf>,
    /// Send the key only to the controller with this directory. Use it after a theft, because the
    /// thief can pose as a controller
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Rotate although a node, a store or a peer lacks the hash, or the site is recovering
    #[arg(long)]
    force: bool,
    /// Rotate to a new key in FILE because the prepared one is lost or stolen. All nodes, stores,
    /// users and peers must enrol again
    #[arg(long)]
    unprepared: bool,
    #[command(flatten)]
    format: FormatArgs,
}

pub(crate) async fn run(app: &App, command: AuthorityCommand) -> Outcome<()> {
    match command {
        AuthorityCommand::Prepare { file, format } => prepare(app, &file, format).await,
        AuthorityCommand::Rotate(args) => Box::pin(rotate(app, &args)).await,
        AuthorityCommand::Status(format) => {
            let mut client = app.client()?;
            let status = first_status(&mut client).await?;
            client.close().await;
            let output = app.output(format);
            if output.format() != Format::Json {
                output.list(&status.holders, None)?;
            }
            summarize(app, &status, format)
        }
    }
}

/// The hash of the key in a file, which is created unless it exists.
pub(super) fn next_hash(app: &App, file: &Path) -> Outcome<[u8; 32]> {
    let key = OfflineKey::load_or_create(app.env(), file).map_err(|error| unusable(&error))?;
    Ok(key.pin(app.env()))
}

pub(super) fn note_next_key(file: &Path) {
    note(&format!("the site's next key is in {}; move it to offline storage", file.display()));
}

async fn prepare(app: &App, file: &Path, format: FormatArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let before = first_status(&mut client).await?;
    if before.next_hash.is_some() && !file.exists() {
        let hint = "if its file is lost, see --unprepared in `federation authority rotate --help`";
        return Err(Failure::new(FaultCode::Conflict, "the site has a prepared key already")
            .with_hint(hint));
    }
    let request = AuthorityPrepare { next_hash: Blob(next_hash(app, file)?.to_vec()) };
    client.call(rpc::AuthorityPrepare, &request).await?;
    note_next_key(file);
    summarize(app, &wait_for_holders(client).await?, format)
}

async fn rotate(app: &App, args: &RotateArgs) -> Outcome<()> {
    if args.unprepared && !args.force {
        let message =
            "--unprepared cuts off all nodes, stores, users and peers until they enrol again";
        return Err(Failure::usage(message).with_hint("let the jobs end, then add --force"));
    }
    let next_file = args.next.clone().unwrap_or_else(|| args.file.with_added_extension("next"));
    let mut client = connect(app, args)?;
    let before = first_status(&mut client).await?;
    let read = if args.unprepared { OfflineKey::load_or_create } else { OfflineKey::load };
    let key = read(app.env(), &args.file).map_err(|error| unusable(&error))?;
    let hash = Blob(key.pin(app.env()).to_vec());
    if before.hash == hash {
        check_repetition(app, &before, &next_file)?;
        note(&format!("the key in {} is the site's key already", args.file.display()));
        note_next_key(&next_file);
        return summarize(app, &wait_for_holders(client).await?, args.format);
    }
    if !args.unprepared {
        check_prepared(&before, &hash, &args.file)?;
    }
    let request = AuthorityRotate {
        key: Blob(key.secret().to_vec()),
        next_hash: Blob(next_hash(app, &next_file)?.to_vec()),
        force: args.force,
        is_unprepared: args.unprepared,
    };
    if args.unprepared {
        note(
            "this context ends with the old key; make another on a controller's machine with \
             `federation context add NAME --dir DIR`",
        );
    } else if Box::pin(replace_directory_key(app, &mut client)).await? {
        client.close().await;
        client = connect(app, args)?;
    }
    client.call(rpc::AuthorityRotate, &request).await.inspect_err(|_| {
        let path = next_file.display();
        note(&format!(
            "keep {path} for the repeated command; only that confirms it as the next key"
        ));
    })?;
    note(&format!(
        "the site's key is replaced, and open tokens and invitations are void; keep {} offline for \
         earlier disk snapshots, and copy a controller's `authority` directory again for restores",
        args.file.display()
    ));
    note_next_key(&next_file);
    if !args.unprepared {
        return summarize(app, &wait_for_holders(client).await?, args.format);
    }
    client.close().await;
    if let Some(dir) = &args.dir {
        wait_for_directory(app, dir, &hash).await?;
    }
    let number = before.number + 1;
    let next_hash = Some(request.next_hash);
    summarize(app, &AuthorityStatus { number, hash, next_hash, holders: Vec::new() }, args.format)
}

async fn first_status(client: &mut Client) -> Outcome<AuthorityStatus> {
    client.require_version(ClusterVersion::KEY_ROTATION, "replacing the site's key").await?;
    Ok(client.call(rpc::AuthorityStatus, &Empty {}).await?)
}

fn connect(app: &App, args: &RotateArgs) -> Outcome<Client> {
    let mut client = app.client()?;
    let Some(dir) = &args.dir else { return Ok(client) };
    let member = federation_controller::member_of(app.env(), dir).map_err(refused)?;
    if app.global().server.is_empty() {
        client.set_servers(each_address(&member.address).map(str::to_owned).collect());
    }
    Ok(client.only_to(member.key))
}

fn check_prepared(status: &AuthorityStatus, hash: &Blob, file: &Path) -> Outcome<()> {
    let Some(prepared) = &status.next_hash else {
        return Err(Failure::new(FaultCode::Conflict, "the site has no prepared key")
            .with_hint("run `federation authority prepare FILE` first"));
    };
    if prepared == hash {
        return Ok(());
    }
    let message = format!("{} does not hold the site's prepared key", file.display());
    Err(Failure::new(FaultCode::Conflict, message)
        .with_hint("use the file that the last `prepare` or `rotate` wrote"))
}

/// A repetition creates no file, which would be mistaken for the next key.
fn check_repetition(app: &App, status: &AuthorityStatus, next_file: &Path) -> Outcome<()> {
    let found = OfflineKey::load(app.env(), next_file).map(|key| key.pin(app.env()));
    if found.is_ok_and(|hash| status.next_hash == Some(Blob(hash.to_vec()))) {
        return Ok(());
    }
    let path = next_file.display();
    let message = format!("the site uses this key already, and its next key is not in {path}");
    Err(Failure::new(FaultCode::Conflict, message)
        .with_hint("for another rotation, name the file that the last one wrote"))
}

/// A rotation revokes the keys that came from a controller's directory. If the context has one, it
/// logs in with a new key, and the result is true.
async fn replace_directory_key(app: &App, client: &mut Client) -> Outcome<bool> {
    let env = app.env();
    let own = client.call(rpc::UserWhoami, &Empty {}).await?;
    if !own.key.is_some_and(|key| [KeyKind::Directory, KeyKind::FirstUse].contains(&key.kind)) {
        return Ok(false);
    }
    let secret = UnregisteredToken::generate(env).map_err(|error| unusable(&error))?;
    let public_key = secret.public_key();
    let token = TokenRequest { public_key, ttl: LOGIN_TTL, is_reusable: false, role: None };
    let request = UserToken { user: own.user.clone(), token };
    let registered = client.call(rpc::UserToken, &request).await?;
    let pin = pin_of(env, &client.ca()).map_err(|error| unusable(&error))?;
    let site = client.site().clone();
    let token = secret.into_token(TokenKind::Login, site, pin, &own.user, &registered);
    let key = KeyRequest::create(env).map_err(|error| unusable(&error))?;
    let logged_in = login::with_key(env, &token, &key, &client.servers(), client.budget()).await?;
    let config = Config::load(&app.config_path()?)?;
    let (name, context) = config.pick(app.global().context.as_deref())?;
    // The hash that the context holds takes precedence over one that has come with the login.
    let chain = app.target()?.credentials.chain().clone();
    context::save(&logged_in.credentials.with_chain(chain), &context.credentials, &context.user)?;
    note(&format!(
        "context {name} has a new key, because a rotation revokes the keys from `init` and \
         `context add`"
    ));
    Ok(true)
}

/// Waits until `context add` would use the key.
async fn wait_for_directory(app: &App, dir: &Path, hash: &Blob) -> Outcome<()> {
    let env = app.env();
    let until = env.clock.now().after(FOLLOW_SPAN);
    while env.clock.now() < until {
        let member = federation_controller::member_of(env, dir).map_err(refused)?;
        // The controller changes its certificate just after its directory.
        env.sleep(POLL_INTERVAL).await;
        if hash.0 == member.pin {
            return Ok(());
        }
    }
    note(&format!("{} does not have the new key yet; see its controller's log", dir.display()));
    Ok(())
}

/// Returns the status once no party is known to lag, or after [`FOLLOW_SPAN`].
async fn wait_for_holders(mut client: Client) -> Outcome<AuthorityStatus> {
    let env = client.env().clone();
    let until = env.clock.now().after(FOLLOW_SPAN);
    loop {
        env.sleep(POLL_INTERVAL).await;
        // The context learns the site's records from a handshake.
        client.disconnect();
        let status = client.call(rpc::AuthorityStatus, &Empty {}).await?;
        let lagging = [HashState::Behind, HashState::Missing];
        if env.clock.now() >= until || !status.holders.iter().any(|it| lagging.contains(&it.state))
        {
            client.close().await;
            return Ok(status);
        }
    }
}

fn summarize(app: &App, status: &AuthorityStatus, format: FormatArgs) -> Outcome<()> {
    let output = app.output(format);
    let key = fingerprint(&status.hash);
    let next = status.next_hash.as_ref().map(fingerprint);
    if output.format() == Format::Json {
        let holders: Vec<Value> = status.holders.iter().map(Listed::json).collect();
        let body =
            json!({ "number": status.number, "key": key, "next_key": next, "holders": holders });
        return output.document("AuthorityStatus", body);
    }
    note(&format!("key {}: {key}", status.number));
    let Some(next) = next else {
        note("no next key is prepared; run `federation authority prepare FILE`");
        return Ok(());
    };
    note(&format!("next key: {next}"));
    let lagging = status.holders.iter().filter(|it| it.state != HashState::Current).count();
    if lagging > 0 {
        let total = status.holders.len();
        note(&format!(
            "not confirmed by {lagging} of the {total} in `federation authority status`"
        ));
    }
    Ok(())
}

fn fingerprint(hash: &Blob) -> String {
    format!("sha256:{}", hex::encode(&hash.0))
}

fn unusable(error: &PkiError) -> Failure {
    Failure::usage(error_chain(error))
}
