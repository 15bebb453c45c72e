//! Turns the call of a running job into a request of its submitter, or passes it to the job's home
//! (`specs/decisions/batch-scripts.md`).

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::identity::Identity;
use federation_core::{
    AttemptKey, Job, State, calling_lease, inherit_from_parent, principal_of_attempt,
};
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::SiteId;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::{Actor, JobSubmit};
use specs::wire::job_call::{AttemptCall, JobCall};
use specs::wire::listing::JobCheck;
use specs::wire::method::Method;

use super::peer::calling_site;
use crate::access::audited;
use crate::reachability::peer_calls::call_peer;
use crate::request::{ClientRequest, decode};
use crate::shared::Shared;

/// The methods that a job may call wherever it runs.
const GUEST_METHODS: &[Method] = &[Method::ScriptList, Method::ScriptChange, Method::ScriptSite];
/// The further methods of a job that runs at its home.
const HOME_METHODS: &[Method] = &[Method::JobSubmit, Method::JobCheck];

pub(super) enum RoutedCall {
    /// This site is the job's home, and the request is authorised.
    Here(Box<ClientRequest>),
    /// The job's home has answered.
    Answered(Bytes),
}

pub(super) async fn route(shared: &Shared, request: &ClientRequest) -> Result<RoutedCall, Fault> {
    let call: AttemptCall = decode(&request.body)?;
    let state = shared.confirm().await?;
    if let Identity::Agent { node, .. } = &request.caller {
        let home = &calling_lease(&state, node, &call)?.home;
        if *home != shared.site {
            return ask_home(shared, home, &call).await.map(RoutedCall::Answered);
        }
    }
    state.version.require(ClusterVersion::SLURM_COMMANDS, "this command inside a job")?;
    let inner = as_submitter(shared, &state, request, &call).inspect_err(|fault| {
        if fault.code == FaultCode::Forbidden {
            audited::note_refusal(shared, request, &format!("job/{}", call.job), fault.code);
        }
    })?;
    Ok(RoutedCall::Here(Box::new(inner)))
}

async fn ask_home(shared: &Shared, home: &SiteId, call: &AttemptCall) -> Result<Bytes, Fault> {
    check_method(&call.call, Some(&shared.site))?;
    shared.call_rates.lock().admit(shared.env.clock.now(), call.job)?;
    call_peer(shared, home, Method::PeerJobCall, call.encode(), Millis::ZERO).await
}

fn as_submitter(
    shared: &Shared,
    state: &State,
    request: &ClientRequest,
    call: &AttemptCall,
) -> Result<ClientRequest, Fault> {
    let key = AttemptKey { job: call.job, epoch: call.epoch };
    let principal = principal_of_attempt(state, &key, shared.env.clock.wall())?;
    let peer = principal.attempt.as_ref().and_then(|attempt| attempt.peer.as_ref());
    let job = state.jobs.get(&call.job).filter(|job| job.spec.has_script());
    let Some(job) = job.filter(|_| peer == calling_site(request).ok()) else {
        let message = format!("{} runs no such batch script", request.caller);
        return Err(Fault::new(FaultCode::Forbidden, message));
    };
    shared.call_rates.lock().admit(shared.env.clock.now(), call.job)?;
    check_method(&call.call, peer)?;
    principal.authorize(call.call.method)?;
    Ok(ClientRequest {
        caller: Identity::User { site: shared.site.clone(), user: principal.user.clone() },
        key: None,
        method: call.call.method,
        body: body_with_inheritance(state, job, &call.call)?.into(),
        call: Some(call.call.id),
        principal: Some(principal),
        // The audit log thereby names the job, and the key of its node or of its host.
        gateway: Some(Actor { name: format!("job/{}", call.job), ..request.actor() }),
        ..request.clone()
    })
}

/// `peer` is the job's host, unless it runs at its home.
fn check_method(call: &JobCall, peer: Option<&SiteId>) -> Result<(), Fault> {
    let method = call.method;
    if call.body.0.len() > method.request_max() {
        let message = format!("a request for {method} has at most {} bytes", method.request_max());
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    if GUEST_METHODS.contains(&method) {
        return Ok(());
    }
    if let Some(peer) = peer {
        let message = format!(
            "this job runs at the peer {peer}, where it can only show, cancel and requeue itself"
        );
        return Err(Fault::new(FaultCode::Forbidden, message)
            .with_hint("use `scontrol requeue`, or submit the job with `--no-spill`"));
    }
    if !HOME_METHODS.contains(&method) {
        return Err(Fault::new(FaultCode::Forbidden, format!("a job may not call {method}")));
    }
    Ok(())
}

fn body_with_inheritance(state: &State, parent: &Job, call: &JobCall) -> Result<Vec<u8>, Fault> {
    if call.method == Method::JobSubmit {
        let mut submit: JobSubmit = decode(&call.body.0)?;
        inherit_from_parent(state, parent, Arc::make_mut(&mut submit.spec))?;
        return Ok(submit.encode());
    }
    if call.method == Method::JobCheck {
        let mut check: JobCheck = decode(&call.body.0)?;
        inherit_from_parent(state, parent, Arc::make_mut(&mut check.spec))?;
        return Ok(check.encode());
    }
    Ok(call.body.0.clone())
}
