//! The files of each attempt on disk.
//!
//! ```text
//!   attempts/<lease>/record       whose attempt it is; there before anything is started
//!                   /task-<n>.out, task-<n>.err
//!                   /work         the job's own: where its tasks start if it names no other place, to empty as they like
//!                   /checkpoint   touched by the job when it has saved its work
//!                   /supervisor   a socket, where the agent's next process finds the attempt
//!                   /hosts, hosts.mpich   the job's nodes, for launchers
//!                   /spillway-rsh, gang   the remote shell, and the socket where it finds its supervisor
//!                   /exit         how it ended; there once every process is gone
//!                   /forgotten    the controllers have the end
//!                   /sent         and the last of its output
//! ```
//!
//! All this outlasts the agent and its supervisors. A loss of power may take what is younger than some seconds: the agent's next
//! life has another number then, and no lease of this one is started in it. Attempts that wrote something are synced when they end, and
//! so are ends that the controllers do not have at once.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use specs::codec::Message;
use specs::id::{Epoch, Incarnation, JobId, LeaseId, SiteId};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{AttemptPhase, AttemptReport, Ending, LogStream, Outcome};

use crate::attempt::protocol::{Assignment, ExitRecord};
use crate::data_dir::atomic_file;

/// Attempts whose output is kept after the controllers have their end.
const KEPT_MAX: usize = 1_000;
/// How long it is tried to send the last of it home.
pub(crate) const SEND_SPAN: Millis = Millis(24 * 3_600_000);
/// How long it is kept at most.
const KEPT_SPAN: Millis = Millis(7 * 24 * 3_600_000);
/// Room that is made for the exit record before anything runs.
const EXIT_RECORD_BYTES: u16 = 4_096;

/// With less room than this, nothing new is started.
const ROOM_MIN_BYTES: u64 = 4 << 20;
/// With less room than this, a write may not be taken.
const FULL_BYTES: u64 = 64 << 10;

const PROBE: &str = "probe";
const SUPERVISOR: &str = "supervisor";
const GANG: &str = "gang";
const RECORD: &str = "record";
const WORK: &str = "work";
const CHECKPOINT: &str = "checkpoint";
const EXIT: &str = "exit";
const FORGOTTEN: &str = "forgotten";
const SENT: &str = "sent";

specs::message! {
    /// The attempt that a directory belongs to.
    pub struct AttemptRecord {
        1 => lease: LeaseId,
        2 => job: JobId,
        3 => epoch: Epoch,
        4 => incarnation: Incarnation,
        5 => tasks: u32,
        6 => created_at: Timestamp,
        7 => home: SiteId,
        /// How many nodes the whole attempt has; zero from an earlier release.
        8 => nodes: u32,
    }
}

/// The attempts of one agent.
#[derive(Debug, Clone)]
pub(crate) struct Attempts {
    directory: PathBuf,
}

impl Attempts {
    /// The attempts below an agent's directory.
    pub(crate) fn below(directory: &Path) -> Self {
        Self { directory: directory.join("attempts") }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Where everything of an attempt is.
    pub(crate) fn path(&self, lease: LeaseId) -> PathBuf {
        self.directory.join(lease.to_string())
    }

    /// What the job may do with as it likes.
    pub(crate) fn work(&self, lease: LeaseId) -> PathBuf {
        self.path(lease).join(WORK)
    }

    /// The file with a task's output.
    pub(crate) fn output(&self, lease: LeaseId, task: u32, stream: LogStream) -> PathBuf {
        let ending = match stream {
            LogStream::Stdout => "out",
            LogStream::Stderr => "err",
        };
        self.path(lease).join(format!("task-{task}.{ending}"))
    }

    /// The file that a job touches when it has saved its work. Nobody else makes it.
    pub(crate) fn checkpoint(&self, lease: LeaseId) -> PathBuf {
        self.path(lease).join(CHECKPOINT)
    }

    pub(crate) fn create_all(&self) -> io::Result<()> {
        directory_builder().recursive(true).create(&self.directory)?;
        self.directory.parent().map_or(Ok(()), atomic_file::sync)
    }

    /// Tries what every start needs: a directory with a file in it, and some room besides.
    pub(crate) fn probe(&self) -> io::Result<()> {
        let path = self.directory.join(PROBE);
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        directory_builder().create(&path)?;
        let written = fs::write(path.join(EXIT), vec![0; usize::from(EXIT_RECORD_BYTES)]);
        fs::remove_dir_all(&path)?;
        written?;
        match self.disk_free() {
            Some(free) if free < ROOM_MIN_BYTES => Err(rustix::io::Errno::NOSPC.into()),
            Some(_) | None => Ok(()),
        }
    }

    /// True if a task that writes here may lose what it writes.
    pub(crate) fn is_full(&self) -> bool {
        let Ok(disk) = rustix::fs::statvfs(&self.directory) else { return false };
        let is_root = rustix::process::geteuid().is_root();
        let blocks = if is_root { disk.f_bfree } else { disk.f_bavail };
        let is_locked = disk.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY);
        is_locked || blocks.saturating_mul(disk.f_frsize) < FULL_BYTES
    }

