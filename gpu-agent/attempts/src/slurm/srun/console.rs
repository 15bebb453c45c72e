//! The messages and the threads of `srun`.

use std::io::{self, Write};
use std::thread::{self, JoinHandle};

use nix::sys::signal::SigSet;

/// A single write keeps the lines of parallel steps apart.
pub(super) fn report(message: &str) {
    // The exit code reports a failure, whether or not this can be written.
    let _ = io::stderr().write_all(format!("srun: {message}\n").as_bytes());
}

/// The thread blocks all signals, so that the main thread's mask decides their effect.
pub(super) fn spawn<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<JoinHandle<T>, String> {
    let spawned = thread::Builder::new().spawn(|| {
        // The call fails only for an invalid argument.
        let _ = SigSet::all().thread_block();
        work()
    });
    spawned.map_err(|error| format!("cannot start a thread: {error}"))
}
