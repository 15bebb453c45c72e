//! Adds, changes and removes users.
//!
//! # Invariants
//! * A command of a user leaves at least one administrator that does not expire.
//! * Every loss of rights is an entry of the revocation list.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, JobId, KeyId, Revision, UserId};
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{KeyKind, OpenIdIdentity, UserRights, UserRole, UserSet};
use specs::wire::notification::is_email_address;
use specs::wire::revocation::{LoweredUser, Revoked, RevokedKey};

use super::{keys, revocations};
use crate::apply::effect::Effects;
use crate::apply::{job, quota, uid_pool};
use crate::command::{AddUser, RemoveUser, Reply, SetQuota, UpdateUser};
use crate::rules::access::is_lowered;
use crate::state::State;
use crate::state::access::{FIRST_ADMIN, FormerName, KeyHolder, User};

/// An expiry that has passed on every clock. Zero would stand for no expiry in `user set`.
pub(super) const ENDED: Timestamp = Timestamp(1);
/// Most users of a site.
const USERS_MAX: usize = 100_000;
/// Most accounts of one user.
const ACCOUNTS_MAX: usize = 256;
/// Longest issuer or subject of an OpenID identity, in bytes.
const OPEN_ID_BYTES_MAX: usize = 512;

/// Starts the record of users and keys when the site's version is raised. Existing contexts remain
/// administrators, and existing controllers announce their keys.
pub(crate) fn begin(state: &mut State) {
    let Ok(name) = UserId::new(FIRST_ADMIN) else { return };
    let mut admin = first_admin(Revision(0), Timestamp(0));
    admin.rights.accepts_unknown_keys = true;
    state.agreed.users.insert(name, admin);
    state.agreed.access.0.last_unrecorded_controller = state.last_controller;
}

pub(super) fn first_admin(created: Revision, created_at: Timestamp) -> User {
    let rights = UserRights {
        role: UserRole::Admin,
        accounts: Vec::new(),
        expires_at: None,
        accepts_unknown_keys: false,
    };
    User {
        rights,
        created,
        created_at,
        changed: created,
        open_id: None,
        has_own_account: true,
        unix_name: None,
        follows_groups: false,
        profile: None,
        is_suspended: false,
        sign_in_by: None,
        token_creations: Vec::new(),
        email: String::new(),
        sends: None,
    }
}

pub(crate) fn add(state: &mut State, fx: &mut Effects, command: &AddUser) -> Reply {
    let name = &command.user;
    let holder = KeyHolder::User(name.clone());
    if state.keys.get(&command.token.key).is_some_and(|record| record.holder == holder) {
        return Reply::NoOp("the user was added");
    }
    if let Err(fault) = check_new(state, command) {
        return Reply::Refused(fault);
    }
    let user = User {
        rights: UserRights { accepts_unknown_keys: false, ..command.rights.clone() },
        created: state.revision,
        created_at: command.at,
        changed: state.revision,
        open_id: command.open_id.clone(),
        has_own_account: false,
        unix_name: command.unix_name.clone(),
        follows_groups: false,
        profile: None,
        is_suspended: false,
        sign_in_by: None,
        token_creations: Vec::new(),
        email: String::new(),
        sends: None,
    };
    state.agreed.users.insert(name.clone(), user);
    create_accounts(state, fx, &command.rights.accounts);
    keys::insert_token(state, name, &command.token, command.at);
    Reply::Done
}

fn check_new(state: &State, command: &AddUser) -> Result<(), Fault> {
    let name = &command.user;
    if let Some(known) = state.users.get(name) {
        let hint = match command.unix_name.as_ref().filter(|_| command.unix_name != known.unix_name)
        {
            Some(unix) => {
                format!("choose another name: `federation user add NAME --unix-name '{unix}'`")
            }
            None => format!("`federation user token {name}` prints another login token for it"),
        };
        return Err(
            Fault::new(FaultCode::Conflict, format!("the user {name} exists")).with_hint(hint)
        );
    }
    if state.users.len() >= USERS_MAX {
        return Err(invalid(format!("a site has at most {USERS_MAX} users")));
    }
    check_rights(&command.rights)?;
    check_open_id(command.open_id.as_ref())?;
    keys::check_token(state, &command.rights, &command.token)
}

pub(super) fn check_rights(rights: &UserRights) -> Result<(), Fault> {
    let accounts = &rights.accounts;
    if accounts.len() > ACCOUNTS_MAX {
        return Err(invalid(format!("a user has at most {ACCOUNTS_MAX} accounts"))
            .with_hint("an account includes its sub-accounts"));
    }
    if rights.role == UserRole::Submitter && accounts.is_empty() {
        return Err(invalid("a submitter needs an account".into()).with_hint("add --account NAME"));
    }
    if rights.role == UserRole::Gateway && !accounts.is_empty() {
        return Err(invalid("a gateway has no accounts".into())
            .with_hint("it uses the rights of its callers"));
    }
    Ok(())
}