    /// Makes the directory of an attempt that is about to start, so that a lease that was started once is never started
    /// again.
    ///
    /// # Errors
    /// `AlreadyExists` for an attempt that was there before.
    pub(crate) fn create(&self, it: &Assignment, at: Timestamp) -> io::Result<()> {
        let path = self.path(it.lease);
        directory_builder().create(&path)?;
        let record = AttemptRecord {
            lease: it.lease,
            job: it.job,
            epoch: it.epoch,
            incarnation: it.incarnation,
            tasks: it.launch.spec.tasks_per_node,
            created_at: at,
            home: it.home.clone(),
            nodes: it.launch.spec.nodes,
        };
        let written = atomic_file::reserve(&path.join(EXIT), EXIT_RECORD_BYTES)
            .and_then(|()| directory_builder().create(path.join(WORK)))
            .and_then(|()| atomic_file::fill(&path.join(RECORD), &record.encode()));
        if written.is_err() {
            // Nothing was started, and a full disk needs the room.
            let _ = fs::remove_dir_all(&path);
        }
        written
    }

    pub(crate) fn record(&self, lease: LeaseId) -> Option<AttemptRecord> {
        let bytes = fs::read(self.path(lease).join(RECORD)).ok()?;
        AttemptRecord::decode(&bytes).ok().filter(|record| record.lease == lease)
    }

    /// How an attempt ended; none if it has not, or if nobody wrote it down.
    pub(crate) fn exit(&self, lease: LeaseId) -> Option<ExitRecord> {
        // After a loss of power it may be empty, or zeros.
        let bytes = fs::read(self.path(lease).join(EXIT)).ok().filter(|it| !it.is_empty())?;
        ExitRecord::decode(&bytes).ok()
    }

    pub(crate) fn write_exit(&self, lease: LeaseId, exit: &ExitRecord) -> io::Result<()> {
        atomic_file::fill(&self.path(lease).join(EXIT), &exit.encode())
    }

    /// Makes an attempt that has ended outlast a loss of power, but for its output.
    pub(crate) fn sync(&self, lease: LeaseId) -> io::Result<()> {
        let path = self.path(lease);
        for path in [&path.join(RECORD), &path.join(EXIT), &path, &self.directory] {
            atomic_file::sync(path)?;
        }
        Ok(())
    }

    /// True if no task of an attempt wrote anything.
    pub(crate) fn is_silent(&self, lease: LeaseId, tasks: u32) -> bool {
        let is_empty = |path: PathBuf| fs::metadata(path).is_ok_and(|it| it.len() == 0);
        (0..tasks).all(|task| {
            [LogStream::Stdout, LogStream::Stderr]
                .into_iter()
                .all(|stream| is_empty(self.output(lease, task, stream)))
        })
    }

    /// Where the supervisor of an attempt can be found.
    pub(crate) fn open_door(&self, lease: LeaseId) -> io::Result<UnixListener> {
        self.listen(lease, SUPERVISOR)
    }

    /// Listens for the attempt's remote shell clients.
    pub(crate) fn listen_for_gang(&self, lease: LeaseId) -> io::Result<UnixListener> {
        self.listen(lease, GANG)
    }

    pub(crate) fn connect_to_gang(&self, lease: LeaseId) -> io::Result<UnixStream> {
        let (_folder, path) = self.socket_path(lease, GANG)?;
        UnixStream::connect(path)
    }

