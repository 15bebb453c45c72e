//! Exchanges batches of records. A host has one unanswered batch for each home.

use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::id::SiteId;
use specs::unit::{Millis, Timestamp};
use specs::usage::{
    BATCH_RECORDS_MAX, BatchReceipt, BilledAttempt, RecordStatus, TaggedRecord, UsageDispute,
    UsageRecord, UsageTags,
};

use super::{closes, journal};
use crate::apply::effect::Effects;
use crate::apply::usage::{self, ExtraUsage};
use crate::command::{AnswerBatch, Reply, SettleBatch};
use crate::rules::metering::batches::{is_new, outbox_for};
use crate::rules::metering::closes::closed_until;
use crate::state::State;
use crate::state::metering::{LoanKey, OutboxKey, UnbilledLoan};

/// The disputes with one peer that the state keeps. The journal has all.
const DISPUTES_MAX: usize = 16;
/// The months whose batches a later one can continue.
const MONTHS_MAX: usize = 24;

/// At the host: queues the record of a guest.
pub(super) fn enqueue(state: &mut State, record: TaggedRecord) {
    let home = record.record.attempt.home.clone();
    // The revision jumps with a restore.
    let number = state.revision.0.max(state.usage.last_queued + 1);
    state.agreed.usage.0.last_queued = number;
    let is_first = outbox_for(state, &home).next().is_none();
    state.agreed.outbox.insert(OutboxKey { home: home.clone(), number }, record);
    if is_first {
        begin_batch(state, &home);
    }
}

fn begin_batch(state: &mut State, home: &SiteId) {
    let month = outbox_for(state, home).next().map(|(_, it)| it.record.month()).unwrap_or_default();
    let oldest = outbox_for(state, home).take(BATCH_RECORDS_MAX);
    let count = oldest.take_while(|(_, it)| month.contains(it.record.period.start)).count();
    let mut settlement = state.agreed.settlements.take(home).unwrap_or_default();
    settlement.batch_records = u32::try_from(count).unwrap_or(0);
    state.agreed.settlements.insert(home.clone(), settlement);
}

/// At the host.
pub(crate) fn settle(state: &mut State, fx: &mut Effects, command: &SettleBatch) -> Reply {
    let SettleBatch { home, receipt, at } = command;
    let count = state.settlements.get(home).map_or(0, |it| it.batch_records as usize);
    let keys: Vec<_> = outbox_for(state, home).take(count).map(|(key, _)| key.clone()).collect();
    if keys.first().is_none_or(|key| key.number != receipt.number) {
        return Reply::NoOp("the batch is not the current one");
    }
    let records: Vec<_> = keys.iter().filter_map(|key| state.agreed.outbox.take(key)).collect();
    note_settled(state, home, &records, receipt.number);
    if let Some(gap) = state.agreed.batch_gaps.get_mut(home) {
        gap.first_lent.get_or_insert(receipt.number);
    }
    store(state, fx, home, records, receipt, *at);
    begin_batch(state, home);
    Reply::Done
}

/// At the host: the next batch of the month names the latest one.
pub(super) fn note_settled(
    state: &mut State,
    home: &SiteId,
    records: &[TaggedRecord],
    number: u64,
) {
    let Some(first) = records.first() else { return };
    let mut settlement = state.agreed.settlements.take(home).unwrap_or_default();
    let last = settlement.last_batches.entry(first.record.month().start).or_default();
    *last = number.max(*last);
    if settlement.last_batches.len() > MONTHS_MAX {
        settlement.last_batches.pop_first();
    }
    state.agreed.settlements.insert(home.clone(), settlement);
}

