//! `federation controller …`: lists, adds, replaces and removes controllers.

pub(crate) mod args;
pub(crate) mod authority;
pub(crate) mod backup;
mod backup_records;
pub(crate) mod doctor;
pub(crate) mod init;
mod old_settings;
pub(crate) mod serve;
pub(crate) mod status;
pub(crate) mod upgrade;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use fabric_daemon::systemd;
use fabric_quic::pki::KeyRequest;
use federation_client::Client;
use federation_controller::{Joining, MemberOptions, REACHABLE_SPAN};
use federation_terminal::app::App;
use federation_terminal::config::Config;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{self, Output, note};
use serde_json::json;
use specs::codec::Blob;
use specs::fault::FaultCode;
use specs::id::ControllerId;
use specs::site::each_address;
use specs::wire::client::{
    ControllerAdd, ControllerAdded, ControllerRemove, ControllerRemoved, ControllerTransfer,
    ControllerTransferred, ControllerView, ControllerViews, Empty,
};
use specs::wire::method::rpc;

use crate::access::confirmation::Unconfirmed;
use crate::context;
use crate::store::setup::{Adopter, Adoption, AdoptionArgs, note_address, note_lost};
use args::Listen;
use old_settings::{OldSettings, OldSettingsArgs};
use status::{Survey, survey};

/// The directory of the controller that the installed service runs.
const SERVICE_DIR: &str = "/var/lib/spillway/controller";

pub(crate) fn how_to_run(dir: &Path) -> String {
    if dir == Path::new(SERVICE_DIR) && systemd::is_here() {
        "systemctl enable --now spillway-controller".into()
    } else {
        format!("federation serve --dir {}", dir.display())
    }
}

pub(crate) async fn run(app: &App, command: ControllerCommand) -> Outcome<()> {
    match command {
        ControllerCommand::Add { listen, format, settings, store } => {
            add(app, listen, settings.read()?, None, store, app.output(format)).await
        }
        ControllerCommand::Ls(format) => list(app, app.output(format)).await,
        ControllerCommand::Replace { id, listen, format, settings, store } => {
            add(app, listen, settings.read()?, Some(id), store, app.output(format)).await
        }
        ControllerCommand::Remove { id, force } => remove(app, id, force).await,
        ControllerCommand::Transfer { id, format } => transfer(app, id, app.output(format)).await,
    }
}

async fn list(app: &App, output: Output) -> Outcome<()> {
    let Survey { rows, revision, stale } = survey(app).await?;
    // Controllers of earlier releases do not name each other in a handshake.
    let known = app.target()?.servers;
    let addresses = rows.iter().flat_map(|row| each_address(&row.view.address));
    let found: Vec<String> =
        addresses.map(str::to_owned).filter(|it| !known.contains(it)).collect();
    if stale.is_none() && app.global().server.is_empty() && !found.is_empty() {
        // A read-only context must not fail the listing.
        let _ = add_servers(app, &found);
    }
    output.as_of(stale).list(&rows, Some(revision))
}

/// `replaces` is the dead controller whose place the new one takes.
async fn add(
    app: &App,
    listen: Listen,
    mut settings: OldSettings,
    replaces: Option<ControllerId>,
    store_args: AdoptionArgs,
    output: Output,
) -> Outcome<()> {
    let Listen { listen, advertise, metrics, dir } = listen;
    let dir = absolute(&dir)?;
    let env = app.env();
    let advertise = advertise.or_else(|| settings.advertise(listen));
    let advertise = advertise.as_deref();
    let address = federation_controller::address_of(listen, advertise).map_err(refused)?;
    let mut client = app.client()?;
    let certificates = vec![Blob(client.founding_ca())];
    let adopter =
        Adopter { dir: &dir, listen, certificates, old_dir: None, restore: None, is_forced: false };
    store_args.check(env, &adopter)?;
    let Registered { added, key } = register(&mut client, &dir, listen, &address, replaces).await?;
    client.close().await;
    let old = added.sole_files.clone().or_else(|| store_args.surviving_store(env, &adopter));
    let mut adoption = store_args.adopt(env, &adopter, old).map_err(|failure| {
        failure.with_hint(format!(
            "correct that, and repeat the same command; for another directory, first run \
             `federation controller rm {}`",
            added.id
        ))
    })?;
    if let Some(source) = adoption.as_ref().and_then(|adoption| adoption.source.as_ref()) {
        settings = settings.or_near(source);
    }
    let mut empty_store = store_args.new_store(env, listen, added.needs_store)?;
    let store = adoption.as_mut().map_or(&mut empty_store, |adoption| &mut adoption.settings);
    store_args.inherit(store, |default| settings.store(listen, &address, default));
    let options = MemberOptions {
        listen,
        advertise: advertise.map(str::to_owned),
        metrics: metrics.or_else(|| settings.metrics(listen)),
        store: store.clone(),
        tables: settings.tables(),
    };
    federation_controller::write_member(env, &dir, &options, &added, key)
        .map_err(|error| refused(error).with_hint(REPEAT_HINT))?;
    settings.note_differences(&dir, &added.leader_config);
    if let Err(failure) = add_servers(app, std::slice::from_ref(&address)) {
        note(&format!("the context does not list the new controller: {}", failure.message()));
    }
    if output.format() == Format::Json {
        let replaces = replaces.map(|id| id.to_string());
        let id = added.id.to_string();
        let mut body = json!({ "id": id, "address": address, "dir": dir, "replaces": replaces });
        body["store"] = adoption.as_ref().map(Adoption::json).into();
        return output.document("ControllerAdded", body);
    }
    note(&format!("run controller {} at {address}:", added.id));
    note(&format!("  {}", how_to_run(&dir)));
    match replaces {
        Some(old) => note(&format!("it replaces {old}, and votes as soon as it has caught up")),
        None => note("it votes as soon as it has caught up; see `federation controller ls`"),
    }
    if let Some(adoption) = &adoption {
        adoption.note(listen, &address);
    } else if let Some(store) = &options.store {
        note_address(store, listen, &address);
    }
    output::line(&added.id.to_string(), "\n")
}

