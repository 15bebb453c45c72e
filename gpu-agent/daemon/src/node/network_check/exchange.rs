//! The built-in check: each node connects to the other and sends known data, rank 1 first.
//!
//! ```text
//!   sender:    token, own port ─▶        blocks, end mark ─▶
//!   receiver:                   ◀─ token                    ◀─ token
//! ```
//!
//! A sender judges its direction by its kernel's counters, and not by the elapsed time. The other
//! kernel acknowledges packets even if its agent gets no CPU, so only the network can fail a pair.

use std::io;

use fabric_quic::env::Env;
use futures::StreamExt;
use futures::future::select_ok;
use futures::stream::FuturesUnordered;
use specs::unit::Millis;
use specs::wire::network_check::{PairOrder, PairResult};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, lookup_host};

use super::tcp_counters::TcpCounters;
use super::{failed, inconclusive, partner_host, passed};

const BLOCK_BYTES: usize = 64 << 10;
/// A burst ends after this many blocks, or after [`BURST_SPAN`] of network time.
const BURST_BLOCKS: usize = 512;
const BURST_SPAN: Millis = Millis(500);
/// The time limit for connecting, and for the network time of a connection.
const NETWORK_SPAN: Millis = Millis(2_500);
const POLL_INTERVAL: Millis = Millis(100);
/// A direction fails if two bursts in a row lose this share of their packets.
const LOSS_PERCENT_MAX: u32 = 1;
/// The most connections that have not sent a token yet. A further one closes them.
const UNAUTHENTICATED_MAX: usize = 64;
/// Blocks and tokens are windows of the pattern. Block N begins at offset N.
const END_MARK_OFFSET: usize = 2 * BURST_BLOCKS;
const TOKENS_OFFSET: usize = END_MARK_OFFSET + BLOCK_BYTES;
const TOKEN_BYTES: usize = 32;

pub(super) struct PairExchange<'a> {
    env: &'a Env,
    order: &'a PairOrder,
    listener: TcpListener,
    incoming: Option<TcpStream>,
    outgoing: Option<TcpStream>,
}

/// The bytes of one direction, which only the holders of the pair's key can compute.
struct KeyedPattern(Vec<u8>);

struct BlockSender<'a> {
    stream: &'a TcpStream,
    pattern: &'a KeyedPattern,
    sent_blocks: usize,
}

struct BurstMeasurement {
    bytes_per_second: u64,
    loss_percent: u32,
}

#[derive(Debug, thiserror::Error)]
enum ExchangeError {
    #[error("{0}")]
    Network(String),
    /// Other traffic can cause this too. The rate tells the leader so.
    #[error("{why}")]
    Degraded { why: String, bytes_per_second: u64 },
    /// A local error, or the partner's agent has ended.
    #[error("the exchange was interrupted")]
    Interrupted(#[from] io::Error),
}

impl<'a> PairExchange<'a> {
    pub(super) fn new(
        env: &'a Env,
        order: &'a PairOrder,
        listener: std::net::TcpListener,
    ) -> io::Result<Self> {
        let listener = TcpListener::from_std(listener)?;
        Ok(Self { env, order, listener, incoming: None, outgoing: None })
    }

    /// `port` yields the port of rank 0. The caller limits the wait for the partner's agent.
    pub(super) async fn run(&mut self, port: impl Future<Output = u16>) -> PairResult {
        match self.take_turns(port).await {
            Ok(bytes_per_second) => passed(bytes_per_second),
            Err(ExchangeError::Network(why)) => failed(why),
            Err(ExchangeError::Degraded { why, bytes_per_second }) => {
                PairResult { bytes_per_second: bytes_per_second.max(1), ..failed(why) }
            }
            Err(error @ ExchangeError::Interrupted(_)) => {
                inconclusive(specs::text::error_chain(&error))
            }
        }
    }

    async fn take_turns(&mut self, port: impl Future<Output = u16>) -> Result<u64, ExchangeError> {
        if self.order.rank == 0 {
            let port = self.receive().await?;
            return self.send(port).await;
        }
        let bytes_per_second = self.send(port.await).await?;
        self.receive().await?;
        Ok(bytes_per_second)
    }

    /// Returns the rate, in bytes per second.
    async fn send(&mut self, port: u16) -> Result<u64, ExchangeError> {
        let path = path_from(self.order, self.order.rank);
        let connected = self.env.timeout(NETWORK_SPAN, connect(partner_host(self.order), port));
        let connected = connected.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = &*self.outgoing.insert(connected.map_err(|error| {
            ExchangeError::Network(format!("cannot connect {path} at TCP port {port}: {error}"))
        })?);
        stream.set_nodelay(true)?;
        let pattern = KeyedPattern::new(self.order, self.order.rank);
        let sender = BlockSender { stream, pattern: &pattern, sent_blocks: 0 };
        let own_port = self.listener.local_addr()?.port();
        tokio::select! {
            biased;
            sent = sender.run(own_port, &path) => sent,
            error = await_stall(self.env, stream, &path) => Err(error?),
        }
    }

