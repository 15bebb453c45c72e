//! Reads the process table from `/proc`, and signals processes in it.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use specs::id::{LeaseId, NodeId, SiteId};

/// Environment variable with the directory of the agent that a process belongs to.
pub const DIRECTORY_MARK: &str = "SPILLWAY_AGENT_DIR";
/// Environment variable with the lease that a process belongs to.
pub const LEASE_MARK: &str = "SPILLWAY_LEASE";
/// Environment variable of supervisors, which their tasks do not inherit.
pub const SUPERVISOR_MARK: &str = "SPILLWAY_SUPERVISOR";

/// `/proc/<pid>/stat` has a name of 64 bytes and 51 numbers.
const STAT_MAX: usize = 2_048;
/// The kernel sets this flag of a process before it closes its descriptors.
const PF_EXITING: u32 = 4;

/// A live process.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Process {
    pub pid: i32,
    pub parent: i32,
    /// The id of its Unix session.
    pub session: i32,
    /// In clock ticks since boot. Together with the pid it identifies a process uniquely.
    pub started: u64,
    /// Exited, but not reaped by its parent yet.
    pub zombie: bool,
}

impl Process {
    /// True while this same process runs, not one that reuses its pid.
    pub fn is_alive(&self) -> bool {
        process(self.pid).is_some_and(|it| it.started == self.started && !it.zombie)
    }
}

/// The open `stat` file of a process. It also works from another PID namespace.
pub struct ExitProbe(pub File);

impl ExitProbe {
    pub fn open(process: &Process) -> Option<Self> {
        File::open(format!("/proc/{}/stat", process.pid)).ok().map(Self)
    }

    /// True from the beginning of the exit on. A pidfd tells only after the sockets have closed.
    pub fn is_exiting(&self) -> bool {
        let mut stat = [0; STAT_MAX];
        let Ok(len) = self.0.read_at(&mut stat, 0) else { return true };
        let stat = String::from_utf8_lossy(&stat[..len]);
        let flags = stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(6));
        flags.and_then(|it| it.parse::<u32>().ok()).is_none_or(|it| it & PF_EXITING != 0)
    }
}

/// Shells, by the names of their programs.
const SHELLS: [&str; 9] = ["ash", "bash", "busybox", "dash", "fish", "ksh", "mksh", "sh", "zsh"];
/// The kernel function in which a process sleeps while it waits for its children.
const WAITS: &str = "do_wait";

/// True if a process does nothing but wait for one of its children, as a shell does for a command.
pub fn waits_for_others(pid: i32) -> bool {
    let sleeps_in = fs::read_to_string(format!("/proc/{pid}/wchan")).unwrap_or_default();
    match sleeps_in.trim() {
        WAITS => true,
        // The process is not sleeping, or the kernel hides where.
        "" | "0" => is_shell(pid),
        _ => false,
    }
}

pub fn is_shell(pid: i32) -> bool {
    is_shell_program(&fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default())
}

/// True for a shell that is not sleeping, such as one between `fork` and `exec`.
pub fn is_busy_shell(pid: i32) -> bool {
    !has_state(pid, 'S') && is_shell(pid)
}

pub fn is_shell_program(program: &Path) -> bool {
    program.file_name().is_some_and(|name| SHELLS.iter().any(|it| name == *it))
}

/// True if a process has a handler for a signal.
pub fn catches(pid: i32, signal: Signal) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let mask = line.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}

/// False if a process certainly does not have the file open. A pid that was read from a file may
/// belong to another container.
pub(crate) fn may_have_open(pid: i32, file: &File) -> bool {
    let Ok(wanted) = file.metadata() else { return true };
    let entries = match fs::read_dir(format!("/proc/{pid}/fd")) {
        Ok(entries) => entries,
        // The process belongs to another user.
        Err(error) => return error.kind() == std::io::ErrorKind::PermissionDenied,
    };
    let mut open_files = entries.flatten().filter_map(|entry| fs::metadata(entry.path()).ok());
    open_files.any(|open| open.dev() == wanted.dev() && open.ino() == wanted.ino())
}

/// The lease in a process's environment.
pub(crate) fn lease_of(pid: i32) -> Option<LeaseId> {
    std::str::from_utf8(&variable(pid, LEASE_MARK)?).ok()?.parse().ok()
}

/// A variable of a process's environment.
pub fn variable(pid: i32, name: &str) -> Option<Vec<u8>> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let entries = environment.split(|byte| *byte == 0);
    let mut values = entries.filter_map(|it| it.strip_prefix(name.as_bytes())?.strip_prefix(b"="));
    values.next().map(<[u8]>::to_vec)
}

/// True if a task of this data directory has this site and node in its environment.
pub fn runs_on_node(directory: &Path, site: &SiteId, node: &NodeId) -> bool {
    let mut marks = Marks::of_directory(directory);
    marks.0.push(entry("SPILLWAY_SITE", OsStr::new(site.as_str())));
    marks.0.push(entry("SPILLWAY_NODE", OsStr::new(node.as_str())));
    !marks.matching().is_empty()
}

