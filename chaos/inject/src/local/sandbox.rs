//! The sandbox of a run: its processes, mounts and networks are removed however the run ends.
//!
//! ```text
//!   chaos run ─▶ setpriv ─▶ unshare ─▶ chaos init (process 1 in there) ─▶ chaos run --caged
//! ```
//!
//! If the outer process dies, the kernel kills process 1, and with it everything in the sandbox.

use std::ffi::OsString;
use std::process::{Command, ExitCode, ExitStatus};

use anyhow::{Context, bail};
use rustix::process::{WaitOptions, wait};

/// Runs this program again in a sandbox, with the same arguments plus `flag`.
pub(crate) fn enter(flag: &str) -> anyhow::Result<ExitCode> {
    if !rustix::process::geteuid().is_root() {
        bail!(
            "a run makes networks of its own, and only root may: use sudo, or a container with CAP_SYS_ADMIN"
        );
    }
    let program = std::env::current_exe().context("this program does not find itself")?;
    let mut sandbox = Command::new("setpriv");
    sandbox.args(["--pdeathsig", "KILL", "unshare", "--pid", "--fork", "--kill-child=KILL"]);
    sandbox.args(["--mount", "--propagation", "private", "--mount-proc"]);
    sandbox.arg(&program).arg("init").arg(&program).args(std::env::args_os().skip(1)).arg(flag);
    let ended = sandbox.status().context("cannot run `setpriv`: install the package util-linux")?;
    Ok(code(ended))
}

fn code(ended: ExitStatus) -> ExitCode {
    let code = ended.code().and_then(|code| u8::try_from(code).ok());
    ExitCode::from(code.unwrap_or(crate::WRONG_USAGE))
}

/// Process 1 of a sandbox. It reaps orphaned processes, as an agent expects after a crash.
pub(crate) fn init(command: &[OsString]) -> anyhow::Result<ExitCode> {
    let (program, args) = command.split_first().context("there is nothing to run")?;
    let child = Command::new(program).args(args).spawn()?;
    let main = i32::try_from(child.id())?;
    loop {
        let Some((pid, status)) = wait(WaitOptions::empty())? else { continue };
        if pid.as_raw_pid() == main {
            let code = status.exit_status().and_then(|code| u8::try_from(code).ok());
            return Ok(ExitCode::from(code.unwrap_or(crate::WRONG_USAGE)));
        }
    }
}
