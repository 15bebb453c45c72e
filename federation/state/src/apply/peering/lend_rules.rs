//! Changes lend rules, and takes back what is lent beyond the new limits.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{GpuClass, LeaseId, NodeId, SiteId};
use specs::site::{LendRule, SiteSpec};
use specs::unit::{GpuCount, Timestamp};
use specs::wire::agent::Checkpoint;

use super::{recall, reclaim};
use crate::apply::effect::{Effect, Effects};
use crate::apply::terms;
use crate::command::{
    GrantPart, ReclaimGpus, ReplaceLendRules, Reply, SetDefaultNotice, SetLendRule,
};
use crate::rules::lend::{count, counts_against, rule_for};
use crate::rules::recall::{
    SINCE, class_of, is_recallable, is_shrinking, kept_without, lost_work, protected_until,
    remaining_nodes, spare_nodes,
};
use crate::state::{Lease, Recall, RecallReason, State};

const RULES_MAX: usize = 1_024;

/// One idle granted GPU, one step of an elastic guest's size, or all other GPUs of one guest.
struct LentGpus<'a> {
    home: &'a SiteId,
    class: &'a GpuClass,
    gpus: GpuCount,
    user: LentTo,
    is_taken: bool,
}

enum LentTo {
    Nobody(GrantPart),
    Guest { lease: LeaseId, nodes: Vec<NodeId> },
}

pub(crate) fn set_default_notice(state: &mut State, command: &SetDefaultNotice) -> Reply {
    if state.version < SINCE {
        return Reply::NoOp("the site's version has no notices");
    }
    state.agreed.default_notice = command.notice;
    Reply::Done
}

pub(crate) fn set(state: &mut State, fx: &mut Effects, command: &SetLendRule) -> Reply {
    let Some(site) = state.site.as_deref().filter(|_| state.version >= SINCE) else {
        return Reply::NoOp("the site's version changes no single lend rule");
    };
    let mut site = site.clone();
    let before = site.lend.len();
    site.lend.retain(|rule| rule.to != command.to || rule.class != command.class);
    if let Err(fault) = check(state, command, site.lend.len() < before, site.lend.len()) {
        return Reply::Refused(fault);
    }
    site.lend.extend(command.rule.clone());
    store(state, fx, site, &command.checkpoints, command.at)
}

/// A rule may name a site that is not a peer yet, so that a ban precedes the join.
pub(crate) fn replace(state: &mut State, fx: &mut Effects, command: &ReplaceLendRules) -> Reply {
    let Some(site) = state.site.as_deref() else { return Reply::NoOp("the site is not founded") };
    let mut terms = command.rules.iter().filter_map(|rule| rule.terms);
    if let Err(why) = terms.try_for_each(|terms| terms.check()) {
        return Reply::Refused(Fault::new(FaultCode::InvalidArgument, why));
    }
    if command.rules.len() > RULES_MAX {
        return Reply::Refused(too_many_rules());
    }
    let site = SiteSpec { lend: command.rules.clone(), ..site.clone() };
    store(state, fx, site, &command.checkpoints, command.at)
}

fn too_many_rules() -> Fault {
    Fault::new(FaultCode::Conflict, format!("a site has at most {RULES_MAX} rules"))
}

/// Stores the rules, the most specific first.
fn store(
    state: &mut State,
    fx: &mut Effects,
    mut site: SiteSpec,
    checkpoints: &[Checkpoint],
    at: Timestamp,
) -> Reply {
    site.lend.sort_by_key(|rule| {
        let classes = rule.class.as_ref().map(|class| class.covered(state.version).len());
        (rule.to.is_none(), classes.unwrap_or(usize::MAX))
    });
    state.agreed.site = Some(site.into());
    terms::recall(state, fx);
    enforce(state, fx, checkpoints, at);
    for peer in state.peers.keys() {
        fx.insert(Effect::SyncPeer(peer.clone()));
    }
    fx.insert(Effect::Plan);
    Reply::Done
}

fn check(state: &State, command: &SetLendRule, existed: bool, others: usize) -> Result<(), Fault> {
    let Some(rule) = &command.rule else {
        let fault = Fault::new(FaultCode::NotFound, "there is no rule for this peer and class");
        return if existed {
            Ok(())
        } else {
            Err(fault.with_hint("see `federation site lend ls`"))
        };
    };
    if let Some(peer) = &rule.to {
        super::stages::check_peer(state, peer)?;
    }
    if let Some(terms) = &rule.terms {
        terms.check().map_err(|why| Fault::new(FaultCode::InvalidArgument, why))?;
    }
    if others >= RULES_MAX {
        return Err(too_many_rules());
    }
    Ok(())
}

/// Guests that earlier rules have marked, and that still run, are chosen anew.
fn enforce(state: &mut State, fx: &mut Effects, checkpoints: &[Checkpoint], at: Timestamp) {
    let pending = state
        .recalls
        .iter()
        .filter(|(_, recall)| recall.reason == RecallReason::Rules && recall.stopped_at.is_none());
    for id in pending.map(|(id, _)| *id).collect::<Vec<_>>() {
        state.agreed.recalls.remove(&id);
    }
    let mut idle = Vec::new();
    let mut guests: BTreeMap<LeaseId, Vec<NodeId>> = BTreeMap::new();
    for user in beyond_limits(state, checkpoints, at) {
        match user {
            LentTo::Nobody(part) => idle.push(part),
            LentTo::Guest { lease, nodes } => guests.entry(lease).or_default().extend(nodes),
        }
    }
    for (id, nodes) in guests {
        recall_guest(state, fx, id, &nodes, at);
    }
    reclaim::reclaim(state, fx, &ReclaimGpus { parts: idle });
}

