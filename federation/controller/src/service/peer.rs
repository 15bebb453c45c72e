//! Handles peer reports: a host sends its state to this site, as its home, and receives orders.

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::identity::Identity;
use fabric_quic::short_report::{ShortReportOffer, ShortResponse};
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::version::ClusterVersion;
use specs::wire::client::Empty;
use specs::wire::method::Method;
use specs::wire::method::RESPONSE_MAX;
use specs::wire::peer::{PeerReport, PeerWakeup, ProofKey};

use crate::access::list_holders::ListHolder;
use crate::access::{list_exchange, peer_keys, sealing};
use crate::backup::recovery;
use crate::reachability::protocol_alarms::{Counterpart, lasts};
use crate::request::{ClientRequest, decode};
use crate::service::signatures;
use crate::shared::Shared;
use crate::usage;

/// The calling site, according to its certificate.
pub(crate) fn calling_site(request: &ClientRequest) -> Result<&SiteId, Fault> {
    match &request.caller {
        Identity::Controller { site, .. } => Ok(site),
        Identity::Agent { .. }
        | Identity::Store { .. }
        | Identity::User { .. }
        | Identity::Anonymous => {
            let message = format!("{} is not a peer", request.caller);
            Err(Fault::new(FaultCode::Forbidden, message))
        }
    }
}

/// Answers a host's report, as [`super::agent::report`] does an agent's.
pub(crate) async fn report(shared: &Arc<Shared>, request: &ClientRequest) -> Result<Bytes, Fault> {
    let host = Counterpart::Host(calling_site(request)?.clone());
    update_alarm(shared, host, Box::pin(answer(shared, request)).await)
}

/// Answers a host's short report like the whole one that it stands for.
pub(crate) async fn short_report(
    shared: &Arc<Shared>,
    request: &ClientRequest,
) -> Result<Bytes, Fault> {
    let link = shared.peer_link(calling_site(request)?);
    let mut exchange = link.exchange.lock().clone();
    let Some(expanded) = exchange.expand(&request.body, Method::PeerReport.request_max())? else {
        return Ok(ShortResponse::unknown_base().into());
    };
    let body = Bytes::from_owner(expanded.report.clone());
    let whole = ClientRequest { method: Method::PeerReport, body, ..request.clone() };
    let response = exchange.respond(expanded, &report(shared, &whole).await?);
    *link.exchange.lock() = exchange;
    Ok(response.into())
}

/// Raises an alarm if a retry would fail in the same way, or clears it after a success. Returns
/// `answer` unchanged.
pub(crate) fn update_alarm(
    shared: &Shared,
    other: Counterpart,
    answer: Result<Bytes, Fault>,
) -> Result<Bytes, Fault> {
    let now = shared.env.clock.now();
    match &answer {
        Ok(orders) if orders.len() > RESPONSE_MAX => {
            let message =
                format!("its orders have {} bytes, of at most {RESPONSE_MAX}", orders.len());
            shared.alarms.raise(now, other, message);
        }
        Ok(_) => shared.alarms.end(&other),
        Err(fault) if lasts(fault) => {
            shared.alarms.raise(now, other, format!("its report is refused: {fault}"));
        }
        Err(_) => {}
    }
    answer
}

async fn answer(shared: &Arc<Shared>, request: &ClientRequest) -> Result<Bytes, Fault> {
    let mut report: PeerReport = shared.run_long(|| decode(&request.body))?;
    let site = calling_site(request)?;
    if *site != report.host {
        let message = format!("{site} may not speak for {}", report.host);
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    // Signatures are verified before leadership is confirmed, so that nothing waits between the
    // confirmation and its use. The set of relevant proofs may change in the meantime, so the
    // leader decides again which to record.
    let known = shared.group.state();
    if let Some(trailer) = peer_keys::check_report(shared, &known, site, &request.body)? {
        return Ok(trailer.encode().into());
    }
    let proofs = shared.with_leader(|leader, _| leader.proofs_to_check(&known, &report))?;
    let checked = signatures::check_all(shared, site, proofs).await;
    usage::signatures::check_report(shared, &known, &mut report);
    let mut state = shared.confirm().await?;
    if peer_keys::has_changed(shared, &known, site) {
        return Err(Fault::new(FaultCode::Busy, format!("{site} has replaced its key")));
    }
    drop(known);
    let at = shared.env.clock.wall();
    let (mut commands, refused) = shared.run_long(|| {
        shared.with_leader(|leader, now| {
            let mut commands = leader.handle_peer_report(now, at, &state, &report)?;
            let (proofs, refused) = leader.handle_proofs(now, at, &report, checked);
            commands.extend(proofs);
            Ok::<_, Fault>((commands, refused))
        })
    })??;
    warn(site, &refused);
    usage::signatures::countersign(shared, &mut commands)?;
    if !commands.is_empty() {
        shared.propose_all(&commands).await?;
        state = shared.confirm().await?;
    }
    let orders =
        shared.run_long(|| shared.with_leader(|leader, _| leader.peer_orders(&state, &report)))?;
    let mut orders =
        orders.ok_or_else(|| Fault::new(FaultCode::Forbidden, format!("{site} is not joined")))?;
    // The first report after a recovery is answered while the peer is still suspected.
    if !orders.hold {
        shared.peer_link(site).recovery.clear();
    }
    sealing::open_for_host(shared, &mut orders);
    let mut orders = orders.encode();
    let holder = ListHolder::Peer(site.clone());
    list_exchange::append_to_orders(shared, &state, holder, &request.body, &mut orders);
    ShortReportOffer { is_offered: state.version >= ClusterVersion::FILES }.encode_to(&mut orders);
    Ok(orders.into())
}

/// Logs one line for the whole report: a host may have very many GPUs.
fn warn(host: &SiteId, refused: &[(ProofKey, String)]) {
    if let Some((key, why)) = refused.first() {
        let node = &key.node;
        let gpu = key.index;
        let count = refused.len();
        let text = "the burn-in proofs of a peer's GPUs are invalid, so the GPUs are not used";
        tracing::warn!(%host, %node, %gpu, why, count, "{text}");
    }
}

/// A home requests a report, or announces that it recovers from a restore.
pub(crate) fn nudge(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    PeerWakeup { recovers_for }: PeerWakeup,
) -> Result<Empty, Fault> {
    let site = calling_site(request)?;
    match recovers_for {
        Some(left) => recovery::receive(shared, site, left),
        None => shared.peer_link(site).wakeup.notify_one(),
    }
    Ok(Empty {})
}
