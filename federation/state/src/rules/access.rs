//! Authentication and authorisation against the replicated state.
//!
//! A certificate or a token proves only the possession of a key. [`authenticate`] turns that key
//! into a [`Principal`], and [`Principal::authorize`] decides which methods it may call. The leader
//! calls both for every request, and `apply` calls them again for every change.

use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode, FaultDetail};
use specs::id::{
    AccountId, ControllerId, DataName, Epoch, JobId, KeyId, NodeId, ReservationName, Revision,
    SiteId, UserId,
};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{KeyKind, KeyView, SIGN_IN_HINT, UserRights, UserRole};
use specs::wire::method::Method;

use super::account::is_purged;
use super::group_rights::{check_member, check_sponsor};
use super::reservation;
use crate::state::access::{FIRST_ADMIN, KeyHolder, KeyRecord, User};
use crate::state::{Job, PushedSet, State};

/// An authenticated user with its current rights.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    pub user: UserId,
    /// The user's role, or the lower role of its token.
    pub role: UserRole,
    pub accounts: Vec<AccountId>,
    pub sees_all_accounts: bool,
    /// The credential; none below [`ClusterVersion::USERS`].
    pub key: Option<KeyView>,
    /// The earlier of the user's and the token's expiry.
    pub expires_at: Option<Timestamp>,
    /// The revision at which the user was added.
    pub created: Revision,
    /// See [`User::has_own_account`].
    pub has_own_account: bool,
    /// Present if a running job acts for the user.
    pub attempt: Option<CallingAttempt>,
}

/// The attempt from which a request comes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallingAttempt {
    pub job: JobId,
    pub epoch: Epoch,
    /// The peer at which it runs. Such an attempt sees only its own job.
    pub peer: Option<SiteId>,
    /// Its submitter's groups do not give the job's account any more. Such an attempt sees only
    /// its submitter's jobs, and submits none.
    pub is_of_former_member: bool,
}

impl Principal {
    /// The principal of every user of a site below [`ClusterVersion::USERS`].
    #[must_use]
    pub fn administrator(user: UserId) -> Self {
        Self {
            user,
            role: UserRole::Admin,
            accounts: Vec::new(),
            sees_all_accounts: true,
            key: None,
            expires_at: None,
            created: Revision(0),
            has_own_account: true,
            attempt: None,
        }
    }

    /// Checks that the principal may call the method.
    ///
    /// # Errors
    /// `forbidden`, with the roles that may.
    pub fn authorize(&self, method: Method) -> Result<(), Fault> {
        if method.permission().is_granted(self.role, self.sees_all_accounts) {
            return Ok(());
        }
        Err(method.refusal(&format!("{} ({})", self.user, self.role)))
    }

    /// Checks that the principal may read the values of the variables of the jobs that it sees.
    ///
    /// # Errors
    /// `forbidden` for a viewer.
    pub fn authorize_secrets(&self) -> Result<(), Fault> {
        if self.role.includes(UserRole::Submitter) {
            return Ok(());
        }
        let message = format!("{} ({}) may not read the values of variables", self.user, self.role);
        Err(Fault::new(FaultCode::Forbidden, message)
            .with_hint("`job show --env` and `job rerun` need the role submitter"))
    }

    #[must_use]
    pub fn sees_account(&self, account: &AccountId) -> bool {
        self.sees_all_accounts || self.accounts.iter().any(|own| account.is_within(own))
    }

    /// The jobs of a purged account are visible only to users that see all accounts.
    #[must_use]
    pub fn sees(&self, state: &State, job: &Job) -> bool {
        if let Some(attempt) = self.attempt.as_ref().filter(|attempt| attempt.peer.is_some()) {
            return attempt.job == job.id;
        }
        if self.attempt.as_ref().is_some_and(|it| it.is_of_former_member) && !self.owns(job) {
            return false;
        }
        self.sees_all_accounts || (self.sees_account(&job.account()) && !is_purged(state, job))
    }

    /// False for a data set of another account. This site's record also covers the copies at peers.
    #[must_use]
    pub fn sees_data_set(&self, state: &State, name: &DataName) -> bool {
        let owner = state.data_sets.get(name).and_then(|set| set.account.as_ref());
        owner.is_none_or(|owner| self.sees_resources_of(owner))
    }

