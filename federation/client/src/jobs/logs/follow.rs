//! Follows a job's output through all of its attempts, until it ends.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use specs::fault::FaultCode;
use specs::id::{Epoch, JobId};
use specs::released::first_exit::first_in;
use specs::unit::{Instant, Millis, Timestamp};
use specs::wire::agent::LogChunk;
use specs::wire::client::{JobState, JobView};

use super::reader::{LogReader, ReadStatus};
use super::{LogWriter, Selection, Tasks, write_last_errors};
use crate::documents::job;
use crate::documents::job::outcome_text;
use crate::jobs::files::notices::FileNotices;
use crate::jobs::files::results;
use crate::jobs::wait::{CompletedJobs, WAIT_SPAN, changed, current};
use crate::{Client, ClientError, ClientResult, Observer};

/// How long a node may hold a long poll while there is no new output.
const FOLLOW_SPAN: Millis = Millis(5_000);
/// How long one request may fail before the job's state is checked.
const TRY_SPAN: Millis = Millis(3_000);
/// Maximum number of streams that are read concurrently. With more streams, none is long-polled.
const IN_FLIGHT_MAX: usize = 16;
/// The poll interval of streams that are not long-polled.
const POLL_INTERVAL: Millis = Millis(500);
/// The retry interval while a stream is unavailable.
const RETRY_SPAN: Millis = Millis(500);
/// How long a stream may be unavailable before that is reported.
const PATIENCE_SPAN: Millis = Millis(3_000);
/// How long the rest of a stream is retried after its job has ended. Agents need time to reconnect
/// to a restarted controller.
const REST_SPAN: Millis = Millis(60_000);
/// The same for a job that ended long ago: its agents have had time to reconnect.
const REST_SPAN_OLD: Millis = Millis(15_000);
/// The same while the job continues in another attempt.
const REST_SPAN_SHORT: Millis = Millis(5_000);
/// A site that took this long to respond was unavailable.
const SILENCE_SPAN: Millis = Millis(1_000);
/// How many lines of stderr are printed for the task that ended a gang.
const ERROR_LINES: u32 = 20;

pub struct Follower {
    pub job: JobId,
    pub selection: Selection,
    /// Follow only this attempt.
    pub only: Option<Epoch>,
}

impl Follower {
    /// Follows until the job ends and its results are at home. Returns `None` if the chosen attempt
    /// has ended and the job continues in another.
    pub async fn to_end<W: LogWriter>(
        &self,
        client: &mut Client,
        writer: &mut W,
    ) -> Result<Option<CompletedJobs>, W::Error> {
        let mut notices = FileNotices::new(client);
        let view = current(client, self.job).await?;
        let end = notices.during(client.clone(), &view, self.follow(client, writer, view.clone()));
        let end = Box::pin(end).await?;
        self.show_first_failure(client, writer, &end).await;
        if self.only.is_some_and(|only| only < end.epoch) {
            return Ok(None);
        }
        let mut jobs = vec![end];
        let result_problems = Box::pin(results::wait_for(client, &mut jobs, &mut notices)).await?;
        Ok(Some(CompletedJobs { jobs, result_problems }))
    }

    /// Writes the output until the job or the chosen attempt has ended, and returns the job.
    pub async fn follow<W: LogWriter>(
        &self,
        client: &mut Client,
        writer: &mut W,
        mut view: JobView,
    ) -> Result<JobView, W::Error> {
        let mut seen = Epoch(0);
        let name = job::name(&view);
        if view.epoch == Epoch(0) && !view.state.is_terminal() {
            client.note(&format!("{name} is {}; its output follows once it starts", view.state));
        }
        loop {
            let epoch = self.only.unwrap_or(view.epoch);
            if epoch > seen && epoch <= view.epoch {
                let host = view.host.as_ref().map(|host| format!(" at {host}")).unwrap_or_default();
                if let Some(last) = view.attempts.iter().find(|it| it.epoch == seen) {
                    let outcome = outcome_text(last);
                    client.note(&format!("attempt {seen} of {name} has ended: {outcome}"));
                    client.note(&format!("attempt {epoch} of {name} begins{host}"));
                }
                if view.pull.is_some() {
                    client.note(&format!(
                        "{name} is pulling its image; its output follows once it starts"
                    ));
                }
                let offset = if seen == Epoch(0) { self.selection.offset } else { 0 };
                let follower = Self { selection: Selection { offset, ..self.selection }, ..*self };
                seen = epoch;
                view = follower.attempt(client, writer, &view, epoch).await?;
            } else if view.state.is_terminal() || self.only.is_some_and(|only| only < view.epoch) {
                return Ok(view);
            } else {
                view = changed(client, &view, WAIT_SPAN).await?;
            }
        }
    }

