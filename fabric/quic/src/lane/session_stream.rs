//! One end of a session's stream: the user's command, or the agent.
//!
//! A sender has at most [`WINDOW_FRAMES`] frames that the other end has not consumed. They fit into
//! the queue of each lane on the way. So every process keeps reading, and a stalled stream never
//! uses up the receive window of a connection that other users share.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use rustix::net::sockopt::set_socket_linger;
use specs::codec::{Message, put_encoded};
use specs::fault::{Fault, FaultCode};
use specs::wire::client::Empty;
use specs::wire::session::StreamFrame;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, watch};

use super::{Lane, LaneReceiver, LaneSender};
use crate::connection::CallError;
use crate::env::Env;
use crate::settings::LANE_QUEUE;

/// The most data in one frame.
pub const CHUNK_BYTES: usize = 32 << 10;
/// The largest frame after a stream's request.
pub const FRAME_BYTES_MAX: usize = CHUNK_BYTES + 64;
pub const WINDOW_FRAMES: usize = LANE_QUEUE / 2;
/// The window of an endpoint's connection. A gateway holds that of each visitor who reads slowly.
const NARROW_WINDOW_FRAMES: usize = WINDOW_FRAMES / 4;
/// A source that has filled a frame is read for this many frames at once. Each read of a TCP
/// connection costs a packet to its other end.
const READ_FRAMES: usize = 8;
/// Credit is returned in batches of this size.
const CREDIT_FRAMES: u32 = 8;
/// The field number of [`StreamFrame::Data`].
const DATA_TAG: u32 = 2;

/// Dropping both halves closes the stream.
pub struct SessionStream {
    pub sender: StreamSender,
    pub receiver: StreamReceiver,
}

pub struct StreamSender {
    lane: Arc<LaneSender>,
    credit: Arc<Semaphore>,
    /// Closes when the other end sends no more.
    reader_end: watch::Receiver<()>,
}

pub struct StreamReceiver {
    lane: Arc<LaneSender>,
    frames: mpsc::Receiver<StreamFrame>,
    /// Frames that were consumed since the last credit.
    consumed: u32,
    has_eof: bool,
}

impl SessionStream {
    /// Takes over a lane after its request.
    #[must_use]
    pub fn new(env: &Env, lane: Lane) -> Self {
        let (sender, receiver) = lane.split();
        let lane = Arc::new(sender);
        let credit = Arc::new(Semaphore::new(WINDOW_FRAMES));
        let (queue, frames) = mpsc::channel(LANE_QUEUE);
        let (reading, reader_end) = watch::channel(());
        let sender = StreamSender { lane: lane.clone(), credit: credit.clone(), reader_end };
        env.spawn(async move {
            tokio::select! {
                () = read_frames(receiver, &queue, &credit) => {}
                () = queue.closed() => {}
            }
            drop(reading);
        });
        Self { sender, receiver: StreamReceiver { lane, frames, consumed: 0, has_eof: false } }
    }
}

impl StreamSender {
    /// Reduces the window to a quarter. Call it once, before any data is sent.
    pub fn narrow_window(&self) {
        self.credit.forget_permits(WINDOW_FRAMES - NARROW_WINDOW_FRAMES);
    }

    /// Waits for credit, for ever if the stream is lost. [`StreamReceiver::recv`] reports that.
    pub async fn send(&self, frame: &StreamFrame) {
        self.take_credit().await;
        self.send_last(frame).await;
    }

    async fn take_credit(&self) {
        if let Ok(permit) = self.credit.acquire().await {
            permit.forget();
        }
    }

    /// Sends `Exit` or `Failed`, which need no credit.
    pub async fn send_last(&self, frame: &StreamFrame) {
        let _ = self.lane.send(frame.encode()).await;
    }

    /// Sends all data of the source, and then `Eof`.
    ///
    /// # Errors
    /// The source or the check has failed. No `Eof` is sent.
    pub async fn send_all(
        &self,
        mut source: impl AsyncRead + Unpin,
        check_end: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(CHUNK_BYTES);
        while read_some(&mut source, &mut bytes).await? > 0 {
            for chunk in bytes.chunks(CHUNK_BYTES) {
                self.take_credit().await;
                let _ = self.lane.send(encode_data(chunk)).await;
            }
            let capacity = if bytes.len() < CHUNK_BYTES { 0 } else { READ_FRAMES * CHUNK_BYTES };
            bytes.clear();
            bytes.reserve_exact(capacity);
        }
        check_end()?;
        self.send(&StreamFrame::Eof(Empty {})).await;
        Ok(())
    }

    /// Ends when the other end has closed the stream or is lost. Frames may still be unread.
    pub async fn closed(&self) {
        let _ = self.reader_end.clone().changed().await;
    }
}

impl StreamReceiver {
    /// The next frame other than `Credit`. Safe to cancel.
    ///
    /// # Errors
    /// The fault of a `Failed` frame, or `outcome-unknown` if the stream has ended without one.
    pub async fn recv(&mut self) -> Result<StreamFrame, Fault> {
        let frame = self.frames.recv().await.ok_or_else(|| lost("the store"))?;
        if let StreamFrame::Failed(fault) = frame {
            return Err(fault);
        }
        self.has_eof |= matches!(frame, StreamFrame::Eof(_));
        self.consumed += 1;
        if self.consumed >= CREDIT_FRAMES
            && self.lane.try_send(StreamFrame::Credit(self.consumed).encode().into()).is_ok()
        {
            self.consumed = 0;
        }
        Ok(frame)
    }

