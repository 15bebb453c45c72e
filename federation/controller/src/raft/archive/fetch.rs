//! Missing jobs come from the other members: a member that began with a snapshot never saw those
//! that had left the state before.

use std::io;
use std::sync::Weak;

use fabric_quic::env::Env;
use fabric_quic::pool::BULK;
use federation_core::Job;
use specs::codec::Message;
use specs::id::JobId;
use specs::unit::Millis;
use specs::wire::method::Method;

use super::ArchiveView;
use super::serve::{LISTED_BYTES, PIECE_JOBS};
use super::store::ArchivedRecord;
use crate::raft::members::Member;
use crate::raft::node::{NodeInner, RaftNode};
use crate::raft::wire::{ArchiveRequest, ArchiveResponse, WireArchived};

/// How often it is looked whether something is missing.
const LOOK_SPAN: Millis = Millis(1_000);
/// Between two pieces, so that other traffic is not held up.
const PIECE_GAP: Millis = Millis(10);
/// Jobs that no member has are asked for again after this.
const AGAIN_SPAN: Millis = Millis(60_000);
/// How long one piece may take.
const PIECE_SPAN: Millis = Millis(10_000);

/// The part that the member has, and up to which number it has dropped all.
async fn ask(
    group: &RaftNode,
    member: Member,
    it: &ArchiveRequest,
) -> Result<(Vec<ArchivedRecord>, u64), String> {
    let asker = &group.inner.asker;
    let method = Method::RaftArchive;
    let answer = asker.ask(member, BULK, method, it.encode(), PIECE_SPAN).await?;
    let answer = ArchiveResponse::decode(&answer).map_err(|error| error.to_string())?;
    let record =
        |it: WireArchived| ArchivedRecord { number: it.number, job: it.id, bytes: it.job.0 };
    let is_sound = |it: &ArchivedRecord| Job::decode(&it.bytes).is_ok_and(|job| job.id == it.job);
    Ok((answer.jobs.into_iter().map(record).filter(is_sound).collect(), answer.dropped))
}

/// Fetches what is missing for as long as the member is there.
pub(crate) async fn watch_archive(env: Env, group: Weak<NodeInner>) {
    let mut round = Round { turn: 0, after: 0 };
    let mut wait = LOOK_SPAN;
    loop {
        env.sleep(wait).await;
        let Some(inner) = group.upgrade() else { return };
        let group = RaftNode { inner };
        wait = match round.step(&group).await {
            Ok(wait) => wait,
            Err(error) => {
                tracing::warn!(%error, "the archive cannot be completed now");
                AGAIN_SPAN
            }
        };
    }
}

/// How far the present round through what is missing has come.
struct Round {
    /// The member to ask next.
    turn: usize,
    /// Nobody has what is missing up to this number.
    after: u64,
}

impl Round {
    /// Fetches one piece. Returns how long to wait for the next.
    async fn step(&mut self, group: &RaftNode) -> io::Result<Millis> {
        let archive = &group.inner.own.archive;
        let after = self.after;
        let upto = group.state().archived;
        if after == 0 && archive.view(upto).missing == 0 {
            return Ok(LOOK_SPAN);
        }
        let look = archive.off_thread(move |it| it.missing(after, upto, PIECE_JOBS)).await?;
        let Some((from, upto)) = look else {
            let wait = if after == 0 { LOOK_SPAN } else { AGAIN_SPAN };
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
            let mut records = match ask(group, member, &request).await {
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
            archive.off_thread(move |archive| archive.take_in(&records)).await?;
            return Ok(PIECE_GAP);
        }
        if have_all_answered
            && dropped >= from
            && archive.off_thread(move |archive| archive.give_up(from, dropped.min(upto))).await?
        {
            return Ok(PIECE_GAP);
        }
        self.after = upto;
        Ok(LOOK_SPAN)
    }
}

fn others(group: &RaftNode) -> Vec<Member> {
    let own = group.inner.id;
    group.members().into_iter().filter(|member| member.id != own).collect()
}

impl RaftNode {
    /// Keeps no more bytes of archived jobs on this member's disk, but for the newest file.
    pub fn keep_archive_to(&self, bytes: u64) {
        self.inner.own.archive.keep_to(bytes);
    }

    /// How far this member's archive is.
    #[must_use]
    pub fn archive(&self) -> ArchiveView {
        self.inner.own.archive.view(self.state().archived)
    }

    /// A job that has left the state, from this member or, if it lacks it, from another.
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
            if let Ok((mut found, _)) = ask(self, member, &request).await
                && let Some(job) = found.pop().filter(|record| record.job == id).and_then(read)
            {
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    /// Jobs that have left the state and whose ids stand between the two, as far as this member
    /// has them; not more than `most`.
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

    /// Archived jobs of that name that `accept` selects, the last archived first, as far as this member
    /// has them; not more than `most`.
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

    /// Applies `map` to each of these jobs that this member's archive has, one job in memory at a time.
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

    /// The jobs that left the state last before the one of that number, the last first, with their
    /// numbers and as far as this member has them. Not more than `most`, and fewer if they are large.
    ///
    /// # Errors
    /// The archive of this member cannot be read.
    pub async fn archived_before(&self, number: u64, most: usize) -> io::Result<Vec<(u64, Job)>> {
        let upto = self.state().archived.min(number.saturating_sub(1));
        let archive = &self.inner.own.archive;
        let found = archive.off_thread(move |it| it.newest(upto, most, LISTED_BYTES)).await?;
        let job = |record: ArchivedRecord| Some((record.number, read(record)?));
        Ok(found.into_iter().filter_map(job).collect())
    }
}

pub(super) fn read(record: ArchivedRecord) -> Option<Job> {
    Job::decode(&record.bytes)
        .inspect_err(
            |error| tracing::error!(%error, job = %record.job, "an archived job cannot be read"),
        )
        .ok()
}