    fn listen(&self, lease: LeaseId, name: &str) -> io::Result<UnixListener> {
        let (_folder, path) = self.socket_path(lease, name)?;
        let listener = UnixListener::bind(path)?;
        listener.set_nonblocking(true)?;
        Ok(listener)
    }

    /// Attempts that have not ended, as far as is known, and whose supervisors can be found.
    pub(crate) fn with_door(&self) -> Vec<LeaseId> {
        let has_door = |lease: &LeaseId| {
            let path = self.path(*lease);
            path.join(SUPERVISOR).exists() && !path.join(EXIT).exists()
        };
        self.leases().unwrap_or_default().into_iter().filter(has_door).collect()
    }

    /// Connects to the supervisor of an attempt.
    pub(crate) fn knock(&self, lease: LeaseId) -> io::Result<UnixStream> {
        let (_folder, path) = self.socket_path(lease, SUPERVISOR)?;
        UnixStream::connect(path)
    }

    /// By way of the open folder: the path of a socket must be short.
    fn socket_path(&self, lease: LeaseId, name: &str) -> io::Result<(File, PathBuf)> {
        let folder = File::open(self.path(lease))?;
        let path = format!("/proc/self/fd/{}/{name}", folder.as_raw_fd());
        Ok((folder, path.into()))
    }

    /// The controllers have the end of an attempt.
    pub(crate) async fn forget(&self, lease: LeaseId) -> io::Result<()> {
        match tokio::fs::File::create(self.path(lease).join(FORGOTTEN)).await {
            // It was refused before it had a directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.map(drop),
        }
    }

    /// The job's home keeps the last of an attempt's output.
    pub(crate) fn mark_sent(&self, lease: LeaseId) -> io::Result<()> {
        File::create(self.path(lease).join(SENT)).map(drop)
    }

    pub(crate) fn is_sent(&self, lease: LeaseId) -> bool {
        self.path(lease).join(SENT).exists()
    }

    /// Attempts that earlier processes of the agent left and no controller has heard of, but for those that run on. The
    /// caller has ended their processes.
    pub(crate) fn left_behind(
        &self,
        at: Timestamp,
        adopted: &BTreeSet<LeaseId>,
    ) -> io::Result<Vec<AttemptReport>> {
        let mut reports = Vec::new();
        for lease in self.leases()?.into_iter().filter(|lease| !adopted.contains(lease)) {
            let path = self.path(lease);
            let Some(record) = self.record(lease) else {
                // Nothing was started, since the record comes first; or a loss of power took what it wrote, too.
                fs::remove_dir_all(path)?;
                continue;
            };
            let exit = self.exit(lease).unwrap_or_else(|| {
                let outcome = Outcome::of(Ending::Lost, "its agent ended");
                let started_at = record.created_at;
                let exit = ExitRecord { outcome, started_at, ended_at: at, is_silent: false };
                if let Err(error) = self.write_exit(lease, &exit) {
                    tracing::warn!(%lease, %error, "cannot keep how an attempt ended");
                }
                exit
            });
            if path.join(FORGOTTEN).exists() {
                continue;
            }
            reports.push(AttemptReport {
                lease,
                phase: AttemptPhase::Ended,
                outcome: Some(exit.outcome),
                started_at: exit.started_at,
                ended_at: exit.ended_at,
            });
        }
        Ok(reports)
    }

    /// Every attempt that is on disk.
    pub(crate) fn records(&self) -> io::Result<Vec<AttemptRecord>> {
        Ok(self.leases()?.into_iter().filter_map(|lease| self.record(lease)).collect())
    }

    /// Attempts whose ends the controllers have, the oldest first; those last whose output is nowhere else.
    pub(crate) fn told(&self, now: Timestamp) -> io::Result<Vec<LeaseId>> {
        let all = self.forgotten()?.into_values();
        let (unsent, sent): (Vec<_>, Vec<_>) = all.partition(|lease| self.is_to_send(*lease, now));
        Ok(sent.into_iter().chain(unsent).collect())
    }

    /// True if the home may still get the last of an attempt's output.
    pub(crate) fn is_to_send(&self, lease: LeaseId, now: Timestamp) -> bool {
        let is_recent = |ended_at| now.minus(ended_at) < Timestamp(SEND_SPAN.0);
        let is_due = |it: ExitRecord| !it.is_silent && is_recent(it.ended_at);
        !self.is_sent(lease) && self.exit(lease).is_some_and(is_due)
    }

