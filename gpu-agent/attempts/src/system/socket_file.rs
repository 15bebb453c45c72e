//! Unix sockets in directories whose paths may be too long for a socket address.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;

/// The listener does not block. It remains reachable if its directory is renamed.
pub(crate) fn listen(directory: &Path, name: &str) -> io::Result<UnixListener> {
    let directory = File::open(directory)?;
    let listener = UnixListener::bind(short_path(&directory, name))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

pub(crate) fn connect(directory: &Path, name: &str) -> io::Result<UnixStream> {
    let directory = File::open(directory)?;
    UnixStream::connect(short_path(&directory, name))
}

/// Valid while the directory is open.
fn short_path(directory: &File, name: &str) -> String {
    format!("/proc/self/fd/{}/{name}", directory.as_raw_fd())
}

/// Fails instead of blocking if the listener's queue is full.
pub(crate) async fn connect_async(
    directory: &Path,
    name: &str,
) -> io::Result<tokio::net::UnixStream> {
    let directory = File::open(directory)?;
    tokio::net::UnixStream::connect(short_path(&directory, name)).await
}
