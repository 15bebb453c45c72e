//! Lists, adds, moves and removes the site's controllers, and transfers leadership.

use std::sync::Arc;

use fabric_quic::identity::Identity;
use federation_core::{
    AddController, Command, KeyHolder, MoveController, RecordKey, RemoveController, Reply, State,
    built_in_store, sole_files,
};
use federation_raft::{Member, MembersWithout, REACHABLE_SPAN};
use specs::address;
use specs::codec::{Blob, Message, OrDefault};
use specs::fault::{Fault, FaultCode};
use specs::id::ControllerId;
use specs::site::each_address;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{
    AccessStatus, AuthorityKey, ControllerAdd, ControllerAdded, ControllerMove, ControllerRemove,
    ControllerRemoved, ControllerStatus, ControllerTransfer, ControllerTransferred, ControllerView,
    ControllerViews, Empty, KeyKind,
};
use specs::wire::method::Method;

use crate::access::audited;
use crate::data_dir::config_file::read_config_table;
use crate::data_dir::file_system::disk_name;
use crate::data_dir::layout::admin_name;
use crate::reachability::controller_calls::{OtherController, ReachedControllers, call_controller};
use crate::request::{ClientRequest, decode};
use crate::service::login::record_issued_key;
use crate::service::upgrade;
use crate::shared::Shared;

/// How long a controller may take to report which others it reaches.
const REACH_TIMEOUT: Millis = Millis(4_000);
/// How long a controller may take to report which address it advertises.
const STATUS_TIMEOUT: Millis = Millis(1_000);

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

pub(crate) fn views(shared: &Shared, state: &State) -> ControllerViews {
    let term = shared.group.leadership().borrow().term;
    let last_log = shared.group.metrics().last_log;
    let controllers = members(shared);
    let revision = state.revision;
    ControllerViews { term, controllers, last_log, revision }
}

/// The local status of this controller. No other controller is contacted.
pub(crate) fn status(shared: &Shared) -> ControllerStatus {
    let raft = shared.group.metrics();
    let state = shared.group.state();
    let leader = shared.group.leadership().borrow().leader.clone();
    let free = crate::data_dir::file_system::free_bytes(&shared.local.dir);
    ControllerStatus {
        id: shared.id,
        site: shared.site.clone(),
        address: shared.local.address.clone(),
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
        certificate_until: shared.local.certificate_until.get(),
        members: members(shared),
        agreed: state.controllers.keys().copied().collect(),
        disk_free: free,
        disk_lasts: free.and_then(|free| shared.free_space.lasts(shared.env.clock.now(), free)),
        still_for: shared.progress.stalled_for(),
        archive_full: shared.group.archive().is_full,
        recovering: state.recovering.is_some(),
        archive_missing: shared.group.archive().missing,
        backup_at: shared.backups.last().at,
        disk: disk_name(&shared.local.dir),
        backup_disk: shared.backups.last().disk,
        access: OrDefault(access_status(shared, &state)),
        elections: shared.elections.in_last_hour(shared.env.clock.now()),
    }
}

fn no_such(id: ControllerId) -> Fault {
    let message = format!("there is no controller {id}");
    let hint = "see `federation controller ls`; if this repeats a removal, it is done";
    Fault::new(FaultCode::NotFound, message).with_hint(hint)
}

