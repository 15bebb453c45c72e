//! Sends the last that tasks wrote to the job's home, so that it outlives this node.
//!
//! Each attempt that has ended is tried until a controller has kept its output, also by the agent's next process, and for a day
//! at most. That does not hold up the report of the end, and an agent that leaves waits for it for a moment.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::sync::Arc;

use bytes::Bytes;
use fabric_daemon::beside;
use fabric_quic::backoff::Backoff;
use fabric_quic::connection::CallError;
use fabric_quic::env::Env;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::{LeaseId, NodeId};
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::LogStream;
use specs::wire::method::Method;
use specs::wire::output::{
    JOB_BYTES_MAX, MESSAGE_BYTES_MAX, NodeOutput, OutputPiece, OutputTail, PIECE_BYTES_MAX,
};
use tokio::sync::{mpsc, watch};

use crate::attempt::files::{AttemptRecord, Attempts, SEND_SPAN};
use crate::link::Link;
use crate::output::disk_cleanup::next_data;

const RETRY: Backoff = Backoff { base: Millis(500), cap: Millis(600_000) };
const CALL_SPAN: Millis = Millis(10_000);

/// Where ended attempts are handed in.
#[derive(Debug)]
pub(crate) struct OutputSender {
    ended: mpsc::UnboundedSender<LeaseId>,
    /// How many of them are home.
    home: watch::Receiver<usize>,
    handed_in: usize,
}

impl OutputSender {
    /// Starts with what earlier processes did not send.
    pub(crate) fn start(env: &Env, attempts: &Attempts, node: &NodeId, link: &Link) -> Self {
        let (ended, receiver) = mpsc::unbounded_channel();
        let (done, home) = watch::channel(0);
        let attempts = Arc::new(attempts.clone());
        let node = node.clone();
        let link = link.clone();
        let upload = Upload { env: env.clone(), attempts, node, link };
        env.spawn(upload.run(receiver, done));
        Self { ended, home, handed_in: 0 }
    }

    /// An attempt has ended.
    pub(crate) fn send(&mut self, lease: LeaseId) {
        self.handed_in += 1;
        // Nobody listens once the agent has ended.
        let _ = self.ended.send(lease);
    }

    /// Waits until all that was handed in is home.
    pub(crate) async fn flush(&mut self) {
        let handed_in = self.handed_in;
        let _ = self.home.wait_for(|home| *home >= handed_in).await;
    }
}

struct Upload {
    env: Env,
    attempts: Arc<Attempts>,
    node: NodeId,
    link: Link,
}

/// An attempt whose output is on its way.
struct Pending {
    due_at: Instant,
    tries: u32,
    is_handed_in: bool,
}

impl Upload {
    async fn run(self, mut ended: mpsc::UnboundedReceiver<LeaseId>, done: watch::Sender<usize>) {
        let attempts = self.attempts.clone();
        let now = self.env.clock.wall();
        let unsent = beside::run("outputs", move || unsent(&attempts, now)).await;
        let due_at = self.env.clock.now();
        let pending = |is_handed_in| Pending { due_at, tries: 0, is_handed_in };
        let mut all: BTreeMap<LeaseId, Pending> =
            unsent.unwrap_or_default().into_iter().map(|it| (it, pending(false))).collect();
        loop {
            let next = all.iter().min_by_key(|(_, it)| it.due_at).map(|(it, of)| (*it, of.due_at));
            let span = next.map_or(SEND_SPAN, |(_, at)| at.since(self.env.clock.now()));
            tokio::select! {
                biased;
                lease = ended.recv() => {
                    let Some(lease) = lease else { return };
                    all.insert(lease, pending(true));
                    continue;
                }
                () = self.env.sleep(span) => {}
            }
            let Some((lease, _)) = next else { continue };
            let Some(mut it) = all.remove(&lease) else { continue };
            match self.send(lease, it.tries).await {
                Ok(()) => done.send_modify(|count| *count += usize::from(it.is_handed_in)),
                Err(fault) => {
                    tracing::debug!(%lease, %fault, "its output is not home yet");
                    let delay = RETRY.delay(it.tries, self.env.random_u64());
                    it.due_at = self.env.clock.now().after(delay);
                    it.tries += 1;
                    all.insert(lease, it);
                }
            }
        }
    }

