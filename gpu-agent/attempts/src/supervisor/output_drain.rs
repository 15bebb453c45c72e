//! Lets output finish after tasks have exited by themselves. With `exec > >(tee log)`, the end of a
//! script's output is still in a pipe when the script exits.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use gpu_agent_machine::process_table::{self, Process};
use rustix::process::Signal;
use specs::unit::{Instant, Millis};

/// After this, all processes but filters are killed. A filter does not flush and exit while a
/// daemon holds its pipe open.
const WRITERS_SPAN: Millis = Millis(5_000);
/// After this, filters are killed too.
const FILTERS_SPAN: Millis = Millis(10_000);

pub(super) struct OutputDrain {
    /// The directory with the tasks' logs.
    directory: PathBuf,
    /// The pipes that lead to the logs, if the tasks are isolated or in a pod.
    pipes: Vec<PathBuf>,
    since: Option<Instant>,
}

impl OutputDrain {
    pub(super) fn new(directory: PathBuf, pipes: Vec<PathBuf>) -> Self {
        Self { directory: directory.canonicalize().unwrap_or(directory), pipes, since: None }
    }

    /// True while output may still be written. To be called repeatedly once all tasks have exited.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        job_processes: impl FnOnce(&[Process]) -> Vec<Process>,
    ) -> bool {
        let waited = now.since(*self.since.get_or_insert(now));
        if waited >= FILTERS_SPAN || process_table::children().is_empty() {
            return false;
        }
        let all = process_table::processes();
        let alive = job_processes(&all);
        let filters: BTreeSet<i32> =
            alive.iter().map(|process| process.pid).filter(|pid| is_filter(*pid)).collect();
        if waited < WRITERS_SPAN {
            // A process that has just exited may have left a child that the listing lacks.
            return !filters.is_empty()
                || process_table::own_descendants(&all).is_empty()
                || alive.iter().any(|process| self.writes_log(process.pid) || !process.is_alive());
        }
        let helpers = process_table::descendants(&filters, &all);
        for process in alive
            .iter()
            .filter(|process| !filters.contains(&process.pid) && !helpers.contains(&process.pid))
        {
            process_table::signal(process, Signal::KILL);
        }
        !filters.is_empty()
    }

    fn writes_log(&self, pid: i32) -> bool {
        let mut files = [1, 2].into_iter().filter_map(|number| open_file(pid, number));
        files.any(|file| file.parent() == Some(&self.directory) || self.pipes.contains(&file))
    }
}

/// True if the process reads from a pipe.
fn is_filter(pid: i32) -> bool {
    open_file(pid, 0).is_some_and(|it| it.to_string_lossy().starts_with("pipe:"))
}

/// Reads only the link: the file itself may be on a disk that hangs.
fn open_file(pid: i32, descriptor: u32) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/fd/{descriptor}")).ok()
}
