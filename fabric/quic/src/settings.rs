//! The numbers of the transport, each with its reason.

mod low_delay;

use std::sync::Arc;
use std::time::Duration;

use fabric_core::identity::Role;
use quinn::congestion::{ControllerFactory, CubicConfig};
use quinn::{
    ClientConfig, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, ServerConfig, TransportConfig,
    VarInt,
};
use quinn_proto::crypto::rustls::{NoInitialCipherSuite, QuicClientConfig, QuicServerConfig};
use quinn_proto::{HashedConnectionIdGenerator, TimeSource};
use specs::unit::Millis;

use self::low_delay::LowDelayConfig;
use crate::crypto::{AddressKey, ResetKey};
use crate::env::memory::TransferMemory;
use crate::env::{Clock, Env};
use crate::pki::LEAF_LIFETIME;

/// The class for bulk transfers.
pub const BULK: &str = "bulk";
/// The class for sessions in jobs, so that neither they nor file transfers starve the other.
pub const SESSIONS: &str = "sessions";

/// The timeout of a handshake, from the first packet to the first response, in both directions.
pub const HANDSHAKE_SPAN: Millis = Millis(3_000);
/// The handshake data that may arrive out of order. It includes the longest key chain.
const HANDSHAKE_BYTES_MAX: usize = 64 * 1024;
/// Requests that one side of a connection may have open at the other; a slot costs memory even
/// when it is not used.
pub const REQUESTS_MAX: u32 = 64;
/// The same for an agent at a crowded controller. It has one report in flight, and one request each
/// for output, its certificate and the revocation list. A slot that was used keeps 500 bytes. With
/// fewer, the packets that return slots would add noticeably to those of the reports.
const CROWDED_REQUESTS_MAX: u32 = 16;
/// Requests that a controller may have open at another process of its site, or at a peer: it carries
/// those of many.
pub const CONTROLLER_REQUESTS_MAX: u32 = 1_024;
/// Streams of sessions that one store relays at a time.
pub const SESSION_STREAMS_MAX: u32 = 4_096;
/// The idle timeout of a connection. It frees resources and is not a failure detector: leases
/// detect failures.
pub const IDLE_SPAN: Millis = Millis(10_000);
/// The dialer's keep-alive interval; below a third of [`IDLE_SPAN`].
pub const KEEP_ALIVE_SPAN: Millis = Millis(3_000);
/// The same two for connections of the class [`SPARSE`](crate::pool::SPARSE). A follower holds one
/// for each agent, and with 12,500 of them the usual keep-alives take a fifth of a processor. The
/// lower idle timeout of both ends applies.
const SPARSE_IDLE_SPAN: Millis = Millis(80_000);
pub(crate) const SPARSE_KEEP_ALIVE_SPAN: Millis = Millis(25_000);
/// Holds one probe. They are never read.
const DATAGRAM_BUFFER: usize = 64;
/// The keep-alive interval for connections that cross gateways. The next outgoing packet restores
/// an expired mapping.
pub const FAR_KEEP_ALIVE_SPAN: Millis = Millis(1_000);
/// How long a request may take to arrive after its stream was opened.
pub(crate) const REQUEST_SPAN: Millis = Millis(60_000);
/// How long an answer may take to be sent.
pub(crate) const ANSWER_SPAN: Millis = Millis(60_000);
/// How long a connection may outlive the certificate that it was made with.
pub(crate) const OUTLIVED_SPAN: Millis = Millis(LEAF_LIFETIME.0 / 2);
/// How often a connection's certificate is looked at again.
pub(crate) const RECHECK_SPAN: Millis = Millis(60_000);
/// The same for the class [`SPARSE`](crate::pool::SPARSE). A revocation applies at once in any case.
pub(crate) const SPARSE_RECHECK_SPAN: Millis = Millis(600_000);
/// Most concurrent handshakes. Further ones are queued.
pub(crate) const HANDSHAKES_MAX: usize = 256;
/// A queued handshake is refused after this long. One that begins has the rest of
/// [`HANDSHAKE_SPAN`] to complete.
pub(crate) const HANDSHAKE_WAIT_MAX: Millis = Millis(1_000);
/// From this many connections on, a controller uses [`crowded_server_config`].
pub(crate) const CROWDED_FROM: usize = 512;
/// With fewer free handshake permits than this, a dialer must validate its address first.
pub(crate) const RETRY_BELOW: usize = 128;
/// Frames of a lane that wait to be sent.
pub(crate) const LANE_QUEUE: usize = 256;

