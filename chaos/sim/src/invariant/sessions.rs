//! A session reaches only the attempt that it names, and only from that attempt's home. Source:
//! `specs/decisions/sessions.md`.

use federation_core::{FolderCaller, Principal, SessionPlace, State, locate_session};
use gpu_agent_core::KnownAttempt;
use specs::fault::FaultCode;
use specs::id::{Epoch, SessionId, SiteId, UserId};
use specs::wire::session::{Session, SessionKind};

use super::BrokenProperties;
use crate::world::{NodeRef, World};

/// A user may hold any earlier epoch for any time, so all are tried whenever an attempt starts.
pub(crate) fn on_launch(world: &World, at: NodeRef, known: &KnownAttempt) -> BrokenProperties {
    let state = world.sites[at.site].log.latest();
    let user: UserId = "admin".parse().expect("the name is valid");
    let mut broken = super::endpoints::on_launch(world, at.site, known.job);
    for epoch in (1..=known.epoch.0).map(Epoch) {
        let session = Session {
            id: SessionId(0),
            kind: SessionKind::Exec,
            user: user.clone(),
            job: known.job,
            epoch,
            task: 0,
            tenant: None,
        };
        for caller in world.sites.iter().filter(|it| is_misrouted(state, &it.name, &session)) {
            let detail = format!("{} enters attempt {epoch} of {}", caller.name, known.job);
            broken.push(("sessions: a session reaches only its attempt", detail));
        }
    }
    broken
}

fn is_misrouted(state: &State, from: &SiteId, session: &Session) -> bool {
    let caller = if state.is_own(from) {
        FolderCaller::User(Principal::administrator(session.user.clone()))
    } else {
        FolderCaller::Store(from.clone())
    };
    let mut named = state
        .leases
        .values()
        .filter(|it| it.home == *from && it.job == session.job && it.epoch == session.epoch);
    match locate_session(state, &caller, session) {
        Ok(SessionPlace::Node { lease, .. }) => named.all(|it| it.id != lease),
        Ok(SessionPlace::Peer(_)) => !state.is_own(from),
        // The user is told to wait for the attempt's start.
        Err(fault) => fault.code == FaultCode::Busy && named.next().is_none(),
    }
}
