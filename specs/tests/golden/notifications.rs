//! The messages that the sender of notifications reads.

use specs::codec::Blob;
use specs::id::{Epoch, JobId, Revision};
use specs::unit::Timestamp;
use specs::usage::Budget;
use specs::wire::client::{JobState, NotifyChannel};
use specs::wire::listing::{EventPosition, JobStatus};
use specs::wire::notification::{
    LowBudget, LowBudgets, LowBudgetsQuery, Recipient, WatchedEvents, WatchedEventsQuery,
    WatchedJob, WatchedJobs, WatchedJobsQuery, WatchedState,
};

use super::{Sample, sample};

pub(crate) fn all() -> Vec<Sample> {
    let position = Some(EventPosition { revision: Revision(9), skip: 2 });
    let low = LowBudget {
        account: "acme".parse().unwrap(),
        budget: Budget { gpu_micros: Some(5), ..Budget::default() },
        renewed_at: Timestamp(1_000),
        purged_in: Revision(3),
        recipients: vec![recipient()],
    };
    vec![
        sample(&recipient()),
        sample(&job()),
        sample(&WatchedEventsQuery { after: position, channel: NotifyChannel::Mail }),
        sample(&WatchedEvents { next: position, jobs: vec![job()], archived: Some(4) }),
        sample(&WatchedJobsQuery {
            admitted_from: Revision(5),
            archived: 4,
            revision: Revision(9),
            after: Blob(vec![1]),
        }),
        sample(&WatchedJobs { jobs: vec![job()], next: Blob(vec![1]) }),
        sample(&LowBudgetsQuery { after: "acme".parse().ok() }),
        sample(&low),
        sample(&LowBudgets { budgets: vec![low] }),
    ]
}

fn recipient() -> Recipient {
    Recipient { user: "ada".parse().unwrap(), email: "ada@example.org".into() }
}

fn job() -> WatchedJob {
    WatchedJob {
        gaps: vec![super::files::file_gap()],
        has_open_transfers: true,
        status: JobStatus {
            id: JobId(7),
            state: JobState::Finished,
            exit_code: Some(1),
            signal: 0,
            cause_number: 1,
            cancel_requested: false,
        },
        name: "train".into(),
        account: "acme".parse().unwrap(),
        admitted_in: Revision(5),
        array: 4,
        array_index: 3,
        notify: 12,
        state: WatchedState::Failed,
        reason: "exit code 1".into(),
        host: "paris".parse().ok(),
        started_at: Some(Timestamp(1_000)),
        ended_at: Some(Timestamp(2_000)),
        requeued: Epoch(2),
        stalled: Epoch(1),
        recipient: Some(recipient()),
        script_number: Some(42),
    }
}
