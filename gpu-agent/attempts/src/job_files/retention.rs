//! Keeps the parts that a store has taken, and queues them again if their home loses them: the last
//! checkpoint while the attempt runs, and after its end each part until it has two copies.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fabric_files::copies::{RESENDS_MAX, copying_pause};
use fabric_files::protocol::is_refusal;
use fabric_quic::env::Env;
use specs::unit::{Instant, Millis};
use specs::wire::parts::{Part, PartKind};
use specs::wire::store::{CopyState, WriteRequest};

use super::context::FileContext;
use super::outbox::{Outbox, WaitingPart};

/// The pause between questions grows with the age of the part, within these bounds.
const PAUSE_MIN: Millis = Millis(250);
const PAUSE_MAX: Millis = Millis(60_000);
/// How long the files of an ended attempt are retained while they have no second copy.
const RETAINED_MAX: Millis = Millis(24 * 3_600_000);
/// The end of an attempt waits this long for the state of its last checkpoint.
const LAST_CHECK_TIMEOUT: Millis = Millis(1_000);
/// The disk has to have space for this many further parts of the same size.
const FREE_PARTS_MIN: u64 = 2;

pub(super) struct Retention {
    context: FileContext,
    outbox: Arc<Outbox>,
    /// When the last part was sent, or the stores changed.
    changed_at: Instant,
    /// Whether the last checkpoint was checked after the attempt's end.
    is_end_checked: bool,
}

impl Retention {
    pub(super) fn new(context: FileContext, outbox: Arc<Outbox>) -> Self {
        Self { changed_at: context.env.clock.now(), context, outbox, is_end_checked: false }
    }

    /// Waits for the next part to send. None if there will be no further one.
    pub(super) async fn next_part(&mut self) -> Option<WaitingPart> {
        loop {
            let record = self.outbox.record().clone();
            let Some(first) = record.parts.first() else {
                if record.is_closed && record.retained.is_empty() {
                    return None;
                }
                self.wait().await;
                continue;
            };
            if first.part.kind == PartKind::End && !self.is_end_checked {
                self.is_end_checked = true;
                self.check(LAST_CHECK_TIMEOUT).await;
                continue;
            }
            // Otherwise a job that saves often would replace each checkpoint before it is copied.
            if first.part.kind == PartKind::Checkpoint && self.awaits_copy() && !record.is_closed {
                self.wait().await;
                continue;
            }
            return Some(first.clone());
        }
    }

    /// Call this when a store has taken the outbox's first part.
    pub(super) async fn handle_sent(&mut self, part: Part) {
        self.changed_at = self.context.env.clock.now();
        if part.folder.is_none() || !matches!(part.kind, PartKind::Checkpoint | PartKind::Result) {
            return self.outbox.remove_first().await;
        }
        let stores = &self.context.stores;
        let may_be_copied = part.home == stores.site && stores.addresses.borrow().len() > 1;
        self.outbox.awaits_copy.store(may_be_copied, Ordering::Relaxed);
        self.outbox.set_obstacle(None);
        let replaced = {
            let mut record = self.outbox.record();
            self.is_end_checked |= record.is_closed;
            let replaced = record.retained.extract_if(.., |it| it.part.kind == part.kind).next();
            let sent = record.parts.remove(0);
            record.retained.push(WaitingPart { part, ..sent });
            replaced
        };
        self.outbox.save_or_warn().await;
        self.outbox.remove_copy(replaced.map(|it| it.number)).await;
        self.release_unaffordable().await;
    }

    fn awaits_copy(&self) -> bool {
        self.outbox.awaits_copy.load(Ordering::Relaxed)
    }

    /// Returns after the next check, or when a part was added.
    async fn wait(&mut self) {
        let outbox = self.outbox.clone();
        if outbox.record().retained.is_empty() {
            outbox.awaits_copy.store(false, Ordering::Relaxed);
            if outbox.record().parts.is_empty() {
                outbox.sendable.notified().await;
            }
            return;
        }
        let env = self.context.env.clone();
        let age = env.clock.now().since(self.changed_at);
        let pause =
            if self.awaits_copy() { copying_pause(age) } else { age.clamp(PAUSE_MIN, PAUSE_MAX) };
        tokio::select! {
            () = outbox.sendable.notified(), if !self.awaits_copy() => return,
            () = env.sleep(pause) => {}
            Ok(()) = self.context.stores.addresses.changed() => self.changed_at = env.clock.now(),
        }
        self.check(PAUSE_MAX).await;
        self.release_unaffordable().await;
    }

