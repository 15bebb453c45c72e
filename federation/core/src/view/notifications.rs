//! The jobs and budgets that the sender of notifications reads, and their recipients.

use alloc::format;
use alloc::string::String;

use federation_state::rules::access::{Principal, principal_by_name};
use federation_state::rules::group_rights::check_member;
use federation_state::rules::metering::budgets::period_of;
use federation_state::rules::metering::credits::credits_within;
use federation_state::state::access::User;
use federation_state::state::{Job, State};
use specs::id::{AccountId, Epoch, UserId};
use specs::job::JobSpec;
use specs::job::notify::NotifyEvent;
use specs::unit::{Millis, Timestamp};
use specs::usage::Budget;
use specs::version::ClusterVersion;
use specs::wire::agent::{Cause, Outcome};
use specs::wire::client::{NotifyChannel, UserRole};
use specs::wire::listing::JobStatus;
use specs::wire::notification::{LowBudget, Recipient, WatchedJob, WatchedState, is_email_address};

use super::client::job_view;
use super::job_cost::WARNING_PERCENT;
use super::redaction::Redaction;

const NAME_CHARS_MAX: usize = 100;
const REASON_CHARS_MAX: usize = 500;
/// For this long after a new month or a credit, the leader may still have the earlier count.
const RENEWAL_SPAN: Millis = Millis(15_000);

/// None unless the user sends notifications.
#[must_use]
pub fn sender_channel(user: &User) -> Option<NotifyChannel> {
    user.sends.filter(|_| user.rights.role == UserRole::Gateway)
}

/// None for a job that requests no message.
#[must_use]
pub fn watched_job(state: &State, job: &Job, at: Timestamp) -> Option<WatchedJob> {
    if job.spec.notify() == 0 {
        return None;
    }
    let owner = owner_of(state, job);
    let mut view = job_view(state, job, None);
    if let Some(owner) = &owner {
        view = Redaction::new(state, owner).job(view);
    }
    let started = job.attempts.iter().rev().filter(|it| it.started_at != Timestamp::ZERO);
    let mut requeued = started.clone().filter(|it| it.epoch < job.epoch || job.is_queued());
    let stalled = requeued
        .clone()
        .find(|it| it.outcome.as_ref().and_then(Outcome::cause) == Some(Cause::Stalled));
    let script = view.spec.script.as_deref();
    let script_name = script.map(|it| it.job_name.as_str()).filter(|name| !name.is_empty());
    Some(WatchedJob {
        status: JobStatus::from(&view),
        name: script_name.unwrap_or(view.spec.name()).chars().take(NAME_CHARS_MAX).collect(),
        account: job.account(),
        admitted_in: job.order,
        array: view.spec.array,
        array_index: job.array_index,
        notify: view.spec.notify,
        state: watched_state(job),
        reason: view.reason.chars().take(REASON_CHARS_MAX).collect(),
        host: view.host,
        started_at: started.map(|attempt| attempt.started_at).next(),
        ended_at: job.ended_at(),
        requeued: requeued.next().map_or(Epoch(0), |attempt| attempt.epoch),
        stalled: stalled.map_or(Epoch(0), |attempt| attempt.epoch),
        recipient: owner.and_then(|it| recipient(&it.user, state.users.get(&it.user)?, at)),
        script_number: script.map(|script| script.first_number),
        has_open_transfers: job.has_ended() && has_open_transfers(state, job),
        gaps: view.gaps,
    })
}

fn has_open_transfers(state: &State, job: &Job) -> bool {
    let mut exports = state.bucket_tasks_of(job.order, Some(job.id));
    state.file_waits.contains(&job.id) || exports.any(|(_, export)| export.state.is_open())
}

/// None while enough is left.
#[must_use]
pub fn low_budget(
    state: &State,
    account: &AccountId,
    budget: Budget,
    at: Timestamp,
) -> Option<LowBudget> {
    if budget.used_percent() < WARNING_PERCENT && !budget.is_spent() {
        return None;
    }
    let credits = credits_within(state, account).map(|credit| credit.entered_at);
    let renewed_at = credits.fold(period_of(&budget, at).start, Ord::max);
    if budget.since != Some(renewed_at) && at.before(RENEWAL_SPAN) < renewed_at {
        return None;
    }
    let users = state.users.iter();
    let members =
        users.filter(|(_, it)| it.rights.accounts.iter().any(|own| is_related(own, account)));
    let purges = account.line().filter_map(|it| state.purges.get(&it).copied());
    Some(LowBudget {
        account: account.clone(),
        budget,
        renewed_at,
        purged_in: purges.max().unwrap_or_default(),
        recipients: members.filter_map(|(name, user)| recipient(name, user, at)).collect(),
    })
}

/// Why a requested message will not reach the submitter. The client reports an older site.
#[must_use]
pub fn notify_remark(state: &State, submitter: &UserId, spec: &JobSpec) -> Option<String> {
    if spec.notify == 0 || state.version < ClusterVersion::BILLING {
        return None;
    }
    let Some(channel) = state.users.values().filter_map(sender_channel).max() else {
        return Some("you get no message, because this site has no sender of notifications".into());
    };
    if channel == NotifyChannel::Mail && state.users.get(submitter).and_then(address).is_none() {
        return Some(format!(
            "you get no message until an admin sets your address: \
             `federation user set {submitter} --email ADDRESS`"
        ));
    }
    let names_stall = NotifyEvent::Stall.is_in(spec.notify)
        && spec.notify != NotifyEvent::set_of(NotifyEvent::ALL);
    (names_stall && spec.progress.is_none())
        .then(|| "a stall is detected only with --progress-within (`spec.progress`)".into())
}

/// A user of a subaccount spends the budget, and a user of an ancestor oversees it.
fn is_related(own: &AccountId, account: &AccountId) -> bool {
    own.is_within(account) || account.is_within(own)
}

/// The job's submitter, while it exists and sees the job.
pub(super) fn owner_of(state: &State, job: &Job) -> Option<Principal> {
    let principal = principal_by_name(state, &UserId::new(&job.submitter).ok()?)?;
    (principal.owns(job) && principal.sees(state, job)).then_some(principal)
}

/// None for a user whose access has ended.
fn recipient(name: &UserId, user: &User, at: Timestamp) -> Option<Recipient> {
    check_member(name, user, at).ok()?;
    let email = address(user).cloned().unwrap_or_default();
    let is_valid = user.rights.expires_at.is_none_or(|end| at < end);
    is_valid.then(|| Recipient { user: name.clone(), email })
}

fn address(user: &User) -> Option<&String> {
    let provided = user.profile.iter().map(|profile| &profile.email);
    [&user.email].into_iter().chain(provided).find(|text| is_email_address(text))
}

fn watched_state(job: &Job) -> WatchedState {
    if !job.has_ended() {
        return WatchedState::Active;
    }
    if job.has_succeeded() {
        return WatchedState::Succeeded;
    }
    let is_cancelled = job.cancel || job.attempts.last().is_some_and(|it| it.has_cancelled_itself);
    if is_cancelled { WatchedState::Cancelled } else { WatchedState::Failed }
}
