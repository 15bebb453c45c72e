//! A mock of the next release, for testing groups of old and new members before a real change
//! exists. No release includes it.

use specs::version::ClusterVersion;

use crate::command::Reply;
use crate::state::State;

pub(crate) fn note(state: &mut State) -> Reply {
    if state.version < ClusterVersion::REHEARSAL {
        return Reply::NoOp("the site's version has no notes");
    }
    state.agreed.notes += 1;
    Reply::Done
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::apply;
    use crate::command::Note;
    use crate::command::{Command, SetVersion};

    #[test]
    fn a_command_of_a_later_version_does_nothing_before_it() {
        let mut state = State::default();
        let note = Command::Note(Note { text: "x".into() });
        assert_eq!(note.since(), ClusterVersion::REHEARSAL);
        assert!(matches!(apply(&mut state, &note).0, Reply::NoOp(_)));
        for version in (2..=ClusterVersion::REHEARSAL.0).map(ClusterVersion) {
            apply(&mut state, &Command::SetVersion(SetVersion { version }));
        }
        assert_eq!(apply(&mut state, &note).0, Reply::Done);
        assert_eq!(state.notes, 1);
    }
}
