//! Lanes: long-lived streams of frames, both ways, for what would cost too much as single calls.
//!
//! ```text
//!   send ──bounded queue──▶ task ──▶ stream ──▶ recv
//! ```
//!
//! Every operation is safe to cancel: a frame is queued whole or not at all, and what has arrived
//! of a frame stays with the lane.

pub mod session_stream;

use bytes::{Buf, Bytes, BytesMut};
use fabric_core::frame::{FrameHead, FrameKind, HEAD_LEN};
use quinn::RecvStream;
use specs::wire::method::{Method, RESPONSE_MAX};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use crate::connection::stream::Writer;
use crate::env::Env;
use crate::settings::LANE_QUEUE;

/// The most chunks of one read. A chunk is at most the content of one packet, so with a single one
/// [`LaneReceiver::recv_many`] would return only a few of the frames that have arrived.
const READ_CHUNKS: usize = 32;

/// A frame that was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LaneError {
    #[error("the lane is closed")]
    Closed,
    #[error("the lane's queue is full")]
    Full,
    #[error("a frame of {len} bytes exceeds the lane's limit of {max}")]
    TooLarge { len: usize, max: usize },
}

/// Both directions of a lane.
#[derive(Debug)]
pub struct Lane {
    sender: LaneSender,
    receiver: LaneReceiver,
}

/// The sending direction. Dropping it finishes it.
#[derive(Debug)]
pub struct LaneSender {
    queue: Option<mpsc::Sender<Bytes>>,
    /// Closes when the task that writes the queue has ended.
    writer_end: oneshot::Receiver<()>,
    frame_max: usize,
}

/// The receiving direction. Dropping it tells the other side to send no more.
#[derive(Debug)]
pub struct LaneReceiver {
    stream: RecvStream,
    /// The buffer of one read.
    chunks: Vec<Bytes>,
    arrived: BytesMut,
    frame_max: usize,
    ended: bool,
}

/// Which end of a lane this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Opener,
    Server,
}

impl Lane {
    /// The opener of a lane sends frames of at most [`Method::request_max`] bytes, and the server
    /// frames of at most [`RESPONSE_MAX`].
    pub(crate) fn new(
        env: &Env,
        method: Method,
        end: End,
        writer: Writer,
        stream: RecvStream,
    ) -> Self {
        let (send_max, receive_max) = match end {
            End::Opener => (method.request_max(), RESPONSE_MAX),
            End::Server => (RESPONSE_MAX, method.request_max()),
        };
        let (queue, frames) = mpsc::channel(LANE_QUEUE);
        let (writing, writer_end) = oneshot::channel();
        env.spawn(async move {
            write_frames(writer, frames).await;
            drop(writing);
        });
        Self {
            sender: LaneSender { queue: Some(queue), writer_end, frame_max: send_max },
            receiver: LaneReceiver {
                stream,
                chunks: vec![Bytes::new(); READ_CHUNKS],
                arrived: BytesMut::new(),
                frame_max: receive_max,
                ended: false,
            },
        }
    }

    /// As [`LaneSender::send`].
    ///
    /// # Errors
    /// As [`LaneSender::send`].
    pub async fn send(&self, frame: impl Into<Bytes>) -> Result<(), LaneError> {
        self.sender.send(frame).await
    }

    /// As [`LaneReceiver::recv`].
    pub async fn recv(&mut self) -> Option<Bytes> {
        self.receiver.recv().await
    }

    /// As [`LaneSender::finish`].
    pub fn finish(&mut self) {
        self.sender.finish();
    }

    /// The two directions, for two tasks.
    #[must_use]
    pub fn split(self) -> (LaneSender, LaneReceiver) {
        (self.sender, self.receiver)
    }
}

impl LaneSender {
    /// Queues a frame, and waits while the queue is full. Success does not imply delivery.
    ///
    /// # Errors
    /// The lane is finished or lost, or the frame is larger than the lane carries.
    pub async fn send(&self, frame: impl Into<Bytes>) -> Result<(), LaneError> {
        let frame = frame.into();
        self.queue_for(&frame)?.send(frame).await.map_err(|_| LaneError::Closed)
    }

