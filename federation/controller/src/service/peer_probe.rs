//! What the way to a peer is like: new connections in both directions, packets, rate and clocks.

use std::sync::Arc;

use bytes::Bytes;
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
use crate::service::peer::asking_site;
use crate::service::{ClientRequest, decode, encode};
use crate::shared::Shared;

/// How long the addresses of one side may be tried.
const DIAL_SPAN: Millis = Millis(6_000);
/// How long one question of a probe may take.
const ASK_SPAN: Millis = Millis(10_000);
/// How many questions are under way at a time, each with so much ballast. The first load shows what gets
/// lost on a path that is not full.
const LIGHT: (usize, usize) = (4, 256 << 10);
const HEAVY: (usize, usize) = (8, PROBE_BYTES_MAX);
/// A load that took so long says how fast the path is.
const LONG_ENOUGH: Millis = Millis(1_000);
/// How long a join waits to hear whether the other direction works, too.
const REMARK_SPAN: Millis = Millis(4_000);
/// A handshake that did not end counts for this long.
const UNFINISHED_SPAN: Millis = Millis(60_000);

/// Connects anew to each address of a peer, and closes the connections again.
async fn dial_all(shared: &Shared, peer: &SiteId) -> Vec<DialResult> {
    let state = shared.group.state();
    let addresses = state.peers.get(peer).map(|it| it.addresses.clone()).unwrap_or_default();
    let expect = Expect::Controller { site: peer.clone() };
    let dial = |address: String| {
        let expect = &expect;
        async move {
            let endpoint = shared.pool.endpoint();
            let clock = &shared.env.clock;
            let begun = clock.now();
            let dialed = endpoint.reach(&address, expect, PROBE);
            let error = match shared.env.timeout(DIAL_SPAN, dialed).await {
                Ok(Ok(connection)) => {
                    connection.close("probed");
                    String::new()
                }
                Ok(Err(unreached)) => unreached.to_string(),
                Err(_) => format!("{address}: the name servers do not answer"),
            };
            DialResult { address, error, span: clock.now().since(begun) }
        }
    };
    join_all(addresses.into_iter().map(dial)).await
}

/// Answers a peer that measures, or measures for a user.
pub(crate) async fn answer(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    if asked.method == Method::PeerProbe {
        answer_peer(shared, asked).await
    } else {
        measure(shared, asked).await
    }
}

