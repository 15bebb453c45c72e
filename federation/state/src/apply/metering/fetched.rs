//! Stores what a restored site fetches from a peer: first the attempts that the two sites have not
//! settled, and then the signed batches. Since `ClusterVersion::COPIES`.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

use specs::id::{Revision, SiteId};
use specs::unit::Timestamp;
use specs::usage::{
    Consumption, Efficiency, RecordStatus, TaggedRecord, TimeSpan, UsageEntry, UsageTags,
};

use super::{batches, restored};
use crate::apply::effect::Effects;
use crate::command::{RecoverUsage, Reply};
use crate::rules::metering::batches::outbox_for;
use crate::rules::metering::{attempts, prices, tariffs};
use crate::state::State;
use crate::state::metering::{LoanKey, MeteredDay, UnbilledLoan};
use crate::state::restore::{AttemptDay, BatchGap, FetchStage};

pub(crate) fn store(state: &mut State, fx: &mut Effects, command: &RecoverUsage) -> Reply {
    let RecoverUsage { peer, step, stage, .. } = command;
    let gap =
        state.batch_gaps.get(peer).filter(|it| it.step == *step && state.peers.contains(peer));
    let Some(gap) = gap.copied() else { return Reply::NoOp("the fetch is outdated") };
    if !command.unsettled.is_empty() {
        add_loans(state, command, gap);
        add_estimates(state, command, gap);
    }
    if let Some(batch) = &command.batch {
        add_batch(state, fx, command, batch.clone(), gap);
    }
    if *stage == FetchStage::Complete {
        state.agreed.batch_gaps.remove(peer);
        restored::finalize(state, fx);
        return Reply::Done;
    }
    state.agreed.batch_gaps.insert(peer.clone(), BatchGap { stage: *stage, step: step + 1, ..gap });
    if *stage == FetchStage::Deferred {
        restored::finalize(state, fx);
    }
    Reply::Done
}

/// At the home: takes the host's word for the loans that are newer than the backup.
fn add_loans(state: &mut State, command: &RecoverUsage, gap: BatchGap) {
    for tagged in command.unsettled.iter().filter(|it| it.record.attempt.host == command.peer) {
        let attempt = &tagged.record.attempt;
        let key = LoanKey::of(attempt);
        let is_known =
            state.jobs.get(&attempt.job).is_some_and(|it| it.attempt(attempt.epoch).is_some());
        if is_known || state.unbilled.contains(&key) {
            continue;
        }
        let Some(tags) = own_tags(state, tagged) else { continue };
        let loan = UnbilledLoan {
            counts_allocation: false,
            attempt: attempt.clone(),
            tags,
            is_signed: true,
            placed_in: Revision(0),
            placed_at: tagged.record.period.start.max(gap.since),
            ended_at: Some(command.at.after(state.longest_terms().release_peer_after())),
            ran: TimeSpan::default(),
            billed_until: Timestamp(0),
            billed_gpu_micros: 0,
        };
        state.agreed.unbilled.insert(key, loan);
    }
}

/// At the home: the tags of a loan that the backup lacks.
fn own_tags(state: &State, tagged: &TaggedRecord) -> Option<Arc<UsageTags>> {
    Some(prices::with_restored_price(state, &tagged.record.attempt, job_tags(state, tagged)?))
}

/// The tags of the job, or the host's if the backup lacks the job.
fn job_tags(state: &State, tagged: &TaggedRecord) -> Option<Arc<UsageTags>> {
    if let Some(job) = state.jobs.get(&tagged.record.attempt.job) {
        let mut tags = attempts::tags(&job.spec(), &job.submitter, job.order);
        Arc::make_mut(&mut tags).alias = tagged.tags.as_ref().and_then(|it| it.alias);
        return Some(tags);
    }
    // Any purge of the account hides the records of a job that may be older than the backup.
    let restore = state.last_restore.filter(|it| it.newest_job < Some(tagged.record.attempt.job));
    let admitted_in = restore.map_or(Revision(0), |it| it.revision);
    let mut tags = tagged.tags.as_deref()?.clone();
    if let Some(alias) = tags.alias.filter(|alias| *alias != 0)
        && let Some((account, _)) = state.identities.iter().find(|(_, it)| it.uid == alias)
    {
        tags.account.clone_from(account);
    }
    Some(Arc::new(UsageTags { admitted_in, is_purged: false, kind: None, ..tags }))
}

