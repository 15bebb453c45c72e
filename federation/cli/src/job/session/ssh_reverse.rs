//! `ssh -R`: a listener in the job, whose connections become SSH channels.

use std::sync::Once;

use fabric_quic::env::Env;
use fabric_quic::lane::session_stream::{SessionStream, StreamReceiver, StreamSender, lost};
use federation_client::jobs::session::OpenSession;
use federation_terminal::output::raw_note;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use russh::server::Handle;
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;
use specs::wire::client::Empty;
use specs::wire::session::{IncomingConnection, ListenerEvent, StreamFrame};
use tokio::sync::oneshot;

use super::ssh_channel::{bridge_channel, fault_line};

const RETRY_PAUSE: Millis = Millis(500);
const ORIGIN: &str = "127.0.0.1";

/// A port on which the job listens for `ssh`.
pub(super) struct ReverseListener {
    pub(super) port: u16,
    sender: StreamSender,
    ended: oneshot::Receiver<()>,
}

/// Passes the connections of one listener to `ssh`.
#[derive(Clone)]
pub(super) struct ReverseForwarder {
    pub(super) env: Env,
    pub(super) session: OpenSession,
    pub(super) connection: Handle,
    /// The address that `ssh` has requested, by which it finds the destination.
    pub(super) address: String,
}

impl ReverseListener {
    /// Returns when the port is free. Open connections continue.
    pub(super) async fn close(self) {
        self.sender.send(&StreamFrame::Eof(Empty {})).await;
        let _ = self.ended.await;
    }
}

impl ReverseForwarder {
    pub(super) async fn listen(self, port: u16) -> Result<ReverseListener, Fault> {
        let SessionStream { sender, mut receiver } = self.session.listen(port).await?;
        let StreamFrame::Listener(ListenerEvent::Bound(port)) = receiver.recv().await? else {
            return Err(lost("the job's listener"));
        };
        let (end, ended) = oneshot::channel();
        self.env.clone().spawn(async move {
            Box::pin(self.run(port, receiver)).await;
            let _ = end.send(());
        });
        Ok(ReverseListener { port, sender, ended })
    }

    /// A failure of the stream needs no message, because the session's end disconnects `ssh`.
    async fn run(&self, port: u16, mut receiver: StreamReceiver) {
        let note = Once::new();
        let mut accepting = FuturesUnordered::new();
        loop {
            let frame = tokio::select! {
                frame = receiver.recv(), if accepting.len() <= IncomingConnection::WAITING_MAX => frame,
                Some(()) = accepting.next() => continue,
            };
            let Ok(StreamFrame::Listener(event)) = frame else { return };
            match event {
                ListenerEvent::Incoming(incoming) => {
                    accepting.push(self.accept(IncomingConnection { port, ..incoming }, &note));
                }
                ListenerEvent::Refused(_) => raw_note(&format!(
                    "spillway: a connection to port {port} was refused, because no process of the \
                     job had it open\r\n"
                )),
                ListenerEvent::Bound(_) => {}
            }
        }
    }

    /// The connection waits while a store or the agent is at its limit of streams.
    async fn accept(&self, incoming: IncomingConnection, note: &Once) {
        let stream = loop {
            match self.session.accept(incoming).await {
                Ok(stream) => break stream,
                Err(fault) if fault.code == FaultCode::NotFound => return,
                Err(fault) => note.call_once(|| raw_note(&fault_line(&fault))),
            }
            self.env.sleep(RETRY_PAUSE).await;
        };
        self.env.spawn(Box::pin(self.clone().forward(incoming, stream)));
    }

    /// If `ssh` refuses the channel, the end of the stream resets the connection.
    async fn forward(self, incoming: IncomingConnection, stream: SessionStream) {
        let opening = self.connection.channel_open_forwarded_tcpip(
            self.address,
            incoming.port.into(),
            ORIGIN,
            incoming.origin_port.into(),
        );
        if let Ok(channel) = opening.await {
            bridge_channel(channel, stream).await;
        }
    }
}