fn check_open_id(identity: Option<&OpenIdIdentity>) -> Result<(), Fault> {
    if identity.is_none_or(|it| it.issuer.len().max(it.subject.len()) <= OPEN_ID_BYTES_MAX) {
        return Ok(());
    }
    Err(invalid(format!("an OpenID issuer or subject has at most {OPEN_ID_BYTES_MAX} bytes")))
}

fn invalid(message: String) -> Fault {
    Fault::new(FaultCode::InvalidArgument, message)
}

/// The accounts that neither have a record nor an ancestor with one.
#[must_use]
pub fn unknown_accounts(state: &State, accounts: &[AccountId]) -> Vec<AccountId> {
    let unknown = accounts.iter().filter(|it| !it.line().any(|it| state.quotas.contains(&it)));
    unknown.cloned().collect()
}

/// Creates the unknown accounts without a limit, so that the user can submit jobs, and allocates
/// the Unix user ids of all.
pub(super) fn create_accounts(state: &mut State, fx: &mut Effects, accounts: &[AccountId]) {
    for account in unknown_accounts(state, accounts) {
        quota::set(state, fx, &SetQuota { account, limit: None, weight: 0 });
    }
    for account in accounts {
        uid_pool::allocate(state, account);
    }
}

pub(crate) fn update(state: &mut State, fx: &mut Effects, command: &UpdateUser) -> Reply {
    let change = &command.change;
    let name = &change.user;
    let Some(old) = state.users.get(name).cloned() else { return Reply::Refused(no_user(name)) };
    let rights = changed_rights(&old.rights, change);
    let mut checked = check_open_id(change.open_id.as_ref());
    checked = checked.and_then(|()| check_notifications(change, rights.role));
    if rights.role != old.rights.role || rights.accounts != old.rights.accounts {
        checked = checked.and_then(|()| check_rights(&rights));
    }
    let has_suspensions = state.version >= ClusterVersion::KEY_ROTATION;
    if has_suspensions {
        checked = checked.and_then(|()| check_origin(&old, change));
    }
    if !is_lasting_admin(&rights) || change.follows_groups {
        checked = checked.and_then(|()| check_not_last_admin(state, name));
    }
    if let Err(fault) = checked {
        return Reply::Refused(fault);
    }
    let open_id = match &change.open_id {
        Some(identity) => Some(identity.clone()).filter(|it| !it.issuer.is_empty()),
        None => old.open_id.clone(),
    };
    let revision = state.revision;
    let changed = if change.role.is_some() { revision } else { old.changed };
    let kept_name = old.unix_name.clone().filter(|_| !change.removes_unix_name);
    let unix_name = change.unix_name.clone().or(kept_name);
    if unix_name != old.unix_name {
        record_former_name(state, name);
    }
    let mut user = User { rights: rights.clone(), open_id, changed, unix_name, ..old.clone() };
    user.email = change.email.clone().unwrap_or(user.email);
    user.sends = change.sends.or(user.sends);
    let suspension = if has_suspensions { set_origin(&mut user, &old, change) } else { None };
    state.agreed.users.insert(name.clone(), user);
    if change.accounts.is_some() {
        create_accounts(state, fx, &rights.accounts);
    }
    let mut revoked = incompatible_tokens(state, name, rights.role);
    let is_set = change.role.is_some() || change.expires_at.is_some();
    let is_demoted =
        is_set && !is_lasting_admin(&rights) && demote_directory_keys(state, name, revision);
    let narrows_tokens = !narrowed_tokens(state, name, &old.rights, &rights).is_empty();
    if is_demoted || narrows_tokens || is_lowered(&old.rights, &rights) {
        revoked.push(Revoked::Rights(LoweredUser { user: name.clone(), rights }));
    }
    revoked.extend(suspension);
    revocations::revoke(state, fx, revoked, None);
    Reply::Done
}

fn check_notifications(change: &UserSet, role: UserRole) -> Result<(), Fault> {
    if change.email.as_ref().is_some_and(|text| !text.is_empty() && !is_email_address(text)) {
        return Err(invalid("the e-mail address is not of the form ada@example.org".into()));
    }
    if change.sends.is_some() && role != UserRole::Gateway {
        return Err(invalid("only a gateway sends notifications".into())
            .with_hint("`federation user add NAME --role gateway --sends CHANNEL` adds a sender"));
    }
    Ok(())
}