    /// Sends the output of one attempt, and notes that it is home.
    ///
    /// # Errors
    /// Another try may help.
    async fn send(&self, lease: LeaseId, tries: u32) -> Result<(), Fault> {
        let attempts = self.attempts.clone();
        let now = self.env.clock.wall();
        let read = beside::run("outputs", move || read(&attempts, lease, now)).await;
        let Ok(Some((record, pieces))) = read else { return Ok(()) };
        if pieces.is_empty() {
            return Ok(());
        }
        for pieces in in_messages(pieces) {
            let AttemptRecord { job, epoch, ref home, .. } = record;
            let tail = OutputTail { job, epoch, node: self.node.clone(), pieces };
            let body = NodeOutput { home: home.clone(), tail }.encode();
            let none = || Fault::new(FaultCode::Unreachable, "no controller is connected");
            let connection = self.link.nth(tries).ok_or_else(none)?;
            let method = Method::NodeOutput;
            let body = Bytes::from(body);
            let sent = connection.call(method, body, Some(CALL_SPAN)).await;
            match sent.map_err(CallError::into_fault) {
                Ok(_) => {}
                // An earlier release keeps no output.
                Err(fault) if fault.code == FaultCode::Unimplemented => return Ok(()),
                Err(fault) => return Err(fault),
            }
        }
        if let Err(error) = self.attempts.mark_sent(lease) {
            tracing::debug!(%lease, %error, "its output is sent once more by the next process");
        }
        Ok(())
    }
}

/// Ended attempts of which nothing was sent.
fn unsent(attempts: &Attempts, now: Timestamp) -> Vec<LeaseId> {
    let records = attempts.records().unwrap_or_default().into_iter().map(|it| it.lease);
    records.filter(|lease| attempts.is_to_send(*lease, now)).collect()
}

/// The ends of all streams, unless all are empty; none if there is nothing to send any more.
fn read(
    attempts: &Attempts,
    lease: LeaseId,
    now: Timestamp,
) -> Option<(AttemptRecord, Vec<OutputPiece>)> {
    let record = attempts.record(lease).filter(|_| attempts.is_to_send(lease, now))?;
    let streams = usize::try_from(record.tasks.saturating_mul(record.nodes.max(1))).ok()? * 2;
    let share = (JOB_BYTES_MAX / streams.max(1)).min(PIECE_BYTES_MAX);
    let mut pieces = Vec::new();
    for task in 0..record.tasks {
        for stream in [LogStream::Stdout, LogStream::Stderr] {
            // A disk that cannot be read now may be read later, but not for long.
            if let Ok((offset, data)) = end_of(&attempts.output(lease, task, stream), share) {
                pieces.push(OutputPiece { task, stream, offset, data: Blob(data) });
            }
        }
    }
    if pieces.iter().all(|it| it.data.0.is_empty()) {
        pieces.clear();
    } else {
        // Without its record the output would be lost, too. An error is that of a disk that loses more than this.
        let _ = attempts.sync(lease);
    }
    Some((record, pieces))
}

fn end_of(path: &std::path::Path, len_max: usize) -> io::Result<(u64, Vec<u8>)> {
    let mut file = File::open(path)?;
    let len = file.metadata()?.len();
    if len == 0 {
        return Ok((0, Vec::new()));
    }
    // What is told to be there must be there after a loss of power, too.
    file.sync_data()?;
    let len_max = u64::try_from(len_max).unwrap_or(u64::MAX);
    // The beginning of a long output may be gone.
    let offset = next_data(&file, len.saturating_sub(len_max), len);
    file.seek(SeekFrom::Start(offset))?;
    let mut data = Vec::new();
    file.take(len_max).read_to_end(&mut data)?;
    Ok((offset, data))
}

/// As many pieces in each message as it may have.
fn in_messages(pieces: Vec<OutputPiece>) -> Vec<Vec<OutputPiece>> {
    let mut messages: Vec<(usize, Vec<OutputPiece>)> = Vec::new();
    for piece in pieces {
        let len = piece.data.0.len();
        match messages.last_mut().filter(|(used, _)| used + len <= MESSAGE_BYTES_MAX) {
            Some((used, message)) => {
                *used += len;
                message.push(piece);
            }
            None => messages.push((len, vec![piece])),
        }
    }
    messages.into_iter().map(|(_, message)| message).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_long_output_is_sent_with_its_place() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert_eq!(end_of(file.path(), 4).unwrap(), (0, vec![]));
        std::fs::write(file.path(), b"abcdefg").unwrap();
        assert_eq!(end_of(file.path(), 4).unwrap(), (3, b"defg".to_vec()));
        assert_eq!(end_of(file.path(), 40).unwrap(), (0, b"abcdefg".to_vec()));
    }

    #[test]
    fn no_message_has_more_than_it_may() {
        let piece = |task| OutputPiece {
            task,
            stream: LogStream::Stdout,
            offset: 0,
            data: Blob(vec![0; PIECE_BYTES_MAX]),
        };
        let messages = in_messages((0..5).map(piece).collect());
        assert_eq!(messages.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 1]);
    }
}
