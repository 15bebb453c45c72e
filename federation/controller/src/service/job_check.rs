//! Predicts how a job would be handled, without submitting it.

use std::sync::Arc;

use federation_core::{
    Redaction, State, check_buckets, check_cpu_quota, check_hard_budget, check_named_reservation,
    check_secrets, check_source_jobs, if_submitted, notify_remark, port_remark, queue_why,
    secrets_remark, spill_remark, unix_user, why, with_account_secrets, with_priority,
};
use specs::fault::{Fault, FaultCode};
use specs::id::RequestId;
use specs::wire::client::QueueWhy;
use specs::wire::listing::{JobCheck, JobChecked};

use crate::request::ClientRequest;
use crate::service::{dependencies, submit};
use crate::shared::Shared;

pub(crate) async fn check(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    JobCheck { spec }: JobCheck,
) -> Result<JobChecked, Fault> {
    let state = shared.confirm().await?;
    let at = shared.env.clock.wall();
    let spec = match submit::in_scope(shared, request, &state, spec) {
        Ok(spec) => with_priority(&state, &request.user(), None, spec),
        Err(refusal) => return Ok(refused(&state, refusal)),
    };
    let spec = match submit::with_data_sets(shared, request, &state, spec) {
        Ok(spec) => spec,
        Err(refusal) => return Ok(refused(&state, refusal)),
    };
    let of_spill =
        submit::joined_remarks([spill_remark(&state, &spec), port_remark(&state, &spec)]);
    let spec = match submit::fitted(shared, request, &state, spec) {
        Ok(spec) => spec,
        Err(refusal) if refusal.code == FaultCode::InvalidArgument => {
            return Ok(refused(&state, refusal));
        }
        Err(fault) => return Err(fault),
    };
    let spec = match with_account_secrets(&state, &request.user(), spec) {
        Ok(spec) => spec,
        Err(refusal) => return Ok(refused(&state, refusal)),
    };
    let id = RequestId::new(&format!("check-{:016x}", shared.env.random_u64()));
    let id = id.map_err(|it| Fault::new(FaultCode::Internal, it.to_string()))?;
    let resolved = submit::with_inputs(shared, request, &state, &id, spec.clone()).await;
    let spec = resolved.clone().unwrap_or(spec);
    let refusal = submit::check(shared, &state, &id, &spec).err().or(resolved.err());
    if let Some(invalid) = refusal.clone().filter(|it| it.code == FaultCode::InvalidArgument) {
        return Ok(refused(&state, invalid));
    }
    let (job, unknown_account) = if_submitted(&state, &spec, &request.user(), at);
    let (mut sites, mut queue) = shared.with_leader(|leader, now| {
        (why(&state, leader, now, &job), queue_why(&state, leader, at, &job))
    })?;
    Redaction::new(&state, request.principal()?).why(&mut sites, &mut queue);
    if !spec.after.all.is_empty() {
        let constraint = "it is queued only when the conditions of spec.after hold".to_owned();
        queue.insert(0, QueueWhy { constraint, change: String::new() });
        sites.iter_mut().for_each(|site| site.start = None);
    }
    let unknown_dependency = dependencies::resolve(shared, request, &state, &spec).await.err();
    let wrong_reservation = check_named_reservation(&state, &job.spec, &job.submitter).err();
    let refusal = refusal.or(unknown_account).or(unknown_dependency).or(wrong_reservation);
    let refusal = refusal.or(check_cpu_quota(&state, &spec, &job.submitter).err());
    let refusal = refusal.or(check_secrets(&state, &job.spec, &job.submitter).err());
    let refusal = refusal.or(check_source_jobs(&state, &job).err());
    let refusal = refusal.or(check_buckets(&state, &spec, &job.submitter).err());
    let refusal = refusal.or(check_hard_budget(&state, &spec, &job.submitter).err());
    let cost = submit::preview_cost(shared, request.principal()?, &state, &spec)?;
    let of_secrets = secrets_remark(&state, &job.submitter, &spec);
    let of_notify = notify_remark(&state, &request.principal()?.user, &spec).unwrap_or_default();
    let of_shape = submit::preview_shape(shared, &state, &spec);
    let remark = submit::joined_remarks([of_secrets, cost.warning, of_notify, of_shape, of_spill]);
    let unix_user =
        spec.script.as_ref().and_then(|_| unix_user(&state, &job.submitter, spec.account.clone()));
    let highest_cost = cost.highest;
    Ok(JobChecked {
        revision: state.revision,
        refusal,
        sites,
        queue,
        remark,
        highest_cost,
        unix_user,
    })
}

fn refused(state: &State, refusal: Fault) -> JobChecked {
    let revision = state.revision;
    JobChecked {
        revision,
        refusal: Some(refusal),
        sites: Vec::new(),
        queue: Vec::new(),
        remark: String::new(),
        highest_cost: None,
        unix_user: None,
    }
}
