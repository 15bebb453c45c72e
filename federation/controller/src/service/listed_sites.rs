//! Joins the sites of a members file. Each leader dials the listed sites until they are peers, so
//! the order of the commands does not matter, and one direction is enough.
//!
//! ```text
//!   caller ── its signed bundle, and its entry for the recipient ──▶ recipient: checks, commits
//!   caller: checks, commits ◀────────── the recipient's signed bundle ──┘
//! ```
//!
//! | cut | effect |
//! | --- | --- |
//! | before the recipient's commit | Nothing has changed, and the next round repeats the call. |
//! | between the two commits | The caller dials again. The recipient answers a peer as before. |
//! | both dial at once | Each commit after the first changes nothing. |
//!
//! The recipient checks the entries of both files before it commits, so that a wrong one leaves no
//! peering on one side alone.

use fabric_quic::connection::{CallError, Connection};
use fabric_quic::identity::Identity;
use fabric_quic::pool::CONTROL;
use fabric_quic::reach::Unreached;
use fabric_quic::redeem::listed::{BundleSigner, ProvenBundle};
use fabric_quic::verify::Expect;
use federation_core::{AddListedPeer, Command, State, check_listed, not_listed};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{Empty, ListedSites};
use specs::wire::join::{ListedJoin, ListedSite, SignedBundle};
use specs::wire::method::Method;

use super::invitation::{REDEEM_DEADLINE, STAGGER, bundle, commit_peer, record};
use crate::access::audited;
use crate::request::{ClientRequest, decode};
use crate::shared::Shared;

/// The pause between two rounds of dials.
const DIAL_PAUSE: Millis = Millis(5_000);

pub(crate) async fn set(
    shared: &Shared,
    request: &ClientRequest,
    sites: ListedSites,
) -> Result<Empty, Fault> {
    shared.confirm().await?.version.require(ClusterVersion::V35, "a members file")?;
    audited::propose(shared, request, Command::ListSites(sites)).await?;
    shared.listed_sites.restart();
    Ok(Empty {})
}

/// Answers a caller. One without a listed key learns nothing from the answer.
pub(crate) async fn answer(
    shared: &Shared,
    request: &ClientRequest,
    ListedJoin { caller, expected }: ListedJoin,
) -> Result<SignedBundle, Fault> {
    let proven = BundleSigner::Caller.verify(&shared.env.crypto, &request.exporter, &caller);
    let ProvenBundle { bundle: theirs, key_hash } = proven.ok_or_else(not_listed)?;
    let state = shared.confirm().await?;
    let peer = record(&theirs).map_err(|_| not_listed())?;
    if let Err(fault) = check_listed(&state, &peer, &key_hash) {
        note_refused_call(shared, &state, &peer.site, &key_hash.0, &fault);
        return Err(fault);
    }
    state.version.require(ClusterVersion::V35, "a members file")?;
    if let Err(fault) = check_own_entry(shared, &state, &peer.site, &expected) {
        note_refused_call(shared, &state, &peer.site, &key_hash.0, &fault);
        return Err(fault);
    }
    let command = Command::AddListedPeer(AddListedPeer { peer, key_hash });
    commit_peer(shared, request, &theirs, command).await?;
    tracing::info!(peer = %theirs.site, "joined");
    sign(shared, BundleSigner::Recipient, &request.exporter)
}

/// Keeps the reason for this site's operator.
fn note_refused_call(shared: &Shared, state: &State, site: &SiteId, key: &[u8], fault: &Fault) {
    let Some(listed) = state.listed_sites.get(site) else { return };
    let mismatch = if listed.key_hash.0 == key {
        fault.message.clone()
    } else {
        let [listed, found] = [&listed.key_hash.0, key].map(hash_text);
        format!("the file lists the key {listed}, but a caller named {site} has {found}")
    };
    shared.listed_sites.note_call(site, mismatch);
}

/// Compares this site with its entry in the caller's file.
fn check_own_entry(
    shared: &Shared,
    state: &State,
    caller: &SiteId,
    listed: &ListedSite,
) -> Result<(), Fault> {
    let own = bundle(shared, state)?;
    let name = &own.site;
    let key = shared.authority().pin();
    let difference = if listed.site != *name {
        format!("{} with the key of {name}", listed.site)
    } else if listed.key_hash.0 != key {
        let [listed, current] = [listed.key_hash.0.as_slice(), &key].map(hash_text);
        format!("{name} with the key {listed}, but its current key is {current}")
    } else if listed.country.as_str() != own.country {
        format!("{name} in {}, but {name} is in {}", listed.country, own.country)
    } else {
        return Ok(());
    };
    Err(Fault::new(FaultCode::Conflict, format!("the file at {caller} lists {difference}")))
}