    /// As [`LaneSender::send`], without waiting.
    ///
    /// # Errors
    /// As [`LaneSender::send`], or the queue is full.
    pub fn try_send(&self, frame: Bytes) -> Result<(), LaneError> {
        self.queue_for(&frame)?.try_send(frame).map_err(|error| match error {
            TrySendError::Full(_) => LaneError::Full,
            TrySendError::Closed(_) => LaneError::Closed,
        })
    }

    fn queue_for(&self, frame: &Bytes) -> Result<&mpsc::Sender<Bytes>, LaneError> {
        if frame.len() > self.frame_max {
            return Err(LaneError::TooLarge { len: frame.len(), max: self.frame_max });
        }
        self.queue.as_ref().ok_or(LaneError::Closed)
    }

    /// Finishes this direction, and waits until its queue is written or lost.
    pub async fn flush(mut self) {
        self.finish();
        let _ = self.writer_end.await;
    }

    /// Ends when nothing more can be sent: the other side reads no more, or is lost.
    pub async fn closed(&self) {
        if let Some(queue) = &self.queue {
            queue.closed().await;
        }
    }

    /// Ends this direction after the queued frames have been sent.
    pub fn finish(&mut self) {
        self.queue = None;
    }
}

impl LaneReceiver {
    /// The next frame; none when the other side has finished or the connection is lost. Only a
    /// message of the lane's protocol can distinguish the two.
    pub async fn recv(&mut self) -> Option<Bytes> {
        loop {
            if self.ended {
                return None;
            }
            if let Some(frame) = self.whole_frame() {
                return Some(frame);
            }
            if self.ended {
                return None;
            }
            self.read().await;
        }
    }

    async fn read(&mut self) {
        let Ok(Some(count)) = self.stream.read_chunks(&mut self.chunks).await else {
            self.ended = true;
            return;
        };
        let chunks = &mut self.chunks[..count];
        self.arrived.reserve(chunks.iter().map(Bytes::len).sum());
        for chunk in chunks {
            self.arrived.extend_from_slice(&std::mem::take(chunk));
        }
    }

    /// Waits for a frame and also takes the complete frames after it, up to `max`. Returns their
    /// number, which is zero where [`LaneReceiver::recv`] returns none.
    pub async fn recv_many(&mut self, frames: &mut Vec<Bytes>, max: usize) -> usize {
        let Some(first) = self.recv().await else { return 0 };
        frames.push(first);
        let mut count = 1;
        while count < max
            && let Some(next) = self.whole_frame()
        {
            frames.push(next);
            count += 1;
        }
        count
    }

    /// A frame that has arrived whole. Bytes that cannot be one end the lane.
    fn whole_frame(&mut self) -> Option<Bytes> {
        let head = FrameHead::parse(*self.arrived.first_chunk::<HEAD_LEN>()?)
            .and_then(|head| head.expect(FrameKind::Lane, self.frame_max));
        let Ok(len) = head else {
            self.ended = true;
            return None;
        };
        if self.arrived.len() < HEAD_LEN + len {
            self.arrived.reserve(HEAD_LEN + len - self.arrived.len());
            return None;
        }
        self.arrived.advance(HEAD_LEN);
        Some(self.arrived.split_to(len).freeze())
    }
}

async fn write_frames(mut writer: Writer, mut frames: mpsc::Receiver<Bytes>) {
    let stopped = writer.done();
    let write = async {
        let mut batch = Vec::with_capacity(LANE_QUEUE);
        while frames.recv_many(&mut batch, LANE_QUEUE).await > 0 {
            if writer.frames(FrameKind::Lane, batch.drain(..)).await.is_err() {
                return;
            }
        }
        writer.finish();
    };
    // The other side may stop reading while nothing is sent; the sender must learn of it.
    tokio::select! {
        () = write => {}
        () = stopped => {}
    }
}
