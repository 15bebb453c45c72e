//! Whatever else runs jobs of this very node on this machine: another user's agent, whose jobs this one can neither see nor end, and other
//! directories with which an agent ran: the original of a copy, or one from before the node
//! was enrolled anew. Jobs run on without their agent, and the site places them again once it hears of a new life.

use std::path::Path;

use fabric_quic::env::Env;
use rustix::process::geteuid;
use specs::fault::{Fault, FaultCode};
use tokio::net::UnixStream;

use crate::attempt::files::Attempts;
use crate::attempt::process_table;
use crate::data_dir::agent_lifetime::{DataDir, Orphans, end_all};
use crate::data_dir::config::Config;
use crate::link::enrol;

/// Ends what runs from other directories of the node, before a new life begins.
///
/// # Errors
/// An agent looks after it.
pub(crate) async fn end(env: &Env, home: &DataDir, config: &Config) -> Result<(), Fault> {
    let others = process_table::agent_directories().into_iter().filter(|it| *it != home.path);
    for directory in others.filter(|it| is_of_same_node(env, home, config, it)) {
        let shown = directory.display();
        if let Some(pid) = DataDir::owner(&directory)? {
            let message =
                format!("another agent of node {} runs with {shown} (pid {pid})", config.node);
            return Err(Fault::new(FaultCode::Conflict, message)
                .with_hint("stop it first; then this one ends what it left running"));
        }
        tracing::warn!(directory = %shown, "an agent of this node ran with another directory; its jobs are ended");
        end_all(env, || Orphans::find(&directory, &[])).await?;
    }
    Ok(())
}

/// Names a node among all of all sites, in the arguments of its supervisors: that is all that another user sees of them.
pub(crate) fn mark(env: &Env, home: &DataDir, config: &Config) -> Result<String, Fault> {
    let credentials = enrol::load(env, &home.path, config)?;
    let [a, b, c, d, ..] = env.crypto.sha256(credentials.ca());
    let authority = u32::from_be_bytes([a, b, c, d]);
    Ok(format!("{}/{}/{authority:08x}", config.site, config.node))
}

/// Makes sure that this agent can see and end what was left running.
///
/// # Errors
/// Jobs of the node run as another user.
pub(crate) fn check_user(home: &DataDir, mark: &str) -> Result<(), Fault> {
    let own = geteuid();
    if own.is_root() {
        return Ok(());
    }
    let mut strangers = process_table::supervisors_of_others(own.as_raw(), mark);
    // Those of earlier releases do not name their node, but they answer.
    let attempts = Attempts::below(&home.path);
    for socket in attempts.with_door().into_iter().filter_map(|lease| attempts.knock(lease).ok()) {
        let asked = socket.set_nonblocking(true).and_then(|()| UnixStream::from_std(socket));
        let peer = asked.and_then(|socket| socket.peer_cred());
        let peer = peer.ok().filter(|peer| peer.uid() != own.as_raw());
        strangers.extend(peer.and_then(|peer| peer.pid()));
    }
    let Some(pid) = strangers.first() else { return Ok(()) };
    let message = format!("jobs of this node run as another user, such as that of process {pid}");
    Err(Fault::new(FaultCode::Conflict, message).with_hint(
        "start the agent as that user; to change it, let them end first: `gpu-agent leave` as that user",
    ))
}

/// Names may be the same by chance; the authority of a site is its own.
fn is_of_same_node(env: &Env, home: &DataDir, config: &Config, directory: &Path) -> bool {
    let its = match Config::load(directory) {
        Ok(Some(its)) => its,
        // It was deleted or renamed.
        Ok(None) => return process_table::runs_on_node(directory, &config.site, &config.node),
        Err(_) => return false,
    };
    let authority = |path: &Path, config: &Config| {
        enrol::load(env, path, config).ok().map(|it| it.ca().to_vec())
    };
    (&its.site, &its.node) == (&config.site, &config.node)
        && authority(directory, &its) == authority(&home.path, config)
}