fn sign(shared: &Shared, side: BundleSigner, exporter: &[u8; 32]) -> Result<SignedBundle, Fault> {
    let own = bundle(shared, &shared.group.state())?;
    let signed = side.sign(&shared.authority(), exporter, &own);
    signed.map_err(|error| Fault::new(FaultCode::Internal, error.to_string()))
}

fn hash_text(hash: &[u8]) -> String {
    format!("sha256:{}", hex::encode(hash))
}

/// Runs at the leader, and never returns.
pub(crate) async fn dial_loop(shared: &Shared) {
    loop {
        let listed = shared.group.inspect(|state| state.listed_sites.clone());
        let round = async {
            futures::future::join_all(listed.values().map(|site| try_site(shared, site))).await;
            shared.env.sleep(DIAL_PAUSE).await;
        };
        tokio::select! {
            () = round => {}
            () = shared.listed_sites.wakeup.notified() => {}
        }
    }
}

async fn try_site(shared: &Shared, listed: &ListedSite) {
    match dial(shared, listed).await {
        Ok(()) => tracing::info!(peer = %listed.site, "joined"),
        Err(fault) => shared.listed_sites.note_dial(&listed.site, fault),
    }
}

/// Tries the addresses at staggered times, until a controller with the listed key answers.
async fn dial(shared: &Shared, listed: &ListedSite) -> Result<(), Fault> {
    let pin = listed.key_hash.0.as_slice().try_into().unwrap_or_default();
    let expect = &Expect::Pin(pin);
    let mut dials = FuturesUnordered::new();
    for (nth, address) in (0..).zip(&listed.addresses) {
        dials.push(async move {
            shared.env.sleep(STAGGER.times(nth)).await;
            shared.pool.endpoint().reach(address, expect, CONTROL).await
        });
    }
    let mut last = Fault::new(FaultCode::Unreachable, "the file has no address for it");
    while let Some(dialed) = dials.next().await {
        let fault = match dialed {
            Ok(connection) => {
                let outcome = exchange(shared, listed, &connection).await;
                connection.close("done");
                match outcome {
                    Err(fault) if fault.code.is_retryable() => fault,
                    outcome => return outcome,
                }
            }
            Err(unreached) => explain(listed, unreached),
        };
        if last.code != FaultCode::Conflict {
            last = fault;
        }
    }
    Err(last)
}

fn explain(listed: &ListedSite, unreached: Unreached) -> Fault {
    let Some(found) = unreached.error.presented_key() else { return unreached.into_fault() };
    let [listed, found] = [listed.key_hash.0.as_slice(), &found].map(hash_text);
    let message = format!("the file lists the key {listed}, but {} has {found}", unreached.name);
    Fault::new(FaultCode::Conflict, message)
}

async fn exchange(
    shared: &Shared,
    listed: &ListedSite,
    connection: &Connection,
) -> Result<(), Fault> {
    let exporter = connection.exporter();
    let caller = sign(shared, BundleSigner::Caller, &exporter)?;
    let body = ListedJoin { caller, expected: listed.clone() }.encode();
    let answer = connection.call(Method::JoinListed, body, Some(REDEEM_DEADLINE)).await;
    let answer = answer.map_err(CallError::into_fault).map_err(explain_refusal)?;
    let proven = BundleSigner::Recipient.verify(&shared.env.crypto, &exporter, &decode(&answer)?);
    let Some(ProvenBundle { bundle: theirs, key_hash }) =
        proven.filter(|it| it.bundle.site == listed.site)
    else {
        return Err(Fault::new(FaultCode::Conflict, "its answer is not signed by the listed site"));
    };
    let own = Identity::Controller { site: shared.site.clone(), id: shared.id };
    let request = ClientRequest::own(own, shared.local.key, Method::JoinListed, Vec::new());
    let command = Command::AddListedPeer(AddListedPeer { peer: record(&theirs)?, key_hash });
    commit_peer(shared, &request, &theirs, command).await
}

fn explain_refusal(fault: Fault) -> Fault {
    let message = if fault.code == FaultCode::Unimplemented {
        "it runs an earlier release, which joins only with a token"
    } else if fault.code == FaultCode::NotFound {
        "it has not run `join --members` with this site's entry, or has left this site before"
    } else {
        return fault;
    };
    Fault::new(fault.code, message)
}
