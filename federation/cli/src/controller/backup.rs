//! `federation backup …` and `federation restore`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use federation_client::display::{self, moment, moment_ms};
use federation_client::{Client, ClientResult, Target};
use federation_controller::{
    BackupFolder, BackupMeta, BackupWriter, PendingRestore, RecordCounts, RestoreOptions,
    RestoredSite, Staged, disk_name, read_backup,
};
use federation_terminal::app::{App, unless_interrupted};
use federation_terminal::config::{Config, Context};
use federation_terminal::error::{Failure, Outcome, note_change};
use federation_terminal::options::{Format, FormatArgs, parse_span};
use federation_terminal::output::{self, note};
use serde_json::{Value, json};
use specs::codec::Blob;
use specs::fault::FaultCode;
use specs::id::StoreId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{BackupOpen, BackupPiece, BackupRead, ControllerStatus, Empty};
use specs::wire::method::rpc;

use super::args::Listen;
use super::backup_records::{self, RecordCopy};
use super::old_settings::OldSettingsArgs;
use super::{absolute, how_to_run};
use crate::context;
use crate::controller::refused;
use crate::store::setup::{Adopter, Adoption, AdoptionArgs, note_address};

/// How many times a backup is attempted if its controller becomes unavailable.
const TRIES: u32 = 3;
/// How long to wait for a response from a controller that the backup lists.
const PROBE_SPAN: Millis = Millis(2_000);
/// A shorter interval is probably a typo, and would rotate out all older backups.
const EVERY_MIN: Millis = Millis(1_000);
/// How many backups `--every` keeps without `--keep`.
const KEEP_DEFAULT: u32 = 28;

/// Where a backup is written.
struct Destination {
    file: PathBuf,
    replaces: bool,
    /// None for a backup in a single file.
    folder: Option<BackupFolder>,
}

struct WrittenBackup {
    file: PathBuf,
    meta: BackupMeta,
    bytes: u64,
    records: RecordCounts,
}

/// `federation backup`.
pub(crate) async fn run(app: &App, args: BackupArgs) -> Outcome<()> {
    if let Some(BackupCommand::Show { file, format }) = args.command {
        return show(app, &file, format);
    }
    let Some(file) = args.file else {
        return Err(Failure::usage("name the file to write: `federation backup FILE`"));
    };
    if let Some(every) = args.every {
        return repeat(app, &absolute(&file)?, every, args.keep.unwrap_or(KEEP_DEFAULT)).await;
    }
    let file = absolute(&file)?;
    let replaces = args.force && file.exists();
    let is_stale = app.global().stale;
    let writing = async {
        match args.keep {
            Some(keep) => write_dated(app, &file, keep, is_stale).await,
            None => {
                write(app, &mut Destination { file, replaces: args.force, folder: None }, is_stale)
                    .await
            }
        }
    };
    let WrittenBackup { file, meta, bytes, records } =
        unless_interrupted(Box::pin(writing), String::new).await?;
    note_change();
    if replaces {
        note(&format!("the earlier {} is replaced", file.display()));
    }
    let output = app.output(args.format);
    if output.format() == Format::Json {
        let mut body = meta_json(&meta);
        if let Some(body) = body.as_object_mut() {
            body.insert("file".into(), file.display().to_string().into());
            body.insert("bytes".into(), bytes.into());
            body.insert("records".into(), backup_records::json(&records));
        }
        return output.document("Backup", body);
    }
    let site = &meta.site;
    let revision = meta.revision;
    note(&format!("{site} at revision {revision}, {bytes} bytes, from {}", meta.controller));
    note(&format!("it has {}", backup_records::text(&records)));
    if is_stale {
        note("the backup may be outdated: no leader confirmed it");
    }
    note(
        "the backup contains no keys: keep a copy of a controller's `authority` directory \
         elsewhere",
    );
    if args.keep.is_some() {
        note("the backups in a directory share their records: always copy the whole directory");
    }
    output::line(&file.display().to_string(), "\n")
}

