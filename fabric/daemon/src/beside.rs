//! Runs blocking disk IO outside the async runtime.

use std::io;
use std::thread;

use tokio::sync::oneshot;

/// Runs a closure on a dedicated thread.
///
/// # Errors
/// The thread cannot be spawned, or the closure did not complete.
pub async fn run<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let (sender, done) = oneshot::channel();
    let thread = thread::Builder::new().name(name.into());
    // The caller may have been cancelled.
    thread.spawn(move || drop(sender.send(work())))?;
    done.await.map_err(|_| io::Error::other("the operation was interrupted"))
}
