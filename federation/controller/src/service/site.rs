//! Lists nodes, GPUs, sites, grants and loans; drains, fences and removes nodes; cordons GPUs.

use std::ops::Bound;
use std::sync::Arc;

use federation_client::statement::fingerprint;
use federation_core::{
    Command, CordonGpu, DrainNode, DrainNote, FenceNode, GrantPlace, LoanPlace, Node, Principal,
    Redaction, Reply, RevokeNode, State, gpu_views_of, grant_views, in_use, loan_views, node_view,
    site_capacity, site_views, waits_there,
};
use specs::fault::{Fault, FaultCode};
use specs::id::NodeId;
use specs::site::PeeringStage;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::client::{
    CallerKind, CordonGpuRequest, Empty, GpuViews, GrantViews, LoanViews, NO_DEADLINE, NodeDrain,
    NodeFence, NodeRemove, NodeRemoved, NodeView, NodeViews, SiteView, SiteViews, UnknownCaller,
};
use specs::wire::listing::{GpuList, Page};
use specs::wire::peer::ClassCapacity;

use crate::access::{audited, removals};
use crate::backup::recovery;
use crate::request::ClientRequest;
use crate::service::pages::{PageBudget, fill, place};
use crate::service::peer_probe::link_errors;
use crate::shared::Shared;
use crate::usage::signatures::keys_of;

/// The reason of a drain is truncated to this many bytes.
pub(crate) const REASON_BYTES_MAX: usize = 256;
/// A site that takes this one for its peer dials it at least this often.
const CALLING_SITE_SPAN: Millis = Millis(15_000);

specs::message! {
    /// The position of a node in a listing.
    pub struct NodePlace {
        1 => node: NodeId,
    }

    /// The position of a GPU in a listing.
    pub struct GpuPlace {
        1 => node: NodeId,
        /// Its position among the GPUs of the node.
        2 => nth: u64,
    }
}

pub(crate) fn nodes(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    page: Page,
) -> Result<NodeViews, Fault> {
    let after: Option<NodePlace> = place(&page.after)?;
    let from = after.as_ref().map_or(Bound::Unbounded, |after| Bound::Excluded(&after.node));
    let principal = request.principal()?;
    let nodes = state.nodes.range::<NodeId, _>((from, Bound::Unbounded));
    let nodes =
        nodes.map(|(id, it)| (NodePlace { node: id.clone() }, node(shared, principal, state, it)));
    let filled = fill(PageBudget::new(&page, 0), nodes);
    let revision = state.revision;
    Ok(NodeViews { revision, nodes: filled.items, next: filled.next })
}

/// A node as the principal may see it.
pub(super) fn node(shared: &Shared, principal: &Principal, state: &State, node: &Node) -> NodeView {
    let mut view = shared.with_view(|leader| node_view(state, node, leader));
    view.trouble = shared.alarms.of_node(&node.id);
    Redaction::new(state, principal).node(view)
}

/// The limit of a drain's deadline. A later one is probably a typo.
const DEADLINE_MAX: Millis = Millis(366 * 86_400_000);

pub(crate) async fn drain(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    NodeDrain { node, drain, mut why, deadline }: NodeDrain,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    if !state.nodes.contains(&node) {
        return Err(no_node(&node));
    }
    why.truncate(why.floor_char_boundary(REASON_BYTES_MAX));
    let by = request.user();
    let at = shared.env.clock.wall();
    let supports_notes = state.version >= ClusterVersion::ENDINGS;
    if deadline.is_some() {
        state.version.require(ClusterVersion::ENDINGS, "a drain with a deadline")?;
    }
    if deadline.is_some_and(|span| span != NO_DEADLINE) && state.engines.contains(&node) {
        let fault =
            Fault::new(FaultCode::InvalidArgument, "the drain of an engine has no deadline");
        return Err(
            fault.with_hint("drain the engine, and then its temporary nodes with the deadline")
        );
    }
    // A repeated drain without a reason or a deadline retains the previous one.
    let before = state.nodes.get(&node).and_then(|it| it.drained.as_deref());
    let evicts_at = match deadline {
        Some(NO_DEADLINE) => Timestamp(0),
        Some(span) => {
            check_deadline(span)?;
            Timestamp(at.0.saturating_add(span.0))
        }
        None => before.map_or(Timestamp(0), |before| before.evicts_at),
    };
    let note = match before.filter(|_| why.is_empty()) {
        Some(before) => DrainNote { evicts_at, ..before.clone() },
        None => DrainNote { by, why, at, evicts_at },
    };
    let note = (drain && supports_notes).then_some(note);
    audited::propose(shared, request, Command::DrainNode(DrainNode { node, drain, note })).await?;
    Ok(Empty {})
}

pub(crate) fn check_deadline(span: Millis) -> Result<(), Fault> {
    if span <= DEADLINE_MAX {
        return Ok(());
    }
    let days = DEADLINE_MAX.0 / 86_400_000;
    let message = format!("a drain's deadline must be within {days} days");
    Err(Fault::new(FaultCode::InvalidArgument, message)
        .with_hint("omit it to let the jobs run until they end"))
}

