//! Follows the output on a temporary node, which its cluster can kill together with its disk. New
//! output is uploaded at once, and a pod also copies it to its container's log.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use fabric_quic::env::Env;
use gpu_agent_attempts::files::Attempts;
use gpu_agent_attempts::protocol::Assignment;
use specs::unit::{Instant, Millis};
use specs::wire::agent::LogStream;
use tokio::sync::{Notify, oneshot};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The mean time between two early uploads of an attempt, over all its nodes.
const UPLOAD_INTERVAL: Millis = Millis(500);
/// This many uploads need no pause after a quiet time.
const UPLOAD_BURST: u64 = 10;
/// Most bytes of one stream that are copied before the other streams have their turn.
const TURN_BYTES: u64 = 1 << 20;
/// How long the copy may continue after the upload.
const FINISH_SPAN: Millis = Millis(5_000);

/// Its thread ends when it is dropped.
pub(super) struct Follower {
    stop: mpsc::Sender<()>,
    stopped: oneshot::Receiver<()>,
}

struct FollowedStream {
    path: PathBuf,
    /// The stream of this process that gets a copy.
    copy_to: Option<LogStream>,
    file: Option<File>,
    len: u64,
}

impl Follower {
    /// Notifies `has_output` when an upload is due. None on a permanent node.
    pub(super) fn start(
        env: &Env,
        attempts: &Attempts,
        assignment: &Assignment,
        has_output: Arc<Notify>,
    ) -> Option<Self> {
        let is_pod = assignment.allocation?.is_pod;
        let spec = &assignment.launch.spec;
        let streams = (0..spec.tasks_per_node).flat_map(|task| {
            [LogStream::Stdout, LogStream::Stderr].map(|stream| FollowedStream {
                path: attempts.output(assignment.lease, task, stream),
                copy_to: is_pod.then_some(stream),
                file: None,
                len: 0,
            })
        });
        let mut streams: Vec<FollowedStream> = streams.collect();
        let interval = UPLOAD_INTERVAL.times(spec.nodes.into());
        let (stop, stopping) = mpsc::channel();
        let (done, stopped) = oneshot::channel::<()>();
        let env = env.clone();
        let spawned = std::thread::Builder::new().name("output-follower".into()).spawn(move || {
            follow(&env, &mut streams, interval, &has_output, &stopping);
            drop(done);
        });
        // The periodic upload does not need the thread.
        spawned.ok().map(|_| Self { stop, stopped })
    }

    /// Copies the rest of the output.
    pub(super) async fn finish(self, env: &Env) {
        drop(self.stop);
        let _ = env.timeout(FINISH_SPAN, self.stopped).await;
    }
}

fn follow(
    env: &Env,
    streams: &mut [FollowedStream],
    interval: Millis,
    has_output: &Notify,
    stopping: &mpsc::Receiver<()>,
) {
    let mut is_pending = false;
    // The uploads so far would have taken until then at the mean rate.
    let mut busy_until = Instant(0);
    loop {
        let is_last = stopping.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout);
        let added: u64 = streams.iter_mut().map(|stream| stream.advance().unwrap_or(0)).sum();
        if is_last && added == 0 {
            return;
        }
        is_pending |= added > 0;
        let now = env.clock.now();
        if is_pending && busy_until.since(now) < interval.times(UPLOAD_BURST) {
            is_pending = false;
            busy_until = busy_until.max(now).after(interval);
            has_output.notify_one();
        }
    }
}

impl FollowedStream {
    /// Returns the number of new bytes.
    fn advance(&mut self) -> io::Result<u64> {
        let file = self.file.take().map_or_else(|| File::open(&self.path), Ok)?;
        let file = self.file.insert(file);
        let added = file.metadata()?.len().saturating_sub(self.len).min(TURN_BYTES);
        self.len += added;
        let Some(stream) = self.copy_to.filter(|_| added > 0) else { return Ok(added) };
        let mut data = Vec::new();
        file.take(added).read_to_end(&mut data)?;
        // A container's log that fails must not delay the upload.
        let _ = match stream {
            LogStream::Stdout => io::stdout().write_all(&data).and_then(|()| io::stdout().flush()),
            LogStream::Stderr => io::stderr().write_all(&data),
        };
        Ok(added)
    }
}
