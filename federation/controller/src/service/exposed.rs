//! Finds the replicas and the addresses of endpoints, and shares them.

use federation_core::{
    Command, Job, Principal, ShareEndpoint, endpoint_replicas, endpoint_views, explain_wait,
    is_web_gateway,
};
use specs::fault::{Fault, FaultCode};
use specs::job::expose::EndpointId;
use specs::version::ClusterVersion;
use specs::wire::client::Empty;
use specs::wire::endpoint::{
    AbsenceKind, AppsAddress, EndpointQuery, EndpointReplicas, EndpointView, EndpointViews,
    ShareRequest,
};
use specs::wire::method::Method;

use super::credentials;
use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

/// Most queued jobs that one answer explains. Each takes the leader's lock.
const EXPLAINED_MAX: usize = 4;
/// The longest DNS name, and a port.
const AUTHORITY_BYTES_MAX: usize = 259;

pub(crate) async fn show(
    shared: &Shared,
    request: &ClientRequest,
    query: EndpointQuery,
) -> Result<EndpointReplicas, Fault> {
    let state = shared.confirm().await?;
    let mut found = endpoint_replicas(&state, request.principal()?, &query.label);
    let serving = found.replicas.iter().filter(|replica| !replica.is_stopping);
    let queued = found.absences.iter_mut().filter(|it| it.kind == AbsenceKind::Queued);
    let unserved = queued.filter(|it| serving.clone().all(|other| other.submitter != it.submitter));
    for absence in unserved.take(EXPLAINED_MAX) {
        shared.with_leader(|leader, now| explain_wait(&state, leader, now, absence))?;
    }
    Ok(found)
}

pub(crate) async fn list(shared: &Shared, request: &ClientRequest) -> Result<EndpointViews, Fault> {
    let state = shared.confirm().await?;
    let principal = request.principal()?;
    let address = address_for(shared, principal);
    Ok(EndpointViews { endpoints: endpoint_views(&state, principal, address.as_ref()) })
}

pub(crate) async fn share(
    shared: &Shared,
    request: &ClientRequest,
    ShareRequest { endpoint, account, mut audience }: ShareRequest,
) -> Result<EndpointView, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::V35, "sharing an address")?;
    let principal = request.principal()?;
    let account = credentials::select_account(request, &state, account.as_ref())?;
    let endpoint = EndpointId { account, name: endpoint, user: None };
    audience.users.sort();
    audience.users.dedup();
    let command =
        ShareEndpoint { endpoint: endpoint.clone(), user: principal.user.clone(), audience };
    audited::propose(shared, request, Command::ShareEndpoint(command)).await?;
    let address = address_for(shared, principal);
    let views = endpoint_views(&shared.group.state(), principal, address.as_ref());
    views.into_iter().find(|view| view.endpoint == endpoint).ok_or_else(|| {
        Fault::new(FaultCode::NotFound, format!("no job has the address {}", endpoint.name))
    })
}

/// Records a web server's address. That of a personal server is shown only to its user.
pub(crate) fn announce(
    shared: &Shared,
    request: &ClientRequest,
    address: AppsAddress,
) -> Result<Empty, Fault> {
    let text = &address.authority;
    let is_plain = text.bytes().all(|it| it.is_ascii_alphanumeric() || b"-.:".contains(&it));
    if text.is_empty() || text.len() > AUTHORITY_BYTES_MAX || !is_plain {
        return Err(Fault::new(FaultCode::InvalidArgument, "the apps domain is not a DNS name"));
    }
    let principal = request.principal()?;
    let is_shared = is_web_gateway(&shared.group.state(), principal);
    // A viewer's server reaches no job. A refusal would be audited at every repetition.
    if !is_shared && principal.authorize(Method::JobPortForward).is_err() {
        return Ok(Empty {});
    }
    let user = (!is_shared).then(|| principal.user.clone());
    shared.leading.with(|leading| {
        let term = leading.as_mut().ok_or_else(|| shared.not_leader())?;
        term.apps.record(user, address, shared.env.clock.now());
        Ok(Empty {})
    })
}

/// None if the job is not exposed, or no web server runs.
pub(super) fn url_of(shared: &Shared, principal: &Principal, job: &Job) -> Option<String> {
    let label = job.exposed()?.label();
    Some(address_for(shared, principal)?.url(&label))
}

fn address_for(shared: &Shared, principal: &Principal) -> Option<AppsAddress> {
    let now = shared.env.clock.now();
    shared.leading.with(|leading| leading.as_ref()?.apps.for_user(&principal.user, now))
}