/// A controller that the site has added, and whose directory is not complete yet.
struct Registered {
    added: ControllerAdded,
    key: KeyRequest,
}

async fn register(
    client: &mut Client,
    dir: &Path,
    listen: SocketAddr,
    address: &str,
    replaces: Option<ControllerId>,
) -> Outcome<Registered> {
    let is_repeated = resume_pending(client, dir, address).await?;
    // Write the directory first, so that the site does not register a member that cannot start.
    let joining = federation_controller::prepare_member(client.env(), dir, listen, Some(address));
    let Joining { key, request } = joining.map_err(refused)?;
    let csr = Blob(key.csr().to_vec());
    let known = federation_controller::KNOWN;
    let request = ControllerAdd {
        address: address.to_owned(),
        csr,
        request,
        replaces,
        oldest: known.oldest,
        newest: known.newest,
    };
    let answer = client.call(rpc::ControllerAdd, &request).await;
    let added: ControllerAdded =
        answer.map_err(|failure| after_failed_add(failure.into(), dir, is_repeated))?;
    Ok(Registered { added, key })
}

const REPEAT_HINT: &str = "repeat the same command: it continues where it stopped";

/// Returns true if the directory holds an unfinished request for `address`. A request for another
/// address is discarded, unless the site has accepted it.
async fn resume_pending(client: &mut Client, dir: &Path, address: &str) -> Outcome<bool> {
    let Some(pending) = federation_controller::pending_member(dir) else { return Ok(false) };
    if pending == address {
        return Ok(true);
    }
    let views = client.call(rpc::ControllerList, &Empty {}).await?;
    // An accepted request cannot have become a voter: its directory was never written.
    let accepted = views.controllers.iter().find(|view| view.address == pending && !view.voter);
    if let Some(ControllerView { id, .. }) = accepted {
        let message =
            format!("an interrupted command added {id} at {pending} for {}", dir.display());
        return Err(Failure::new(FaultCode::Conflict, message).with_hint(format!(
            "repeat it with that address, or run `federation controller rm {id}` first"
        )));
    }
    federation_controller::discard_member(dir).map_err(refused)?;
    Ok(false)
}

/// Keeps the request if the site may have accepted it, now or in an earlier attempt.
fn after_failed_add(failure: Failure, dir: &Path, is_repeated: bool) -> Failure {
    if failure.code() == Some(FaultCode::OutcomeUnknown) {
        return failure.with_hint(REPEAT_HINT);
    }
    let refusals = [FaultCode::Conflict, FaultCode::NotFound, FaultCode::VersionMismatch];
    if !is_repeated && failure.code().is_some_and(|code| refusals.contains(&code)) {
        // The next attempt discards what remains.
        let _ = federation_controller::discard_member(dir);
    }
    failure
}

fn add_servers(app: &App, addresses: &[String]) -> Outcome<()> {
    app.used_context().map_or(Ok(()), |context| context.add_servers(addresses))
}

