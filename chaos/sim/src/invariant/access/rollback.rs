//! A controller that was rolled back begins a recovery after the first report that proves it, and
//! issues nothing from its old state after that report. No other controller begins one. A recovery
//! outlasts every lease and loan from before it. Source: `specs/decisions/restore.md`.

use federation_core::{Alarm, Command};
use specs::id::Revision;
use specs::unit::Millis;

use crate::access::world::proposal::Commit;
use crate::access::world::site::{LOAN_TERM, NODE_LEASE};
use crate::access::world::{AccessWorld, MAIN};
use crate::invariant::{BrokenProperties, agreed_state};

const NOTICED: &str = "a rollback is noticed";
const GENUINE: &str = "only a rollback begins a recovery";
/// Enough time for two polls of the leader and their commits.
const REACTION_TIME: Millis = Millis(1_500);

/// The controller receives the first report of a node since it started.
pub(crate) fn on_first_report(world: &mut AccessWorld, site: usize, obeyed: Revision) {
    if site == MAIN && world.rollback.is_rolled_back && obeyed > world.sites[MAIN].started_with {
        world.rollback.proven_at.get_or_insert(world.now);
    }
}

/// A site sends a message that its receiver acts on.
pub(crate) fn on_message(world: &AccessWorld, site: usize, message: &str) -> BrokenProperties {
    if site != MAIN || world.rollback.proven_at.is_none() {
        return Vec::new();
    }
    vec![(NOTICED, format!("the controller sends {message} from its old state"))]
}

pub(crate) fn on_tick(world: &AccessWorld) -> BrokenProperties {
    if world.rollback.proven_at.is_none_or(|at| world.now.since(at) <= REACTION_TIME) {
        return Vec::new();
    }
    vec![(NOTICED, "no recovery has begun".into())]
}

/// In the main world no log is rolled back and no sender lies, so no leader may suspect either.
pub(crate) fn on_alarms(alarms: &[Alarm]) -> BrokenProperties {
    let raised = alarms
        .iter()
        .filter(|alarm| matches!(alarm, Alarm::RolledBack { .. } | Alarm::RevisionAhead { .. }));
    raised.map(|alarm| (GENUINE, format!("{alarm:?}"))).collect()
}

pub(crate) fn on_commit(world: &mut AccessWorld, commit: &Commit<'_>) -> BrokenProperties {
    let truth = &mut world.rollback;
    let mut found = BrokenProperties::new();
    if let [Command::RecoverFromRollback(command)] = commit.effective()[..] {
        // A site that has rotated before it heard all holders cannot tell a thief from its lost past.
        let is_ambiguous = commit.before.authority.may_be_rolled_back
            && truth.forged.contains(&Revision(command.known));
        if !truth.is_rolled_back && !is_ambiguous {
            found.push((GENUINE, format!("{command:?}")));
        }
        truth.begin_recovery(world.now);
        found.extend(agreed_state::check(commit.after));
    }
    if let [Command::EndRecovery(_)] = commit.effective()[..] {
        let lasted = world.now.since(truth.recovery_began_at);
        if lasted < NODE_LEASE.plus(LOAN_TERM) {
            let detail = format!("it ends after {} ms", lasted.0);
            found.push(("a recovery outlasts leases and loans", detail));
        }
        // The snapshot may have been taken during a recovery.
        truth.is_uncertain = truth.is_rolled_back;
    }
    found
}