pub(crate) fn no_node(node: &NodeId) -> Fault {
    let fault = Fault::new(FaultCode::NotFound, format!("there is no node {node}"));
    fault.with_hint("see `federation node ls`")
}

/// Reclaims the GPUs of a node that is powered off, without waiting for its leases to expire.
pub(crate) async fn fence(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    NodeFence { node, incarnation }: NodeFence,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::ENDINGS, "fencing a node")?;
    let known = state.nodes.get(&node).ok_or_else(|| no_node(&node))?;
    let Some(suspicion) = known.suspicion.filter(|_| known.incarnation == incarnation) else {
        let message = format!("{node} is still reporting, so its machine is not off");
        let hint = "if it was just switched off, retry in a few seconds";
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    };
    let at = shared.env.clock.wall();
    let fence = FenceNode { node: node.clone(), suspicion, at };
    if let Reply::NoOp(why) = audited::propose(shared, request, Command::FenceNode(fence)).await? {
        let message = format!("{node} has reported meanwhile: {why}");
        return Err(Fault::new(FaultCode::Conflict, message));
    }
    Ok(Empty {})
}

/// Removes a node from the site. With `force`, its key is revoked at once, and the leader removes
/// it once its attempts have certainly ended.
pub(crate) async fn remove_node(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    NodeRemove { node, force }: NodeRemove,
) -> Result<NodeRemoved, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::ENDINGS, "removing a node")?;
    if !state.nodes.contains(&node) {
        return Err(no_node(&node));
    }
    let leases = state.leases_of(&node).count();
    if leases > 0 && !force {
        return Err(in_use(&node, leases));
    }
    let pending = shared.with_leader(|leader, _| leader.pending_files(&node))?;
    if pending > 0 && !force {
        let message = format!("{node} still has the files of {pending} attempts");
        let hint =
            format!("`federation node drain {node} --wait` first; with --force they are lost");
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    if !force && shared.with_leader(|leader, now| leader.is_sending_output(now, &node))? {
        let message = format!("{node} is still sending the output of ended jobs to their homes");
        return Err(Fault::new(FaultCode::Busy, message)
            .with_hint("repeat this later; with --force the rest of that output is lost"));
    }
    let jobs = state.leases_of(&node).map(|lease| lease.job).collect();
    let removed = NodeRemoved { pending: String::new(), jobs, pending_files: pending };
    if let Some(removal) = removals::node_removal(shared, &state, &node) {
        match audited::propose(shared, request, Command::RemoveNode(removal)).await {
            // A job was placed there in the meantime, or waits for its files.
            Err(fault) if force && fault.code == FaultCode::Conflict => {}
            outcome => return outcome.map(|_| removed),
        }
    }
    let waiting = waits_there(&state, &node);
    let left = removals::time_left(shared, &state, &node).0.div_ceil(1_000);
    if state.version < ClusterVersion::USERS {
        let message = format!("{node} has {leases} jobs and has not been silent for long enough");
        let hint = format!("stop its agent, if it runs, and repeat this in {left} s");
        return Err(waiting.unwrap_or(Fault::new(FaultCode::Conflict, message).with_hint(hint)));
    }
    let command = RevokeNode { node: node.clone(), at: shared.env.clock.wall() };
    audited::propose(shared, request, Command::RevokeNode(command)).await?;
    if let Some(removal) = removals::node_removal(shared, &shared.group.state(), &node) {
        audited::propose(shared, request, Command::RemoveNode(removal)).await?;
        return Ok(removed);
    }
    let pending = match waiting {
        Some(fault) => format!(
            "{}; once its machine is off: `federation node fence {node} --is-off`",
            fault.message
        ),
        None => {
            format!("its jobs are requeued when their leases have expired, in about {left} s")
        }
    };
    Ok(NodeRemoved { pending, ..removed })
}

pub(crate) fn gpus(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    args: GpuList,
) -> Result<GpuViews, Fault> {
    let after: Option<GpuPlace> = place(&args.after)?;
    let from = after.as_ref().map_or(Bound::Unbounded, |after| Bound::Included(&after.node));
    let nodes = state.nodes.range::<NodeId, _>((from, Bound::Unbounded));
    let nodes = nodes.filter(|(id, _)| args.node.as_ref().is_none_or(|node| node == *id));
    let gpus = nodes.flat_map(|(id, node)| {
        let views =
            shared.with_view(|leader| gpu_views_of(state, node, leader.map(|(leader, _)| leader)));
        (0..).map(|nth| GpuPlace { node: id.clone(), nth }).zip(views)
    });
    let gpus = gpus.filter(|(place, gpu)| {
        let is_next =
            after.as_ref().is_none_or(|after| place.node != after.node || place.nth > after.nth);
        is_next && !(args.unfit && gpu.fit)
    });
    let redaction = Redaction::new(state, request.principal()?);
    let gpus = gpus.map(|(place, mut gpu)| {
        gpu.last = gpu.last.map(|last| {
            if args.omits_numbers {
                return last.without_details();
            }
            shared.burn_in_details.lock().complete(&gpu.node, gpu.index, &last).unwrap_or(last)
        });
        (place, redaction.gpu(gpu))
    });
    let page = Page { is_paged: args.is_paged, after: args.after.clone() };
    let filled = fill(PageBudget::new(&page, 0), gpus);
    Ok(GpuViews { revision: state.revision, gpus: filled.items, next: filled.next })
}

