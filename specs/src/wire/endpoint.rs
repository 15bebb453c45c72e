//! The replicas and the addresses of endpoints. See `specs/decisions/0113-endpoints.md`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::id::{EndpointLabel, Epoch, JobId, SiteId, UserId};
use crate::job::expose::EndpointId;
use crate::unit::Millis;

/// The interval at which a gateway repeats its [`AppsAddress`]. A new leader has none.
pub const ANNOUNCE_INTERVAL: Millis = Millis(2_000);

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
    }

    pub struct EndpointViews {
        1 => endpoints: Vec<EndpointView>,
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
