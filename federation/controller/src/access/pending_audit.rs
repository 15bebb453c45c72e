//! The audit entries that this controller has not yet sent to the log: refusals, and reads that it
//! answered without a leader.
//!
//! The first refusal of a kind is sent at once. Equal ones within [`WINDOW`] are counted, and sent
//! as one entry at its end. The number of kinds in a window is limited, so a client cannot fill the
//! log by varying its requests.

use std::collections::BTreeMap;

use fabric_quic::token::hide_tokens;
use federation_core::{Audited, CountedRefusal, RefusedRequest};
use parking_lot::Mutex;
use specs::fault::FaultCode;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::Actor;
use tokio::sync::Notify;

use crate::request::ClientRequest;

pub(crate) const WINDOW: Millis = Millis(10_000);
/// Beyond this many kinds of one sender, its refusals are counted without their objects.
const KINDS_PER_ACTOR_MAX: usize = 100;
/// Beyond this many kinds, refusals are counted without their senders too.
const KINDS_MAX: usize = 2_000;
/// Beyond this many kinds, refusals are counted without their claims.
const KINDS_WITH_CLAIMS_MAX: usize = 100;
const OBJECT_BYTES_MAX: usize = 200;
const CLAIMS_BYTES_MAX: usize = 2_000;
/// Most reads that wait for a leader.
const READS_MAX: usize = 1_000;

specs::message! {
    /// The body of `audit.record`.
    #[derive(Default)]
    pub struct AuditBatch {
        1 => refusals: Vec<CountedRefusal>,
        /// Envelopes without commands.
        2 => reads: Vec<Audited>,
    }
}

#[derive(Default)]
pub(crate) struct PendingAudit {
    inner: Mutex<PendingEntries>,
    /// Signalled when there is an entry to send at once.
    pub(crate) wakeup: Notify,
}

specs::collections!(PendingAudit: inner.lock());

#[derive(Default)]
struct PendingEntries {
    refusals: BTreeMap<RefusedRequest, Tally>,
    kinds_per_actor: BTreeMap<Actor, usize>,
    reads: Vec<Audited>,
}

specs::collections!(PendingEntries: refusals, kinds_per_actor, reads);

/// The unsent refusals of one kind.
struct Tally {
    count: u32,
    first_at: Timestamp,
    /// One of this kind has been sent in the current window.
    is_repeat: bool,
}

impl PendingAudit {
    pub(crate) fn add_refusal(
        &self,
        request: &ClientRequest,
        object: &str,
        claims: &str,
        code: FaultCode,
        at: Timestamp,
    ) {
        // A user may have put a token in the place of a name.
        let object = hide_tokens(object);
        let refused = RefusedRequest {
            actor: request.actor(),
            gateway: request.gateway.clone(),
            method: request.method,
            object: object[..object.floor_char_boundary(OBJECT_BYTES_MAX)].to_owned(),
            code,
            claims: claims[..claims.floor_char_boundary(CLAIMS_BYTES_MAX)].to_owned(),
        };
        if self.inner.lock().add(CountedRefusal { request: refused, at, count: 1 }) {
            self.wakeup.notify_one();
        }
    }

    /// Returns false if too many reads are unrecorded.
    pub(crate) fn add_read(&self, read: Audited) -> bool {
        let mut pending = self.inner.lock();
        if pending.reads.len() >= READS_MAX {
            return false;
        }
        pending.reads.push(read);
        self.wakeup.notify_one();
        true
    }

    /// Takes the entries that are due. At the end of a window, that includes the counted repeats.
    pub(crate) fn take(&self, ends_window: bool) -> AuditBatch {
        let mut pending = self.inner.lock();
        let mut batch =
            AuditBatch { refusals: Vec::new(), reads: std::mem::take(&mut pending.reads) };
        for (request, tally) in &mut pending.refusals {
            if tally.count > 0 && (ends_window || !tally.is_repeat) {
                let count = std::mem::take(&mut tally.count);
                batch.refusals.push(CountedRefusal {
                    request: request.clone(),
                    at: tally.first_at,
                    count,
                });
                tally.is_repeat = true;
            }
        }
        if ends_window {
            pending.refusals.clear();
            pending.kinds_per_actor.clear();
        }
        batch.refusals.sort_by_key(|refusal| refusal.at);
        batch
    }

    /// Takes back a batch that did not reach the log.
    pub(crate) fn restore(&self, batch: AuditBatch) {
        let mut pending = self.inner.lock();
        pending.reads.extend(batch.reads);
        for refusal in batch.refusals {
            if let Some(tally) = pending.refusals.get_mut(&refusal.request) {
                tally.is_repeat = false;
            }
            pending.add(refusal);
        }
    }
}

impl PendingEntries {
    /// Returns true if the refusal is the first of its kind in this window.
    fn add(&mut self, refusal: CountedRefusal) -> bool {
        let mut request = refusal.request;
        if !self.refusals.contains_key(&request) {
            if self.refusals.len() >= KINDS_WITH_CLAIMS_MAX {
                request.claims.clear();
            }
            if self.refusals.len() >= KINDS_MAX {
                request.actor = Actor::default();
                request.gateway = None;
                request.object.clear();
            }
            let kinds = self.kinds_per_actor.entry(request.actor.clone()).or_default();
            *kinds += 1;
            if *kinds > KINDS_PER_ACTOR_MAX {
                request.object.clear();
            }
        }
        let new = Tally { count: 0, first_at: refusal.at, is_repeat: false };
        let tally = self.refusals.entry(request).or_insert(new);
        if tally.count == 0 {
            tally.first_at = refusal.at;
        }
        tally.count = tally.count.saturating_add(refusal.count);
        !tally.is_repeat
    }
}

#[cfg(test)]
mod tests {
    use fabric_quic::identity::Identity;
    use specs::id::KeyId;
    use specs::wire::method::Method;

    use super::*;

    fn refuse(pending: &PendingAudit, key: u128, object: &str) {
        let request =
            ClientRequest::own(Identity::Anonymous, KeyId(key), Method::JobShow, Vec::new());
        pending.add_refusal(&request, object, "", FaultCode::NotFound, Timestamp(1));
    }

    fn counts(batch: &AuditBatch) -> Vec<u32> {
        batch.refusals.iter().map(|refusal| refusal.count).collect()
    }

    #[test]
    fn repeats_are_counted_until_the_window_ends() {
        let pending = PendingAudit::default();
        refuse(&pending, 1, "job/a");
        assert_eq!(counts(&pending.take(false)), [1]);
        (0..5).for_each(|_| refuse(&pending, 1, "job/a"));
        assert!(pending.take(false).refusals.is_empty());
        assert_eq!(counts(&pending.take(true)), [5]);
    }

    #[test]
    fn varied_requests_make_a_bounded_number_of_entries() {
        let pending = PendingAudit::default();
        for number in 0..30_000 {
            refuse(&pending, number % 3_000, &format!("job/{number}"));
        }
        let batch = pending.take(true);
        assert!(batch.refusals.len() <= KINDS_MAX + 1);
        assert_eq!(counts(&batch).iter().sum::<u32>(), 30_000);
    }

    #[test]
    fn a_failed_batch_is_sent_again() {
        let pending = PendingAudit::default();
        refuse(&pending, 1, "job/a");
        pending.restore(pending.take(false));
        assert_eq!(counts(&pending.take(false)), [1]);
    }
}