    fn forgotten(&self) -> io::Result<BTreeMap<(Timestamp, LeaseId), LeaseId>> {
        let mut forgotten = BTreeMap::new();
        for lease in self.leases()? {
            let path = self.path(lease);
            if path.join(FORGOTTEN).exists() {
                let ended_at = self.exit(lease).map_or(Timestamp(0), |exit| exit.ended_at);
                forgotten.insert((ended_at, lease), lease);
            }
        }
        Ok(forgotten)
    }

    /// Attempts whose output has been kept for long enough.
    pub(crate) fn outdated(&self, now: Timestamp) -> io::Result<Vec<LeaseId>> {
        let forgotten = self.forgotten()?;
        let surplus = forgotten.len().saturating_sub(KEPT_MAX);
        let old = |ended_at: Timestamp| now.minus(ended_at) > Timestamp(KEPT_SPAN.0);
        let outdated = forgotten.into_iter().enumerate();
        let outdated = outdated.filter(|(nth, ((ended_at, _), lease))| {
            old(*ended_at) || (*nth < surplus && !self.is_to_send(*lease, now))
        });
        Ok(outdated.map(|(_, (_, lease))| lease).collect())
    }

    /// Bytes that may still be written here.
    pub(crate) fn disk_free(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(&self.directory).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn leases(&self) -> io::Result<Vec<LeaseId>> {
        let mut leases = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let name = entry?.file_name();
            let lease = name.to_str().and_then(|name| name.parse::<LeaseId>().ok());
            leases.extend(lease.filter(|lease| *lease.to_string() == *name));
        }
        leases.sort_unstable();
        Ok(leases)
    }
}

fn directory_builder() -> DirBuilder {
    let mut builder = DirBuilder::new();
    builder.mode(0o700);
    builder
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_that_is_nowhere_else_stays_when_many_attempts_have_followed() {
        let directory = tempfile::tempdir().unwrap();
        let attempts = Attempts::below(directory.path());
        let now = Timestamp(SEND_SPAN.0 * 9);
        let ended = |lease: u64, ended_at| {
            let lease = LeaseId(lease);
            let outcome = Outcome::exited(0, 0);
            fs::create_dir_all(attempts.path(lease)).unwrap();
            let exit = ExitRecord { outcome, started_at: now, ended_at, is_silent: false };
            attempts.write_exit(lease, &exit).unwrap();
            File::create(attempts.path(lease).join(FORGOTTEN)).unwrap();
            lease
        };
        let ago = |span: u64| Timestamp(now.0 - span);
        let late = ended(1, ago(SEND_SPAN.0 + 1));
        let unsent = ended(2, ago(9_000));
        let sent = ended(3, ago(8_000));
        for lease in 0..KEPT_MAX as u64 {
            let lease = ended(10 + lease, ago(7_000));
            attempts.mark_sent(lease).unwrap();
        }
        attempts.mark_sent(sent).unwrap();
        assert_eq!(attempts.outdated(now).unwrap(), [late, sent]);
        assert_eq!(attempts.told(now).unwrap().last(), Some(&unsent), "the last to go");
    }

    #[test]
    fn the_output_of_a_told_attempt_stays_although_a_loss_of_power_took_its_end() {
        let directory = tempfile::tempdir().unwrap();
        let attempts = Attempts::below(directory.path());
        let lease = LeaseId(3);
        let now = Timestamp(KEPT_SPAN.0 * 2);
        fs::create_dir_all(attempts.path(lease)).unwrap();
        let record = AttemptRecord {
            lease,
            job: JobId(1),
            epoch: Epoch(1),
            incarnation: Incarnation(1),
            tasks: 1,
            created_at: now,
            home: "berlin".parse().unwrap(),
            nodes: 1,
        };
        atomic_file::fill(&attempts.path(lease).join(RECORD), &record.encode()).unwrap();
        File::create(attempts.path(lease).join(FORGOTTEN)).unwrap();
        for left in [vec![], vec![0; 40]] {
            fs::write(attempts.path(lease).join(EXIT), left).unwrap();
            assert_eq!(attempts.exit(lease), None);
            assert_eq!(attempts.left_behind(now, &BTreeSet::new()).unwrap(), []);
            assert_eq!(attempts.outdated(now).unwrap(), []);
        }
    }
}