    async fn check(&self, timeout: Millis) {
        let retained = self.outbox.record().retained.clone();
        let mut awaits_copy = false;
        for sent in retained {
            let write = WriteRequest::of_part(sent.part.clone());
            let asking = Box::pin(self.context.stores.check_copies(&write));
            let is_closed = self.outbox.record().is_closed;
            let answer = tokio::select! {
                answer = self.context.env.timeout(timeout, asking) => answer,
                // A store that does not answer must not delay the next part.
                () = self.outbox.sendable.notified(), if !is_closed && !self.awaits_copy() => return,
            };
            match answer {
                Ok(Ok(CopyState::Missing)) => self.queue_again(sent).await,
                Ok(Ok(CopyState::Copying)) => {
                    awaits_copy |= sent.part.home == self.context.stores.site
                }
                Ok(Ok(CopyState::Complete)) if is_closed => self.forget(&sent).await,
                Ok(Err(fault)) if is_refusal(&fault) && is_closed => self.forget(&sent).await,
                Ok(Err(fault)) if is_refusal(&fault) => self.release(&sent).await,
                Ok(Ok(CopyState::Single | CopyState::Complete) | Err(_)) | Err(_) => {}
            }
        }
        self.outbox.awaits_copy.store(awaits_copy, Ordering::Relaxed);
    }

    async fn queue_again(&self, sent: WaitingPart) {
        let kind = sent.part.kind;
        let has_newer = self.outbox.record().parts.iter().any(|it| it.part.kind == kind);
        if has_newer || sent.losses >= RESENDS_MAX {
            return self.release(&sent).await;
        }
        tracing::info!(lease = %self.outbox.lease(), %kind, "its home has lost a part; sending it again");
        {
            let mut record = self.outbox.record();
            record.retained.retain(|it| it.number != sent.number);
            let position = record.parts.partition_point(|it| it.number < sent.number);
            record.parts.insert(position, WaitingPart { losses: sent.losses + 1, ..sent });
        }
        self.context.wake.notify_one();
        self.outbox.save_or_warn().await;
    }

    /// Retained files must not fill the disk under running jobs.
    async fn release_unaffordable(&self) {
        let record = self.outbox.record().clone();
        let attempts = &self.context.attempts;
        let age = self.context.env.clock.now().since(self.changed_at);
        for sent in &record.retained {
            let is_result = sent.part.kind == PartKind::Result;
            let needed = if is_result { 0 } else { sent.bytes.saturating_mul(FREE_PARTS_MIN) };
            let lacks_space =
                attempts.is_nearly_full() || attempts.disk_free().is_some_and(|free| free < needed);
            if (lacks_space && !(is_result && self.awaits_copy()))
                || (record.is_closed && age >= RETAINED_MAX)
            {
                self.release(sent).await;
            }
        }
    }

    async fn release(&self, sent: &WaitingPart) {
        self.forget(sent).await;
        self.outbox.remove_copy(Some(sent.number)).await;
    }

    /// Its copy stays in the outbox, for the [cache](super::cache).
    async fn forget(&self, sent: &WaitingPart) {
        self.outbox.record().retained.retain(|it| it.number != sent.number);
        self.outbox.save_or_warn().await;
    }
}

/// True if the attempt has ended, and its files stay only because their second copy is delayed.
pub(super) fn is_only_retaining(outbox: &Outbox) -> bool {
    let record = outbox.record();
    record.is_closed
        && record.parts.is_empty()
        && !record.retained.is_empty()
        && !outbox.awaits_copy.load(Ordering::Relaxed)
}

/// Ends the retention, and waits until the files are deleted or in the cache.
pub(super) async fn give_up(env: &Env, outboxes: &[Arc<Outbox>]) {
    let retaining: Vec<_> = outboxes.iter().filter(|outbox| is_only_retaining(outbox)).collect();
    for outbox in &retaining {
        outbox.record().retained.clear();
        outbox.sendable.notify_one();
    }
    let deadline = env.clock.now().after(PAUSE_MAX);
    while env.clock.now() < deadline && !retaining.iter().all(|outbox| outbox.is_finished()) {
        env.sleep(PAUSE_MIN).await;
    }
}
