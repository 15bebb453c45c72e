//! No command takes effect for a user that lacks the right when the command is applied. Source: a
//! removal or a change of role may enter the log after the leader has checked the request.

use federation_core::Command;

use crate::access::world::AccessWorld;
use crate::access::world::proposal::{Commit, Origin};
use crate::invariant::BrokenProperties;

const PROPERTY: &str = "a command needs the right when it is applied";

/// The model is that from before the commit.
pub(crate) fn on_commit(world: &AccessWorld, commit: &Commit<'_>) -> BrokenProperties {
    let Command::Audited(envelope) = commit.command else { return Vec::new() };
    if let [Command::RedeemLogin(login)] = commit.effective()[..]
        && !world.model.login_tokens.contains_key(&login.token)
    {
        return vec![(PROPERTY, format!("the used or revoked token {} logs in", login.token))];
    }
    let (Origin::User(needs), Some(key)) = (commit.origin, envelope.actor.key) else {
        return Vec::new();
    };
    let rights = world.model.rights(key);
    if rights.includes(*needs) || !has_changed(commit) {
        return Vec::new();
    }
    let method = envelope.method;
    vec![(PROPERTY, format!("{method} needs {needs:?}, and {key} has {rights:?}"))]
}

fn has_changed(commit: &Commit<'_>) -> bool {
    let Commit { before, after, .. } = commit;
    before.jobs != after.jobs
        || before.nodes != after.nodes
        || before.tokens != after.tokens
        || before.users != after.users
        || before.keys != after.keys
        || before.revocations != after.revocations
}
