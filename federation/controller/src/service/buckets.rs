//! S3 endpoints, imports without a job, and changes of exports.

use federation_core::{ChangeExports, Command, OpenImport, Reply, import_view};
use specs::fault::{Fault, FaultCode};
use specs::version::ClusterVersion;
use specs::wire::bucket::BucketTaskId;
use specs::wire::client::{
    BucketEndpoint, BucketEndpoints, BucketTaskView, Empty, EndpointAdd, EndpointRemove,
    ExportRequest, ImportStart,
};

use super::lookup;
use super::stores::invalid;
use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

pub(crate) async fn add_endpoint(
    shared: &Shared,
    request: &ClientRequest,
    add: EndpointAdd,
) -> Result<Empty, Fault> {
    shared.confirm().await?.version.require(ClusterVersion::DATA, "an S3 endpoint")?;
    add.endpoint.check().map_err(invalid)?;
    audited::propose(shared, request, Command::AddEndpoint(add)).await?;
    Ok(Empty {})
}

/// Returns the endpoint as it was.
pub(crate) async fn remove_endpoint(
    shared: &Shared,
    request: &ClientRequest,
    remove: EndpointRemove,
) -> Result<BucketEndpoint, Fault> {
    let Some(endpoint) = shared.confirm().await?.endpoints.get(&remove.name).cloned() else {
        return Err(Fault::new(
            FaultCode::NotFound,
            format!("there is no endpoint {}", remove.name),
        )
        .with_hint("see `federation store s3 ls`"));
    };
    audited::propose(shared, request, Command::RemoveEndpoint(remove)).await?;
    Ok(endpoint)
}

/// The names of buckets may name other tenants, so only a user who sees all accounts gets them.
pub(crate) async fn list_endpoints(
    shared: &Shared,
    request: &ClientRequest,
) -> Result<BucketEndpoints, Fault> {
    let state = shared.confirm().await?;
    let mut endpoints = Vec::from_iter(state.endpoints.values().cloned());
    if !request.principal()?.sees_all_accounts {
        endpoints.iter_mut().for_each(|it| it.buckets.retain(|pattern| pattern == "*"));
    }
    Ok(BucketEndpoints { revision: state.revision, endpoints })
}

/// A repeated request opens a second import. Nobody asks for the first, so the leader abandons it.
pub(crate) async fn start_import(
    shared: &Shared,
    request: &ClientRequest,
    import: ImportStart,
) -> Result<BucketTaskId, Fault> {
    shared.confirm().await?.version.require(ClusterVersion::DATA, "an import from a bucket")?;
    import.url.check().map_err(invalid)?;
    let command = Command::OpenImport(OpenImport { import, requester: request.user() });
    let Some(committed) = audited::agree(shared, request, vec![command]).await?.pop() else {
        return Err(Fault::new(FaultCode::OutcomeUnknown, "the answer is lost"));
    };
    if let Reply::Refused(fault) = committed.reply {
        return Err(fault);
    }
    Ok(BucketTaskId { admission: committed.revision, job: None, position: 0 })
}

pub(crate) async fn show_import(
    shared: &Shared,
    request: &ClientRequest,
    id: BucketTaskId,
) -> Result<BucketTaskView, Fault> {
    let state = shared.confirm().await?;
    let principal = request.principal()?;
    let view = shared.with_leader(|leader, now| {
        import_view(&state, leader, principal, id).inspect(|_| leader.handle_import_query(now, id))
    })?;
    view.ok_or_else(|| Fault::new(FaultCode::NotFound, "the site has no such import"))
}

pub(crate) async fn change_exports(
    shared: &Shared,
    request: &ClientRequest,
    ExportRequest { text, cancels, force }: ExportRequest,
) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    let found = lookup::find(shared, request, &state, &text).await?;
    if found.first().and_then(|it| it.job.spec.files()).is_none_or(|it| it.exports.is_empty()) {
        return Err(invalid(format!("no output of {text} names a bucket"))
            .with_hint("copy its results with `federation job cp`"));
    }
    let ended = Vec::from_iter(found.iter().map(|it| &*it.job).filter(|job| job.has_ended()));
    let Some(first) = ended.first() else {
        return Err(Fault::new(FaultCode::Conflict, format!("{text} has not ended"))
            .with_hint("its export begins when it has succeeded"));
    };
    let command = ChangeExports {
        admission: first.order,
        jobs: ended.iter().map(|job| job.id).collect(),
        cancels,
        force,
        requester: request.user(),
        at: shared.env.clock.wall(),
    };
    audited::propose(shared, request, Command::ChangeExports(command)).await?;
    Ok(Empty {})
}
