//! `federation job port-forward`.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use clap::Args;
use fabric_quic::lane::session_stream::{SessionStream, bridge_tcp};
use federation_client::Client;
use federation_client::documents::job::host_text;
use federation_client::jobs::session::{NewSession, OpenSession, TaskAccess};
use federation_client::jobs::wait::changed;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::{self, note};
use futures::future::select_all;
use specs::backoff::Backoff;
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;
use specs::wire::client::{JobState, JobView};
use specs::wire::session::{JobPort, JobTask, SessionKind};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::target::{
    TaskArgs, describe, find_job, not_running, not_the_command, until_signal, wait_for_start,
};

const MASTER_PORT: &str = "MASTER_PORT";
/// The pause before a session is opened again.
const BACKOFF: Backoff = Backoff { base: Millis(500), cap: Millis(10_000) };
/// How long open connections may take to end after their job.
const DRAIN_SPAN: Millis = Millis(5_000);

#[derive(Debug, Args)]
pub(crate) struct PortForwardArgs {
    #[command(flatten)]
    target: TaskArgs,
    /// A port of the job: a number, `MASTER_PORT` or `MASTER_PORT+N`. LOCAL defaults to the same
    /// number, or else to a free port; `0` takes a free port
    #[arg(default_value = MASTER_PORT, value_name = "[LOCAL:]PORT")]
    ports: Vec<PortMapping>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PortMapping {
    /// Zero for any free port.
    local: u16,
    remote: JobPort,
}

struct PortListener {
    socket: TcpListener,
    remote: JobPort,
}

struct PortForwarder<'a> {
    app: &'a App,
    access: TaskAccess,
    /// Between sessions, new connections wait in their queues.
    listeners: Vec<PortListener>,
    /// Each open connection has a receiver.
    connections: watch::Sender<()>,
}

pub(crate) async fn run(app: &App, args: PortForwardArgs) -> Outcome<()> {
    let mut client = app.client()?;
    let ended = until_signal(Box::pin(forward(app, &mut client, args))).await;
    client.close().await;
    ended
}

async fn forward(app: &App, client: &mut Client, args: PortForwardArgs) -> Outcome<()> {
    let job = find_job(client, &args.target.job).await?;
    let mut access = TaskAccess::new(client, JobTask { job: job.id, task: args.target.task });
    access.stores(SessionKind::PortForward).await?;
    if job.state.is_terminal() {
        return Err(not_running(&job));
    }
    let listeners = listen(&args.ports).await?;
    let mut forwarder =
        PortForwarder { app, access, listeners, connections: watch::Sender::new(()) };
    let job =
        forwarder.follow(client, job).await.map_err(|failure| not_the_command(app, failure))?;
    let _ = app.env().timeout(DRAIN_SPAN, forwarder.connections.closed()).await;
    if job.state != JobState::Finished {
        return Err(not_the_command(app, not_running(&job)));
    }
    note(&describe(&job));
    Ok(())
}

impl PortForwarder<'_> {
    /// Returns the job when it has ended.
    async fn follow(&mut self, client: &mut Client, mut job: JobView) -> Outcome<JobView> {
        let mut pause = BACKOFF.base;
        let mut reported = String::new();
        loop {
            job = wait_for_start(client, job).await?;
            if job.state.is_terminal() {
                return Ok(job);
            }
            let fault = match self.access.forward(job.epoch).await {
                Ok(opened) => {
                    note(&format!("connected to attempt {} at {}", job.epoch, host_text(&job)));
                    pause = BACKOFF.base;
                    reported.clear();
                    self.serve(opened).await
                }
                Err(error) => error.fault,
            };
            if !fault.code.is_retryable() && fault.code != FaultCode::Conflict {
                return Err(fault.into());
            }
            if fault.message != reported {
                note(&format!("not connected: {}", fault.message));
                reported = fault.message;
            }
            job = changed(client, &job, pause).await?;
            pause = BACKOFF.after(pause);
        }
    }

    /// Returns why the session has ended.
    async fn serve(&self, NewSession { session, mut stream }: NewSession) -> Fault {
        loop {
            let accepts = self.listeners.iter().map(|listener| Box::pin(listener.socket.accept()));
            let (accepted, position, _) = tokio::select! {
                Err(fault) = stream.receiver.exit_code() => return fault,
                accepted = select_all(accepts) => accepted,
            };
            let Ok((connection, _)) = accepted else {
                // The process may be out of descriptors.
                self.app.env().sleep(BACKOFF.base).await;
                continue;
            };
            let carrying = carry(session.clone(), self.listeners[position].remote, connection);
            let counted = self.connections.subscribe();
            self.app.env().spawn(async move {
                carrying.await;
                drop(counted);
            });
        }
    }
}

