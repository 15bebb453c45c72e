//! `federation serve --check`: finds problems that would prevent a controller from starting with
//! its configuration. It writes nothing, and the controller may be running.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

use fabric_quic::env::Env;
use specs::fault::FaultCode;

use crate::built_in_store;
use crate::data_dir::layout::{CONFIG_FILE, Config, DataDir, awaits_authority};
use crate::data_dir::log_owner;
use crate::error::ControllerError;
use crate::reachability::advertised_address;
use crate::reachability::removal_check;
use crate::serve::METRICS_FILE;

/// Checks `controller.toml`, the keys, the owner of the log and the addresses. Returns a
/// description of the controller that would start. Needs a runtime for its sockets.
///
/// # Errors
/// The first problem found.
pub fn check_startup(env: &Env, dir: &Path) -> Result<String, ControllerError> {
    let config = &Config::read_strictly(dir)?;
    if !awaits_authority(dir) {
        DataDir::load(env, dir)?;
    }
    let name = format!("{} of {}", config.id, config.site);
    if let Some(owner) = log_owner::look(dir)?.filter(|owner| *owner != name) {
        let message = format!("the log in {} is that of {owner}, not of {name}", dir.display());
        return Err(ControllerError::new(FaultCode::Conflict, message)
            .hint("restore this controller's own directory"));
    }
    if dir.join(removal_check::FILE).exists() {
        let message = format!("controller {name} was removed from its site");
        return Err(ControllerError::new(FaultCode::Conflict, message)
            .hint("`federation controller add` prepares a new one in an empty directory"));
    }
    let holder = federation_raft::holder(&dir.join("wal"));
    let is_running = holder.map_err(|error| ControllerError::file("read", dir, error))?.is_some();
    let held = advertised_address::last_listen(dir).filter(|_| is_running);
    let bound = env.sockets.bind(probe_address(config.listen, held));
    bound.map_err(|error| cannot_bind(dir, "listen", config.listen, &error))?;
    let held = last_metrics(dir).filter(|_| is_running);
    let bound = TcpListener::bind(probe_address(config.metrics, held));
    bound.map_err(|error| cannot_bind(dir, "metrics", config.metrics, &error))?;
    if let Some(store) = built_in_store::to_run(dir, config) {
        let listen = store.listen_address(config.listen);
        let bound = env.sockets.bind(probe_address(listen, is_running.then_some(listen)));
        bound.map_err(|error| cannot_bind(dir, "store_listen", listen, &error))?;
        if let Some(address) = store.metrics {
            let bound = TcpListener::bind(probe_address(address, is_running.then_some(address)));
            bound.map_err(|error| cannot_bind(dir, "store_metrics", address, &error))?;
        }
    }
    Ok(format!("controller {name} at {}", advertised_address::preview(dir, config)))
}

/// The running controller releases its port at the restart, so only the IP address is tried in that
/// case.
fn probe_address(wanted: SocketAddr, held: Option<SocketAddr>) -> SocketAddr {
    let mut probe = wanted;
    if held.is_some_and(|held| held.port() == wanted.port()) {
        probe.set_port(0);
    }
    probe
}

fn last_metrics(dir: &Path) -> Option<SocketAddr> {
    fs::read_to_string(dir.join(METRICS_FILE)).ok()?.trim().parse().ok()
}

fn cannot_bind(dir: &Path, key: &str, address: SocketAddr, error: &io::Error) -> ControllerError {
    let reason = if error.kind() == ErrorKind::AddrInUse {
        "another process uses the port".to_owned()
    } else if error.kind() == ErrorKind::AddrNotAvailable {
        "this machine does not have the address".to_owned()
    } else {
        error.to_string()
    };
    ControllerError::new(FaultCode::Conflict, format!("cannot listen on {address}: {reason}"))
        .hint(format!("change `{key}` in {}", dir.join(CONFIG_FILE).display()))
}
