//! Runs the reboot command, and stores that it did: a restarted agent must not run it again.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use fabric_quic::env::Env;
use gpu_agent_core::{RebootAttempt, Rebooter};
use gpu_agent_machine::data_dir::atomic_file;
use serde::{Deserialize, Serialize};
use specs::id::Revision;
use specs::unit::Instant;
use specs::wire::node::RebootOrder;
use tokio::process::Command;
use tokio::sync::mpsc;

const FILE: &str = "reboot.json";

/// How the agent reboots its machine.
#[derive(Debug, Clone)]
pub struct RebootOptions {
    /// A shell command. Without one the agent never reboots the machine.
    pub command: Option<String>,
    /// The file with the kernel's boot id.
    pub boot_id_file: PathBuf,
}

pub(crate) struct RebootCommand {
    options: RebootOptions,
    path: PathBuf,
    fail: mpsc::Sender<String>,
    failures: mpsc::Receiver<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredReboot {
    request: u64,
    boot_id: String,
    /// On the clock that counts from the boot.
    started_millis: u64,
    failure: Option<String>,
}

impl RebootCommand {
    pub(crate) fn new(options: &RebootOptions, directory: &Path) -> Self {
        let (fail, failures) = mpsc::channel(1);
        Self { options: options.clone(), path: directory.join(FILE), fail, failures }
    }

    /// The reboot state that earlier processes left.
    pub(crate) fn load(&self) -> Rebooter {
        let boot_id = fs::read_to_string(&self.options.boot_id_file).unwrap_or_default();
        let bytes = fs::read(&self.path).unwrap_or_default();
        let stored = serde_json::from_slice::<StoredReboot>(&bytes).ok();
        let attempt = stored.map(|stored| RebootAttempt {
            order: RebootOrder { request: Revision(stored.request), boot_id: stored.boot_id },
            started: Instant(stored.started_millis),
            failure: stored.failure,
        });
        Rebooter::new(boot_id.trim().to_owned(), self.options.command.is_some(), attempt)
    }

    pub(crate) fn start(&self, env: &Env, rebooter: &mut Rebooter) {
        let Some(command) = self.options.command.clone() else { return };
        if let Err(error) = self.store(rebooter) {
            rebooter.handle_failure(format!("cannot write {}: {error}", self.path.display()));
            return;
        }
        tracing::warn!(
            "rebooting the machine at the site's request; the node is unavailable until its agent \
             starts again"
        );
        let fail = self.fail.clone();
        env.spawn(async move {
            if let Err(failure) = run(&command).await {
                // The agent may have ended.
                let _ = fail.send(failure).await;
            }
        });
    }

    /// Waits until a command has failed.
    pub(crate) async fn failure(&mut self) -> Option<String> {
        self.failures.recv().await
    }

    pub(crate) fn handle_failure(&self, rebooter: &mut Rebooter, failure: String) {
        tracing::error!(
            failure,
            "the reboot command failed; the node stays drained until the reboot is requested again"
        );
        rebooter.handle_failure(failure);
        if let Err(error) = self.store(rebooter) {
            tracing::warn!(
                %error,
                "cannot save the reboot's failure; its cause is lost if the agent restarts"
            );
        }
    }

    fn store(&self, rebooter: &Rebooter) -> io::Result<()> {
        let Some(attempt) = rebooter.attempt() else { return Ok(()) };
        let stored = StoredReboot {
            request: attempt.order.request.0,
            boot_id: attempt.order.boot_id.clone(),
            started_millis: attempt.started.0,
            failure: attempt.failure.clone(),
        };
        atomic_file::replace(&self.path, &serde_json::to_vec(&stored)?)
    }
}

/// The error omits the command's text, because every user of the site can read it.
async fn run(command: &str) -> Result<(), String> {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", command]).stdin(Stdio::null()).stdout(Stdio::null());
    let status = shell.status().await;
    let status = status.map_err(|error| format!("cannot start the reboot command: {error}"))?;
    // A shutdown may kill the command before it returns.
    match status.code() {
        None | Some(0) => Ok(()),
        Some(code) => Err(format!("the reboot command ended with exit code {code}")),
    }
}
