//! Carries an SSH channel over a stream of a session.

use std::net::IpAddr;
use std::sync::Arc;

use fabric_quic::lane::session_stream::{CHUNK_BYTES, SessionStream, StreamReceiver, StreamSender};
use federation_client::Client;
use federation_client::jobs::session::{NewSession, OpenSession, TaskAccess};
use federation_terminal::error::EXIT_NOT_THE_JOB;
use federation_terminal::output::raw_note;
use russh::server::{ChannelOpenHandle, Handle, Msg};
use russh::{
    Channel, ChannelMsg, ChannelOpenFailure, ChannelReadHalf, ChannelWriteHalf, Disconnect,
};
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::wire::client::{Empty, JobView};
use specs::wire::session::{
    JobPort, JobTask, SessionCommand, StreamFrame, TerminalRequest, TerminalSize,
};
use tokio::sync::{OnceCell, watch};

use super::ssh_config::HOST_SUFFIX;
use super::target::explain_end;

/// The number of the standard error in SSH (RFC 4254, 5.2).
const STDERR: u32 = 1;
/// The name of the only subsystem.
pub(super) const SFTP: &str = "sftp";

/// The task that an SSH connection leads to. The connection stays with one attempt.
pub(super) struct SshTarget {
    client: Client,
    job: JobView,
    access: TaskAccess,
    /// All forwarded connections share one session.
    ports: OnceCell<OpenSession>,
    /// Each open command has a receiver.
    commands: watch::Sender<()>,
}

enum ChannelCommand {
    Shell(SessionCommand),
    Sftp,
}

impl SshTarget {
    pub(super) fn new(client: &Client, job: JobView, task: u32) -> Arc<Self> {
        let access = TaskAccess::new(client, JobTask { job: job.id, task });
        let commands = watch::Sender::new(());
        Arc::new(Self { client: client.clone(), job, access, ports: OnceCell::new(), commands })
    }

    /// Errors of the channel are ignored: they mean that `ssh` has closed it.
    pub(super) async fn serve_command(&self, channel: Channel<Msg>) {
        let _counted = self.commands.subscribe();
        let (mut input, output) = channel.split();
        let Some(command) = read_command(&mut input).await else { return };
        let code = match self.run(command, &mut input, &output).await {
            Ok(code) => code.cast_unsigned(),
            Err(fault) => {
                let _ = output.extended_data_bytes(STDERR, fault_line(&fault)).await;
                EXIT_NOT_THE_JOB.into()
            }
        };
        let _ = output.eof().await;
        let _ = output.exit_status(code).await;
        let _ = output.close().await;
    }

    pub(super) async fn serve_port(
        &self,
        channel: Channel<Msg>,
        reply: ChannelOpenHandle,
        host: &str,
        port: u32,
        connection: Handle,
    ) {
        let stream = match self.connect(host, port, connection).await {
            Ok(stream) => stream,
            Err(fault) => {
                raw_note(&fault_line(&fault));
                return reply.reject(ChannelOpenFailure::ConnectFailed).await;
            }
        };
        reply.accept().await;
        bridge_channel(channel, stream).await;
    }

    pub(super) async fn port_session(&self, connection: Handle) -> Result<&OpenSession, Fault> {
        self.ports.get_or_try_init(|| self.open_ports(connection)).await
    }

    async fn run(
        &self,
        command: ChannelCommand,
        input: &mut ChannelReadHalf,
        output: &ChannelWriteHalf<Msg>,
    ) -> Result<i32, Fault> {
        let mut access = self.access.clone();
        let SessionStream { sender, mut receiver } = match command {
            ChannelCommand::Shell(command) => {
                access.exec(self.job.epoch, command).await.map_err(|error| error.fault)?
            }
            ChannelCommand::Sftp => access.sftp(self.job.epoch).await?,
        };
        let ended = tokio::select! {
            ended = forward_output(&mut receiver, output) => ended,
            () = forward_input(input, &sender) => Ok(EXIT_NOT_THE_JOB.into()),
        };
        let Err(fault) = ended else { return ended };
        Err(explain_end(&mut self.client.clone(), &self.job, fault).await)
    }

