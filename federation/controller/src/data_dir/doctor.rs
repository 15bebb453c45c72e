//! Diagnoses a data directory for `federation doctor`. It changes nothing, and the controller may
//! be running.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use fabric_quic::env::Env;
use federation_raft::Look;
use specs::unit::{Millis, Timestamp};

use crate::data_dir::file_system::{self, FileSystemKind};
use crate::data_dir::layout::DataDir;
use crate::data_dir::log_owner;
use crate::reachability::removal_check;

/// Syncs that are timed.
const SYNCS: u32 = 50;
/// The limit of the median sync latency. Every command waits for a sync.
const SYNC_GOOD: Millis = Millis(10);
/// A longer sync can cause an election.
const SYNC_BAD: Millis = Millis(500);
/// Two log segments and a snapshot can use up less free space than this.
const FREE_BYTES_GOOD: u64 = 1 << 30;
/// A segment of the log.
const FREE_BYTES_BAD: u64 = 128 << 20;
/// A third of a certificate's lifetime. With less time left it should have been renewed.
const CERTIFICATE_GOOD: Millis = Millis(30 * 24 * 3_600_000);

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    Ok,
    Warn,
    Bad,
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    pub level: Level,
    /// The stable name of the check.
    pub check: &'static str,
    /// A directory, a controller, or the site.
    pub place: String,
    pub detail: String,
    /// The advice; empty if there is nothing to do.
    pub advice: String,
}

/// Collects findings about one place.
#[derive(Debug)]
pub struct Findings {
    place: String,
    pub found: Vec<Finding>,
}

impl Findings {
    #[must_use]
    pub fn of(place: impl Into<String>) -> Self {
        Self { place: place.into(), found: Vec::new() }
    }

    fn push(&mut self, level: Level, check: &'static str, detail: String, advice: &str) {
        let place = self.place.clone();
        let advice = advice.to_owned();
        self.found.push(Finding { level, check, place, detail, advice });
    }

    pub fn ok(&mut self, check: &'static str, detail: impl Into<String>) {
        self.push(Level::Ok, check, detail.into(), "");
    }

    pub fn warn(&mut self, check: &'static str, detail: impl Into<String>, advice: &str) {
        self.push(Level::Warn, check, detail.into(), advice);
    }

    pub fn bad(&mut self, check: &'static str, detail: impl Into<String>, advice: &str) {
        self.push(Level::Bad, check, detail.into(), advice);
    }
}

/// Examines a controller's directory.
#[must_use]
pub fn examine(env: &Env, dir: &Path) -> Vec<Finding> {
    let mut findings = Findings::of(dir.display().to_string());
    let data_dir = match DataDir::load(env, dir) {
        Ok(data_dir) => {
            findings
                .ok("configuration", format!("controller {} of {}", data_dir.id, data_dir.site));
            Some(data_dir)
        }
        Err(error) if super::layout::awaits_authority(dir) => {
            findings.warn("configuration", error.to_string(), &error.fault().hint);
            None
        }
        Err(error) => {
            findings.bad("configuration", error.to_string(), &error.fault().hint);
            None
        }
    };
    if let Some(data_dir) = &data_dir {
        certificate(&mut findings, data_dir.credentials.not_after(), env.clock.wall());
    }
    if dir.join(removal_check::FILE).exists() {
        let advice = "stop it, keep its `archive` if another lacks it, and remove its directory";
        findings.bad("membership", "it was removed from its site and is inactive", advice);
    }
    secrets(&mut findings, dir);
    owner(&mut findings, dir);
    match federation_raft::look(dir) {
        Ok(look) => member(&mut findings, &look, data_dir.as_ref()),
        Err(error) => {
            findings.bad(
                "log",
                format!("it cannot be read: {error}"),
                "check the disk and the permissions",
            );
        }
    }
    file_system(&mut findings, env, dir);
    findings.found
}

/// Checks the remaining lifetime of a certificate.
pub fn certificate(findings: &mut Findings, until: Timestamp, now: Timestamp) {
    let name = "certificate";
    let left = Millis(until.minus(now).0);
    let days = left.0 / (24 * 3_600_000);
    if left == Millis::ZERO {
        let advice =
            "start the controller: it renews its certificate; compare its clock with others";
        findings.bad(name, "it has expired: no other controller accepts it", advice);
    } else if left < CERTIFICATE_GOOD {
        let advice = "it should renew at half of its lifetime: check the log of `federation \
            serve`, and the clock";
        findings.warn(name, format!("it expires in {days} days"), advice);
    } else {
        findings.ok(name, format!("valid for {days} days"));
    }
}

/// Checks the free disk space.
pub fn disk_space(findings: &mut Findings, free: u64) {
    let mib = free >> 20;
    let advice = "free space on the disk: the controller cannot commit changes without it";
    match free {
        FREE_BYTES_GOOD.. => findings.ok("free space", format!("{mib} MiB")),
        FREE_BYTES_BAD.. => findings.warn("free space", format!("only {mib} MiB"), advice),
        _ => findings.bad("free space", format!("only {mib} MiB"), advice),
    }
}