    /// True if the principal has an account that may read the data set.
    #[must_use]
    pub fn sees_pushed(&self, set: &PushedSet) -> bool {
        self.sees_all_accounts || set.accounts().any(|account| self.sees_resources_of(account))
    }

    /// True if the principal may see and use the reservations, credentials and data sets of that
    /// account: its own accounts, their sub-accounts and their ancestors.
    #[must_use]
    pub fn sees_resources_of(&self, account: &AccountId) -> bool {
        self.sees_account(account) || self.accounts.iter().any(|own| own.is_within(account))
    }

    /// True if this user submitted the job, and not an earlier user of the same name.
    #[must_use]
    pub fn owns(&self, job: &Job) -> bool {
        job.submitter == self.user.as_str() && job.order >= self.created
    }

    /// The account of a new job that names `named`. None stands for the submitter's own account.
    /// A job's successor always has that job's account.
    ///
    /// # Errors
    /// The principal has no such account, or has none and the job names none.
    pub fn account_for(
        &self,
        state: &State,
        named: Option<&AccountId>,
    ) -> Result<Option<AccountId>, Fault> {
        if let Some(parent) = self.attempt.as_ref().and_then(|it| state.jobs.get(&it.job)) {
            return Ok(parent.spec.account());
        }
        let Some(account) = named.or(self.accounts.first()) else {
            return if self.has_own_account { Ok(None) } else { Err(self.no_account()) };
        };
        if !self.sees_account(account) {
            return Err(self.unknown_account(account));
        }
        // The quota rules accept the account of the submitter's name without a record.
        let is_own_name = account.as_str() == self.user.as_str();
        if is_own_name && !self.has_own_account && !state.quotas.contains(account) {
            return Err(self.unknown_account(account));
        }
        // Their message for an unknown account suggests the accounts of others.
        if !self.sees_all_accounts && !account.line().any(|it| state.quotas.contains(&it)) {
            return Err(self.unknown_account(account));
        }
        Ok(Some(account.clone()))
    }

    /// Reports a reservation that the principal may not see in the same way as an unknown one.
    ///
    /// # Errors
    /// `not-found`.
    pub fn check_reservation(&self, state: &State, name: &ReservationName) -> Result<(), Fault> {
        match state.reservations.get(name) {
            Some(reservation) if self.sees_resources_of(&reservation.account) => Ok(()),
            Some(_) | None => Err(reservation::unknown(name)),
        }
    }

    fn no_account(&self) -> Fault {
        Fault::of(
            FaultCode::InvalidArgument,
            &FaultDetail::NoDefaultAccount(self.user.as_str().into()),
        )
    }

    fn unknown_account(&self, account: &AccountId) -> Fault {
        Fault::new(FaultCode::NotFound, format!("there is no account {account}"))
            .with_hint("`federation user whoami` and `federation account ls` list your accounts")
    }
}

/// The principal of a recorded key or token at the time `at`.
///
/// # Errors
/// `token-invalid` for a key that is unknown or revoked, `token-expired` for an expired token or
/// user, and `forbidden` while a recovery excludes the user.
pub fn authenticate(state: &State, key: KeyId, at: Timestamp) -> Result<Principal, Fault> {
    let record = state.keys.get(&key).filter(|record| record.kind != KeyKind::LoginToken);
    principal_of(state, key, record.ok_or_else(|| invalid_key(state, key))?, at)
}

