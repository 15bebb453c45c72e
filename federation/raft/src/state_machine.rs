//! Applies committed entries, and publishes the resulting state and effects.
//!
//! # Invariants
//! * Readers see the state after a whole batch, and see it before any proposer of the batch is
//!   answered.
//! * A command that cannot be read stops the member. It is never skipped: the states would differ.
//! * Jobs that are removed from the state are durable in the archive before a snapshot without them
//!   is saved. So are usage records, and audit entries unless their disk is full.
//! * A snapshot is built from an immutable copy of the state, on another thread. The cost of the
//!   copy is constant. Dropping it is not, so that also happens on another thread.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fabric_quic::env::Env;
use federation_state::apply::apply_with_journals;
use federation_state::apply::archive::leaving;
use federation_state::apply::effect::{Effect, JournalRecords};
use federation_state::command::{Command, Reply};
use federation_state::rules::site_size::is_large_site;
use federation_state::state::State;
use futures::{Stream, StreamExt};
use openraft::storage::{
    ApplyResponder, EntryResponder, RaftSnapshotBuilder, RaftStateMachine, Snapshot,
};
use specs::id::Revision;
use tokio::sync::{mpsc, watch};

use crate::archive::Archive;
use crate::config::SnapshotRule;
use crate::divergence::verify::Windows;
use crate::journal::store::Journals;
use crate::snapshot::{Image, Latest, LogGrowth, SnapshotContent, Snapshots, is_full};
use crate::types::{
    Answer, CommittedLeaderId, Entry, EntryPayload, LogId, Membership, OnFatal, Payload,
    PayloadError, SnapshotMeta, StoredMembership, Types,
};
use crate::version_gate::Gate;

pub(crate) type RaftSnapshot = Snapshot<CommittedLeaderId, Membership, Image>;

/// At a large site, an entry of this size concerns hundreds of jobs or nodes. Raft continues on another
/// thread while it is applied.
const LONG_ENTRY_BYTES: usize = 16 << 10;

/// The effects of applied entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    pub revision: Revision,
    pub effects: Vec<Effect>,
}

/// Where applied entries go.
pub(crate) struct Outputs {
    pub(crate) env: Env,
    /// The state that is published after each batch.
    pub(crate) view: watch::Sender<State>,
    pub(crate) applied: mpsc::UnboundedSender<Applied>,
    /// False while the log is replayed after a start: its effects were already executed.
    pub(crate) is_live: Arc<AtomicBool>,
    pub(crate) on_fatal: OnFatal,
    pub(crate) windows: Windows,
    pub(crate) archive: Arc<Archive>,
    pub(crate) journals: Journals,
}

/// The state machine of one member.
pub(crate) struct StateMachine {
    state: State,
    last: Option<LogId>,
    membership: StoredMembership,
    snapshots: Arc<Snapshots>,
    rule: SnapshotRule,
    since: LogGrowth,
    /// The state that was captured when a snapshot became due, until openraft requests it.
    kept: Option<SnapshotTask>,
    gate: Gate,
    outputs: Outputs,
}

/// A state to be written.
pub(crate) struct SnapshotTask {
    meta: SnapshotMeta,
    state: State,
    snapshots: Arc<Snapshots>,
    archive: Arc<Archive>,
    journals: Journals,
    windows: Windows,
}

impl StateMachine {
    /// Begins where the newest snapshot ends.
    pub(crate) fn new(
        snapshots: Arc<Snapshots>,
        newest: Option<SnapshotContent>,
        rule: SnapshotRule,
        outputs: Outputs,
    ) -> Self {
        let (meta, state) = newest.unwrap_or_default();
        let last = meta.last_log_id;
        let membership = meta.last_membership;
        let since = LogGrowth::default();
        let gate = Gate::default();
        let machine =
            Self { state, last, membership, snapshots, rule, since, kept: None, gate, outputs };
        machine.publish();
        machine
    }

    pub(crate) fn guarded_by(self, gate: Gate) -> Self {
        Self { gate, ..self }
    }

    fn publish(&self) {
        self.outputs.view.send_replace(self.state.clone());
    }

    fn send_effects(&self, effects: Vec<Effect>) {
        if !effects.is_empty() && self.outputs.is_live.load(Ordering::Relaxed) {
            let revision = self.state.revision;
            // The receiver is gone if the controller is stopping.
            let _ = self.outputs.applied.send(Applied { revision, effects });
        }
    }

