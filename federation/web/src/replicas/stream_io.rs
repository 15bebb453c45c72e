//! A session's stream as a byte stream. A read reaches its end only after the server's `Eof`.

use std::future::pending;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use fabric_quic::env::Env;
use fabric_quic::lane::session_stream::{CHUNK_BYTES, SessionStream, StreamReceiver};
use specs::unit::Millis;
use specs::wire::session::StreamFrame;
use tokio::io::{AsyncRead, DuplexStream, Join, ReadBuf};
use tokio::sync::mpsc;

/// How long one side of a connection may take to close after the other. Then it is reset, which
/// many servers log as an error.
const CLOSE_SPAN: Millis = Millis(1_000);
/// A read takes up to this many chunks, so that they reach the visitor in one write.
const READ_CHUNKS: usize = 8;

/// Data, or `None` for the server's `Eof`.
type Received = io::Result<Option<Bytes>>;

pub(super) struct ChunkReader {
    chunks: mpsc::Receiver<Received>,
    /// `None` at the end.
    unread: Option<Bytes>,
    /// It is returned after the data that preceded it.
    error: Option<io::Error>,
}

pub(super) fn byte_stream(env: &Env, stream: SessionStream) -> Join<ChunkReader, DuplexStream> {
    stream.sender.narrow_window();
    let (writer, written) = tokio::io::duplex(CHUNK_BYTES);
    let (to_reader, chunks) = mpsc::channel(READ_CHUNKS);
    env.spawn(copy(env.clone(), stream, written, to_reader));
    tokio::io::join(ChunkReader::new(chunks), writer)
}

impl ChunkReader {
    fn new(chunks: mpsc::Receiver<Received>) -> Self {
        Self { chunks, unread: Some(Bytes::new()), error: None }
    }
}

impl AsyncRead for ChunkReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled_before = buffer.filled().len();
        while self.error.is_none()
            && let Some(unread) = &mut self.unread
        {
            buffer.put_slice(&unread.split_to(unread.len().min(buffer.remaining())));
            if buffer.remaining() == 0 {
                break;
            }
            let polled = self.chunks.poll_recv(context);
            if polled.is_pending() && buffer.filled().len() > filled_before {
                break;
            }
            match ready!(polled).unwrap_or_else(|| Err(io::ErrorKind::ConnectionReset.into())) {
                Ok(chunk) => self.unread = chunk,
                Err(error) => self.error = Some(error),
            }
        }
        if buffer.filled().len() > filled_before {
            return Poll::Ready(Ok(()));
        }
        Poll::Ready(self.error.take().map_or(Ok(()), Err))
    }
}

async fn copy(
    env: Env,
    mut stream: SessionStream,
    mut written: DuplexStream,
    to_reader: mpsc::Sender<Received>,
) {
    let sending = async {
        let _ = stream.sender.send_all(&mut written, || Ok(())).await;
        pending::<()>().await;
    };
    let abandoned = async {
        to_reader.closed().await;
        env.sleep(CLOSE_SPAN).await;
    };
    tokio::select! {
        () = sending => {}
        () = abandoned => {}
        () = receive(&mut stream.receiver, &to_reader) => {}
    }
    drop(stream);
    // A server may refuse an upload early. A failed write must not overtake its answer.
    let _ = env.timeout(CLOSE_SPAN, to_reader.closed()).await;
}

async fn receive(receiver: &mut StreamReceiver, to_reader: &mpsc::Sender<Received>) {
    loop {
        let received = match receiver.recv().await {
            Ok(StreamFrame::Data(chunk)) => Ok(Some(chunk.0.into())),
            Ok(StreamFrame::Eof(_)) => Ok(None),
            Ok(_) => return,
            Err(fault) => Err(io::Error::other(fault.message)),
        };
        let has_failed = received.is_err();
        if to_reader.send(received).await.is_err() || has_failed {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt;

    use super::*;

    async fn read(sent: &[Option<&'static str>]) -> io::Result<String> {
        let (sender, chunks) = mpsc::channel(8);
        for chunk in sent {
            sender.try_send(Ok(chunk.map(Bytes::from))).unwrap();
        }
        drop(sender);
        let mut text = String::new();
        ChunkReader::new(chunks).read_to_string(&mut text).await?;
        Ok(text)
    }

    #[tokio::test]
    async fn a_stream_without_eof_is_an_error() {
        assert_eq!(read(&[Some("a"), Some(""), Some("b"), None]).await.unwrap(), "ab");
        assert!(read(&[Some("a")]).await.is_err());
    }
}