/// Checks that keys are readable only by their owner.
fn secrets(findings: &mut Findings, dir: &Path) {
    let mut open = Vec::new();
    for part in ["authority", "identity", "admin"] {
        for entry in fs::read_dir(dir.join(part)).into_iter().flatten().flatten() {
            let path = entry.path();
            let is_key = path.extension().is_some_and(|ending| ending == "key");
            let mode = entry.metadata().map_or(0, |metadata| metadata.permissions().mode());
            if is_key && mode & 0o077 != 0 {
                open.push(path.display().to_string());
            }
        }
    }
    if open.is_empty() {
        findings.ok("secrets", "readable by their owner alone");
    } else {
        let detail = format!("others may read {}", open.join(", "));
        findings.bad(
            "secrets",
            detail,
            "run `chmod 600` on them, and treat the keys as compromised",
        );
    }
}

fn owner(findings: &mut Findings, dir: &Path) {
    match log_owner::look(dir) {
        Ok(Some(owner)) => findings.ok("ownership", format!("the log is that of {owner}")),
        Ok(None) => findings.ok("ownership", "there is no log yet"),
        Err(error) => findings.bad("ownership", error.to_string(), &error.fault().hint),
    }
}

fn member(findings: &mut Findings, look: &Look, data_dir: Option<&DataDir>) {
    match &look.held_by {
        Some(process) => findings.ok("process", format!("in use by process {process}")),
        None => findings.ok("process", "no controller is running in it"),
    }
    log(findings, look);
    for note in &look.notes {
        let detail = format!("the controller left a note: {note}");
        findings.warn("notes", detail, "read the file of that name beside the log");
    }
    let Some((name, read)) = &look.snapshot else {
        findings.ok("snapshot", "there is none yet");
        if look.purged.is_some() {
            findings.bad("snapshot", "the log begins after a snapshot that is not there", REPLACE);
        }
        return;
    };
    let snapshot = match read {
        Ok(snapshot) => snapshot,
        Err(why) => {
            findings.bad("snapshot", format!("{name} is unusable: {why}"), REPLACE);
            return;
        }
    };
    let mib = snapshot.bytes >> 20;
    findings.ok("snapshot", format!("{name}: up to entry {}, {mib} MiB", snapshot.index));
    let site = snapshot.state.own().cloned();
    if let (Some(data_dir), Some(site)) = (data_dir, site)
        && site != data_dir.site
    {
        let detail = format!("the snapshot is of site {site}, the directory of {}", data_dir.site);
        findings.bad("snapshot", detail, "restore this controller's own directory");
    }
    match look.purged {
        Some(purged) if purged > snapshot.index => {
            let detail = format!(
                "the log begins after entry {purged}, and the snapshot ends at {}",
                snapshot.index
            );
            findings.bad("log and snapshot", detail, REPLACE);
        }
        Some(_) | None => findings.ok("log and snapshot", "they fit together"),
    }
}

const REPLACE: &str = "do not delete anything: `federation controller replace` puts another \
                       controller with a new id in its place";

fn log(findings: &mut Findings, look: &Look) {
    let Some(report) = &look.log else {
        findings.ok("log", "there is none yet");
        return;
    };
    if let Some(damage) = &report.damage {
        findings.bad("log", damage.to_string(), REPLACE);
        return;
    }
    if let Some(why) = &look.nonsense {
        findings.bad("log", format!("it is invalid: {why}"), REPLACE);
        return;
    }
    let segments = report.segments.len();
    let mib = report.used_bytes() >> 20;
    let entries = look.entries.map_or_else(
        || "no entries".to_owned(),
        |(first, last)| format!("entries {first} to {last}"),
    );
    findings.ok("log", format!("{segments} segments, {mib} MiB, {entries}"));
    if report.torn_tail.is_some() && look.held_by.is_none() {
        let detail = "its end was never acknowledged, and is cut off at the next start";
        findings.ok("log", detail);
    }
}

fn file_system(findings: &mut Findings, env: &Env, dir: &Path) {
    let advice = "keep the directory on a local disk";
    match file_system::kind(dir) {
        Ok(FileSystemKind::Usual) => findings.ok("file system", "of a disk"),
        Ok(FileSystemKind::Volatile(name)) => {
            let detail = format!("{name}: its data may not survive a reboot");
            findings.warn("file system", detail, advice);
        }
        Ok(FileSystemKind::Remote(name)) => {
            let detail = format!("{name}: its fsync and locks may be unreliable");
            findings.warn("file system", detail, advice);
        }
        Err(error) => findings.warn("file system", format!("unknown: {error}"), advice),
    }
    if let Some(free) = file_system::free_bytes(dir) {
        disk_space(findings, free);
    }
    let advice = "use a faster disk, or one with less other load";
    match file_system::sync_times(env, dir, SYNCS) {
        Ok(times) => {
            let median = times.median;
            let longest = times.longest;
            let detail = format!("{median} ms, at most {longest} ms, of {SYNCS}");
            if longest >= SYNC_BAD || median > SYNC_GOOD {
                let advice = format!(
                    "{advice}; if the leader changes often, raise `[raft] election_timeout_millis`"
                );
                findings.warn("sync latency", detail, &advice);
            } else {
                findings.ok("sync latency", detail);
            }
        }
        Err(error) => {
            findings.bad("sync latency", format!("it cannot be written: {error}"), advice)
        }
    }
}
