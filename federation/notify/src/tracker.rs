//! Derives messages from views of jobs, which may repeat and may skip states.
//!
//! A submission has a watch until all its jobs have ended, and their files are stored. So one that
//! was admitted up to `revision` and has no watch is over, and neither a clock nor a list of sent
//! messages is needed.

use std::collections::BTreeMap;

use specs::codec::Blob;
use specs::id::{AccountId, Epoch, Revision};
use specs::job::notify::NotifyEvent;
use specs::wire::agent::Cause;
use specs::wire::client::Gap;
use specs::wire::notification::{LowBudget, WatchedJob, WatchedJobsQuery, WatchedState};

use crate::message::Notification;

specs::message! {
    #[derive(Default)]
    pub struct Tracker {
        /// All changes up to here are known. Zero until the first listing is complete.
        1 => revision: Revision,
        /// The ends of this many archived jobs are known.
        2 => archived: u64,
        3 => watches: BTreeMap<Revision, Watch>,
        /// The id of each account's last message.
        4 => budgets: BTreeMap<AccountId, String>,
    }

    #[derive(Default)]
    pub struct Watch {
        1 => elements: BTreeMap<u32, WatchedState>,
        2 => has_started: bool,
        3 => requeued: Epoch,
        4 => stalled: Epoch,
        /// The events that the ends of its jobs amount to, as a bit set.
        5 => end_events: u32,
        /// The job that the last message describes: the first failed one, or else the first one.
        6 => example: Option<Box<WatchedJob>>,
        7 => account: Option<AccountId>,
        /// The kinds of gaps that were reported.
        2000 => gap_kinds: Vec<String>,
        /// The elements that have ended, and whose results or exports may still get a gap.
        2001 => transferring: Vec<u32>,
        /// The end was reported, and the watch stays for those elements.
        2002 => has_ended: bool,
    }
}

impl Tracker {
    pub(crate) fn is_new(&self) -> bool {
        self.revision == Revision(0)
    }

    /// Forgets the active jobs, because some may be gone. The whole listing has to be handled before
    /// the next [`Self::advance`].
    pub(crate) fn begin_listing(&mut self) -> WatchedJobsQuery {
        for watch in self.watches.values_mut() {
            watch.elements.retain(|_, state| *state != WatchedState::Active);
            watch.transferring.clear();
        }
        let oldest = self.watches.keys().next().copied().unwrap_or(self.revision);
        WatchedJobsQuery {
            admitted_from: oldest.min(self.revision),
            archived: if self.is_new() { u64::MAX } else { self.archived },
            revision: if self.is_new() { Revision(u64::MAX) } else { self.revision },
            after: Blob::default(),
        }
    }

    pub(crate) fn handle_job(&mut self, job: WatchedJob) -> Vec<Notification> {
        let is_over =
            job.admitted_in <= self.revision && !self.watches.contains_key(&job.admitted_in);
        // A restore can make an ended job active again.
        if is_over && job.state != WatchedState::Active {
            return Vec::new();
        }
        let is_wanted = !self.is_new() && job.recipient.is_some();
        let watch = self.watches.entry(job.admitted_in).or_default();
        // A site that was rolled back or founded again can give the revision to another tenant.
        if watch.account.as_ref() != Some(&job.account) {
            *watch = Watch { account: Some(job.account.clone()), ..Watch::default() };
        }
        let messages = watch.handle_progress(&job);
        watch.handle_state(job);
        if is_wanted { messages } else { Vec::new() }
    }

    /// Records that all changes up to `revision` were handled, and reports the ended submissions.
    pub(crate) fn advance(&mut self, revision: Revision) -> Vec<Notification> {
        let is_history = self.is_new();
        self.revision = revision;
        let mut messages = Vec::new();
        self.watches.retain(|admitted_in, watch| {
            let is_active = watch.elements.values().any(|state| *state == WatchedState::Active);
            let is_open = is_active || *admitted_in > revision;
            let was_reported = std::mem::replace(&mut watch.has_ended, !is_open);
            if !is_open && !is_history && !was_reported {
                messages.extend(watch.end_message());
            }
            is_open || !watch.transferring.is_empty()
        });
        messages
    }