/// As [`authenticate`], for a key whose record is given.
///
/// # Errors
/// As [`authenticate`].
pub fn principal_of(
    state: &State,
    key: KeyId,
    record: &KeyRecord,
    at: Timestamp,
) -> Result<Principal, Fault> {
    let KeyHolder::User(name) = &record.holder else { return Err(invalid_key(state, key)) };
    let user = state.users.get(name);
    let principal = match (record.kind, user) {
        (KeyKind::Directory, _) => directory_principal(name, user),
        (_, Some(user)) => user_principal(name, user, Some(record)),
        (_, None) => return Err(invalid_key(state, key)),
    };
    if principal.expires_at.is_some_and(|end| at >= end) {
        let is_token = record.expires_at.is_some_and(|end| at >= end);
        if is_token && record.sign_in.is_some() {
            // A suspension ends sessions, and is the more useful reason.
            user.map_or(Ok(()), |user| check_member(name, user, at))?;
            return Err(Fault::new(FaultCode::TokenExpired, "the session has ended")
                .with_hint(SIGN_IN_HINT));
        }
        if is_token && record.creator.is_some() {
            return Err(Fault::new(FaultCode::TokenExpired, "the token has expired")
                .with_hint("create another, on the page or with `federation token add`"));
        }
        let subject = if is_token { "the token".into() } else { format!("the user {name}") };
        return Err(Fault::new(FaultCode::TokenExpired, format!("{subject} has expired"))
            .with_hint("ask an admin of the site"));
    }
    if let Some(user) = user.filter(|_| record.kind != KeyKind::Directory) {
        check_member(name, user, at)?;
    }
    let is_privileged = principal.role.includes(UserRole::Operator);
    let sponsor = record.sponsor.as_ref().filter(|it| is_privileged || !it.is_unprivileged);
    check_sponsor(state, sponsor, at)?;
    check_recovery(state, record, principal.role)?;
    Ok(Principal { key: Some(key_view(key, record)), ..principal })
}

fn directory_principal(name: &UserId, user: Option<&User>) -> Principal {
    let administrator = Principal::administrator(name.clone());
    let Some(user) = user else { return administrator };
    Principal { accounts: user.rights.accounts.clone(), created: user.created, ..administrator }
}

/// The present rights of a user, whichever credential it uses.
pub fn principal_by_name(state: &State, name: &UserId) -> Option<Principal> {
    let user = state.users.get(name);
    let mut keys = state.keys_of(&KeyHolder::User(name.clone()));
    if keys.any(|(_, record)| record.kind == KeyKind::Directory) {
        return Some(directory_principal(name, user));
    }
    Some(user_principal(name, user?, None))
}

fn user_principal(name: &UserId, user: &User, record: Option<&KeyRecord>) -> Principal {
    let rights = &user.rights;
    let limit = record.and_then(|record| record.role);
    let role = limit.filter(|limit| rights.role.includes(*limit)).unwrap_or(rights.role);
    Principal {
        user: name.clone(),
        role,
        accounts: rights.accounts.clone(),
        sees_all_accounts: sees_all(rights.role, &rights.accounts)
            && sees_all(role, &rights.accounts),
        key: None,
        expires_at: rights.expires_at.into_iter().chain(record.and_then(|it| it.expires_at)).min(),
        created: user.created,
        has_own_account: user.has_own_account,
        attempt: None,
    }
}

pub(crate) fn sees_all(role: UserRole, accounts: &[AccountId]) -> bool {
    match role {
        UserRole::Viewer => accounts.is_empty(),
        UserRole::Submitter | UserRole::Gateway => false,
        UserRole::Operator | UserRole::Admin => true,
    }
}

/// True if `new` lacks any right that `old` has.
pub(crate) fn is_lowered(old: &UserRights, new: &UserRights) -> bool {
    let keeps_accounts = sees_all(new.role, &new.accounts)
        || (!sees_all(old.role, &old.accounts)
            && old.accounts.iter().all(|it| new.accounts.iter().any(|own| it.is_within(own))));
    let ends_sooner = new.expires_at.is_some_and(|end| old.expires_at.is_none_or(|old| end < old));
    !new.role.includes(old.role)
        || !keeps_accounts
        || ends_sooner
        || (old.accepts_unknown_keys && !new.accepts_unknown_keys)
}

