//! The replicated state is consistent after every command and survives a snapshot round trip.
//! Source: `federation_core::check`; S4 and S5 of the design as far as the log is concerned.

use federation_core::State;

use super::BrokenProperties;

pub(crate) fn check(state: &State) -> BrokenProperties {
    federation_core::check(state).into_iter().map(|it| (it.invariant, it.detail)).collect()
}