/// A stream that receives out of order may not have more gaps than quinn counts: at most
/// 2 × 1,024 × MTU, 2.97 MB.
const STREAM_WINDOW: u32 = 2_560 * 1024;
/// The receive window for any connection. It bounds the memory for 12,500 agents.
const WINDOW: u32 = 1 << 20;
/// The receive window for a controller. It covers 1 Gbit/s at a round trip of 250 ms.
const CONTROLLER_WINDOW: u32 = 32 << 20;
const SEND_WINDOW: u64 = 32 << 20;
/// The largest UDP payload of a transfer, for networks with jumbo frames. Quinn passes ten packets to
/// the kernel at once, which takes at most 65,507 bytes.
const JUMBO_PACKET_BYTES: u16 = 6_500;
/// Congestion can look like a path that drops large packets. They are tried again after this long.
const PACKET_SIZE_RETRY: Duration = Duration::from_secs(5);
/// The default of 333 ms would put the first retransmission of a handshake a second away.
const INITIAL_RTT: Duration = Duration::from_millis(50);
/// 32 packets: a far path gets up to speed two round trips sooner than with the usual ten.
const INITIAL_WINDOW: u64 = 32 * 1_200;
const INCOMING_MAX: usize = 4_096;
const INCOMING_BUFFER: u64 = 64 << 10;
const INCOMING_BUFFER_TOTAL: u64 = 32 << 20;
/// A restarted controller resets each connection at its first packet. Heartbeats arrive in bursts,
/// and any interval would allow one reset for each burst. A reset is smaller than its cause.
const RESET_INTERVAL: Duration = Duration::ZERO;

/// Only the dialer sends keep-alives.
fn transport(keep_alive: Option<Millis>, role: Role) -> TransportConfig {
    let mut transport = TransportConfig::default();
    let mut congestion = CubicConfig::default();
    congestion.initial_window(INITIAL_WINDOW);
    let mut congestion: Arc<dyn ControllerFactory + Send + Sync> = Arc::new(congestion);
    if role == Role::Store {
        congestion = Arc::new(LowDelayConfig { inner: congestion });
    }
    let serves_agents = keep_alive.is_none() && role == Role::Controller;
    let is_sparse = serves_agents || keep_alive == Some(SPARSE_KEEP_ALIVE_SPAN);
    let idle = if is_sparse { SPARSE_IDLE_SPAN } else { IDLE_SPAN };
    let idle = u32::try_from(idle.0).map_or(IdleTimeout::from(VarInt::MAX), |millis| {
        IdleTimeout::from(VarInt::from_u32(millis))
    });
    transport
        .max_concurrent_bidi_streams(VarInt::from_u32(REQUESTS_MAX))
        // The protocol uses no unidirectional streams.
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(WINDOW))
        .send_window(SEND_WINDOW)
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(keep_alive.map(|span| Duration::from_millis(span.0)))
        .initial_rtt(INITIAL_RTT)
        .crypto_buffer_size(HANDSHAKE_BYTES_MAX)
        // Responses of equal priority are sent in request order, which lets pipelined readers
        // progress. The sessions that a store relays take turns.
        .send_fairness(role == Role::Store)
        .congestion_controller_factory(congestion)
        .allow_spin(false)
        .datagram_receive_buffer_size(is_sparse.then_some(DATAGRAM_BUFFER))
        .enable_segmentation_offload(true);
    if role == Role::Store {
        allow_jumbo_packets(&mut transport);
    }
    transport
}

fn allow_jumbo_packets(transport: &mut TransportConfig) {
    let mut discovery = MtuDiscoveryConfig::default();
    discovery.upper_bound(JUMBO_PACKET_BYTES).black_hole_cooldown(PACKET_SIZE_RETRY);
    transport.mtu_discovery_config(Some(discovery));
}