    /// Returns the port on which the partner listens.
    async fn receive(&mut self) -> Result<u16, ExchangeError> {
        let sender_rank = 1 - self.order.rank;
        let pattern = KeyedPattern::new(self.order, sender_rank);
        let stream = self.incoming.insert(accept(&self.listener, pattern.sender_token()).await?);
        let port = stream.read_u16().await?;
        stream.write_all(pattern.receiver_token()).await?;
        let mut block = vec![0; BLOCK_BYTES];
        for number in 0..=END_MARK_OFFSET {
            stream.read_exact(&mut block).await?;
            if block == pattern.block(END_MARK_OFFSET) {
                stream.write_all(pattern.receiver_token()).await?;
                return Ok(port);
            }
            if block != pattern.block(number) {
                break;
            }
        }
        let path = path_from(self.order, sender_rank);
        Err(ExchangeError::Network(format!("data {path} arrived corrupted")))
    }
}

impl KeyedPattern {
    fn new(order: &PairOrder, sender_rank: u32) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("spillway network check");
        hasher.update(&order.key.0).update(&sender_rank.to_be_bytes());
        let mut bytes = vec![0; TOKENS_OFFSET + 2 * TOKEN_BYTES];
        hasher.finalize_xof().fill(&mut bytes);
        Self(bytes)
    }

    fn block(&self, offset: usize) -> &[u8] {
        &self.0[offset..offset + BLOCK_BYTES]
    }

    fn sender_token(&self) -> &[u8] {
        &self.0[TOKENS_OFFSET..TOKENS_OFFSET + TOKEN_BYTES]
    }

    fn receiver_token(&self) -> &[u8] {
        &self.0[TOKENS_OFFSET + TOKEN_BYTES..]
    }
}

impl BlockSender<'_> {
    async fn run(mut self, own_port: u16, path: &str) -> Result<u64, ExchangeError> {
        self.write(&[self.pattern.sender_token(), own_port.to_be_bytes().as_slice()].concat())
            .await?;
        self.await_token(path).await?;
        let mut burst = self.send_burst().await?;
        // TCP's slow start may overrun the buffer of a good switch once.
        if burst.loss_percent >= LOSS_PERCENT_MAX {
            burst = self.send_burst().await?;
        }
        if burst.loss_percent >= LOSS_PERCENT_MAX {
            let why = format!("{} % of the packets {path} were lost", burst.loss_percent);
            return Err(ExchangeError::Degraded { why, bytes_per_second: burst.bytes_per_second });
        }
        self.write(self.pattern.block(END_MARK_OFFSET)).await?;
        self.await_token(path).await?;
        Ok(burst.bytes_per_second)
    }

    async fn send_burst(&mut self) -> io::Result<BurstMeasurement> {
        let first = TcpCounters::of(self.stream)?;
        let mut last = first;
        let mut rates = Vec::new();
        while rates.len() < BURST_BLOCKS && last.network_time < first.network_time.plus(BURST_SPAN)
        {
            self.write(self.pattern.block(self.sent_blocks)).await?;
            self.sent_blocks += 1;
            last = TcpCounters::of(self.stream)?;
            rates.push(last.bytes_per_second);
        }
        let lost = last.lost_packets.saturating_sub(first.lost_packets);
        let packets = last.packets.saturating_sub(first.packets).max(1);
        Ok(BurstMeasurement {
            bytes_per_second: sustained_rate(rates),
            loss_percent: lost.saturating_mul(100) / packets,
        })
    }

    /// Tokio's `write_all` needs an exclusive reference, but [`await_stall`] shares the stream.
    async fn write(&self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            self.stream.writable().await?;
            match self.stream.try_write(bytes) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                written => bytes = &bytes[written?..],
            }
        }
        Ok(())
    }

    async fn await_token(&self, path: &str) -> Result<(), ExchangeError> {
        if read_token(self.stream).await? != *self.pattern.receiver_token() {
            let why = format!("the connection {path} reached another program");
            return Err(ExchangeError::Network(why));
        }
        Ok(())
    }
}

/// The upper quartile of the later samples. Slow start distorts the earlier ones, and a busy CPU
/// lowers some of the others.
fn sustained_rate(mut samples: Vec<u64>) -> u64 {
    samples.dedup();
    let mut later = samples.split_off(samples.len() / 2);
    later.sort_unstable();
    later.get(later.len().saturating_sub(1) * 3 / 4).copied().unwrap_or(0)
}

/// Waits until the network has held the data for too long, and describes that.
async fn await_stall(env: &Env, stream: &TcpStream, path: &str) -> io::Result<ExchangeError> {
    let mut counters = TcpCounters::of(stream)?;
    while counters.network_time < NETWORK_SPAN {
        env.sleep(POLL_INTERVAL).await;
        counters = TcpCounters::of(stream)?;
    }
    let TcpCounters { acknowledged_bytes, segment_bytes, path_mtu, .. } = counters;
    if (TOKEN_BYTES as u64..segment_bytes).contains(&acknowledged_bytes) {
        let why = format!("small packets {path} arrive, but none of the MTU of {path_mtu} bytes");
        return Ok(ExchangeError::Network(why));
    }
    let millis = NETWORK_SPAN.0;
    let why = format!("only {} KiB arrived {path} in {millis} ms", acknowledged_bytes >> 10);
    Ok(ExchangeError::Degraded { why, bytes_per_second: acknowledged_bytes * 1_000 / millis })
}

