//! The audit log's entries and their hash chain.
//!
//! The state holds only the number and the hash of the newest entry. Every member derives the same
//! entries from the site's log, and stores them outside the state.
//!
//! # Invariants
//! * A change and its audit entry result from one command.
//! * The bytes of an entry are part of the agreed state through their hash. An entry therefore
//!   contains codes, names and numbers, and no message: a later release must produce the same bytes.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use specs::codec::Message;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{Actor, AuditEntry, AuditObject, OUTCOME_DONE, OUTCOME_UNCHANGED};
use specs::wire::secret::SECRET_USE_VERB;

use super::audit_values::{Capture, created, used_secrets};
use crate::apply::effect::{Effects, JournalRecord, SecretUseEvent};
use crate::apply::{dispatch, next_revision};
use crate::command::{Audited, Command, Committed, RecordRefusals, Reply};
use crate::rules::access::Principal;
use crate::state::State;
use crate::state::access::ChainHash;

/// The content of an entry, without its place in the chain.
struct Event<'a> {
    at: Timestamp,
    actor: &'a Actor,
    gateway: Option<&'a Actor>,
    verb: &'a str,
    outcome: &'a str,
    objects: Vec<AuditObject>,
    repeats: u32,
}

pub(crate) fn apply_audited(
    state: &mut State,
    fx: &mut Effects,
    request: &Audited,
    audit: &mut Vec<JournalRecord>,
) -> Reply {
    if state.version < ClusterVersion::USERS {
        return Reply::NoOp("the site's version has no users");
    }
    let mut event = Event {
        at: request.at,
        actor: &request.actor,
        gateway: request.gateway.as_ref(),
        verb: request.method.as_str(),
        outcome: OUTCOME_DONE,
        objects: request.objects.iter().cloned().map(named).collect(),
        repeats: 0,
    };
    let principal = match super::authorize(state, request) {
        Ok(principal) => principal,
        Err(fault) => {
            for command in &request.commands {
                event.objects.extend(Capture::before(state, command).into_names().map(named));
            }
            audit.push(append(state, Event { outcome: fault.code.as_str(), ..event }));
            return Reply::Refused(fault);
        }
    };
    let mut replies = Vec::with_capacity(request.commands.len());
    for command in &request.commands {
        if !replies.is_empty() {
            next_revision(state);
        }
        let reply = apply_one(state, fx, principal.as_ref(), command, &mut event);
        replies.push(Committed { reply, revision: state.revision });
    }
    audit.push(append(state, Event { outcome: outcome(&replies), ..event }));
    Reply::Each(replies)
}

fn apply_one(
    state: &mut State,
    fx: &mut Effects,
    principal: Option<&Principal>,
    command: &Command,
    event: &mut Event<'_>,
) -> Reply {
    let objects = &mut event.objects;
    let capture = Capture::before(state, command);
    let scope = principal.map_or(Ok(()), |it| super::check_scope(state, it, command, event.at));
    let reply = match scope {
        Ok(()) => dispatch(state, fx, command),
        Err(fault) => Reply::Refused(fault),
    };
    if let Reply::Refused(fault) = &reply {
        let refusal = fault.code.as_str();
        let refused = capture.into_names().map(named);
        objects.extend(refused.map(|object| AuditObject { refusal: refusal.into(), ..object }));
    } else {
        capture.finish(state, &reply, objects);
        if let Some(issuer) = principal.filter(|_| matches!(reply, Reply::Done)) {
            super::group_rights::record_sponsor(state, issuer, command);
        }
        if let Some(caller) = principal.and_then(|principal| principal.attempt.as_ref()) {
            let jobs = super::changed_jobs(state, command);
            super::job_calls::record_own_cancel(state, caller, jobs);
        }
    }
    reply
}

/// Done if any command took effect; otherwise the first refusal, if there is one.
fn outcome(replies: &[Committed]) -> &'static str {
    let mut outcome = if replies.is_empty() { OUTCOME_DONE } else { OUTCOME_UNCHANGED };
    for committed in replies {
        match &committed.reply {
            Reply::Refused(fault) if outcome == OUTCOME_UNCHANGED => outcome = fault.code.as_str(),
            Reply::Refused(_) | Reply::NoOp(_) | Reply::Jobs { repeated: true, .. } => {}
            Reply::Done
            | Reply::Jobs { repeated: false, .. }
            | Reply::Controller(_)
            | Reply::Placed { .. }
            | Reply::Each(_) => return OUTCOME_DONE,
        }
    }
    outcome
}

pub(crate) fn record_refusals(
    state: &mut State,
    command: &RecordRefusals,
    audit: &mut Vec<JournalRecord>,
) -> Reply {
    if state.version < ClusterVersion::USERS {
        return Reply::NoOp("the site's version has no audit log");
    }
    for refusal in &command.refusals {
        let request = &refusal.request;
        let object = Some(request.object.clone()).filter(|object| !object.is_empty());
        let mut object = object.map(named);
        if let Some(object) = &mut object
            && !request.claims.is_empty()
            && state.version >= ClusterVersion::KEY_ROTATION
        {
            object.values.push(created("claims", request.claims.clone()));
        }
        let event = Event {
            at: refusal.at,
            actor: &request.actor,
            gateway: request.gateway.as_ref(),
            verb: request.method.as_str(),
            outcome: request.code.as_str(),
            objects: object.into_iter().collect(),
            repeats: refusal.count.saturating_sub(1),
        };
        audit.push(append(state, event));
    }
    Reply::Done
}

pub(crate) fn record_secret_use(state: &mut State, event: SecretUseEvent) -> JournalRecord {
    let objects = used_secrets(&event);
    let actor = Actor { name: event.submitter, ..Actor::default() };
    let event = Event {
        at: event.at,
        actor: &actor,
        gateway: None,
        verb: SECRET_USE_VERB,
        outcome: OUTCOME_DONE,
        objects,
        repeats: 0,
    };
    append(state, event)
}

fn named(name: String) -> AuditObject {
    AuditObject { name, values: Vec::new(), refusal: String::new() }
}

fn append(state: &mut State, event: Event<'_>) -> JournalRecord {
    let revision = state.revision;
    let head = &mut state.agreed.access.0;
    head.audit_entries += 1;
    let entry = AuditEntry {
        number: head.audit_entries,
        previous: head.audit_hash.map(ChainHash::to_blob).unwrap_or_default(),
        at: event.at,
        revision,
        actor: event.actor.clone(),
        gateway: event.gateway.cloned(),
        verb: event.verb.to_string(),
        outcome: event.outcome.to_string(),
        objects: event.objects,
        repeats: event.repeats,
    };
    let bytes = entry.encode();
    let hash = *blake3::hash(&bytes).as_bytes();
    head.audit_hash = Some(ChainHash::from_bytes(hash));
    JournalRecord { number: entry.number, bytes, hash }
}
