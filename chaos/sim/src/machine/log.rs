//! A model of Raft: one site's log, its leader, and the proposals in flight.
//!
//! Assumptions about openraft:
//! * A committed entry is never lost, and every member applies the same entries in the same order.
//! * One leader's entries commit in the order in which it proposed them. At a change of leaders
//!   a prefix of the entries in flight survives, and the rest is lost.
//! * A linearizable read succeeds only for a leader that still led after the read began, and only
//!   after it applied everything that was committed when the read began.
//! * Terms only grow, and a term has one leader.
//!
//! Not guaranteed: that a proposer learns the outcome of its proposal, that a deposed leader knows
//! that it is deposed, or that a new leader has applied all committed entries.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use federation_core::{
    Command, Effect, Job, JournalRecords, Reply, State, apply_with_journals, leaving,
};
use specs::codec::Message;
use specs::id::JobId;
use specs::usage::{TaggedRecord, UsageEntry};

use super::clock::Time;

/// Identifies a proposal to its proposer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ticket(pub(crate) u64);

#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) command: Arc<Command>,
    pub(crate) ticket: Ticket,
    pub(crate) reply: Reply,
    pub(crate) effects: Vec<Effect>,
}

#[derive(Debug, Clone)]
pub(crate) struct InFlight {
    command: Arc<Command>,
    ticket: Ticket,
    commit_at: Time,
}

#[derive(Debug, Clone)]
pub(crate) struct Log {
    pub(crate) entries: Vec<Entry>,
    /// The state after each prefix of the log. Invariant: one longer than `entries`.
    states: Vec<State>,
    in_flight: VecDeque<InFlight>,
    pub(crate) term: u64,
    /// The leader of this term, if there is one.
    pub(crate) leader: Option<usize>,
    last_ticket: u64,
    /// Jobs that were archived out of the state.
    pub(crate) archive: BTreeMap<JobId, Job>,
    /// The usage journal.
    pub(crate) usage: Vec<UsageEntry>,
}

impl Log {
    pub(crate) fn new() -> Self {
        Self {
            entries: Vec::new(),
            states: vec![State::default()],
            in_flight: VecDeque::new(),
            term: 0,
            leader: None,
            last_ticket: 0,
            archive: BTreeMap::new(),
            usage: Vec::new(),
        }
    }

    pub(crate) fn committed(&self) -> usize {
        self.entries.len()
    }

    /// The state after everything that is committed.
    pub(crate) fn latest(&self) -> &State {
        &self.states[self.entries.len()]
    }

    /// Looks up a job in the state or in the archive.
    pub(crate) fn job(&self, id: &JobId) -> Option<&Job> {
        self.latest().jobs.get(id).or_else(|| self.archive.get(id))
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = &TaggedRecord> {
        self.usage.iter().flat_map(|entry| &entry.records)
    }

    pub(crate) fn attempt_records(&self) -> impl Iterator<Item = &TaggedRecord> {
        self.records().filter(|record| record.kind().is_none())
    }

    /// The state after the first `applied` entries.
    pub(crate) fn state(&self, applied: usize) -> &State {
        &self.states[applied]
    }

    pub(crate) fn ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        Ticket(self.last_ticket)
    }

    /// Accepts a proposal of the true leader. Returns its commit time, barring a change of leaders.
    pub(crate) fn propose(&mut self, command: Command, ticket: Ticket, commit_at: Time) -> Time {
        let last = self.in_flight.back().map_or(commit_at, |it| it.commit_at);
        let commit_at = commit_at.max(last);
        self.in_flight.push_back(InFlight { command: Arc::new(command), ticket, commit_at });
        commit_at
    }

    pub(crate) fn in_flight(&self) -> usize {
        self.in_flight.len()
    }

    /// The next proposal that is due.
    pub(crate) fn pop_due(&mut self, now: Time) -> Option<InFlight> {
        self.in_flight.pop_front_if(|it| it.commit_at <= now)
    }

    /// At a change of leaders: returns the first `survivors` proposals in flight, drops the rest.
    pub(crate) fn cut(&mut self, survivors: usize) -> Vec<InFlight> {
        let kept = self.in_flight.drain(..survivors.min(self.in_flight.len())).collect();
        self.in_flight.clear();
        kept
    }

    /// Commits and applies one entry.
    pub(crate) fn commit(&mut self, it: InFlight) {
        self.append(it.command, it.ticket);
    }

    pub(crate) fn append(&mut self, command: Arc<Command>, ticket: Ticket) {
        let mut state = self.latest().clone();
        if let Command::ArchiveJobs(it) = &*command {
            self.archive.extend(leaving(&state, it).into_iter().map(|it| (it.job.id, it.job)));
        }
        let mut records = JournalRecords::default();
        let (reply, effects) = apply_with_journals(&mut state, &command, &mut records);
        for record in records.usage {
            self.usage.push(UsageEntry::decode(&record.bytes).expect("it was just encoded"));
        }
        self.entries.push(Entry { command, ticket, reply, effects });
        self.states.push(state);
    }
}
