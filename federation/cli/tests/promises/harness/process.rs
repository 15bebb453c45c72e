//! The processes that a test starts, and their descendants.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, thread};

pub(crate) use federation_harness::send;
use federation_harness::{Launch, Process, wait_for};
use rustix::process::Signal;

/// The first pause of all waits.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Lines of a log that a failure shows.
const LOG_LINES: usize = 15;

/// Polls until there is a value, or fails the test.
#[track_caller]
pub(crate) fn await_some<T>(what: &str, limit: Duration, poll: impl FnMut() -> Option<T>) -> T {
    let Some(found) = wait_for(limit, POLL_INTERVAL, poll) else {
        panic!("still not after {limit:?}: {what}");
    };
    found
}

/// Polls until the condition holds, or fails the test.
#[track_caller]
pub(crate) fn await_that(what: &str, limit: Duration, mut poll: impl FnMut() -> bool) {
    await_some(what, limit, || poll().then_some(()));
}

/// True if a process has a handler for the signal.
pub(crate) fn catches(pid: u32, signal: Signal) -> bool {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}

pub(crate) fn send_all(pids: &[u32], signal: Signal) {
    for &pid in pids {
        send(pid, signal);
    }
}

/// A controller or an agent, which can be started again.
pub(crate) struct Daemon {
    name: String,
    launch: Launch,
    log: PathBuf,
    process: Option<Process>,
}

impl Daemon {
    pub(crate) fn new(name: &str, program: &Path, args: &[&str], config: &Path) -> Self {
        Self::of(name, Launch::new(program, args).env("SPILLWAY_CONFIG", config), config)
    }

    /// Its log is in the directory of `config`.
    pub(crate) fn of(name: &str, launch: Launch, config: &Path) -> Self {
        let log = config.with_file_name(format!("{name}.log"));
        Self { name: name.into(), launch, log, process: None }
    }

    /// Sets an environment variable for every start.
    pub(crate) fn with(mut self, name: &'static str, path: PathBuf) -> Self {
        self.launch.environment.push((name, path.into()));
        self
    }

    pub(crate) fn start(&mut self) {
        self.start_with(&[]);
    }

    /// Starts it with arguments that later starts do not repeat.
    pub(crate) fn start_with(&mut self, once: &[&str]) {
        assert!(self.process.is_none(), "{} runs already", self.name);
        self.process = Some(self.launch.clone().args(once).spawn(&self.name, &self.log).unwrap());
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().pid()
    }

    /// kill -9.
    pub(crate) fn kill(&mut self) {
        self.process.take().unwrap().kill();
    }

    /// Sends SIGTERM, and waits for the exit.
    pub(crate) fn stop(&mut self) {
        self.process.take().unwrap().stop(Duration::MAX);
    }

    pub(crate) fn send(&self, signal: Signal) {
        send(self.pid(), signal);
    }

    pub(crate) fn log_text(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.process = None;
        if thread::panicking() {
            let log = self.log_text();
            let lines: Vec<&str> = log.lines().collect();
            let last = &lines[lines.len().saturating_sub(LOG_LINES)..];
            eprintln!("--- {}\n{}", self.name, last.join("\n"));
        }
    }
}

fn pids() -> Vec<u32> {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let mut pids: Vec<u32> =
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    pids.sort_unstable();
    pids
}

/// Processes whose environment contains all of these strings. Zombies have no environment.
pub(crate) fn with_environment(texts: &[&str]) -> Vec<u32> {
    let holds = |pid: &u32| {
        let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        let environment = String::from_utf8_lossy(&environment);
        *pid != std::process::id() && texts.iter().all(|text| environment.contains(text))
    };
    pids().into_iter().filter(holds).collect()
}

/// Processes of one job, or of one attempt of it.
pub(crate) fn of_job(job: &str, epoch: Option<u64>) -> Vec<u32> {
    let job = format!("SPILLWAY_JOB_ID={job}\0");
    let epoch = epoch.map(|epoch| format!("SPILLWAY_EPOCH={epoch}\0"));
    let mut texts = vec![job.as_str()];
    texts.extend(epoch.as_deref());
    with_environment(&texts)
}

fn parent(pid: u32) -> Option<u32> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name, in parentheses, may contain any character.
    stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()
}

/// All descendants of a process, supervisors before their tasks.
pub(crate) fn descendants(of: u32) -> Vec<u32> {
    let all: Vec<(u32, u32)> =
        pids().into_iter().filter_map(|pid| Some((pid, parent(pid)?))).collect();
    let mut found = vec![of];
    let mut next = 0;
    while let Some(&pid) = found.get(next) {
        found.extend(all.iter().filter(|(_, parent)| *parent == pid).map(|(pid, _)| *pid));
        next += 1;
    }
    found.remove(0);
    found
}
