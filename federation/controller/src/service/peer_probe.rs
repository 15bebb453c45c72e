//! Measures the path to a peer: new connections in both directions, packet loss, throughput and
//! clock offset.

use std::sync::Arc;

use fabric_quic::connection::{CallError, Connection};
use fabric_quic::pool::{CONTROL, PROBE};
use fabric_quic::verify::Expect;
use futures::future::join_all;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{LinkError, SiteProbe, SiteProbed};
use specs::wire::method::Method;
use specs::wire::peer::{DialResult, PROBE_BYTES_MAX, PeerProbe, PeerProbed};

use crate::reachability::peer_calls::connect;
use crate::request::ClientRequest;
use crate::service::peer::calling_site;
use crate::shared::Shared;

/// The timeout of a dial.
const DIAL_TIMEOUT: Millis = Millis(6_000);
/// The timeout of one request of a probe.
const CALL_TIMEOUT: Millis = Millis(10_000);
/// The light load shows the packet loss on a path that is not saturated.
const LIGHT: ProbeLoad = ProbeLoad { requests: 4, bytes: 256 << 10 };
const HEAVY: ProbeLoad = ProbeLoad { requests: 8, bytes: PROBE_BYTES_MAX };
/// A load that takes this long is enough to measure the throughput.
const LONG_ENOUGH: Millis = Millis(1_000);
/// How long a join waits for the result of the reverse direction.
const REMARK_SPAN: Millis = Millis(4_000);
/// An unfinished handshake is reported for this long.
const UNFINISHED_SPAN: Millis = Millis(60_000);

/// A number of concurrent requests, and the padding that each one carries.
#[derive(Clone, Copy)]
struct ProbeLoad {
    requests: usize,
    bytes: usize,
}

/// Dials each address of a peer, and closes the connections again.
async fn dial_all(shared: &Shared, peer: &SiteId) -> Vec<DialResult> {
    let state = shared.group.state();
    let addresses = state.peers.get(peer).map(|it| it.addresses.clone()).unwrap_or_default();
    let expect = Expect::Controller { site: peer.clone() };
    join_all(addresses.into_iter().map(|address| dial(shared, address, &expect))).await
}

async fn dial(shared: &Shared, address: String, expect: &Expect) -> DialResult {
    let clock = &shared.env.clock;
    let begun = clock.now();
    let dialed = shared.pool.endpoint().reach(&address, expect, PROBE);
    let error = match shared.env.timeout(DIAL_TIMEOUT, dialed).await {
        Ok(Ok(connection)) => {
            connection.close("probed");
            String::new()
        }
        Ok(Err(unreached)) => unreached.to_string(),
        Err(_) => format!("{address}: the name servers do not answer"),
    };
    DialResult { address, error, span: clock.now().since(begun) }
}

