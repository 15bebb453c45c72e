//! Users ask about the controllers of the site, and change which there are.

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::identity::Identity;
use federation_core::{AddController, Command, MoveController, RemoveController, Reply, State};
use specs::address;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::ControllerId;
use specs::site::each_address;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{
    ControllerAdd, ControllerAdded, ControllerMove, ControllerRemove, ControllerStatus,
    ControllerTransfer, ControllerTransferred, ControllerView, ControllerViews, Empty,
};
use specs::wire::method::Method;

use crate::data_dir::file_system::disk_name;
use crate::locks::lock;
use crate::raft::{Member, MembersWithout, REACHABLE_SPAN};
use crate::reachability::controller_calls::{ReachedControllers, call_fellow};
use crate::service::{ClientRequest, decode, encode, malformed, upgrade};
use crate::shared::Shared;

/// How long a controller may take to say whom it reaches.
const REACH_SPAN: Millis = Millis(4_000);

fn members(shared: &Shared) -> Vec<ControllerView> {
    let members = shared.group.members().into_iter().map(|member| ControllerView {
        own: member.id == shared.id,
        id: member.id,
        address: member.address,
        leader: member.leader,
        voter: member.voter,
        matched: member.matched,
        heard: member.heard,
    });
    members.collect()
}

pub(crate) fn views(shared: &Shared, state: &State) -> Bytes {
    let term = shared.group.leadership().borrow().term;
    let last_log = shared.group.metrics().last_log;
    let controllers = members(shared);
    let revision = state.revision;
    encode(&ControllerViews { term, controllers, last_log, revision })
}

/// The members, after this controller has made sure that it leads them.
pub(crate) async fn list(shared: &Arc<Shared>) -> Result<Bytes, Fault> {
    let state = shared.confirm().await?;
    Ok(views(shared, &state))
}

/// This controller, as it sees itself; asks nobody.
pub(crate) fn status(shared: &Shared) -> Bytes {
    let raft = shared.group.metrics();
    let state = shared.group.state();
    let leader = shared.group.leadership().borrow().leader.clone();
    let free = crate::data_dir::file_system::free_bytes(&shared.about.dir);
    encode(&ControllerStatus {
        id: shared.id,
        site: shared.site.clone(),
        address: shared.about.address.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        at: shared.env.clock.wall(),
        term: raft.term,
        leader: leader.map(|(id, _)| id),
        last_log: raft.last_log,
        committed: raft.committed,
        applied: raft.applied,
        snapshot: raft.snapshot,
        purged: raft.purged,
        snapshot_bytes: raft.snapshot_bytes,
        revision: state.revision,
        is_full: raft.is_full,
        heard: shared.group.heard(),
        certificate_until: shared.about.certificate_until.get(),
        members: members(shared),
        agreed: state.controllers.keys().copied().collect(),
        disk_free: free,
        disk_lasts: free.and_then(|free| shared.pace.lasts(shared.env.clock.now(), free)),
        still_for: shared.pulse.still_for(),
        archive_full: shared.group.archive().is_full,
        recovering: state.recovering.is_some(),
        archive_missing: shared.group.archive().missing,
        backup_at: shared.backups.last().at,
        disk: disk_name(&shared.about.dir),
        backup_disk: shared.backups.last().disk,
    })
}

fn no_such(id: ControllerId) -> Fault {
    let message = format!("there is no controller {id}");
    let hint = "see `federation controller ls`; if this repeats a removal, it is done";
    Fault::new(FaultCode::NotFound, message).with_hint(hint)
}

pub(crate) async fn change(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    if asked.method == Method::ControllerAdd {
        add(shared, asked).await
    } else {
        remove(shared, asked).await
    }
}

/// Takes in a controller: allots its id, and gives it a certificate and the site's signing key.
async fn add(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    let it: ControllerAdd = decode(asked)?;
    address::check_list(&it.address).map_err(|error| {
        Fault::new(FaultCode::InvalidArgument, error.to_string()).with_hint(address::HINT)
    })?;
    if let Some(old) = it.replaces {
        check_replaced(shared, old, &it).await?;
    }
    let state = shared.confirm().await?;
    upgrade::check_build(&state, &it)?;
    if each_address(&it.address).count() > 1 && state.version < ClusterVersion::ENDINGS {
        let message = format!("controllers of version {} have one address each", state.version);
        return Err(Fault::new(FaultCode::VersionMismatch, message)
            .with_hint("raise it with `federation upgrade finalize`"));
    }
    let vacated = vacate_address(shared, &state, &it).await?;
    let replaces = it.replaces.filter(|old| Some(*old) != vacated);
    let command = AddController { request: it.request, address: it.address, replaces };
    let Reply::Controller(id) = shared.propose(Command::AddController(command)).await? else {
        return Err(Fault::new(FaultCode::Internal, "the addition was answered strangely"));
    };
    let identity = Identity::Controller { site: shared.site.clone(), id };
    let certificate = shared.authority.issue(&shared.env, &identity, &it.csr.0);
    let certificate =
        certificate.map_err(|error| Fault::new(FaultCode::InvalidArgument, error.to_string()))?;
    let state = shared.group.state();
    shared.members.notify_one();
    Ok(encode(&ControllerAdded {
        id,
        certificate: Blob(certificate),
        ca: Blob(shared.authority.certificate().to_vec()),
        ca_key: Blob(shared.authority.private_key().to_vec()),
        site: shared.site.clone(),
        controllers: state.controllers.values().map(|it| it.address.clone()).collect(),
    }))
}