/// A restored state may list users that were removed since. They are excluded until the agents and
/// peers have had time to show their revocation lists.
fn check_recovery(state: &State, record: &KeyRecord, role: UserRole) -> Result<(), Fault> {
    let Some(mut restored) = state.recovering else { return Ok(()) };
    // Two restores within a minute begin one era. Peers then report the first one's revisions, and
    // the recovery starts again as after a rollback. That must not exclude the restore's own admin.
    if state.version >= ClusterVersion::V35
        && let Some(last) = state.usage.restores.last()
    {
        restored = Revision(last.last_skipped);
    }
    let is_new_admin = record.kind == KeyKind::Directory && record.added >= restored;
    if is_new_admin || (state.access.recovery_keeps_admins && role == UserRole::Admin) {
        return Ok(());
    }
    let message = "the site recovers from a restore, and admits no users until that has ended";
    Err(Fault::new(FaultCode::Forbidden, message).with_hint(
        "try again later; `federation context add --dir DIR` at a controller creates an admin",
    ))
}

/// The fault for a key that the site does not accept.
#[must_use]
pub fn invalid_key(state: &State, key: KeyId) -> Fault {
    let status = if state.is_revoked(key) { "was revoked" } else { "is not known at this site" };
    Fault::new(FaultCode::TokenInvalid, format!("the key {key} {status}"))
        .with_hint("ask an admin of the site for a new token: `federation user token NAME`")
}

#[must_use]
pub fn key_view(id: KeyId, record: &KeyRecord) -> KeyView {
    KeyView {
        id,
        kind: record.kind,
        added_at: record.added_at,
        expires_at: record.expires_at,
        role: record.role,
        is_session: record.sign_in.is_some(),
        name: record.name.clone(),
    }
}

/// How a certified key without a record may be recorded for a user; none if it may not.
/// `is_vouched` means that a member of the site has signed the key.
#[must_use]
pub fn first_use(state: &State, user: &UserId, key: KeyId, is_vouched: bool) -> Option<KeyKind> {
    if state.is_revoked(key) || state.keys.contains(&key) {
        return None;
    }
    if is_vouched && user.as_str() == FIRST_ADMIN {
        return Some(KeyKind::Directory);
    }
    state.users.get(user)?.rights.accepts_unknown_keys.then_some(KeyKind::FirstUse)
}

/// The result of checking the key of an agent or a controller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyCheck {
    /// The key is recorded for the name, or the site's version records no keys.
    Known,
    /// The name has no recorded key yet, and may use this one.
    Unrecorded,
    /// The name is not listed, or has other keys.
    Unknown,
    Revoked,
}

/// Checks the key of a node's agent.
#[must_use]
pub fn check_node_key(state: &State, node: &NodeId, key: KeyId) -> KeyCheck {
    if state.version < ClusterVersion::USERS {
        return KeyCheck::Known;
    }
    let node = state.renames.get(node).unwrap_or(node);
    if let Some(record) = state.keys.get(&key) {
        let is_own = matches!(&record.holder, KeyHolder::Node(holder) if holder == node);
        return if is_own { KeyCheck::Known } else { KeyCheck::Unknown };
    }
    if state.is_revoked(key) || state.revoked_nodes.contains(node) {
        return KeyCheck::Revoked;
    }
    // A restored state lacks the keys of nodes that were enrolled again since the backup.
    let is_open = state.recovering.is_some()
        || state.keys_of(&KeyHolder::Node(node.clone())).next().is_none();
    if is_open && state.nodes.contains(node) { KeyCheck::Unrecorded } else { KeyCheck::Unknown }
}

/// Checks the key of a controller of this site.
#[must_use]
pub fn check_controller_key(state: &State, id: ControllerId, key: KeyId) -> KeyCheck {
    if state.version < ClusterVersion::USERS {
        return KeyCheck::Known;
    }
    let holder = KeyHolder::Controller(id);
    if !state.controllers.contains(&id) && !state.access.leaving_controllers.contains(&id) {
        let was_member = id <= state.last_controller || state.is_revoked(key);
        return if was_member { KeyCheck::Revoked } else { KeyCheck::Unknown };
    }
    if state.keys.get(&key).is_some_and(|record| record.holder == holder) {
        return KeyCheck::Known;
    }
    if state.is_revoked(key) || state.keys_of(&holder).next().is_some() {
        return KeyCheck::Revoked;
    }
    if id <= state.access.last_unrecorded_controller {
        KeyCheck::Unrecorded
    } else {
        KeyCheck::Unknown
    }
}
