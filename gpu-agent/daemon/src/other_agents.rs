//! Finds jobs of this node that other agents started on this machine:
//!
//! * an agent of another user, whose jobs this one can neither see nor kill;
//! * an agent with another data directory: the original of a copy, or the directory from before
//!   the node was enrolled again.
//!
//! Jobs continue without their agent, and the site places them again once it learns of a new
//! incarnation.

use std::path::Path;

use fabric_quic::env::Env;
use gpu_agent_attempts::files::Attempts;
use gpu_agent_machine::data_dir::agent_lifetime::{DataDir, Orphans, end_all};
use gpu_agent_machine::data_dir::config::Config;
use gpu_agent_machine::process_table;
use rustix::process::geteuid;
use specs::fault::{Fault, FaultCode};
use tokio::net::UnixStream;

use crate::link::enrol;

/// Kills the processes from other directories of this node, before a new lifetime begins.
///
/// # Errors
/// An agent is running with such a directory.
pub(crate) async fn end(env: &Env, data_dir: &DataDir, config: &Config) -> Result<(), Fault> {
    let others = process_table::agent_directories().into_iter().filter(|it| *it != data_dir.path);
    for directory in others.filter(|it| is_of_same_node(env, data_dir, config, it)) {
        let shown = directory.display();
        if let Some(pid) = DataDir::owner(&directory)? {
            let message =
                format!("another agent of node {} runs with {shown} (pid {pid})", config.node);
            return Err(Fault::new(FaultCode::Conflict, message)
                .with_hint("stop it first; this agent then ends any jobs that it left running"));
        }
        tracing::warn!(
            directory = %shown,
            "an earlier agent of this node used another data directory; killing the jobs that it \
             left running"
        );
        end_all(env, || Orphans::find(&directory, &[])).await?;
    }
    Ok(())
}

/// Identifies a node across all sites. Supervisors carry it in their arguments, because another
/// user can see nothing else of them.
pub(crate) fn mark(env: &Env, data_dir: &DataDir, config: &Config) -> Result<String, Fault> {
    let credentials = enrol::load(env, &data_dir.path, config)?;
    let [a, b, c, d, ..] = env.crypto.sha256(credentials.founding_ca());
    let authority = u32::from_be_bytes([a, b, c, d]);
    Ok(format!("{}/{}/{authority:08x}", config.site, config.node))
}

/// Checks that this agent can see and kill the processes that were left running.
///
/// # Errors
/// Jobs of the node run as another user.
pub(crate) fn check_user(data_dir: &DataDir, mark: &str) -> Result<(), Fault> {
    let own = geteuid();
    if own.is_root() {
        return Ok(());
    }
    let mut foreign = process_table::supervisors_of_others(own.as_raw(), mark);
    // Supervisors of earlier releases lack the mark, but they accept connections.
    let attempts = Attempts::below(&data_dir.path);
    for socket in attempts
        .with_supervisor_socket()
        .into_iter()
        .filter_map(|lease| attempts.connect_to_supervisor(lease).ok())
    {
        let stream = socket.set_nonblocking(true).and_then(|()| UnixStream::from_std(socket));
        let peer = stream.and_then(|socket| socket.peer_cred());
        let peer = peer.ok().filter(|peer| peer.uid() != own.as_raw());
        foreign.extend(peer.and_then(|peer| peer.pid()));
    }
    let Some(pid) = foreign.first() else { return Ok(()) };
    let message = format!("jobs of this node run as another user, such as that of process {pid}");
    Err(Fault::new(FaultCode::Conflict, message).with_hint(
        "start the agent as that user; to change it, let them end first: `gpu-agent leave` as that user",
    ))
}

/// Names may be equal by chance, so the sites' certificate authorities are compared too. After an
/// unprepared rotation, only the addresses of its controllers identify a site.
fn is_of_same_node(env: &Env, data_dir: &DataDir, config: &Config, directory: &Path) -> bool {
    let other = match Config::load(directory) {
        Ok(Some(other)) => other,
        // The directory was deleted or renamed.
        Ok(None) => return process_table::runs_on_node(directory, &config.site, &config.node),
        Err(_) => return false,
    };
    other.site == config.site
        && other.node == config.node
        && (other.controllers.iter().any(|address| config.controllers.contains(address))
            || authority(env, directory, &other) == authority(env, &data_dir.path, config))
}

fn authority(env: &Env, directory: &Path, config: &Config) -> Option<Vec<u8>> {
    let credentials = enrol::load(env, directory, config).ok()?;
    Some(credentials.founding_ca().to_vec())
}
