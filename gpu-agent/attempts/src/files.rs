//! The files of each attempt on disk.
//!
//! ```text
//!   attempts/<lease>/record       the job and epoch; written before anything starts
//!                   /task-<n>.out, task-<n>.err
//!                   /work         the default working directory, which the job may empty
//!                   /checkpoint   touched by the job when it has saved a checkpoint
//!                   /last-checkpoint   that file of an isolated attempt, after its end
//!                   /progress     touched by the job when it has made progress
//!                   /setup-<phase>   how far its setup step is
//!                   /gpu-fault    the first hardware fault of its GPUs
//!                   /supervisor   the socket by which the agent's next process adopts the attempt
//!                   /sessions     the socket by which the agent opens sessions
//!                   /hosts, hosts.mpich   the job's nodes, for launchers
//!                   /spillway-rsh, gang   the remote shell, and its socket to the supervisor
//!                   /private      of an isolated attempt: its /tmp, /var/tmp and checkpoint file
//!                   /script-tmp   the `SLURM_TMPDIR` of a batch script that is not isolated
//!                   /container    what is needed to read the work folder of a container
//!                   /secrets      a link to its secret files in memory, if it is not isolated
//!                   /cgroups      the paths of its cgroups, until the agent has seen them removed
//!                   /exit         the outcome; written once every process is gone
//!                   /forgotten    the controllers have the outcome
//!                   /sent         the job's home has the output
//!   attempts/spare-<pid>          prepared by an idle supervisor; becomes its next attempt
//!   job-calls                     the socket by which supervisors pass on their scripts' requests
//!   staging/<lease>               the job's files while they are fetched; becomes `work`
//!   outbox/<lease>                its files that no store has yet; the attempt stays meanwhile
//!   file-cache/<lease>            its outbox and work folder, for the job's next attempt
//!   input-cache, input-overflow   unpacked data sets and uploads, which attempts share
//! ```
//!
//! These files outlive the agent and its supervisors. A power loss may lose the last few seconds.
//! The agent then has a new incarnation, in which no lease of the previous one is started. Attempts
//! with output are synced when they end, and so are outcomes that the controllers do not receive at
//! once.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use gpu_agent_machine::data_dir::atomic_file;
use specs::codec::Message;
use specs::id::{Epoch, GpuIndex, Incarnation, JobId, LeaseId, SiteId};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{AttemptPhase, AttemptReport, Cause, Ending, LogStream, Outcome};
use specs::wire::failure::GpuFault;

use crate::protocol::{Assignment, ExitRecord};
use crate::system::{directory_tree, socket_file};

/// The most attempts whose output is cache after the controllers have their outcome.
const RETAINED_MAX: usize = 1_000;
/// How long the upload of an attempt's output is retried.
pub(crate) const SEND_SPAN: Millis = Millis(24 * 3_600_000);
/// How long output is cache at most.
const RETENTION_SPAN: Millis = Millis(7 * 24 * 3_600_000);
/// The space that is reserved for the exit record before anything runs.
const EXIT_RECORD_BYTES: u16 = 4_096;

/// With less free space than this, nothing new is started.
const FREE_BYTES_MIN: u64 = 4 << 20;
/// With less free space than this, a write may fail.
const FULL_BYTES: u64 = 64 << 10;
/// The target for free space: the disk's size divided by this, but at most [`FREE_BYTES`].
pub(crate) const FREE_SHARE: u64 = 10;
pub(crate) const FREE_BYTES: u64 = 2 << 30;

const PROBE: &str = "probe";
const SPARE_PREFIX: &str = "spare-";
const SUPERVISOR: &str = "supervisor";
const JOB_CALLS: &str = "job-calls";
const SESSIONS: &str = "sessions";
pub(crate) const GANG: &str = "gang";
pub(crate) const HOSTS: &str = "hosts";
pub(crate) const MPICH_HOSTS: &str = "hosts.mpich";
pub(crate) const REMOTE_SHELL: &str = "spillway-rsh";
const RECORD: &str = "record";
pub(crate) const WORK: &str = "work";
const CHECKPOINT: &str = "checkpoint";
const LAST_CHECKPOINT: &str = "last-checkpoint";
const PRIVATE_CHECKPOINT: &str = "private/saved/checkpoint";
const PROGRESS: &str = "progress";
const GPU_FAULT: &str = "gpu-fault";
pub(crate) const PRIVATE: &str = "private";
pub(crate) const PRIVATE_TMP: &str = "private/tmp";
pub(crate) const PRIVATE_VAR_TMP: &str = "private/var-tmp";
pub(crate) const PRIVATE_CHECKPOINTS: &str = "private/saved";
pub(crate) const CGROUPS: &str = "cgroups";
const CONTAINER: &str = "container";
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
        /// The number of nodes of the whole attempt; zero from an earlier release.
        8 => nodes: u32,
        /// Empty from an earlier release.
        9 => gpus: Vec<GpuIndex>,
    }

    /// How an attempt's container sees its work folder.
    #[derive(Default)]
    pub struct ContainerRecord {
        /// The image's working directory, if the work folder is its writable layer.
        1 => workdir: String,
        /// The user ids on the node for the users of the container other than root.
        2 => first_uid: u32,
        3 => uid_count: u32,
    }
}

