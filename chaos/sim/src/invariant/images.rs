//! The tasks of an attempt start only when all its nodes have the same image, and a registry login
//! reaches only peers that it was shared with. Source: `specs/decisions/isolation.md`.

use federation_core::{CredentialKey, State};
use gpu_agent_core::KnownAttempt;
use specs::id::SiteId;
use specs::job::JobSpec;
use specs::wire::agent::Launch;

use super::BrokenProperties;
use crate::workload::accounts;
use crate::world::World;
use crate::world::oracle::Executing;
use crate::world::process::Process;

pub(crate) fn on_start(world: &World, part: &Executing, process: &Process) -> BrokenProperties {
    let Some(own) = &process.pull.image else { return Vec::new() };
    let nodes = u64::from(process.spec.nodes);
    let pulled = world.oracle.images.get(&(part.at.site, part.lease)).into_iter().flatten();
    let mut broken = Vec::new();
    if (pulled.filter(|(_, id)| **id == own.id).count() as u64) < nodes {
        broken.push("image: all nodes of an attempt have the same before it starts");
    }
    let started = world.oracle.started.iter();
    let started = started.filter(|(at, lease)| at.site == part.at.site && *lease == part.lease);
    let is_driver = process.spec.launch.starts_on_first && process.node_rank == 0;
    if is_driver && started.count() as u64 + 1 < nodes {
        broken.push("launch: a driver starts after its workers");
    }
    let detail = format!("{} on {}", part.lease, world.node_name(part.at));
    broken.into_iter().map(|rule| (rule, detail.clone())).collect()
}

pub(crate) fn on_launch(world: &World, known: &KnownAttempt, launch: &Launch) -> BrokenProperties {
    let pair = (known.home.clone(), launch.host.clone());
    if launch.credential.is_none()
        || known.home == launch.host
        || world.oracle.shared_logins.contains(&pair)
    {
        return Vec::new();
    }
    vec![("image: a login reaches only peers that it is shared with", format!("{pair:?}"))]
}

/// False if the job's image needs a login that its home does not share with the peer.
pub(crate) fn is_shared(home: &State, spec: &JobSpec, peer: &SiteId) -> bool {
    let Some(registry) = spec.container.as_ref().and_then(|it| it.registry()) else { return true };
    let account = accounts::of(spec);
    let keys = account.line().map(|account| CredentialKey { account, name: registry.clone() });
    let nearest = keys.filter_map(|key| home.registry_logins.get(&key)).last();
    nearest.is_none_or(|login| login.shared_with.contains(peer))
}
