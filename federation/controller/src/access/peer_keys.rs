//! Records the keys of peers in the state. A handshake changes only one controller's memory.

use fabric_quic::pki::pin_of;
use fabric_quic::trust::rotation;
use federation_core::{Command, PeerKeys, RecordPeerKeys, Reply, State};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::version::ClusterVersion;
use specs::wire::join::SiteBundle;
use specs::wire::revocation::OrdersTrailer;
use specs::wire::rotation::{KeyChain, ReportKeys};

use super::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

/// A larger chain fits into no handshake, and must not enter the log.
const CHAIN_BYTES_MAX: usize = 64 << 10;

/// The keys of a peer or a former peer.
struct StoredKeys<'a> {
    ca: &'a Blob,
    keys: &'a PeerKeys,
}

impl StoredKeys<'_> {
    fn certificates(&self) -> Vec<Blob> {
        self.keys.former.iter().chain([self.ca]).cloned().collect()
    }
}

/// Records a chain from any source, if it continues the keys that are stored for the peer.
pub(crate) async fn follow(
    shared: &Shared,
    peer: &SiteId,
    chain: Option<&KeyChain>,
) -> Result<(), Fault> {
    let state = shared.group.state();
    let crypto = &shared.env.crypto;
    let Some((known, chain)) = namesakes(&state, peer).next().zip(chain) else { return Ok(()) };
    if chain.records.len() <= known.keys.chain.records.len()
        || chain.encode().len() > CHAIN_BYTES_MAX
    {
        return Ok(());
    }
    shared.trust.follow(crypto, peer, chain);
    let is_accepted = state.version >= ClusterVersion::KEY_ROTATION
        && rotation::accepts(crypto, &known.keys.chain, &known.ca.0, chain);
    let Some(newest) = chain.records.last().filter(|_| is_accepted) else { return Ok(()) };
    let command = RecordPeerKeys {
        peer: peer.clone(),
        known: known.ca.clone(),
        ca: newest.ca.clone(),
        chain: chain.clone(),
    };
    let reply = shared.propose(Command::RecordPeerKeys(command)).await?;
    if reply == Reply::Done && newest.ca != *known.ca {
        tracing::info!(%peer, "a peer has replaced its key");
    }
    Ok(())
}

/// At the host: appends to an encoded report the keys under which it was made.
pub(crate) fn append_to_report(
    shared: &Shared,
    state: &State,
    home: &SiteId,
    report: &mut Vec<u8>,
) {
    if state.version >= ClusterVersion::KEY_ROTATION {
        let host = state.authority.chain.current().map(|ca| key_hash(shared, ca));
        let home = state.peers.get(home).map(|peer| key_hash(shared, &peer.ca.0));
        ReportKeys { host, home }.encode_to(report);
    }
}

/// At the home: a report counts only once both sites have recorded each other's keys. Returns the
/// answer for a host that lacks this site's: the chain, without orders.
///
/// # Errors
/// The report was made under another key of the host than the recorded one.
pub(crate) fn check_report(
    shared: &Shared,
    state: &State,
    host: &SiteId,
    report: &[u8],
) -> Result<Option<OrdersTrailer>, Fault> {
    let peer = state.peers.get(host).filter(|_| state.version >= ClusterVersion::KEY_ROTATION);
    let Some(peer) = peer else { return Ok(None) };
    let keys = ReportKeys::decode(report).unwrap_or_default();
    let chain = &state.authority.chain;
    // This check is first, or two sites that have both rotated would wait for each other.
    if keys.home.zip(chain.current()).is_some_and(|(known, own)| known != key_hash(shared, own)) {
        return Ok(Some(OrdersTrailer { chain: Some(chain.clone()), ..OrdersTrailer::default() }));
    }
    let is_recorded =
        keys.host.map_or(peer.keys.former.is_empty(), |key| key == key_hash(shared, &peer.ca.0));
    if !is_recorded {
        let message = format!("{} has recorded another key of {host}", shared.site);
        return Err(Fault::new(FaultCode::Busy, message));
    }
    Ok(None)
}

/// At the host, for an answer that has not changed the home's recorded key.
///
/// # Errors
/// The answer is a chain without orders.
pub(crate) fn check_answer(answer: &[u8]) -> Result<(), Fault> {
    let trailer = OrdersTrailer::decode(answer).unwrap_or_default();
    if trailer.chain.is_none() || trailer.encode() != answer {
        return Ok(());
    }
    let message = "it has a new key that this site cannot verify; get an invitation from its \
        owner, and run `federation join --replace -`";
    Err(Fault::new(FaultCode::InvalidArgument, message))
}

