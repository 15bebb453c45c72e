//! A user's own token has at most the rights of its creator, and ends in time. An expired token
//! leaves the state after 30 days, and no sooner. Source: `specs/decisions/access.md`.

use federation_core::Command;
use specs::unit::{Millis, Timestamp};

use crate::access::world::proposal::Commit;
use crate::access::world::rights::Rights;
use crate::access::world::{AccessWorld, MAIN};
use crate::invariant::BrokenProperties;

pub(crate) const RETENTION: Millis = Millis(30 * 86_400_000);

const RETAINED: &str = "an expired token is kept for 30 days";

pub(crate) fn on_commit(world: &AccessWorld, commit: &Commit<'_>) -> BrokenProperties {
    if let Command::ForgetExpiredTokens(forget) = commit.command {
        return check_sweep(world, commit, forget.at);
    }
    let [Command::CreateApiToken(create)] = commit.effective()[..] else { return Vec::new() };
    let creator = Rights::granted(commit.before, create.creator, create.at);
    let token = Rights::granted(commit.after, create.key, create.at);
    if creator.includes(token) {
        return Vec::new();
    }
    vec![("a token has only its creator's rights", format!("{creator:?} creates {token:?}"))]
}

pub(crate) fn check(world: &AccessWorld) -> BrokenProperties {
    let state = &world.sites[MAIN].state;
    let ended = world.model.own_tokens.iter().filter(|(_, token)| token.ends_at <= world.wall);
    let valid = ended.filter(|(key, _)| Rights::granted(state, **key, world.wall) != Rights::NONE);
    valid.map(|(key, token)| ("a token ends in time", format!("{key}: {token:?}"))).collect()
}

fn check_sweep(world: &AccessWorld, commit: &Commit<'_>, at: Timestamp) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for (key, record) in commit.before.keys.iter() {
        // No session of a run is 30 days old, whichever expiry marks its end.
        let end = record.expires_at.filter(|_| !world.model.sign_on.sessions.contains(key));
        let is_old = end.is_some_and(|end| end.0 <= at.0 - RETENTION.0);
        if commit.after.keys.contains(key) == is_old {
            found.push((RETAINED, format!("{key} ends at {end:?}, swept at {at:?}")));
        }
    }
    for (id, token) in commit.before.tokens.iter() {
        let end = token.expires_at;
        if commit.after.tokens.contains(id) == (end.0 <= at.0 - RETENTION.0) {
            found.push((RETAINED, format!("{id:?} ends at {end:?}, swept at {at:?}")));
        }
    }
    found
}
