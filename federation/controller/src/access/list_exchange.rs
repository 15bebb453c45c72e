//! Exchanges revocation lists with agents and peers, and reports which of them have confirmed one.
//! The protocol is in `specs::wire::revocation`.

use std::sync::Arc;

use fabric_quic::trust::revocation;
use federation_core::{
    Command, ListStatus, MergeRevocations, RecordPeerRevocations, State, list_status, list_update,
};
use futures::future::join_all;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{ControllerId, Incarnation, Revision, SiteId};
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{ControllerStatus, Empty, RevocationQuery, RevocationStatus};
use specs::wire::method::Method;
use specs::wire::revocation::{HeldList, OrdersTrailer, ReportTrailer};

use super::list_holders::ListHolder;
use super::{audited, peer_keys};
use crate::reachability::controller_calls::{OtherController, call_controller, other_controllers};
use crate::reachability::peer_calls::call_peer;
use crate::request::ClientRequest;
use crate::shared::Shared;

const WAIT_MAX: Millis = Millis(4_000);
const POLL_INTERVAL: Millis = Millis(50);
const STATUS_TIMEOUT: Millis = Millis(500);

/// Appends to encoded orders what the sender of `report` lacks, or a request for its list.
pub(crate) fn append_to_orders(
    shared: &Shared,
    state: &State,
    holder: ListHolder,
    report: &[u8],
    orders: &mut Vec<u8>,
) {
    if state.version < ClusterVersion::USERS {
        return;
    }
    let reported = ReportTrailer::decode(report).unwrap_or_default();
    let held = reported.digest;
    let holds_lists = reported.holds_lists;
    let chain = &state.authority.chain;
    let lacks_chain =
        matches!(holder, ListHolder::Peer(_)) && reported.next_key.as_ref() != chain.next_key();
    let holders = &shared.list_holders;
    holders.note(holder, reported);
    if !holds_lists {
        return;
    }
    let mut trailer =
        OrdersTrailer { chain: lacks_chain.then(|| chain.clone()), ..OrdersTrailer::default() };
    match list_status(state, held) {
        ListStatus::Current => {}
        ListStatus::Older => {
            trailer.update = holders.update(held, state.access.list_digest, || {
                revocation::sign(&shared.authority(), &list_update(state, held)?).ok()
            });
        }
        ListStatus::Unknown => {
            let now = shared.env.clock.now();
            trailer.wants_list = held.is_some_and(|digest| holders.should_request(digest, now));
        }
    }
    trailer.encode_to(orders);
}

/// Merges the list that an agent or a peer shows.
pub(crate) async fn merge(
    shared: &Shared,
    request: &ClientRequest,
    held: HeldList,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    if state.version < ClusterVersion::USERS
        || list_status(&state, held.digest) != ListStatus::Unknown
    {
        return Ok(Empty {});
    }
    let whole =
        revocation::verify_whole(&shared.env.crypto, shared.authority().certificate(), &held);
    let whole = whole.ok_or_else(|| {
        Fault::new(
            FaultCode::InvalidArgument,
            "the list is incomplete, or lacks this site's signature",
        )
    })?;
    if list_status(&state, Some(whole.digest)) == ListStatus::Unknown {
        tracing::warn!(
            from = %request.caller, number = whole.number,
            "an agent or a peer has a revocation list that this site signed but does not know, as \
             after a restore; merging its revocations"
        );
        let at = shared.env.clock.wall();
        let command = MergeRevocations {
            number: whole.number,
            digest: whole.digest,
            entries: whole.entries,
            at,
        };
        audited::propose(shared, request, Command::MergeRevocations(command)).await?;
    }
    Ok(Empty {})
}

/// Appends to an encoded report which list and which next key of the peer this site has recorded.
pub(crate) fn append_to_report(state: &State, peer: &SiteId, report: &mut Vec<u8>) {
    if state.version >= ClusterVersion::USERS {
        let digest = state.peer_revocations.get(peer).and_then(|held| held.digest);
        let next_key = state.peers.get(peer).and_then(|it| it.keys.chain.next_key().cloned());
        ReportTrailer { holds_lists: true, digest, next_key }.encode_to(report);
    }
}