    async fn connect(
        &self,
        host: &str,
        port: u32,
        connection: Handle,
    ) -> Result<SessionStream, Fault> {
        let is_local = host.eq_ignore_ascii_case("localhost")
            || host.ends_with(HOST_SUFFIX)
            || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified());
        let number = u16::try_from(port).ok().filter(|_| is_local).ok_or_else(|| {
            let message =
                format!("{host:?} is refused: only the job's ports on localhost are forwarded");
            Fault::new(FaultCode::Forbidden, message)
        })?;
        let session = self.port_session(connection).await?;
        session.connect(JobPort { number, is_relative: false }).await
    }

    /// The SSH connection ends with the session, so that its client can connect again.
    async fn open_ports(&self, connection: Handle) -> Result<OpenSession, Fault> {
        let opened = self.access.clone().forward(self.job.epoch).await;
        let NewSession { session, mut stream } = opened.map_err(|error| error.fault)?;
        let commands = self.commands.clone();
        self.client.env().spawn(async move {
            let reason = stream.receiver.exit_code().await.err().map(|fault| fault.message);
            commands.closed().await;
            let _ = connection
                .disconnect(Disconnect::ByApplication, reason.unwrap_or_default(), String::new())
                .await;
        });
        Ok(session)
    }
}

/// Copies a forwarded connection in both directions.
pub(super) async fn bridge_channel(channel: Channel<Msg>, stream: SessionStream) {
    let SessionStream { sender, mut receiver } = stream;
    let (mut input, output) = channel.split();
    tokio::select! {
        _ = forward_output(&mut receiver, &output) => {}
        () = forward_input(&mut input, &sender) => {
            // After an orderly close, the agent may still be writing.
            if receiver.has_eof() {
                let _ = receiver.exit_code().await;
            }
        }
    }
    let _ = output.close().await;
}

/// A line for a terminal that may be in raw mode.
pub(super) fn fault_line(fault: &Fault) -> String {
    let separator = if fault.hint.is_empty() { "" } else { "; " };
    format!("spillway: {}{separator}{}\r\n", fault.message, fault.hint)
}

/// Reads the requests that precede a command.
async fn read_command(input: &mut ChannelReadHalf) -> Option<ChannelCommand> {
    let mut request =
        SessionCommand { arguments: Vec::new(), shell_line: None, terminal: None, is_main: false };
    loop {
        let message = input.wait().await?;
        if let ChannelMsg::RequestPty { term, col_width, row_height, .. } = message {
            request.terminal =
                Some(TerminalRequest { name: term, size: size(col_width, row_height) });
        } else if let ChannelMsg::Exec { command, .. } = message {
            request.shell_line = Some(Blob(command));
            return Some(ChannelCommand::Shell(request));
        } else if let ChannelMsg::RequestShell { .. } = message {
            return Some(ChannelCommand::Shell(request));
        } else if matches!(message, ChannelMsg::RequestSubsystem { name, .. } if name == SFTP) {
            return Some(ChannelCommand::Sftp);
        }
    }
}

/// Returns when `ssh` closes the channel.
async fn forward_input(input: &mut ChannelReadHalf, sender: &StreamSender) {
    while let Some(message) = input.wait().await {
        if let ChannelMsg::Data { data } = message {
            for chunk in data.chunks(CHUNK_BYTES) {
                sender.send(&StreamFrame::Data(Blob(chunk.to_vec()))).await;
            }
        } else if let ChannelMsg::WindowChange { col_width, row_height, .. } = message {
            sender.send(&StreamFrame::Resize(size(col_width, row_height))).await;
        } else if let ChannelMsg::Eof = message {
            sender.send(&StreamFrame::Eof(Empty {})).await;
        } else if let ChannelMsg::Close = message {
            return;
        }
    }
}

/// Returns the exit code.
async fn forward_output(
    receiver: &mut StreamReceiver,
    output: &ChannelWriteHalf<Msg>,
) -> Result<i32, Fault> {
    loop {
        let _ = match receiver.recv().await? {
            StreamFrame::Data(chunk) => output.data_bytes(chunk.0).await,
            StreamFrame::Stderr(chunk) => output.extended_data_bytes(STDERR, chunk.0).await,
            StreamFrame::Eof(_) => output.eof().await,
            StreamFrame::Exit(code) => return Ok(code),
            StreamFrame::Opened(_)
            | StreamFrame::Resize(_)
            | StreamFrame::Credit(_)
            | StreamFrame::Listener(_)
            | StreamFrame::Replica(_)
            | StreamFrame::Failed(_) => Ok(()),
        };
    }
}

fn size(columns: u32, rows: u32) -> TerminalSize {
    let [columns, rows] = [columns, rows].map(|count| u16::try_from(count).unwrap_or(u16::MAX));
    TerminalSize { columns, rows }
}
