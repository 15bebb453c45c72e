//! Recalls and peerings as clients see them, and the commands for their requests.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use federation_state::apply::apply;
use federation_state::apply::peering::stages::check_peer;
use federation_state::command::{Command, ReplaceLendRules, Reply, SetLendRule};
use federation_state::rules::recall::{SINCE, protected_until};
use federation_state::state::{Guest, Lease, RecallReason, State};
use specs::fault::{Fault, FaultCode};
use specs::id::{GpuClass, JobId, LeaseId, SiteId};
use specs::site::{LendRule, LendTerms, NOTICE_MAX, PeeringStage};
use specs::unit::{GpuCount, Timestamp};
use specs::wire::client::{LendRuleRequest, LoanView, PeeringView, RecallRequest, RecallView};

use super::client::job_query::{ids_from, name_and_prefix};
use super::why::messages::span;
use crate::leader::Leader;

const JOBS_WITH_FILES_MAX: usize = 1_000;

/// The command for a request, with the values that the request leaves out. Those of a new rule come
/// from the rule that applies so far.
///
/// # Errors
/// The class is unknown, or no rule provides the limit.
pub fn lend_rule_command(
    state: &State,
    leader: &Leader,
    request: &LendRuleRequest,
    at: Timestamp,
) -> Result<SetLendRule, Fault> {
    // A site's file may have a rule for a site that has not joined yet.
    let has_rule = state.site.iter().flat_map(|site| &site.lend).any(|rule| rule.to == request.to);
    if !(request.removes && has_rule) {
        request.to.iter().try_for_each(|peer| check_peer(state, peer))?;
    }
    let rule = (!request.removes).then(|| complete_rule(state, request)).transpose()?;
    let checkpoints = leader.guest_checkpoints(state);
    Ok(SetLendRule { to: request.to.clone(), class: request.class.clone(), rule, checkpoints, at })
}

/// The command that replaces all lend rules.
#[must_use]
pub fn lend_rules_command(
    state: &State,
    leader: &Leader,
    rules: Vec<LendRule>,
    at: Timestamp,
) -> Command {
    let checkpoints = leader.guest_checkpoints(state);
    Command::ReplaceLendRules(ReplaceLendRules { rules, checkpoints, at })
}

fn complete_rule(state: &State, request: &LendRuleRequest) -> Result<LendRule, Fault> {
    let LendRuleRequest { to, class, .. } = request;
    class.iter().try_for_each(|class| check_class(state, class))?;
    let mut rules = state.site.iter().flat_map(|site| &site.lend);
    let same = rules.clone().find(|rule| rule.to == *to && rule.class == *class);
    let base = same.or_else(|| {
        rules.find(|rule| {
            (rule.to.is_none() || rule.to == *to) && (rule.class.is_none() || rule.class == *class)
        })
    });
    let Some(gpus_max) = request.gpus.or(base.map(|rule| rule.gpus_max)) else {
        let fault = Fault::new(FaultCode::InvalidArgument, "a new rule needs a limit");
        return Err(fault.with_hint("add --gpus N"));
    };
    let before =
        base.and_then(|rule| rule.terms).unwrap_or(LendTerms::with_notice(Some(NOTICE_MAX)));
    let terms = LendTerms {
        notice: request.notice.map_or(before.notice, |notice| notice.span),
        min_run: request.min_run.unwrap_or(before.min_run),
        weight: request.weight.unwrap_or(before.weight),
    };
    let keep_free = request.keep.or(base.map(|rule| rule.keep_free)).unwrap_or(GpuCount::ZERO);
    Ok(LendRule { to: to.clone(), class: class.clone(), gpus_max, keep_free, terms: Some(terms) })
}

fn check_class(state: &State, class: &GpuClass) -> Result<(), Fault> {
    let gpus = state.nodes.values().flat_map(|node| &node.gpus);
    let known: BTreeSet<&GpuClass> = gpus.map(|gpu| &gpu.info.class).collect();
    if known.iter().any(|known| class.covers_at(state.version, known)) {
        return Ok(());
    }
    let fault =
        Fault::new(FaultCode::NotFound, format!("this site has no GPU of the class {class}"));
    Err(fault.with_hint("see `federation capacity`"))
}

