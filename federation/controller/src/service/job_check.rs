//! Predicts how a job would be handled, without submitting it.

use std::sync::Arc;

use bytes::Bytes;
use federation_core::{check_named_reservation, if_submitted, queue_why, why, with_priority};
use specs::fault::{Fault, FaultCode};
use specs::id::RequestId;
use specs::wire::client::QueueWhy;
use specs::wire::listing::{JobCheck, JobChecked};

use crate::service::job::user;
use crate::service::{ClientRequest, decode, dependencies, encode, submit};
use crate::shared::Shared;

pub(crate) async fn check(shared: &Arc<Shared>, request: &ClientRequest) -> Result<Bytes, Fault> {
    let JobCheck { spec } = decode(request)?;
    let state = shared.confirm().await?;
    let at = shared.env.clock.wall();
    let spec = with_priority(&state, &user(&request.caller), None, spec);
    let id = RequestId::new(&format!("check-{:016x}", shared.env.random_u64()));
    let id = id.map_err(|it| Fault::new(FaultCode::Internal, it.to_string()))?;
    let refusal = submit::check(shared, &state, &id, &spec).err();
    if refusal.as_ref().is_some_and(|fault| fault.code == FaultCode::InvalidArgument) {
        let revision = state.revision;
        return Ok(encode(&JobChecked { revision, refusal, sites: Vec::new(), queue: Vec::new() }));
    }
    let (job, unknown_account) = if_submitted(&state, &spec, &user(&request.caller), at);
    let (sites, mut queue) = shared.with_leader(|leader, now| {
        (why(&state, leader, now, &job), queue_why(&state, leader, at, &job))
    })?;
    if !spec.after.all.is_empty() {
        let constraint = "it is queued only when the conditions of spec.after hold".to_owned();
        queue.insert(0, QueueWhy { constraint, change: String::new() });
    }
    let unknown_dependency = dependencies::resolve(shared, &state, &spec).await.err();
    let wrong_reservation = check_named_reservation(&state, &job.spec, &job.submitter).err();
    let refusal = refusal.or(unknown_account).or(unknown_dependency).or(wrong_reservation);
    Ok(encode(&JobChecked { revision: state.revision, refusal, sites, queue }))
}