/// Adds a controller: allocates its id, records its key and returns its certificate.
pub(crate) async fn add(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    args: ControllerAdd,
) -> Result<ControllerAdded, Fault> {
    address::check_list(&args.address).map_err(|error| {
        Fault::new(FaultCode::InvalidArgument, error.to_string()).with_hint(address::HINT)
    })?;
    if let Some(old) = args.replaces {
        check_replaced(shared, old, &args).await?;
    }
    let state = shared.confirm().await?;
    upgrade::check_build(&state, &args)?;
    if each_address(&args.address).count() > 1 {
        let feature = "a controller with several addresses";
        state.version.require_as(FaultCode::VersionMismatch, ClusterVersion::ENDINGS, feature)?;
    }
    let vacated = vacate_address(shared, request, &state, &args).await?;
    let replaces = args.replaces.filter(|old| Some(*old) != vacated);
    let command = AddController { request: args.request, address: args.address, replaces };
    let Reply::Controller(id) =
        audited::propose(shared, request, Command::AddController(command)).await?
    else {
        return Err(Fault::new(
            FaultCode::Internal,
            "unexpected response to adding the controller",
        ));
    };
    let identity = Identity::Controller { site: shared.site.clone(), id };
    let authority = shared.authority();
    let certificate =
        authority.issue_vouched(&shared.env, &identity, &args.csr.0, &shared.local.credentials);
    let certificate =
        certificate.map_err(|error| Fault::new(FaultCode::InvalidArgument, error.to_string()))?;
    let state = shared.group.state();
    let mut ca_key = Blob(authority.private_key().to_vec());
    if state.version >= ClusterVersion::USERS {
        record_issued_key(shared, request, KeyHolder::Controller(id), &certificate).await?;
        ca_key = Blob::default();
    }
    shared.members.notify_one();
    let store = args.replaces.and_then(|old| built_in_store(&state, old));
    Ok(ControllerAdded {
        id,
        certificate: Blob(certificate),
        ca: Blob(authority.certificate().to_vec()),
        ca_key,
        site: shared.site.clone(),
        controllers: state.controllers.values().map(|it| it.address.clone()).collect(),
        sole_files: store.map(|name| sole_files(&state, name)),
        needs_store: state.version >= ClusterVersion::COPIES
            && state.stores.values().any(|store| store.owner.is_some()),
        leader_config: read_config_table(&shared.local.dir).unwrap_or_default().to_string(),
    })
}

/// Records the key of a controller that is older than the record of keys.
pub(crate) async fn record_key(shared: &Shared, request: &ClientRequest) -> Result<Empty, Fault> {
    let (Identity::Controller { id, .. }, Some(key)) = (&request.caller, request.key_id()) else {
        return Err(Fault::new(FaultCode::Forbidden, "only a controller announces its key"));
    };
    let holder = KeyHolder::Controller(*id);
    let command = RecordKey { holder, key, kind: KeyKind::FirstUse, at: shared.env.clock.wall() };
    audited::propose(shared, request, Command::RecordKey(command)).await?;
    Ok(Empty {})
}

/// Sends the site's signing key to a member, once the audit log has recorded that.
pub(crate) async fn send_authority(
    shared: &Shared,
    request: &ClientRequest,
) -> Result<AuthorityKey, Fault> {
    // A rotation after this line may follow the removal of the caller.
    let ring = shared.key_ring();
    shared.confirm().await?.version.require(ClusterVersion::USERS, "fetching the signing key")?;
    audited::record(shared, request, vec!["signing-key".into()]).await?;
    Ok(AuthorityKey { key: Blob(ring.current().private_key().to_vec()), ring: Blob(ring.encode()) })
}

fn access_status(shared: &Shared, state: &State) -> AccessStatus {
    let store = shared.group.journals().audit.status();
    let copy_error = shared.audit_copy_error.lock().clone();
    let usage = shared.group.journals().usage.status();
    AccessStatus {
        usage_missing: usage.index.missing(),
        usage_error: usage.error,
        audit_missing: store.index.missing(),
        audit_error: if store.error.is_empty() { copy_error } else { store.error },
        accepts_unknown_keys: state
            .users
            .get(&admin_name())
            .is_some_and(|admin| admin.rights.accepts_unknown_keys),
        removed_controllers: state.removed_key_holders(),
        next_hash: shared.key_ring().chain().next_key().cloned(),
        is_unprepared: state.version >= ClusterVersion::KEY_ROTATION
            && state.authority.chain.records.is_empty(),
    }
}