/// The running guests that a request names.
///
/// # Errors
/// The peer is unknown, or a text matches no guest or several jobs.
pub fn find_guests(state: &State, request: &RecallRequest) -> Result<Vec<LeaseId>, Fault> {
    request.peer.iter().try_for_each(|peer| check_peer(state, peer))?;
    let of_peer =
        state.guest_leases().filter(|it| request.peer.iter().all(|peer| it.home == *peer));
    let guests: Vec<(String, &Lease)> = of_peer.map(|it| (it.job.to_string(), it)).collect();
    if request.jobs.is_empty() && request.peer.is_some() {
        return Ok(guests.iter().map(|(_, lease)| lease.id).collect());
    }
    let mut found = BTreeSet::new();
    for text in &request.jobs {
        found.extend(matches(&guests, text)?);
    }
    Ok(found.into_iter().collect())
}

/// A name means all guests of that name, provided that they have one home.
fn matches(guests: &[(String, &Lease)], text: &str) -> Result<Vec<LeaseId>, Fault> {
    let hint =
        "see `federation loan ls`; a job of this site is stopped with `federation job cancel`";
    let named: Vec<&Lease> =
        guests.iter().map(|it| it.1).filter(|it| it.spec.name() == text).collect();
    let by_id = guests.iter().filter(|(id, _)| !text.is_empty() && id.starts_with(text));
    let other = by_id.clone().find(|(_, lease)| lease.spec.name() != text);
    if let Some((named, (_, other))) = named.first().zip(other).filter(|_| ids_from(text).is_some())
    {
        return Err(name_and_prefix(text, named.job, other.job));
    }
    let is_name = !named.is_empty();
    let found = if is_name { named } else { by_id.map(|it| it.1).collect() };
    let Some(first) = found.first() else {
        let message = format!("no guest `{text}` runs at this site");
        return Err(Fault::new(FaultCode::NotFound, message).with_hint(hint));
    };
    if found.iter().any(|lease| lease.home != first.home || (!is_name && lease.job != first.job)) {
        let message = format!("`{text}` matches {} guests", found.len());
        return Err(
            Fault::new(FaultCode::Conflict, message).with_hint("name the id, or add --peer")
        );
    }
    Ok(found.iter().map(|lease| lease.id).collect())
}

/// The guests that the command would recall.
///
/// # Errors
/// The command would be refused.
pub fn rehearse_recalls(state: &State, command: &Command) -> Result<Vec<LoanView>, Fault> {
    let mut after = state.clone();
    if let (Reply::Refused(fault), _) = apply(&mut after, command) {
        return Err(fault);
    }
    let is_rule = matches!(command, Command::SetLendRule(_));
    let recalled = after.guests.values().filter(|guest| {
        let Some(id) = guest.lease else { return false };
        let Some(recall) = after.recalls.get(&id) else { return false };
        let is_pending = recall.reason == RecallReason::Rules && recall.stopped_at.is_none();
        state.recalls.get(&id) != Some(recall) || (is_rule && is_pending)
    });
    Ok(recalled.filter_map(|guest| guest_view(&after, guest)).collect())
}

/// None for the guest of a former peer, whose end is kept in case it joins again.
pub(crate) fn guest_view(state: &State, guest: &Guest) -> Option<LoanView> {
    state.peers.get(&guest.key.home)?;
    let lease = guest.lease.and_then(|id| state.leases.get(&id));
    let is_leaving = guest.is_recalled && lease.is_some();
    Some(LoanView {
        job: guest.key.job,
        epoch: guest.key.epoch,
        home: guest.key.home.clone(),
        host: state.own()?.clone(),
        grants: Vec::new(),
        gpus: guest.gpus,
        state: if is_leaving { "recalled".into() } else { guest.phase.to_string() },
        name: guest.name.clone(),
        notice: lease.and_then(|lease| Some(lease.terms.as_ref()?.notice)),
        recall: lease.and_then(|lease| recall_view(state, lease)),
    })
}

pub(crate) fn recall_view(state: &State, lease: &Lease) -> Option<RecallView> {
    let recall = state.recalls.get(&lease.id)?;
    let later = protected_until(lease).filter(|_| recall.reason == RecallReason::Rules);
    let stops_at = recall.stopped_at.or(later);
    let after_grace = stops_at.map(|at| Timestamp(at.0.saturating_add(lease.spec.grace.0)));
    let ends_by =
        after_grace.into_iter().chain(federation_state::rules::recall::ends_by(lease)).min();
    let kept = u32::try_from(recall.kept.len()).ok().filter(|nodes| *nodes > 0);
    let kept_gpus = kept.map(|nodes| lease.spec.gpus_per_node.times(nodes));
    Some(RecallView { reason: recall.reason.to_string(), stops_at, ends_by, kept_gpus })
}

