//! The files that make a batch script run Spillway's versions of Slurm's commands.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use federation_slurm::commands;

use crate::files::REMOTE_SHELL;

/// A first argument that gives a command's name, from a wrapper that cannot set the name itself.
pub(crate) const NAME_OPTION: &str = "--as=";
/// The folder in an attempt's directory that leads the script's `PATH`.
pub(crate) const FOLDER: &str = "bin";
/// The file in that folder that `BASH_ENV` names.
pub(crate) const BASH_ENV: &str = "bash-env";
/// The variable with the job's own `BASH_ENV`.
pub(crate) const OWN_BASH_ENV: &str = "SPILLWAY_BASH_ENV";

/// The file in that folder that `SLURM_CONF` names.
pub(crate) const SLURM_CONF: &str = "slurm.conf";
/// The variable with the `SLURM_CONF` of the node's cluster.
pub(crate) const CLUSTER_SLURM_CONF: &str = "SPILLWAY_SLURM_CONF";

/// The profile of a login shell resets `PATH`. Bash reads `BASH_ENV` afterwards.
///
/// On a node with Slurm, a trap moves the folder to the front after the script has changed `PATH`.
/// Shell functions would not reach other programs, and would change the `$!` of `srun … &`.
const BASH_ENV_TEXT: &str = r#"_spillway_bin=${BASH_SOURCE[0]%/*}
if shopt -q login_shell; then PATH=$_spillway_bin:$PATH; fi
if [ -n "${SPILLWAY_SLURM_CONF:-}" ] || [ -x /usr/bin/srun ]; then
    trap '{ [[ ${PATH-} == "$_spillway_bin":* ]] || PATH=$_spillway_bin:${PATH-}; } 2>/dev/null' DEBUG
fi
if [ -r "${SPILLWAY_BASH_ENV:-}" ]; then . "$SPILLWAY_BASH_ENV"; fi
"#;
/// Slurm's programs print a line that they cannot parse, and exit. They would wait for a missing file.
const SLURM_CONF_TEXT: &str = "Slurm does not know this Spillway job. Call srun, sbatch, squeue, scancel, sacct, sinfo and scontrol without a path. Other commands do not work here.\n";

/// The names under which the program acts as a command of Slurm.
pub(crate) fn slurm_names() -> impl Iterator<Item = &'static str> {
    commands::NAMES.into_iter().chain(["srun"])
}

/// Creates the folder beside the remote shell in `directory`.
pub(crate) fn write(directory: &Path) -> io::Result<()> {
    let folder = directory.join(FOLDER);
    fs::create_dir(&folder)?;
    fs::set_permissions(&folder, Permissions::from_mode(0o755))?;
    for name in slurm_names() {
        symlink(Path::new("..").join(REMOTE_SHELL), folder.join(name))?;
    }
    write_readable(&folder.join(BASH_ENV), BASH_ENV_TEXT)?;
    write_readable(&folder.join(SLURM_CONF), SLURM_CONF_TEXT)
}

fn write_readable(path: &Path, text: &str) -> io::Result<()> {
    fs::write(path, text)?;
    fs::set_permissions(path, Permissions::from_mode(0o644))
}
