//! What the sender of notifications reads (`specs/decisions/web.md`).

use alloc::string::String;
use alloc::vec::Vec;

use crate::codec::Blob;
use crate::id::{AccountId, Epoch, JobId, Revision, SiteId, UserId};
use crate::unit::Timestamp;
use crate::usage::Budget;
use crate::wire::client::{Gap, NotifyChannel};
use crate::wire::listing::{EventPosition, JobStatus};

/// The limit of SMTP.
const ADDRESS_BYTES_MAX: usize = 254;

crate::enumeration! {
    /// How a job counts in the summary of its array.
    pub enum WatchedState {
        1 => Active = "active",
        2 => Succeeded = "succeeded",
        3 => Failed = "failed",
        4 => Cancelled = "cancelled",
    }
}

crate::message! {
    pub struct Recipient {
        1 => user: UserId,
        /// Empty if the user has no address.
        2 => email: String,
    }

    /// A job with `spec.notify`.
    pub struct WatchedJob {
        1 => status: JobStatus,
        /// A batch script may have any text as its name.
        2 => name: String,
        3 => account: AccountId,
        /// The elements of an array share it, and no other job has it.
        4 => admitted_in: Revision,
        5 => array: u32,
        6 => array_index: u32,
        /// The events that the job requests, as a bit set.
        7 => notify: u32,
        8 => state: WatchedState,
        9 => reason: String,
        10 => host: Option<SiteId>,
        /// The start of the last attempt that has run.
        11 => started_at: Option<Timestamp>,
        12 => ended_at: Option<Timestamp>,
        /// The last attempt that ran and was followed by a requeue; zero for none.
        13 => requeued: Epoch,
        /// The last such attempt that stalled.
        14 => stalled: Epoch,
        /// Absent if the submitter has lost its access to the job.
        15 => recipient: Option<Recipient>,
        16 => script_number: Option<u64>,
        2000 => gaps: Vec<Gap>,
        /// The job has ended, and its results or exports may still get a gap.
        2001 => has_open_transfers: bool,
    }

    pub struct WatchedEventsQuery {
        /// Absent for the present.
        1 => after: Option<EventPosition>,
        2 => channel: NotifyChannel,
    }

    #[derive(Default)]
    pub struct WatchedEvents {
        /// As in [`SiteEvents`](crate::wire::listing::SiteEvents).
        1 => next: Option<EventPosition>,
        2 => jobs: Vec<WatchedJob>,
        /// The reader knows the ends of this many archived jobs. Absent if more changes follow.
        3 => archived: Option<u64>,
    }

    /// Lists the state, and then the archive.
    pub struct WatchedJobsQuery {
        /// Ended jobs that were admitted earlier are left out.
        1 => admitted_from: Revision,
        /// The archive is listed down to this number, which the reader noted at `revision`.
        2 => archived: u64,
        3 => revision: Revision,
        /// The `next` of the last answer; empty for the first page.
        4 => after: Blob,
    }

    pub struct WatchedJobs {
        1 => jobs: Vec<WatchedJob>,
        /// Empty at the end.
        2 => next: Blob,
    }

    pub struct LowBudgetsQuery {
        1 => after: Option<AccountId>,
    }

    /// A budget that is nearly or entirely spent.
    pub struct LowBudget {
        1 => account: AccountId,
        2 => budget: Budget,
        /// The start of its period, or the time of a later credit.
        3 => renewed_at: Timestamp,
        /// The last purge of the account's name; zero for none.
        4 => purged_in: Revision,
        5 => recipients: Vec<Recipient>,
    }

    /// A page, which is empty at the end.
    pub struct LowBudgets {
        1 => budgets: Vec<LowBudget>,
    }
}

impl WatchedJob {
    #[must_use]
    pub fn id(&self) -> JobId {
        self.status.id
    }
}

/// True for one plain ASCII address, without a name, quotes or a route.
#[must_use]
pub fn is_email_address(text: &str) -> bool {
    let Some((local, domain)) = text.split_once('@') else { return false };
    text.len() <= ADDRESS_BYTES_MAX && is_dotted(local, "#&'+-/=_~") && is_dotted(domain, "-")
}

fn is_dotted(text: &str, signs: &str) -> bool {
    text.split('.').all(|part| {
        !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || signs.contains(c))
    })
}