/// Removes the dead controller if its replacement takes over its address, and returns its id. An address that
/// any other member has is refused.
///
/// The replacement gets a new id, and every connection verifies the id in the certificate. It therefore never
/// receives a message for the old member, or votes in its name.
async fn vacate_address(
    shared: &Arc<Shared>,
    state: &State,
    it: &ControllerAdd,
) -> Result<Option<ControllerId>, Fault> {
    if state.controllers.values().any(|known| known.request == it.request) {
        return Ok(None);
    }
    let mut vacated = None;
    for known in state.controllers.values() {
        let mut addresses = each_address(&known.address);
        let common = addresses.find(|own| each_address(&it.address).any(|new| new == *own));
        let Some(common) = common else { continue };
        if it.replaces != Some(known.id) {
            let message = format!("controller {} has the address `{common}`", known.id);
            return Err(Fault::new(FaultCode::Conflict, message).with_hint(format!(
                "choose another address; if {0} has lost its disk, use `federation controller replace {0}`",
                known.id
            )));
        }
        vacated = Some(known.id);
    }
    let Some(old) = vacated else { return Ok(None) };
    // `AddController` refuses a second replacement, and nothing may have been removed by then.
    if state.controllers.values().any(|known| known.replaces == Some(old)) {
        return Ok(None);
    }
    check_leader_has_listened(shared, old)?;
    check_majority(&shared.group.members(), old)?;
    shared.propose(Command::RemoveController(RemoveController { id: old })).await?;
    tracing::info!(%old, "a dead controller is removed; its replacement takes over its address");
    shared.members.notify_one();
    Ok(Some(old))
}

