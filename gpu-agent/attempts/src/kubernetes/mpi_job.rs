//! The files and the variables that the operator of an MPIJob would provide. The remote shell takes
//! the place of `ssh` and sshd.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use specs::job::JobSpec;
use specs::job::pod::gang::PodGang;
use specs::job::pod::mpi::{MPI_FOLDER, MpiImplementation, MpiOptions};

use crate::files::REMOTE_SHELL;
use crate::protocol::Assignment;
use crate::slurm::command_files::OWN_BASH_ENV;

/// Its value is `launcher` or `worker`.
pub(crate) const ROLE_VARIABLE: &str = "K_MPI_JOB_ROLE";
/// The folder that leads `PATH`. It is the same on all nodes, because launchers export `PATH`.
pub(crate) const COMMAND_FOLDER: &str = "/etc/mpi/bin";
/// The name of the remote shell in that folder.
pub(crate) const SSH: &str = "ssh";
/// Its arguments are a command line for the workers, and the launcher's command.
pub(crate) const PREPARE_WORKERS: &str = "prepare_workers.sh";
const HOSTFILE: &str = "/etc/mpi/hostfile";
const BASH_ENV: &str = "bash_env";

/// A login shell resets `PATH`, and a script may put the image's `ssh` first.
const BASH_ENV_TEXT: &str = r#"if [ -r "${SPILLWAY_BASH_ENV:-}" ]; then . "$SPILLWAY_BASH_ENV"; fi
if shopt -q login_shell; then PATH=/etc/mpi/bin:$PATH; fi
ssh() { /etc/mpi/bin/ssh "$@"; }
"#;
/// The exit code comes as a line of output, because a background process keeps the connection open.
const PREPARE_WORKERS_TEXT: &str = r#"
_pids=
for _host in $_hosts; do
    { "$SPILLWAY_RSH" -n "$_host" "$1 >&2; echo \$?" & } | {
        read -r code || code=255
        [ "$code" = 0 ] && exit
        # The last lines of its output may still be in transit.
        sleep 1
        echo "spillway: the command of $_host exited with $code, so the launcher does not start" >&2
        exit "$code"
    } &
    _pids="$_pids $!"
done
for _pid in $_pids; do wait "$_pid" || exit; done
shift
exec "$@"
"#;

pub(crate) struct MpiJob<'a> {
    pub(crate) options: &'a MpiOptions,
    gang: &'a PodGang,
    spec: &'a JobSpec,
}

impl<'a> MpiJob<'a> {
    pub(crate) fn of(assignment: &'a Assignment) -> Option<Self> {
        let pod = assignment.pod.as_deref()?;
        Some(Self {
            options: pod.mpi.as_ref()?,
            gang: pod.gang.as_ref()?,
            spec: &assignment.launch.spec,
        })
    }

    /// Fills the folder that the tasks see as [`MPI_FOLDER`].
    pub(crate) fn write_files(&self, folder: &Path, attempt: &Path) -> io::Result<()> {
        let hosts: Vec<String> = (0..self.spec.nodes).map(|rank| self.host(rank)).collect();
        let slots = self.options.slots;
        let hostfile = match self.options.implementation {
            MpiImplementation::OpenMpi => lines("", &hosts, &format!(" slots={slots}")),
            MpiImplementation::Intel | MpiImplementation::Mpich => {
                lines("", &hosts, &format!(":{slots}"))
            }
        };
        write(&folder.join("hostfile"), &hostfile, 0o644)?;
        write(&folder.join(BASH_ENV), BASH_ENV_TEXT, 0o644)?;
        // Only the older operators, which create no Service, print the slots here.
        let suffix =
            if self.gang.subdomain.is_empty() { format!(":{slots}") } else { String::new() };
        write_script(&folder.join("discover_hosts.sh"), &lines("echo ", &hosts, &suffix))?;
        write_script(&folder.join("kubexec.sh"), &format!("exec {COMMAND_FOLDER}/{SSH} \"$@\"\n"))?;
        let workers = hosts[usize::from(!self.gang.first_host.is_empty())..].join(" ");
        write_script(
            &folder.join(PREPARE_WORKERS),
            &format!("_hosts='{workers}'{PREPARE_WORKERS_TEXT}"),
        )?;
        let commands = folder.join("bin");
        fs::create_dir_all(&commands)?;
        fs::set_permissions(&commands, Permissions::from_mode(0o755))?;
        // A pod may have the link of an earlier attempt.
        let _ = fs::remove_file(commands.join(SSH));
        symlink(attempt.join(REMOTE_SHELL), commands.join(SSH))
    }

    /// As with the operator, these override the variables of the file.
    pub(crate) fn set_variables(&self, task: &mut BTreeMap<OsString, OsString>) {
        let slots = self.options.slots.to_string();
        let ssh = format!("{COMMAND_FOLDER}/{SSH}");
        let mut own = vec![[ROLE_VARIABLE, "launcher"], ["I_MPI_HYDRA_BOOTSTRAP_EXEC", &ssh]];
        match self.options.implementation {
            MpiImplementation::OpenMpi => own.extend([
                ["OMPI_MCA_orte_default_hostfile", HOSTFILE],
                ["OMPI_MCA_orte_keep_fqdn_hostnames", "true"],
                ["OMPI_MCA_orte_set_default_slots", &slots],
                ["PRTE_MCA_prte_default_hostfile", HOSTFILE],
            ]),
            MpiImplementation::Intel => {
                own.extend([["I_MPI_HYDRA_HOST_FILE", HOSTFILE], ["I_MPI_PERHOST", &slots]]);
            }
            MpiImplementation::Mpich => own.push(["HYDRA_HOST_FILE", HOSTFILE]),
        }
        task.extend(own.into_iter().map(|[name, value]| (name.into(), value.into())));
        if let Some(earlier) =
            task.insert("BASH_ENV".into(), Path::new(MPI_FOLDER).join(BASH_ENV).into())
        {
            task.insert(OWN_BASH_ENV.into(), earlier);
        }
        if let Some(path) = task.get_mut(OsStr::new("PATH")) {
            *path = [OsStr::new(COMMAND_FOLDER), path.as_os_str()].join(OsStr::new(":"));
        }
    }

    fn host(&self, rank: u32) -> String {
        let PodGang { subdomain, namespace, .. } = self.gang;
        let name = self.gang.host_name(rank);
        if subdomain.is_empty() {
            return name;
        }
        let namespace = if namespace.is_empty() { "default" } else { namespace };
        format!("{name}.{subdomain}.{namespace}.svc")
    }
}

fn lines(prefix: &str, hosts: &[String], suffix: &str) -> String {
    hosts.iter().flat_map(|host| [prefix, host, suffix, "\n"]).collect()
}

fn write_script(path: &Path, text: &str) -> io::Result<()> {
    write(path, &format!("#!/bin/sh\n{text}"), 0o755)
}

fn write(path: &Path, text: &str, mode: u32) -> io::Result<()> {
    fs::write(path, text)?;
    fs::set_permissions(path, Permissions::from_mode(mode))
}