    pub(crate) fn handle_budget(&mut self, low: &LowBudget) -> Option<Notification> {
        let message = Notification::of_budget(low);
        let last = self.budgets.entry(low.account.clone()).or_default();
        // An estimate can fall below the limit again.
        if *last == message.id || last.replace(".budget-spent", ".budget-low") == message.id {
            return None;
        }
        last.clone_from(&message.id);
        Some(message)
    }
}

impl Watch {
    /// An array reports only its first event of each kind.
    fn handle_progress(&mut self, job: &WatchedJob) -> Vec<Notification> {
        let mut messages = Vec::new();
        if job.started_at.is_some() && !self.has_started && NotifyEvent::Start.is_in(job.notify) {
            self.has_started = true;
            messages.push(Notification::of_job(job, NotifyEvent::Start, "has started"));
        }
        if is_later(job, job.stalled, self.stalled) && NotifyEvent::Stall.is_in(job.notify) {
            self.stalled = job.stalled;
            self.requeued = self.requeued.max(job.stalled);
            messages.push(Notification::of_job(
                job,
                NotifyEvent::Stall,
                "has stalled, and was queued again",
            ));
        }
        if is_later(job, job.requeued, self.requeued) && NotifyEvent::Requeue.is_in(job.notify) {
            self.requeued = job.requeued;
            messages.push(Notification::of_job(job, NotifyEvent::Requeue, "was queued again"));
        }
        messages.extend(self.handle_gaps(job));
        messages
    }

    /// The message about a failure has the gaps too, and a user who cancels a job expects them.
    fn handle_gaps(&mut self, job: &WatchedJob) -> Option<Notification> {
        let is_wanted = NotifyEvent::Fail.is_in(job.notify) || NotifyEvent::End.is_in(job.notify);
        if !is_wanted || matches!(job.state, WatchedState::Failed | WatchedState::Cancelled) {
            return None;
        }
        let new = job.gaps.iter().find(|gap| !self.gap_kinds.contains(&gap.kind))?;
        for Gap { kind, .. } in &job.gaps {
            if !self.gap_kinds.contains(kind) {
                self.gap_kinds.push(kind.clone());
            }
        }
        Some(Notification::of_gap(job, new))
    }

    fn handle_state(&mut self, job: WatchedJob) {
        self.elements.insert(job.array_index, job.state);
        self.transferring.retain(|index| *index != job.array_index);
        self.transferring.extend(job.has_open_transfers.then_some(job.array_index));
        if job.state == WatchedState::Active {
            return;
        }
        self.end_events |= end_events(&job);
        match &mut self.example {
            Some(example) if rank(example) < rank(&job) => example.recipient = job.recipient,
            Some(_) | None => self.example = Some(Box::new(job)),
        }
    }

    fn end_message(&self) -> Option<Notification> {
        let job = self.example.as_deref()?;
        let is_wanted = job.notify & self.end_events != 0 && job.recipient.is_some();
        let elements = Vec::from_iter(self.elements.values().copied());
        is_wanted.then(|| Notification::of_end(job, &elements))
    }
}

fn is_later(job: &WatchedJob, attempt: Epoch, reported: Epoch) -> bool {
    attempt > reported && (job.array == 1 || reported == Epoch(0))
}

fn rank(job: &WatchedJob) -> (bool, u32) {
    (job.state != WatchedState::Failed, job.array_index)
}

fn end_events(job: &WatchedJob) -> u32 {
    if job.state != WatchedState::Failed {
        return NotifyEvent::End.bit();
    }
    let special = match Cause::from_number(job.status.cause_number) {
        Some(Cause::Stalled) => NotifyEvent::Stall,
        Some(Cause::TimeLimit) => NotifyEvent::TimeLimit,
        Some(Cause::Dependency) => NotifyEvent::Dependency,
        Some(_) | None => NotifyEvent::Fail,
    };
    NotifyEvent::set_of(&[NotifyEvent::End, NotifyEvent::Fail, special])
}

#[cfg(test)]
mod tests;
