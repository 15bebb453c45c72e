//! Recovers a site whose only controller was rolled back to a disk snapshot. Such a state is as old
//! as a backup, so the rules of [`restore`] apply. There are two differences: the controller stays,
//! and the administrators are admitted during the recovery.

use specs::unit::Timestamp;
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects};
use super::restore::{self, RestorePlan, RestoreRules, era};
use crate::command::{RecoverFromRollback, Reply};
use crate::state::State;

/// How many eras, which are minutes, a reported number may be ahead of the site's clock. Without a
/// limit, one false report could use up all eras.
const ERAS_AHEAD_MAX: u64 = 60;

/// True if the site may recover on the word of one agent or peer. A group of several controllers
/// never does: the other members repair the log of one that was rolled back.
pub fn is_recoverable(state: &State) -> bool {
    state.version >= ClusterVersion::USERS && state.controllers.len() == 1
}

/// True if the site can have issued this revision or lease id by the time `at`.
pub fn is_plausible(state: &State, number: u64, at: Timestamp) -> bool {
    era(number) <= era(state.revision.0).max(restore::era_at(at)) + ERAS_AHEAD_MAX
}

pub(crate) fn recover(state: &mut State, fx: &mut Effects, command: &RecoverFromRollback) -> Reply {
    if era(state.revision.0) != era(command.noticed_in.0) {
        return Reply::NoOp("the site has begun another era since");
    }
    if !is_plausible(state, command.known, command.at) {
        return Reply::NoOp("the site cannot have issued that number");
    }
    let Some(controller) = state.controllers.values().next().filter(|_| is_recoverable(state))
    else {
        return Reply::NoOp("the site has several controllers, or an earlier version");
    };
    let address = controller.address.clone();
    let request = controller.request.clone();
    let plan = RestorePlan { at: command.at, address, request };
    super::metering::lifecycle::handle_rollback(state, fx);
    let rules =
        RestoreRules { epochs_follow_clock: command.epochs_follow_clock, ..RestoreRules::ALL };
    let (mut next, _) = restore::restore_after(state, &plan, rules, command.known);
    next.agreed.controllers = state.controllers.clone();
    let head = &mut next.agreed.access.0;
    head.last_unrecorded_controller = state.access.last_unrecorded_controller;
    // A report must not admit the administrators that the recovery from a backup excludes.
    head.recovery_keeps_admins = state.recovering.is_none() || state.access.recovery_keeps_admins;
    *state = next;
    fx.insert(Effect::Plan);
    fx.insert(Effect::SyncTrust);
    Reply::Done
}
