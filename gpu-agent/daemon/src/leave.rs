//! `gpu-agent leave`: makes a running agent remove its node from the site.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use fabric_quic::env::Env;
use gpu_agent_attempts::files::Attempts;
use gpu_agent_attempts::isolation::network::forwarding::restore_forwarding;
use gpu_agent_attempts::job_files::LEAVE_SPAN;
use gpu_agent_attempts::lifecycle::cleanup::remove_cgroups;
use gpu_agent_attempts::protocol::{
    Attendance, End, Inbox, Notice, SupervisorOrders, SupervisorRequest, frame,
};
use gpu_agent_attempts::supervisor::evicted;
use gpu_agent_machine::data_dir::agent_lifetime::{DataDir, Orphans};
use gpu_agent_machine::data_dir::config::Config;
use rustix::process::{Pid, Signal, kill_process};
use specs::fault::{Fault, FaultCode};
use specs::job::GRACE_MAX;
use specs::unit::Millis;

use crate::agent::{FAREWELL_SPAN, OUTPUT_SPAN};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const ANSWER_SPAN: Duration = Duration::from_secs(2);
/// Longer than an agent takes to end its attempts and report that.
const PATIENCE: Millis = Millis(GRACE_MAX.0 + FAREWELL_SPAN.0 + LEAVE_SPAN.0 + OUTPUT_SPAN.0);

/// The configuration file of the packaged service.
pub const PACKAGE_CONFIG: &str = "/etc/spillway/agent.toml";
/// The directory that the file names at first.
pub const PACKAGE_DIRECTORY: &str = "/var/lib/spillway/agent";

/// Exists if no controller received the final report. Agents of earlier releases do not create it.
const UNREPORTED_FILE: &str = "unheard";

pub(crate) fn mark_unreported(data_dir: &Path) {
    // Without the file, `leave` merely omits its warning.
    let _ = File::create(data_dir.join(UNREPORTED_FILE));
}

/// Ends attempts that have no agent, with their grace period but not beyond their deadlines.
/// Returns their number.
pub(crate) fn end_without_agent(data_dir: &DataDir) -> usize {
    let attempts = Attempts::below(&data_dir.path);
    let clock = Env::system().clock;
    let mut longest = Millis::ZERO;
    let mut ended = 0;
    for lease in attempts.with_supervisor_socket() {
        let sent = attempts.connect_to_supervisor(lease).and_then(|mut socket| {
            socket.set_read_timeout(Some(ANSWER_SPAN))?;
            let Attendance { grace, orders, .. } = attendance(&mut socket)?;
            let end = Some(End { outcome: evicted(), grace });
            // After the deadline the job may run elsewhere.
            let end_by = clock.now().after(grace).after(Millis(1_000));
            let deadline = Some(orders.deadline.map_or(end_by, |known| known.min(end_by)));
            let orders = SupervisorOrders {
                deadline,
                end,
                time_limit: None,
                signals: Vec::new(),
                is_set_up: false,
                limit: None,
                warn_at: None,
                image: None,
                network: None,
            };
            socket.write_all(&frame(&SupervisorRequest::Change(orders))).map(|()| grace)
        });
        if let Ok(grace) = sent {
            longest = longest.max(grace);
            ended += 1;
        }
    }
    let begun = clock.now();
    while !Orphans::find(&data_dir.path, &[]).is_empty()
        && clock.now().since(begun) < longest.plus(FAREWELL_SPAN)
    {
        thread::sleep(POLL_INTERVAL);
    }
    for lease in attempts.leases().unwrap_or_default() {
        remove_cgroups(&attempts.path(lease));
    }
    restore_forwarding();
    ended
}

fn attendance(socket: &mut UnixStream) -> io::Result<Attendance> {
    match Inbox::default().wait(socket)? {
        Notice::Attends(it) => Ok(it),
        Notice::Started(_) | Notice::Ended(_) | Notice::Image(_) => {
            Err(io::ErrorKind::InvalidData.into())
        }
    }
}

/// The `dir` of an agent's configuration file, or of the package's if none is given. Other keys are
/// not checked, so that an error in them does not cost jobs their grace period.
///
/// # Errors
/// The file cannot be read, or has no `dir`.
pub fn configured_directory(config: Option<&Path>) -> Result<PathBuf, Fault> {
    let path = config.unwrap_or(Path::new(PACKAGE_CONFIG));
    if config.is_none() && !path.exists() {
        return Ok(PACKAGE_DIRECTORY.into());
    }
    read_directory(path).map_err(|why| {
        let message = format!("cannot read `dir` from {}: {why}", path.display());
        Fault::new(FaultCode::InvalidArgument, message)
            .with_hint("name the agent's directory with --dir")
    })
}

fn read_directory(config: &Path) -> Result<PathBuf, String> {
    let text = fabric_daemon::text_file::read(config).map_err(|error| error.to_string())?;
    let table = text.parse::<toml::Table>().map_err(|error| error.message().to_owned())?;
    let directory = table.get("dir").and_then(toml::Value::as_str);
    directory.map(PathBuf::from).ok_or_else(|| "it is not set to a path".to_owned())
}

/// Signals the agent of a directory to leave its site, and waits until it has. Returns a
/// description of the node.
///
/// # Errors
/// No agent runs there, or it does not exit.
pub fn leave(directory: &Path) -> Result<String, Fault> {
    let Some(config) = Config::load(directory)? else {
        let message = format!("{} is not an agent's directory", directory.display());
        return Err(Fault::new(FaultCode::NotFound, message)
            .with_hint("pass the --dir or --config that `gpu-agent run` has"));
    };
    let name = format!("node {} of {}", config.node, config.site);
    let Some(pid) = DataDir::owner(directory)?.and_then(Pid::from_raw) else {
        let ended = end_without_agent(&DataDir::lock(directory)?);
        let message = format!(
            "the agent of {name} is not running; {ended} of its jobs were still running, and \
                 have been stopped"
        );
        let hint = "the site notices this when their leases expire, or when the agent is started";
        return Err(Fault::new(FaultCode::NotFound, message).with_hint(hint));
    };
    let unreported = directory.join(UNREPORTED_FILE);
    // The file rarely exists.
    let _ = fs::remove_file(&unreported);
    kill_process(pid, Signal::INT).map_err(|error| {
        let message = format!("cannot signal the agent of {name}: {error}");
        Fault::new(FaultCode::Forbidden, message).with_hint("run this as the user of the agent")
    })?;
    let clock = Env::system().clock;
    let begun = clock.now();
    while DataDir::owner(directory)?.is_some() {
        if clock.now().since(begun) >= PATIENCE {
            let message = format!("the agent of {name} did not exit");
            return Err(Fault::new(FaultCode::Timeout, message).with_hint("its log says why"));
        }
        thread::sleep(POLL_INTERVAL);
    }
    if fs::remove_file(&unreported).is_ok() {
        let message = format!(
            "{name} has left and its jobs are stopped, but no controller could be notified"
        );
        let hint = "they are requeued when their leases expire, or sooner if the agent is started \
            for a moment";
        return Err(Fault::new(FaultCode::Unreachable, message).with_hint(hint));
    }
    Ok(name)
}
