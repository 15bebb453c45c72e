use std::slice;

use specs::codec::Message;
use specs::id::JobId;
use specs::unit::Timestamp;
use specs::usage::{Budget, Spending};
use specs::wire::client::{GapKind, JobState};
use specs::wire::listing::JobStatus;
use specs::wire::notification::Recipient;
use specs::wire::notification::WatchedState::{Active, Cancelled, Failed, Succeeded};

use super::*;

fn job(admitted_in: u64, state: WatchedState) -> WatchedJob {
    WatchedJob {
        gaps: Vec::new(),
        has_open_transfers: false,
        status: JobStatus {
            id: JobId(admitted_in.into()),
            state: JobState::Finished,
            exit_code: Some(3),
            signal: 0,
            cause_number: 0,
            cancel_requested: false,
        },
        name: "a".into(),
        account: "acme".parse().unwrap(),
        admitted_in: Revision(admitted_in),
        array: 1,
        array_index: 0,
        notify: NotifyEvent::set_of(NotifyEvent::ALL),
        state,
        reason: String::new(),
        host: None,
        started_at: None,
        ended_at: None,
        requeued: Epoch(0),
        stalled: Epoch(0),
        recipient: Some(Recipient { user: "ada".parse().unwrap(), email: String::new() }),
        script_number: None,
    }
}

fn element(array_index: u32, state: WatchedState) -> WatchedJob {
    WatchedJob { array: 3, array_index, ..job(5, state) }
}

fn started() -> Tracker {
    Tracker { revision: Revision(1), ..Tracker::default() }
}

/// The subjects after one answer. The tracker is then saved and loaded.
fn read(tracker: &mut Tracker, revision: u64, jobs: &[WatchedJob]) -> Vec<String> {
    let mut messages = Vec::from_iter(jobs.iter().flat_map(|job| tracker.handle_job(job.clone())));
    messages.extend(tracker.advance(Revision(revision)));
    *tracker = Tracker::decode(&tracker.encode()).unwrap();
    messages.into_iter().map(|message| message.subject).collect()
}

#[test]
fn the_first_listing_sends_no_history() {
    let mut tracker = Tracker::default();
    let running = WatchedJob { started_at: Some(Timestamp(1)), ..job(3, Active) };
    assert!(read(&mut tracker, 4, &[job(2, Failed), running.clone()]).is_empty());
    let jobs = [job(2, Failed), WatchedJob { state: Succeeded, ..running }];
    assert_eq!(read(&mut tracker, 5, &jobs), ["Job a has succeeded"]);
    assert!(read(&mut tracker, 6, &jobs).is_empty());
    assert!(tracker.watches.is_empty());
}

#[test]
fn an_array_sends_one_message_although_its_admission_takes_two_answers() {
    let mut tracker = started();
    assert!(read(&mut tracker, 4, &[element(0, Succeeded)]).is_empty());
    assert!(read(&mut tracker, 5, &[element(1, Failed), element(2, Active)]).is_empty());
    assert_eq!(tracker.begin_listing().admitted_from, Revision(5));
    let subjects = read(&mut tracker, 9, &[element(1, Failed), element(2, Succeeded)]);
    assert_eq!(subjects, ["Array a has ended: 2 succeeded, 1 failed"]);
}

#[test]
fn a_job_that_a_listing_lacks_is_forgotten() {
    let mut tracker = started();
    read(&mut tracker, 2, &[job(2, Active)]);
    tracker.begin_listing();
    assert!(read(&mut tracker, 3, &[]).is_empty());
    assert!(tracker.watches.is_empty());
}

#[test]
fn only_requested_events_with_a_recipient_are_sent() {
    let mut jobs = [job(2, Succeeded), job(3, Cancelled), job(4, Failed), job(5, Failed)];
    jobs[3].recipient = None;
    let jobs = jobs.map(|job| WatchedJob { notify: NotifyEvent::Fail.bit(), ..job });
    assert_eq!(read(&mut started(), 5, &jobs), ["Job a has failed with exit code 3"]);
}

#[test]
fn a_job_reports_each_stall_and_an_array_its_first() {
    for (array, expected) in [(1, [1, 0, 1]), (3, [1, 0, 0])] {
        let mut tracker = started();
        let counts = [1, 1, 2].map(Epoch).map(|stalled| {
            let job = WatchedJob { array, stalled, requeued: stalled, ..job(2, Active) };
            read(&mut tracker, 2, &[job]).len()
        });
        assert_eq!(counts, expected);
    }
}

#[test]
fn a_budget_is_reported_once_for_each_level_limit_and_period() {
    let mut tracker = started();
    let steps =
        [(90, 100, 1), (95, 100, 1), (100, 100, 1), (99, 100, 1), (100, 110, 1), (100, 110, 2)];
    let sent = steps.map(|(gpu_micros, limit, period)| {
        let used = Spending { gpu_micros, nano_euros: 0 };
        let low = LowBudget {
            account: "acme".parse().unwrap(),
            budget: Budget { gpu_micros: Some(limit), used, ..Budget::default() },
            renewed_at: Timestamp(period),
            purged_in: Revision(0),
            recipients: Vec::new(),
        };
        tracker.handle_budget(&low).is_some()
    });
    assert_eq!(sent, [true, false, true, false, true, true]);
}

#[test]
fn a_reused_revision_reveals_no_job_of_another_account() {
    let mut tracker = started();
    read(&mut tracker, 5, &[element(0, Failed), element(1, Active)]);
    let other = WatchedJob { account: "bolt".parse().unwrap(), ..job(5, Succeeded) };
    assert_eq!(read(&mut tracker, 6, &[other]), ["Job a has succeeded"]);
}

#[test]
fn fail_includes_a_gap_that_appears_after_the_end_once() {
    let mut tracker = started();
    let notify = NotifyEvent::Fail.bit();
    let exporting = WatchedJob { notify, has_open_transfers: true, ..job(2, Succeeded) };
    assert!(read(&mut tracker, 2, slice::from_ref(&exporting)).is_empty());
    let gaps = vec![Gap::new(GapKind::FailedExport, "the bucket is full")];
    let jobs = [WatchedJob { gaps, has_open_transfers: false, ..exporting }];
    assert_eq!(read(&mut tracker, 3, &jobs), ["Job a has a gap (failed-export)"]);
    assert!(read(&mut tracker, 4, &jobs).is_empty());
    assert!(tracker.watches.is_empty());
}
