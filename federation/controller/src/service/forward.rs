//! Requests that only the leader can answer, at any controller. A follower passes them on, and does so
//! again when the leader changes.

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::connection::CallError;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::ControllerId;
use specs::site::each_address;
use specs::unit::Millis;
use specs::wire::agent::{NodeRelay, UnreachedController};
use specs::wire::method::{Method, Plane};

use crate::raft::Leadership;
use crate::reachability::controller_calls::call_fellow;
use crate::service::{ClientRequest, Forwarded, answer, decode};
use crate::shared::Shared;

/// A request fails after this long without a leader, so that its sender asks another controller.
const LEADERLESS_MAX: Millis = Millis(1_500);
/// A leader that was not reached is asked again after this long, if none is elected sooner.
const AGAIN: Millis = Millis(100);
/// An agent's question is passed on when the leader has been silent for this long. A slow leader then
/// does not get every question twice, and a dead leader has usually been replaced.
const PASS_AFTER: Millis = Millis(1_000);

/// The outcome of a request that was passed on.
enum ForwardResult {
    Answered(Result<Bytes, Fault>),
    /// Certainly not carried out.
    NotReached(Fault),
    /// It may have been carried out.
    Lost(Fault),
}

pub(crate) async fn answer_or_forward(
    shared: &Arc<Shared>,
    asked: ClientRequest,
) -> Result<Bytes, Fault> {
    if asked.method == Method::NodeRelay {
        return relay(shared, asked).await;
    }
    let mut leadership = shared.group.leadership();
    let clock = &shared.env.clock;
    let until = clock.now().after(asked.deadline);
    let mut news_at = clock.now();
    loop {
        let known = leadership.borrow_and_update().clone();
        let is_own = known.leader.as_ref().is_some_and(|(id, _)| *id == shared.id);
        if is_own {
            return answer(shared, asked).await;
        }
        // Agents find the leader by themselves.
        if asked.method == Method::NodeReport {
            return Err(shared.not_leader());
        }
        let mut fault = shared.not_leader();
        if known.leader.is_some() {
            let deadline = until.since(clock.now());
            match forward(shared, &known, &ClientRequest { deadline, ..asked.clone() }).await {
                ForwardResult::Answered(answer) => return answer,
                ForwardResult::Lost(fault) if !may_repeat(asked.method) => return Err(fault),
                ForwardResult::NotReached(why) | ForwardResult::Lost(why) => fault = why,
            }
        }
        if *leadership.borrow() != known {
            news_at = clock.now();
            continue;
        }
        let patience_ends = news_at.after(LEADERLESS_MAX).min(until);
        if clock.now() >= patience_ends {
            return Err(fault);
        }
        let span = patience_ends.since(clock.now());
        let span = if known.leader.is_some() { span.min(AGAIN) } else { span };
        if let Ok(Ok(())) = shared.env.timeout(span, leadership.changed()).await {
            news_at = clock.now();
        }
    }
}

/// True if a request that may have been carried out can be sent again. Requests of users, agents and peers
/// are idempotent; the redemption of a token is left to its holder.
fn may_repeat(method: Method) -> bool {
    match method.plane() {
        Plane::Client | Plane::Agent | Plane::Peer => true,
        Plane::Node | Plane::Raft | Plane::Token => false,
    }
}

/// Answers an agent that does not reach the leader: names a leader that the agent has not tried in vain,
/// or else passes the question on.
async fn relay(shared: &Arc<Shared>, asked: ClientRequest) -> Result<Bytes, Fault> {
    let NodeRelay { report, unreached } = decode(&asked)?;
    let deadline = asked.deadline;
    // Every agent of the site may wait here during an election: each report is held once.
    let mut inner = asked;
    (inner.method, inner.body) = (Method::NodeReport, report.0.into());
    let mut leadership = shared.group.leadership();
    let begun = shared.env.clock.now();
    loop {
        let known = leadership.borrow_and_update().clone();
        let waited = shared.env.clock.now().since(begun);
        inner.deadline = deadline.minus(waited);
        if inner.deadline == Millis::ZERO {
            return Err(shared.not_leader());
        }
        let wait = match &known.leader {
            Some((id, _)) if *id == shared.id => return answer(shared, inner).await,
            Some((id, address)) => {
                let leader = (*id, address.as_str());
                let Some(left) = wait_before_passing(&unreached, leader, waited) else {
                    return Err(shared.not_leader());
                };
                if left == Millis::ZERO {
                    if let ForwardResult::Answered(answer) = forward(shared, &known, &inner).await {
                        return answer;
                    }
                    AGAIN
                } else {
                    left
                }
            }
            None => inner.deadline,
        };
        let _ = shared.env.timeout(wait.min(inner.deadline), leadership.changed()).await;
    }
}

