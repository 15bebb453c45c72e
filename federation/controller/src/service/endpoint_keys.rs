//! Manages the keys and passes of endpoints, and checks them for gateways.

use federation_core::{
    AddEndpointKey, Command, Job, Principal, RemoveEndpointKey, State, endpoint_key_views,
    endpoint_visitor, invalid_key, inviting_share,
};
use specs::fault::{Fault, FaultCode};
use specs::id::KeyId;
use specs::job::expose::EndpointId;
use specs::version::ClusterVersion;
use specs::wire::client::{
    Empty, EndpointCredential, EndpointKeyAdd, EndpointKeyRemove, EndpointKeyView,
    EndpointKeyViews, EndpointVisitors, PASS_SPAN, UserRole, VisitorQuery,
};

use super::credentials;
use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

async fn confirm(shared: &Shared) -> Result<State, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::ENDPOINTS, "access to endpoints")?;
    Ok(state)
}

fn creator(request: &ClientRequest) -> Result<KeyId, Fault> {
    request
        .key_id()
        .ok_or_else(|| Fault::new(FaultCode::Forbidden, "this credential cannot create keys"))
}

pub(super) async fn add(
    shared: &Shared,
    request: &ClientRequest,
    EndpointKeyAdd { endpoint, account, digest, name, ttl }: EndpointKeyAdd,
) -> Result<EndpointKeyView, Fault> {
    let state = confirm(shared).await?;
    let principal = request.principal()?;
    let account = credentials::select_account(request, &state, account.as_ref())?;
    credentials::check_account(request, &state, &account)?;
    let endpoint =
        select_endpoint(&state, principal, EndpointId { account, name: endpoint, user: None })?;
    let key = EndpointCredential { label: endpoint.label(), digest }.id();
    let at = shared.env.clock.wall();
    let command =
        AddEndpointKey { creator: creator(request)?, key, endpoint, is_pass: false, name, ttl, at };
    audited::propose(shared, request, Command::AddEndpointKey(command)).await?;
    let state = shared.group.state();
    let mut views = endpoint_key_views(&state, principal, at).keys.into_iter();
    views.find(|view| view.id == key).ok_or_else(|| invalid_key(&state, key))
}

/// The endpoint that the caller means. A key may precede the first job, but must not appear to
/// open the caller's notebook or a colleague's job.
fn select_endpoint(
    state: &State,
    principal: &Principal,
    named: EndpointId,
) -> Result<EndpointId, Fault> {
    let label = named.label();
    let jobs: Vec<_> = state.exposed_jobs(&label).filter(|job| !job.has_ended()).collect();
    let Some(first) = jobs.first() else {
        let personal = EndpointId { user: Some(principal.user.clone()), ..named.clone() };
        let is_personal = state.exposed_jobs(&personal.label()).next().is_some();
        return Ok(if is_personal { personal } else { named });
    };
    if principal.role == UserRole::Admin || jobs.iter().any(|job| principal.owns(job)) {
        return Ok(named);
    }
    let message =
        format!("a key reaches only your own jobs, and {} runs {}", first.submitter, named.name);
    Err(Fault::new(FaultCode::Forbidden, message).with_hint("ask that user or an admin for a key"))
}

pub(super) async fn list(
    shared: &Shared,
    request: &ClientRequest,
) -> Result<EndpointKeyViews, Fault> {
    let state = confirm(shared).await?;
    Ok(endpoint_key_views(&state, request.principal()?, shared.env.clock.wall()))
}

pub(super) async fn remove(
    shared: &Shared,
    request: &ClientRequest,
    EndpointKeyRemove { key }: EndpointKeyRemove,
) -> Result<Empty, Fault> {
    confirm(shared).await?;
    audited::propose(shared, request, Command::RemoveEndpointKey(RemoveEndpointKey { key }))
        .await?;
    Ok(Empty {})
}

/// Registers a pass. The address of another user is reported like an unused one.
pub(super) async fn sign_in(
    shared: &Shared,
    request: &ClientRequest,
    pass: EndpointCredential,
) -> Result<Empty, Fault> {
    let state = confirm(shared).await?;
    let principal = request.principal()?;
    let own = state
        .exposed_jobs(&pass.label)
        .find(|job| principal.owns(job) && principal.sees(&state, job));
    let shared_with_user = inviting_share(&state, principal, &pass.label);
    let own = own.filter(|_| principal.role.includes(UserRole::Submitter)).and_then(Job::exposed);
    let Some(endpoint) = shared_with_user.map(|share| share.endpoint.clone()).or(own) else {
        audited::note_refusal(
            shared,
            request,
            &format!("address/{}", pass.label),
            FaultCode::Forbidden,
        );
        let message = format!("{} has no job at the address {}", principal.user, pass.label);
        return Err(Fault::new(FaultCode::Forbidden, message)
            .with_hint("ask the job's submitter to share it with you; if your own job has ended, start it again"));
    };
    let command = AddEndpointKey {
        creator: creator(request)?,
        key: pass.id(),
        endpoint,
        is_pass: true,
        name: String::new(),
        ttl: Some(PASS_SPAN),
        at: shared.env.clock.wall(),
    };
    audited::propose(shared, request, Command::AddEndpointKey(command)).await?;
    Ok(Empty {})
}

/// Ends the passes that were created with the caller's credential.
pub(super) async fn sign_out(shared: &Shared, request: &ClientRequest) -> Result<Empty, Fault> {
    let state = shared.confirm().await?;
    let commands: Vec<_> = state
        .endpoint_keys
        .iter()
        .filter(|(_, key)| key.is_pass && Some(key.creator) == request.key_id())
        .map(|(id, _)| Command::RemoveEndpointKey(RemoveEndpointKey { key: *id }))
        .collect();
    if !commands.is_empty() {
        audited::agree(shared, request, commands).await?;
    }
    Ok(Empty {})
}

pub(super) async fn visitors(
    shared: &Shared,
    request: &ClientRequest,
    VisitorQuery { ids }: VisitorQuery,
) -> Result<EndpointVisitors, Fault> {
    let state = shared.confirm().await?;
    let caller = request.principal()?;
    let at = shared.env.clock.wall();
    let visitors = ids.into_iter().filter_map(|id| endpoint_visitor(&state, caller, id, at));
    Ok(EndpointVisitors { visitors: visitors.collect() })
}
