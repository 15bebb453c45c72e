//! Reads output from the store to which a controller has referred.

use std::sync::Arc;

use fabric_files::fetch::Stores;
use fabric_files::pack::segment::read_range;
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::unit::Millis;
use specs::wire::client::JobLogs;
use specs::wire::output::{LogAnswer, StoredOutput};
use tokio::sync::watch;

use super::reader::last_lines;
use super::request_chunk;
use crate::{Client, ClientError, ClientResult};

/// Most bytes of one read from a store.
pub(super) const READ_BYTES_MAX: u32 = 4 << 20;
const STORE_PATIENCE: Millis = Millis(2_000);
/// The search for the last lines ends after this many bytes, however fast a task writes.
const SEARCH_BYTES_MAX: usize = 80 << 20;

/// Replaces a referral in the answer to `request` with the output.
pub async fn resolve(
    client: &mut Client,
    request: &JobLogs,
    answer: LogAnswer,
) -> ClientResult<LogAnswer> {
    StoreReader::default().resolve(client, request, answer).await
}

#[derive(Default)]
pub(super) struct StoreReader {
    /// The last read from a store has failed, and the node had the output.
    pub(super) prefers_node: bool,
}

impl StoreReader {
    pub(super) async fn resolve(
        &mut self,
        client: &mut Client,
        request: &JobLogs,
        answer: LogAnswer,
    ) -> ClientResult<LogAnswer> {
        if answer.stored.is_none() {
            return Ok(answer);
        }
        let plain = JobLogs { tail_lines: 0, wait: Millis::ZERO, ..request.clone() };
        if request.tail_lines == 0 {
            return Box::pin(self.fetch(client, &plain, answer)).await;
        }
        let search = self.find_last_lines(client, &plain, request.tail_lines, answer);
        Box::pin(search).await
    }

    /// Reads from the referral to the end of the output.
    async fn find_last_lines(
        &mut self,
        client: &mut Client,
        request: &JobLogs,
        lines: u32,
        mut answer: LogAnswer,
    ) -> ClientResult<LogAnswer> {
        let mut next = JobLogs { max_bytes: READ_BYTES_MAX, ..request.clone() };
        let mut text = Vec::new();
        let mut searched = 0;
        loop {
            let chunk = self.fetch(client, &next, answer).await?;
            if chunk.data.0.is_empty() {
                break;
            }
            if chunk.offset != next.offset {
                text.clear();
            }
            text.extend_from_slice(&chunk.data.0);
            text.drain(..text.len() - last_lines(&text, lines).len());
            next.offset = chunk.offset.saturating_add(chunk.data.0.len() as u64);
            searched += chunk.data.0.len();
            if chunk.end || searched >= SEARCH_BYTES_MAX {
                break;
            }
            answer = request_chunk(client, &next).await?;
        }
        let offset = next.offset.saturating_sub(text.len() as u64);
        text.truncate(request.max_bytes as usize);
        Ok(LogAnswer { offset, data: Blob(text), end: false, stored: None, note: String::new() })
    }

    /// Asks the node if no store can be reached.
    async fn fetch(
        &mut self,
        client: &mut Client,
        request: &JobLogs,
        mut answer: LogAnswer,
    ) -> ClientResult<LogAnswer> {
        let Some(stored) = answer.stored.take() else { return Ok(answer) };
        let fault = match read(client, stored, request.max_bytes).await {
            Ok(data) => return Ok(LogAnswer { data: Blob(data), ..answer }),
            Err(fault) => fault,
        };
        let direct = JobLogs { offset: answer.offset, reads_stores: false, ..request.clone() };
        if let Ok(chunk) = request_chunk(client, &direct).await
            && chunk.offset == answer.offset
            && !chunk.data.0.is_empty()
        {
            self.prefers_node = true;
            return Ok(chunk);
        }
        let message = format!("cannot read the output from a store: {}", fault.message);
        Err(ClientError::new(FaultCode::Unreachable, message)
            .with_hint("see `federation store ls`; `--tail` usually needs no store"))
    }
}

async fn read(client: &Client, stored: StoredOutput, max_bytes: u32) -> Result<Vec<u8>, Fault> {
    let stores = Stores {
        pool: client.log_pool.get_or_init(|| client.pool()).clone(),
        site: client.site().clone(),
        addresses: watch::channel(stored.stores).1,
        patience: STORE_PATIENCE,
        reads_in_place: false,
        read_order: Arc::default(),
        activity: Arc::default(),
    };
    let folder = stores.open(&stored.folder).await?;
    let end = stored.start.saturating_add(stored.bytes.min(max_bytes.into()));
    read_range(&folder, stored.start..end).await
}
