//! Adds, lists, changes and removes users, and registers their tokens.

use std::ops::Bound;

use fabric_quic::pki::key_id;
use federation_core::{
    AddUser, AddUserToken, Command, NewToken, REUSABLE_TTL_MAX, RemoveUser, RevokeUserKey, State,
    UpdateUser, active_jobs, check_not_revived, no_user, principal_view, sign_in_warning,
    unknown_accounts, user_view,
};
use specs::fault::{Fault, FaultCode};
use specs::id::{AccountId, KeyId, UserId};
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{
    KeyKind, PrincipalView, TokenRegistered, TokenRequest, UserAdd, UserChanged, UserList,
    UserRemove, UserRemoved, UserRights, UserSet, UserToken, UserView, UserViews,
};
use specs::wire::listing::Page;

use crate::access::audited;
use crate::request::ClientRequest;
use crate::service::invitation::addresses;
use crate::service::pages::PageBudget;
use crate::shared::Shared;

const DAY_MILLIS: u64 = 86_400_000;
const LOGIN_TTL_MAX: Millis = Millis(30 * DAY_MILLIS);
/// Longest public key of a token, in bytes.
pub(super) const PUBLIC_KEY_BYTES_MAX: usize = 128;

/// The confirmed state of a site that has users.
async fn confirm(shared: &Shared) -> Result<State, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::USERS, "managing users")?;
    Ok(state)
}

pub(crate) async fn add(
    shared: &Shared,
    request: &ClientRequest,
    UserAdd { user, role, accounts, expires_at, open_id, token, unix_name }: UserAdd,
) -> Result<TokenRegistered, Fault> {
    let state = confirm(shared).await?;
    let at = shared.env.clock.wall();
    check_expiry(expires_at, at)?;
    check_not_revived(&state, &accounts)?;
    let token = new_token(shared, token, at)?;
    let key = token.key;
    let new_accounts = unknown_accounts(&state, &accounts);
    let rights = UserRights { role, accounts, expires_at, accepts_unknown_keys: false };
    let command = Command::AddUser(AddUser { user, rights, open_id, token, at, unix_name });
    audited::propose(shared, request, command).await?;
    Ok(registered(shared, key, new_accounts))
}

pub(crate) async fn add_token(
    shared: &Shared,
    request: &ClientRequest,
    UserToken { user, token }: UserToken,
) -> Result<TokenRegistered, Fault> {
    confirm(shared).await?;
    let at = shared.env.clock.wall();
    let token = new_token(shared, token, at)?;
    let key = token.key;
    audited::propose(shared, request, Command::AddUserToken(AddUserToken { user, token, at }))
        .await?;
    Ok(registered(shared, key, Vec::new()))
}

pub(super) fn new_token(
    shared: &Shared,
    token: TokenRequest,
    at: Timestamp,
) -> Result<NewToken, Fault> {
    let TokenRequest { public_key, ttl, is_reusable, role } = token;
    let ttl_max = if is_reusable { REUSABLE_TTL_MAX } else { LOGIN_TTL_MAX };
    if ttl == Millis::ZERO || ttl > ttl_max {
        let message = format!(
            "this token's lifetime must be between 1 ms and {} days",
            ttl_max.0 / DAY_MILLIS
        );
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    if public_key.0.is_empty() || public_key.0.len() > PUBLIC_KEY_BYTES_MAX {
        return Err(Fault::new(FaultCode::InvalidArgument, "the token's public key is not usable"));
    }
    let key = key_id(&shared.env.crypto, &public_key.0);
    Ok(NewToken { key, public_key, expires_at: at.plus(Timestamp(ttl.0)), is_reusable, role })
}

pub(super) fn registered(
    shared: &Shared,
    key: KeyId,
    new_accounts: Vec<AccountId>,
) -> TokenRegistered {
    let state = shared.group.state();
    let expires_at = state.keys.get(&key).and_then(|record| record.expires_at).unwrap_or_default();
    TokenRegistered { key, expires_at, controllers: addresses(&state), new_accounts }
}

fn check_expiry(expires_at: Option<Timestamp>, now: Timestamp) -> Result<(), Fault> {
    if expires_at.is_none_or(|end| end > now) {
        return Ok(());
    }
    Err(Fault::new(FaultCode::InvalidArgument, "the expiry is in the past")
        .with_hint("to end its access now: `federation user rm NAME`"))
}

pub(crate) async fn set(
    shared: &Shared,
    request: &ClientRequest,
    change: UserSet,
) -> Result<UserChanged, Fault> {
    let state = confirm(shared).await?;
    check_expiry(change.expires_at.filter(|end| *end != Timestamp(0)), shared.env.clock.wall())?;
    let name = change.user.clone();
    let named = change.accounts.as_ref().map(|list| list.accounts.as_slice());
    check_not_revived(&state, named.unwrap_or_default())?;
    let new_accounts = unknown_accounts(&state, named.unwrap_or_default());
    audited::propose(shared, request, Command::UpdateUser(UpdateUser { change })).await?;
    Ok(UserChanged { user: view(&shared.group.state(), &name)?, new_accounts })
}

pub(crate) async fn remove(
    shared: &Shared,
    request: &ClientRequest,
    UserRemove { user, key, cancel_jobs }: UserRemove,
) -> Result<UserRemoved, Fault> {
    let state = confirm(shared).await?;
    let active_jobs = u32::try_from(active_jobs(&state, &user).len()).unwrap_or(u32::MAX);
    let call = request.call;
    let command = match key {
        Some(key) => Command::RevokeUserKey(RevokeUserKey { user, key, call }),
        None => {
            Command::RemoveUser(RemoveUser { user, cancel_jobs, call, at: shared.env.clock.wall() })
        }
    };
    audited::propose(shared, request, command).await?;
    Ok(UserRemoved { active_jobs })
}

fn view(state: &State, name: &UserId) -> Result<UserView, Fault> {
    Ok(user_view(state, name, state.users.get(name).ok_or_else(|| no_user(name))?))
}

pub(crate) fn list(state: &State, UserList { user, after }: UserList) -> Result<UserViews, Fault> {
    state.version.require(ClusterVersion::USERS, "managing users")?;
    let mut views = UserViews { revision: state.revision, users: Vec::new(), has_more: false };
    if let Some(name) = user {
        views.users.push(view(state, &name)?);
        return Ok(views);
    }
    let mut budget = PageBudget::new(&Page { is_paged: true, ..Page::default() }, 0);
    let from = after.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
    for (name, user) in state.users.range::<UserId, _>((from, Bound::Unbounded)) {
        let view = UserView { keys: Vec::new(), ..user_view(state, name, user) };
        if !budget.try_add(&view) {
            views.has_more = true;
            break;
        }
        views.users.push(view);
    }
    Ok(views)
}

pub(crate) fn whoami(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
) -> Result<PrincipalView, Fault> {
    let view = principal_view(request.principal()?);
    // Each use of a reusable token obtains another certificate.
    let is_token = view.key.as_ref().is_some_and(|key| key.kind == KeyKind::ReusableToken);
    let certificate = request.key.as_ref().filter(|_| !is_token).map(|key| key.not_after);
    let ends = view.expires_at.into_iter().chain(certificate);
    let expires_at = ends.filter(|end| *end != Timestamp(u64::MAX)).min();
    let sign_in_by = state.users.get(&view.user).and_then(|user| user.sign_in_by);
    let sign_in_warning = sign_in_warning(state, &view.user, shared.env.clock.wall());
    Ok(PrincipalView { expires_at, sign_in_by, sign_in_warning, ..view })
}
