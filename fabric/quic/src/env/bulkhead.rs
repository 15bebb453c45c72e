//! Separate threads for incoming connections. Powering on a hall of nodes causes thousands of
//! handshakes, which would delay Raft heartbeats on the main runtime.
//!
//! ```text
//!   socket ─▶ endpoint ─▶ newcomers and agents        (the bulkhead's threads)
//!                    └──▶ controllers, users, the group's own work    (the process's threads)
//! ```
//!
//! A connection starts behind the bulkhead, and may leave it once the other end is authenticated.

#![expect(clippy::disallowed_methods, reason = "this is what the bans point to")]

use std::cell::RefCell;
use std::fs;
use std::future::Future;
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Instant;

use futures::task::AtomicWaker;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use rustix::process::{getpriority_process, setpriority_process};
use tokio::runtime::{Builder, Handle, Runtime as Threads, RuntimeFlavor};

use super::{BoxFuture, Env, Spawn};

/// With this much more niceness, a thread has a third of the weight.
const NICENESS_STEP: i32 = 5;

/// The threads behind the bulkhead. Dropping this cancels their tasks.
#[derive(Debug)]
pub struct Bulkhead(Option<Threads>);

impl Bulkhead {
    /// Adds threads to an environment. The runtime around the caller stays that of everything else.
    ///
    /// # Errors
    /// The system grants no threads.
    pub fn add(env: Env, threads: usize) -> io::Result<(Env, Self)> {
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(threads).thread_name("newcomers").on_thread_start(lower_priority);
        let built = builder.enable_all().build()?;
        let home = Handle::current();
        let spawn = Split { home: home.clone(), apart: built.handle().clone() };
        let runtime = Arc::new(SplitRuntime { home });
        Ok((Env { runtime, spawn: Arc::new(spawn), ..env }, Self(Some(built))))
    }
}

/// Lets the main runtime precede this thread when processors are scarce. The thread gives up only
/// priority that the process has gained, so other programs do not starve it.
fn lower_priority() {
    // Only on Linux does the niceness belong to a thread. A system call filter, such as that of a
    // systemd unit, may kill a process that changes it.
    let status = fs::read_to_string("/proc/thread-self/status").unwrap_or_default();
    if status.lines().any(|line| line == "Seccomp:\t0")
        && let Ok(niceness @ ..0) = getpriority_process(None)
    {
        let _ = setpriority_process(None, lowered_niceness(niceness));
    }
}

/// The niceness of the threads behind the bulkhead, in a process with this niceness.
#[must_use]
pub fn lowered_niceness(niceness: i32) -> i32 {
    (niceness + NICENESS_STEP).min(0).max(niceness)
}

impl Drop for Bulkhead {
    fn drop(&mut self) {
        if let Some(threads) = self.0.take() {
            // It may be dropped by a task, which must not wait for others.
            threads.shutdown_background();
        }
    }
}

#[derive(Debug)]
struct Split {
    home: Handle,
    apart: Handle,
}

impl Spawn for Split {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(task);
    }

    fn spawn_apart(&self, task: BoxFuture<'static, ()>) {
        self.apart.spawn(task);
    }

    fn spawn_home(&self, task: BoxFuture<'static, ()>) {
        self.home.spawn(task);
    }

    fn block_in_place(&self, work: &mut dyn FnMut()) {
        // Behind the bulkhead, each of thousands of tasks would take a thread.
        let is_home = Handle::try_current().is_ok_and(|current| current.id() == self.home.id());
        if is_home && self.home.runtime_flavor() == RuntimeFlavor::MultiThread {
            return tokio::task::block_in_place(work);
        }
        work();
    }
}

/// Controls on which runtime the task of a connection runs. quinn spawns that task during `accept`
/// and returns no handle.
#[derive(Debug, Clone, Default)]
pub(crate) struct Berth(Arc<BerthState>);

#[derive(Debug, Default)]
struct BerthState {
    has_left: AtomicBool,
    task: AtomicWaker,
}

thread_local! {
    /// For the task that quinn starts next on this thread.
    static NEXT: RefCell<Option<Berth>> = const { RefCell::new(None) };
}

impl Berth {
    /// Accepts a connection whose task stays on this thread's runtime until [`Berth::leave`].
    pub(crate) fn take<T>(&self, accept: impl FnOnce() -> T) -> T {
        NEXT.set(Some(self.clone()));
        let accepted = accept();
        // Without a bulkhead the value was not consumed.
        NEXT.take();
        accepted
    }

    /// Moves the task of the connection to the process's own threads.
    pub(crate) fn leave(&self) {
        self.0.has_left.store(true, Ordering::Release);
        self.0.task.wake();
    }
}

/// Runs quinn's tasks and timers on the main runtime, except for tasks that have a berth.
#[derive(Debug)]
struct SplitRuntime {
    home: Handle,
}

impl Runtime for SplitRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        // The bulkhead's threads may be too busy to drive timers.
        let _at_home = self.home.enter();
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        match NEXT.take() {
            None => drop(self.home.spawn(task)),
            Some(berth) => {
                let home = self.home.clone();
                tokio::spawn(Berthed { task: Some(task), berth, home });
            }
        }
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let _at_home = self.home.enter();
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// A task behind the bulkhead, until it leaves.
struct Berthed {
    task: Option<BoxFuture<'static, ()>>,
    berth: Berth,
    home: Handle,
}

impl Future for Berthed {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        // Register before the check, so that a concurrent `leave` wakes the task.
        self.berth.0.task.register(cx.waker());
        if self.berth.0.has_left.load(Ordering::Acquire) {
            if let Some(task) = self.task.take() {
                self.home.spawn(task);
            }
            return Poll::Ready(());
        }
        self.task.as_mut().map_or(Poll::Ready(()), |task| task.as_mut().poll(cx))
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use tokio::sync::oneshot;

    use super::*;

    fn thread() -> String {
        thread::current().name().unwrap_or_default().to_owned()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_task_stays_behind_the_bulkhead_until_it_leaves() {
        let (env, _bulkhead) = Bulkhead::add(Env::system(), 1).unwrap();
        let berth = Berth::default();
        let (seen, mut threads) = tokio::sync::mpsc::unbounded_channel();
        let (done, started) = oneshot::channel();
        let runtime = env.runtime.clone();
        let taken = berth.clone();
        env.spawn_apart(async move {
            let task = std::future::poll_fn(move |_| {
                seen.send(thread()).unwrap();
                Poll::Pending
            });
            taken.take(|| runtime.spawn(Box::pin(task)));
            done.send(()).unwrap();
        });
        started.await.unwrap();
        assert_eq!(threads.recv().await.unwrap(), "newcomers");
        berth.leave();
        assert_eq!(threads.recv().await.unwrap(), "tokio-rt-worker");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn task_without_a_berth_runs_on_the_main_runtime() {
        let (env, _bulkhead) = Bulkhead::add(Env::system(), 1).unwrap();
        let (done, ran) = oneshot::channel();
        let runtime = env.runtime.clone();
        env.spawn_apart(async move {
            let task = async move { done.send(thread()).unwrap() };
            runtime.spawn(Box::pin(task));
        });
        assert_eq!(ran.await.unwrap(), "tokio-rt-worker");
    }
}
