//! `federation backup …` and `federation restore`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use federation_client::display::{self, moment, moment_ms};
use federation_client::{Client, ClientResult, Target};
use federation_controller::{
    BackupMeta, BackupWriter, PendingRestore, RestoreOptions, RestoredSite, Staged, disk_name,
    read_backup,
};
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::unit::Millis;
use specs::wire::client::{BackupOpen, BackupPiece, BackupRead, ControllerStatus, Empty};
use specs::wire::method::rpc;

use super::args::Listen;
use super::old_settings::OldSettingsArgs;
use super::{absolute, how_to_run};
use crate::app::{App, unless_interrupted};
use crate::context::{self, Config, Context};
use crate::error::{Failure, Outcome, note_change, refused};
use crate::options::{Format, FormatArgs, parse_span};
use crate::output::{self, note};
use crate::store::setup::{Adopter, Adoption, AdoptionArgs};

/// How many times a backup is attempted if its controller becomes unavailable.
const TRIES: u32 = 3;
/// How long to wait for a response from a controller that the backup lists.
const PROBE_SPAN: Millis = Millis(2_000);
/// The file name suffix of backups in a directory.
const SUFFIX: &str = ".spillway-backup";
/// The length of the timestamp in the name of a backup.
const TIME_LENGTH: usize = "2026-12-20T143000.000Z".len();
/// A shorter interval is probably a typo, and would rotate out all older backups.
const EVERY_MIN: Millis = Millis(1_000);
/// How many backups `--every` keeps without `--keep`.
const KEEP_DEFAULT: u32 = 28;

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
    let mut file = absolute(&file)?;
    if args.keep.is_some() {
        file = dated_file(app, &file, &prepare_directory(app, &file)?);
    }
    BackupWriter::check(&file, args.force).map_err(refused)?;
    let replaces = file.exists();
    let is_stale = app.global().stale;
    let mut client = app.consistent_client()?;
    let writing = write(&mut client, &file, is_stale, args.force);
    let (meta, bytes) = unless_interrupted(Box::pin(writing), String::new).await?;
    client.close().await;
    note_change();
    if replaces {
        note(&format!("the earlier {} is replaced", file.display()));
    }
    if let Some(keep) = args.keep {
        remove_old(&file, meta.site.as_str(), keep);
    }
    let output = app.output(args.format);
    if output.format() == Format::Json {
        let mut body = meta_json(&meta);
        if let Some(body) = body.as_object_mut() {
            body.insert("file".into(), file.display().to_string().into());
            body.insert("bytes".into(), bytes.into());
        }
        return output.document("Backup", body);
    }
    let site = &meta.site;
    let revision = meta.revision;
    note(&format!("{site} at revision {revision}, {bytes} bytes, from {}", meta.controller));
    if is_stale {
        note("the backup may be outdated: no leader confirmed it");
    }
    note(
        "the backup contains no keys: keep a copy of a controller's `authority` directory \
         elsewhere",
    );
    note(
        "the backup does not include archived jobs: copy a controller's `archive` directory as \
         well",
    );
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
    let site = prepare_directory(app, dir)?;
    let work = async {
        loop {
            let begun = app.env().clock.now();
            let file = dated_file(app, dir, &site);
            match write_scheduled(app, &file).await {
                Ok(bytes) => {
                    note(&format!("{}: {bytes} bytes", file.display()));
                    remove_old(&file, &site, keep);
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

/// Creates a directory for backups, and returns the site's name: several sites may share the
/// directory.
fn prepare_directory(app: &App, dir: &Path) -> Outcome<String> {
    let site = app.target()?.credentials.identity().site().map(ToString::to_string);
    fabric_daemon::private::create_dir(dir).map_err(|error| Failure::file("make", dir, &error))?;
    Ok(site.unwrap_or_default())
}

fn dated_file(app: &App, dir: &Path, site: &str) -> PathBuf {
    let at = moment(app.env().clock.wall()).replace(':', "");
    dir.join(format!("{site}-{at}{SUFFIX}"))
}

async fn write_scheduled(app: &App, file: &Path) -> Outcome<u64> {
    BackupWriter::check(file, false).map_err(refused)?;
    let mut client = app.consistent_client()?;
    let written = Box::pin(write(&mut client, file, false, false)).await;
    client.close().await;
    written.map(|(_, bytes)| bytes)
}

/// True if a file is a backup of the site, by its name:
/// `berlin-2026-12-20T143000.000Z.spillway-backup`.
fn is_backup_of(name: &str, site: &str) -> bool {
    let time =
        name.strip_suffix(SUFFIX).and_then(|name| name.strip_prefix(site)?.strip_prefix('-'));
    time.is_some_and(|time| time.len() == TIME_LENGTH && time.ends_with('Z'))
}

/// Removes all but the newest backups of the site. Files that are dated after `written` come from a
/// wrong clock; they stay, and do not count.
fn remove_old(written: &Path, site: &str, keep: u32) {
    let Some(dir) = written.parent() else { return };
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let ours = entries.filter(|entry| is_backup_of(&entry.file_name().to_string_lossy(), site));
    let mut all: Vec<PathBuf> =
        ours.map(|entry| entry.path()).filter(|path| path.as_path() <= written).collect();
    all.sort();
    let old = all.len().saturating_sub(usize::try_from(keep).unwrap_or(usize::MAX));
    for path in all.iter().take(old) {
        match std::fs::remove_file(path) {
            Ok(()) => note(&format!("deleted the old backup {}", path.display())),
            Err(error) => note(&format!("cannot remove {}: {error}", path.display())),
        }
    }
}

async fn write(
    client: &mut Client,
    file: &Path,
    is_stale: bool,
    replaces: bool,
) -> Outcome<(BackupMeta, u64)> {
    let mut tries = 1;
    loop {
        match write_once(client, file, is_stale, replaces).await {
            Err(failure) if tries < TRIES && is_gone(&failure) => {
                note(&format!("restarting the backup: {}", failure.message()));
                tries += 1;
            }
            outcome => return outcome,
        }
    }
}

/// True if the controller no longer holds the state that was being read.
fn is_gone(failure: &Failure) -> bool {
    failure.code().is_some_and(|code| code.is_retryable() || code == FaultCode::NotFound)
}

async fn write_once(
    client: &mut Client,
    file: &Path,
    is_stale: bool,
    replaces: bool,
) -> Outcome<(BackupMeta, u64)> {
    let request = BackupOpen { stale: is_stale };
    let opened = client.call(rpc::BackupOpen, &request).await?;
    let meta = BackupMeta::of(&opened, is_stale);
    let mut writer = BackupWriter::create(file, &meta, replaces).map_err(refused)?;
    let disk = disk_name(file.parent().unwrap_or(file));
    for piece in 0.. {
        let request = BackupRead { backup: opened.backup, piece, disk: disk.clone() };
        let BackupPiece { data, last } = client.call(rpc::BackupRead, &request).await?;
        if last {
            break;
        }
        writer.push(&data.0).map_err(refused)?;
    }
    let bytes = writer.finish().map_err(refused)?;
    Ok((meta, bytes))
}

fn show(app: &App, file: &Path, format: FormatArgs) -> Outcome<()> {
    let backup = read_backup(file).map_err(refused)?;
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
    let old = args.settings.read()?.or_near(&args.authority);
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
    };
    let pending = PendingRestore::check(app.env(), options).map_err(refused)?;
    check_gone(app, &pending, args.force).await?;
    let pending_addresses = pending.old_addresses();
    let old_dir = Some(args.authority.as_path());
    let adopter = Adopter {
        dir: &dir,
        listen,
        ca: pending.ca(),
        old_dir,
        restore: Some(&pending),
        is_forced: args.force,
    };
    args.store.check(app.env(), &adopter)?;
    let mut adoption = args.store.adopt(app.env(), &adopter, pending.built_in_store(|_| false))?;
    if let Some(adoption) = &mut adoption {
        args.store.inherit(&mut adoption.settings, |default| old.store(listen, &address, default));
    }
    let store = adoption.as_ref().and_then(|adoption| adoption.settings.as_ref());
    let staged = pending.stage(app.env(), store).map_err(refused)?;
    let done =
        if args.no_context { staged.commit().map_err(refused)? } else { commit(app, staged)? };
    note_change();
    old.note_differences(&dir, "");
    let output = app.output(args.format);
    if output.format() == Format::Json {
        let mut body = restored_json(&done, &dir);
        body["store"] = adoption.as_ref().map(Adoption::json).into();
        return output.document("Restored", body);
    }
    let RestoredSite { site, controller, again, lost, guests, .. } = &done;
    note(&format!(
        "site {site} is restored to {}, with {controller} as its only controller; later changes \
         are lost",
        moment(done.at)
    ));
    note(&format!(
        "{again} jobs are requeued, {lost} are marked as lost, {guests} jobs of peers were ended"
    ));
    note(&revocation_note(&done));
    if let Some(adoption) = &adoption {
        adoption.note(listen, &done.address);
    }
    note_next_steps(&done, &dir, &pending_addresses);
    output::line(&controller.to_string(), "\n")
}

fn note_next_steps(done: &RestoredSite, dir: &Path, old_addresses: &[String]) {
    note(
        "the old controllers must never run again: save their `archive`, `audit` and `usage`, \
         remove their directories, then run",
    );
    note(&format!("  {}", how_to_run(dir)));
    note("no job starts until all earlier leases and loans have expired; then add controllers");
    note(
        "backups do not include archived jobs: copy `archive` from an old controller's directory \
         into this one",
    );
    if !old_addresses.contains(&done.address) {
        note(&format!(
            "agents know only the old addresses, and need a new token to find {}: run `federation \
             node enroll NODE`, then start the agent with it",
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
    client.close().await;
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
        permanently, and keep the `authority` and `archive` directories of one: the restored \
        site needs them. --force restores anyway; nothing was changed";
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

#[cfg(test)]
mod tests {
    use specs::unit::Timestamp;

    use super::*;

    #[test]
    fn a_file_dated_in_the_future_does_not_replace_the_new_backup() {
        let dir = tempfile::tempdir().unwrap();
        let files = ["2025", "2026", "2099"]
            .map(|year| dir.path().join(format!("berlin-{year}-12-20T143000.000Z{SUFFIX}")));
        for file in &files {
            std::fs::write(file, "").unwrap();
        }
        remove_old(&files[1], "berlin", 1);
        assert_eq!(files.map(|file| file.exists()), [false, true, true]);
    }

    #[test]
    fn only_backups_of_the_same_site_are_rotated() {
        let name = |site: &str| format!("{site}-2026-12-20T143000.000Z{SUFFIX}");
        assert!(
            is_backup_of(&name("berlin"), "berlin") && is_backup_of(&name("berlin-2"), "berlin-2")
        );
        assert!(
            !is_backup_of(&name("berlin-2"), "berlin") && !is_backup_of(&name("giga"), "berlin")
        );
        assert!(
            !is_backup_of("berlin-notes.spillway-backup", "berlin")
                && !is_backup_of("berlin", "berlin")
        );
        let stamp = moment(Timestamp(1_797_777_000_000)).replace(':', "");
        assert_eq!(stamp.len(), TIME_LENGTH, "{stamp}");
    }
}
