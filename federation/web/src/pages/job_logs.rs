//! The output of a job's tasks, for its page.

use axum::http::header;
use axum::response::IntoResponse;
use federation_client::jobs::logs::stored;
use federation_client::{Client, ClientResult};
use specs::id::{Epoch, JobId};
use specs::released::first_exit::first_in;
use specs::unit::Millis;
use specs::wire::agent::LogStream;
use specs::wire::client::{JobLogs, JobView};
use specs::wire::method::rpc;
use specs::wire::output::LogAnswer;

use super::request::{PageAnswer, PageRequest};
use crate::error::ApiResult;
use crate::widgets::text::plain_output;

const ERROR_LINES: u32 = 20;
/// How long a page waits for the end of stderr.
const ERROR_OUTPUT_SPAN: Millis = Millis(1_500);
/// The lines with which the view of an output begins.
const LOG_LINES: u32 = 1_000;
const LOG_CHUNK_BYTES: u32 = 128 << 10;
/// Ends the search for the end of an output, whatever a peer answers.
const SEARCH_STEP_MAX: u64 = 1 << 40;

/// The rank of the task that failed first, or else 0.
pub(super) fn failed_task(view: &JobView) -> u32 {
    view.attempts.last().and_then(|attempt| first_in(&attempt.outcome)).unwrap_or(0)
}

/// The last lines of that task's stderr; empty if they cannot be read.
pub(super) async fn error_output(request: &mut PageRequest, view: &JobView) -> String {
    let rank = failed_task(view);
    let tasks = view.spec.tasks_per_node.max(1);
    let query = JobLogs {
        node_rank: rank / tasks,
        task: rank % tasks,
        tail_lines: ERROR_LINES,
        ..log_query(view.id, LogStream::Stderr)
    };
    let mut client = request.client().clone().within(ERROR_OUTPUT_SPAN);
    let chunk = read(request, &mut client, query).await;
    chunk.map(|it| plain_output(&it.data.0)).unwrap_or_default()
}

fn log_query(job: JobId, stream: LogStream) -> JobLogs {
    JobLogs {
        job,
        epoch: Epoch(0),
        node_rank: 0,
        task: 0,
        stream,
        offset: 0,
        max_bytes: LOG_CHUNK_BYTES,
        wait: Millis::ZERO,
        tail_lines: 0,
        reads_stores: true,
    }
}

/// One chunk of a task's output from `offset`, or its last lines. A browser has few connections to
/// a server, so the page polls instead of holding a stream open.
pub(super) async fn chunk(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let parameters = &request.parameters;
    let offset = parameters.get("offset")?;
    let query = JobLogs {
        epoch: Epoch(parameters.required("epoch")?),
        node_rank: parameters.required("node_rank")?,
        task: parameters.required("task")?,
        offset: offset.unwrap_or(0),
        tail_lines: if offset.is_some() { 0 } else { LOG_LINES },
        ..log_query(parameters.required("job")?, parameters.required("stream")?)
    };
    let mut client = request.client().clone();
    let chunk = read(request, &mut client, query).await?;
    let position = [("spillway-offset", chunk.offset), ("spillway-end", u64::from(chunk.end))];
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream"),
        (header::CONTENT_DISPOSITION, "attachment"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    Ok(PageAnswer::Data((headers, position, chunk.data.0).into_response()))
}

/// Reads a chunk. Last lines that do not fit into one are cut at their beginning: a progress bar can
/// write megabytes on one line.
async fn read(
    request: &mut PageRequest,
    client: &mut Client,
    query: JobLogs,
) -> ApiResult<LogAnswer> {
    let first = fetch(request, client, &query).await?;
    let chunk_bytes = u64::from(LOG_CHUNK_BYTES);
    if query.tail_lines == 0 || first.end || (first.data.0.len() as u64) < chunk_bytes {
        return Ok(first);
    }
    // The site does not tell the output's size. Invariant: a byte exists at `known`.
    let query = JobLogs { tail_lines: 0, ..query };
    let mut known = first.offset;
    let mut step = chunk_bytes;
    while step <= SEARCH_STEP_MAX && has_byte_at(client, &query, known + step).await? {
        known += step;
        step *= 2;
    }
    while step > chunk_bytes / 4 {
        step /= 2;
        if has_byte_at(client, &query, known + step).await? {
            known += step;
        }
    }
    let offset = (known + step).saturating_sub(chunk_bytes).max(first.offset);
    fetch(request, client, &JobLogs { offset, ..query }).await
}

async fn fetch(
    request: &mut PageRequest,
    client: &mut Client,
    query: &JobLogs,
) -> ApiResult<LogAnswer> {
    let answer = client.call(rpc::JobLogs, query).await?;
    if answer.stored.is_none() {
        return Ok(answer);
    }
    let mut client = request.server.access.client_for_files(&request.session).await?;
    Ok(stored::resolve(&mut client, query, answer).await?)
}

async fn has_byte_at(client: &mut Client, query: &JobLogs, offset: u64) -> ClientResult<bool> {
    let chunk =
        client.call(rpc::JobLogs, &JobLogs { offset, max_bytes: 1, ..query.clone() }).await?;
    Ok(chunk.offset >= offset && (chunk.stored.is_some() || !chunk.data.0.is_empty()))
}