/// Writes backups into a directory until interrupted, and retains the newest.
async fn repeat(app: &App, dir: &Path, every: Millis, keep: u32) -> Outcome<()> {
    if every < EVERY_MIN {
        return Err(Failure::usage(format!(
            "--every must be at least {}",
            display::span(EVERY_MIN)
        )));
    }
    open_folder(app, dir)?;
    let work = async {
        loop {
            let begun = app.env().clock.now();
            match Box::pin(write_dated(app, dir, keep, false)).await {
                Ok(WrittenBackup { file, bytes, .. }) => {
                    note(&format!("{}: {bytes} bytes", file.display()))
                }
                // The next backup may succeed.
                Err(failure) => note(&format!("no backup: {}", failure.message())),
            }
            let spent = app.env().clock.now().since(begun);
            app.env().sleep(every.minus(spent)).await;
        }
    };
    unless_interrupted(work, String::new).await
}

fn open_folder(app: &App, dir: &Path) -> Outcome<BackupFolder> {
    let site = app.target()?.credentials.identity().site().map(ToString::to_string);
    BackupFolder::open(dir, &site.unwrap_or_default()).map_err(refused)
}

/// Writes a backup into a directory, and retains the newest there.
async fn write_dated(app: &App, dir: &Path, keep: u32, is_stale: bool) -> Outcome<WrittenBackup> {
    let folder = open_folder(app, dir)?;
    let file = folder.dated_file(&moment(app.env().clock.wall()));
    let mut destination = Destination { file, replaces: false, folder: Some(folder) };
    let written = write(app, &mut destination, is_stale).await?;
    let complete = destination.folder.as_ref().and_then(|it| it.newest_complete(&written.file));
    for line in destination.folder.into_iter().flat_map(|it| it.prune(&written.file, keep as usize))
    {
        note(&line);
    }
    let Some(earlier) = complete.filter(|file| *file != written.file) else { return Ok(written) };
    Err(Failure::internal(format!("{} is written, but lacks records", written.file.display())).with_hint(format!(
        "{} is complete, and stays; repair the controller's records, or rename that file to accept the loss",
        earlier.display()
    )))
}

async fn write(app: &App, destination: &mut Destination, is_stale: bool) -> Outcome<WrittenBackup> {
    BackupWriter::check(&destination.file, destination.replaces).map_err(refused)?;
    let mut client = app.consistent_client()?;
    let mut tries = 1;
    let written = loop {
        match Box::pin(write_once(&mut client, destination, is_stale)).await {
            Err(failure) if tries < TRIES && is_gone(&failure) => {
                note(&format!("restarting the backup: {}", failure.message()));
                tries += 1;
            }
            outcome => break outcome,
        }
    };
    client.close().await;
    written.inspect(|written| backup_records::warn_if_incomplete(&written.records))
}

/// True if the controller no longer holds the state that was being read.
fn is_gone(failure: &Failure) -> bool {
    failure.code().is_some_and(|code| code.is_retryable() || code == FaultCode::NotFound)
}

async fn write_once(
    client: &mut Client,
    destination: &mut Destination,
    is_stale: bool,
) -> Outcome<WrittenBackup> {
    let Destination { file, replaces, folder } = destination;
    let earlier = folder.as_ref().map(|folder| folder.segments_before(file)).unwrap_or_default();
    let request = BackupOpen { stale: is_stale };
    let opened = client.call(rpc::BackupOpen, &request).await?;
    let meta = BackupMeta::of(&opened, is_stale);
    let mut writer = BackupWriter::create(file, &meta, *replaces).map_err(refused)?;
    let disk = disk_name(file.parent().unwrap_or(file));
    for piece in 0.. {
        let request = BackupRead { backup: opened.backup, piece, disk: disk.clone() };
        let BackupPiece { data, last } = client.call(rpc::BackupRead, &request).await?;
        if last {
            break;
        }
        writer.push(&data.0).map_err(refused)?;
        if piece == 0 {
            let copy = RecordCopy {
                client,
                backup: opened.backup,
                writer: &mut writer,
                folder: folder.as_mut(),
            };
            copy.run(&meta.records, &earlier).await?;
        }
    }
    let records = writer.records().clone();
    let bytes = writer.finish().map_err(refused)?;
    Ok(WrittenBackup { file: file.clone(), meta, bytes, records })
}