async fn remove(app: &App, id: ControllerId, force: bool) -> Outcome<()> {
    let mut client = app.client()?;
    let views = client.call(rpc::ControllerList, &Empty {}).await?;
    let request = ControllerRemove { id, force };
    let ControllerRemoved { lost } = client.call(rpc::ControllerRemove, &request).await?;
    if let Some(files) = &lost {
        note_lost(files);
    }
    let unconfirmed = Unconfirmed::wait_for(&mut client).await;
    client.close().await;
    if !app.uses_token() {
        forget_controller(app, &views, id)?;
    }
    note(&format!("controller {id} is removed from the site; stop it and delete its directory"));
    note(
        "its directory still holds the site's signing key, with which it can sign certificates that \
         agents, peers and clients accept: erase its disk, or run `federation authority rotate`",
    );
    unconfirmed.note();
    Ok(())
}

/// Removes a controller's addresses from the contexts, and moves credentials out of its directory.
fn forget_controller(app: &App, views: &ControllerViews, id: ControllerId) -> Outcome<()> {
    if let Some(gone) = views.controllers.iter().find(|view| view.id == id) {
        let path = app.config_path()?;
        Config::change(&path, |config| {
            for context in config.contexts.values_mut() {
                if context.servers.len() > 1 {
                    context.servers.retain(|it| each_address(&gone.address).all(|gone| gone != it));
                }
            }
        })?;
    }
    let path = app.config_path()?;
    let data_dirs: Vec<PathBuf> = Config::load(&path)?
        .contexts
        .values()
        .filter_map(|context| context.credentials.parent())
        .filter(|dir| federation_controller::is_home_of(dir, id))
        .map(Path::to_path_buf)
        .collect();
    for name in context::relocate_credentials(app.env(), &path, &data_dirs)? {
        note(&format!("context {name} has its credentials beside {} now", path.display()));
    }
    Ok(())
}

async fn transfer(app: &App, to: Option<ControllerId>, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    // The answer is often lost with the leadership. A repeated request must name the same target,
    // or the new leader would hand over again.
    let target = match to {
        Some(to) => Some(to),
        None => most_current_follower(&client.call(rpc::ControllerList, &Empty {}).await?),
    };
    let done = client.call(rpc::ControllerTransfer, &ControllerTransfer { to: target }).await?;
    client.close().await;
    let ControllerTransferred { leader, repeated } = done;
    let repeated = repeated && to.is_some();
    if output.format() == Format::Json {
        let body = json!({ "leader": leader.to_string(), "repeated": repeated });
        return output.document("ControllerTransferred", body);
    }
    note(&format!("{leader} leads{}", if repeated { ", as before" } else { "" }));
    output::line(&leader.to_string(), "\n")
}

fn most_current_follower(views: &ControllerViews) -> Option<ControllerId> {
    let followers = views.controllers.iter().filter(|view| view.voter && !view.leader);
    let reachable = followers.filter(|view| view.heard.is_some_and(|span| span <= REACHABLE_SPAN));
    reachable.max_by_key(|view| view.matched).map(|view| view.id)
}

pub(crate) fn absolute(dir: &Path) -> Outcome<PathBuf> {
    std::path::absolute(dir).map_err(|error| Failure::file("use", dir, &error))
}

#[derive(Debug, Subcommand)]
pub(crate) enum ControllerCommand {
    /// Set up an additional controller; then start it with `federation serve`
    Add {
        #[command(flatten)]
        listen: Listen,
        #[command(flatten)]
        format: FormatArgs,
        #[command(flatten)]
        settings: OldSettingsArgs,
        #[command(flatten)]
        store: AdoptionArgs,
    },
    /// List the controllers and their status
    Ls(FormatArgs),
    /// Set up a replacement for a failed controller, at the same address or another. The old one is
    /// removed when the new one becomes a voter, or at once if they share an address
    Replace {
        /// The id of the failed controller
        id: ControllerId,
        #[command(flatten)]
        listen: Listen,
        #[command(flatten)]
        format: FormatArgs,
        #[command(flatten)]
        settings: OldSettingsArgs,
        #[command(flatten)]
        store: AdoptionArgs,
    },
    /// Remove a controller and its built-in store; refused if the others would have no quorum
    #[command(name = "rm")]
    Remove {
        id: ControllerId,
        /// Remove it even if this loses files that only its built-in store has
        #[arg(long)]
        force: bool,
    },
    /// Transfer leadership to another controller
    Transfer {
        /// The new leader [default: the most up-to-date controller]
        id: Option<ControllerId>,
        #[command(flatten)]
        format: FormatArgs,
    },
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to map_err")]
pub(crate) fn refused(error: federation_controller::ControllerError) -> Failure {
    Failure::from(error.fault().clone())
}