/// Checks a change between rights from groups and rights that an admin has set.
fn check_origin(old: &User, change: &UserSet) -> Result<(), Fault> {
    let name = &change.user;
    let role = old.rights.role;
    let keeps_role = change.role.is_none() && change.accounts.is_some();
    if old.follows_groups && keeps_role && role.includes(UserRole::Operator) {
        let message = format!("{name} would keep the role {role} without its groups");
        return Err(invalid(message).with_hint("add --role ROLE, or change the group's mapping"));
    }
    if !change.follows_groups {
        return Ok(());
    }
    if change.role.is_some() || change.accounts.is_some() {
        return Err(invalid("rights come either from groups or from an admin".into()));
    }
    if name.as_str() == FIRST_ADMIN || role == UserRole::Gateway {
        return Err(invalid(format!("the rights of {name} cannot come from groups")));
    }
    if change.open_id.as_ref().or(old.open_id.as_ref()).is_none_or(|it| it.issuer.is_empty()) {
        return Err(invalid(format!("{name} has no OpenID identity, and so no groups"))
            .with_hint("add --oidc-issuer URL --oidc-subject ID"));
    }
    Ok(())
}

/// Records where a changed user's rights come from. It is suspended while its groups are unknown.
fn set_origin(user: &mut User, old: &User, change: &UserSet) -> Option<Revoked> {
    if change.role.is_some() || change.accounts.is_some() {
        user.follows_groups = false;
        user.is_suspended = false;
        user.sign_in_by = None;
    }
    user.follows_groups |= change.follows_groups;
    let has_unknown_groups = !old.follows_groups || user.open_id != old.open_id;
    (user.follows_groups && has_unknown_groups).then(|| suspend(&change.user, user))
}

/// Returns the entry for the revocation list. Earlier releases take it for an expiry.
pub(super) fn suspend(name: &UserId, user: &mut User) -> Revoked {
    user.is_suspended = true;
    let rights = UserRights { expires_at: Some(ENDED), ..user.rights.clone() };
    Revoked::Rights(LoweredUser { user: name.clone(), rights })
}

/// Keeps the present names of a user from the users that sign-ins create.
pub(super) fn record_former_name(state: &mut State, name: &UserId) {
    let user = state.users.get(name).filter(|_| state.version >= ClusterVersion::KEY_ROTATION);
    let Some(User { unix_name, open_id, .. }) = user.cloned() else { return };
    let position = state.former_names.len() as u64;
    state
        .agreed
        .former_names
        .insert(position, FormerName { user: name.clone(), unix_name, open_id });
}

fn changed_rights(old: &UserRights, change: &UserSet) -> UserRights {
    let accounts = change.accounts.as_ref().map_or(&old.accounts, |list| &list.accounts);
    UserRights {
        role: change.role.unwrap_or(old.role),
        accounts: accounts.clone(),
        expires_at: change.expires_at.or(old.expires_at).filter(|end| *end != Timestamp(0)),
        accepts_unknown_keys: old.accepts_unknown_keys && !change.known_keys_only,
    }
}

/// The tokens whose role is neither above nor below `role`. Their limit would have no meaning.
fn incompatible_tokens(state: &State, name: &UserId, role: UserRole) -> Vec<Revoked> {
    let holder = KeyHolder::User(name.clone());
    let tokens = state.keys_of(&holder).filter(|(_, record)| {
        record.role.is_some_and(|limit| !limit.includes(role) && !role.includes(limit))
    });
    tokens.map(|(key, _)| Revoked::Key(RevokedKey { key })).collect()
}

/// The tokens with a role of their own that have a right under `old` and lack it under `new`. The
/// accounts of an operator or an admin restrict such a token, but not its user.
pub(super) fn narrowed_tokens(
    state: &State,
    name: &UserId,
    old: &UserRights,
    new: &UserRights,
) -> Vec<KeyId> {
    let tokens = state.keys_of(&KeyHolder::User(name.clone())).filter(|(_, record)| {
        record.role.is_some_and(|limit| is_lowered(&limited(old, limit), &limited(new, limit)))
    });
    tokens.map(|(key, _)| key).collect()
}

fn limited(rights: &UserRights, limit: UserRole) -> UserRights {
    let role = if rights.role.includes(limit) { limit } else { rights.role };
    UserRights { role, ..rights.clone() }
}