/// The limit of the reason for cordoning a GPU.
const WHY_BYTES_MAX: usize = 256;

pub(crate) async fn withhold(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    CordonGpuRequest { node, index, why }: CordonGpuRequest,
) -> Result<Empty, Fault> {
    if why.as_ref().is_some_and(|why| why.len() > WHY_BYTES_MAX) {
        let message = format!("the reason is longer than {WHY_BYTES_MAX} bytes");
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    let state = shared.confirm().await?;
    let feature = "changing a GPU's health state";
    state.version.require_as(FaultCode::VersionMismatch, ClusterVersion::HEALTH, feature)?;
    let known = state
        .nodes
        .get(&node)
        .is_some_and(|node| node.gpus.iter().any(|gpu| gpu.info.index == index));
    if !known {
        let message = format!("node {node} does not exist or has no GPU {index}");
        return Err(Fault::new(FaultCode::NotFound, message).with_hint("see `federation gpu ls`"));
    }
    audited::propose(shared, request, Command::CordonGpu(CordonGpu { node, index, why })).await?;
    Ok(Empty {})
}

pub(crate) fn sites(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
) -> Result<SiteViews, Fault> {
    let principal = request.principal()?;
    let sites = visible_sites(shared, principal, state, site_capacity(state));
    let mut views = SiteViews { revision: state.revision, sites, ..SiteViews::default() };
    if principal.sees_all_accounts {
        views.awaited = shared.listed_sites.views(state);
        let former = state.former_peers.iter().map(|it| it.site.clone());
        views.former_peers = former.filter(|site| !state.peers.contains(site)).collect();
        views.unknown_callers = unknown_callers(shared, state);
    }
    Ok(views)
}

fn unknown_callers(shared: &Shared, state: &State) -> Vec<UnknownCaller> {
    let clock = &shared.env.clock;
    let mut sites = shared.trust.untrusted_callers(clock.wall().before(CALLING_SITE_SPAN));
    // Of two sites that join, one records the other first.
    sites.retain(|site| !state.peers.contains(site) && !state.listed_sites.contains(site));
    let mut callers = Vec::new();
    for site in sites {
        callers.push(UnknownCaller { kind: CallerKind::Site, name: site.to_string() });
    }
    callers.extend(shared.alarms.unknown_callers(clock.now(), state));
    callers
}

/// This site with the given capacity, and its peers, as the principal may see them.
pub(super) fn visible_sites(
    shared: &Shared,
    principal: &Principal,
    state: &State,
    capacity: Vec<ClassCapacity>,
) -> Vec<SiteView> {
    let redaction = Redaction::new(state, principal);
    let mut sites = shared.with_view(|leader| site_views(state, capacity, leader));
    for view in &mut sites {
        redaction.site(view);
        let keys = keys_of(shared, state, &view.site);
        view.former_fingerprints =
            keys.iter().map(|key| fingerprint(&shared.env.crypto, key)).collect();
        view.key_fingerprint = view.former_fingerprints.pop().unwrap_or_default();
        if view.own {
            view.recovers_until = recovery::own_end(shared, state);
            continue;
        }
        // This site refuses the requests of a peer that it has left by force.
        if state.peering(&view.site).stage == PeeringStage::Forced {
            continue;
        }
        view.recovers_until = recovery::peer_end(shared, &view.site);
        view.trouble = shared.alarms.of_site(&view.site);
        view.link_errors = link_errors(shared, &view.site);
    }
    sites
}

pub(crate) fn grants(shared: &Shared, state: &State, page: Page) -> Result<GrantViews, Fault> {
    let after: Option<GrantPlace> = place(&page.after)?;
    let grants = grant_views(state, shared.env.clock.wall()).into_iter();
    let grants = grants.map(|view| (GrantPlace::of(state, &view), view));
    let grants = grants.filter(|(place, _)| after.as_ref().is_none_or(|after| place > after));
    let filled = fill(PageBudget::new(&page, 0), grants);
    Ok(GrantViews { revision: state.revision, grants: filled.items, next: filled.next })
}

pub(crate) fn loans(
    request: &ClientRequest,
    state: &State,
    page: Page,
) -> Result<LoanViews, Fault> {
    let after: Option<LoanPlace> = place(&page.after)?;
    let redaction = Redaction::new(state, request.principal()?);
    let loans = loan_views(state, after.as_ref()).filter(|view| redaction.sees_loan(view));
    let loans = loans.map(|view| (LoanPlace::of(state, &view), view));
    let filled = fill(PageBudget::new(&page, 0), loans);
    Ok(LoanViews { revision: state.revision, loans: filled.items, next: filled.next })
}
