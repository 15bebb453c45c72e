//! The lifetime of an agent: it locks the data directory, has an incarnation number, and starts
//! only when no process of an earlier lifetime is left.
//!
//! A lifetime continues across restarts of the agent's process as long as some of its attempts run.
//! A reboot ends it, and a copied directory begins a lifetime of its own.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use fabric_daemon::private;
use fabric_quic::env::Env;
use rustix::fs::{FlockOperation, flock};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use specs::fault::{Fault, FaultCode};
use specs::id::{Incarnation, LeaseId};
use specs::unit::Millis;

use crate::data_dir::atomic_file;
use crate::error;
use crate::process_table::{self, Marks, Process};

/// How long supervisors of an earlier lifetime may take to end their attempts by themselves.
const SUPERVISORS_SPAN: Millis = Millis(3_000);
/// How much longer they may take to write the exit record.
const WRITING_SPAN: Millis = Millis(20_000);
/// How long killed processes may take to exit.
const KILL_SPAN: Millis = Millis(10_000);
pub const PAUSE: Millis = Millis(20);
/// How long a lock may outlast its owner.
const RELEASE_SPAN: Millis = Millis(10_000);
/// How many times the owner of the lock is read.
const OWNER_READS: u32 = 10;
/// The most pids in an error message.
const NAMED_MAX: usize = 8;

const LOCK: &str = "lock";
const INCARNATION_FILE: &str = "boot";
const LIFETIME_FILE: &str = "life.json";
/// Changes with each boot of the machine.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// One lifetime of an agent, as stored in `life.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AgentLifetime {
    #[serde(rename = "boot")]
    pub incarnation: u64,
    /// Random for each lifetime: agents with copies of one directory differ in nothing else.
    pub process: u64,
    /// The kernel's boot id.
    machine: String,
    /// The device and inode of the directory, which differ in a copy.
    directory: (u64, u64),
    /// The path of the directory, by which the agent's processes are marked.
    path: PathBuf,
}

/// The kernel's boot id; empty if it is unavailable.
pub fn boot_id() -> String {
    fs::read_to_string(BOOT_ID).map(|text| text.trim().to_owned()).unwrap_or_default()
}

/// A number that identifies this boot of the machine; zero without a boot id. Each container counts
/// as a machine, because processes in another one cannot be killed.
pub fn machine() -> u64 {
    let digits: String = boot_id().chars().filter(|it| *it != '-').take(16).collect();
    let boot = u64::from_str_radix(&digits, 16).unwrap_or_default();
    let processes = fs::metadata("/proc/self/ns/pid").map_or(0, |it| it.ino());
    if boot == 0 { 0 } else { (boot ^ processes).max(1) }
}

/// An agent's data directory, locked by this process.
#[derive(Debug)]
pub struct DataDir {
    /// Stays the same across lifetimes while it resolves to the directory, so that the marks of all
    /// its processes are equal.
    pub path: PathBuf,
    _lock: File,
}

impl DataDir {
    /// Creates the directory if necessary, and locks it.
    pub fn lock(path: &Path) -> Result<Self, Fault> {
        private::create_dir(path).map_err(error::disk("create", path))?;
        let mut path = path.canonicalize().map_err(error::disk("find", path))?;
        // A directory that was moved and linked from its old path continues to use that path: its
        // running processes know no other.
        if let Some(lifetime) = stored_lifetime(&path).filter(|it| resolves_to(&it.path, &path)) {
            path = lifetime.path;
        }
        let lock_path = path.join(LOCK);
        let opened = atomic_file::private().read(true).write(true).create(true).open(&lock_path);
        let mut lock = opened.map_err(error::disk("open", &lock_path))?;
        if !acquire(&mut lock) {
            let owner = read_owner(&mut lock).unwrap_or_default();
            let message =
                format!("another agent (pid {}) is using {}", owner.trim(), path.display());
            return Err(Fault::new(FaultCode::Conflict, message)
                .with_hint("stop it first, or give this one a directory of its own"));
        }
        for file in [INCARNATION_FILE, LIFETIME_FILE] {
            // Fails if the space is reserved already, or if the disk is full.
            let _ = atomic_file::reserve(&path.join(file), atomic_file::RESERVED_BYTES);
        }
        // The pid is informational; the lock itself is the kernel's.
        let _ = lock.set_len(0).and_then(|()| writeln!(lock, "{}", std::process::id()));
        Ok(Self { path, _lock: lock })
    }