/// At the host: takes the home's count for the time of which this site has no measurement.
fn add_estimates(state: &mut State, command: &RecoverUsage, gap: BatchGap) {
    // An estimate could be older than that batch, and have the same time.
    if gap.first_lent.is_some() {
        return;
    }
    let queued = outbox_for(state, &command.peer).map(|(_, it)| &it.record.attempt);
    let running = state.meters.values().map(|meter| &meter.attempt);
    let current: BTreeSet<LoanKey> = queued.chain(running).map(LoanKey::of).collect();
    for TaggedRecord { record, tags, .. } in &command.unsettled {
        if record.attempt.home != command.peer || current.contains(&LoanKey::of(&record.attempt)) {
            continue;
        }
        let key = AttemptDay::of(record);
        let measured = state.restored_usage.get(&key).map(|it| &it.record);
        let attempt = &measured.unwrap_or(record).attempt;
        let period = record.period.intersection(TimeSpan::day_of(key.day));
        let gpu_micros = period.length().0.saturating_mul(attempt.gpu_milli);
        let day = MeteredDay { period, consumption: Consumption::default().over(gpu_micros) };
        let record = tariffs::record_of(state, attempt, day, Efficiency::default());
        if measured.is_none_or(|measured| restored::exceeds(&record, measured)) {
            let estimate =
                TaggedRecord { record, tags: tags.clone(), status: RecordStatus::Provisional };
            state.agreed.restored_usage.insert(key, estimate);
        }
    }
}

fn add_batch(
    state: &mut State,
    fx: &mut Effects,
    command: &RecoverUsage,
    batch: UsageEntry,
    gap: BatchGap,
) {
    let peer = &command.peer;
    let UsageEntry { mut records, receipt: Some(receipt), .. } = batch else { return };
    let is_lent = records.first().is_some_and(|it| it.record.attempt.home == *peer);
    let current = outbox_for(state, peer).next().map(|(key, _)| key.number);
    let first_exchanged = if is_lent { gap.first_lent.or(current) } else { gap.first_borrowed };
    if first_exchanged.is_some_and(|first| receipt.number >= first) {
        return;
    }
    if is_lent {
        remove_billed_usage(state, peer, &records);
        batches::note_settled(state, peer, &records, receipt.number);
        state.agreed.usage.0.last_queued = state.usage.last_queued.max(receipt.number);
    } else {
        for (position, tagged) in (0..).zip(&mut records) {
            let is_accepted = !receipt.disputes.contains_key(&position);
            tagged.tags = batches::bill_loan(state, &tagged.record, is_accepted)
                .or_else(|| own_tags(state, tagged));
        }
        batches::note_answered(state, peer, &receipt);
    }
    batches::store(state, fx, peer, records, &receipt, command.at);
}

/// At the host: these records replace what the restore has counted for their days.
fn remove_billed_usage(state: &mut State, home: &SiteId, records: &[TaggedRecord]) {
    let mut billed = BTreeMap::new();
    for TaggedRecord { record, .. } in records {
        let until = if record.is_last {
            Timestamp(u64::MAX)
        } else {
            TimeSpan::day_of(record.period.start).end
        };
        let days = AttemptDay::of(record)..AttemptDay::new(&record.attempt, until);
        for (key, _) in state.restored_usage.clone().range(days) {
            state.agreed.restored_usage.remove(key);
        }
        billed.insert((record.attempt.job, record.attempt.epoch), until);
    }
    for (id, restored) in state.restored_meters.clone().iter() {
        let attempt = &restored.meter.attempt;
        if let Some(until) = billed.get(&(attempt.job, attempt.epoch))
            && attempt.home == *home
            && let Some(restored) = state.agreed.restored_meters.get_mut(id)
        {
            restored.billed_until = restored.billed_until.max(*until);
        }
    }
}