/// Stores the update that came with a peer's orders, or shows the peer its own list.
pub(crate) async fn handle_orders(
    shared: &Arc<Shared>,
    peer: &SiteId,
    orders: &[u8],
) -> Result<(), Fault> {
    let trailer = OrdersTrailer::decode(orders).unwrap_or_default();
    if trailer == OrdersTrailer::default() {
        return Ok(());
    }
    peer_keys::follow(shared, peer, trailer.chain.as_ref()).await?;
    let state = shared.group.state();
    if let Some(held) = state.peer_revocations.get(peer).filter(|_| trailer.wants_list) {
        let body = held.encode();
        let task = shared.clone();
        let peer = peer.clone();
        shared.env.spawn(async move {
            // The peer requests the list until it has it.
            let _ = call_peer(&task, &peer, Method::PeerRevocations, body, Millis::ZERO).await;
        });
    }
    let Some((update, known)) = trailer.update.zip(state.peers.get(peer)) else { return Ok(()) };
    let Some(verified) = revocation::verify(&shared.env.crypto, &known.ca.0, &update) else {
        tracing::warn!(
            %peer,
            "cannot verify the signature of a peer's revocation list; ignoring the update"
        );
        return Ok(());
    };
    shared.trust.revoke(&verified);
    let command = RecordPeerRevocations { peer: peer.clone(), update };
    shared.propose(Command::RecordPeerRevocations(command)).await.map(drop)
}

/// Waits until every reachable party has confirmed the newest list, and names the others.
pub(crate) async fn status(
    shared: &Shared,
    RevocationQuery { wait }: RevocationQuery,
) -> Result<RevocationStatus, Fault> {
    let until = shared.env.clock.now().after(wait.min(WAIT_MAX));
    let mut state = shared.confirm().await?;
    while !state.access.leaving_controllers.is_empty() && shared.env.clock.now() < until {
        shared.env.sleep(POLL_INTERVAL).await;
        state = shared.confirm().await?;
    }
    let mut behind = other_controllers(shared);
    behind.retain(|other| state.controllers.contains(&other.id));
    loop {
        behind = controllers_behind(shared, behind, state.revision).await;
        let unconfirmed = Unconfirmed::of(shared, &state, &behind);
        if !unconfirmed.is_expected || shared.env.clock.now() >= until {
            return Ok(unconfirmed.status);
        }
        shared.env.sleep(POLL_INTERVAL).await;
    }
}

async fn controllers_behind(
    shared: &Shared,
    controllers: Vec<OtherController>,
    revision: Revision,
) -> Vec<OtherController> {
    let method = Method::ControllerStatus;
    let calls = controllers.into_iter().map(|other| async move {
        let answer = call_controller(shared, &other, method, Vec::new(), STATUS_TIMEOUT).await;
        let status = answer.ok().and_then(|answer| ControllerStatus::decode(&answer).ok());
        status.is_none_or(|status| status.revision < revision).then_some(other)
    });
    join_all(calls).await.into_iter().flatten().collect()
}

/// The parties that lack a list.
struct Unconfirmed {
    status: RevocationStatus,
    /// One of them is reachable and supports lists, so waiting may help.
    is_expected: bool,
}

impl Unconfirmed {
    fn of(shared: &Shared, state: &State, behind: &[OtherController]) -> Self {
        let controllers: Vec<ControllerId> = behind.iter().map(|other| other.id).collect();
        let members = shared.group.members();
        let is_expected =
            members.iter().any(|it| controllers.contains(&it.id) && it.is_reachable());
        let number = state.access.list_number;
        let status = RevocationStatus { number, controllers, nodes: Vec::new(), peers: Vec::new() };
        let mut unconfirmed = Self { status, is_expected };
        let current = shared.group.state();
        for (id, node) in current.nodes.iter() {
            let has_agent =
                node.incarnation != Incarnation(0) && !current.revoked_nodes.contains(id);
            let reported = shared.list_holders.reported(&ListHolder::Node(id.clone()));
            if has_agent && !has_list(&current, state, reported.as_ref()) {
                unconfirmed.status.nodes.push(id.clone());
                unconfirmed.expect(node.suspicion.is_none(), reported);
            }
        }
        for (id, peer) in current.peers.iter() {
            let reported = shared.list_holders.reported(&ListHolder::Peer(id.clone()));
            if !has_list(&current, state, reported.as_ref()) {
                unconfirmed.status.peers.push(id.clone());
                unconfirmed.expect(peer.suspicion.is_none(), reported);
            }
        }
        unconfirmed
    }

    fn expect(&mut self, is_reachable: bool, reported: Option<ReportTrailer>) {
        self.is_expected |= is_reachable && reported.is_none_or(|it| it.holds_lists);
    }
}

/// True if the reported list has all entries of the list in `wanted`.
fn has_list(current: &State, wanted: &State, reported: Option<&ReportTrailer>) -> bool {
    let digest = reported.and_then(|it| it.digest);
    let length = digest.and_then(|digest| current.included_lists.get(&digest).copied());
    length.unwrap_or(0) >= wanted.revocations.len() as u64
}
