//! Prepares and rotates the site's signing key, and reports which parties have followed.

use std::fmt::Display;

use fabric_quic::pki::offline_key::OfflineKey;
use fabric_quic::pki::{Authority, PkiError};
use fabric_quic::trust::rotation::extend;
use federation_core::{Command, PrepareAuthority, RotateAuthority, State, check_rotation};
use futures::future::join_all;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::text::error_chain;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{
    AuthorityPrepare, AuthorityRotate, AuthorityStatus, ControllerStatus, Empty, HashHolder,
    HashState,
};
use specs::wire::method::Method;
use specs::wire::revocation::ReportTrailer;
use specs::wire::rotation::KeyChain;

use crate::access::audited;
use crate::access::key_rotation::{self, PendingKey};
use crate::access::list_holders::ListHolder;
use crate::data_dir::key_ring::KeyRing;
use crate::reachability::controller_calls::{OtherController, call_controller, other_controllers};
use crate::request::ClientRequest;
use crate::shared::Shared;

const STATUS_TIMEOUT: Millis = Millis(1_000);
/// How long a new leader waits for reports before it takes a silent party to be off.
const LISTEN_SPAN: Millis = Millis(10_000);
/// The most parties that a refusal names.
const NAMED_MAX: usize = 5;

pub(crate) async fn prepare(
    shared: &Shared,
    request: &ClientRequest,
    args: AuthorityPrepare,
) -> Result<Empty, Fault> {
    confirm(shared).await?;
    let ring = shared.key_ring();
    let next = unused_hash(&ring, &args.next_hash.0)?;
    let chain = extend(&KeyChain::default(), ring.current(), next).map_err(|it| invalid(&it))?;
    audited::propose(shared, request, Command::PrepareAuthority(PrepareAuthority { chain }))
        .await?;
    Ok(Empty {})
}

pub(crate) async fn rotate(
    shared: &Shared,
    request: &ClientRequest,
    args: AuthorityRotate,
) -> Result<Empty, Fault> {
    let state = confirm(shared).await?;
    let ring = shared.key_ring();
    let authority = OfflineKey::from_secret(&shared.env, &args.key.0)
        .and_then(|key| key.into_authority(&shared.env, &shared.site))
        .map_err(|error| invalid(&error))?;
    if authority.pin() == ring.current().pin() && ring.chain().next_key() == Some(&args.next_hash) {
        return Ok(Empty {});
    }
    let command = command_for(shared, &state, &ring, &authority, &args)?;
    check_rotation(&state, &command)?;
    check_voters(shared, &state)?;
    if !args.force && !args.is_unprepared {
        check_holders(shared, &state)?;
    }
    let pending = PendingKey { replaces: ring.number() as u64, key: args.key };
    key_rotation::distribute(shared, &pending).await?;
    if !shared.group.state().controllers.keys().eq(state.controllers.keys()) {
        return Err(Fault::new(FaultCode::Busy, "the controllers have changed during the request"));
    }
    audited::propose(shared, request, Command::RotateAuthority(command)).await?;
    Ok(Empty {})
}

pub(crate) async fn status(shared: &Shared) -> Result<AuthorityStatus, Fault> {
    let state = confirm(shared).await?;
    let ring = shared.key_ring();
    let chain = &state.authority.chain;
    let others = other_controllers(shared);
    let mut holders = join_all(others.iter().map(|it| of_controller(shared, chain, it))).await;
    holders.push(holder("controller", shared.id, hash_state(chain, ring.chain().next_key())));
    holders.sort_by(|a, b| a.name.cmp(&b.name));
    holders.extend(reporting_holders(shared, &state));
    Ok(AuthorityStatus {
        number: ring.number() as u64,
        hash: Blob(ring.current().pin().to_vec()),
        next_hash: chain.next_key().cloned(),
        holders,
    })
}

async fn confirm(shared: &Shared) -> Result<State, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::KEY_ROTATION, "replacing the site's key")?;
    key_rotation::check_current(shared, &state)?;
    Ok(state)
}

fn command_for(
    shared: &Shared,
    state: &State,
    ring: &KeyRing,
    authority: &Authority,
    args: &AuthorityRotate,
) -> Result<RotateAuthority, Fault> {
    let key = unused_hash(ring, &authority.pin())?;
    let next = unused_hash(ring, &args.next_hash.0)?;
    let kept = if args.is_unprepared { &KeyChain::default() } else { &state.authority.chain };
    Ok(RotateAuthority {
        chain: extend(kept, authority, next).map_err(|error| invalid(&error))?,
        key: Blob(key.to_vec()),
        former: Blob(ring.current().certificate().to_vec()),
        is_unprepared: args.is_unprepared,
        may_be_rolled_back: shared.with_leader(|leader, _| leader.may_be_rolled_back(state))?,
    })
}

fn unused_hash(ring: &KeyRing, hash: &[u8]) -> Result<[u8; 32], Fault> {
    let hash = <[u8; 32]>::try_from(hash)
        .map_err(|_| Fault::new(FaultCode::InvalidArgument, "the hash of a key has 32 bytes"))?;
    if ring.all().iter().any(|authority| authority.pin() == hash) {
        return Err(Fault::new(FaultCode::Conflict, "the site has used this key already")
            .with_hint("name a file that does not exist, and the command creates a key in it"));
    }
    Ok(hash)
}

