//! At the home: remembers each loan until its host has billed it.

use alloc::sync::Arc;

use specs::id::JobId;
use specs::unit::Timestamp;
use specs::usage::{BilledAttempt, Consumption, Efficiency, RecordStatus, TaggedRecord, TimeSpan};
use specs::version::ClusterVersion;
use specs::wire::agent::Ending;
use specs::wire::peer::GuestPhase;

use super::journal;
use crate::apply::attempt_end::AttemptEnd;
use crate::apply::effect::Effects;
use crate::command::LoanPlan;
use crate::rules::fits;
use crate::rules::metering::{attempts, batches, prices, tariffs};
use crate::state::metering::{LoanKey, UnbilledLoan};
use crate::state::{JobPhase, State};

/// Fixes the terms of the job's new loan.
pub(crate) fn open(state: &mut State, job: JobId, plan: &LoanPlan, at: Timestamp) {
    if let Some(mut loan) = new_loan(state, job, at) {
        loan.tags = prices::with_price(state, &loan.attempt, loan.tags);
        if state.isolation().withholds_names {
            // A user id is never reused, so a restored home can resolve it. An account without one
            // takes that of its nearest ancestor.
            let uids =
                loan.tags.account.line().filter_map(|it| Some(state.identities.get(&it)?.uid));
            let uid = uids.filter(|uid| *uid != 0).last().unwrap_or(0);
            Arc::make_mut(&mut loan.tags).alias = Some(uid);
        }
        loan.counts_allocation = state.version >= ClusterVersion::SHARED_ENGINES
            && fits::has_temporary_nodes(state, plan);
        state.agreed.unbilled.insert(LoanKey::of(&loan.attempt), loan);
    }
}

pub(super) fn new_loan(state: &State, job: JobId, at: Timestamp) -> Option<UnbilledLoan> {
    let job = state.jobs.get(&job).filter(|_| state.version >= ClusterVersion::USAGE)?;
    let JobPhase::Loaned(loan) = &job.phase else { return None };
    let class = &loan.slots.first()?.class;
    let spec = job.spec();
    let is_running = loan.phase == GuestPhase::Running;
    Some(UnbilledLoan {
        attempt: BilledAttempt {
            home: state.own()?.clone(),
            host: loan.peer.clone(),
            job: job.id,
            epoch: job.epoch,
            class: class.clone(),
            gpu_milli: attempts::gpu_milli(&spec),
            price: tariffs::price(state, &loan.peer, class),
        },
        tags: attempts::tags(&spec, &job.submitter, job.order),
        is_signed: tariffs::peer_gpu_watts(state, &loan.peer).is_some(),
        placed_in: state.revision,
        placed_at: at,
        ended_at: None,
        ran: if is_running {
            TimeSpan { start: at, ..TimeSpan::ALWAYS }
        } else {
            TimeSpan::default()
        },
        billed_until: Timestamp(0),
        billed_gpu_micros: 0,
        counts_allocation: false,
    })
}

/// `started_at` is by the clock of one of the host's nodes.
pub(crate) fn handle_start(state: &mut State, key: &LoanKey, started_at: Timestamp, at: Timestamp) {
    let Some(loan) = state.agreed.unbilled.get_mut(key) else { return };
    if started_at != Timestamp(0) && loan.ran == TimeSpan::default() && loan.ended_at.is_none() {
        loan.ran = TimeSpan { start: started_at.min(at).max(loan.placed_at), ..TimeSpan::ALWAYS };
    }
}

pub(crate) fn handle_end(
    state: &mut State,
    fx: &mut Effects,
    key: &LoanKey,
    end: &AttemptEnd,
    at: Timestamp,
) {
    let Some(mut loan) = state.agreed.unbilled.take(key) else { return };
    loan.ended_at = Some(at);
    if end.started_at != Timestamp(0) {
        let ran = end.ended_at.since(end.started_at).min(at.since(loan.placed_at));
        loan.ran = TimeSpan::starting(loan.ran.start.min(at.before(ran)), ran);
    } else if end.outcome.ending == Ending::Lost {
        loan.ran.end = loan.ran.end.min(batches::last_heard(&state.longest_terms(), at));
    } else if !(loan.counts_allocation && end.outcome.is_billed) {
        // It never started.
        return;
    }
    if loan.is_signed {
        state.agreed.unbilled.insert(key.clone(), loan);
    } else {
        record_estimate(state, fx, &loan, at);
    }
}

/// Makes the home's estimate final, for a loan whose host sends no records.
pub(super) fn record_estimate(
    state: &mut State,
    fx: &mut Effects,
    loan: &UnbilledLoan,
    at: Timestamp,
) {
    for day in loan.estimate(at, Consumption::default()) {
        let record = tariffs::record_of(state, &loan.attempt, day, Efficiency::default());
        let tags = Some(loan.tags.clone());
        journal::append_unsigned(
            state,
            fx,
            TaggedRecord { record, tags, status: RecordStatus::Unsigned },
        );
    }
}
