//! No key of a user has a right that its groups have lacked at any time since its last sign-in, or
//! any right after the time limit. Jobs and the other users are not affected, and a sign-in restores
//! access. Source: `specs/decisions/access.md`.

use federation_core::{Command, KeyHolder, SignIn, User};
use specs::id::UserId;

use crate::access::world::proposal::Commit;
use crate::access::world::rights::Rights;
use crate::access::world::{AccessWorld, MAIN};
use crate::invariant::BrokenProperties;

const CONFINED: &str = "a change of groups affects only their members' rights";

pub(crate) fn check(world: &AccessWorld) -> BrokenProperties {
    let state = &world.sites[MAIN].state;
    let mut found = BrokenProperties::new();
    for (name, member) in &world.model.sign_on.members {
        let allowed = if member.is_overdue(world.wall) { Rights::NONE } else { member.rights };
        for (key, _) in state.keys_of(&KeyHolder::User(name.clone())) {
            let granted = Rights::granted(state, key, world.wall);
            if !allowed.includes(granted) {
                let detail = format!("{key} of {name} has {granted:?}, and may have {allowed:?}");
                found.push(("rights end with their groups", detail));
            }
        }
    }
    found
}

/// The model is that from before the commit.
pub(crate) fn on_commit(world: &AccessWorld, commit: &Commit<'_>) -> BrokenProperties {
    match commit.effective()[..] {
        [Command::SignIn(sign_in)] if world.has_rotations => check_sign_in(commit, sign_in),
        [Command::SetSso(_) | Command::LimitToGroups(_)] => check_others(world, commit),
        _ => Vec::new(),
    }
}

fn check_sign_in(commit: &Commit<'_>, sign_in: &SignIn) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let name = &sign_in.user;
    if Rights::granted(commit.after, sign_in.token.key, sign_in.at) == Rights::NONE {
        found.push(("a sign-in restores access", format!("{name} has no right")));
    }
    let users = &commit.before.users;
    if let Some(new) = commit.after.users.get(name).filter(|_| !users.contains(name))
        && users.iter().any(|(other, user)| unix_name(other, user) == unix_name(name, new))
    {
        found.push(("a Unix name goes to no second person", format!("{name}: {new:?}")));
    }
    found
}

fn check_others(world: &AccessWorld, commit: &Commit<'_>) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    if commit.before.jobs != commit.after.jobs {
        found.push((CONFINED, "the jobs have changed".into()));
    }
    for (name, user) in commit.before.users.iter() {
        let is_member = world.model.sign_on.members.contains_key(name);
        if !is_member && commit.after.users.get(name) != Some(user) {
            found.push((CONFINED, format!("{name} has changed")));
        }
    }
    found
}

fn unix_name<'a>(name: &'a UserId, user: &'a User) -> &'a str {
    user.unix_name.as_ref().map_or(name.as_str(), |unix| unix.as_str())
}