fn recall_guest(state: &mut State, fx: &mut Effects, id: LeaseId, nodes: &[NodeId], at: Timestamp) {
    let Some(lease) = state.leases.get(&id) else { return };
    let kept = kept_without(state, lease, nodes);
    let marked = Recall { reason: RecallReason::Rules, job: None, stopped_at: None, kept };
    if lease.stop.is_none() && is_recallable(lease, at) {
        return recall::stop(state, fx, id, Recall { stopped_at: Some(at), ..marked });
    }
    recall::mark(state, fx, id, marked);
}

fn beyond_limits(state: &State, checkpoints: &[Checkpoint], at: Timestamp) -> Vec<LentTo> {
    let mut lent = all_lent(state, checkpoints, at);
    for gpus in &mut lent {
        gpus.is_taken = rule_for(state, gpus.home, gpus.class).is_none();
    }
    let totals = totals(state);
    for rule in state.site.iter().flat_map(|site| &site.lend) {
        take(state, &mut lent, rule, rule.gpus_max, |it| {
            counts_against(state, rule, it.home, it.class)
        });
        for (class, total) in totals.iter().filter(|_| rule.keep_free > GpuCount::ZERO) {
            take(state, &mut lent, rule, total.minus(rule.keep_free), |it| it.class == *class);
        }
    }
    lent.into_iter().filter(|gpus| gpus.is_taken).map(|gpus| gpus.user).collect()
}

/// All that is lent and not about to return: idle GPUs first, then guests by the end of their
/// protection and by the work that they would lose. Shrinking a guest precedes stopping one.
fn all_lent<'a>(state: &'a State, checkpoints: &[Checkpoint], at: Timestamp) -> Vec<LentGpus<'a>> {
    let mut lent = Vec::new();
    for part in reclaim::idle(state, |_, _, _| true).parts {
        let Some(grant) = state.grants.get(&part.grant) else { continue };
        let gpus = state.nodes.get(&part.node).into_iter().flat_map(|node| &node.gpus);
        for gpu in gpus.filter(|gpu| part.gpus.contains(&gpu.info.index)) {
            lent.push(LentGpus {
                home: &grant.home,
                class: &gpu.info.class,
                gpus: GpuCount(1),
                user: LentTo::Nobody(GrantPart { gpus: [gpu.info.index].into(), ..part.clone() }),
                is_taken: false,
            });
        }
    }
    let saved: BTreeMap<_, _> = checkpoints.iter().map(|it| (it.lease, it.at)).collect();
    let mut shares = Vec::new();
    for lease in state.guest_leases() {
        let stops_at = protected_until(lease).map_or(Timestamp(u64::MAX), |until| until.max(at));
        let lost = lost_work(lease, at, saved.get(&lease.id).copied());
        let spare = spare_nodes(state, lease);
        let step = lease.spec.elastic.map_or(1, |sizes| sizes.step.max(1));
        for nodes in spare.chunks(step as usize) {
            shares.push(((lease.stop.is_none(), stops_at, false, lost), lease, nodes.to_vec()));
        }
        let rest = remaining_nodes(state, lease).into_iter().filter(|id| !spare.contains(id));
        let is_running = lease.stop.is_none() || is_shrinking(state, lease);
        shares.push(((is_running, stops_at, true, lost), lease, rest.cloned().collect()));
    }
    shares.sort_by_key(|(order, ..)| *order);
    lent.extend(shares.into_iter().filter_map(|(_, lease, nodes)| on_nodes(state, lease, nodes)));
    lent
}

fn on_nodes<'a>(state: &'a State, lease: &'a Lease, nodes: Vec<NodeId>) -> Option<LentGpus<'a>> {
    Some(LentGpus {
        home: &lease.home,
        class: class_of(state, lease).filter(|_| !nodes.is_empty())?,
        gpus: lease.spec.gpus_per_node.times(count(nodes.len()).0),
        user: LentTo::Guest { lease: lease.id, nodes },
        is_taken: false,
    })
}

/// The usable GPUs of each class.
fn totals(state: &State) -> BTreeMap<&GpuClass, GpuCount> {
    let mut totals: BTreeMap<&GpuClass, usize> = BTreeMap::new();
    for node in state.nodes.values().filter(|node| node.is_usable()) {
        for gpu in node.gpus.iter().filter(|gpu| gpu.is_fit()) {
            *totals.entry(&gpu.info.class).or_default() += 1;
        }
    }
    totals.into_iter().map(|(class, gpus)| (class, count(gpus))).collect()
}

/// Takes GPUs to which the rule applies, in order, until the counted ones are within the limit.
fn take(
    state: &State,
    lent: &mut [LentGpus<'_>],
    rule: &LendRule,
    limit: GpuCount,
    is_counted: impl Fn(&LentGpus<'_>) -> bool,
) {
    let counted: Vec<_> = lent.iter_mut().filter(|it| !it.is_taken && is_counted(it)).collect();
    let mut left = counted.iter().fold(GpuCount::ZERO, |sum, it| sum.plus(it.gpus));
    let mut taken = Vec::new();
    for gpus in counted.into_iter().filter(|it| rule_for(state, it.home, it.class) == Some(rule)) {
        if left <= limit {
            break;
        }
        left = left.minus(gpus.gpus);
        taken.push(gpus);
    }
    // A large guest may have made smaller ones unnecessary.
    for gpus in taken.into_iter().rev() {
        gpus.is_taken = left.plus(gpus.gpus) > limit;
        if !gpus.is_taken {
            left = left.plus(gpus.gpus);
        }
    }
}