fn show(app: &App, file: &Path, format: FormatArgs) -> Outcome<()> {
    let backup = read_backup(file).map_err(refused)?;
    if let Some(error) = backup.unreadable {
        return Err(refused(error));
    }
    backup_records::warn_if_incomplete(&backup.records);
    let meta = &backup.meta;
    let state = &backup.state;
    let running = state.jobs.values().filter(|job| !job.has_ended()).count();
    let counts = [
        ("Jobs", state.jobs.len()),
        ("Not ended", running),
        ("Nodes", state.nodes.len()),
        ("Peers", state.peers.len()),
        ("Controllers", state.controllers.len()),
    ];
    let output = app.output(format);
    match output.format() {
        Format::Json => {
            let mut body = meta_json(meta);
            if let Some(body) = body.as_object_mut() {
                body.insert("bytes".into(), backup.bytes.into());
                body.insert("chunks".into(), backup.chunks.into());
                body.insert("records".into(), backup_records::json(&backup.records));
                for (name, count) in counts {
                    body.insert(name.to_lowercase().replace(' ', "_"), count.into());
                }
            }
            output.document("Backup", body)
        }
        Format::Name => output::line(meta.site.as_str(), "\n"),
        Format::Table => {
            let from = meta.controller.to_string();
            let vouched = if meta.stale { "no: it may be outdated" } else { "yes, by the leader" };
            let mut lines = vec![
                ("Site", meta.site.to_string()),
                ("Revision", meta.revision.to_string()),
                ("Made", moment(meta.at)),
                ("Made by", format!("{from}, version {}", meta.version)),
                ("Confirmed", vouched.to_owned()),
                ("Intact", format!("yes: {} bytes in {} chunks", backup.bytes, backup.chunks)),
                ("Records", backup_records::text(&backup.records)),
            ];
            lines.extend(counts.map(|(name, count)| (name, count.to_string())));
            output::pairs(&lines)
        }
    }
}

fn meta_json(meta: &BackupMeta) -> Value {
    json!({
        "site": meta.site.as_str(),
        "revision": meta.revision.0,
        "at_ms": moment_ms(meta.at),
        "controller": meta.controller.to_string(),
        "version": meta.version,
        "stale": meta.stale,
    })
}

/// `federation restore`.
pub(crate) async fn restore(app: &App, args: RestoreArgs) -> Outcome<()> {
    let Listen { listen, advertise, metrics, dir } = args.listen;
    let dir = absolute(&dir)?;
    let mut old = args.settings.read()?.or_near(&args.authority);
    if let Some(store) = args.store.given_dir() {
        old = old.or_near(&store);
    }
    let advertise = advertise.or_else(|| old.advertise(listen));
    let address =
        federation_controller::address_of(listen, advertise.as_deref()).map_err(refused)?;
    let options = RestoreOptions {
        file: args.file,
        listen,
        advertise,
        dir: dir.clone(),
        metrics: metrics.or_else(|| old.metrics(listen)),
        tables: old.tables(),
        authority: args.authority.clone(),
        skips_unreadable_records: args.skip_unreadable_records,
        finalizes: args.finalize,
    };
    let pending = PendingRestore::check(app.env(), options).map_err(refused)?;
    check_gone(app, &pending, args.force).await?;
    let pending_addresses = pending.old_addresses();
    let old_dir = Some(args.authority.as_path());
    let adopter = Adopter {
        dir: &dir,
        listen,
        certificates: pending.certificates(),
        old_dir,
        restore: Some(&pending),
        is_forced: args.force,
    };
    args.store.check(app.env(), &adopter)?;
    let mut adoption =
        args.store.adopt(app.env(), &adopter, args.store.restored_store(app.env(), &adopter))?;
    let mut other_stores =
        Vec::from_iter(pending.built_in_stores().into_iter().map(|(name, _)| name));
    let mut empty_store = args.store.new_store(app.env(), listen, !other_stores.is_empty())?;
    other_stores.retain(|name| adoption.as_ref().is_none_or(|it| it.lost.store != *name));
    let store = adoption.as_mut().map_or(&mut empty_store, |adoption| &mut adoption.settings);
    args.store.inherit(store, |default| old.store(listen, &address, default));
    let staged = pending.stage(app.env(), store.as_ref()).map_err(refused)?;
    let done =
        if args.no_context { staged.commit().map_err(refused)? } else { commit(app, staged)? };
    note_change();
    old.note_differences(&dir, "");
    warn_of_losses(&done);
    let output = app.output(args.format);
    if output.format() == Format::Json {
        let mut body = restored_json(&done, &dir);
        body["store"] = adoption.as_ref().map(Adoption::json).into();
        return output.document("Restored", body);
    }
    note_restored(&done);
    if let Some(adoption) = &adoption {
        adoption.note(listen, &done.address);
    } else if let Some(store) = &empty_store {
        note_address(store, listen, &done.address);
    }
    note_next_steps(&done, &dir, &pending_addresses, &other_stores);
    output::line(&done.controller.to_string(), "\n")
}