/// How long the leader at an address may still answer the agent itself. None if the agent has not
/// tried it in vain.
fn wait_before_passing(
    unreached: &[UnreachedController],
    (leader, address): (ControllerId, &str),
    waited: Millis,
) -> Option<Millis> {
    let is_leader = |it: &&UnreachedController| match it.controller {
        Some(id) => id == leader,
        None => each_address(address).any(|known| known == it.address),
    };
    let silent = unreached.iter().find(is_leader)?;
    Some(PASS_AFTER.minus(silent.silence.plus(waited)))
}

async fn forward(shared: &Shared, known: &Leadership, asked: &ClientRequest) -> ForwardResult {
    let Some((leader, address)) = &known.leader else {
        return ForwardResult::NotReached(shared.not_leader());
    };
    let message = Forwarded {
        method: asked.method,
        body: Blob(asked.body.to_vec()),
        caller: asked.caller.uri().unwrap_or_default(),
        exporter: Blob(asked.exporter.to_vec()),
        call: asked.call,
    };
    let call = (Method::Forward, message.encode());
    let call = call_fellow(shared, (*leader, address), asked.method, call, asked.deadline);
    let answer = tokio::select! {
        answer = call => answer,
        // A leader that died does not answer, even if it has been restarted and leads again.
        () = another_term(shared, known.term) => {
            let message = "the leader changed while it was asked";
            return ForwardResult::Lost(Fault::new(FaultCode::Timeout, message));
        }
    };
    passed(*leader, answer)
}

fn passed(leader: ControllerId, answer: Result<Bytes, CallError>) -> ForwardResult {
    match answer {
        Ok(answer) => ForwardResult::Answered(Ok(answer)),
        Err(CallError::Fault(fault)) if fault.code == FaultCode::NotLeader => {
            ForwardResult::NotReached(fault)
        }
        Err(CallError::Fault(fault)) => ForwardResult::Answered(Err(fault)),
        Err(CallError::Unreachable(why)) => {
            let message = format!("the leader, controller {leader}, is not reached: {why}");
            ForwardResult::NotReached(Fault::new(FaultCode::NotLeader, message))
        }
        Err(error @ CallError::Unknown(_)) => ForwardResult::Lost(error.into_fault()),
    }
}

/// Ends when a leader of another term is known.
async fn another_term(shared: &Shared, term: u64) {
    let mut leadership = shared.group.leadership();
    let other = |now: &Leadership| now.term != term && now.leader.is_some();
    // This member is stopping.
    if leadership.wait_for(other).await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_is_passed_on_only_to_a_leader_that_its_agent_tried_in_vain_for_long_enough() {
        let silent = |controller| {
            [UnreachedController { address: "c1:7000".into(), silence: Millis(300), controller }]
        };
        let by_address = silent(None);
        let by_id = silent(Some(ControllerId(1)));
        let wait = |address, waited| {
            wait_before_passing(&by_address, (ControllerId(1), address), Millis(waited))
        };
        assert_eq!(wait("c2:7000", 0), None, "the agent can go there");
        assert_eq!(wait("c1.outside:7000,c1:7000", 0), Some(Millis(700)));
        let elsewhere = (ControllerId(1), "c1.outside:7000");
        assert_eq!(wait_before_passing(&by_id, elsewhere, Millis(0)), Some(Millis(700)));
        assert_eq!(wait("c1:7000", 0), Some(Millis(700)));
        assert_eq!(wait("c1:7000", 700), Some(Millis::ZERO));
        assert_eq!(wait("c1:7000", 5_000), Some(Millis::ZERO));
    }

    #[test]
    fn what_was_certainly_not_carried_out_is_told_from_what_may_have_been() {
        let leader = ControllerId(1);
        let fault = |code| Err(CallError::Fault(Fault::new(code, "")));
        let is_answer = |answer| matches!(passed(leader, answer), ForwardResult::Answered(_));
        assert!(is_answer(Ok(Bytes::new())) && is_answer(fault(FaultCode::Conflict)));
        let deposed = passed(leader, fault(FaultCode::NotLeader));
        assert!(matches!(deposed, ForwardResult::NotReached(_)));
        let dead = passed(leader, Err(CallError::Unreachable(String::new())));
        assert!(matches!(dead, ForwardResult::NotReached(it) if it.code == FaultCode::NotLeader));
        let unsure = passed(leader, Err(CallError::Unknown(String::new())));
        assert!(matches!(unsure, ForwardResult::Lost(it) if it.code == FaultCode::OutcomeUnknown));
        assert!(may_repeat(Method::JobSubmit) && !may_repeat(Method::JoinRedeem));
    }
}
