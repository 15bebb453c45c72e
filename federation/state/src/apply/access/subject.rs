//! The objects that a command changes, as the audit log names them.
//!
//! The names are hashed into the state. A change of one needs a new site version.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::{fmt, slice};

use specs::id::{
    AccountId, ControllerId, DataName, GpuIndex, JobId, KeyId, LeaseId, NodeId, RequestId,
    ReservationName, SiteId, TokenId, UserId,
};
use specs::usage::PriceScope;
use specs::version::ClusterVersion;
use specs::wire::client::CreditRequest;

use crate::command::table::with_commands;
use crate::command::{AdmitJobs, Command, RemoveUser};
use crate::rules::api_tokens::with_descendants;
use crate::rules::data_sets::data_sets_of;
use crate::state::{CredentialKey, State};

/// Most jobs that an entry lists for one command.
const JOBS_MAX: usize = 10_000;

/// The objects of one command.
pub(super) enum Subjects<'a> {
    One(Subject<'a>),
    /// Existing jobs. `apply` checks that the sender may see their accounts.
    Jobs(&'a [JobId]),
    Many(Vec<Subject<'a>>),
}

/// An object of the state.
pub(super) enum Subject<'a> {
    /// Jobs that the command admits.
    Admission(&'a AdmitJobs),
    Job(JobId),
    /// Jobs beyond [`JOBS_MAX`].
    FurtherJobs(usize),
    Node(&'a NodeId),
    Gpu(&'a NodeId, GpuIndex),
    Token(TokenId),
    Peer(&'a SiteId),
    Controller(ControllerId),
    Account(&'a AccountId),
    Price(&'a PriceScope),
    Credit(&'a CreditRequest),
    Reservation(&'a ReservationName),
    DataSet(DataName),
    User(UserId),
    Key(KeyId),
    EndpointKey(KeyId),
    Share(&'a specs::job::expose::EndpointId),
    Store(&'a specs::id::StoreId),
    Endpoint(&'a specs::id::EndpointName),
    RegistryLogin(&'a CredentialKey),
    Secret(&'a CredentialKey),
    /// A peer that the command does not name itself.
    Home(SiteId),
    Authority,
    Sso,
    Site,
}

impl<'a> Subjects<'a> {
    pub(super) fn into_vec(self) -> Vec<Subject<'a>> {
        match self {
            Self::One(subject) => [subject].into(),
            Self::Jobs(ids) => listed_jobs(ids),
            Self::Many(subjects) => subjects,
        }
    }
}

impl<'a> From<Subject<'a>> for Subjects<'a> {
    fn from(subject: Subject<'a>) -> Self {
        Self::One(subject)
    }
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Admission(admit) => match admit.spec.account() {
                Some(account) => write!(f, "account/{account}"),
                None => write!(f, "account/{}", admit.submitter),
            },
            Self::Job(id) => write!(f, "job/{id}"),
            Self::FurtherJobs(count) => write!(f, "job/+{count}"),
            Self::Node(id) => write!(f, "node/{id}"),
            Self::Gpu(node, index) => write!(f, "gpu/{node}/{index}"),
            Self::Token(id) => write!(f, "token/{id}"),
            Self::Peer(id) => write!(f, "peer/{id}"),
            Self::Controller(id) => write!(f, "controller/{id}"),
            Self::Account(id) => write!(f, "account/{id}"),
            Self::Price(scope) => {
                scope.account.as_ref().map_or(Subject::Site, Subject::Account).fmt(f)
            }
            Self::Credit(request) => Subject::Account(&request.key.account).fmt(f),
            Self::Reservation(name) => write!(f, "reservation/{name}"),
            Self::DataSet(name) => write!(f, "data/{name}"),
            Self::User(name) => write!(f, "user/{name}"),
            Self::Store(name) => write!(f, "store/{name}"),
            Self::Endpoint(name) => write!(f, "endpoint/{name}"),
            Self::Share(endpoint) => write!(f, "address/{}", endpoint.label()),
            Self::Key(id) | Self::EndpointKey(id) => write!(f, "key/{id}"),
            Self::RegistryLogin(key) => write!(f, "registry/{}/{}", key.name, key.account),
            Self::Secret(key) => write!(f, "secret/{}/{}", key.name, key.account),
            Self::Home(id) => Subject::Peer(id).fmt(f),
            Self::Authority => f.write_str("signing-key"),
            Self::Sso => f.write_str("sso"),
            Self::Site => f.write_str("site"),
        }
    }
}

macro_rules! subjects {
    (|$state:ident, $effects:ident, $it:ident| $(
        $(#[$cfg:meta])* $tag:literal $name:ident $(($other:ident))? $since:ident
        $([$later:ident if $condition:expr])* => $handler:expr, $subjects:expr;
    )*) => {
        /// The objects that the command changes.
        #[allow(unused_variables, reason = "a row need not read its command")]
        pub(super) fn subjects<'a>($state: &State, command: &'a Command) -> Subjects<'a> {
            use Subject::*;
            use Subjects::Jobs;
            match command {
                $( $(#[$cfg])* Command::$name($it) => $subjects.into(), )*
            }
        }
    };
}
with_commands!(subjects);

fn job(id: &JobId) -> Subjects<'_> {
    Subjects::Jobs(slice::from_ref(id))
}

fn many<'a>(subjects: impl IntoIterator<Item = Subject<'a>>) -> Subjects<'a> {
    Subjects::Many(subjects.into_iter().collect())
}

fn homes<'a>(state: &State, leases: &[LeaseId]) -> Subjects<'a> {
    let leases = leases.iter().filter_map(|id| state.leases.get(id));
    let homes: BTreeSet<&SiteId> = leases.map(|lease| &lease.home).collect();
    many(homes.into_iter().cloned().map(Subject::Home))
}

fn added_controller<'a>(state: &State, request: &RequestId) -> Subject<'a> {
    let known = state.controllers.values().find(|known| known.request == *request);
    let next = ControllerId(state.last_controller.0 + 1);
    Subject::Controller(known.map_or(next, |known| known.id))
}

fn account_and_contents<'a>(state: &State, account: &'a AccountId) -> Subjects<'a> {
    let mut subjects = Vec::from([Subject::Account(account)]);
    if state.version >= ClusterVersion::TENANTS {
        let users = super::users::of_account(state, account);
        subjects.extend(users.map(|(name, _)| Subject::User(name.clone())));
        subjects.extend(data_sets_of(state, account).into_iter().map(Subject::DataSet));
    }
    if state.sso.mappings.iter().flat_map(|it| &it.accounts).any(|it| it.is_within(account)) {
        subjects.push(Subject::Sso);
    }
    Subjects::Many(subjects)
}

fn user_and_jobs<'a>(state: &State, command: &'a RemoveUser) -> Subjects<'a> {
    let active = super::users::active_jobs(state, &command.user);
    let mut subjects = listed_jobs(if command.cancel_jobs { &active } else { &[] });
    subjects.insert(0, Subject::User(command.user.clone()));
    Subjects::Many(subjects)
}

fn listed_jobs<'a>(ids: &[JobId]) -> Vec<Subject<'a>> {
    let further = ids.len().checked_sub(JOBS_MAX).filter(|further| *further > 0);
    let listed = ids.iter().take(JOBS_MAX).copied().map(Subject::Job);
    listed.chain(further.map(Subject::FurtherJobs)).collect()
}