/// A controller that has not caught up knows no member from which it would accept the key.
fn check_voters(shared: &Shared, state: &State) -> Result<(), Fault> {
    let members = shared.group.members();
    for id in state.controllers.keys() {
        if !members.iter().any(|member| member.id == *id && member.voter) {
            return Err(Fault::new(FaultCode::Busy, format!("controller {id} does not vote yet"))
                .with_hint("start it and let it catch up, or remove it"));
        }
    }
    Ok(())
}

fn check_holders(shared: &Shared, state: &State) -> Result<(), Fault> {
    if state.recovering.is_some() {
        let message = "the site is recovering, and still needs the revocation lists of its agents";
        return Err(Fault::new(FaultCode::Conflict, message)
            .with_hint("wait until the recovery has ended, or add --force"));
    }
    let mut lacking = reporting_holders(shared, state);
    let since = shared.leading.with(|leading| leading.as_ref().map(|it| it.since));
    if since.is_none_or(|since| shared.env.clock.now().since(since) < LISTEN_SPAN)
        && let Some(silent) = lacking.iter().find(|it| it.state == HashState::Unreported)
    {
        let message = format!("the new leader has not heard from {} {}", silent.kind, silent.name);
        return Err(Fault::new(FaultCode::Busy, message).with_hint("repeat the command"));
    }
    lacking.retain(|it| [HashState::Missing, HashState::Other].contains(&it.state));
    if lacking.is_empty() {
        return Ok(());
    }
    let names = lacking.iter().take(NAMED_MAX).map(|it| format!("{} {}", it.kind, it.name));
    let names = names.collect::<Vec<_>>().join(", ");
    let message = format!("the hash of the prepared key has not reached {names}");
    Err(Fault::new(FaultCode::Conflict, message).with_hint(
        "`federation authority status` lists all; upgrade them, or add --force to disconnect them",
    ))
}

async fn of_controller(shared: &Shared, chain: &KeyChain, other: &OtherController) -> HashHolder {
    let method = Method::ControllerStatus;
    let answer = call_controller(shared, other, method, Vec::new(), STATUS_TIMEOUT).await;
    let status = answer.ok().and_then(|answer| ControllerStatus::decode(&answer).ok());
    let state = status.map(|status| hash_state(chain, status.access.next_hash.as_ref()));
    holder("controller", other.id, state.unwrap_or(HashState::Unreported))
}

fn reporting_holders(shared: &Shared, state: &State) -> Vec<HashHolder> {
    let nodes = state.nodes.keys().filter(|id| !state.revoked_nodes.contains(*id));
    let parties = nodes
        .cloned()
        .map(ListHolder::Node)
        .chain(state.stores.keys().cloned().map(ListHolder::Store))
        .chain(state.peers.keys().cloned().map(ListHolder::Peer));
    let holders = parties.map(|party| {
        let reported = shared.list_holders.reported(&party);
        let known = reported.map(|it| reported_state(state, &it));
        let known = known.unwrap_or(HashState::Unreported);
        match party {
            ListHolder::Node(name) => holder("node", name, known),
            ListHolder::Store(name) => holder("store", name, known),
            ListHolder::Peer(name) => holder("peer", name, known),
        }
    });
    holders.collect()
}

fn holder(kind: &str, name: impl Display, state: HashState) -> HashHolder {
    HashHolder { kind: kind.to_owned(), name: name.to_string(), state }
}

/// A holder drops its revocation list with the replaced key. It has not caught up until it has the
/// list again, because a restore may need its copy.
fn reported_state(state: &State, reported: &ReportTrailer) -> HashState {
    let known = hash_state(&state.authority.chain, reported.next_key.as_ref());
    let lacks_list =
        reported.holds_lists && reported.digest.is_none() && state.access.list_digest.is_some();
    if known == HashState::Current && lacks_list { HashState::Behind } else { known }
}

fn hash_state(chain: &KeyChain, reported: Option<&Blob>) -> HashState {
    let Some(hash) = reported else { return HashState::Missing };
    match chain.records.iter().rev().position(|record| record.next == *hash) {
        Some(0) => HashState::Current,
        Some(_) => HashState::Behind,
        None => HashState::Other,
    }
}

fn invalid(error: &PkiError) -> Fault {
    Fault::new(FaultCode::InvalidArgument, error_chain(error))
}

#[cfg(test)]
mod tests {
    use federation_core::{MergeRevocations, SetVersion, adopt_authority, apply};
    use specs::unit::Timestamp;
    use specs::wire::rotation::RotationRecord;

    use super::*;

    #[test]
    fn a_holder_is_behind_until_it_has_the_revocation_list_again() {
        let mut state = State::default();
        for version in (1..=ClusterVersion::KEY_ROTATION.0).map(ClusterVersion) {
            apply(&mut state, &Command::SetVersion(SetVersion { version }));
        }
        let list = MergeRevocations { number: 1, digest: 1, entries: Vec::new(), at: Timestamp(1) };
        apply(&mut state, &Command::MergeRevocations(list));
        let next = Blob(vec![2]);
        let record = RotationRecord {
            number: 0,
            ca: Blob(vec![1]),
            next: next.clone(),
            signature: Blob::default(),
        };
        adopt_authority(&mut state, &KeyChain { records: vec![record] }, &[]);

        let mut reported = ReportTrailer { holds_lists: true, digest: None, next_key: Some(next) };
        assert_eq!(reported_state(&state, &reported), HashState::Behind);
        reported.digest = state.access.list_digest;
        assert_eq!(reported_state(&state, &reported), HashState::Current);
    }
}
