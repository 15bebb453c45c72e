//! Connects the standard streams of this process to a command in a job.

use std::convert::Infallible;
use std::env;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;

use crossterm::terminal::{disable_raw_mode, enable_raw_mode};
use fabric_files::directory::run_pooled;
use fabric_quic::lane::session_stream::{CHUNK_BYTES, SessionStream, StreamReceiver, StreamSender};
use federation_terminal::error::{Failure, Outcome};
use rustix::buffer::spare_capacity;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use specs::codec::Blob;
use specs::wire::client::Empty;
use specs::wire::session::{StreamFrame, TerminalRequest, TerminalSize};
use tokio::signal::unix::{SignalKind, signal};

/// The exit code of a process whose reader has gone, as a shell reports it.
pub(super) const EXIT_BROKEN_PIPE: u8 = 141;
const SIZE_DEFAULT: TerminalSize = TerminalSize { columns: 80, rows: 24 };

/// Passes every key to the job, until it is dropped.
struct RawMode;

impl RawMode {
    fn enable() -> Outcome<Self> {
        let enabled = enable_raw_mode().map(|()| Self);
        enabled.map_err(|error| Failure::internal(format!("cannot set up the terminal: {error}")))
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // The terminal may have closed.
        let _ = disable_raw_mode();
    }
}

/// False if input or output is redirected: a terminal would change the bytes.
pub(super) fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

pub(super) fn terminal_request() -> TerminalRequest {
    TerminalRequest { name: env::var("TERM").unwrap_or_else(|_| "xterm".into()), size: size() }
}

/// Returns the command's exit code once all its output is written.
pub(super) async fn attach(stream: SessionStream, uses_terminal: bool) -> Outcome<i32> {
    let SessionStream { sender, mut receiver } = stream;
    let _mode = (uses_terminal && io::stdin().is_terminal()).then(RawMode::enable).transpose()?;
    tokio::select! {
        code = write_output(&mut receiver) => code,
        Err(failure) = send_input(&sender) => Err(failure),
        Err(failure) = send_sizes(&sender), if uses_terminal => Err(failure),
    }
}

async fn write_output(receiver: &mut StreamReceiver) -> Outcome<i32> {
    loop {
        let written = match receiver.recv().await? {
            StreamFrame::Data(chunk) => {
                run_pooled(move || Ok(write_all(io::stdout(), &chunk.0))).await?
            }
            StreamFrame::Stderr(chunk) => {
                run_pooled(move || Ok(write_all(io::stderr(), &chunk.0))).await?
            }
            StreamFrame::Exit(code) => return Ok(code),
            StreamFrame::Opened(_)
            | StreamFrame::Eof(_)
            | StreamFrame::Resize(_)
            | StreamFrame::Credit(_)
            | StreamFrame::Listener(_)
            | StreamFrame::Replica(_)
            | StreamFrame::Failed(_) => Ok(()),
        };
        match written {
            Ok(()) => {}
            Err(Errno::PIPE) => return Err(Failure::Exit(EXIT_BROKEN_PIPE)),
            Err(error) => {
                return Err(Failure::internal(format!("cannot write the output: {error}")));
            }
        }
    }
}

async fn send_input(sender: &StreamSender) -> Outcome<()> {
    loop {
        let chunk = run_pooled(|| Ok(read_input())).await?;
        let chunk =
            chunk.map_err(|it| Failure::internal(format!("cannot read the input: {it}")))?;
        if chunk.is_empty() {
            sender.send(&StreamFrame::Eof(Empty {})).await;
            return Ok(());
        }
        sender.send(&StreamFrame::Data(Blob(chunk))).await;
    }
}

async fn send_sizes(sender: &StreamSender) -> Outcome<Infallible> {
    let mut changes = signal(SignalKind::window_change()).map_err(Failure::signal)?;
    loop {
        sender.send(&StreamFrame::Resize(size())).await;
        changes.recv().await;
    }
}

fn size() -> TerminalSize {
    let size = rustix::termios::tcgetwinsize(io::stdin()).ok().filter(|size| size.ws_col > 0);
    size.map_or(SIZE_DEFAULT, |size| TerminalSize { columns: size.ws_col, rows: size.ws_row })
}

fn read_input() -> Result<Vec<u8>, Errno> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    let stdin = io::stdin();
    match when_ready(&stdin, PollFlags::IN, || rustix::io::read(&stdin, spare_capacity(&mut chunk)))
    {
        // `nohup` opens the input for writing only.
        Ok(_) | Err(Errno::BADF) => Ok(chunk),
        Err(error) => Err(error),
    }
}

fn write_all(output: impl AsFd, mut bytes: &[u8]) -> Result<(), Errno> {
    while !bytes.is_empty() {
        bytes =
            &bytes[when_ready(&output, PollFlags::OUT, || rustix::io::write(&output, bytes))?..];
    }
    Ok(())
}

/// Blocks, also on the non-blocking streams that callers such as `rsync` pass.
fn when_ready(
    stream: &impl AsFd,
    event: PollFlags,
    mut transfer: impl FnMut() -> Result<usize, Errno>,
) -> Result<usize, Errno> {
    loop {
        match transfer() {
            Err(Errno::AGAIN | Errno::INTR) => drop(poll(&mut [PollFd::new(stream, event)], None)),
            done => return done,
        }
    }
}