    fn apply_entry(&mut self, entry: Entry) -> io::Result<Answer> {
        let at = entry.log_id;
        self.outputs.windows.note(&entry);
        let mut bytes = 0;
        let answer = match entry.payload {
            EntryPayload::Blank => Answer::Nothing,
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(at), membership);
                Answer::Nothing
            }
            EntryPayload::Normal(payload) => {
                bytes = payload.len();
                let applied = if bytes >= LONG_ENTRY_BYTES && is_large_site(&self.state) {
                    self.outputs.env.clone().block_in_place(|| self.apply_payload(&payload))
                } else {
                    self.apply_payload(&payload)
                };
                Answer::Applied(applied.map_err(|error| self.unreadable(&at, error))?)
            }
        };
        self.last = Some(at);
        self.since.add(bytes);
        self.capture_if_due(at.index);
        Ok(answer)
    }

    fn capture_if_due(&mut self, index: u64) {
        let is_held = self.snapshots.trigger.is_held();
        if !self.since.is_due(index, self.rule, || self.last_snapshot_bytes(), is_held) {
            return;
        }
        self.since = LogGrowth::default();
        let outdated = self.kept.replace(self.builder());
        self.snapshots.trigger.kept();
        if outdated.is_some() {
            self.snapshots.discard(outdated);
        }
    }

    fn last_snapshot_bytes(&self) -> u64 {
        self.snapshots.latest().map_or(0, |latest| latest.plain_bytes)
    }

    /// After an error the state must not be used: only some of the commands were applied.
    fn apply_payload(&mut self, payload: &Payload) -> Result<Vec<(Reply, Revision)>, PayloadError> {
        let mut effects = BTreeSet::new();
        let mut answers = Vec::new();
        let mut records = JournalRecords::default();
        for command in payload.commands()? {
            let command = command?;
            self.gate.admit(&self.state, &command)?;
            if let Command::ArchiveJobs(it) = &command {
                self.outputs.archive.add(leaving(&self.state, it));
            }
            let (reply, follows) = apply_with_journals(&mut self.state, &command, &mut records);
            effects.extend(follows);
            answers.push((reply, self.state.revision));
        }
        self.outputs.journals.audit.add(&mut records.audit);
        self.outputs.journals.usage.add(&mut records.usage);
        self.send_effects(effects.into_iter().collect());
        Ok(answers)
    }

    fn unreadable(&self, at: &LogId, error: PayloadError) -> io::Error {
        let install = match &error {
            PayloadError::Version { needs, .. } => format!("a release that knows version {needs}"),
            PayloadError::Format(_) | PayloadError::Short | PayloadError::Command(_) => {
                let at = self.state.version;
                let known = self.gate.known;
                format!("the release that wrote it (the site has version {at}, this knows {known})")
            }
        };
        let message =
            format!("entry {} of the log cannot be applied: {error}; install {install}", at.index);
        (self.outputs.on_fatal)(&message);
        io::Error::other(error)
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.last, last_membership: self.membership.clone() }
    }

    fn builder(&self) -> SnapshotTask {
        let snapshots = self.snapshots.clone();
        let archive = self.outputs.archive.clone();
        let windows = self.outputs.windows.clone();
        let journals = self.outputs.journals.clone();
        let state = self.state.clone();
        SnapshotTask { meta: self.meta(), state, snapshots, archive, journals, windows }
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Image;
    type SnapshotBuilder = SnapshotTask;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + openraft::OptionalSend,
    {
        let mut answers: Vec<(ApplyResponder<Types>, Answer)> = Vec::new();
        while let Some(next) = entries.next().await {
            let (entry, responder) = next?;
            let answer = self.apply_entry(entry)?;
            answers.extend(responder.map(|responder| (responder, answer)));
        }
        self.publish();
        for (responder, answer) in answers {
            responder.send(answer);
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotTask> {
        let trigger = &self.snapshots.trigger;
        let is_requested = trigger.take_requested() || force;
        trigger.taken();
        let kept = self.kept.take();
        if is_requested { Some(self.builder()) } else { kept }
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotTask {
        self.builder()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, image: Image) -> io::Result<()> {
        let snapshots = self.snapshots.clone();
        let archive = self.outputs.archive.clone();
        let journals = self.outputs.journals.clone();
        let installing = self.snapshots.off_thread(move || {
            journals.sync()?;
            archive.settle()?;
            snapshots.install_image(image)
        });
        let state = installing.await?.map_err(io::Error::other)?;
        let old = std::mem::replace(&mut self.state, state);
        self.last = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.since = LogGrowth::default();
        self.snapshots.trigger.taken();
        let published = self.outputs.view.send_replace(self.state.clone());
        self.snapshots.discard((old, published, self.kept.take()));
        // The skipped entries may have had any of these effects.
        self.send_effects(vec![Effect::Plan, Effect::SyncTrust, Effect::SyncMembers]);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        let latest = self.snapshots.latest();
        Ok(latest.map(|latest| stored(&self.snapshots, latest)))
    }
}

impl RaftSnapshotBuilder<Types> for SnapshotTask {
    type SnapshotData = Image;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let writer = self.snapshots.clone();
        let meta = self.meta.clone();
        let state = std::mem::take(&mut self.state);
        let archive = self.archive.clone();
        let journals = self.journals.clone();
        let saving = self.snapshots.off_thread(move || {
            journals.sync()?;
            archive.settle()?;
            writer.save(&meta, &state)
        });
        match saving.await? {
            Ok(latest) => {
                if let Some(last) = latest.meta.last_log_id {
                    self.windows.note_state(last.index, &latest.digest);
                }
                Ok(stored(&self.snapshots, latest))
            }
            Err(error) if is_full(&error) => {
                tracing::warn!(
                    "no space left for a snapshot; the Raft log grows until disk space is freed"
                );
                // openraft ignores a snapshot that is not newer than its last one.
                let meta = self.snapshots.latest().map_or_else(SnapshotMeta::default, |it| it.meta);
                Ok(Snapshot { meta, snapshot: Image::Nothing })
            }
            Err(error) => Err(error),
        }
    }
}

fn stored(snapshots: &Arc<Snapshots>, latest: Latest) -> RaftSnapshot {
    let meta = latest.meta.clone();
    Snapshot { meta, snapshot: Image::Stored { snapshots: snapshots.clone(), latest } }
}

pub(crate) type Raft = openraft::Raft<Types, StateMachine>;