/// Supervisors of other users that have `word` among their arguments.
pub fn supervisors_of_others(user: u32, word: &str) -> Vec<i32> {
    pids().filter(|pid| belongs_to_other_user(*pid, user) && has_argument(*pid, word)).collect()
}

fn belongs_to_other_user(pid: i32, user: u32) -> bool {
    fs::metadata(format!("/proc/{pid}")).is_ok_and(|process| process.uid() != user)
}

fn has_argument(pid: i32, word: &str) -> bool {
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    arguments.split(|byte| *byte == 0).any(|argument| argument == word.as_bytes())
}

/// The data directories of the agents whose attempts run on this machine. A process in another
/// network namespace counts as being on another machine.
pub fn agent_directories() -> BTreeSet<PathBuf> {
    let own_network = network_namespace(own_pid());
    let mut directories = BTreeSet::new();
    for pid in pids() {
        if let Some(directory) = variable(pid, DIRECTORY_MARK)
            && network_namespace(pid) == own_network
        {
            directories.insert(OsString::from_vec(directory).into());
        }
    }
    directories
}

fn network_namespace(pid: i32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/ns/net")).ok()
}

/// The variables that a process's environment must contain to match.
#[derive(Debug, Clone)]
pub struct Marks(Vec<Vec<u8>>);

impl Marks {
    /// Matches all processes of the agent with this data directory.
    pub fn of_directory(directory: &Path) -> Self {
        Self(vec![entry(DIRECTORY_MARK, directory.as_os_str())])
    }

    /// Restricts the match to one attempt.
    pub fn and_lease(mut self, lease: LeaseId) -> Self {
        self.0.push(entry(LEASE_MARK, OsStr::new(&lease.to_string())));
        self
    }

    /// Restricts the match to supervisors.
    pub(crate) fn and_supervisor(mut self) -> Self {
        self.0.push(entry(SUPERVISOR_MARK, OsStr::new("1")));
        self
    }

    /// A process that has cleared its environment does not match; it may still be found by its
    /// ancestry.
    pub fn match_process(&self, pid: i32) -> bool {
        self.match_environment(pid, &mut Vec::new())
    }

    /// All matching processes except this one.
    pub fn matching(&self) -> BTreeSet<i32> {
        let own = own_pid();
        let mut buffer = Vec::new();
        pids().filter(|pid| *pid != own && self.match_environment(*pid, &mut buffer)).collect()
    }

    fn match_environment(&self, pid: i32, buffer: &mut Vec<u8>) -> bool {
        buffer.clear();
        let opened = File::open(format!("/proc/{pid}/environ"));
        if opened.and_then(|mut file| file.read_to_end(buffer)).is_err() {
            return false;
        }
        self.0.iter().all(|mark| buffer.split(|byte| *byte == 0).any(|entry| entry == mark))
    }
}

fn entry(name: &str, value: &OsStr) -> Vec<u8> {
    [name.as_bytes(), b"=", value.as_bytes()].concat()
}

/// All visible processes.
pub fn processes() -> Vec<Process> {
    pids().filter_map(process).collect()
}

fn pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The children of this process.
pub fn children() -> BTreeSet<i32> {
    children_by_thread().unwrap_or_else(|| {
        let own = own_pid();
        processes().into_iter().filter(|it| it.parent == own).map(|it| it.pid).collect()
    })
}

/// None if the kernel was built without the list of children.
fn children_by_thread() -> Option<BTreeSet<i32>> {
    let mut children = BTreeSet::new();
    for thread in fs::read_dir("/proc/self/task").ok()?.flatten() {
        let listed = fs::read_to_string(thread.path().join("children")).ok()?;
        children.extend(listed.split_ascii_whitespace().filter_map(|pid| pid.parse::<i32>().ok()));
    }
    Some(children)
}

/// True if a process was stopped by a signal, as supervisors are before they are killed.
pub fn is_stopped(process: &Process) -> bool {
    has_state(process.pid, 'T')
}

fn has_state(pid: i32, state: char) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with(state))
}

/// One process, if it exists.
pub fn process(pid: i32) -> Option<Process> {
    // A single read: scanning all processes is most of the cost of a short task.
    let mut stat = [0; STAT_MAX];
    let len = File::open(format!("/proc/{pid}/stat")).ok()?.read(&mut stat).ok()?;
    parse_stat(pid, stat.get(..len)?)
}

fn parse_stat(pid: i32, stat: &[u8]) -> Option<Process> {
    // The name is in parentheses and may contain anything, including a parenthesis.
    let after_name = stat.iter().rposition(|byte| *byte == b')')? + 2;
    let fields = std::str::from_utf8(stat.get(after_name..)?).ok()?;
    let fields: Vec<&str> = fields.split_ascii_whitespace().collect();
    let threads: u64 = fields.get(17)?.parse().ok()?;
    Some(Process {
        pid,
        parent: fields.get(1)?.parse().ok()?,
        session: fields.get(3)?.parse().ok()?,
        started: fields.get(19)?.parse().ok()?,
        // The first thread may be dead while others run.
        zombie: matches!(*fields.first()?, "Z" | "X") && threads <= 1,
    })
}