    /// The process that holds the lock of a directory, if any.
    pub fn owner(path: &Path) -> Result<Option<i32>, Fault> {
        let path = path.join(LOCK);
        let mut lock = match File::open(&path) {
            Ok(lock) => lock,
            // The directory was deleted.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error::disk("open", &path)(error)),
        };
        for _ in 0..OWNER_READS {
            if flock(&lock, FlockOperation::NonBlockingLockShared).is_ok() {
                return Ok(None);
            }
            let owner = read_owner(&mut lock).map_err(error::disk("read", &path))?;
            let owner =
                owner.trim().parse().ok().filter(|pid| process_table::may_have_open(*pid, &lock));
            if owner.is_some() {
                return Ok(owner);
            }
            // The owner is just starting or exiting.
            std::thread::sleep(Duration::from_millis(PAUSE.0));
        }
        let message = format!("the agent that uses {} is not visible from here", path.display());
        Err(Fault::new(FaultCode::Conflict, message)
            .with_hint("it runs in another container: run this command there"))
    }

    /// Stores the incarnation that precedes the first one: zero, or the last one of a lost
    /// directory.
    pub fn write_first_incarnation(&self, before: Incarnation) -> Result<(), Fault> {
        let path = self.path.join(INCARNATION_FILE);
        let text = fs::read_to_string(&path).unwrap_or_default();
        // An unreadable file is not replaced: the next incarnation could be mistaken for an earlier
        // one.
        let is_later = text.trim().parse().map_or(path.exists(), |known: u64| known >= before.0);
        if is_later {
            return Ok(());
        }
        atomic_file::replace(&path, format!("{before}\n").as_bytes())
            .map_err(error::disk("write", &path))
    }

    /// Increments the stored incarnation durably, and returns it.
    pub(crate) fn next_incarnation(&self) -> Result<Incarnation, Fault> {
        let path = self.path.join(INCARNATION_FILE);
        let text = fs::read_to_string(&path).map_err(|error| {
            error::disk("read", &path)(error).with_hint(
                "without its boot number this agent could be mistaken for an earlier one: enrol \
                 again",
            )
        })?;
        let last = text.trim().parse::<u64>().ok().filter(|last| *last < u64::MAX);
        let last = last.ok_or_else(|| {
            let message = format!("{} does not hold a number", path.display());
            Fault::new(FaultCode::Internal, message)
        })?;
        let next = Incarnation(last + 1);
        let written = atomic_file::replace_reserved(&path, format!("{next}\n").as_bytes());
        written.map_err(error::disk("write", &path))?;
        Ok(next)
    }

    fn lifetime(&self, incarnation: u64, process: u64) -> io::Result<AgentLifetime> {
        let found = fs::metadata(&self.path)?;
        let directory = (found.dev(), found.ino());
        Ok(AgentLifetime {
            incarnation,
            process,
            machine: boot_id(),
            directory,
            path: self.path.clone(),
        })
    }

    /// The previous lifetime, if it may continue: same directory, same machine, no reboot since.
    pub fn last_lifetime(&self) -> Option<AgentLifetime> {
        let stored = stored_lifetime(&self.path)?;
        let incarnation = fs::read_to_string(self.path.join(INCARNATION_FILE))
            .ok()?
            .trim()
            .parse::<u64>()
            .ok()?;
        let now = self.lifetime(incarnation, stored.process).ok()?;
        (now == stored && !now.machine.is_empty()).then_some(stored)
    }

    /// Begins a new lifetime.
    pub fn begin_lifetime(&self, env: &Env) -> Result<AgentLifetime, Fault> {
        let incarnation = self.next_incarnation()?;
        let path = self.path.join(LIFETIME_FILE);
        let lifetime = self
            .lifetime(incarnation.0, env.random_u64())
            .map_err(error::disk("look at", &self.path))?;
        let text =
            serde_json::to_vec(&lifetime).map_err(|it| error::disk("write", &path)(it.into()))?;
        atomic_file::replace_reserved(&path, &text).map_err(error::disk("write", &path))?;
        Ok(lifetime)
    }

    /// Makes the next process begin a new lifetime, even if attempts still run.
    pub fn end_lifetime(&self) {
        // If this fails, the file is absent or unreadable anyway.
        let _ = fs::remove_file(self.path.join(LIFETIME_FILE));
    }

    /// Kills all processes that earlier lifetimes left running.
    pub async fn end_orphans(&self, env: &Env) -> Result<(), Fault> {
        // A directory that was moved leaves processes marked with its old path.
        let before =
            stored_lifetime(&self.path).map(|lifetime| lifetime.path).filter(|path| !path.exists());
        end_all(env, || {
            let mut orphans = Orphans::find(&self.path, &[]);
            if let Some(before) = &before {
                orphans.add(Orphans::find(before, &[]));
            }
            orphans
        })
        .await
    }
}

