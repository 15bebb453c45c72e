//! Authorizes, audits and locates sessions in running jobs. No payload passes through here.

use fabric_quic::identity::Identity;
use federation_core::{
    Job, SessionPlace, State, authorize_session, check_session_user, locate_session, may_serve,
    node_rank_of, session_tenant,
};
use specs::codec::Message;
use specs::fault::{Fault, FaultCode};
use specs::id::{JobId, NodeId};
use specs::version::ClusterVersion;
use specs::wire::method::Method;
use specs::wire::parts::StoreAddress;
use specs::wire::session::{
    JobTask, NodeRoute, OpenSessions, RevokedSession, RevokedSessions, SessionQuery, SessionRoute,
    SessionStores, StoreDialed,
};

use super::lookup;
use super::store_requests::{identify, store_name};
use super::stores::{invalid, require_store};
use crate::access::audited;
use crate::reachability::controller_calls::call_agent;
use crate::request::{ClientRequest, decode};
use crate::shared::Shared;

/// Tells a user where to open a session, or why none would open. It grants nothing.
pub(crate) async fn stores_for(
    shared: &Shared,
    request: &ClientRequest,
    JobTask { job, task }: JobTask,
) -> Result<SessionStores, Fault> {
    let state = confirm_version(shared).await?;
    let job = lookup::find_by_id(shared, request, &state, job).await?.job;
    check_session_user(request.principal()?, &job)?;
    node_rank_of(&job.spec(), task)?;
    Ok(SessionStores { stores: relays(shared, &state, &job)?, tenant: None })
}

/// As [`stores_for`], for a gateway's session with an exposed job.
pub(crate) async fn stores_for_replica(
    shared: &Shared,
    request: &ClientRequest,
    id: JobId,
) -> Result<SessionStores, Fault> {
    let state = shared.confirm().await?;
    let principal = request.principal()?;
    let Some(job) = state.jobs.get(&id).filter(|job| may_serve(&state, principal, job)) else {
        let message = format!("{id} is not an exposed job that {} may enter", principal.user);
        return Err(Fault::new(FaultCode::NotFound, message));
    };
    Ok(SessionStores { stores: relays(shared, &state, job)?, tenant: session_tenant(job) })
}

fn relays(shared: &Shared, state: &State, job: &Job) -> Result<Vec<StoreAddress>, Fault> {
    if let Some(fault) = shared.with_leader(|leader, _| leader.session_obstacle(job).cloned())? {
        return Err(fault);
    }
    require_store(shared, state, "sessions")?;
    // A new leader has not heard from any store yet.
    shared.with_leader(|leader, _| {
        let up = leader.store_addresses(state);
        if up.is_empty() { leader.writable_stores(state) } else { up }
    })
}

/// Admits a session that has arrived at a store, and returns its next hop.
pub(crate) async fn open(
    shared: &Shared,
    request: &ClientRequest,
    query: SessionQuery,
) -> Result<SessionRoute, Fault> {
    let state = confirm_version(shared).await?;
    let session = &query.session;
    let of_user = request_of_user(shared, &query)?;
    let job = format!("job/{}", session.job);
    let place = identify(shared, &state, &query.caller)
        .and_then(|caller| locate_session(&state, &caller, session))
        .inspect_err(|fault| {
            if !fault.code.is_retryable() {
                audited::note_refusal(shared, &of_user, &job, fault.code);
            }
        })?;
    let mut objects = vec![job, format!("{}/{}", session.kind, session.id)];
    if let Identity::Store { site, .. } = &of_user.caller {
        objects.push(format!("guest-user/{site}/{}", session.user));
    }
    let route = match place {
        SessionPlace::Peer(host) => {
            objects.push(format!("peer/{host}"));
            SessionRoute::Peer(host)
        }
        SessionPlace::Node { node, lease } => {
            objects.push(format!("node/{node}"));
            let StoreDialed { connection } = order_dial(shared, request, &state, &node).await?;
            SessionRoute::Node(NodeRoute { node, lease, connection })
        }
    };
    audited::record(shared, &of_user, objects).await?;
    Ok(route)
}

/// Returns the open sessions whose users have lost their right.
pub(crate) async fn check(shared: &Shared, open: OpenSessions) -> Result<RevokedSessions, Fault> {
    let state = shared.confirm().await?;
    let revoked = (0..).zip(&open.sessions).filter_map(|(position, query)| {
        let caller = identify(shared, &state, &query.caller);
        let reason = caller.and_then(|it| authorize_session(&state, &it, &query.session)).err()?;
        Some(RevokedSession { position, reason })
    });
    Ok(RevokedSessions { sessions: revoked.collect() })
}

async fn confirm_version(shared: &Shared) -> Result<State, Fault> {
    let state = shared.confirm().await?;
    let feature = format!("a session at {}", shared.site);
    state.version.require_as(FaultCode::VersionMismatch, ClusterVersion::SESSIONS, &feature)?;
    Ok(state)
}

/// The request that the audit log records. At a host, its sender is the store of the guest's home.
fn request_of_user(shared: &Shared, query: &SessionQuery) -> Result<ClientRequest, Fault> {
    let caller = Identity::parse(&query.caller.identity).map_err(invalid)?;
    let is_own = caller.site() == Some(&shared.site);
    let method = if is_own { query.session.kind.method() } else { Method::SessionOpen };
    let request = ClientRequest::own(caller, query.caller.key, method, Vec::new());
    Ok(ClientRequest { address: query.address.clone(), ..request })
}

/// Orders the node's agent to connect to the store that has sent the request.
async fn order_dial(
    shared: &Shared,
    request: &ClientRequest,
    state: &State,
    node: &NodeId,
) -> Result<StoreDialed, Fault> {
    let name = store_name(request)?;
    let stores = shared.with_leader(|leader, _| leader.store_addresses(state))?;
    let store = stores.iter().find(|store| store.name == *name).ok_or_else(|| {
        Fault::new(FaultCode::Busy, format!("the store {name} has not reported to its leader"))
    })?;
    let method = Method::NodeDialStore;
    let answer = call_agent(shared, node, method, store.encode(), method.deadline()).await;
    decode(&answer.map_err(|fault| {
        let agent = format!("the agent of node {node} at {}", shared.site);
        if fault.code == FaultCode::Unimplemented {
            let message = format!("{agent} is of an earlier release, which has no sessions");
            return Fault::new(FaultCode::VersionMismatch, message)
                .with_hint(format!("upgrade gpu-agent on {node}, and start the job again"));
        }
        Fault { message: format!("{agent} cannot join the session: {}", fault.message), ..fault }
    })?)
}
