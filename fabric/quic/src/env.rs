//! The fabric's injected dependencies: a runtime, sockets, clocks, randomness, cryptography and a
//! task spawner. A simulator provides its own.

use std::fmt::Debug;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use quinn::{AsyncUdpSocket, Runtime};
use specs::fault::Fault;
use specs::unit::{Instant, Millis, Timestamp};

use crate::crypto::Crypto;
use crate::env::memory::TransferMemory;

mod bulkhead;
mod coalescing;
pub mod memory;
mod powered;
mod system;

pub(crate) use bulkhead::Berth;
pub use bulkhead::{Bulkhead, lowered_niceness};
pub use powered::{PoweredEnv, SentBytes};
pub use system::{abort_because, abort_on_panic};

/// A future that can be sent and stored.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Longest span that is slept in one piece, so that an instant never overflows.
const SLEEP_MAX: Millis = Millis(365 * 24 * 3_600_000);

/// Opens UDP sockets and finds addresses.
pub trait Sockets: Debug + Send + Sync {
    /// Binds a UDP socket.
    ///
    /// # Errors
    /// The error of the system, such as `AddrInUse`.
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>>;

    /// The addresses behind `host:port`.
    fn resolve<'a>(&'a self, host: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>>;
}

/// A source of time.
pub trait Clock: Debug + Send + Sync {
    /// Monotonic, counting the time that the machine was suspended.
    fn now(&self) -> Instant;
    /// Wall-clock time, for certificates, tokens and people.
    fn wall(&self) -> Timestamp;
}

/// Draws random bytes fit for secrets.
pub trait Random: Debug + Send + Sync {
    fn fill(&self, bytes: &mut [u8]);
}

/// Starts tasks.
pub trait Spawn: Debug + Send + Sync {
    /// Spawns on the runtime of the calling task.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Behind the [`Bulkhead`], if there is one.
    fn spawn_apart(&self, task: BoxFuture<'static, ()>) {
        self.spawn(task);
    }

    /// On the process's own threads.
    fn spawn_home(&self, task: BoxFuture<'static, ()>) {
        self.spawn(task);
    }

    /// Calls `work` once, on this thread.
    fn block_in_place(&self, work: &mut dyn FnMut()) {
        work();
    }
}

/// A future that did not end within its span.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct Elapsed;

/// Everything the fabric needs from outside. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Env {
    /// Timers and tasks of quinn.
    pub runtime: Arc<dyn Runtime>,
    pub sockets: Arc<dyn Sockets>,
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
    pub crypto: Arc<Crypto>,
    pub spawn: Arc<dyn Spawn>,
    pub transfer_memory: TransferMemory,
}

impl Env {
    /// The real world: tokio, UDP, the machine's clocks, aws-lc-rs. The only place that names
    /// them. Sockets and tasks need a tokio runtime around them when they are used.
    #[must_use]
    pub fn system() -> Self {
        system::env()
    }

    /// As [`Env::system`], with the memory limit that the process's environment sets.
    ///
    /// # Errors
    /// That limit is not valid.
    pub fn configured() -> Result<Self, Fault> {
        Ok(Self { transfer_memory: system::transfer_memory()?, ..system::env() })
    }

    /// Starts a task.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn.spawn(Box::pin(task));
    }

    /// Spawns a task behind the bulkhead, where the process's own tasks may delay it.
    pub fn spawn_apart(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn.spawn_apart(Box::pin(task));
    }

    /// Spawns a task on the main runtime, where incoming connections cannot delay it.
    pub(crate) fn spawn_home(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn.spawn_home(Box::pin(task));
    }

    /// Runs code that computes or waits for long. With a [`Bulkhead`], another thread runs the other
    /// tasks of the main runtime meanwhile.
    #[expect(clippy::missing_panics_doc, reason = "every spawner calls the work once")]
    pub fn block_in_place<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut work = Some(work);
        let mut output = None;
        self.spawn.block_in_place(&mut || output = work.take().map(|work| work()));
        output.expect("the spawner has called the work")
    }

    /// Ends after a span.
    pub fn sleep(&self, span: Millis) -> impl Future<Output = ()> + Send + 'static {
        let span = Duration::from_millis(span.min(SLEEP_MAX).0);
        let mut timer = self.runtime.new_timer(self.runtime.now() + span);
        poll_fn(move |cx| timer.as_mut().poll(cx))
    }

    /// Runs a future for at most a span, then drops it.
    ///
    /// # Errors
    /// [`Elapsed`] if it has not ended by then.
    pub async fn timeout<F: Future>(&self, span: Millis, future: F) -> Result<F::Output, Elapsed> {
        let sleep = self.sleep(span);
        tokio::select! {
            biased;
            output = future => Ok(output),
            () = sleep => Err(Elapsed),
        }
    }

    /// Random bytes of a fixed number.
    #[must_use]
    pub fn random_bytes<const N: usize>(&self) -> [u8; N] {
        let mut bytes = [0; N];
        self.random.fill(&mut bytes);
        bytes
    }

    #[must_use]
    pub fn random_u64(&self) -> u64 {
        u64::from_be_bytes(self.random_bytes())
    }

    #[must_use]
    pub fn random_u128(&self) -> u128 {
        u128::from_be_bytes(self.random_bytes())
    }
}