    /// Prints one attempt's output to its end, or until the rest is unavailable.
    async fn attempt<W: LogWriter>(
        &self,
        client: &mut Client,
        writer: &mut W,
        view: &JobView,
        epoch: Epoch,
    ) -> Result<JobView, W::Error> {
        let mut idle = VecDeque::from(self.readers(client, view, epoch)?);
        let wait = if idle.len() <= IN_FLIGHT_MAX { FOLLOW_SPAN } else { Millis::ZERO };
        let mut clients = vec![client.clone().within(TRY_SPAN); idle.len().min(IN_FLIGHT_MAX)];
        let mut in_flight = FuturesUnordered::new();
        let ended = client.env().clock.wall().0.saturating_sub(view.finished_at.0);
        let is_old = view.state.is_terminal() && ended > REST_SPAN.0;
        let mut outage = Outage::new(
            client.observer.clone(),
            epoch,
            if is_old { REST_SPAN_OLD } else { REST_SPAN },
        );
        let mut quiet = 0;
        loop {
            while !idle.is_empty()
                && let Some(client) = clients.pop()
                && let Some(reader) = idle.pop_front()
            {
                in_flight.push(next_chunk(client, reader, epoch, wait));
            }
            let Some((free, mut reader, answer)) = in_flight.next().await else { break };
            clients.push(free);
            let is_over = match answer {
                Ok(chunk) => {
                    outage.clear();
                    let more = reader.write(client, writer, chunk).await?;
                    quiet = if more == ReadStatus::Empty { quiet + 1 } else { 0 };
                    more == ReadStatus::End
                }
                Err(failure) if is_transient(&failure) => {
                    let begun = client.env().clock.now();
                    let view = current(client, self.job).await?;
                    let now = client.env().clock.now();
                    outage.record_site_response(begun, now);
                    let is_past = view.epoch > epoch;
                    outage.record_failure(
                        now,
                        &mut reader,
                        view.state.is_terminal(),
                        is_past,
                        &failure,
                    )
                }
                Err(failure) => return Err(failure.into()),
            };
            if is_over {
                reader.finish(writer).await?;
            } else {
                idle.push_back(reader);
            }
            if wait == Millis::ZERO && quiet > idle.len() + in_flight.len() {
                client.env().sleep(POLL_INTERVAL).await;
                quiet = 0;
            }
        }
        let view = current(client, self.job).await?;
        // An attempt that never started has no output.
        if view
            .attempts
            .iter()
            .all(|attempt| attempt.epoch != epoch || attempt.started_at != Timestamp(0))
        {
            outage.report_missing(self.job);
        }
        Ok(view)
    }

    /// Returns no readers if the attempt is too small to have the task. A later one may have it.
    fn readers(
        &self,
        client: &Client,
        view: &JobView,
        epoch: Epoch,
    ) -> ClientResult<Vec<LogReader>> {
        self.selection.check(view)?;
        Ok(self.selection.readers(view, epoch).unwrap_or_else(|_| {
            client.note(&format!("attempt {epoch} has fewer nodes, and does not have this task"));
            Vec::new()
        }))
    }

    /// Shows why a gang ended, if that was a task whose output has not been printed.
    async fn show_first_failure(
        &self,
        client: &mut Client,
        writer: &mut impl LogWriter,
        end: &JobView,
    ) {
        let outcome = end.attempts.iter().find(|it| it.epoch == end.epoch).map(|it| &it.outcome);
        let Some(rank) = outcome.and_then(|outcome| first_in(outcome)) else { return };
        let has_ended_badly = end.state == JobState::Finished && end.exit_code != Some(0);
        let is_shown = match (self.selection.tasks, self.selection.node) {
            (Tasks::One(task), None) => task == rank,
            (Tasks::All, None) => true,
            (Tasks::One(_) | Tasks::All, Some(_)) => false,
        };
        if has_ended_badly && !is_shown {
            client.note(&format!("task {rank} ended first; the last lines of its stderr:"));
            write_last_errors(client, writer, end, rank, ERROR_LINES).await;
        }
    }
}

async fn next_chunk(
    mut client: Client,
    mut reader: LogReader,
    epoch: Epoch,
    wait: Millis,
) -> (Client, LogReader, ClientResult<LogChunk>) {
    let pause = std::mem::take(&mut reader.pause);
    if pause > Millis::ZERO {
        client.env().sleep(pause).await;
    }
    let answer = reader.request_chunk(&mut client, epoch, wait).await;
    (client, reader, answer)
}

/// Tracks output that is currently unavailable.
struct Outage {
    observer: Arc<dyn Observer>,
    epoch: Epoch,
    since: Option<Instant>,
    is_reported: bool,
    /// When the site became available again. Before that, no node could be reached.
    site_back_at: Instant,
    /// How long the rest of a stream is retried after the job has ended.
    rest: Millis,
    /// The abandoned streams, each with the reason.
    missing: Vec<String>,
}