pub(crate) fn peering_view(
    state: &State,
    leader: Option<&Leader>,
    peer: &SiteId,
) -> Option<PeeringView> {
    let peering = state.peering(peer);
    let at = leader.map_or(Timestamp(0), Leader::wall);
    let peer_stage = leader.and_then(|leader| leader.host_status(peer)?.stage);
    let is_draining = peering.stage >= PeeringStage::Draining;
    (state.version >= SINCE).then(|| PeeringView {
        stage: peering.stage,
        peer_stage,
        deadline: peering.deadline.filter(|_| peering.stage != PeeringStage::Forced),
        waits_for: if is_draining { waits_for(state, leader, peer) } else { Vec::new() },
        recalls: peering.recalls,
        lent_gpu_seconds: peering.used(at) / 1_000,
        jobs_with_pending_files: awaited_files(state, peer)
            .chain(held_files(state, leader, peer))
            .take(JOBS_WITH_FILES_MAX)
            .collect(),
    })
}

/// The jobs of this site whose results or last checkpoint have not arrived from the peer. Linear in
/// the jobs with files.
fn awaited_files<'a>(state: &'a State, peer: &'a SiteId) -> impl Iterator<Item = JobId> {
    state.job_files.iter().filter_map(move |(id, record)| {
        let lacks_results = !record.is_deleted && !record.has_last_results();
        let waited_for = state.file_waits.get(id).map(|wait| wait.epoch);
        let epoch = lacks_results.then_some(record.result_epoch).or(waited_for)?;
        (state.jobs.get(id)?.attempt(epoch)?.host == *peer).then_some(*id)
    })
}

/// The peer's jobs of which nodes and stores of this site hold files.
fn held_files(state: &State, leader: Option<&Leader>, peer: &SiteId) -> BTreeSet<JobId> {
    let pending = leader.into_iter().flat_map(|leader| leader.files().pending_for(state, peer));
    pending.map(|pending| pending.job).collect()
}

fn waits_for(state: &State, leader: Option<&Leader>, peer: &SiteId) -> Vec<String> {
    let stage = state.peering(peer).stage;
    let running = state.guest_leases_of(peer).count();
    let protected = state.guest_leases_of(peer).filter(|lease| lease.stop.is_none()).count();
    let loans = state.loans_to(peer).count();
    let mut reasons = Vec::new();
    push_count(&mut reasons, running - protected, "guests in their grace period");
    push_count(&mut reasons, protected, "protected guests, which only a deadline stops");
    if stage == PeeringStage::Forced {
        let term = span(state.longest_terms().release_peer_after());
        push_count(&mut reasons, loans, &format!("loans that expire after {term} of silence"));
        return reasons;
    }
    push_count(&mut reasons, loans, &format!("jobs of this site at {peer}"));
    let ended = state.guests_of(peer).count() - running;
    push_count(&mut reasons, ended, &format!("ends of guests that {peer} has not received"));
    let nodes = leader.map_or(0, |leader| leader.awaiting_output(state, peer));
    push_count(&mut reasons, nodes, &format!("nodes with output for {peer}"));
    let held = held_files(state, leader, peer).len();
    push_count(&mut reasons, held, &format!("jobs with files for {peer}"));
    let awaited = awaited_files(state, peer).filter(|id| state.file_waits.contains(id)).count();
    push_count(&mut reasons, awaited, &format!("jobs whose files are at {peer}"));
    let is_silent = state.peers.get(peer).is_some_and(|peer| peer.suspicion.is_some());
    if stage >= PeeringStage::Leaving && reasons.is_empty() {
        reasons.push(format!("the confirmation that {peer} is drained too"));
    }
    if is_silent && !reasons.is_empty() {
        reasons.push("the link".into());
    }
    reasons
}

fn push_count(reasons: &mut Vec<String>, count: usize, what: &str) {
    if count > 0 {
        reasons.push(format!("{what}: {count}"));
    }
}
