//! Registers and removes S3 endpoints.

use alloc::format;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::EndpointName;
use specs::wire::client::{BucketTaskState, EndpointAdd, EndpointRemove};

use crate::command::Reply;
use crate::rules::buckets::endpoints::endpoint_of;
use crate::state::State;

/// Most endpoints of a site.
const ENDPOINTS_MAX: usize = 64;

pub(crate) fn add(state: &mut State, command: &EndpointAdd) -> Reply {
    let name = &command.endpoint.name;
    if state.endpoints.get(name) == Some(&command.endpoint) {
        return Reply::NoOp("the endpoint has these settings");
    }
    if let Err(fault) = check(state, command) {
        return Reply::Refused(fault);
    }
    state.agreed.endpoints.insert(name.clone(), command.endpoint.clone());
    interrupt_tries(state, name);
    Reply::Done
}

pub(crate) fn remove(state: &mut State, command: &EndpointRemove) -> Reply {
    if !state.agreed.endpoints.remove(&command.name) {
        return Reply::NoOp("there is no such endpoint");
    }
    interrupt_tries(state, &command.name);
    Reply::Done
}

fn check(state: &State, EndpointAdd { endpoint, replaces }: &EndpointAdd) -> Result<(), Fault> {
    let name = &endpoint.name;
    let exists = state.endpoints.contains(name);
    if exists && !replaces {
        let message = format!("the endpoint {name} exists with other settings");
        return Err(Fault::new(FaultCode::Conflict, message).with_hint("add `--replace`"));
    }
    if !exists && state.endpoints.len() >= ENDPOINTS_MAX {
        let message = format!("the site has {ENDPOINTS_MAX} endpoints, which is the limit");
        return Err(Fault::new(FaultCode::Conflict, message));
    }
    for other in state.endpoints.values().filter(|other| other.name != *name) {
        if let Some(pattern) = other.buckets.iter().find(|it| endpoint.buckets.contains(it)) {
            let message = format!("the endpoint {} already serves `{pattern}`", other.name);
            return Err(Fault::new(FaultCode::Conflict, message)
                .with_hint("give each endpoint its own buckets with `--bucket`"));
        }
    }
    Ok(())
}

/// A store keeps the server with which a try began, so the affected tries begin again.
fn interrupt_tries(state: &mut State, changed: &EndpointName) {
    let affected = state.open_bucket_tasks.iter().filter(|(_, task)| {
        let Some(running) = task.running_try() else { return false };
        running.endpoint == *changed
            || endpoint_of(state, &task.url.bucket).is_some_and(|it| it.name == *changed)
    });
    for id in affected.map(|(id, _)| *id).collect::<Vec<_>>() {
        if let Some(task) = state.agreed.open_bucket_tasks.get_mut(&id) {
            task.state = BucketTaskState::Waiting;
        }
    }
}
