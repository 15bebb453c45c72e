//! The control socket of hollow agents. A request is one line, `ACTION NODES`. The response is one
//! line of JSON: the status, or an object with `error`.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use gpu_agent_machine::error;
use serde_json::{Value, json};
use specs::fault::{Fault, FaultCode};
use specs::id::NodeId;
use specs::node_names::{NodeNames, PatternError};
use specs::unit::Millis;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc;

use super::action::HollowAction;
use super::fleet::Fleet;
use super::status::NodeStatus;

const REQUEST_BYTES_MAX: u64 = 1_024;
const REQUEST_SPAN: Millis = Millis(5_000);
/// A node that is still enrolling takes its actions later.
const ACTION_SPAN: Millis = Millis(3_000);
pub(super) const ACTIONS_QUEUED_MAX: usize = 32;
/// A process with 25,000 nodes may be busy for some seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
const ACCEPT_PAUSE: Millis = Millis(100);

pub(super) struct NodeHandle {
    pub(super) actions: mpsc::Sender<HollowAction>,
    pub(super) status: Arc<NodeStatus>,
}

/// Removes its socket when it is dropped.
pub(super) struct ControlSocket {
    socket: UnixListener,
    path: PathBuf,
}

impl ControlSocket {
    /// Replaces a socket that a killed process has left.
    pub(super) fn bind(path: &Path) -> Result<Self, Fault> {
        let is_socket = fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket());
        if is_socket && std::os::unix::net::UnixStream::connect(path).is_err() {
            let _ = fs::remove_file(path);
        }
        let socket = UnixListener::bind(path).map_err(|error| {
            error::invalid_argument(format!("cannot listen on {}: {error}", path.display()))
                .with_hint("name an unused path in an existing directory with --control")
        })?;
        let listener = Self { socket, path: path.to_owned() };
        fs::set_permissions(path, fs::Permissions::from_mode(0o600))
            .map_err(error::disk("protect", path))?;
        Ok(listener)
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Answers requests, one at a time. It never completes.
pub(super) async fn serve(
    listener: Option<&ControlSocket>,
    fleet: &Fleet,
    nodes: &BTreeMap<NodeId, NodeHandle>,
) {
    let Some(listener) = listener else { return std::future::pending().await };
    loop {
        let Ok((stream, _)) = listener.socket.accept().await else {
            fleet.env.sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let _ = fleet.env.timeout(REQUEST_SPAN, answer(stream, fleet, nodes)).await;
    }
}

async fn answer(
    mut stream: UnixStream,
    fleet: &Fleet,
    nodes: &BTreeMap<NodeId, NodeHandle>,
) -> io::Result<()> {
    let mut request = String::new();
    BufReader::new((&mut stream).take(REQUEST_BYTES_MAX)).read_line(&mut request).await?;
    let response =
        apply(&request, fleet, nodes).await.unwrap_or_else(|why| json!({ "error": why }));
    stream.write_all(format!("{response}\n").as_bytes()).await
}

async fn apply(
    request: &str,
    fleet: &Fleet,
    nodes: &BTreeMap<NodeId, NodeHandle>,
) -> Result<Value, String> {
    let (action, pattern) = request.trim().split_once(' ').ok_or("write `ACTION NODES`")?;
    let action = HollowAction::from_str(action, false)?;
    let names: NodeNames = pattern.parse().map_err(|error: PatternError| error.to_string())?;
    let chosen = nodes.iter().filter(|(name, _)| pattern == "*" || names.matches(name.as_str()));
    let chosen: Vec<&NodeHandle> = chosen.map(|(_, node)| node).collect();
    if chosen.is_empty() {
        return Err(format!("no node of this process matches `{pattern}`"));
    }
    if action != HollowAction::Status {
        deliver(fleet, action, &chosen).await?;
    }
    let statuses = chosen.iter().map(|node| &*node.status);
    Ok(fleet.counters.to_json(fleet.env.clock.now(), statuses))
}

/// Queues an action at the nodes, and waits until it has taken effect.
async fn deliver(fleet: &Fleet, action: HollowAction, nodes: &[&NodeHandle]) -> Result<(), String> {
    if nodes.iter().any(|node| node.actions.capacity() < 2) {
        return Err("a node has not enrolled yet, and has too many actions queued".to_owned());
    }
    for node in nodes {
        // The receiver is gone once the process is ending.
        let _ = node.actions.try_send(action);
        // A node takes this from its queue when the action is complete.
        let _ = node.actions.try_send(HollowAction::Status);
    }
    let emptied = async {
        for node in nodes {
            drop(node.actions.reserve_many(ACTIONS_QUEUED_MAX).await);
        }
    };
    let _ = fleet.env.timeout(ACTION_SPAN, emptied).await;
    Ok(())
}

/// Applies an action to nodes of the process that listens on `socket`. Returns the status after the
/// action.
///
/// # Errors
/// No process listens there, or none of its nodes matches.
pub fn send_action(socket: &Path, action: HollowAction, nodes: &NodeNames) -> Result<Value, Fault> {
    let name = action.to_possible_value().unwrap_or_default();
    let response =
        exchange(socket, &format!("{} {nodes}\n", name.get_name())).map_err(|error| {
            if error.kind() == io::ErrorKind::WouldBlock {
                let message = format!("the hollow agents at {} do not answer", socket.display());
                return Fault::new(FaultCode::Unreachable, message)
                    .with_hint("the action takes effect if their process continues");
            }
            let message = format!("cannot reach hollow agents at {}: {error}", socket.display());
            Fault::new(FaultCode::Unreachable, message)
                .with_hint("start them with `gpu-agent hollow --control SOCKET`")
        })?;
    let response: Value = serde_json::from_str(&response).map_err(error::internal)?;
    match response["error"].as_str() {
        Some(why) => Err(Fault::new(FaultCode::NotFound, why)),
        None => Ok(response),
    }
}

fn exchange(socket: &Path, request: &str) -> io::Result<String> {
    let mut stream = std::os::unix::net::UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
