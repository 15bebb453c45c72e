//! Copies a job's response or a WebSocket to the visitor, as its bytes arrive.

use std::io;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use fabric_quic::env::Env;
use futures::{StreamExt, stream};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use specs::unit::Millis;
use tokio::io::copy_bidirectional;
use tokio::sync::mpsc;

use super::metrics::{CountedRequest, RequestOutcome};
use crate::limits::RequestGuard;
use crate::replicas::{BusyConnection, ReplicaSlot};

/// How long a visitor may read nothing while data waits for it.
const STALL_SPAN: Millis = Millis(60_000);
/// The time for the server to write the beginning of a broken response.
const FLUSH_PAUSE: Duration = Duration::from_millis(10);

/// The resources of a request whose response has begun.
pub(super) struct Delivery {
    pub(super) env: Env,
    pub(super) slot: ReplicaSlot,
    pub(super) connection: BusyConnection,
    pub(super) counted: CountedRequest,
}

enum BodyPiece {
    Inner(Bytes),
    Last(Bytes),
}

impl Delivery {
    /// A task copies the body, so that `revoked` also ends one that the visitor does not read.
    pub(super) fn body(
        self,
        source: Body,
        revoked: impl Future<Output = ()> + Send + 'static,
    ) -> Body {
        if source.is_end_stream() {
            self.complete();
            return Body::empty();
        }
        let (sender, pieces) = mpsc::channel(1);
        self.env.clone().spawn(async move {
            tokio::select! {
                biased;
                () = revoked => {}
                () = self.copy_body(source, &sender) => {}
                () = sender.closed() => {}
            }
        });
        body_of(pieces)
    }

    async fn copy_body(self, source: Body, sender: &mpsc::Sender<BodyPiece>) {
        let mut source = source.into_data_stream();
        let last = loop {
            let data = match source.next().await {
                None => break Bytes::new(),
                Some(Ok(data)) if source.is_end_stream() => break data,
                Some(Ok(data)) => data,
                Some(Err(_)) => return self.counted.end(RequestOutcome::Broken),
            };
            let sent = self.env.timeout(STALL_SPAN, sender.send(BodyPiece::Inner(data))).await;
            if !matches!(sent, Ok(Ok(()))) {
                return;
            }
        };
        // The visitor's next request must find the connection in the pool.
        self.complete();
        let _ = sender.send(BodyPiece::Last(last)).await;
    }

    fn complete(self) {
        self.connection.release();
        self.counted.end(RequestOutcome::Complete);
    }

    pub(super) fn web_socket(
        self,
        visitor: OnUpgrade,
        job: OnUpgrade,
        guard: RequestGuard,
        revoked: impl Future<Output = ()> + Send + 'static,
    ) {
        let Self { env, slot, connection, counted } = self;
        let slot = slot.into_web_socket();
        env.spawn(async move {
            tokio::select! {
                () = revoked => {}
                copied = copy_upgraded(visitor, job) => {
                    if copied.is_ok() {
                        counted.end(RequestOutcome::Complete);
                    }
                }
            }
            drop((connection, slot, guard));
        });
    }
}

async fn copy_upgraded(visitor: OnUpgrade, job: OnUpgrade) -> io::Result<()> {
    let mut job = TokioIo::new(job.await.map_err(io::Error::other)?);
    let mut visitor = TokioIo::new(visitor.await.map_err(io::Error::other)?);
    copy_bidirectional(&mut visitor, &mut job).await.map(drop)
}

/// The body fails unless its last piece arrives. The server then closes the connection before the
/// final chunk, or short of the announced length.
fn body_of(pieces: mpsc::Receiver<BodyPiece>) -> Body {
    Body::from_stream(stream::unfold(Some(pieces), |pieces| async move {
        let mut pieces = pieces?;
        Some(match pieces.recv().await {
            Some(BodyPiece::Inner(data)) => (Ok(data), Some(pieces)),
            Some(BodyPiece::Last(data)) => (Ok(data), None),
            None => {
                // A browser would repeat a request that has got no headers.
                tokio::time::sleep(FLUSH_PAUSE).await;
                (Err(io::Error::other("the response is incomplete")), None)
            }
        })
    }))
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;

    use super::*;

    async fn read(piece: BodyPiece) -> Option<Bytes> {
        let (sender, pieces) = mpsc::channel(1);
        assert!(sender.try_send(piece).is_ok());
        drop(sender);
        to_bytes(body_of(pieces), usize::MAX).await.ok()
    }

    #[tokio::test]
    async fn a_body_is_complete_only_with_its_last_piece() {
        assert_eq!(read(BodyPiece::Last("a".into())).await, Some("a".into()));
        assert_eq!(read(BodyPiece::Inner("a".into())).await, None);
    }
}
