//! A leader's capacity index equals one that is rebuilt from the state.
//! Source: `federation_core::Leader::check_capacity`; `specs/decisions/placement.md`.

use federation_core::{Leader, State};

use super::BrokenProperties;

pub(crate) fn check(leader: &mut Leader, state: &State) -> BrokenProperties {
    leader.check_capacity(state).into_iter().map(|it| (it.invariant, it.detail)).collect()
}
