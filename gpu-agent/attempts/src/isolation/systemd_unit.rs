//! The transient systemd unit that holds the cgroups of a node's attempts.
//!
//! They must not be below the agent's service: on cgroup v2, systemd cannot start a service again
//! while its cgroup has controllers enabled for children. The unit runs one idle process, because
//! systemd removes the cgroup of a unit that has none.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

const PROPERTIES: [&str; 8] = [
    "Description=Spillway jobs",
    // The process has reached its cgroup when the start returns.
    "Type=exec",
    "Delegate=yes",
    // At shutdown the agent stops the jobs, with their grace periods.
    "DefaultDependencies=no",
    // The jobs continue if the idle process is killed.
    "RemainAfterExit=yes",
    "OOMPolicy=continue",
    "TasksMax=infinity",
    "CollectMode=inactive-or-failed",
];

#[derive(Debug)]
pub(super) struct JobsUnit {
    name: String,
}

impl JobsUnit {
    /// None on a machine that systemd does not manage.
    pub(super) fn of_machine(prefix: &str) -> Option<Self> {
        Path::new("/run/systemd/system")
            .is_dir()
            .then(|| Self { name: format!("{prefix}.service") })
    }

    /// Starts the unit unless it runs, and returns the path of its cgroup.
    pub(super) fn start(&self) -> io::Result<String> {
        let running = self.cgroup()?;
        if !running.is_empty() {
            return Ok(running);
        }
        // An active unit whose cgroup was removed has no jobs.
        self.stop();
        let mut command = Command::new("systemd-run");
        command.args(["--quiet", "--unit", &self.name]);
        command.args(PROPERTIES.map(|property| format!("--property={property}")));
        run(command.args(["sleep", "infinity"]))?;
        let started = self.cgroup()?;
        if started.is_empty() {
            return Err(io::Error::other(format!("{} has no cgroup", self.name)));
        }
        Ok(started)
    }

    /// Kills all processes in the unit.
    pub(super) fn stop(&self) {
        // The unit may not exist.
        let _ = run(Command::new("systemctl").args(["stop", &self.name]));
    }

    fn cgroup(&self) -> io::Result<String> {
        property(&self.name, "ControlGroup")
    }
}

/// The value of a unit's property.
pub fn property(unit: &str, name: &str) -> io::Result<String> {
    run(Command::new("systemctl").args(["show", "--property", name, "--value", unit]))
}

fn run(command: &mut Command) -> io::Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).output();
    let output = output.map_err(|error| io::Error::other(format!("{program}: {error}")))?;
    if !output.status.success() {
        let message = String::from_utf8_lossy(&output.stderr);
        return Err(io::Error::other(format!("{program}: {}", message.trim())));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
