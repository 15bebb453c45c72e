//! Terms that change while leases run.
//!
//! An agent or a host uses the term from the last answer that it received. A shorter term therefore
//! applies to reclaims only after the longer one has expired once. Until then both are stored, and
//! the longer one applies.

use specs::site::Terms;

use super::effect::{Effect, Effects};
use crate::command::{EndOldTerms, Reply, SetSite};
use crate::rules;
use crate::state::{OldTerms, State};

pub(crate) fn set(state: &mut State, fx: &mut Effects, command: &SetSite) -> Reply {
    let Some(before) = state.site.clone() else { return Reply::NoOp("the site is not founded") };
    let mut spec = (*before).clone();
    spec.terms = command.terms.onto(&before.terms);
    if let Some(lend) = &command.lend {
        spec.lend.clone_from(&lend.rules);
    }
    if spec == *before {
        return Reply::NoOp("the site is set up so already");
    }
    let longest = state.longest_terms();
    let is_shorter =
        spec.terms.node_lease < longest.node_lease || spec.terms.loan_term < longest.loan_term;
    if is_shorter && spec.terms != before.terms {
        let Terms { node_lease, loan_term, .. } = longest;
        let changed = state.revision;
        state.agreed.old_terms = Some(OldTerms { node_lease, loan_term, changed });
    }
    state.agreed.site = Some(spec.into());
    if command.lend.is_some() {
        recall(state, fx);
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

/// Recalls the grants that the lend rules no longer allow. Nothing new starts on them, and running
/// guests continue until they end.
pub(super) fn recall(state: &mut State, fx: &mut Effects) {
    for id in rules::lend::closed(state) {
        let Some(grant) = state.agreed.grants.get_mut(&id) else { continue };
        grant.recalled = true;
        fx.insert(Effect::SyncPeer(grant.home.clone()));
    }
}

pub(crate) fn end_old(state: &mut State, command: &EndOldTerms) -> Reply {
    if state.old_terms.as_ref().map(|old| old.changed) != Some(command.changed) {
        return Reply::NoOp("the terms have changed again");
    }
    state.agreed.old_terms = None;
    Reply::Done
}