/// What is replaced must be there, and must not be at work.
async fn check_replaced(
    shared: &Arc<Shared>,
    old: ControllerId,
    it: &ControllerAdd,
) -> Result<(), Fault> {
    let state = shared.confirm().await?;
    if state.controllers.values().any(|known| known.request == it.request) {
        return Ok(());
    }
    if !state.controllers.contains(&old) {
        return Err(no_such(old).with_hint(
            "see `federation controller ls`; if it was removed already, use `federation controller add`",
        ));
    }
    let members = shared.group.members();
    if members.iter().any(|member| member.id == old && member.is_reachable()) {
        let message = format!("controller {old} answers its leader: it is not dead");
        // Without a dead one, two cannot agree on anything.
        let hint = if members.iter().filter(|member| member.voter).count() < 3 {
            "use `federation controller add`, and `remove` once the new one votes"
        } else {
            "if it has just died, try again in a few seconds; else stop it first, or use `federation controller \
             add` and then `remove`"
        };
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    Ok(())
}

/// A controller tells where it is reached from now on.
pub(crate) async fn move_to(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    let ControllerMove { id, address } = decode(asked)?;
    if asked.caller != (Identity::Controller { site: shared.site.clone(), id }) {
        let message = format!("{} may not speak for controller {id}", asked.caller);
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    let state = shared.confirm().await?;
    let known = state.controllers.get(&id).ok_or_else(|| no_such(id))?;
    if known.address == address {
        return Ok(encode(&Empty {}));
    }
    // This leader knows where it is itself.
    if (id, &address) != (shared.id, &shared.about.address) {
        check_place(shared, id, &known.address)?;
    }
    if state.version < ClusterVersion::ENDINGS {
        let message = format!("the site's version {} keeps addresses as they are", state.version);
        return Err(Fault::new(FaultCode::VersionMismatch, message)
            .with_hint("raise it with `federation upgrade finalize`"));
    }
    shared.propose(Command::MoveController(MoveController { id, address })).await?;
    shared.members.notify_one();
    Ok(encode(&Empty {}))
}

/// One that is at work has not moved: whoever says so runs from a copy of its directory.
fn check_place(shared: &Shared, id: ControllerId, address: &str) -> Result<(), Fault> {
    let members = shared.group.members();
    let known = members.iter().find(|member| member.id == id);
    if known.is_some_and(Member::is_reachable) {
        let message = format!("controller {id} is at work at {address}");
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    check_leader_has_listened(shared, id)
}

/// A new leader has heard from few members yet, so their silence proves nothing.
fn check_leader_has_listened(shared: &Shared, id: ControllerId) -> Result<(), Fault> {
    let now = shared.env.clock.now();
    let since = lock(&shared.reign).as_ref().map(|reign| reign.since);
    if since.is_none_or(|since| now.since(since) < REACHABLE_SPAN) {
        let message = format!("this leader does not know yet whether controller {id} is at work");
        return Err(Fault::new(FaultCode::Busy, message));
    }
    Ok(())
}

async fn remove(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    let ControllerRemove { id } = decode(asked)?;
    let state = shared.confirm().await?;
    if !state.controllers.contains(&id) {
        return Err(no_such(id));
    }
    check_majority(&shared.group.members(), id)?;
    shared.propose(Command::RemoveController(RemoveController { id })).await?;
    shared.members.notify_one();
    Ok(encode(&Empty {}))
}

/// The members that stay must be able to agree without the one that goes.
fn check_majority(members: &[Member], id: ControllerId) -> Result<(), Fault> {
    let votes = members.iter().any(|member| member.id == id && member.voter);
    let left = MembersWithout::of(members, id);
    if !votes || left.voters == 0 || left.can_agree() {
        return Ok(());
    }
    let dead = members.iter().filter(|it| it.voter && it.id != id && !it.is_reachable());
    let dead: Vec<String> = dead.map(|member| member.id.to_string()).collect();
    let message = format!(
        "without {id} there are {} voters of which {} answer, and {} must: the site would stop",
        left.voters, left.reachable, left.needed
    );
    let hint = format!(
        "bring {0} back, or put another in its place first: `federation controller replace {0} …`",
        dead.join(", ")
    );
    Err(Fault::new(FaultCode::Conflict, message).with_hint(hint))
}

pub(crate) async fn transfer(shared: &Arc<Shared>, asked: &ClientRequest) -> Result<Bytes, Fault> {
    let ControllerTransfer { to } = decode(asked)?;
    shared.confirm().await?;
    if to == Some(shared.id) {
        return Ok(encode(&ControllerTransferred { leader: shared.id, repeated: true }));
    }
    let members = shared.group.members();
    let last = shared.group.metrics().last_log;
    let to = match to {
        Some(to) => check_fit(&members, to, last)?,
        None => best(shared, &members, last)?,
    };
    check_reach(shared, &members, to).await?;
    match shared.group.transfer(to).await {
        Some(leader) => Ok(encode(&ControllerTransferred { leader, repeated: false })),
        None => {
            let leads = shared.group.leadership().borrow().own;
            let now = if leads { "leads on" } else { "no longer leads: a leader is being elected" };
            let message = format!("{to} has not taken over in time; {} {now}", shared.id);
            Err(Fault::new(FaultCode::Timeout, message).with_hint("see `federation doctor`"))
        }
    }
}

/// One that reaches no majority would be elected by nobody, or lead nobody.
async fn check_reach(shared: &Shared, members: &[Member], to: ControllerId) -> Result<(), Fault> {
    let address = members.iter().find(|it| it.id == to).map_or("", |it| &it.address);
    let call = (Method::Reach, Vec::new());
    let answer = call_fellow(shared, (to, address), Method::Reach, call, REACH_SPAN).await;
    let Ok(answer) = answer else {
        // One of an earlier release does not say; one that is away is found out by the hand-over.
        return Ok(());
    };
    let reached =
        ReachedControllers::decode(&answer).map_err(|error| malformed(&error))?.controllers;
    let voters = || members.iter().filter(|it| it.voter);
    let lost: Vec<String> = voters()
        .filter(|it| it.id != to && !reached.contains(&it.id))
        .map(|it| format!("{} at {}", it.id, it.address))
        .collect();
    if voters().count() - lost.len() > voters().count() / 2 {
        return Ok(());
    }
    let message = format!("{to} cannot lead now: it does not reach {}", lost.join(", "));
    Err(Fault::new(FaultCode::Conflict, message)
        .with_hint("let UDP through between the controllers, and see `federation doctor`"))
}

fn check_fit(members: &[Member], to: ControllerId, last: u64) -> Result<ControllerId, Fault> {
    let member = members.iter().find(|member| member.id == to).ok_or_else(|| no_such(to))?;
    match member.unfit_to_lead(last) {
        None => Ok(to),
        Some(why) => Err(Fault::new(FaultCode::Conflict, format!("{to} cannot lead now: {why}"))),
    }
}

fn best(shared: &Shared, members: &[Member], last: u64) -> Result<ControllerId, Fault> {
    let others = members.iter().filter(|member| member.id != shared.id);
    let fit = others.filter(|member| check_fit(members, member.id, last).is_ok());
    let best = fit.max_by_key(|member| member.matched).map(|member| member.id);
    best.ok_or_else(|| {
        let message = format!("no other controller than {} is fit to lead now", shared.id);
        Fault::new(FaultCode::Conflict, message).with_hint("see `federation controller ls`")
    })
}
