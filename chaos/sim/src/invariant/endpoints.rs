//! An endpoint's replicas are its running jobs, each runs where it can be reached, and a gateway
//! enters no other job. Source: `specs/decisions/endpoints.md`.

use federation_core::{
    FolderCaller, Job, Principal, State, authorize_session, endpoint_replicas, job_state,
    session_tenant,
};
use specs::id::{JobId, SessionId};
use specs::job::expose::EndpointId;
use specs::version::ClusterVersion;
use specs::wire::client::{JobState, UserRole};
use specs::wire::session::{Session, SessionKind};

use super::BrokenProperties;
use crate::world::World;

pub(super) fn on_launch(world: &World, site: usize, id: JobId) -> BrokenProperties {
    let mut broken = Vec::new();
    let mut states = world.sites.iter().map(|site| site.log.latest());
    let Some(home) = states.find(|state| state.jobs.contains(&id)) else { return broken };
    let Some(job) = home.jobs.get(&id) else { return broken };
    for kind in SessionKind::ALL.iter().copied() {
        let is_allowed = kind == SessionKind::Serve && job.spec.expose().is_some();
        if admits_gateway(home, job, kind) != is_allowed {
            broken
                .push(("endpoints: a gateway only serves exposed jobs", format!("{kind} in {id}")));
        }
    }
    let Some(endpoint) = job.exposed() else { return broken };
    let host = &world.sites[site].name;
    if !home.is_own(host) && !can_serve_guests(world, site) {
        broken.push(("endpoints: a replica can be reached", format!("{id} runs at {host}")));
    }
    if !lists_running_jobs(home, &endpoint) {
        broken.push(("endpoints: the replicas are the running jobs", endpoint.label().to_string()));
    }
    broken
}

pub(super) fn can_serve_guests(world: &World, site: usize) -> bool {
    world.sites[site].log.latest().version >= ClusterVersion::ENDPOINTS
        && world.files.stores_of(site).next().is_some()
}

fn gateway() -> Principal {
    let admin = Principal::administrator("web".parse().expect("the name is valid"));
    Principal { role: UserRole::Gateway, sees_all_accounts: false, ..admin }
}

fn admits_gateway(state: &State, job: &Job, kind: SessionKind) -> bool {
    let session = Session {
        id: SessionId(0),
        kind,
        user: gateway().user,
        job: job.id,
        epoch: job.epoch,
        task: 0,
        tenant: session_tenant(job),
    };
    authorize_session(state, &FolderCaller::User(gateway()), &session).is_ok()
}

fn lists_running_jobs(state: &State, endpoint: &EndpointId) -> bool {
    let replicas = endpoint_replicas(state, &gateway(), &endpoint.label()).replicas;
    let listed = replicas.iter().filter(|it| !it.is_stopping).map(|it| (it.job, it.epoch));
    let running = state.jobs.values().filter(|job| {
        job.exposed().as_ref() == Some(endpoint) && job_state(state, job) == JobState::Running
    });
    listed.eq(running.map(|job| (job.id, job.epoch)))
}
