//! Has the `srun` of a Slurm cluster start a shell for each task of a step. The shell then runs what
//! the task's relay sends.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::process::{Command, Stdio};

use fabric_quic::env::Env;
use federation_slurm::pyxis::PyxisOptions;
use specs::codec::Blob;

use super::slurm_process::SlurmStep;
use super::slurm_task::{WAITING_SHELL, folder_of};
use crate::remote_shell::channel::{GangAccess, Packet, RemoteCommand};
use crate::remote_shell::client::{self, Target};
use crate::slurm::cluster_tasks::{HELPER_MARK, JOB_VARIABLE, NODE_VARIABLE, SRUN_VARIABLE};
use crate::slurm::command_files::CLUSTER_SLURM_CONF;

/// The agents occupy the allocation, and each relay selects its task's GPUs. A shell fails only if
/// it cannot start or is killed.
const OPTIONS: &str = "--overlap --whole --overcommit --cpu-bind=none --distribution=arbitrary \
                       --kill-on-bad-exit=1 --wait=0 --export=ALL --quiet";
/// Slurm, enroot and its hooks read the variables that begin with one of these.
const PASSED_PREFIXES: &str = "ENROOT_ HOME HTTP_PROXY HTTPS_PROXY KRB5 LOGNAME MASTER_ MELLANOX_ NO_PROXY \
    NVIDIA_ PATH PMIX_MCA_ SLURM_PMIX_ UCX_ USER XDG_ http_proxy https_proxy no_proxy";

/// The Slurm cluster in whose allocation the job runs.
pub(super) struct SlurmCluster<'a> {
    env: &'a Env,
    access: &'a GangAccess,
    srun: &'a OsStr,
    job: &'a OsStr,
}

impl<'a> SlurmCluster<'a> {
    pub(super) fn of(env: &'a Env, access: &'a GangAccess) -> Option<Self> {
        let srun = access.task_variable(SRUN_VARIABLE)?;
        Some(Self { env, access, srun, job: access.task_variable(JOB_VARIABLE)? })
    }

    pub(super) fn has_mpi(&self, kind: &str) -> bool {
        self.answer("--mpi=list").split([' ', ',', '\t', '\n']).any(|word| word == kind)
    }

    /// Returns when all shells run, so after Pyxis has imported the image.
    pub(super) fn start(
        &self,
        key: u64,
        hosts: &[&str],
        mpi: Option<&str>,
        pyxis: Option<&PyxisOptions>,
    ) -> Result<SlurmStep, String> {
        if pyxis.is_some() && !self.answer("--help").contains("--container-image") {
            return Err("this Slurm cluster has no Pyxis; use its own container program, such as `apptainer exec`, or submit to nodes that run images".into());
        }
        let folder = folder_of(key);
        let mut command = self.command();
        command.args(OPTIONS.split(' ')).arg(format!("--mpi={}", mpi.unwrap_or("none")));
        command.arg("--jobid").arg(self.job).arg(format!("--ntasks={}", hosts.len()));
        if let Some(pyxis) = pyxis {
            command.args(pyxis.clone().with_mount(&folder).words());
            let kept = pyxis.kept_variables().into_iter().filter(|name| !name.starts_with("SLURM"));
            command
                .envs(kept.filter_map(|name| std::env::var_os(&name).map(|value| (name, value))));
        }
        // The work folder has another path on each node.
        let work = self.access.task_variable("SPILLWAY_ATTEMPT_DIR").unwrap_or_default();
        if hosts.len() > 1 && std::env::current_dir().is_ok_and(|it| it.starts_with(work)) {
            command.arg("--chdir=/");
        }
        command.args(["/bin/sh", "-c", WAITING_SHELL, &folder]);
        let started = self.create_folders(&folder, hosts).and_then(|nodes| {
            SlurmStep::start(self.access, command, &nodes)
                .map_err(|error| format!("Slurm has not started the step: {error}"))
        });
        if started.is_err() {
            for host in ranks_by_host(hosts).keys() {
                // The folder holds no data.
                let _ = self.run_on(host, format!("command -p rm -r {folder}"));
            }
        }
        started
    }

    /// Returns Slurm's name for the node of each task.
    fn create_folders(&self, folder: &str, hosts: &[&str]) -> Result<Vec<String>, String> {
        let mut nodes = BTreeMap::new();
        for (host, ranks) in ranks_by_host(hosts) {
            // Slurm may run several nodes on one machine.
            let line = format!(
                "umask 77; command -p mkdir -p {folder} && [ ! -h {folder} ] && [ -O {folder} ] && \
                 cd {folder} && command -p mkfifo {} && printf %s \"${NODE_VARIABLE}\"",
                ranks.join(" ")
            );
            nodes.insert(host, self.run_on(host, line)?);
        }
        Ok(hosts.iter().map(|host| nodes[host].clone()).collect())
    }

    /// Returns the output of a shell command.
    fn run_on(&self, host: &str, line: String) -> Result<String, String> {
        let mut channel = Target::find(self.access.clone(), host)?.connect(self.env)?;
        let command = RemoteCommand { line: Blob(line.into()), ..RemoteCommand::default() };
        channel.sender.send(&Packet::Command(command)).map_err(|it| client::lost(host, &it))?;
        let mut output = String::new();
        let mut errors = String::new();
        loop {
            match channel.receiver.receive() {
                Ok(Packet::Stdout(chunk)) => output += &String::from_utf8_lossy(&chunk.bytes.0),
                Ok(Packet::Stderr(chunk) | Packet::Refused(chunk)) => {
                    errors += &String::from_utf8_lossy(&chunk.bytes.0)
                }
                // The job's `BASH_ENV` may print lines of its own.
                Ok(Packet::Exit(exit)) if exit.code == 0 => {
                    return Ok(output.lines().last().unwrap_or_default().into());
                }
                Err(error) if errors.is_empty() => return Err(client::lost(host, &error)),
                Ok(Packet::Exit(_)) | Err(_) => {
                    return Err(format!(
                        "cannot prepare the step in /tmp on {host}: {}",
                        errors.trim()
                    ));
                }
                Ok(_) => {}
            }
        }
    }

    /// What Slurm's `srun` prints for an option.
    fn answer(&self, option: &str) -> String {
        let output = self.command().arg(option).stdin(Stdio::null()).output();
        let bytes = output.map(|it| [it.stdout, it.stderr].concat()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Slurm gets none of the variables that describe Spillway's job.
    fn command(&self) -> Command {
        let passed = std::env::vars_os().filter(|(name, _)| {
            PASSED_PREFIXES.split(' ').any(|prefix| name.to_string_lossy().starts_with(prefix))
        });
        let mut command = Command::new(self.srun);
        command.env_clear().envs(passed).env(HELPER_MARK, "srun");
        command.envs(self.access.task_variable(CLUSTER_SLURM_CONF).map(|it| ("SLURM_CONF", it)));
        command
    }
}

fn ranks_by_host<'a>(hosts: &[&'a str]) -> BTreeMap<&'a str, Vec<String>> {
    let mut ranks: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (rank, host) in hosts.iter().enumerate() {
        ranks.entry(host).or_default().push(rank.to_string());
    }
    ranks
}
