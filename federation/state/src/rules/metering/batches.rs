//! The batch that a host sends, and the records of it that a home disputes.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::id::{Revision, SiteId};
use specs::site::{Terms, surely_over};
use specs::unit::{MicroEuro, Millis, Timestamp};
use specs::usage::{
    BATCH_RECORDS_MAX, BatchReceipt, BilledAttempt, DAY, TaggedRecord, TimeSpan, UsageBatch,
    UsageRecord, millionths_text,
};

use crate::state::State;
use crate::state::metering::{LoanKey, OutboxKey, UnbilledLoan};

/// The clocks of a home's controllers may differ by this much.
pub(super) const CLOCK_SKEW_MAX: Millis = Millis(900_000);
/// The clock of one controller may be set back by this much during a loan.
const CLOCK_STEP_MAX: Millis = Millis(5_000);
/// A host may bill temporary nodes for this long after their loan. They have a day for their files.
const OVERSTAY_MAX: Millis = Millis(2 * DAY.0);
/// A home waits this long after a loan's end for its records.
const RECORD_WAIT: Millis = Millis(35 * DAY.0);

/// The unanswered records for a home, oldest first.
pub fn outbox_for<'a>(
    state: &'a State,
    home: &SiteId,
) -> impl Iterator<Item = (&'a OutboxKey, &'a TaggedRecord)> + use<'a> {
    let [first, last] = [0, u64::MAX].map(|number| OutboxKey { home: home.clone(), number });
    state.outbox.range(first..=last)
}

/// The batch that the home has to answer next, without a signature.
#[must_use]
pub fn current_batch(state: &State, home: &SiteId) -> Option<UsageBatch> {
    let settlement = state.settlements.get(home)?;
    let (key, first) = outbox_for(state, home).next()?;
    let previous = settlement.last_batches.get(&first.record.month().start).copied().unwrap_or(0);
    let records = outbox_for(state, home).take(settlement.batch_records as usize);
    Some(UsageBatch {
        receipt: BatchReceipt { number: key.number, previous, ..BatchReceipt::default() },
        records: records.map(|(_, it)| it.record.clone()).collect(),
    })
}

/// The home's answer to the host's last batch.
pub fn last_receipt<'a>(state: &'a State, host: &SiteId) -> Option<&'a BatchReceipt> {
    state.settlements.get(host)?.receipt.as_ref()
}

/// True if the batch is well formed, and later than all that the home has answered.
pub fn is_new(state: &State, host: &SiteId, batch: &UsageBatch) -> bool {
    let Some(month) = batch.records.first().map(UsageRecord::month) else { return false };
    let last = last_receipt(state, host).map(|last| last.number);
    let number = Some(batch.receipt.number);
    // A thief of a replaced key may have chosen any number.
    let is_of_replaced_key = state.peers.get(host).is_some_and(|it| it.keys.last_batch == last);
    (last < number || (is_of_replaced_key && last != number))
        && batch.records.len() <= BATCH_RECORDS_MAX
        && batch.records.iter().all(|UsageRecord { attempt, period, .. }| {
            attempt.host == *host && state.is_own(&attempt.home) && month.contains(period.start)
        })
}

/// The reasons to dispute records, by their position. Loans up to the revision `reign` were placed
/// by another leader's clock.
pub fn disputes(
    state: &State,
    batch: &UsageBatch,
    at: Timestamp,
    reign: Revision,
) -> BTreeMap<u32, String> {
    let mut loans = BTreeMap::new();
    let mut disputes = BTreeMap::new();
    for (position, record) in (0..).zip(&batch.records) {
        let key = LoanKey::of(&record.attempt);
        let entry = loans.entry(key).or_insert_with_key(|key| state.unbilled.get(key).cloned());
        let Some(loan) = entry.as_mut().filter(|loan| loan.is_signed) else {
            disputes.insert(position, "the home has no unbilled loan for this attempt".into());
            continue;
        };
        let skew = if loan.placed_in <= reign { CLOCK_SKEW_MAX } else { CLOCK_STEP_MAX };
        let overstay = if loan.counts_allocation { OVERSTAY_MAX } else { Millis::ZERO };
        let lent_until = loan.ended_at.map_or(at, |end| end.after(overstay.min(at.since(end))));
        let reason = objection(loan, record, lent_until.after(skew));
        loan.note_record(record, reason.is_none());
        disputes.extend(reason.map(|reason| (position, reason)));
        entry.take_if(|_| record.is_last);
    }
    disputes
}

fn objection(loan: &UnbilledLoan, record: &UsageRecord, lent_until: Timestamp) -> Option<String> {
    let billed = &record.attempt;
    let lent = &loan.attempt;
    if billed.gpu_milli != lent.gpu_milli || billed.class != lent.class {
        return Some(format!(
            "it bills {}, but the loan had {}",
            gpus_text(billed),
            gpus_text(lent)
        ));
    }
    if billed.price != lent.price {
        let [billed, lent] = [billed.price, lent.price].map(price_text);
        return Some(format!("it bills {billed}, but the loan had {lent}"));
    }
    if record.period.start < loan.billed_until {
        return Some("its day is billed already".into());
    }
    let gpu_micros = loan.billed_gpu_micros.saturating_add(record.gpu_micros);
    let billed_for = Millis(gpu_micros / lent.gpu_milli.max(1));
    let lent_for = lent_until.since(loan.placed_at);
    (billed_for > surely_over(lent_for)).then(|| {
        let [billed, lent] = [billed_for, lent_for].map(|span| span.0.div_ceil(1_000));
        format!("it bills {billed} s in total, but the loan lasted at most {lent} s")
    })
}

fn gpus_text(attempt: &BilledAttempt) -> String {
    format!("{} {} GPUs", millionths_text(attempt.gpu_milli.saturating_mul(1_000)), attempt.class)
}

fn price_text(price: Option<MicroEuro>) -> String {
    price
        .map_or_else(|| "no price".into(), |it| format!("a price of {} EUR", millionths_text(it.0)))
}

/// The ended loans whose records will not come, because their host has lost them.
pub fn overdue(state: &State, at: Timestamp) -> Vec<LoanKey> {
    let overdue = state.unbilled.iter().filter(|(key, loan)| {
        loan.ended_at.is_some_and(|end| at.since(end) > RECORD_WAIT)
            && state.peers.get(&key.host).is_none_or(|peer| peer.suspicion.is_none())
    });
    overdue.map(|(key, _)| key.clone()).collect()
}

/// When a host whose loans are reclaimed now was last heard.
pub(crate) fn last_heard(terms: &Terms, at: Timestamp) -> Timestamp {
    at.before(terms.release_peer_after().plus(terms.suspect_peer_after))
}

impl UnbilledLoan {
    pub(crate) fn note_record(&mut self, record: &UsageRecord, is_accepted: bool) {
        self.billed_until = self.billed_until.max(TimeSpan::day_of(record.period.start).end);
        if is_accepted {
            self.billed_gpu_micros = self.billed_gpu_micros.saturating_add(record.gpu_micros);
        }
    }
}