/// The attempts of one agent.
#[derive(Debug, Clone)]
pub struct Attempts {
    directory: PathBuf,
}

impl Attempts {
    /// The attempts below an agent's directory.
    pub fn below(directory: &Path) -> Self {
        Self { directory: directory.join("attempts") }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// The directory of an attempt.
    pub fn path(&self, lease: LeaseId) -> PathBuf {
        self.directory.join(lease.to_string())
    }

    /// The default working directory, which belongs to the job.
    pub(crate) fn work(&self, lease: LeaseId) -> PathBuf {
        self.path(lease).join(WORK)
    }

    /// The file with a task's output.
    pub fn output(&self, lease: LeaseId, task: u32, stream: LogStream) -> PathBuf {
        self.path(lease).join(output_name(task, stream))
    }

    /// The file that a job touches when it has saved a checkpoint. Only the job creates it.
    pub(crate) fn checkpoint(&self, lease: LeaseId) -> PathBuf {
        self.path(lease).join(CHECKPOINT)
    }

    /// The same for an isolated attempt, which cannot write to the attempt's directory.
    pub(crate) fn private_checkpoint(&self, lease: LeaseId) -> PathBuf {
        self.path(lease).join(PRIVATE_CHECKPOINT)
    }

    /// The places of that file in an attempt's directory. It only moves to a later one.
    pub(crate) const fn checkpoint_names() -> [&'static str; 3] {
        [CHECKPOINT, PRIVATE_CHECKPOINT, LAST_CHECKPOINT]
    }

    /// Deletes the private directories. The last checkpoint may not have been collected yet.
    pub(crate) fn remove_private(&self, lease: LeaseId) -> io::Result<()> {
        let announcement = self.private_checkpoint(lease);
        if announcement.symlink_metadata().is_ok_and(|it| it.is_file())
            && self.outbox(lease).exists()
        {
            fs::rename(announcement, self.path(lease).join(LAST_CHECKPOINT))?;
        }
        directory_tree::remove(&self.script_tmp(lease))?;
        directory_tree::remove(&self.private(lease))
    }

    /// The file that a job touches when it has made progress. Only the job creates it.
    pub(crate) fn progress(&self, lease: LeaseId) -> PathBuf {
        self.path(lease).join(PROGRESS)
    }

    /// The same for an isolated attempt.
    pub(crate) fn private_progress(&self, lease: LeaseId) -> PathBuf {
        self.path(lease).join(PRIVATE_CHECKPOINTS).join(PROGRESS)
    }

    pub(crate) fn has_exceeded_disk_limit(&self, lease: LeaseId) -> bool {
        self.exit(lease).is_some_and(|exit| exit.outcome.cause() == Some(Cause::DiskLimit))
    }

    /// True if a work folder above its limit is about to be deleted. A notebook's is saved first.
    pub(crate) fn has_excess_to_delete(&self) -> bool {
        let mut sending = leases_in(&self.outbox_directory()).unwrap_or_default().into_iter();
        sending.any(|lease| self.has_exceeded_disk_limit(lease) && self.work(lease).exists())
    }

    pub(crate) fn script_tmp(&self, lease: LeaseId) -> PathBuf {
        self.path(lease).join("script-tmp")
    }

    pub fn gpu_fault(&self, lease: LeaseId) -> Option<GpuFault> {
        let bytes = fs::read(self.path(lease).join(GPU_FAULT)).ok()?;
        GpuFault::decode(&bytes).ok().filter(|fault| fault.lease == lease)
    }

    pub async fn write_gpu_fault(&self, fault: &GpuFault) -> io::Result<()> {
        tokio::fs::write(self.path(fault.lease).join(GPU_FAULT), fault.encode()).await
    }

    pub(crate) fn staging_directory(&self) -> PathBuf {
        self.directory.with_file_name("staging")
    }

    pub(crate) fn staging(&self, lease: LeaseId) -> PathBuf {
        self.staging_directory().join(lease.to_string())
    }

    pub(crate) fn cache_directory(&self) -> PathBuf {
        self.directory.with_file_name("file-cache")
    }

    pub(crate) fn outbox_directory(&self) -> PathBuf {
        self.directory.with_file_name("outbox")
    }

    pub(crate) fn outbox(&self, lease: LeaseId) -> PathBuf {
        self.outbox_directory().join(lease.to_string())
    }

    /// The directories of an isolated attempt that are deleted when it ends.
    pub(crate) fn private(&self, lease: LeaseId) -> PathBuf {
        self.path(lease).join(PRIVATE)
    }

    /// The directory of a supervisor's spare sandbox.
    pub(crate) fn spare(&self, supervisor_pid: u32) -> PathBuf {
        self.directory.join(format!("{SPARE_PREFIX}{supervisor_pid}"))
    }

    pub(crate) fn spares(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let spares =
            entries.filter(|it| it.file_name().to_string_lossy().starts_with(SPARE_PREFIX));
        spares.map(|entry| entry.path()).collect()
    }

    /// Deletes all files of an attempt.
    pub(crate) fn remove(&self, lease: LeaseId) -> io::Result<()> {
        crate::task::secrets::remove_unisolated(&self.path(lease))?;
        directory_tree::remove(&self.path(lease))
    }

    pub fn create_all(&self) -> io::Result<()> {
        directory_builder().recursive(true).create(&self.directory)?;
        self.directory.parent().map_or(Ok(()), atomic_file::sync)
    }

    /// Tests what every start needs: a new directory with a file in it, and some free space.
    pub fn probe(&self) -> io::Result<()> {
        let path = self.directory.join(PROBE);
        if path.exists() {
            fs::remove_dir_all(&path)?;
        }
        directory_builder().create(&path)?;
        let written = fs::write(path.join(EXIT), vec![0; usize::from(EXIT_RECORD_BYTES)]);
        fs::remove_dir_all(&path)?;
        written?;
        match self.disk_free() {
            Some(free) if free < FREE_BYTES_MIN => Err(rustix::io::Errno::NOSPC.into()),
            Some(_) | None => Ok(()),
        }
    }

    /// True if a task's writes may fail.
    pub(crate) fn is_full(&self) -> bool {
        let Ok(disk) = rustix::fs::statvfs(&self.directory) else { return false };
        let is_root = rustix::process::geteuid().is_root();
        let blocks = if is_root { disk.f_bfree } else { disk.f_bavail };
        let is_locked = disk.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY);
        is_locked || blocks.saturating_mul(disk.f_frsize) < FULL_BYTES
    }

