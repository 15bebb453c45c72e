//! The files that launchers need to reach the nodes of a job: host files and the remote shell.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use gpu_agent_machine::process_table;
use specs::job::host_list;
use specs::wire::agent::Launch;

use crate::files;
use crate::slurm::command_files;

#[derive(Default)]
pub(super) struct LauncherFiles {
    /// None for a gang at a site whose version does not list its hosts.
    pub(super) hostfile: Option<PathBuf>,
    pub(super) gang: Option<GangFiles>,
}

pub(super) struct GangFiles {
    pub(super) mpich_hostfile: PathBuf,
    pub(super) remote_shell: PathBuf,
}

impl LauncherFiles {
    pub(super) fn write(directory: &Path, launch: &Launch) -> io::Result<Self> {
        let hosts = match launch.spec.nodes {
            1 => vec![launch.master_address.clone()],
            _ => host_list::expand(&launch.hosts),
        };
        if hosts.is_empty() {
            return Ok(Self::default());
        }
        let slots = match launch.gpus.len() {
            0 => (launch.spec.needs.cpu_milli as usize / 1_000).max(1),
            gpus => gpus,
        };
        let slots = match &launch.spec.script {
            Some(script) => {
                script.layout(launch.spec.nodes).iter().map(|it| *it as usize).collect()
            }
            None => vec![slots; hosts.len()],
        };
        let hostfile = directory.join(files::HOSTS);
        // The file is missing or empty. After a truncation, ext4 would write it to the disk at once.
        let mut file = File::options().append(true).create(true).open(&hostfile)?;
        file.write_all(lines(&hosts, " slots=", &slots).as_bytes())?;
        if launch.gang_key.0.is_empty() {
            return Ok(Self { hostfile: Some(hostfile), gang: None });
        }
        let mpich_hostfile = directory.join(files::MPICH_HOSTS);
        fs::write(&mpich_hostfile, lines(&hosts, ":", &slots))?;
        let remote_shell = directory.join(files::REMOTE_SHELL);
        // This link also works after an upgrade has replaced the program, and on a disk mounted
        // with `noexec`. A sandbox has the program itself at this path.
        symlink(format!("/proc/{}/exe", process_table::own_pid()), &remote_shell)?;
        if launch.spec.script.is_some() {
            command_files::write(directory)?;
        }
        let gang = GangFiles { mpich_hostfile, remote_shell };
        Ok(Self { hostfile: Some(hostfile), gang: Some(gang) })
    }
}

fn lines(hosts: &[String], separator: &str, slots: &[usize]) -> String {
    hosts.iter().zip(slots).map(|(host, slots)| format!("{host}{separator}{slots}\n")).collect()
}
