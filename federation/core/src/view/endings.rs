//! Describes how an attempt ended.

use alloc::borrow::Cow;
use alloc::string::String;

use specs::released::reason::{REFUSED, STOPPED, shown};
use specs::wire::agent::{Cause, Ending, Outcome};

pub(super) fn in_words(outcome: &Outcome) -> String {
    let ending: Cow<'_, str> = match outcome.ending {
        Ending::Exited if outcome.signal != 0 => {
            alloc::format!("ended by signal {}", outcome.signal).into()
        }
        Ending::Exited => alloc::format!("exited with {}", outcome.exit_code).into(),
        Ending::Stopped if outcome.is_own() => "timeout".into(),
        Ending::Stopped if is_unstartable(outcome) => return outcome.detail.clone(),
        Ending::Stopped => STOPPED.into(),
        Ending::Fenced => "fenced".into(),
        Ending::Refused => REFUSED.into(),
        Ending::Lost => "lost".into(),
    };
    let separator = if outcome.detail.is_empty() { "" } else { ": " };
    [&*ending, shown(&outcome.detail)].join(separator)
}

/// True if the home ended a queued job that could never have started.
fn is_unstartable(outcome: &Outcome) -> bool {
    matches!(outcome.cause(), Some(Cause::Dependency | Cause::Reservation))
}