/// A connection that fails affects no other. Resets are common, and not reported.
async fn carry(session: OpenSession, port: JobPort, mut connection: TcpStream) {
    let SessionStream { sender, mut receiver } = match session.connect(port).await {
        Ok(stream) => stream,
        Err(fault) => return note(&format!("a connection was refused: {}", fault.message)),
    };
    if bridge_tcp(&sender, &mut receiver, &mut connection).await.is_ok() {
        // The agent may still be writing.
        let _ = receiver.exit_code().await;
    }
}

/// Listens on both loopback addresses, because `localhost` may mean either.
async fn listen(mappings: &[PortMapping]) -> Outcome<Vec<PortListener>> {
    let mut listeners = Vec::new();
    let mut lines = String::new();
    for mapping in mappings {
        let remote = mapping.remote;
        let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, mapping.local)).await;
        let socket = socket.map_err(|error| unbound(*mapping, &error))?;
        let address = socket.local_addr()?;
        listeners.push(PortListener { socket, remote });
        match TcpListener::bind((Ipv6Addr::LOCALHOST, address.port())).await {
            Ok(socket) => listeners.push(PortListener { socket, remote }),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                return Err(unbound(*mapping, &error));
            }
            // The machine has no IPv6.
            Err(_) => {}
        }
        lines += &format!("Forwarding from {address} -> {}\n", port_text(remote));
    }
    output::line(&lines, "")?;
    Ok(listeners)
}

fn unbound(mapping: PortMapping, error: &io::Error) -> Failure {
    let message = format!("cannot listen on local port {}: {error}", mapping.local);
    let hint = format!("name another one, or `0:{}` for a free one", port_text(mapping.remote));
    Failure::new(FaultCode::Conflict, message).with_hint(hint)
}

fn port_text(port: JobPort) -> String {
    match port.number {
        number if !port.is_relative => number.to_string(),
        0 => MASTER_PORT.to_owned(),
        offset => format!("{MASTER_PORT}+{offset}"),
    }
}

impl FromStr for PortMapping {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_mapping(text).ok_or("write it as `8888`, `9000:8888`, `9000:MASTER_PORT` or `9000:MASTER_PORT+1`, with ports from 1 to 65535")
    }
}

fn parse_mapping(text: &str) -> Option<PortMapping> {
    let Some((local, remote)) = text.split_once(':') else {
        let remote = parse_port(text)?;
        return Some(PortMapping {
            local: if remote.is_relative { 0 } else { remote.number },
            remote,
        });
    };
    let local = if local.is_empty() { 0 } else { local.parse().ok()? };
    Some(PortMapping {
        local,
        remote: parse_port(if remote.is_empty() { MASTER_PORT } else { remote })?,
    })
}

fn parse_port(text: &str) -> Option<JobPort> {
    let Some(offset) = text.strip_prefix(MASTER_PORT) else {
        return Some(JobPort {
            number: text.parse().ok().filter(|it| *it > 0)?,
            is_relative: false,
        });
    };
    let number = if offset.is_empty() { 0 } else { offset.strip_prefix('+')?.parse().ok()? };
    Some(JobPort { number, is_relative: true })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mappings_have_defaults_for_both_ports() {
        for (text, local, remote) in [
            ("8888", 8_888, "8888"),
            ("9000:8888", 9_000, "8888"),
            (":8888", 0, "8888"),
            ("9000:", 9_000, "MASTER_PORT"),
            ("MASTER_PORT", 0, "MASTER_PORT"),
            ("9000:MASTER_PORT+2", 9_000, "MASTER_PORT+2"),
        ] {
            let mapping = parse_mapping(text).unwrap();
            assert_eq!((mapping.local, port_text(mapping.remote).as_str()), (local, remote));
        }
        for text in ["", "0", "65536", "80:0", "1:localhost:2", "http", "MASTER_PORT1", "80/udp"] {
            assert_eq!(parse_mapping(text), None, "{text}");
        }
    }
}
