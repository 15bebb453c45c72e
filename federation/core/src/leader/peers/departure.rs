//! Ends a peering. Each side tells its stage in its reports.
//!
//! 1. A side that hears `leaving` begins to leave too. Both drain.
//! 2. A side without loans, guests and pending output, files or usage records reports `drained`.
//! 3. A side that is drained and hears `drained` records `agreed`.
//! 4. Both close their last month, if both can.
//! 5. A side that has agreed and hears `agreed` removes the peer, after its own reports have had
//!    time to say the same. It also does so after [`AGREED_MAX`], because the peer may be gone.
//!
//! A peer of an earlier release reports no stage. It is removed once this side is drained.
//! A side that hears `forced` does the same, because the peer accepts none of its reports.

use federation_state::apply::peering::stages::is_removable;
use federation_state::command::{Command, RemovePeer, SetPeering};
use federation_state::rules::recall::SINCE;
use federation_state::state::State;
use specs::id::SiteId;
use specs::site::PeeringStage;
use specs::unit::{Instant, Millis};
use specs::wire::peer::PeerReport;

use super::hosts::TrackedHost;
use crate::leader::clock::LeaderClock;

/// Within this time after the last guest's end, its node has reported output that is still unsent.
const DRAINED_AFTER: Millis = Millis(3_000);
/// The same for a peer of an earlier release, whose nodes do not report that.
const DRAINED_ALONE_AFTER: Millis = Millis(10_000);
/// The peer has received this side's last stage within this time, unless the link is cut.
const AGREED_MIN: Millis = Millis(3_000);
const AGREED_MAX: Millis = Millis(600_000);

/// The timers of one departure.
#[derive(Debug, Clone, Default)]
pub(super) struct DepartureTimers {
    drained_since: Option<Instant>,
    agreed_since: Option<Instant>,
    /// When one of the sites last lacked the close of their last month.
    month_open_at: Option<Instant>,
}

/// The command with which this side follows a peer that leaves.
pub(super) fn follow(state: &State, report: &PeerReport) -> Option<SetPeering> {
    let reported = report.stage.filter(|stage| *stage >= PeeringStage::Leaving)?;
    let stage = if reported == PeeringStage::Forced { reported } else { PeeringStage::Leaving };
    let follows = state.version >= SINCE && state.peering(&report.host).stage < stage;
    follows.then(|| SetPeering { peer: report.host.clone(), stage, deadline: None })
}

impl DepartureTimers {
    /// The stage for the next report to the peer.
    pub(super) fn stage(&self, now: Instant, state: &State, peer: &SiteId) -> Option<PeeringStage> {
        let mut stage = state.peering(peer).stage;
        if stage == PeeringStage::Leaving && self.is_drained_for(now, DRAINED_AFTER) {
            stage = PeeringStage::Drained;
        }
        (state.version >= SINCE).then_some(stage)
    }

    pub(super) fn note_open_month(&mut self, now: Instant) {
        self.month_open_at = Some(now);
    }

    /// The next step of the departure, if one is due.
    pub(super) fn poll(
        &mut self,
        clock: LeaderClock,
        state: &State,
        has_unsent: bool,
        peer: &SiteId,
        host: &TrackedHost,
        answered_at: Option<Instant>,
    ) -> Option<Command> {
        let LeaderClock { now, at, reign } = clock;
        let stage = state.peering(peer).stage;
        if stage < PeeringStage::Leaving {
            *self = Self::default();
            return None;
        }
        let peer_stage = host.status().stage;
        // A peer that is suspected briefly between any two reports still has a working link.
        let silence_max = state.longest_terms().suspect_peer_after.times(2);
        let is_silent = state.peers.get(peer).is_none_or(|peer| peer.suspicion.is_some())
            && now.since(host.silent_since(reign)) >= silence_max;
        let is_drained = state.loans_to(peer).next().is_none()
            && state.guests_of(peer).next().is_none()
            && !awaits_files(state, peer)
            && !has_unsent;
        // Without a stage, only a working link lets the peer deliver its last output.
        let is_counting = is_drained && (peer_stage.is_some() || !is_silent);
        self.drained_since = is_counting.then(|| self.drained_since.unwrap_or(now));
        let is_over = match stage {
            PeeringStage::Forced => now.since(*self.agreed_since.get_or_insert(now)) >= AGREED_MIN,
            PeeringStage::Agreed => {
                let agreed_for = now.since(*self.agreed_since.get_or_insert(now));
                let settled_for = self.month_open_at.map_or(agreed_for, |at| now.since(at));
                agreed_for >= AGREED_MAX || (peer_stage == Some(stage) && settled_for >= AGREED_MIN)
            }
            PeeringStage::Active
            | PeeringStage::Paused
            | PeeringStage::Draining
            | PeeringStage::Leaving
            | PeeringStage::Drained => {
                if peer_stage >= Some(PeeringStage::Drained)
                    && self.is_drained_for(now, DRAINED_AFTER)
                {
                    let stage = PeeringStage::Agreed;
                    return Some(Command::SetPeering(SetPeering {
                        peer: peer.clone(),
                        stage,
                        deadline: None,
                    }));
                }
                // The link has worked in both directions after that time.
                let contact = host.heard().min(answered_at).filter(|_| peer_stage.is_none());
                contact.is_some_and(|at| self.is_drained_for(at, DRAINED_ALONE_AFTER))
            }
        };
        (is_over && is_removable(state, peer))
            .then(|| Command::RemovePeer(RemovePeer { peer: peer.clone(), at }))
    }

    fn is_drained_for(&self, now: Instant, span: Millis) -> bool {
        self.drained_since.is_some_and(|since| now.since(since) >= span)
    }
}

/// True while a job waits for files from the peer. A host cannot report those of a silent store.
fn awaits_files(state: &State, peer: &SiteId) -> bool {
    let waits = state.file_waits.iter();
    let mut attempts = waits.filter_map(|(id, wait)| state.jobs.get(id)?.attempt(wait.epoch));
    attempts.any(|attempt| attempt.host == *peer)
}