/// The configuration for an endpoint that holds thousands of connections. They do not search for a
/// larger packet size, which takes more packets than the handshake. With segmentation offload, each
/// would retain a buffer for ten packets.
pub(crate) fn crowded_server_config(usual: &ServerConfig, role: Role) -> ServerConfig {
    let mut transport = transport(None, role);
    transport.max_concurrent_bidi_streams(CROWDED_REQUESTS_MAX.into());
    transport.mtu_discovery_config(None).enable_segmentation_offload(false);
    let mut config = usual.clone();
    config.transport_config(Arc::new(transport));
    config
}

/// Allows twice a store's limit, because closed streams are returned in batches.
pub(crate) fn widen_for_sessions(connection: &quinn::Connection) {
    connection.set_max_concurrent_bi_streams((2 * SESSION_STREAMS_MAX).into());
}

/// Raises the stream and flow control limits for a controller or a store.
pub(crate) fn widen(connection: &quinn::Connection) {
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(CONTROLLER_REQUESTS_MAX));
    connection.set_receive_window(VarInt::from_u32(CONTROLLER_WINDOW));
}

/// Raises flow control to the memory limit, so that the window of a transfer decides.
pub(crate) fn widen_for_files(connection: &quinn::Connection, memory: &TransferMemory) {
    let bytes = memory.limit_bytes().max(CONTROLLER_WINDOW.into());
    connection.set_receive_window(VarInt::from_u64(bytes).unwrap_or(VarInt::MAX));
    connection.set_send_window(bytes);
}

/// `secret` stays the same over restarts, so that a restarted process can reset the connections that it
/// has forgotten. Without a secret the keys are drawn at random.
pub(crate) fn endpoint_config(env: &Env, secret: Option<[u8; 32]>, role: Role) -> EndpointConfig {
    let secret = secret.unwrap_or_else(|| env.random_bytes());
    let key = env.crypto.hmac(&secret, b"spillway stateless reset");
    let reset = ResetKey { crypto: env.crypto.clone(), key };
    let [a, b, c, d, e, f, g, h, ..] = env.crypto.hmac(&secret, b"spillway connection ids");
    let ids = u64::from_be_bytes([a, b, c, d, e, f, g, h]);
    let mut config = EndpointConfig::new(Arc::new(reset));
    config
        .cid_generator(move || Box::new(HashedConnectionIdGenerator::from_key(ids)))
        .min_reset_interval(RESET_INTERVAL)
        .rng_seed(Some(env.random_bytes()));
    if role != Role::Controller {
        config.max_udp_payload_size(JUMBO_PACKET_BYTES).expect("QUIC allows this size");
    }
    config
}

pub(crate) fn server_config(
    env: &Env,
    tls: rustls::ServerConfig,
    role: Role,
) -> Result<ServerConfig, NoInitialCipherSuite> {
    let address_key = AddressKey { crypto: env.crypto.clone(), key: env.random_bytes() };
    let tls = Arc::new(QuicServerConfig::try_from(tls)?);
    let mut config = ServerConfig::new(tls, Arc::new(address_key));
    config
        .transport_config(Arc::new(transport(None, role)))
        // A gateway assigns another port when its mapping has expired.
        .migration(true)
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size(INCOMING_BUFFER)
        .incoming_buffer_size_total(INCOMING_BUFFER_TOTAL)
        .time_source(Arc::new(QuicTime(env.clock.clone())));
    Ok(config)
}

pub(crate) fn client_config(
    tls: rustls::ClientConfig,
    keep_alive: Millis,
    role: Role,
    class: &str,
) -> Result<ClientConfig, NoInitialCipherSuite> {
    let mut config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls)?));
    let mut transport = transport(Some(keep_alive), role);
    if [BULK, SESSIONS].contains(&class) && role != Role::Controller {
        allow_jumbo_packets(&mut transport);
    }
    if class == SESSIONS {
        transport.send_fairness(true);
    }
    if keep_alive == SPARSE_KEEP_ALIVE_SPAN || role == Role::Anonymous {
        transport.mtu_discovery_config(None);
    }
    config.transport_config(Arc::new(transport));
    Ok(config)
}

struct QuicTime(Arc<dyn Clock>);

impl TimeSource for QuicTime {
    fn now(&self) -> std::time::SystemTime {
        std::time::SystemTime::UNIX_EPOCH + Duration::from_millis(self.0.wall().0)
    }
}