    /// True if less space is free than the agent tries to keep.
    pub(crate) fn is_nearly_full(&self) -> bool {
        is_nearly_full(&self.directory)
    }

    /// Creates the directory of an attempt that is about to start. Its existence prevents a second
    /// start of the same lease. `blank` is a directory from [`create_blank`] to use for it.
    ///
    /// # Errors
    /// `AlreadyExists` if the attempt was started before.
    pub(crate) fn create(
        &self,
        assignment: &Assignment,
        blank: Option<&Path>,
        at: Timestamp,
    ) -> io::Result<()> {
        let path = self.path(assignment.lease);
        match blank {
            Some(blank) if !path.exists() => fs::rename(blank, &path)?,
            Some(_) | None => create_blank(&path)?,
        }
        let record = AttemptRecord {
            lease: assignment.lease,
            job: assignment.job,
            epoch: assignment.epoch,
            incarnation: assignment.incarnation,
            tasks: assignment.launch.spec.tasks_per_node,
            created_at: at,
            home: assignment.home.clone(),
            nodes: assignment.launch.spec.nodes,
            gpus: assignment.launch.gpus.clone(),
        };
        let staged = match assignment.launch.spec.files {
            // This replaces the empty work folder.
            Some(_) => fs::rename(self.staging(assignment.lease), path.join(WORK)),
            None => Ok(()),
        };
        let written = staged.and_then(|()| atomic_file::fill(&path.join(RECORD), &record.encode()));
        if written.is_err() {
            // Nothing was started, and a full disk needs the space.
            let _ = fs::remove_dir_all(&path);
        }
        written
    }

