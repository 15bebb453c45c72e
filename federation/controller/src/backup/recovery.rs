//! The recovery of a restored site, as its operators and its peers see it.
//!
//! A recovering site sends no reports, so its peers suspect it. It sends notices instead, which
//! explain the silence and change nothing else.

use std::sync::Arc;

use fabric_quic::pool::CONTROL;
use federation_core::State;
use specs::codec::Message;
use specs::fault::Fault;
use specs::id::SiteId;
use specs::unit::{Millis, Timestamp};
use specs::wire::method::Method;
use specs::wire::peer::PeerWakeup;

use crate::backup::recovery_notice::RecoveryNotice;
use crate::reachability::peer_calls::{call_peer, connect};
use crate::shared::Shared;

/// The expected end of this site's recovery: none without one, zero on a follower.
pub(crate) fn own_end(shared: &Shared, state: &State) -> Option<Timestamp> {
    state.recovering?;
    let left = shared.with_leader(|leader, now| leader.recovery_left(now, state)).ok().flatten();
    Some(left.map_or(Timestamp::ZERO, |left| from_now(shared, left)))
}

/// The expected end of a peer's recovery. Only the leader receives notices.
pub(crate) fn peer_end(shared: &Shared, peer: &SiteId) -> Option<Timestamp> {
    shared.peer_link(peer).recovery.ends_at(shared.env.clock.now())
}

/// Sends a notice to the peer if this site recovers.
pub(crate) async fn announce(shared: &Shared, state: &State, peer: &SiteId) -> Result<(), Fault> {
    let recovers_for = shared.with_leader(|leader, now| leader.recovery_left(now, state))?;
    if recovers_for.is_none() {
        return Ok(());
    }
    let notice = PeerWakeup { recovers_for }.encode();
    call_peer(shared, peer, Method::PeerNudge, notice, Millis::ZERO).await?;
    Ok(())
}

/// Records a peer's notice.
pub(crate) fn receive(shared: &Arc<Shared>, peer: &SiteId, left: Millis) {
    let is_first = peer_end(shared, peer).is_none();
    let notice =
        RecoveryNotice { received: shared.env.clock.now(), ends_at: from_now(shared, left) };
    shared.peer_link(peer).recovery.set(notice);
    if !is_first {
        return;
    }
    tracing::info!(%peer, seconds = left.0 / 1_000, "a peer recovers from a restore");
    // A dial that failed while the peer was down stays on record until another one succeeds.
    let task = shared.clone();
    let peer = peer.clone();
    shared.env.spawn(async move {
        let _ = connect(&task, &peer, CONTROL, &[]).await;
    });
}

fn from_now(shared: &Shared, span: Millis) -> Timestamp {
    shared.env.clock.wall().plus(Timestamp(span.0))
}