/// The pids below `roots`, without the roots themselves.
pub fn descendants(roots: &BTreeSet<i32>, all: &[Process]) -> BTreeSet<i32> {
    let mut found = BTreeSet::new();
    loop {
        let before = found.len();
        for process in all {
            if roots.contains(&process.parent) || found.contains(&process.parent) {
                found.insert(process.pid);
            }
        }
        if found.len() == before {
            return found.difference(roots).copied().collect();
        }
    }
}

/// The pids of a process and of its ancestors.
pub fn ancestors(pid: i32, all: &[Process]) -> BTreeSet<i32> {
    let mut pids = BTreeSet::from([pid]);
    let mut next = all.iter().find(|it| it.pid == pid);
    while let Some(process) = next.filter(|it| pids.insert(it.parent)) {
        next = all.iter().find(|it| it.pid == process.parent);
    }
    pids
}

/// The live processes below this one.
pub fn own_descendants(all: &[Process]) -> Vec<Process> {
    alive(&descendants(&BTreeSet::from([own_pid()]), all), all)
}

/// True if this process started that one, directly or through others.
pub fn is_own_descendant(pid: i32) -> bool {
    let own = own_pid();
    std::iter::successors(process(pid), |it| process(it.parent)).any(|it| it.parent == own)
}

/// Signals this same process, not one that has reused its pid.
pub fn signal(process: &Process, signal: Signal) {
    let Some(pid) = Pid::from_raw(process.pid) else { return };
    match pidfd_open(pid, PidfdFlags::empty()) {
        Ok(handle) => {
            if self::process(process.pid).is_some_and(|it| it.started == process.started) {
                // It may have ended a moment ago.
                let _ = pidfd_send_signal(handle, signal);
            }
        }
        Err(Errno::NOSYS) => {
            let _ = rustix::process::kill_process(pid, signal);
        }
        Err(_) => {}
    }
}

/// The processes of `all` with these pids that are not dead yet.
pub fn alive(pids: &BTreeSet<i32>, all: &[Process]) -> Vec<Process> {
    all.iter().filter(|it| pids.contains(&it.pid) && !it.zombie).copied().collect()
}

/// This process.
pub fn own_pid() -> i32 {
    rustix::process::getpid().as_raw_pid()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(pid: i32, parent: i32) -> Process {
        Process { pid, parent, ..Process::default() }
    }

    #[test]
    fn a_name_may_hold_parentheses_and_blanks() {
        let stat = b"42 (a) R 9 (b)) S 7 42 42 0 -1 4194304 1 2 3 4 5 6 7 8 20 0 3 0 99 1 2";
        assert_eq!(
            parse_stat(42, stat),
            Some(Process { pid: 42, parent: 7, session: 42, started: 99, zombie: false })
        );
        assert_eq!(parse_stat(42, b"42 (cut"), None);
        assert_eq!(parse_stat(42, b""), None);
    }

    #[test]
    fn zombie_main_thread_does_not_make_a_zombie_process() {
        let stat =
            |threads: u32| format!("1 (x) Z 0 1 1 0 -1 0 1 2 3 4 5 6 7 8 20 0 {threads} 0 9");
        assert!(parse_stat(1, stat(1).as_bytes()).unwrap().zombie);
        assert!(!parse_stat(1, stat(2).as_bytes()).unwrap().zombie);
    }

    #[test]
    fn descendants_are_found_in_any_order() {
        let all = [of(5, 4), of(4, 2), of(3, 1), of(2, 1), of(9, 8)];
        assert_eq!(descendants(&BTreeSet::from([2]), &all), BTreeSet::from([4, 5]));
        assert_eq!(descendants(&BTreeSet::from([1]), &all), BTreeSet::from([2, 3, 4, 5]));
    }

    #[test]
    fn ancestors_end_at_the_root_and_in_a_cycle() {
        let all = [of(5, 4), of(4, 2), of(2, 0), of(8, 9), of(9, 8)];
        assert_eq!(ancestors(5, &all), BTreeSet::from([0, 2, 4, 5]));
        assert_eq!(ancestors(8, &all), BTreeSet::from([8, 9]));
    }

    #[test]
    fn children_of_all_threads_are_found() {
        let sleep = || std::process::Command::new("sleep").arg("60").spawn().unwrap();
        let mut begun = vec![sleep(), std::thread::scope(|it| it.spawn(sleep).join().unwrap())];
        let listed = children();
        for child in &mut begun {
            let pid = i32::try_from(child.id()).unwrap();
            child.kill().unwrap();
            child.wait().unwrap();
            assert!(listed.contains(&pid), "{pid} {listed:?}");
        }
    }

    #[test]
    fn this_process_is_seen_alive() {
        let all = processes();
        let own = all.iter().find(|it| it.pid == own_pid()).unwrap();
        assert!(!own.zombie);
        assert!(Marks(Vec::new()).match_process(own.pid));
    }
}
