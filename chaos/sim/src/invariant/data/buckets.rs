//! Keys reach only the stores of their home, for the tasks of their account. An endpoint is in a
//! country that the job allows. A job that succeeds exports all its results, after the account's
//! earlier exports to that place. Source: `specs/decisions/inputs.md`.

use federation_core::{Job, State};
use specs::id::{Country, JobId};
use specs::wire::bucket::{BucketOrder, BucketTaskId};
use specs::wire::client::BucketTaskState;

use crate::invariant::{BrokenProperties, s7_residency};
use crate::world::coverage::Mark;
use crate::world::data::KEY_PREFIX;
use crate::world::network::Packet;
use crate::world::{Duty, World};

const KEYS_AT_HOME: &str = "buckets: keys reach only the stores of their home";
const OWN_KEYS: &str = "buckets: a task uses the keys of its job's account";
const RESIDENCY: &str = "S7: an endpoint is in a country that the job allows";
const OPENED: &str = "buckets: exactly the jobs that succeed export";
const IN_ORDER: &str = "buckets: exports to one place run in the order of their jobs' ends";
const COMPLETE: &str = "buckets: an export has the results of all nodes";

pub(crate) fn on_packet(world: &mut World, packet: &Packet) -> BrokenProperties {
    let prefix = KEY_PREFIX.as_bytes();
    if !world.data.is_enabled() || !packet.bytes.windows(prefix.len()).any(|it| it == prefix) {
        return Vec::new();
    }
    world.mark(Mark::KeysDelivered);
    let from = &world.machines[packet.from.0];
    let to = &world.machines[packet.to.0];
    if matches!(to.duty, Duty::Store(_)) && to.identity.site() == from.identity.site() {
        return Vec::new();
    }
    vec![(KEYS_AT_HOME, format!("{} sends one to {}", from.identity, to.identity))]
}

pub(crate) fn on_order(
    world: &World,
    site: usize,
    state: &State,
    order: &BucketOrder,
) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let id = state.bucket_task(order.id.task).and_then(|task| task.jobs.as_slice().first());
    let Some(job) = id.and_then(|id| world.sites[site].log.job(id)) else { return found };
    let key = order.keys.as_ref().map(|keys| keys.secret_access_key.sealed.0.as_slice());
    if !job.account().line().any(|it| key == Some(format!("{KEY_PREFIX}{it}").as_bytes())) {
        found.push((OWN_KEYS, format!("{:?} of {}", order.id, job.account())));
    }
    let endpoint = state.endpoints.values().find(|endpoint| endpoint.server == order.server);
    if endpoint.is_none_or(|endpoint| !allows(state, job, endpoint.country)) {
        found.push((RESIDENCY, format!("{} uses {}", job.id, order.server.url)));
    }
    found
}

fn allows(state: &State, job: &Job, country: Country) -> bool {
    let spec = job.spec();
    let mut sets = spec.data.iter().filter_map(|need| state.pushed_sets.get(&need.name));
    s7_residency::includes(&spec.placement.residency, country)
        && sets.all(|set| s7_residency::includes(&set.rules.countries, country))
}

pub(super) fn on_commit(world: &mut World, before: &State, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    let active = before.jobs.values().filter(|job| !job.has_ended());
    for job in active.filter_map(|job| after.jobs.get(&job.id)).filter(|job| job.has_ended()) {
        let is_due =
            job.has_succeeded() && job.spec.files().is_some_and(|it| !it.exports.is_empty());
        let id = BucketTaskId { admission: job.order, job: Some(job.id), position: 0 };
        if after.open_bucket_tasks.contains(&id) != is_due {
            found.push((OPENED, format!("{} is {:?}", job.id, job.phase)));
        }
        if is_due {
            world.data.oracle.exports_opened_in.insert(id, after.revision);
        }
    }
    found.extend(check_order(world, after));
    for (id, old) in before.open_bucket_tasks.iter() {
        let Some(task) = after.bucket_task(*id) else { continue };
        let tries = old.last_try.as_ref().zip(task.last_try.as_ref());
        let has_moved = tries.is_some_and(|(earlier, later)| earlier.store != later.store);
        world.coverage.add(Mark::BucketTasksMoved, u64::from(has_moved));
        let Some(job) = id.job.filter(|_| task.state == BucketTaskState::Done) else { continue };
        world.mark(Mark::ExportsDone);
        if !is_exported(world, after, job) {
            found.push((COMPLETE, format!("{job} has {:?}", after.job_files.get(&job))));
        }
    }
    found
}

fn check_order(world: &mut World, state: &State) -> BrokenProperties {
    let opened_in = &world.data.oracle.exports_opened_in;
    let exports = Vec::from_iter(state.open_bucket_tasks.iter().filter(|(id, _)| id.job.is_some()));
    let mut found = BrokenProperties::new();
    for (id, task) in &exports {
        let earlier = exports.iter().find(|(other_id, other)| {
            other.account == task.account
                && other.url == task.url
                && opened_in.get(*other_id) < opened_in.get(*id)
        });
        let Some((earlier, _)) = earlier else { continue };
        world
            .coverage
            .add(Mark::ExportsQueued, u64::from(opened_in.get(*id) == Some(&state.revision)));
        if task.state == BucketTaskState::Running {
            found.push((IN_ORDER, format!("{id:?} runs before {earlier:?} has ended")));
        }
    }
    found
}

fn is_exported(world: &World, state: &State, job: JobId) -> bool {
    let Some((record, exported)) =
        state.job_files.get(&job).zip(world.data.oracle.exported.get(&job))
    else {
        return false;
    };
    record.results.len() == record.result_nodes.unwrap_or(record.nodes) as usize
        && record.results.iter().filter_map(|part| part.digest).all(|it| exported.contains(&it))
}

/// Describes the imports and exports that have not ended.
pub(crate) fn left_over(world: &World) -> Vec<String> {
    let open = world.sites.iter().flat_map(|site| site.log.latest().open_bucket_tasks.iter());
    open.map(|(id, task)| format!("{id:?} is {:?}: {}", task.state, task.note)).collect()
}