/// Removes the dead controller if its replacement takes over its address, and returns its id. An
/// address that any other member has is refused.
///
/// The replacement gets a new id, and every connection verifies the id in the certificate. It
/// therefore never receives a message for the old member, or votes in its name.
async fn vacate_address(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    state: &State,
    args: &ControllerAdd,
) -> Result<Option<ControllerId>, Fault> {
    if state.controllers.values().any(|known| known.request == args.request) {
        return Ok(None);
    }
    let mut vacated = None;
    for known in state.controllers.values() {
        let mut addresses = each_address(&known.address);
        let common = addresses.find(|own| each_address(&args.address).any(|new| new == *own));
        let Some(common) = common else { continue };
        if args.replaces != Some(known.id) {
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
    audited::propose(shared, request, Command::RemoveController(RemoveController { id: old }))
        .await?;
    tracing::info!(%old, "a dead controller is removed; its replacement takes over its address");
    shared.members.notify_one();
    Ok(Some(old))
}

/// The replaced controller must exist and must not be reachable.
async fn check_replaced(
    shared: &Arc<Shared>,
    old: ControllerId,
    args: &ControllerAdd,
) -> Result<(), Fault> {
    let state = shared.confirm().await?;
    if state.controllers.values().any(|known| known.request == args.request) {
        return Ok(());
    }
    if !state.controllers.contains(&old) {
        return Err(no_such(old).with_hint(
            "see `federation controller ls`; if it was removed already, use `federation controller add`",
        ));
    }
    let members = shared.group.members();
    if members.iter().any(|member| member.id == old && member.is_reachable()) {
        let message =
            format!("controller {old} still responds to the leader, so it cannot be replaced");
        // With fewer than three voters, one dead voter leaves no majority.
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

/// Handles a controller's announcement of its address.
pub(crate) async fn move_to(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    ControllerMove { id, address }: ControllerMove,
) -> Result<Empty, Fault> {
    if request.caller != (Identity::Controller { site: shared.site.clone(), id }) {
        let message = format!("{} may not speak for controller {id}", request.caller);
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    let state = shared.confirm().await?;
    let known = state.controllers.get(&id).ok_or_else(|| no_such(id))?;
    if known.address == address {
        return Ok(Empty {});
    }
    // The leader's own announcement needs no check.
    if (id, &address) != (shared.id, &shared.local.address) {
        check_has_moved(shared, OtherController { id, address: known.address.clone() }, &address)
            .await?;
    }
    let feature = "changing a controller's address";
    state.version.require_as(FaultCode::VersionMismatch, ClusterVersion::ENDINGS, feature)?;
    audited::propose(shared, request, Command::MoveController(MoveController { id, address }))
        .await?;
    shared.members.notify_one();
    Ok(Empty {})
}

/// The process that answers at the old address must be the one that advertises `announced`.
/// Otherwise the announcement comes from a copy of its directory.
async fn check_has_moved(
    shared: &Shared,
    old: OtherController,
    announced: &str,
) -> Result<(), Fault> {
    let members = shared.group.members();
    let known = members.iter().find(|member| member.id == old.id);
    if !known.is_some_and(Member::is_reachable) {
        return check_leader_has_listened(shared, old.id);
    }
    let method = Method::ControllerStatus;
    let answer = call_controller(shared, &old, method, Vec::new(), STATUS_TIMEOUT).await;
    let status = answer.ok().and_then(|answer| ControllerStatus::decode(&answer).ok());
    if status.is_some_and(|status| status.address == announced) {
        return Ok(());
    }
    let message = format!("controller {} is running at {}", old.id, old.address);
    Err(Fault::new(FaultCode::Forbidden, message))
}

/// A new leader has heard from few members yet, so their silence proves nothing.
fn check_leader_has_listened(shared: &Shared, id: ControllerId) -> Result<(), Fault> {
    let now = shared.env.clock.now();
    let since = shared.leading.with(|leading| leading.as_ref().map(|it| it.since));
    if since.is_none_or(|since| now.since(since) < REACHABLE_SPAN) {
        let message = format!("this leader does not know yet whether controller {id} is running");
        return Err(Fault::new(FaultCode::Busy, message));
    }
    Ok(())
}

pub(crate) async fn remove(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    ControllerRemove { id, force }: ControllerRemove,
) -> Result<ControllerRemoved, Fault> {
    let state = shared.confirm().await?;
    if !state.controllers.contains(&id) {
        return Err(no_such(id));
    }
    check_majority(&shared.group.members(), id)?;
    // The log refuses to remove the last controller, so its store has to stay.
    let mut lost = None;
    if state.controllers.len() > 1 {
        lost = super::stores::remove_built_in(shared, request, id, force).await?;
    }
    audited::propose(shared, request, Command::RemoveController(RemoveController { id })).await?;
    shared.members.notify_one();
    Ok(ControllerRemoved { lost })
}

/// The remaining members must have a reachable majority.
fn check_majority(members: &[Member], id: ControllerId) -> Result<(), Fault> {
    let votes = members.iter().any(|member| member.id == id && member.voter);
    let left = MembersWithout::of(members, id);
    if !votes || left.voters == 0 || left.can_agree() {
        return Ok(());
    }
    let dead = members.iter().filter(|it| it.voter && it.id != id && !it.is_reachable());
    let dead: Vec<String> = dead.map(|member| member.id.to_string()).collect();
    let message = format!(
        "without {id} there are {} voters of which {} answer, and a quorum needs {}: the site \
         would stop",
        left.voters, left.reachable, left.needed
    );
    let hint = format!(
        "bring {0} back, or replace it first: `federation controller replace {0} …`",
        dead.join(", ")
    );
    Err(Fault::new(FaultCode::Conflict, message).with_hint(hint))
}

pub(crate) async fn transfer(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    ControllerTransfer { to }: ControllerTransfer,
) -> Result<ControllerTransferred, Fault> {
    shared.confirm().await?;
    if to == Some(shared.id) {
        return Ok(ControllerTransferred { leader: shared.id, repeated: true });
    }
    let members = shared.group.members();
    let last = shared.group.metrics().last_log;
    let to = match to {
        Some(to) => check_fit(&members, to, last)?,
        None => best(shared, &members, last)?,
    };
    check_reach(shared, &members, to).await?;
    audited::record(shared, request, vec![format!("controller/{to}")]).await?;
    match shared.group.transfer(to).await {
        Some(leader) => Ok(ControllerTransferred { leader, repeated: false }),
        None => {
            let leads = shared.group.leadership().borrow().own;
            let now = if leads { "leads on" } else { "no longer leads: a leader is being elected" };
            let message = format!("{to} has not taken over in time; {} {now}", shared.id);
            Err(Fault::new(FaultCode::Timeout, message).with_hint("see `federation doctor`"))
        }
    }
}

/// A controller that reaches no majority can neither be elected nor lead.
async fn check_reach(shared: &Shared, members: &[Member], to: ControllerId) -> Result<(), Fault> {
    let address = members.iter().find(|it| it.id == to).map(|it| it.address.clone());
    let target = OtherController { id: to, address: address.unwrap_or_default() };
    let answer = call_controller(shared, &target, Method::Reach, Vec::new(), REACH_TIMEOUT).await;
    let Ok(answer) = answer else {
        // An earlier release lacks the method. If the controller is down, the transfer fails.
        return Ok(());
    };
    let ReachedControllers { controllers: reached } = decode(&answer)?;
    let voters = members.iter().filter(|member| member.voter);
    let voter_count = voters.clone().count();
    let lost: Vec<String> = voters
        .filter(|member| member.id != to && !reached.contains(&member.id))
        .map(|member| format!("{} at {}", member.id, member.address))
        .collect();
    if voter_count - lost.len() > voter_count / 2 {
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
        let message = format!("no controller other than {} can become the leader now", shared.id);
        let hint = "a second voting controller must be running and up to date; see `federation controller ls`";
        Fault::new(FaultCode::Conflict, message).with_hint(hint)
    })
}
