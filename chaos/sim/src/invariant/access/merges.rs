//! A merge never grants a right to any key. Source: a removed controller can still sign a list.

use federation_core::Command;

use crate::access::world::AccessWorld;
use crate::access::world::proposal::Commit;
use crate::access::world::rights::Rights;
use crate::invariant::BrokenProperties;

pub(crate) fn on_commit(world: &AccessWorld, commit: &Commit<'_>) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    if !matches!(commit.command, Command::MergeRevocations(_)) {
        return found;
    }
    for &key in &world.user_keys {
        let before = Rights::granted(commit.before, key, world.wall);
        let after = Rights::granted(commit.after, key, world.wall);
        if !before.includes(after) {
            found.push(("a merge grants no right", format!("{key} had {before:?}, has {after:?}")));
        }
    }
    found
}
