//! Explains a placed job whose host site or node is silent, or whose attempt is failing.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::state::{Job, JobPhase, State};
use specs::id::LeaseId;
use specs::job::OnPartition;
use specs::released::reason::TIME;
use specs::site::PeeringStage;
use specs::unit::{Instant, Millis};
use specs::wire::client::SiteWhy;
use specs::wire::failure::SilentNode;

use super::messages::{Reason, span};
use crate::leader::Leader;
use crate::view::outage::network_finding;

/// A shorter time without progress is not mentioned.
const SILENCE_MIN: Millis = Millis(60_000);

pub(super) fn why(state: &State, leader: &Leader, now: Instant, job: &Job) -> Vec<SiteWhy> {
    let terms = state.longest_terms();
    match &job.phase {
        JobPhase::Loaned(loan) => {
            let silence = leader.peer_silence(now, &loan.peer);
            let timeout = terms.suspect_peer_after.plus(terms.release_peer_after());
            if state.peering(&loan.peer).stage == PeeringStage::Forced {
                let left = timeout.minus(silence.unwrap_or_default());
                return alloc::vec![left_by_force(job, left).at(&loan.peer)];
            }
            if state.peers.get(&loan.peer).is_none_or(|peer| peer.suspicion.is_none()) {
                return problems(state, leader, now, job);
            }
            let reason = Reason::new(describe("the site", silence), remedy(job, silence, timeout));
            alloc::vec![reason.at(&loan.peer)]
        }
        JobPhase::Leased(leased) => {
            let mut reasons = problems(state, leader, now, job);
            let network = network_problem(state, leader, leased.lease);
            reasons.extend(network.zip(state.own()).map(|(reason, own)| reason.at(own)));
            reasons
        }
        JobPhase::Queued(_) | JobPhase::Ended(_) => Vec::new(),
    }
}

fn network_problem(state: &State, leader: &Leader, lease: LeaseId) -> Option<Reason> {
    if leader.checks_network_of(lease) {
        return Some(Reason::new("the network between its nodes is being checked", TIME));
    }
    let gang = state.leases.get(&lease).filter(|lease| lease.parts.len() > 1)?;
    gang.parts.iter().find_map(|part| {
        let finding = network_finding(state.nodes.get(&part.node)?, Some(leader))?;
        Some(Reason::new(
            format!("the network of its node {} has not passed: {}", part.node, finding.detail),
            "an operator's repair; `federation doctor` lists all such nodes",
        ))
    })
}

fn problems(state: &State, leader: &Leader, now: Instant, job: &Job) -> Vec<SiteWhy> {
    let Some(attempt) = job.attempts.last() else { return Vec::new() };
    let Some(condition) = leader.condition(now, state, job) else { return Vec::new() };
    let mut reasons = Vec::new();
    for SilentNode { node, silence, timeout } in condition.silent_nodes {
        let mut constraint = describe(&format!("its node {node}"), silence);
        let own_node = state.nodes.get(&node).filter(|_| state.is_own(&attempt.host));
        // The trouble that the node reported last explains its silence.
        if let Some(trouble) = own_node.and_then(|node| node.trouble.as_ref()) {
            constraint += &format!(": {}", trouble.why);
        }
        reasons.push(Reason::new(constraint, remedy(job, silence, timeout)));
    }
    if !condition.problem.is_empty() {
        let next = format!("{TIME}: spec.retry applies once all its tasks have ended");
        reasons.push(Reason::new(condition.problem, next));
    }
    if condition.silence >= SILENCE_MIN {
        let change = match job.spec().progress {
            Some(_) => "progress; otherwise it is stopped, as spec.progress says",
            None => "if it hangs, `federation job restart`; --progress-within automates that",
        };
        reasons.push(Reason::new(
            format!("its tasks have been silent for {}", span(condition.silence)),
            change,
        ));
    }
    reasons.into_iter().map(|reason| reason.at(&attempt.host)).collect()
}

/// Names the job's host site or its first node that is silent.
pub(super) fn first(state: &State, job: &Job) -> Option<String> {
    match &job.phase {
        JobPhase::Loaned(loan) => {
            state.peers.get(&loan.peer)?.suspicion.map(|_| format!("site {}", loan.peer))
        }
        JobPhase::Leased(leased) => {
            let parts = &state.leases.get(&leased.lease)?.parts;
            let mut nodes = parts.iter().filter_map(|part| state.nodes.get(&part.node));
            nodes.find(|node| node.suspicion.is_some()).map(|node| format!("node {}", node.id))
        }
        JobPhase::Queued(_) | JobPhase::Ended(_) => None,
    }
}

fn left_by_force(job: &Job, left: Millis) -> Reason {
    let restarts = job.spec().on_partition == OnPartition::Restart && !job.cancel;
    let next = if restarts { "is queued again" } else { "ends" };
    Reason::new(
        "the peering was ended with --force, and this site waits until its loans have expired",
        format!("{TIME}: the job {next} in at most {}", span(left)),
    )
}

fn describe(host: &str, silence: Option<Millis>) -> String {
    match silence {
        Some(silence) => format!("{host} has not reported for {}", span(silence)),
        None => format!("{host} has not reported to the current leader"),
    }
}

/// The change that would help, and what happens to the job if the silence lasts for `timeout`.
fn remedy(job: &Job, silence: Option<Millis>, timeout: Millis) -> String {
    let left = span(timeout.minus(silence.unwrap_or_default()));
    match job.spec().on_partition {
        OnPartition::Restart if job.cancel => {
            format!("a working link; otherwise the job ends in {left}")
        }
        OnPartition::Restart if job.attempts.last().is_some_and(|it| it.is_over_budget) => {
            format!("a working link; otherwise the attempt ends in {left}")
        }
        OnPartition::Restart => {
            format!("a working link; otherwise the job restarts elsewhere in {left}")
        }
        OnPartition::Wait if job.cancel => {
            "a working link; until then the job may keep running, as spec.onPartition says".into()
        }
        OnPartition::Wait => {
            "a working link; the job waits for it, as spec.onPartition says".into()
        }
    }
}
