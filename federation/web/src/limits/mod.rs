//! Divides the server's resources among tenants. See `specs/decisions/web.md`.

mod connections;
mod shares;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::{Body, HttpBody};
use axum::http::Extensions;
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use specs::id::AccountId;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::error::ApiResult;
use connections::{ConnectionClaim, ConnectionSlot, ConnectionTable};
pub(crate) use shares::{Share, SharePool, Tenant};

const CONNECTIONS_MAX: u64 = 8_192;
/// The other descriptors are for uploads and for the sockets that reach stores.
const DESCRIPTORS_PER_CONNECTION: u64 = 2;
const UPLOADS_MAX: u64 = 64;
const DOWNLOADS_MAX: u64 = 128;
const REPORTS_MAX: u64 = 64;
const SIGN_INS_MAX: u64 = 256;
const MEMORY_BYTES_MAX: u64 = 2 << 30;
/// Half of the requests that a connection to a controller carries.
const CHECKS_MAX: usize = 32;

pub(crate) struct ServerLimits {
    pub(crate) connections: Arc<ConnectionTable>,
    // Invariant: these two leave a quarter of the connections unclaimed.
    requests: Arc<SharePool>,
    visits: Arc<SharePool>,
    /// Each login has a socket.
    pub(crate) store_logins: Arc<SharePool>,
    /// Each upload has a thread.
    pub(crate) uploads: Arc<SharePool>,
    /// Each download holds a few blocks.
    pub(crate) downloads: Arc<SharePool>,
    /// Each usage report holds all its rows.
    pub(crate) reports: Arc<SharePool>,
    pub(crate) sign_ins: Arc<SharePool>,
    /// The bytes of job files, of unread documents, and of the file names of uploads.
    pub(crate) memory: Arc<SharePool>,
    pub(crate) disk_bytes: Arc<SharePool>,
    pub(crate) inodes: Arc<SharePool>,
    checks: Semaphore,
}

specs::collections!(ServerLimits: connections, requests, visits, store_logins, uploads, downloads,
    reports, sign_ins, memory, disk_bytes, inodes);

/// Counts a request for its tenant, and keeps its connection open, until all clones are dropped.
#[derive(Clone)]
pub(crate) struct RequestGuard {
    _held: Arc<(Share, Option<ConnectionClaim>)>,
}

impl ServerLimits {
    /// A personal server has one tenant, and limits only its connections.
    pub(crate) fn new(is_shared: bool) -> Self {
        let connections = CONNECTIONS_MAX.min(raise_file_limit() / DESCRIPTORS_PER_CONNECTION);
        let pool = if is_shared { SharePool::divided } else { SharePool::undivided };
        Self {
            connections: ConnectionTable::new(connections),
            requests: pool("open requests and streams", connections / 4),
            visits: pool("open requests to jobs", connections / 2),
            store_logins: pool("tokens that have used files in the last minute", connections / 4),
            uploads: pool("uploads in progress", UPLOADS_MAX),
            downloads: pool("downloads in progress", DOWNLOADS_MAX),
            reports: pool("usage reports in progress", REPORTS_MAX),
            sign_ins: pool("sign-ins in progress", SIGN_INS_MAX),
            memory: pool("bytes of memory for requests and answers", MEMORY_BYTES_MAX),
            disk_bytes: pool("bytes of disk space for uploads", u64::MAX),
            inodes: pool("files of uploads", u64::MAX),
            checks: Semaphore::new(CHECKS_MAX),
        }
    }

    /// Admits a request to the page or the API.
    pub(crate) fn admit(&self, tenant: &Tenant, request: &Extensions) -> ApiResult<RequestGuard> {
        Ok(RequestGuard::new(self.requests.take(tenant, 1)?, request))
    }

    /// Admits a request to an endpoint of the account. Visitors have a pool of their own, so that
    /// they cannot lock the account's users out of the page.
    pub(crate) fn admit_visitor(
        &self,
        account: &AccountId,
        request: &Extensions,
    ) -> ApiResult<RequestGuard> {
        Ok(RequestGuard::new(self.visits.take(&Tenant::of_account(account), 1)?, request))
    }

    /// Waits for the turn to ask the site about an unknown credential. A refusal in its place would
    /// let invalid credentials keep valid ones out.
    pub(crate) async fn check_turn(&self) -> SemaphorePermit<'_> {
        self.checks.acquire().await.expect("the semaphore is never closed")
    }
}

impl RequestGuard {
    fn new(share: Share, request: &Extensions) -> Self {
        let claim = request.get::<Arc<ConnectionSlot>>().map(ConnectionSlot::claim);
        Self { _held: Arc::new((share, claim)) }
    }

    /// Keeps the guard until the last byte of the response has left the server's memory.
    pub(crate) fn hold_until_sent(self, response: Response) -> Response {
        response.map(|inner| Body::new(Guarded { inner, guard: self }))
    }
}

impl From<Share> for RequestGuard {
    fn from(share: Share) -> Self {
        Self { _held: Arc::new((share, None)) }
    }
}

/// A body, or a piece of one. The last piece outlives its body while the caller does not read.
struct Guarded<T> {
    inner: T,
    guard: RequestGuard,
}

impl AsRef<[u8]> for Guarded<Bytes> {
    fn as_ref(&self) -> &[u8] {
        &self.inner
    }
}

impl HttpBody for Guarded<Body> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.inner).poll_frame(context);
        polled.map_ok(|frame| {
            frame.map_data(|inner| Bytes::from_owner(Guarded { inner, guard: self.guard.clone() }))
        })
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// Returns the limit of open files. A shell's default of 1,024 is far below the hard limit.
fn raise_file_limit() -> u64 {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, StreamExt};

    use super::*;

    #[test]
    fn a_request_counts_until_its_last_piece_is_sent() {
        let pool = SharePool::divided("requests", 2);
        let guard = RequestGuard::from(pool.take(&Tenant::Unknown, 1).unwrap());
        let body = guard.hold_until_sent(Response::new(Body::from("text"))).into_body();
        assert_eq!(body.size_hint().exact(), Some(4));
        let piece = body.into_data_stream().next().now_or_never();
        assert!(pool.take(&Tenant::Unknown, 1).is_err());
        drop(piece);
        assert!(pool.take(&Tenant::Unknown, 1).is_ok());
    }
}