/// Takes the lock, unless a running agent has it. A child of a killed agent shares that agent's lock
/// until it executes its program, so a lock without a visible owner is awaited.
fn acquire(lock: &mut File) -> bool {
    for _ in 0..RELEASE_SPAN.0 / PAUSE.0 {
        if flock(&*lock, FlockOperation::NonBlockingLockExclusive).is_ok() {
            return true;
        }
        let owner = read_owner(lock).unwrap_or_default();
        if owner.trim().parse().is_ok_and(|pid| process_table::may_have_open(pid, lock)) {
            return false;
        }
        std::thread::sleep(Duration::from_millis(PAUSE.0));
    }
    false
}

fn read_owner(lock: &mut File) -> io::Result<String> {
    lock.rewind()?;
    let owner = io::read_to_string(&*lock);
    // The next owner writes its pid at this position.
    lock.rewind()?;
    owner
}

/// True if the directory's agent ran in this boot of this machine, and has left no process.
pub fn is_abandoned(directory: &Path) -> bool {
    let Some(lifetime) = stored_lifetime(directory) else { return false };
    lifetime.machine == boot_id()
        && matches!(DataDir::owner(directory), Ok(None))
        && Orphans::find(&lifetime.path, &[]).is_empty()
}

/// The incarnation of the directory's last lifetime, on any machine.
pub fn last_incarnation(directory: &Path) -> Option<Incarnation> {
    stored_lifetime(directory).map(|lifetime| Incarnation(lifetime.incarnation))
}

fn stored_lifetime(directory: &Path) -> Option<AgentLifetime> {
    serde_json::from_slice(&fs::read(directory.join(LIFETIME_FILE)).ok()?).ok()
}

fn resolves_to(path: &Path, directory: &Path) -> bool {
    path.canonicalize().is_ok_and(|it| it == directory)
}

/// Kills the processes that `find` returns, until it returns none.
///
/// # Errors
/// Killed processes do not exit.
pub async fn end_all(env: &Env, find: impl Fn() -> Orphans) -> Result<(), Fault> {
    let begun = env.clock.now();
    let mut found_any = false;
    loop {
        let orphans = find();
        if orphans.is_empty() {
            if found_any {
                tracing::info!("ended what an earlier life left running");
            }
            return Ok(());
        }
        found_any = true;
        // A supervisor of an earlier release ends its attempt by itself when its agent is gone, and
        // records the outcome most accurately.
        orphans.end_when_due(env.clock.now().since(begun), orphans.patience())?;
        env.sleep(PAUSE).await;
    }
}

/// Processes of earlier lifetimes.
#[derive(Default)]
pub struct Orphans {
    supervisors: Vec<Process>,
    others: Vec<Process>,
}

impl Orphans {
    /// Finds the processes of a directory, except the `spared` supervisors and their attempts.
    pub fn find(directory: &Path, spared: &[(Process, LeaseId)]) -> Self {
        let marks = Marks::of_directory(directory);
        let mut marked = marks.matching();
        if marked.is_empty() {
            // The common case.
            return Self::default();
        }
        let all = process_table::processes();
        let own = process_table::own_pid();
        if !spared.is_empty() {
            let supervisors: BTreeSet<i32> =
                spared.iter().map(|(process, _)| process.pid).collect();
            let descendants = process_table::descendants(&supervisors, &all);
            marked.retain(|pid| !supervisors.contains(pid) && !descendants.contains(pid));
            // A parent that exits during the listing breaks the chain to the supervisor.
            marked.retain(|pid| {
                let Some(lease) = process_table::lease_of(*pid) else { return true };
                !spared.iter().any(|(_, spared_lease)| *spared_lease == lease)
            });
        }
        let mut pids = process_table::descendants(&marked, &all);
        pids.extend(&marked);
        // The process that started this agent is not its orphan.
        for ancestor in process_table::ancestors(own, &all) {
            pids.remove(&ancestor);
        }
        let marks = marks.and_supervisor();
        let (supervisors, others) = process_table::alive(&pids, &all)
            .into_iter()
            .partition(|it| marks.match_process(it.pid));
        Self { supervisors, others }
    }

    fn add(&mut self, more: Self) {
        self.supervisors.extend(more.supervisors);
        self.others.extend(more.others);
    }

    pub fn supervisors(&self) -> &[Process] {
        &self.supervisors
    }

    /// How long the orphans may take to exit by themselves. A supervisor without tasks is writing
    /// its exit record, and the disk may be busy.
    pub fn patience(&self) -> Millis {
        let writes =
            self.others.is_empty() && !self.supervisors.iter().all(process_table::is_stopped);
        if writes { SUPERVISORS_SPAN.plus(WRITING_SPAN) } else { SUPERVISORS_SPAN }
    }

