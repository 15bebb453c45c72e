//! Looks up archived jobs, and fetches missing ones from the other members. A member that started
//! from a snapshot never saw the jobs that were archived before it.

use std::io;
use std::sync::Weak;

use fabric_quic::env::Env;
use fabric_quic::pool::BULK;
use federation_state::state::Job;
use specs::codec::{Blob, Message};
use specs::id::JobId;
use specs::unit::Millis;
use specs::wire::client::NumberedRecord;
use specs::wire::method::Method;

use super::ArchiveView;
use super::scripts::{FoundScripts, ScriptSearch};
use super::serve::{LISTED_BYTES, PIECE_BYTES, PIECE_JOBS};
use super::store::ArchivedRecord;
use crate::members::Member;
use crate::node::{NodeInner, RaftNode};
use crate::wire::{ArchiveRequest, ArchiveResponse, WireArchived};

/// The interval of checks for missing jobs.
const CHECK_INTERVAL: Millis = Millis(1_000);
/// The pause between two pieces, so that other traffic is not delayed.
const PIECE_GAP: Millis = Millis(10);
/// The delay before jobs that no member has are requested again.
const RETRY_DELAY: Millis = Millis(60_000);
/// How long one piece may take.
const PIECE_TIMEOUT: Millis = Millis(10_000);

/// Returns the requested records that `member` has, and the number up to which it has dropped all
/// jobs.
async fn fetch_from(
    group: &RaftNode,
    member: Member,
    request: &ArchiveRequest,
) -> Result<(Vec<ArchivedRecord>, u64), String> {
    let calls = &group.inner.calls;
    let answer =
        calls.call(member, BULK, Method::RaftArchive, request.encode(), PIECE_TIMEOUT).await?;
    let answer = ArchiveResponse::decode(&answer).map_err(|error| error.to_string())?;
    let records = answer
        .jobs
        .into_iter()
        .map(|WireArchived { number, id, job }| ArchivedRecord { number, job: id, bytes: job.0 })
        .filter(|record| Job::decode(&record.bytes).is_ok_and(|job| job.id == record.job));
    Ok((records.collect(), answer.dropped))
}

/// Fetches missing jobs for as long as the member exists.
pub(crate) async fn watch_archive(env: Env, group: Weak<NodeInner>) {
    let mut round = Round { turn: 0, after: 0 };
    let mut wait = CHECK_INTERVAL;
    loop {
        env.sleep(wait).await;
        let Some(inner) = group.upgrade() else { return };
        let group = RaftNode { inner };
        wait = match round.step(&group).await {
            Ok(wait) => wait,
            Err(error) => {
                tracing::warn!(
                    %error,
                    "cannot fetch missing jobs for the archive; this controller lacks some ended \
                     jobs until a retry succeeds"
                );
                RETRY_DELAY
            }
        };
    }
}

/// The progress of one pass over the missing jobs.
struct Round {
    /// The member to query next.
    turn: usize,
    /// No member has the missing jobs up to this number.
    after: u64,
}

impl Round {
    /// Fetches one piece. Returns how long to wait for the next.
    async fn step(&mut self, group: &RaftNode) -> io::Result<Millis> {
        let archive = &group.inner.own.archive;
        let after = self.after;
        let upto = group.state().archived;
        if after == 0 && archive.view(upto).missing == 0 {
            return Ok(CHECK_INTERVAL);
        }
        let gap = archive.off_thread(move |it| it.missing(after, upto, PIECE_JOBS)).await?;
        let Some((from, upto)) = gap else {
            let wait = if after == 0 { CHECK_INTERVAL } else { RETRY_DELAY };
            self.after = 0;
            return Ok(wait);
        };
        let others = others(group);
        let request = ArchiveRequest { from, upto, job: None };
        // A member that does not answer may have what the others dropped.
        let mut dropped = 0;
        let mut have_all_answered = true;
        for nth in 0..others.len() {
            let member = others[(self.turn + nth) % others.len()].clone();
            let id = member.id;
            let mut records = match fetch_from(group, member, &request).await {
                Ok((records, upto)) => {
                    dropped = dropped.max(upto);
                    records
                }
                Err(error) => {
                    have_all_answered = false;
                    tracing::debug!(%id, error, "a member did not give archived jobs");
                    continue;
                }
            };
            records.retain(|record| (from..=upto).contains(&record.number));
            if records.is_empty() {
                continue;
            }
            self.turn += nth;
            archive.off_thread(move |archive| archive.store_fetched(&records)).await?;
            return Ok(PIECE_GAP);
        }
        if have_all_answered
            && dropped >= from
            && archive.off_thread(move |archive| archive.give_up(from, dropped.min(upto))).await?
        {
            return Ok(PIECE_GAP);
        }
        self.after = upto;
        Ok(CHECK_INTERVAL)
    }
}

fn others(group: &RaftNode) -> Vec<Member> {
    let own = group.inner.id;
    group.members().into_iter().filter(|member| member.id != own).collect()
}