impl Outage {
    fn new(observer: Arc<dyn Observer>, epoch: Epoch, rest: Millis) -> Self {
        let site_back_at = Instant(0);
        Self {
            observer,
            epoch,
            since: None,
            is_reported: false,
            site_back_at,
            rest,
            missing: Vec::new(),
        }
    }

    /// Records a response of the site. A slow one means that the site was unavailable.
    fn record_site_response(&mut self, asked_at: Instant, now: Instant) {
        if now.since(asked_at) >= SILENCE_SPAN {
            self.site_back_at = now;
        }
    }

    fn clear(&mut self) {
        self.since = None;
        self.is_reported = false;
    }

    /// Returns true if the stream is abandoned. `is_past` means that another attempt has begun.
    fn record_failure(
        &mut self,
        now: Instant,
        reader: &mut LogReader,
        has_ended: bool,
        is_past: bool,
        failure: &ClientError,
    ) -> bool {
        if has_ended || is_past {
            let patience = if is_past { REST_SPAN_SHORT } else { self.rest };
            let since = (*reader.missing_since.get_or_insert(now)).max(self.site_back_at);
            if failure.code() == FaultCode::NotFound || now.since(since) >= patience {
                self.missing.push(format!("cannot read {reader}: {}", failure.message()));
                return true;
            }
        }
        let since = *self.since.get_or_insert(now);
        if now.since(since) >= PATIENCE_SPAN && !self.is_reported {
            self.observer.note(&format!("the output is not available yet: {}", failure.message()));
            self.is_reported = true;
        }
        reader.pause = RETRY_SPAN;
        false
    }

    fn report_missing(&self, job: JobId) {
        let Some(first) = self.missing.first() else { return };
        let more = match self.missing.len() {
            1 => String::new(),
            count => format!(", and {} more", count - 1),
        };
        let epoch = self.epoch;
        self.observer
            .note(&format!("output of attempt {epoch} is missing here: the rest of {first}{more}"));
        self.observer
            .note(&format!("it may be read later with: federation job logs {job} --epoch {epoch}"));
    }
}

/// True for a transient failure, such as a task that has not started or an unreachable node.
fn is_transient(failure: &ClientError) -> bool {
    failure.code().is_retryable() || failure.code() == FaultCode::NotFound
}

#[cfg(test)]
mod tests {
    use specs::wire::agent::LogStream;

    use super::*;
    use crate::jobs::logs::{Sink, Source};

    /// A job that has ended, or that continues in its second attempt.
    #[derive(Clone, Copy, PartialEq, Eq)]
    enum Job {
        Ended,
        RunsOn,
    }

    /// For a failed request at each instant, whether the first attempt's output is abandoned.
    fn gives_up(
        job: Job,
        code: FaultCode,
        away: Option<(u64, u64)>,
        instants: &[u64],
    ) -> Vec<bool> {
        let source = Source { job: JobId(1), node_rank: 0, task: 0, stream: LogStream::Stdout };
        let mut reader = LogReader::new(source, Sink::Stdout, None, None);
        let mut outage = Outage::new(Arc::new(crate::Unobserved), Epoch(1), REST_SPAN);
        let is_past = job == Job::RunsOn;
        if let Some((from, to)) = away {
            outage.record_failure(
                Instant(0),
                &mut reader,
                !is_past,
                is_past,
                &ClientError::new(code, "away"),
            );
            outage.record_site_response(Instant(from), Instant(to));
        }
        let mut meet = |at: &u64| {
            let failure = ClientError::new(code, "it is not connected");
            outage.record_failure(Instant(*at), &mut reader, !is_past, is_past, &failure)
        };
        instants.iter().map(&mut meet).collect()
    }

    #[test]
    fn remaining_output_is_retried_for_a_while_after_the_job_ends() {
        let away = FaultCode::Unreachable;
        assert_eq!(gives_up(Job::Ended, away, None, &[0, 59_000, 60_000]), [false, false, true]);
        assert_eq!(gives_up(Job::RunsOn, away, None, &[0, 4_000, 5_000]), [false, false, true]);
    }

    #[test]
    fn an_outage_of_the_site_does_not_count_against_the_retries() {
        let away = Some((1_000, 90_000));
        let given_up = gives_up(Job::Ended, FaultCode::Unreachable, away, &[91_000, 150_000]);
        assert_eq!(given_up, [false, true]);
    }

    #[test]
    fn output_that_is_not_found_is_abandoned_at_once() {
        assert_eq!(gives_up(Job::Ended, FaultCode::NotFound, None, &[0]), [true]);
    }
}
