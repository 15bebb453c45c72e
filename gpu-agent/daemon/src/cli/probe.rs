//! `gpu-agent probe`: the task of a probe. It prints the UUIDs of the GPUs that CUDA lists.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::{env, fs};

use clap::Args;
use gpu_agent_daemon::burn_in;

use crate::emulator;

#[derive(Args)]
pub(crate) struct ProbeArgs {
    /// Starts CUDA.
    #[arg(long)]
    cuda: bool,
    /// The text of the emulator's control file.
    #[arg(long, value_name = "TOML")]
    emulate: Option<String>,
}

pub(crate) fn run(args: &ProbeArgs) -> ExitCode {
    let listed = match &args.emulate {
        Some(control) => run_on_emulator(control).map_err(|error| format!("the emulator: {error}")),
        None if args.cuda => burn_in::own_uuids(),
        None => Ok(Vec::new()),
    };
    // Without its output, the probe fails.
    match listed {
        Ok(uuids) => writeln!(io::stdout(), "{}", uuids.join("\n"))
            .map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS),
        Err(why) => {
            let _ = writeln!(io::stderr(), "{why}");
            ExitCode::FAILURE
        }
    }
}

/// Executes this command again, with the emulator in the work folder. Returns only on an error.
fn run_on_emulator(control: &str) -> io::Result<Vec<String>> {
    let directory = env::current_dir()?;
    let control_file = directory.join("emulator.toml");
    emulator::write_to(&directory)?;
    fs::write(&control_file, control)?;
    let mut command = Command::new("/proc/self/exe");
    command.args(["probe", "--cuda"]).env("SPILLWAY_EMULATOR", control_file);
    Err(command.env("LD_LIBRARY_PATH", directory).exec())
}