async fn answer_peer(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    let it: PeerProbe = decode(asked)?;
    let site = asking_site(asked)?;
    let bytes = usize::try_from(it.answer_bytes).unwrap_or(usize::MAX);
    if bytes > PROBE_BYTES_MAX {
        let message = format!("an answer to a probe has at most {PROBE_BYTES_MAX} bytes");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    let dials = if it.dial { dial_all(shared, site).await } else { Vec::new() };
    let at = shared.env.clock.wall();
    let load = Blob(vec![0; bytes]);
    Ok(encode(&PeerProbed { at, load, dials }))
}

async fn ask(connection: &Connection, question: &PeerProbe) -> Result<PeerProbed, CallError> {
    let answer = connection.call(Method::PeerProbe, question.encode(), Some(ASK_SPAN)).await?;
    let unreadable = |error: specs::codec::DecodeError| {
        Fault::new(FaultCode::VersionMismatch, format!("its answer cannot be read: {error}"))
    };
    PeerProbed::decode(&answer).map_err(|error| unreadable(error).into())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProbeWay {
    There,
    Back,
}

/// Bytes a second in one direction, and how long the load took.
async fn rate(
    shared: &Shared,
    connection: &Connection,
    way: ProbeWay,
    (count, bytes): (usize, usize),
) -> (u64, Millis) {
    let clock = &shared.env.clock;
    let (load, back) = if way == ProbeWay::There { (bytes, 0) } else { (0, bytes) };
    let answer_bytes = u32::try_from(back).unwrap_or(u32::MAX);
    let question = PeerProbe { load: Blob(vec![0; load]), answer_bytes, dial: false };
    let begun = clock.now();
    let answers = join_all((0..count).map(|_| ask(connection, &question))).await;
    let came = bytes.saturating_mul(answers.iter().filter(|it| it.is_ok()).count());
    let round_trip = Millis(connection.path().round_trip_micros / 1_000);
    let span = clock.now().since(begun).minus(round_trip).max(Millis(1));
    (u64::try_from(came).unwrap_or(u64::MAX).saturating_mul(1_000) / span.0, span)
}

async fn measure(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    let SiteProbe { site } = decode(asked)?;
    let state = shared.confirm().await?;
    let Some(record) = state.peers.get(&site) else {
        let what = if site == shared.site { "this site: name a peer" } else { "not joined" };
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
    // Last: the peer has tried to connect meanwhile.
    probed.unfinished = unfinished(shared, &site, &record.addresses).is_some();
    Ok(encode(&probed))
}

/// Why a call brought nothing, without what became of the call.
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
    let answer = ask(connection, &empty).await?;
    let half = Timestamp(clock.now().since(begun).0 / 2);
    probed.is_linked = true;
    let expected = begun_at.plus(half);
    if answer.at >= expected {
        probed.clock_ahead = Some(Millis(answer.at.minus(expected).0));
    } else {
        probed.clock_behind = Some(Millis(expected.minus(answer.at).0));
    }
    probed.from = ask(connection, &PeerProbe { dial: true, ..empty }).await?.dials;
    let to = rate(shared, connection, ProbeWay::There, LIGHT).await;
    let from = rate(shared, connection, ProbeWay::Back, LIGHT).await;
    let path = connection.path();
    probed.round_trip_micros = path.round_trip_micros;
    probed.packet_bytes = path.packet_bytes;
    let lost = path.lost.saturating_mul(1_000) / path.sent.max(1);
    probed.lost_permille = u32::try_from(lost).unwrap_or(u32::MAX);
    for (way, (light, span), rate_of) in
        [(ProbeWay::There, to, &mut probed.rate_to), (ProbeWay::Back, from, &mut probed.rate_from)]
    {
        // A slow path is not flooded.
        let is_fast = span < LONG_ENOUGH;
        let heavy = if is_fast { rate(shared, connection, way, HEAVY).await.0 } else { 0 };
        *rate_of = light.max(heavy);
    }
    Ok(())
}

/// After a join: what does not work although the sites are linked.
pub(crate) async fn remark(shared: &Shared, peer: &SiteId) -> String {
    let Ok(connection) = connect(shared, peer, CONTROL, &[]).await else { return String::new() };
    let question = PeerProbe { load: Blob::default(), answer_bytes: 0, dial: true };
    let Ok(Ok(answer)) = shared.env.timeout(REMARK_SPAN, ask(&connection, &question)).await else {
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

/// How long ago a handshake of the peer, from one of these addresses, was last given up unanswered, if
/// the peer has not been heard since.
fn unfinished(shared: &Shared, peer: &SiteId, addresses: &[String]) -> Option<Millis> {
    let now = shared.env.clock.now();
    let endpoint = shared.pool.endpoint();
    let last = addresses.iter().filter_map(|address| endpoint.unfinished_from(address)).max()?;
    let answered = shared.peer_line(peer).faults.answered_at();
    let is_news = answered.is_none_or(|answered| answered < last);
    Some(now.since(last)).filter(|ago| is_news && *ago <= UNFINISHED_SPAN)
}

/// Why the link to a peer does not work in one direction, as far as this controller has seen it.
pub(crate) fn link_errors(shared: &Shared, peer: &SiteId) -> Vec<LinkError> {
    let mut errors = Vec::from_iter(shared.peer_line(peer).faults.view(shared.id));
    let state = shared.group.state();
    let addresses = state.peers.get(peer).map(|it| it.addresses.as_slice()).unwrap_or_default();
    if let Some(ago) = unfinished(shared, peer, addresses) {
        let why = format!(
            "connections that {peer} begins never come up: its packets arrive here, and those of this site \
             do not arrive there"
        );
        let at = shared.env.clock.wall().minus(Timestamp(ago.0));
        errors.push(LinkError { inbound: true, why, at, is_over: false, controller: shared.id });
    }
    errors
}