    /// Kills all orphans, once their supervisors have had time to do so.
    ///
    /// # Errors
    /// Killed processes do not exit.
    pub fn end_when_due(&self, waited: Millis, patience: Millis) -> Result<(), Fault> {
        if waited >= patience || self.supervisors.is_empty() {
            self.kill();
        }
        if waited >= patience.plus(KILL_SPAN) {
            return Err(self.fault());
        }
        Ok(())
    }

    pub fn is_empty(&self) -> bool {
        self.supervisors.is_empty() && self.others.is_empty()
    }

    /// Supervisors are stopped first and killed last. Their orphans are reparented to them and can
    /// be found, and a stopped supervisor cannot mistake this kill for a task's own exit.
    fn kill(&self) {
        for supervisor in &self.supervisors {
            process_table::signal(supervisor, Signal::STOP);
        }
        for other in &self.others {
            process_table::signal(other, Signal::KILL);
        }
        if self.others.is_empty() {
            for supervisor in &self.supervisors {
                process_table::signal(supervisor, Signal::KILL);
            }
        }
    }

    fn fault(&self) -> Fault {
        let all = self.supervisors.iter().chain(&self.others);
        let named: Vec<String> = all.take(NAMED_MAX).map(|it| it.pid.to_string()).collect();
        let count = self.supervisors.len() + self.others.len();
        let message = format!(
            "{count} processes of an earlier agent cannot be killed: pid {}",
            named.join(", ")
        );
        Fault::new(FaultCode::Internal, message).with_hint(
            "they hang in the kernel, most often in a driver or a network disk; \
             restart the machine if they stay",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_agent_at_a_time() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::lock(&directory.path().join("deep/down")).unwrap();
        let fault = DataDir::lock(&data_dir.path).unwrap_err();
        assert_eq!(fault.code, FaultCode::Conflict);
        assert!(fault.message.contains(&std::process::id().to_string()), "{fault}");
        let path = data_dir.path.clone();
        drop(data_dir);
        DataDir::lock(&path).unwrap();
    }

    #[test]
    fn agent_waits_for_a_child_that_shares_the_lock_of_a_killed_agent() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(LOCK);
        fs::write(&path, format!("{}\n", i32::MAX)).unwrap();
        let lock = File::open(&path).unwrap();
        lock.lock().unwrap();
        let mut child = std::process::Command::new("sleep").arg("0.5").stdin(lock).spawn().unwrap();
        DataDir::lock(directory.path()).unwrap();
        child.wait().unwrap();
        assert_eq!(fs::read_to_string(path).unwrap(), format!("{}\n", std::process::id()));
    }

    #[test]
    fn pid_in_lock_file_counts_only_if_that_process_holds_it() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::lock(directory.path()).unwrap();
        let own = i32::try_from(std::process::id()).unwrap();
        assert_eq!(DataDir::owner(&data_dir.path).unwrap(), Some(own));
        // A pid from another container's namespace.
        let other = std::os::unix::process::parent_id();
        fs::write(data_dir.path.join(LOCK), format!("{other}\n")).unwrap();
        let fault = DataDir::owner(&data_dir.path).unwrap_err();
        assert!(fault.message.contains("is not visible"), "{fault}");
        let path = data_dir.path.clone();
        drop(data_dir);
        assert_eq!(DataDir::owner(&path).unwrap(), None);
        assert_eq!(DataDir::owner(&path.join("gone")).unwrap(), None);
    }

    #[test]
    fn incarnation_increases_and_is_never_guessed() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::lock(directory.path()).unwrap();
        assert!(data_dir.next_incarnation().is_err());
        data_dir.write_first_incarnation(Incarnation(0)).unwrap();
        assert_eq!(data_dir.next_incarnation().unwrap(), Incarnation(1));
        assert_eq!(data_dir.next_incarnation().unwrap(), Incarnation(2));
        data_dir.write_first_incarnation(Incarnation(0)).unwrap();
        assert_eq!(data_dir.next_incarnation().unwrap(), Incarnation(3));
        fs::write(data_dir.path.join(INCARNATION_FILE), "").unwrap();
        assert!(data_dir.next_incarnation().is_err());
        fs::write(data_dir.path.join(INCARNATION_FILE), u64::MAX.to_string()).unwrap();
        assert!(data_dir.next_incarnation().is_err());
    }

    #[test]
    fn interrupted_write_does_not_lose_the_incarnation() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::lock(directory.path()).unwrap();
        data_dir.write_first_incarnation(Incarnation(0)).unwrap();
        assert_eq!(data_dir.next_incarnation().unwrap(), Incarnation(1));
        fs::write(data_dir.path.join("boot.tmp"), "garb").unwrap();
        assert_eq!(data_dir.next_incarnation().unwrap(), Incarnation(2));
    }
}
