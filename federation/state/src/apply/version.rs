//! The version of a site: the features that all members of its group support, and that may
//! therefore enter its log.
//!
//! ```text
//!   each member reports its versions ─▶ leader ─▶ SetVersion ─▶ log ─▶ version + 1
//!                                         └─ proposes only what `since` allows at that version
//! ```
//!
//! A new command, and a new field of a command or of the state, is written only from the unreleased
//! version on. A member that does not know a field would silently drop it from its snapshots.

use specs::fault::{Fault, FaultCode};
use specs::gpu::SIZED_SINCE;
use specs::version::{ClusterVersion, Versions};

use super::{access, metering, quota, sized_classes, uid_pool};
use crate::command::{Command, Reply, SetVersion};
use crate::state::State;

/// The versions that this build supports. Every log begins at the first version and rises within
/// its first entries. A later release must replay them to the same state, so the first stays
/// supported.
pub const KNOWN: Versions = Versions { oldest: ClusterVersion::FIRST, newest: NEWEST };

#[cfg(not(feature = "next"))]
const NEWEST: ClusterVersion = ClusterVersion::V35;
#[cfg(feature = "next")]
const NEWEST: ClusterVersion = ClusterVersion::REHEARSAL;

/// The version to which a command raises the state, if it does.
#[must_use]
pub fn raised_by(state: &State, command: &Command) -> Option<ClusterVersion> {
    if let Command::Audited(audited) = command {
        let raised = audited.commands.iter().find_map(|inner| raised_by(state, inner))?;
        return access::authorize(state, audited).is_ok().then_some(raised);
    }
    if let Command::SetVersion(it) = command
        && it.version == state.version.next()
    {
        return Some(it.version);
    }
    None
}

pub(crate) fn set(state: &mut State, command: &SetVersion) -> Reply {
    if command.version == state.version {
        return Reply::NoOp("the site has this version already");
    }
    if command.version != state.version.next() {
        let message = alloc::format!(
            "the site has version {}, which cannot become {}: it only rises, by one",
            state.version,
            command.version
        );
        return Reply::Refused(Fault::new(FaultCode::Conflict, message));
    }
    state.agreed.version = command.version;
    if command.version == ClusterVersion::QUEUEING {
        quota::charge_running(state);
    }
    if command.version == SIZED_SINCE {
        sized_classes::reclassify(state);
    }
    if command.version == ClusterVersion::USERS {
        access::users::begin(state);
    }
    if command.version == ClusterVersion::ISOLATION {
        uid_pool::begin(state);
    }
    if command.version == ClusterVersion::BILLING {
        metering::reservations::handle_upgrade(state);
        metering::closes::handle_upgrade(state);
    }
    if command.version == ClusterVersion::COPIES {
        metering::restored::handle_upgrade(state);
    }
    if command.version == ClusterVersion::USAGE {
        metering::lifecycle::handle_upgrade(state);
    }
    Reply::Done
}

#[cfg(test)]
mod tests {
    use specs::codec::Message;

    use super::*;
    use crate::apply::apply;

    fn set_to(state: &mut State, version: u32) -> Reply {
        let version = ClusterVersion(version);
        apply(state, &Command::SetVersion(SetVersion { version })).0
    }

    #[test]
    fn a_version_only_rises_and_only_by_one() {
        let mut state = State::default();
        assert!(matches!(set_to(&mut state, 1), Reply::NoOp(_)));
        assert!(matches!(set_to(&mut state, 3), Reply::Refused(_)));
        assert_eq!(set_to(&mut state, 2), Reply::Done);
        assert!(matches!(set_to(&mut state, 2), Reply::NoOp(_)), "repeated");
        assert!(matches!(set_to(&mut state, 1), Reply::Refused(_)), "lowered");
        assert_eq!(state.version, ClusterVersion(2));
        assert_eq!(State::decode(&state.encode()).unwrap().version, ClusterVersion(2));
    }

    #[test]
    fn raised_by_reports_only_the_next_version() {
        let mut state = State::default();
        let reported = |state: &State, version| {
            raised_by(state, &Command::SetVersion(SetVersion { version: ClusterVersion(version) }))
        };
        assert_eq!([1, 2, 3].map(|it| reported(&state, it)), [None, Some(ClusterVersion(2)), None]);
        set_to(&mut state, 2);
        assert_eq!([1, 2, 3].map(|it| reported(&state, it)), [None, None, Some(ClusterVersion(3))]);
    }

    #[test]
    fn the_first_version_encodes_no_later_field() {
        assert!(State::default().encode().is_empty(), "a field of a later version is written");
    }

    #[test]
    fn the_command_keeps_its_bytes() {
        let command = Command::SetVersion(SetVersion { version: ClusterVersion(2) });
        assert_eq!(command.encode(), [0xe2, 0x03, 2, 0x08, 2]);
    }
}