    pub fn record(&self, lease: LeaseId) -> Option<AttemptRecord> {
        let bytes = fs::read(self.path(lease).join(RECORD)).ok()?;
        AttemptRecord::decode(&bytes).ok().filter(|record| record.lease == lease)
    }

    pub(crate) fn container(&self, lease: LeaseId) -> Option<ContainerRecord> {
        ContainerRecord::decode(&fs::read(self.path(lease).join(CONTAINER)).ok()?).ok()
    }

    pub(crate) fn write_container(
        &self,
        lease: LeaseId,
        record: &ContainerRecord,
    ) -> io::Result<()> {
        fs::write(self.path(lease).join(CONTAINER), record.encode())
    }

    /// Appends a line to a task's standard error, also after the attempt's end.
    pub(crate) fn append_error_line(
        &self,
        lease: LeaseId,
        task: u32,
        line: &str,
    ) -> io::Result<()> {
        let path = self.output(lease, task, LogStream::Stderr);
        atomic_file::private().append(true).open(path)?.write_all(format!("{line}\n").as_bytes())
    }

    /// The exit record; none if the attempt has not ended, or if the record is missing.
    pub fn exit(&self, lease: LeaseId) -> Option<ExitRecord> {
        // After a power loss the file may be empty or zeroed.
        let bytes = fs::read(self.path(lease).join(EXIT)).ok().filter(|it| !it.is_empty())?;
        ExitRecord::decode(&bytes).ok()
    }

    pub(crate) fn write_exit(&self, lease: LeaseId, exit: &ExitRecord) -> io::Result<()> {
        atomic_file::fill(&self.path(lease).join(EXIT), &exit.encode())
    }

    /// Makes an ended attempt survive a power loss, except for its output.
    pub fn sync(&self, lease: LeaseId) -> io::Result<()> {
        let path = self.path(lease);
        for path in [&path.join(RECORD), &path.join(EXIT), &path, &self.directory] {
            atomic_file::sync(path)?;
        }
        Ok(())
    }

    /// True if no task of an attempt wrote anything.
    pub(crate) fn is_silent(&self, lease: LeaseId, tasks: u32) -> bool {
        (0..tasks).all(|task| {
            [LogStream::Stdout, LogStream::Stderr].into_iter().all(|stream| {
                fs::metadata(self.output(lease, task, stream)).is_ok_and(|file| file.len() == 0)
            })
        })
    }

    /// Listens for the attempt's remote shell clients.
    pub(crate) fn listen_for_gang(&self, lease: LeaseId) -> io::Result<UnixListener> {
        socket_file::listen(&self.path(lease), GANG)
    }

    pub(crate) fn connect_to_gang(&self, lease: LeaseId) -> io::Result<UnixStream> {
        socket_file::connect(&self.path(lease), GANG)
    }

    /// Replaces the socket of the agent's previous process.
    pub fn listen_for_job_calls(&self) -> io::Result<UnixListener> {
        // The socket is missing at the first start. Any other error makes the next line fail.
        let _ = fs::remove_file(self.directory.with_file_name(JOB_CALLS));
        socket_file::listen(&self.directory.with_file_name("."), JOB_CALLS)
    }

    pub(crate) fn connect_for_job_call(&self) -> io::Result<UnixStream> {
        socket_file::connect(&self.directory.with_file_name("."), JOB_CALLS)
    }

    pub(crate) fn listen_for_sessions(&self, lease: LeaseId) -> io::Result<UnixListener> {
        socket_file::listen(&self.path(lease), SESSIONS)
    }

    pub(crate) async fn connect_for_session(
        &self,
        lease: LeaseId,
    ) -> io::Result<tokio::net::UnixStream> {
        socket_file::connect_async(&self.path(lease), SESSIONS).await
    }

    /// Attempts that have a supervisor socket and no exit record.
    pub fn with_supervisor_socket(&self) -> Vec<LeaseId> {
        let mut leases = self.leases().unwrap_or_default();
        leases.retain(|lease| {
            let path = self.path(*lease);
            path.join(SUPERVISOR).exists() && !path.join(EXIT).exists()
        });
        leases
    }

