//! What both kinds of relay have in common.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::process::parent_id;
use std::thread;

use federation_slurm::pyxis::PyxisOptions;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::SignalFd;

use crate::slurm::cluster_tasks::HELPER_MARK;

/// The variable that marks the processes in a step's container.
pub(super) const INSIDE_VARIABLE: &str = "SPILLWAY_STEP_CONTAINER";
/// An image may lack the node's locale, and has its programs elsewhere.
const NODE_ONLY: [&str; 4] = ["LANG", "LANGUAGE", "LC_ALL", "PATH"];
/// An image cannot replace the variables that begin with one of these.
const JOB_PREFIXES: [&str; 6] = [
    "CUDA_DEVICE_ORDER",
    "CUDA_VISIBLE_DEVICES",
    "MASTER_",
    "NCCL_SOCKET_IFNAME",
    "SLURM",
    "SPILLWAY_",
];

specs::message! {
    /// What `srun` tells the relays of a step.
    #[derive(Default)]
    pub struct RelayPlan {
        /// Identifies the step on each node.
        1 => key: u64,
        2 => is_under_slurm: bool,
        3 => has_container: bool,
        /// The variables whose values replace those of the image.
        4 => kept: Vec<String>,
        5 => uses_entry_point: bool,
        /// The program is the batch script.
        6 => is_script: bool,
    }
}

/// A variable of the relay's program.
pub(super) struct RelayedVariable {
    pub name: OsString,
    pub value: OsString,
    /// The image's value takes precedence.
    pub is_default: bool,
}

impl RelayPlan {
    pub(super) fn new(key: u64, pyxis: Option<&PyxisOptions>) -> Self {
        Self {
            key,
            has_container: pyxis.is_some(),
            kept: pyxis.map(PyxisOptions::kept_variables).unwrap_or_default(),
            uses_entry_point: pyxis.is_some_and(PyxisOptions::uses_entry_point),
            ..Self::default()
        }
    }

    pub(super) fn variables(&self) -> Vec<RelayedVariable> {
        let inside = self.has_container.then(|| (INSIDE_VARIABLE.into(), "1".into()));
        let mut variables = Vec::new();
        for (name, value) in std::env::vars_os().chain(inside) {
            let is_default = self.has_container && !self.keeps(&name);
            let is_dropped = is_default && NODE_ONLY.iter().any(|it| name == *it);
            if !is_dropped && name != HELPER_MARK {
                variables.push(RelayedVariable { name, value, is_default });
            }
        }
        variables
    }

    fn keeps(&self, name: &OsStr) -> bool {
        let name = name.to_string_lossy();
        self.kept.iter().any(|kept| *kept == name)
            || JOB_PREFIXES.iter().any(|it| name.starts_with(it))
    }
}

/// A relay calls this before it starts a thread. With handlers, it would get the signal before the
/// time limit, which the supervisor sends to its program directly.
pub(super) fn block_signals() -> io::Result<SigSet> {
    let own = [Signal::SIGCHLD, Signal::SIGPIPE];
    let signals: SigSet = Signal::iterator().filter(|signal| !own.contains(signal)).collect();
    signals.thread_block()?;
    Ok(signals)
}

/// Passes the number of each signal of this process to `send`.
pub(super) fn forward_signals(mut send: impl FnMut(i32) + Send + 'static) -> io::Result<()> {
    let signals = SignalFd::new(&block_signals()?)?;
    thread::Builder::new().name("signals".into()).spawn(move || {
        while let Ok(Some(signal)) = signals.read_signal() {
            // Slurm signals all steps of a job, so the program gets its signals directly.
            let is_from_slurm = signal.ssi_uid == 0 && signal.ssi_pid != parent_id();
            if !is_from_slurm {
                send(signal.ssi_signo.cast_signed());
            }
        }
    })?;
    Ok(())
}
