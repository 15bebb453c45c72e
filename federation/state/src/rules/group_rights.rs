//! The end of rights that come from groups (`specs/decisions/access.md`).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::UserId;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::SIGN_IN_HINT;

use crate::state::access::User;
use crate::state::{Sponsor, State};

const HOUR_MILLIS: u64 = 3_600_000;
/// A user is warned in the second half of its time, but no longer than this.
const WARNING_SPAN_MAX: Millis = Millis(7 * 24 * HOUR_MILLIS);
/// Most users that a remark names.
const NAMES_MAX: usize = 10;

/// Checks that the user has not lost the rights from its groups.
pub fn check_member(name: &UserId, user: &User, at: Timestamp) -> Result<(), Fault> {
    let reason = if user.is_suspended {
        "the site knows no group that gives it"
    } else if user.sign_in_by.is_some_and(|end| end <= at) {
        "the last sign-in is too long ago"
    } else {
        return Ok(());
    };
    let message = format!("the access of {name} has ended: {reason}");
    Err(Fault::new(FaultCode::TokenExpired, message).with_hint(SIGN_IN_HINT))
}

/// Checks that the issuer of a token still has the role with which it has issued it.
pub(crate) fn check_sponsor(
    state: &State,
    sponsor: Option<&Sponsor>,
    at: Timestamp,
) -> Result<(), Fault> {
    let Some(Sponsor { user: name, role, created, .. }) = sponsor else { return Ok(()) };
    let has_role = state.users.get(name).is_some_and(|user| {
        user.created == *created
            && user.rights.role.includes(*role)
            && user.rights.expires_at.is_none_or(|end| at < end)
            && check_member(name, user, at).is_ok()
    });
    if has_role {
        return Ok(());
    }
    let message = format!("the token was issued by {name}, whose role {role} has ended");
    Err(Fault::new(FaultCode::TokenExpired, message)
        .with_hint("ask an admin of the site for another"))
}

/// The warning for a user who must sign in soon.
#[must_use]
pub fn sign_in_warning(state: &State, name: &UserId, at: Timestamp) -> Option<String> {
    let end = state.users.get(name)?.sign_in_by.filter(|end| at < *end)?;
    let left = end.since(at);
    if left > WARNING_SPAN_MAX || left.times(2) > state.sso.sign_in_limit()? {
        return None;
    }
    let span = match left.0 / HOUR_MILLIS {
        0..2 => "less than 2 hours".into(),
        hours @ 2..48 => format!("{hours} hours"),
        hours => format!("{} days", hours / 24),
    };
    Some(format!("the keys and tokens of {name} stop working in {span}; {SIGN_IN_HINT}"))
}

/// Names the users that have lost rights by a change of the settings.
#[must_use]
pub fn loss_remark(before: &State, after: &State) -> Option<String> {
    let lowered = after.users.iter().filter(|(name, user)| {
        let old = before.users.get(*name).filter(|old| old.follows_groups && !old.is_suspended);
        old.is_some_and(|old| user.is_suspended || old.rights != user.rights)
    });
    let names = lowered.map(|(name, user)| {
        format!("{name} {}", if user.is_suspended { "is suspended" } else { "has fewer rights" })
    });
    let names: Vec<String> = names.collect();
    let listed = names.chunks(NAMES_MAX).next()?.join(", ");
    let further = match names.len().saturating_sub(NAMES_MAX) {
        0 => String::new(),
        count => format!(", and {count} more have lost rights"),
    };
    Some(format!("{listed}{further}; jobs continue, and a sign-in sets the rights again"))
}
