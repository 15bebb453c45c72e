//! Heartbeats of the class [`SPARSE`](crate::pool::SPARSE), which travel beside QUIC on its port.
//! A QUIC packet would wake its connection twice and need an acknowledgement, which made up half of
//! the processor time of a leader with 12,500 idle nodes.
//!
//! ```text
//!   heartbeat   HEARTBEAT | receiver's id | sender's id | number | MAC of all that
//!   refusal     REFUSAL   | receiver's id | sender's id                (ids of the connection)
//! ```
//!
//! | cut | what happens |
//! | --- | --- |
//! | a heartbeat is lost, or all are | the listener asks with [`Connection::send_probe`] |
//! | one is repeated or forged | its number does not rise, or its MAC is wrong; it does not count |
//! | the listener has restarted | it refuses; the dialer sends a probe, which QUIC answers with a reset |
//! | a refusal is forged | the dialer sends at most one probe for each heartbeat |
//! | either end is of an earlier release | no id is offered or used, and each heartbeat is a probe |

use std::collections::BTreeMap;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::Connection;

/// To QUIC, these are long headers of versions that do not exist.
const HEARTBEAT: &[u8] = b"\xc0Swhb";
const REFUSAL: &[u8] = b"\xc0Swhr";
const ID_BYTES: usize = 8;
const REFUSAL_BYTES: usize = REFUSAL.len() + 2 * ID_BYTES;
const SIGNED_BYTES: usize = HEARTBEAT.len() + 2 * ID_BYTES + 8;
const HEARTBEAT_BYTES: usize = SIGNED_BYTES + 32;

/// An endpoint's socket, which keeps heartbeats from QUIC.
#[derive(Debug)]
pub(crate) struct HeartbeatSocket {
    inner: Arc<dyn AsyncUdpSocket>,
    /// By their ids at this end.
    connections: Mutex<BTreeMap<u64, Connection>>,
}

/// The part of a connection that concerns heartbeats.
#[derive(Default)]
pub(crate) struct Heartbeats {
    /// Present at a dialer whose listener has offered an id.
    route: Option<HeartbeatRoute>,
    sent: AtomicU64,
    /// The highest number.
    received: AtomicU64,
    /// No refusal has followed the last heartbeat.
    may_be_refused: AtomicBool,
}

struct HeartbeatRoute {
    socket: Arc<HeartbeatSocket>,
    listener_id: u64,
}

/// The socket knows a connection for as long as this exists.
pub(crate) struct HeartbeatRegistration<'a> {
    socket: &'a HeartbeatSocket,
    id: u64,
}

impl Heartbeats {
    pub(crate) fn sent_through(socket: Arc<HeartbeatSocket>, listener_id: u64) -> Self {
        Self { route: Some(HeartbeatRoute { socket, listener_id }), ..Self::default() }
    }
}

impl Connection {
    /// As the dialer of a connection of the class [`SPARSE`](crate::pool::SPARSE): shows that this
    /// process runs. Does nothing on other connections, which have keep-alives.
    pub fn send_heartbeat(&self) {
        let heartbeats = &self.inner.heartbeats;
        let Some(route) = &heartbeats.route else { return self.send_probe() };
        let number = heartbeats.sent.fetch_add(1, Ordering::Relaxed) + 1;
        let mut packet = HEARTBEAT.to_vec();
        packet
            .extend([route.listener_id, self.id(), number].into_iter().flat_map(u64::to_be_bytes));
        packet.extend(self.env().crypto.hmac(&self.inner.exporter, &packet));
        heartbeats.may_be_refused.store(true, Ordering::Relaxed);
        let listener = self.quinn().remote_address();
        if self.is_closed() || route.socket.send(None, listener, &packet).is_err() {
            self.send_probe();
        }
    }

    /// Sends a packet without content on such a connection. QUIC repeats it until the other end
    /// acknowledges it.
    pub fn send_probe(&self) {
        let _ = self.quinn().send_datagram(Bytes::new());
    }

    /// A count that grows with each heartbeat from the other end that is not a probe. Unlike
    /// [`Connection::frames_received`], it takes no lock.
    #[must_use]
    pub fn heartbeats_received(&self) -> u64 {
        self.inner.heartbeats.received.load(Ordering::Relaxed)
    }
}

impl HeartbeatSocket {
    pub(crate) fn new(inner: Arc<dyn AsyncUdpSocket>) -> Arc<Self> {
        Arc::new(Self { inner, connections: Mutex::default() })
    }

    pub(crate) fn register(&self, connection: &Connection) -> HeartbeatRegistration<'_> {
        self.connections.lock().insert(connection.id(), connection.clone());
        HeartbeatRegistration { socket: self, id: connection.id() }
    }

    fn send(&self, src_ip: Option<IpAddr>, to: SocketAddr, contents: &[u8]) -> io::Result<()> {
        self.inner.try_send(&Transmit {
            destination: to,
            ecn: None,
            contents,
            segment_size: None,
            src_ip,
        })
    }

    fn connection(&self, id: u64) -> Option<Connection> {
        self.connections.lock().get(&id).cloned()
    }

    fn handle_heartbeat(&self, packet: &[u8], meta: &RecvMeta) {
        let (signed, mac) = packet.split_at(SIGNED_BYTES);
        let mut fields = &signed[HEARTBEAT.len()..];
        let own_id = fields.get_u64();
        let sender_id = fields.get_u64();
        let connection = self.connection(own_id);
        match connection.filter(|it| it.env().crypto.hmac_matches(&it.exporter(), signed, mac)) {
            Some(connection) if !connection.is_dialed() => {
                connection.inner.heartbeats.received.fetch_max(fields.get_u64(), Ordering::Relaxed);
            }
            Some(_) | None => {
                // The next heartbeat is refused again.
                let refusal = [REFUSAL, &sender_id.to_be_bytes(), &own_id.to_be_bytes()].concat();
                let _ = self.send(meta.dst_ip, meta.addr, &refusal);
            }
        }
    }

    fn handle_refusal(&self, packet: &[u8]) {
        let mut fields = &packet[REFUSAL.len()..];
        let Some(connection) = self.connection(fields.get_u64()) else { return };
        let Heartbeats { route, may_be_refused, .. } = &connection.inner.heartbeats;
        if route.as_ref().is_some_and(|route| route.listener_id == fields.get_u64())
            && may_be_refused.swap(false, Ordering::Relaxed)
        {
            connection.send_probe();
        }
    }
}

impl Drop for HeartbeatRegistration<'_> {
    fn drop(&mut self) {
        let removed = self.socket.connections.lock().remove(&self.id);
        drop(removed);
    }
}

impl AsyncUdpSocket for HeartbeatSocket {
    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let received = ready!(self.inner.poll_recv(context, buffers, meta))?;
        for (meta, buffer) in meta.iter_mut().zip(buffers).take(received) {
            let packet = &buffer[..meta.len];
            if packet.len() == HEARTBEAT_BYTES && packet.starts_with(HEARTBEAT) {
                self.handle_heartbeat(packet, meta);
                meta.len = 0;
            } else if packet.len() == REFUSAL_BYTES && packet.starts_with(REFUSAL) {
                self.handle_refusal(packet);
                meta.len = 0;
            }
        }
        Poll::Ready(Ok(received))
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.inner.try_send(transmit)
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.inner.clone().create_io_poller()
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}
