//! A socket that passes up to 64 KiB of packets to the kernel at once. quinn passes at most ten
//! packets, and at an MTU of 1,500 the system calls and wakeups for them dominate a transfer.
//!
//! Only a transmit with all ten packets waits, because more usually follow. It is sent with the next
//! transmit that is shorter, or when the thread has nothing else to do.

use std::future::poll_fn;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use parking_lot::Mutex;
use quinn::udp::{EcnCodepoint, RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::sync::mpsc;

/// The most packets in one transmit of quinn.
const TRANSMIT_PACKETS: usize = 10;
/// The kernel's limits for one call.
const BATCH_PACKETS_MAX: usize = 64;
const BATCH_BYTES_MAX: usize = 65_000;
/// Destinations are spread over the batches, so that the threads of a store rarely share a lock.
const BATCHES: usize = 16;

#[derive(Debug)]
pub(super) struct CoalescingSocket {
    shared: Arc<SharedSocket>,
    flush_due: mpsc::Sender<()>,
}

#[derive(Debug)]
struct SharedSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    /// Locked during a send, which keeps the packets for one destination in order.
    batches: [Mutex<Option<PacketBatch>>; BATCHES],
}

/// Packets of equal size, except for a shorter last one.
#[derive(Debug)]
struct PacketBatch {
    route: PacketRoute,
    packet_bytes: usize,
    contents: Vec<u8>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PacketRoute {
    destination: SocketAddr,
    source: Option<IpAddr>,
    ecn: Option<EcnCodepoint>,
}

impl CoalescingSocket {
    /// The returned task has to run for as long as the socket exists.
    pub(super) fn new(socket: Arc<dyn AsyncUdpSocket>) -> (Self, impl Future<Output = ()> + use<>) {
        let shared = Arc::new(SharedSocket { socket, batches: Default::default() });
        let (flush_due, due) = mpsc::channel(1);
        let flushing = flush_when_idle(Arc::downgrade(&shared), due);
        (Self { shared, flush_due }, flushing)
    }
}

/// It holds the socket only while packets wait, so that a closed endpoint frees its port at once.
async fn flush_when_idle(shared: Weak<SharedSocket>, mut due: mpsc::Receiver<()>) {
    while due.recv().await.is_some() {
        // Tokio runs the thread's other tasks first.
        tokio::task::yield_now().await;
        let Some(shared) = shared.upgrade() else { return };
        for batch in &shared.batches {
            while shared.flush(&mut batch.lock()).is_err() {
                let mut poller = shared.socket.clone().create_io_poller();
                if poll_fn(|context| poller.as_mut().poll_writable(context)).await.is_err() {
                    return;
                }
            }
        }
    }
}

impl SharedSocket {
    /// The batch stays if the socket would block. After another error it counts as lost.
    fn flush(&self, waiting: &mut Option<PacketBatch>) -> io::Result<()> {
        let Some(PacketBatch { route, packet_bytes, contents }) = waiting else { return Ok(()) };
        let sent = self.socket.try_send(&Transmit {
            destination: route.destination,
            ecn: route.ecn,
            contents,
            segment_size: Some(*packet_bytes),
            src_ip: route.source,
        });
        if sent.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return sent;
        }
        *waiting = None;
        Ok(())
    }
}

impl PacketRoute {
    fn of(transmit: &Transmit<'_>) -> Self {
        Self { destination: transmit.destination, source: transmit.src_ip, ecn: transmit.ecn }
    }

    fn batch_number(&self) -> usize {
        let last_octet = match self.destination.ip() {
            IpAddr::V4(address) => address.octets()[3],
            IpAddr::V6(address) => address.octets()[15],
        };
        (usize::from(last_octet) + usize::from(self.destination.port())) % BATCHES
    }
}

impl PacketBatch {
    /// None unless the transmit is full, and a second one would fit.
    fn beginning_with(transmit: &Transmit<'_>) -> Option<Self> {
        let packet_bytes = transmit.segment_size?;
        let bytes = transmit.contents.len();
        if bytes != TRANSMIT_PACKETS * packet_bytes || 2 * bytes > BATCH_BYTES_MAX {
            return None;
        }
        let mut contents = Vec::with_capacity(BATCH_BYTES_MAX);
        contents.extend_from_slice(transmit.contents);
        Some(Self { route: PacketRoute::of(transmit), packet_bytes, contents })
    }