fn path_from(order: &PairOrder, rank: u32) -> String {
    format!("from {} to {}", order.hosts[rank as usize], order.hosts[usize::from(rank == 0)])
}

/// Tries all addresses at once, so that an unused one does not use up the time.
async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    let addresses = lookup_host((host.trim_matches(['[', ']']), port)).await?;
    let attempts: Vec<_> = addresses.map(TcpStream::connect).map(Box::pin).collect();
    if attempts.is_empty() {
        return Err(io::ErrorKind::AddrNotAvailable.into());
    }
    Ok(select_ok(attempts).await?.0)
}

/// Returns the first connection that sends the token. The others get no data.
async fn accept(listener: &TcpListener, token: &[u8]) -> io::Result<TcpStream> {
    let mut unauthenticated = FuturesUnordered::new();
    loop {
        if unauthenticated.len() > UNAUTHENTICATED_MAX {
            unauthenticated.clear();
        }
        tokio::select! {
            accepted = listener.accept() => unauthenticated.push(authenticate(accepted?.0, token)),
            Some(authenticated) = unauthenticated.next() => {
                if let Some(stream) = authenticated {
                    return Ok(stream);
                }
            }
        }
    }
}

async fn authenticate(stream: TcpStream, token: &[u8]) -> Option<TcpStream> {
    let received = read_token(&stream).await.ok()?;
    (received == *token).then_some(stream)
}

/// The returned type compares in constant time.
async fn read_token(stream: &TcpStream) -> io::Result<blake3::Hash> {
    let mut token = [0; TOKEN_BYTES];
    let mut length = 0;
    while length < TOKEN_BYTES {
        stream.readable().await?;
        match stream.try_read(&mut token[length..]) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            read => length += read?,
        }
    }
    Ok(token.into())
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use gpu_agent_machine::network;
    use specs::wire::network_check::PairEnd;

    use super::super::tests::order;
    use super::*;

    fn exchange<'a>(env: &'a Env, order: &'a PairOrder) -> PairExchange<'a> {
        PairExchange::new(env, order, network::listen("127.0.0.1", 0).unwrap()).unwrap()
    }

    /// The result of rank 0, whose partner sends these bytes after its token and port.
    async fn result_after(bytes: &[u8]) -> PairResult {
        let env = Env::system();
        let order = order(0);
        let mut first = exchange(&env, &order);
        let mut stream = TcpStream::connect(first.listener.local_addr().unwrap()).await.unwrap();
        let partner = async {
            stream.write_all(KeyedPattern::new(&order, 1).sender_token()).await.unwrap();
            stream.write_u16(0).await.unwrap();
            stream.write_all(bytes).await.unwrap();
            stream.shutdown().await.unwrap();
        };
        tokio::join!(Box::pin(first.run(pending())), partner).0
    }

    #[tokio::test]
    async fn both_directions_pass_and_other_clients_get_no_data() {
        let env = Env::system();
        let orders = [order(0), order(1)];
        let mut first = exchange(&env, &orders[0]);
        let mut second = exchange(&env, &orders[1]);
        let address = first.listener.local_addr().unwrap();
        let _silent = TcpStream::connect(address).await.unwrap();
        let mut without_key = TcpStream::connect(address).await.unwrap();
        without_key.write_all(&[0; TOKEN_BYTES]).await.unwrap();
        let first = Box::pin(first.run(pending()));
        let second = Box::pin(second.run(ready(address.port())));
        let results = tokio::join!(first, second);
        assert_eq!([results.0.end, results.1.end], [PairEnd::Passed; 2], "{results:?}");
        assert!(without_key.read_u8().await.is_err());
    }

    #[tokio::test]
    async fn one_wrong_bit_fails_the_pair() {
        let mut block = KeyedPattern::new(&order(0), 1).block(0).to_vec();
        block[40_000] ^= 1;
        let expected = failed("data from 127.0.0.1 to 127.0.0.1 arrived corrupted");
        assert_eq!(result_after(&block).await, expected);
    }

    #[tokio::test]
    async fn a_partner_that_ends_half_way_blames_no_node() {
        let pattern = KeyedPattern::new(&order(0), 1);
        assert_eq!(result_after(pattern.block(0)).await.end, PairEnd::Inconclusive);
    }

    #[test]
    fn the_rate_ignores_the_start_and_pauses() {
        assert_eq!(sustained_rate(vec![900, 900, 900, 900, 900, 900, 11, 10]), 10);
        assert_eq!(sustained_rate(vec![1, 2, 4, 8, 99, 3, 100, 5]), 99);
        assert_eq!(sustained_rate(Vec::new()), 0);
    }
}