    pub fn connect_to_supervisor(&self, lease: LeaseId) -> io::Result<UnixStream> {
        socket_file::connect(&self.path(lease), SUPERVISOR)
    }

    /// Records that the controllers have the attempt's outcome.
    pub async fn forget(&self, lease: LeaseId) -> io::Result<()> {
        match tokio::fs::File::create(self.path(lease).join(FORGOTTEN)).await {
            // It was refused before it had a directory.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other.map(drop),
        }
    }

    /// Records that the job's home has stored the attempt's output.
    pub fn mark_sent(&self, lease: LeaseId) -> io::Result<()> {
        File::create(self.path(lease).join(SENT)).map(drop)
    }

    pub(crate) fn is_sent(&self, lease: LeaseId) -> bool {
        self.path(lease).join(SENT).exists()
    }

    /// Reports for the attempts that earlier processes left, except adopted ones and those whose
    /// outcome the controllers have. The caller has killed their processes.
    pub fn left_behind(
        &self,
        at: Timestamp,
        adopted: &BTreeSet<LeaseId>,
    ) -> io::Result<Vec<AttemptReport>> {
        let mut reports = Vec::new();
        for lease in self.leases()?.into_iter().filter(|lease| !adopted.contains(lease)) {
            let path = self.path(lease);
            let Some(record) = self.record(lease) else {
                // The record is written first, so nothing was started, or a power loss took the
                // output too.
                self.remove(lease)?;
                continue;
            };
            let exit = self.exit(lease).unwrap_or_else(|| {
                let outcome = Outcome::of(Ending::Lost, "its node's agent exited");
                let started_at = record.created_at;
                let exit = ExitRecord { started_at, ..ExitRecord::unstarted(outcome, at) };
                if let Err(error) = self.write_exit(lease, &exit) {
                    tracing::warn!(
                        %lease, %error,
                        "cannot save the outcome of an attempt that an earlier agent left; it \
                         still counts as lost"
                    );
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
    pub fn records(&self) -> io::Result<Vec<AttemptRecord>> {
        Ok(self.leases()?.into_iter().filter_map(|lease| self.record(lease)).collect())
    }

    /// Attempts whose outcome the controllers have, oldest first. Attempts whose output is not
    /// uploaded yet come last.
    pub(crate) fn reported(&self, now: Timestamp) -> io::Result<Vec<LeaseId>> {
        let all = self.forgotten()?.into_iter().map(|(_, lease)| lease);
        let (unsent, sent): (Vec<_>, Vec<_>) =
            all.partition(|lease| self.needs_upload(*lease, now));
        Ok(sent.into_iter().chain(unsent).collect())
    }

    /// True if the attempt's output is still to be uploaded.
    pub fn needs_upload(&self, lease: LeaseId, now: Timestamp) -> bool {
        if self.is_sent(lease) {
            return false;
        }
        let Some(exit) = self.exit(lease) else { return false };
        !exit.is_silent && now.minus(exit.ended_at) < Timestamp(SEND_SPAN.0)
    }

    /// Attempts whose outcome the controllers have, ordered by the time of their end. Attempts
    /// with files that no store has yet are left out.
    fn forgotten(&self) -> io::Result<BTreeSet<(Timestamp, LeaseId)>> {
        let mut forgotten = BTreeSet::new();
        for lease in self.leases()? {
            if self.path(lease).join(FORGOTTEN).exists() && !self.outbox(lease).exists() {
                let ended_at = self.exit(lease).map_or(Timestamp(0), |exit| exit.ended_at);
                forgotten.insert((ended_at, lease));
            }
        }
        Ok(forgotten)
    }

    /// Attempts whose output is past its retention limits.
    pub(crate) fn expired(&self, now: Timestamp) -> io::Result<Vec<LeaseId>> {
        let forgotten = self.forgotten()?;
        let surplus = forgotten.len().saturating_sub(RETAINED_MAX);
        let mut expired = Vec::new();
        for (nth, (ended_at, lease)) in forgotten.into_iter().enumerate() {
            let is_old = now.minus(ended_at) > Timestamp(RETENTION_SPAN.0);
            if is_old || (nth < surplus && !self.needs_upload(lease, now)) {
                expired.push(lease);
            }
        }
        Ok(expired)
    }

    /// The free space on the disk, in bytes.
    pub(crate) fn disk_free(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(&self.directory).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    pub fn leases(&self) -> io::Result<Vec<LeaseId>> {
        leases_in(&self.directory)
    }
}

/// Creates a directory with what every attempt has: a work folder, and space for the exit record.
pub(crate) fn create_blank(path: &Path) -> io::Result<()> {
    directory_builder().create(path)?;
    let created = atomic_file::reserve(&path.join(EXIT), EXIT_RECORD_BYTES)
        .and_then(|()| directory_builder().create(path.join(WORK)));
    if created.is_err() {
        let _ = fs::remove_dir_all(path);
    }
    created
}

/// Adds the files that every attempt on one node writes to a directory from [`create_blank`].
/// Creating a file takes longer than writing it.
pub(crate) fn create_empty_files(directory: &Path) -> io::Result<()> {
    atomic_file::create_draft(&directory.join(RECORD))?;
    for stream in [LogStream::Stdout, LogStream::Stderr] {
        let log = directory.join(output_name(0, stream));
        atomic_file::private().write(true).create_new(true).open(log)?;
    }
    File::create_new(directory.join(HOSTS)).map(drop)
}

/// Listens for the agent's next process, in the directory of an attempt or of a spare sandbox.
pub(crate) fn listen_for_agent(directory: &Path) -> io::Result<UnixListener> {
    socket_file::listen(directory, SUPERVISOR)
}

fn output_name(task: u32, stream: LogStream) -> String {
    match stream {
        LogStream::Stdout => format!("task-{task}.out"),
        LogStream::Stderr => format!("task-{task}.err"),
    }
}

/// The leases after which entries of a directory are named.
pub(crate) fn leases_in(directory: &Path) -> io::Result<Vec<LeaseId>> {
    let mut leases = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let lease = name.to_str().and_then(|name| name.parse::<LeaseId>().ok());
        leases.extend(lease.filter(|lease| *lease.to_string() == *name));
    }
    leases.sort_unstable();
    Ok(leases)
}

/// See `Attempts::is_nearly_full`.
pub fn is_nearly_full(directory: &Path) -> bool {
    let Ok(disk) = rustix::fs::statvfs(directory) else { return false };
    let total = disk.f_blocks.saturating_mul(disk.f_frsize);
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    free < (total / FREE_SHARE).min(FREE_BYTES)
}

/// Sets the times of a file or a directory to the current time.
pub(crate) fn touch(file: &File) -> io::Result<()> {
    let now = rustix::fs::Timespec { tv_sec: 0, tv_nsec: rustix::fs::UTIME_NOW };
    let times = rustix::fs::Timestamps { last_access: now, last_modification: now };
    Ok(rustix::fs::futimens(file, &times)?)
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
    fn unsent_output_survives_the_count_limit() {
        let directory = tempfile::tempdir().unwrap();
        let attempts = Attempts::below(directory.path());
        let now = Timestamp(SEND_SPAN.0 * 9);
        let ended = |lease: u64, ended_at| {
            let lease = LeaseId(lease);
            let outcome = Outcome::exited(0, 0);
            fs::create_dir_all(attempts.path(lease)).unwrap();
            let exit = ExitRecord { started_at: now, ..ExitRecord::unstarted(outcome, ended_at) };
            attempts.write_exit(lease, &exit).unwrap();
            File::create(attempts.path(lease).join(FORGOTTEN)).unwrap();
            lease
        };
        let ago = |span: u64| Timestamp(now.0 - span);
        let late = ended(1, ago(SEND_SPAN.0 + 1));
        let unsent = ended(2, ago(9_000));
        let sent = ended(3, ago(8_000));
        for lease in 0..RETAINED_MAX as u64 {
            let lease = ended(10 + lease, ago(7_000));
            attempts.mark_sent(lease).unwrap();
        }
        attempts.mark_sent(sent).unwrap();
        assert_eq!(attempts.expired(now).unwrap(), [late, sent]);
        assert_eq!(attempts.reported(now).unwrap().last(), Some(&unsent), "the last to go");
    }

    #[test]
    fn output_survives_an_exit_record_lost_in_a_power_cut() {
        let directory = tempfile::tempdir().unwrap();
        let attempts = Attempts::below(directory.path());
        let lease = LeaseId(3);
        let now = Timestamp(RETENTION_SPAN.0 * 2);
        fs::create_dir_all(attempts.path(lease)).unwrap();
        let record = AttemptRecord {
            gpus: Vec::new(),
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
            assert_eq!(attempts.expired(now).unwrap(), []);
        }
    }
}