pub(crate) async fn answer_peer(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: PeerProbe,
) -> Result<PeerProbed, Fault> {
    let site = calling_site(request)?;
    let bytes = usize::try_from(args.answer_bytes).unwrap_or(usize::MAX);
    if bytes > PROBE_BYTES_MAX {
        let message = format!("an answer to a probe has at most {PROBE_BYTES_MAX} bytes");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    let dials = if args.dial { dial_all(shared, site).await } else { Vec::new() };
    let at = shared.env.clock.wall();
    let load = Blob(vec![0; bytes]);
    Ok(PeerProbed { at, load, dials })
}

async fn send_probe(connection: &Connection, probe: &PeerProbe) -> Result<PeerProbed, CallError> {
    let answer = connection.call(Method::PeerProbe, probe.encode(), Some(CALL_TIMEOUT)).await?;
    PeerProbed::decode(&answer).map_err(|error| {
        Fault::new(FaultCode::VersionMismatch, format!("its answer cannot be read: {error}")).into()
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProbeDirection {
    Outbound,
    Inbound,
}

/// The bytes per second in one direction, and the duration of the load.
async fn rate(
    shared: &Shared,
    connection: &Connection,
    direction: ProbeDirection,
    load: ProbeLoad,
) -> (u64, Millis) {
    let ProbeLoad { requests: count, bytes } = load;
    let clock = &shared.env.clock;
    let (load, back) = if direction == ProbeDirection::Outbound { (bytes, 0) } else { (0, bytes) };
    let answer_bytes = u32::try_from(back).unwrap_or(u32::MAX);
    let probe = PeerProbe { load: Blob(vec![0; load]), answer_bytes, dial: false };
    let begun = clock.now();
    let answers = join_all((0..count).map(|_| send_probe(connection, &probe))).await;
    let received = bytes.saturating_mul(answers.iter().filter(|it| it.is_ok()).count());
    let round_trip = Millis(connection.path().round_trip_micros / 1_000);
    let span = clock.now().since(begun).minus(round_trip).max(Millis(1));
    (u64::try_from(received).unwrap_or(u64::MAX).saturating_mul(1_000) / span.0, span)
}

pub(crate) async fn measure(
    shared: &Arc<Shared>,
    SiteProbe { site }: SiteProbe,
) -> Result<SiteProbed, Fault> {
    let state = shared.confirm().await?;
    let Some(record) = state.peers.get(&site) else {
        let what = if site == shared.site { "this site; name a peer" } else { "not joined" };
        let fault = Fault::new(FaultCode::NotFound, format!("{site} is {what}"));
        return Err(fault.with_hint("see `federation site ls`"));
    };
    let held = shared.connected.peers.get(&site);
    let mut probed = SiteProbed {
        site: site.clone(),
        to: dial_all(shared, &site).await,
        from: Vec::new(),
        is_linked: false,
        round_trip_micros: 0,
        packet_bytes: 0,
        lost_permille: 0,
        rate_to: 0,
        rate_from: 0,
        clock_ahead: None,
        clock_behind: None,
        error: String::new(),
        unfinished: false,
    };
    let connection = match connect(shared, &site, CONTROL, &[]).await {
        Ok(connection) => Ok(connection),
        Err(error) => held.filter(|it| !it.is_closed()).ok_or(error),
    };
    match connection {
        Ok(connection) => {
            if let Err(error) = fill(shared, &connection, &mut probed).await {
                probed.error = reason(error);
            }
        }
        Err(error) => probed.error = reason(error),
    }
    // Checked last, after the peer has tried to connect.
    probed.unfinished = unfinished(shared, &site, &record.addresses).is_some();
    Ok(probed)
}

/// The cause of a failed call, without its outcome.
fn reason(error: CallError) -> String {
    match error {
        CallError::Fault(fault) => fault.to_string(),
        CallError::Unreachable(why) | CallError::Unknown(why) => why,
    }
}

async fn fill(
    shared: &Shared,
    connection: &Connection,
    probed: &mut SiteProbed,
) -> Result<(), CallError> {
    let clock = &shared.env.clock;
    let empty = PeerProbe { load: Blob::default(), answer_bytes: 0, dial: false };
    let begun = clock.now();
    let begun_at = clock.wall();
    let answer = send_probe(connection, &empty).await?;
    let half = Timestamp(clock.now().since(begun).0 / 2);
    probed.is_linked = true;
    let expected = begun_at.plus(half);
    if answer.at >= expected {
        probed.clock_ahead = Some(Millis(answer.at.minus(expected).0));
    } else {
        probed.clock_behind = Some(Millis(expected.minus(answer.at).0));
    }
    probed.from = send_probe(connection, &PeerProbe { dial: true, ..empty }).await?.dials;
    let to = rate(shared, connection, ProbeDirection::Outbound, LIGHT).await;
    let from = rate(shared, connection, ProbeDirection::Inbound, LIGHT).await;
    let path = connection.path();
    probed.round_trip_micros = path.round_trip_micros;
    probed.packet_bytes = path.packet_bytes;
    let lost = path.lost.saturating_mul(1_000) / path.sent.max(1);
    probed.lost_permille = u32::try_from(lost).unwrap_or(u32::MAX);
    for (direction, (light, span), rate_of) in [
        (ProbeDirection::Outbound, to, &mut probed.rate_to),
        (ProbeDirection::Inbound, from, &mut probed.rate_from),
    ] {
        // A slow path is not flooded.
        let is_fast = span < LONG_ENOUGH;
        let heavy = if is_fast { rate(shared, connection, direction, HEAVY).await.0 } else { 0 };
        *rate_of = light.max(heavy);
    }
    Ok(())
}

/// A warning after a join if the peer cannot dial this site; otherwise empty.
pub(crate) async fn remark(shared: &Shared, peer: &SiteId) -> String {
    let Ok(connection) = connect(shared, peer, CONTROL, &[]).await else { return String::new() };
    let probe = PeerProbe { load: Blob::default(), answer_bytes: 0, dial: true };
    let Ok(Ok(answer)) = shared.env.timeout(REMARK_SPAN, send_probe(&connection, &probe)).await
    else {
        return String::new();
    };
    let is_up = answer.dials.iter().any(|it| it.error.is_empty());
    match answer.dials.first().filter(|_| !is_up) {
        Some(dialled) => format!(
            "{peer} reaches {} over its own connections alone: {}",
            shared.site, dialled.error
        ),
        None => String::new(),
    }
}

/// The time since the last unfinished handshake from one of the peer's addresses, unless the peer
/// has answered since.
fn unfinished(shared: &Shared, peer: &SiteId, addresses: &[String]) -> Option<Millis> {
    let now = shared.env.clock.now();
    let endpoint = shared.pool.endpoint();
    let last = addresses.iter().filter_map(|address| endpoint.unfinished_from(address)).max()?;
    let answered = shared.peer_link(peer).faults.answered_at();
    let is_current = answered.is_none_or(|answered| answered < last);
    Some(now.since(last)).filter(|ago| is_current && *ago <= UNFINISHED_SPAN)
}

/// The faults of the link to a peer that this controller has seen, by direction.
pub(crate) fn link_errors(shared: &Shared, peer: &SiteId) -> Vec<LinkError> {
    let mut errors = Vec::from_iter(shared.peer_link(peer).faults.view(shared.id));
    let state = shared.group.state();
    let addresses = state.peers.get(peer).map(|it| it.addresses.as_slice()).unwrap_or_default();
    if let Some(ago) = unfinished(shared, peer, addresses) {
        let why = format!(
            "connections that {peer} begins never come up: its packets arrive here, and those of this site \
             do not arrive there"
        );
        let at = shared.env.clock.wall().minus(Timestamp(ago.0));
        errors.push(LinkError {
            inbound: true,
            why,
            at,
            is_over: false,
            controller: shared.id,
            is_refusal: false,
        });
    }
    errors
}
