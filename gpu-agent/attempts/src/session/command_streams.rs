//! Copies between a session's stream and the terminal or the pipes of its command.

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::pin::pin;

use fabric_quic::env::Env;
use fabric_quic::lane::session_stream::{CHUNK_BYTES, StreamReceiver, StreamSender};
use futures::future::join;
use rustix::termios::{Winsize, tcsetwinsize};
use specs::codec::Blob;
use specs::fault::Fault;
use specs::unit::Millis;
use specs::wire::session::{StreamFrame, TerminalSize};
use tokio::io::unix::AsyncFd;
use tokio::sync::SetOnce;

use super::supervisor_call::SupervisorCall;

/// After a command's exit, its background processes may keep its output open. The agent waits this
/// long for them in total. Time in which output is available does not count.
const OUTPUT_WAIT: Millis = Millis(2_000);
/// It reads this much of an output after the exit. A pipe holds at most 1 MiB.
const LATE_BYTES_MAX: usize = 16 << 20;

pub(super) struct CommandStreams {
    stdin: AsyncFd<OwnedFd>,
    stdout: AsyncFd<OwnedFd>,
    /// None for a terminal.
    stderr: Option<AsyncFd<OwnedFd>>,
}

/// What the copies of both outputs share.
struct OutputSender<'a> {
    env: &'a Env,
    sender: &'a StreamSender,
    has_exited: SetOnce<()>,
}

impl CommandStreams {
    /// The descriptors are in the order of the standard streams.
    pub(super) fn new(descriptors: Vec<OwnedFd>) -> io::Result<Self> {
        let mut streams = descriptors.into_iter().map(|descriptor| {
            rustix::io::ioctl_fionbio(&descriptor, true)?;
            #[expect(
                deprecated,
                reason = "it is sound for an owned descriptor; its successor is unsafe"
            )]
            AsyncFd::new(descriptor)
        });
        Ok(Self {
            stdin: streams.next().ok_or(io::ErrorKind::NotFound)??,
            stdout: streams.next().ok_or(io::ErrorKind::NotFound)??,
            stderr: streams.next().transpose()?,
        })
    }

    /// Returns the command's exit code once all its output is sent.
    pub(super) async fn copy(
        self,
        env: &Env,
        call: &mut SupervisorCall,
        sender: &StreamSender,
        receiver: &mut StreamReceiver,
    ) -> Result<i32, Fault> {
        let Self { stdin, stdout, stderr } = self;
        let output = OutputSender { env, sender, has_exited: SetOnce::new() };
        let outputs = join(
            output.send(Some(&stdout), StreamFrame::Data),
            output.send(stderr.as_ref(), StreamFrame::Stderr),
        );
        let exit = async {
            let code = call.exit_code().await;
            let _ = output.has_exited.set(());
            code
        };
        tokio::select! {
            ended = async { tokio::try_join!(exit, async { Ok(outputs.await) }) } => Ok(ended?.0),
            Err(fault) = receive_input(receiver, stdin, &stdout) => Err(fault),
        }
    }
}

impl OutputSender<'_> {
    async fn send(&self, source: Option<&AsyncFd<OwnedFd>>, frame: fn(Blob) -> StreamFrame) {
        let Some(source) = source else { return };
        let mut wait_left = OUTPUT_WAIT;
        let mut late_bytes = 0;
        while late_bytes < LATE_BYTES_MAX {
            let mut reading = pin!(read_when_ready(source));
            let chunk = tokio::select! {
                chunk = &mut reading => chunk,
                _ = self.has_exited.wait() => {
                    let begun = self.env.clock.now();
                    let waited = self.env.timeout(wait_left, reading).await;
                    wait_left = wait_left.minus(self.env.clock.now().since(begun));
                    waited.unwrap_or_else(|_| read(source.get_ref()))
                }
            };
            // A terminal ends with an error.
            let Some(chunk) = chunk.ok().filter(|chunk| !chunk.is_empty()) else { return };
            if self.has_exited.initialized() {
                late_bytes += chunk.len();
            }
            self.sender.send(&frame(Blob(chunk))).await;
            // The source may always be ready, and the agent has to renew leases.
            tokio::task::yield_now().await;
        }
    }
}

async fn read_when_ready(source: &AsyncFd<OwnedFd>) -> io::Result<Vec<u8>> {
    loop {
        let mut ready = source.readable().await?;
        // It stays ready for ever, also if a process opens it again.
        if ready.ready().is_read_closed() {
            return read(source.get_ref());
        }
        if let Ok(chunk) = ready.try_io(|source| read(source.get_ref())) {
            return chunk;
        }
    }
}

fn read(source: &OwnedFd) -> io::Result<Vec<u8>> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    rustix::io::read(source, rustix::buffer::spare_capacity(&mut chunk))?;
    Ok(chunk)
}

/// Input that the command no longer reads is discarded.
async fn receive_input(
    receiver: &mut StreamReceiver,
    stdin: AsyncFd<OwnedFd>,
    terminal: &AsyncFd<OwnedFd>,
) -> Result<Infallible, Fault> {
    let mut stdin = Some(stdin);
    loop {
        let frame = receiver.recv().await?;
        if let StreamFrame::Resize(TerminalSize { columns, rows }) = frame {
            let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
            // A pipe has no size.
            let _ = tcsetwinsize(terminal, size);
            continue;
        }
        let is_open = match (&stdin, frame) {
            (Some(stdin), StreamFrame::Data(chunk)) => write_all(stdin, &chunk.0).await.is_ok(),
            _ => false,
        };
        stdin.take_if(|_| !is_open);
    }
}

async fn write_all(sink: &AsyncFd<OwnedFd>, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        let mut ready = sink.writable().await?;
        // A full terminal without a reader stays ready for ever.
        if ready.ready().is_write_closed() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        if let Ok(written) = ready.try_io(|sink| Ok(rustix::io::write(sink, bytes)?)) {
            bytes = &bytes[written?..];
        }
    }
    Ok(())
}