/// At the home.
pub(crate) fn answer(state: &mut State, fx: &mut Effects, command: &AnswerBatch) -> Reply {
    let AnswerBatch { host, batch, at } = command;
    let disputes = &batch.receipt.disputes;
    let has_loans = (0..).zip(&batch.records).all(|(position, record)| {
        let is_open = record.period.start >= closed_until(state, host);
        disputes.contains_key(&position)
            || (is_open && state.unbilled.contains(&LoanKey::of(&record.attempt)))
    });
    if !is_new(state, host, batch) || !has_loans || !state.peers.contains(host) {
        return Reply::NoOp("the batch is answered, or its loans were closed");
    }
    let mut records = Vec::new();
    for (position, record) in (0..).zip(&batch.records) {
        let tags = bill_loan(state, record, !disputes.contains_key(&position));
        records.push(TaggedRecord {
            record: record.clone(),
            tags,
            status: RecordStatus::Provisional,
        });
    }
    // After a change of the host's key, the new batch may have the lower number.
    if let Some(settlement) = state.agreed.settlements.get_mut(host) {
        settlement.receipt = None;
    }
    note_answered(state, host, &batch.receipt);
    if let Some(gap) = state.agreed.batch_gaps.get_mut(host) {
        gap.first_borrowed.get_or_insert(batch.receipt.number);
    }
    store(state, fx, host, records, &batch.receipt, *at);
    Reply::Done
}

/// At the home: counts a record against its loan, and returns the loan's tags.
pub(super) fn bill_loan(
    state: &mut State,
    record: &UsageRecord,
    is_accepted: bool,
) -> Option<Arc<UsageTags>> {
    let key = LoanKey::of(&record.attempt);
    let loan = state.agreed.unbilled.get_mut(&key).filter(|loan| loan.is_signed)?;
    loan.note_record(record, is_accepted);
    let tags = loan.tags.clone();
    if record.is_last
        && let Some(loan) = state.agreed.unbilled.take(&key)
    {
        count_overstay(state, &loan);
    }
    Some(tags)
}

/// At the home: counts for fair share what the host has billed beyond the reported run time.
fn count_overstay(state: &mut State, loan: &UnbilledLoan) {
    let Some(at) = loan.ended_at.filter(|_| loan.counts_allocation) else { return };
    let milli = loan.attempt.gpu_milli;
    let span = Millis(loan.billed_gpu_micros / milli.max(1)).minus(loan.ran.length());
    let extra = ExtraUsage { class: Some(&loan.attempt.class), milli, span };
    usage::record_extra(state, &loan.tags.account, &extra, at);
}

/// At the home: keeps the answer to the latest batch.
pub(super) fn note_answered(state: &mut State, host: &SiteId, receipt: &BatchReceipt) {
    let mut settlement = state.agreed.settlements.take(host).unwrap_or_default();
    if settlement.receipt.as_ref().is_none_or(|last| last.number <= receipt.number) {
        settlement.receipt = Some(receipt.clone());
    }
    state.agreed.settlements.insert(host.clone(), settlement);
}

/// Appends an answered batch to the journal.
pub(super) fn store(
    state: &mut State,
    fx: &mut Effects,
    peer: &SiteId,
    mut records: Vec<TaggedRecord>,
    receipt: &BatchReceipt,
    at: Timestamp,
) {
    let mut disputes = Vec::new();
    for (position, tagged) in (0..).zip(&mut records) {
        let Some(reason) = receipt.disputes.get(&position) else {
            tagged.status = RecordStatus::Countersigned;
            continue;
        };
        tagged.status = RecordStatus::Disputed;
        let BilledAttempt { home, host, job, epoch, .. } = &tagged.record.attempt;
        let text =
            format!("{home} disputes a record of {host} for {job}, attempt {epoch}: {reason:.256}");
        disputes.push(UsageDispute { at, text });
    }
    if let Some(settlement) = state.agreed.settlements.get_mut(peer) {
        settlement.disputes.extend(disputes);
        settlement.disputes.drain(..settlement.disputes.len().saturating_sub(DISPUTES_MAX));
    }
    if let Some(first) = records.first() {
        closes::note_batch(state, peer, &first.record, receipt);
    }
    journal::append(state, fx, records, Some(receipt.clone()));
}
