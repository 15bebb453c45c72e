//! The replicas and the addresses of endpoints. See `specs/decisions/endpoints.md`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{AccountId, EndpointLabel, Epoch, ExposedName, JobId, SiteId, UserId};
use crate::job::expose::EndpointId;
use crate::unit::Millis;

/// The interval at which a gateway repeats its [`AppsAddress`]. A new leader has none.
pub const ANNOUNCE_INTERVAL: Millis = Millis(2_000);
/// Most users with whom an address is shared by name.
pub const SHARED_USERS_MAX: usize = 100;

crate::enumeration! {
    /// The state of an exposed job that takes no requests. The closest to serving comes first.
    pub enum AbsenceKind {
        1 => Starting = "starting",
        2 => Queued = "queued",
        3 => Stopping = "stopping",
        4 => Ended = "ended",
    }
}

crate::message! {
    pub struct EndpointQuery {
        1 => label: EndpointLabel,
    }

    /// The jobs of an endpoint. A gateway gets all of them, and a user the ones that it may enter.
    #[derive(Default)]
    pub struct EndpointReplicas {
        /// None if there is no such job, not even a recently ended one.
        1 => endpoint: Option<EndpointId>,
        2 => replicas: Vec<EndpointReplica>,
        /// At most one for each submitter, in the order of their kinds. A gateway shows one only
        /// to a visitor that it has admitted.
        3 => absences: Vec<ReplicaAbsence>,
    }

    /// A running attempt of an exposed job.
    pub struct EndpointReplica {
        1 => job: JobId,
        2 => epoch: Epoch,
        /// None if that user was removed, even if another one has its name.
        3 => submitter: Option<UserId>,
        /// The readiness path; may be empty.
        4 => ready: String,
        /// It gets no new requests.
        5 => is_stopping: bool,
        /// As in [`ExposeSpec`](crate::job::expose::ExposeSpec), like the next field.
        2000 => wants_local_host: bool,
        2001 => has_own_login: bool,
    }

    /// The reason why a job is no replica.
    pub struct ReplicaAbsence {
        1 => job: JobId,
        /// As in [`EndpointReplica`].
        2 => submitter: Option<UserId>,
        3 => kind: AbsenceKind,
        /// For example "the job is queued: …".
        4 => message: String,
    }

    /// The address under which a gateway publishes endpoints.
    pub struct AppsAddress {
        1 => is_https: bool,
        /// The apps domain, with a port unless it is the default one: `localhost:8080`.
        2 => authority: String,
    }

    /// An endpoint with jobs that have not ended.
    pub struct EndpointView {
        1 => endpoint: EndpointId,
        /// Empty if no gateway runs.
        2 => url: String,
        3 => running: u32,
        /// The jobs that are queued, starting or stopping.
        4 => pending: u32,
        /// The sites of the running jobs.
        5 => sites: Vec<SiteId>,
        6 => newest_job: JobId,
        2000 => share: Option<ShareView>,
        /// The user has submitted one of the jobs.
        2001 => has_own_job: bool,
    }

    /// The users that may open a submitter's jobs at an address in a browser; none by default.
    #[derive(Default)]
    pub struct Audience {
        /// The users of the endpoint's account, and of the accounts above it.
        1 => has_account: bool,
        /// Users of the same top-level account.
        2 => users: Vec<UserId>,
    }

    pub struct ShareView {
        1 => submitter: UserId,
        2 => audience: Audience,
    }

    /// Replaces the audience of the caller's jobs at an address.
    pub struct ShareRequest {
        1 => endpoint: ExposedName,
        /// None for the caller's default account.
        2 => account: Option<AccountId>,
        3 => audience: Audience,
    }

    pub struct EndpointViews {
        1 => endpoints: Vec<EndpointView>,
    }
}

impl Audience {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.has_account && self.users.is_empty()
    }

    /// Such as `the users of acme, and ben`.
    #[must_use]
    pub fn text(&self, account: &AccountId) -> String {
        let users = self.users.iter().map(UserId::as_str).collect::<Vec<_>>().join(", ");
        match (self.has_account, users.is_empty()) {
            (true, true) => format!("the users of {account}"),
            (true, false) => format!("the users of {account}, and {users}"),
            (false, true) => "nobody".into(),
            (false, false) => users,
        }
    }
}

impl AppsAddress {
    /// The URL of an endpoint, without a final slash.
    #[must_use]
    pub fn url(&self, label: &EndpointLabel) -> String {
        let scheme = if self.is_https { "https" } else { "http" };
        format!("{scheme}://{label}.{}", self.authority)
    }
}