    fn accepts(&self, transmit: &Transmit<'_>) -> bool {
        self.route == PacketRoute::of(transmit)
            && transmit.segment_size == Some(self.packet_bytes)
            && self.awaits_more()
    }

    /// True if all its transmits were full, and a further one fits.
    fn awaits_more(&self) -> bool {
        let transmit_bytes = TRANSMIT_PACKETS * self.packet_bytes;
        let bytes_max = BATCH_BYTES_MAX.min(BATCH_PACKETS_MAX * self.packet_bytes);
        self.contents.len().is_multiple_of(transmit_bytes)
            && self.contents.len() + transmit_bytes <= bytes_max
    }
}

impl AsyncUdpSocket for CoalescingSocket {
    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let shared = &self.shared;
        let mut waiting = shared.batches[PacketRoute::of(transmit).batch_number()].lock();
        if let Some(batch) = waiting.as_mut().filter(|batch| batch.accepts(transmit)) {
            batch.contents.extend_from_slice(transmit.contents);
            if !batch.awaits_more() {
                // The task sends a batch that stays.
                let _ = shared.flush(&mut waiting);
            }
            return Ok(());
        }
        shared.flush(&mut waiting)?;
        *waiting = PacketBatch::beginning_with(transmit);
        if waiting.is_none() {
            drop(waiting);
            return shared.socket.try_send(transmit);
        }
        // A full channel has a request already.
        let _ = self.flush_due.try_send(());
        Ok(())
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.shared.socket.clone().create_io_poller()
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.shared.socket.poll_recv(context, buffers, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.shared.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.shared.socket.max_transmit_segments().min(TRANSMIT_PACKETS)
    }

    fn max_receive_segments(&self) -> usize {
        self.shared.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.shared.socket.may_fragment()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    const PACKET_BYTES: usize = 1_452;

    /// Records the port and the number of packets of each call.
    #[derive(Debug, Default)]
    struct RecordingSocket {
        calls: Mutex<Vec<(u16, usize)>>,
        is_full: AtomicBool,
    }

    impl AsyncUdpSocket for RecordingSocket {
        fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
            if self.is_full.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            let packets = transmit.contents.len().div_ceil(PACKET_BYTES);
            self.calls.lock().push((transmit.destination.port(), packets));
            Ok(())
        }

        fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
            unreachable!("the task of these tests never meets a full socket")
        }

        fn poll_recv(
            &self,
            _: &mut Context<'_>,
            _: &mut [IoSliceMut<'_>],
            _: &mut [RecvMeta],
        ) -> Poll<io::Result<usize>> {
            Poll::Pending
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    fn send(socket: &CoalescingSocket, port: u16, packets: usize) -> io::Result<()> {
        socket.try_send(&Transmit {
            destination: SocketAddr::from(([10, 0, 0, 1], port)),
            ecn: None,
            contents: &vec![0; packets * PACKET_BYTES],
            segment_size: (packets > 1).then_some(PACKET_BYTES),
            src_ip: None,
        })
    }

    #[test]
    fn only_full_transmits_wait_and_all_keep_their_order() {
        let inner = Arc::new(RecordingSocket::default());
        let (socket, _flushing) = CoalescingSocket::new(inner.clone());
        // The ports 1 and 17 share a batch.
        for (port, packets) in [(1, 10); 5].into_iter().chain([(1, 3), (1, 10), (17, 10), (17, 1)])
        {
            send(&socket, port, packets).unwrap();
        }
        assert_eq!(*inner.calls.lock(), [(1, 40), (1, 13), (1, 10), (17, 10), (17, 1)]);
    }

    #[tokio::test]
    async fn last_batch_survives_a_full_socket_and_is_sent_by_the_task() {
        let inner = Arc::new(RecordingSocket::default());
        let (socket, flushing) = CoalescingSocket::new(inner.clone());
        inner.is_full.store(true, Ordering::Relaxed);
        (0..4).for_each(|_| send(&socket, 1, 10).unwrap());
        assert_eq!(send(&socket, 1, 10).unwrap_err().kind(), io::ErrorKind::WouldBlock);
        inner.is_full.store(false, Ordering::Relaxed);
        let CoalescingSocket { shared: _shared, flush_due } = socket;
        drop(flush_due);
        flushing.await;
        assert_eq!(*inner.calls.lock(), [(1, 40)]);
    }
}