fn warn_of_losses(done: &RestoredSite) {
    backup_records::warn_if_incomplete(&done.records);
    if (ClusterVersion::FILES..ClusterVersion::COPIES).contains(&done.version) {
        note(&format!(
            "warning: at site version {}, stores delete the results of jobs that are newer than \
             the backup, and running attempts are not counted; to prevent that, do not start this \
             controller, and restore into another directory with --finalize",
            done.version
        ));
    }
}

fn note_restored(done: &RestoredSite) {
    let RestoredSite { site, controller, again, lost, guests, .. } = done;
    note(&format!(
        "site {site} is restored to {}, with {controller} as its only controller; later changes \
         are lost",
        moment(done.at)
    ));
    note(&format!("it has {}", backup_records::text(&done.records)));
    note(&format!(
        "{again} jobs are requeued, {lost} are marked as lost, {guests} jobs of peers were ended"
    ));
    note(&revocation_note(done));
}

fn note_next_steps(
    done: &RestoredSite,
    dir: &Path,
    old_addresses: &[String],
    other_stores: &[StoreId],
) {
    note(&format!("for the short logs of jobs, run `cp -a OLD_DIR/outputs {}`", dir.display()));
    note("the old controllers must never run again; start this one with");
    note(&format!("  {}", how_to_run(dir)));
    note("no job starts until all earlier leases and loans have expired; then add controllers");
    for name in other_stores {
        note(&format!(
            "the store {name} is down: on its machine, run `federation store serve` in \
             OLD_DIR/store until jobs start, and then add a controller with `--store-dir OLD_DIR`; \
             if its disk is lost, run `federation store rm {name} --force`"
        ));
    }
    if done.version >= ClusterVersion::COPIES {
        note("`federation store recovered ls` lists the results of jobs that ran after the backup");
    }
    if !old_addresses.contains(&done.address) {
        note(&format!(
            "agents know only the old addresses, and need a new token to find {}: run `federation \
             node add NODE`, then start the agent with it",
            done.address
        ));
    }
}

/// Checks that the old controllers are gone. Two Raft groups of one site would allocate the same
/// GPUs twice.
async fn check_gone(app: &App, pending: &PendingRestore, is_forced: bool) -> Outcome<()> {
    let servers = pending.old_addresses();
    let credentials = pending.credentials(app.env()).map_err(refused)?;
    let target = Target {
        servers: servers.clone(),
        credentials,
        budget: PROBE_SPAN,
        is_stale: false,
        names: None,
    };
    let client = Client::new(app.env(), target)?;
    let statuses = servers
        .iter()
        .map(|server| client.call_at(server, rpc::ControllerStatus, &Empty {}, PROBE_SPAN));
    let statuses = futures::future::join_all(statuses).await;
    let newest = Blob(client.ca());
    client.close().await;
    if !pending.certificates().contains(&newest) {
        let message = "an old controller is still running, and has replaced the key in --authority";
        return Err(Failure::new(FaultCode::Conflict, message)
            .with_hint("name that controller's directory in --authority; nothing was changed"));
    }
    let alive: Vec<String> = servers
        .iter()
        .zip(statuses)
        .filter_map(|(server, status)| describe_if_alive(server, status))
        .collect();
    if alive.is_empty() {
        note("no old controller answers; make sure that none can start again");
        return Ok(());
    }
    let message = format!("old controllers are still running: {}", alive.join(", "));
    if is_forced {
        note(&format!("{message}; stop them before you run the restored one"));
        return Ok(());
    }
    let hint = "if a majority of them runs, the site needs no restore; otherwise stop them \
        permanently, and keep their directories: the restored site needs `authority` and \
        `store`. --force restores anyway; nothing was changed";
    Err(Failure::new(FaultCode::Conflict, message).with_hint(hint))
}