    /// True once `Eof` has been received.
    #[must_use]
    pub fn has_eof(&self) -> bool {
        self.has_eof
    }

    /// Discards frames until `Exit`.
    ///
    /// # Errors
    /// As [`StreamReceiver::recv`].
    pub async fn exit_code(&mut self) -> Result<i32, Fault> {
        loop {
            if let StreamFrame::Exit(code) = self.recv().await? {
                return Ok(code);
            }
        }
    }

    /// Writes data until `Eof`. The inner error is that of the sink.
    async fn write_to(
        &mut self,
        mut sink: impl AsyncWrite + Unpin,
    ) -> Result<io::Result<()>, Fault> {
        while let StreamFrame::Data(chunk) = self.recv().await? {
            if let Err(error) = sink.write_all(&chunk.0).await {
                return Ok(Err(error));
            }
        }
        Ok(sink.shutdown().await)
    }
}

async fn copy_both_ways(
    sender: &StreamSender,
    receiver: &mut StreamReceiver,
    connection: &mut TcpStream,
    check_end: impl FnOnce() -> io::Result<()>,
) -> Result<(), Fault> {
    let (source, sink) = connection.split();
    let mut sending = pin!(sender.send_all(source, check_end));
    let written = {
        let mut writing = pin!(receiver.write_to(sink));
        tokio::select! {
            written = &mut writing => written?,
            sent = &mut sending => {
                sent.map_err(reset)?;
                return writing.await?.map_err(reset);
            }
        }
    };
    // A server may have answered before it stopped reading.
    tokio::select! {
        sent = sending => sent.and(written).map_err(reset),
        ended = receiver.exit_code() => ended.map(drop),
    }
}

/// Copies between a stream and a connection, until each direction has reached its end. Otherwise
/// closing the connection resets it, so that its other end cannot take a part for the whole.
///
/// # Errors
/// The stream has failed, or the connection was reset.
pub async fn bridge_tcp(
    sender: &StreamSender,
    receiver: &mut StreamReceiver,
    connection: &mut TcpStream,
) -> Result<(), Fault> {
    bridge_tcp_checked(sender, receiver, connection, || Ok(())).await
}

/// Like [`bridge_tcp`], but the end of the connection's data counts only if `check_end` succeeds.
///
/// # Errors
/// The stream or the check has failed, or the connection was reset.
pub async fn bridge_tcp_checked(
    sender: &StreamSender,
    receiver: &mut StreamReceiver,
    connection: &mut TcpStream,
    check_end: impl FnOnce() -> io::Result<()>,
) -> Result<(), Fault> {
    connection.set_nodelay(true).map_err(reset)?;
    set_socket_linger(&*connection, Some(Duration::ZERO)).map_err(|it| reset(it.into()))?;
    copy_both_ways(sender, receiver, connection, check_end).await?;
    set_socket_linger(&*connection, None).map_err(|it| reset(it.into()))
}

/// Reads into an empty buffer. It is shrunk for a wait, because most streams are idle.
async fn read_some(
    source: &mut (impl AsyncRead + Unpin),
    bytes: &mut Vec<u8>,
) -> io::Result<usize> {
    if let Some(read) = source.read_buf(bytes).now_or_never() {
        return read;
    }
    if bytes.capacity() > CHUNK_BYTES {
        *bytes = Vec::with_capacity(CHUNK_BYTES);
    }
    source.read_buf(bytes).await
}

/// Encodes a [`StreamFrame::Data`] with a single copy.
fn encode_data(chunk: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(chunk.len() + FRAME_BYTES_MAX - CHUNK_BYTES);
    put_encoded(chunk, DATA_TAG, &mut frame);
    frame
}

/// The fault of a stream whose next hop has gone. Its command may have started.
#[must_use]
pub fn lost(hop: &str) -> Fault {
    Fault::new(FaultCode::OutcomeUnknown, format!("the connection to {hop} was lost"))
}

/// The fault of a stream whose next hop has not accepted its lane.
#[must_use]
pub fn unopened(hop: &str, error: CallError) -> Fault {
    let fault = error.into_fault();
    if fault.code == FaultCode::Unimplemented {
        let message = format!("{hop} is of an earlier release, which has no sessions");
        return Fault::new(FaultCode::VersionMismatch, message).with_hint(format!("upgrade {hop}"));
    }
    Fault { message: format!("cannot reach {hop}: {}", fault.message), ..fault }
}

fn reset(error: io::Error) -> Fault {
    Fault::new(FaultCode::Unreachable, format!("the forwarded connection has failed: {error}"))
}

/// Returns when the lane ends, or when the other end violates the protocol.
async fn read_frames(
    mut lane: LaneReceiver,
    queue: &mpsc::Sender<StreamFrame>,
    credit: &Semaphore,
) {
    while let Some(bytes) = lane.recv().await {
        let Ok(frame) = StreamFrame::decode(&bytes) else { return };
        if let StreamFrame::Credit(frames) = frame {
            let missing = WINDOW_FRAMES.saturating_sub(credit.available_permits());
            credit.add_permits(missing.min(frames as usize));
        } else if queue.try_send(frame).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use specs::codec::Blob;

    use super::*;

    #[test]
    fn data_is_encoded_like_any_frame() {
        for len in [1, 200, CHUNK_BYTES] {
            let chunk = vec![7; len];
            assert_eq!(encode_data(&chunk), StreamFrame::Data(Blob(chunk.clone())).encode());
        }
    }
}