impl RaftNode {
    /// Limits the archive on this member's disk to `bytes`. The newest file is never deleted.
    pub fn keep_archive_to(&self, bytes: u64) {
        self.inner.own.archive.limit_to(bytes);
    }

    /// The status of this member's archive.
    #[must_use]
    pub fn archive(&self) -> ArchiveView {
        self.inner.own.archive.view(self.state().archived)
    }

    /// The number of archived jobs that wait in memory to be written.
    #[must_use]
    pub fn unwritten_jobs(&self) -> usize {
        self.inner.own.archive.unwritten()
    }

    /// The first records in `from..=upto` that this member's archive has.
    ///
    /// # Errors
    /// The archive of this member cannot be read.
    pub async fn archived_records(&self, from: u64, upto: u64) -> io::Result<Vec<NumberedRecord>> {
        let upto = upto.min(self.state().archived);
        let found = self
            .inner
            .own
            .archive
            .off_thread(move |it| it.read(from.max(1), upto, PIECE_BYTES))
            .await?;
        Ok(found
            .into_iter()
            .map(|it| NumberedRecord { number: it.number, bytes: Blob(it.bytes) })
            .collect())
    }

    /// An archived job, from this member or, if it lacks the job, from another.
    ///
    /// # Errors
    /// The archive of this member cannot be read.
    pub async fn archived_job(&self, id: JobId) -> io::Result<Option<Job>> {
        if let Some(job) = self.archived_between(id, id, 1).await?.pop() {
            return Ok(Some(job));
        }
        if self.archive().missing == 0 {
            return Ok(None);
        }
        let request = ArchiveRequest { from: 0, upto: 0, job: Some(id) };
        for member in others(self) {
            if let Ok((mut found, _)) = fetch_from(self, member, &request).await
                && let Some(job) = found.pop().filter(|record| record.job == id).and_then(read)
            {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    /// At most `most` jobs from this member's archive whose ids are in `from..=to`.
    ///
    /// # Errors
    /// The archive of this member cannot be read.
    pub async fn archived_between(
        &self,
        from: JobId,
        to: JobId,
        most: usize,
    ) -> io::Result<Vec<Job>> {
        let archive = &self.inner.own.archive;
        let found = archive.off_thread(move |archive| archive.find(from, to, most)).await?;
        Ok(found.into_iter().filter_map(read).collect())
    }

    /// At most `most` jobs of that name from this member's archive that `accept` selects, the last
    /// archived first.
    ///
    /// # Errors
    /// The archive of this member cannot be read.
    pub async fn archived_named(
        &self,
        name: &str,
        most: usize,
        accept: impl Fn(&Job) -> bool + Send + 'static,
    ) -> io::Result<Vec<Job>> {
        let name = name.to_owned();
        let archive = &self.inner.own.archive;
        archive.off_thread(move |archive| archive.find_named(&name, most, accept)).await
    }

    /// The batch scripts in this member's archive that match.
    ///
    /// # Errors
    /// The archive of this member cannot be read.
    pub async fn archived_scripts(&self, search: ScriptSearch) -> io::Result<FoundScripts> {
        if search.archived == 0 {
            return Ok(FoundScripts::default());
        }
        self.inner.own.archive.off_thread(move |archive| archive.find_scripts(&search)).await
    }

    /// Applies `map` to each of these jobs that this member's archive has, one job in memory at a
    /// time.
    ///
    /// # Errors
    /// The archive of this member cannot be read.
    pub async fn map_archived<T: Send + 'static>(
        &self,
        ids: Vec<JobId>,
        map: impl Fn(&Job) -> T + Send + 'static,
    ) -> io::Result<Vec<T>> {
        let mapped = self.inner.own.archive.off_thread(move |archive| {
            let mut mapped = Vec::new();
            for id in ids {
                mapped.extend(archive.find(id, id, 1)?.pop().and_then(read).as_ref().map(&map));
            }
            Ok(mapped)
        });
        mapped.await
    }

    /// The jobs in this member's archive that precede `number`, with their numbers, the newest
    /// first. At most `most`, and fewer if they are large.
    ///
    /// # Errors
    /// The archive of this member cannot be read.
    pub async fn archived_before(&self, number: u64, most: usize) -> io::Result<Vec<(u64, Job)>> {
        let upto = self.state().archived.min(number.saturating_sub(1));
        let archive = &self.inner.own.archive;
        let found = archive.off_thread(move |it| it.newest(upto, most, LISTED_BYTES)).await?;
        Ok(found.into_iter().filter_map(|record| Some((record.number, read(record)?))).collect())
    }
}

pub(super) fn read(record: ArchivedRecord) -> Option<Job> {
    Job::decode(&record.bytes)
        .inspect_err(|error| {
            tracing::error!(
                %error, job = %record.job,
                "cannot decode an archived job; listings and lookups omit it"
            )
        })
        .ok()
}