/// True if the peer's key has been replaced since that state.
pub(crate) fn has_changed(shared: &Shared, before: &State, peer: &SiteId) -> bool {
    let known = before.peers.get(peer).map(|it| &it.ca);
    shared.group.inspect(|state| state.peers.get(peer).is_some_and(|it| Some(&it.ca) != known))
}

/// Stores the key of an inviter in place of the known one, at an administrator's request.
pub(crate) async fn replace(
    shared: &Shared,
    request: &ClientRequest,
    theirs: &SiteBundle,
) -> Result<(), Fault> {
    let state = shared.group.state();
    let peer = &theirs.site;
    let known = namesakes(&state, peer).next().filter(|known| *known.ca != theirs.ca);
    let Some(known) = known else { return Ok(()) };
    // A site that was founded again must not inherit guests, user ids and shared secrets.
    if !claims_succession(shared, &known, theirs) {
        let message = format!(
            "this {peer} has not replaced the key that is stored here: it was founded again, or runs with an older key"
        );
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(leave_hint(peer)));
    }
    let command = RecordPeerKeys {
        peer: peer.clone(),
        known: known.ca.clone(),
        ca: theirs.ca.clone(),
        chain: KeyChain::default(),
    };
    audited::propose(shared, request, Command::RecordPeerKeys(command)).await.map(drop)
}

/// Refuses a site that has the name of a peer and another key, with advice for this site's owner.
pub(crate) fn check_same_key(shared: &Shared, theirs: &SiteBundle) -> Result<(), Fault> {
    let state = shared.group.state();
    let site = &theirs.site;
    let Some(peer) = state.peers.get(site).filter(|peer| peer.ca != theirs.ca) else {
        return Ok(());
    };
    let own = &shared.site;
    if claims_succession(shared, &StoredKeys { ca: &peer.ca, keys: &peer.keys }, theirs) {
        let message = format!("{site} has a new key that {own} cannot verify");
        let hint = format!(
            "get an invitation from the owner of {site}, and run `federation join --replace -` at {own}"
        );
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    let message = format!("another site is joined under the name `{site}`");
    Err(Fault::new(FaultCode::Conflict, message)
        .with_hint(format!("at {own}: {}", leave_hint(site))))
}

/// The certificates of this site, of a peer or of a former peer, the oldest first.
pub(crate) fn certificates_of(shared: &Shared, state: &State, site: &SiteId) -> Vec<Blob> {
    if *site == shared.site {
        return shared.key_ring().certificates();
    }
    let mut all = namesakes(state, site).next().map(|it| it.certificates()).unwrap_or_default();
    // The state lags behind a handshake, and stores no chain before the upgrade is finalized.
    for record in shared.trust.chain(site).records {
        all.retain(|ca| *ca != record.ca);
        all.push(record.ca);
    }
    all
}

/// The certificates of each earlier site that had the peer's name.
pub(crate) fn earlier_certificates(state: &State, peer: &SiteId) -> Vec<Vec<Blob>> {
    namesakes(state, peer).skip(1).map(|it| it.certificates()).collect()
}

/// The sites that have been joined under a name, the latest first.
fn namesakes<'a>(state: &'a State, site: &'a SiteId) -> impl Iterator<Item = StoredKeys<'a>> {
    let joined = state.peers.get(site).map(|it| StoredKeys { ca: &it.ca, keys: &it.keys });
    let former = state.former_peers.iter().rev().filter(move |it| it.site == *site);
    joined.into_iter().chain(former.map(|it| StoredKeys { ca: &it.ca, keys: &it.keys }))
}

fn claims_succession(shared: &Shared, known: &StoredKeys<'_>, theirs: &SiteBundle) -> bool {
    !known.keys.former.contains(&theirs.ca)
        && known.certificates().iter().any(|ca| theirs.former.contains(&digest(shared, &ca.0)))
}

/// Empty for a certificate that cannot be read.
fn key_hash(shared: &Shared, ca: &[u8]) -> Blob {
    Blob(pin_of(&shared.env, ca).map(Vec::from).unwrap_or_default())
}

fn digest(shared: &Shared, ca: &[u8]) -> Blob {
    Blob(shared.env.crypto.sha256(ca).to_vec())
}

fn leave_hint(peer: &SiteId) -> String {
    format!(
        "if the earlier {peer} is gone, run `federation site leave {peer} --force`, then join without --replace"
    )
}