/// Gives the user's rights to its keys from data directories that were recorded before `before`.
/// Returns true if there were any.
pub(super) fn demote_directory_keys(state: &mut State, name: &UserId, before: Revision) -> bool {
    let holder = KeyHolder::User(name.clone());
    let old = state.keys_of(&holder).filter(|(_, it)| it.kind == KeyKind::Directory);
    let old: Vec<KeyId> = old.filter(|(_, it)| it.added < before).map(|(key, _)| key).collect();
    // A rotation revokes the keys that were recorded on first use, but not the issued ones.
    let has_rotations = state.version >= ClusterVersion::KEY_ROTATION;
    for key in &old {
        if let Some(record) = state.agreed.keys.get_mut(key) {
            record.kind = if has_rotations { KeyKind::FirstUse } else { KeyKind::Issued };
        }
    }
    !old.is_empty()
}

fn is_lasting_admin(rights: &UserRights) -> bool {
    rights.role == UserRole::Admin && rights.expires_at.is_none()
}

/// An admin whose role comes from groups does not count: it may lose that role at any time.
fn check_not_last_admin(state: &State, name: &UserId) -> Result<(), Fault> {
    let counts_all = state.version < ClusterVersion::KEY_ROTATION;
    let counted = state.users.iter().filter(|(_, user)| counts_all || !user.follows_groups);
    let mut admins = counted.filter(|(_, user)| is_lasting_admin(&user.rights));
    let user = state.users.get(name).filter(|user| counts_all || !user.follows_groups);
    let is_admin = user.is_some_and(|user| user.rights.role == UserRole::Admin);
    if !is_admin || admins.any(|(other, _)| other != name) {
        return Ok(());
    }
    let message = format!("{name} is the last administrator of the site");
    Err(Fault::new(FaultCode::Conflict, message)
        .with_hint("add another first, without an expiry: `federation user add NAME --role admin`"))
}

pub(crate) fn remove(state: &mut State, fx: &mut Effects, command: &RemoveUser) -> Reply {
    let name = &command.user;
    if revocations::is_repeated(state, command.call) {
        return Reply::NoOp("the user was removed");
    }
    if !state.users.contains(name) {
        return Reply::Refused(no_user(name));
    }
    if let Err(fault) = check_not_last_admin(state, name) {
        return Reply::Refused(fault);
    }
    if command.cancel_jobs {
        for id in active_jobs(state, name) {
            job::cancel(state, fx, id, command.at);
        }
    }
    let revoked = remove_record(state, name);
    revocations::revoke(state, fx, revoked, command.call);
    Reply::Done
}

/// Returns the entries for the revocation list.
fn remove_record(state: &mut State, name: &UserId) -> Vec<Revoked> {
    let mut revoked = revocations::all_keys(state, &KeyHolder::User(name.clone()));
    revoked.push(Revoked::User(name.clone()));
    record_former_name(state, name);
    state.agreed.users.remove(name);
    revoked
}

/// The users that have the account or one of its subaccounts.
pub fn of_account<'a>(
    state: &'a State,
    account: &AccountId,
) -> impl Iterator<Item = (&'a UserId, &'a User)> {
    let users = state.users.iter();
    users.filter(|(_, user)| user.rights.accounts.iter().any(|own| own.is_within(account)))
}

/// Takes a purged account from its users, and returns the entries for the revocation list. A viewer
/// without accounts would see all jobs, so users and tokens that depend on the account are removed.
pub(crate) fn withdraw_account(state: &mut State, account: &AccountId) -> Vec<Revoked> {
    let names: Vec<UserId> = of_account(state, account).map(|(name, _)| name.clone()).collect();
    let mut revoked = Vec::new();
    for name in names {
        let Some(user) = state.agreed.users.get_mut(&name) else { continue };
        user.rights.accounts.retain(|own| !own.is_within(account));
        let rights = user.rights.clone();
        if rights.accounts.is_empty() && !rights.role.includes(UserRole::Operator) {
            revoked.extend(remove_record(state, &name));
            continue;
        }
        let tokens = state.keys_of(&KeyHolder::User(name.clone())).filter(|(_, token)| {
            rights.accounts.is_empty()
                && token.role.is_some_and(|it| !it.includes(UserRole::Operator))
        });
        revoked.extend(tokens.map(|(key, _)| Revoked::Key(RevokedKey { key })));
        revoked.push(Revoked::Rights(LoweredUser { user: name, rights }));
    }
    revoked
}

/// The jobs that this user has submitted and that have not ended.
#[must_use]
pub fn active_jobs(state: &State, name: &UserId) -> Vec<JobId> {
    let Some(user) = state.users.get(name) else { return Vec::new() };
    let active = state.jobs.values().filter(|job| !job.has_ended());
    let own = active.filter(|job| job.submitter == name.as_str() && job.order >= user.created);
    own.map(|job| job.id).collect()
}

#[must_use]
pub fn no_user(name: &UserId) -> Fault {
    Fault::new(FaultCode::NotFound, format!("there is no user {name}"))
        .with_hint("see `federation user ls`")
}