/// Says which removals since the backup the restored site knows.
fn revocation_note(done: &RestoredSite) -> String {
    match done.revocation_list {
        Some(number) => format!("revocation list {number} from --authority is merged"),
        None if done.has_users => "--authority has no revocation list: removals since the backup \
                                   apply only once an agent or a peer shows its list"
            .into(),
        None => "the backup is from before users: every context of the site is an administrator, \
                 even a revoked one, until `federation upgrade finalize`"
            .into(),
    }
}

/// A controller that refuses the probe's key is running too.
fn describe_if_alive(server: &str, status: ClientResult<ControllerStatus>) -> Option<String> {
    let refusals = [FaultCode::TokenInvalid, FaultCode::TokenExpired, FaultCode::Busy];
    match status {
        Ok(status) => Some(format!("{} at {server}", status.id)),
        Err(failure) => refusals.contains(&failure.code()).then(|| format!("one at {server}")),
    }
}

/// Completes the restore, and points the site's context at the restored controller.
fn commit(app: &App, staged: Staged<RestoredSite>) -> Outcome<RestoredSite> {
    let path = app.config_path()?;
    let context = Context::of_admin(&staged.outcome().address, &staged.outcome().admin);
    let name = staged.outcome().site.to_string();
    let known = Config::load(&path)?.contexts.contains_key(&name);
    let done = context::commit_with(app, &name, context, staged)?;
    let how = if known { "now points to the restored site" } else { "is made" };
    note(&format!("context {name} in {} {how}", path.display()));
    Ok(done)
}

fn restored_json(done: &RestoredSite, dir: &Path) -> Value {
    json!({
        "site": done.site.as_str(),
        "controller": done.controller.to_string(),
        "address": done.address,
        "dir": dir,
        "backup_at_ms": moment_ms(done.at),
        "backup_revision": done.from.0,
        "revision": done.revision.0,
        "jobs_again": done.again,
        "jobs_lost": done.lost,
        "guests_ended": done.guests,
        "revocation_list": done.revocation_list,
        "records": backup_records::json(&done.records),
    })
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct BackupArgs {
    #[command(subcommand)]
    pub(crate) command: Option<BackupCommand>,
    /// The file to write, or a directory with --every or --keep; with --stale, any controller may
    /// supply the backup
    pub(crate) file: Option<PathBuf>,
    /// Overwrite the file if it exists
    #[arg(long, conflicts_with = "every")]
    pub(crate) force: bool,
    /// Keep running, and write a backup into the directory at this interval
    #[arg(long, value_parser = parse_span, value_name = "SPAN")]
    pub(crate) every: Option<Millis>,
    /// Write into a directory, and delete all but the newest N backups there; 28 with --every
    #[arg(long, value_name = "N", conflicts_with = "force",
        value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) keep: Option<u32>,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Verify a backup and show its contents
    Show {
        file: PathBuf,
        #[command(flatten)]
        format: FormatArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// A file that `federation backup` wrote
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) listen: Listen,
    /// The directory with the site's signing key: that of any former controller, or a copy of its
    /// `authority` directory
    #[arg(long, value_name = "DIR")]
    pub(crate) authority: PathBuf,
    /// Restore even if the site's old controllers are still running
    #[arg(long)]
    pub(crate) force: bool,
    /// Raise the backup of an earlier site version to this release's, like `upgrade finalize`
    #[arg(long)]
    pub(crate) finalize: bool,
    /// Restore even if files in the directory `SITE.records` beside the backup are missing or damaged
    #[arg(long)]
    pub(crate) skip_unreadable_records: bool,
    /// Do not save an administrator's context in your configuration file
    #[arg(long)]
    pub(crate) no_context: bool,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
    #[command(flatten)]
    pub(crate) settings: OldSettingsArgs,
    #[command(flatten)]
    pub(crate) store: AdoptionArgs,
}
