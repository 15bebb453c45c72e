//! The requests that could serve a waiting job: one for each engine that suits it.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::rules::engines::{self, KnownEngine};
use federation_state::state::{Job, RequestSpec, RequestedAttempt, State};
use specs::codec::OrDefault;
use specs::id::SiteId;
use specs::job::container::ContainerSpec;
use specs::job::{JobSpec, NodeRequirements};
use specs::version::ClusterVersion;
use specs::wire::engine::{
    AllocationShape, DeferredAmounts, DemandedAttempt, PodRequest, RequestOwner,
};
use specs::wire::peer::Demand;

/// Longest name of a guest, its user or its account that a request keeps.
const NAME_BYTES_MAX: usize = 255;

/// `spec` is that of [`Job::placement_spec`]. The engines need not be in service.
pub(crate) fn for_own_job(state: &State, job: &Job, spec: &JobSpec) -> Vec<RequestSpec> {
    let Some(owner) = engines::owner(state, job, spec) else { return Vec::new() };
    let requests = engines::suitable(state, spec).into_iter().map(|engine| RequestSpec {
        user: Some(job.unix_user().into()),
        options: spec.cluster.clone(),
        ..request(state, engine, &owner, spec, job.deferred_amounts(spec))
    });
    requests.collect()
}

/// `job` is that of [`demanded_job`].
pub(super) fn for_guest(
    state: &State,
    home: &SiteId,
    demanded: &DemandedAttempt,
    job: &JobSpec,
) -> Vec<RequestSpec> {
    let named = demanded.owner.as_deref();
    let owner = RequestOwner {
        home: home.clone(),
        job: demanded.job,
        epoch: demanded.epoch,
        job_name: named.map(|it| name(&it.job_name)).unwrap_or_default(),
        user: named.map(|it| name(&it.user)).unwrap_or_default(),
        account: named.map(|it| name(&it.account)).unwrap_or_default(),
    };
    engines::known(state)
        .filter(|engine| engine.description.takes_guests)
        .filter(|engine| engine.suits_guest(state, job, demanded.pod_request().is_some()))
        .map(|engine| request(state, engine, &owner, job, demanded.deferred.0))
        .collect()
}

fn name(text: &str) -> String {
    text[..text.floor_char_boundary(NAME_BYTES_MAX)].replace(char::is_control, "")
}

fn request(
    state: &State,
    engine: KnownEngine<'_>,
    owner: &RequestOwner,
    job: &JobSpec,
    deferred: DeferredAmounts,
) -> RequestSpec {
    let deferred = (state.version >= ClusterVersion::SLURM_COMMANDS).then_some(deferred);
    let is_current = state.version >= ClusterVersion::SHARED_ENGINES;
    RequestSpec {
        engine: engine.node.id.clone(),
        attempt: RequestedAttempt { home: owner.home.clone(), job: owner.job, epoch: owner.epoch },
        shape: AllocationShape {
            nodes: job.max_nodes(),
            gpus_per_node: job.gpus_per_node,
            cpu_milli: job.needs.cpu_milli,
            memory_mib: job.needs.memory_mib,
            time_limit: job.time_limit,
            is_exclusive: job.needs.exclusive && !job.is_exclusive_for_memory(),
            deferred: OrDefault(deferred.unwrap_or_default()),
            disk_mib: if is_current { engines::pod_disk_mib(job) } else { 0 },
        },
        class: engine.class_for(job),
        user: None,
        options: None,
        owner: is_current.then(|| Box::new(owner.clone())),
        avoided: Vec::new(),
        needs_proof: job.needs.proof.is_some(),
        pod: engine.description.pods.map(|_| pod_request(state, job)),
    }
}

fn pod_request(state: &State, job: &JobSpec) -> Box<PodRequest> {
    if state.version >= ClusterVersion::WORKLOADS {
        return Box::new(PodRequest::of(job));
    }
    // The home of a guest may have a later version than this site.
    let mut job = job.clone();
    job.cut_to(state.version);
    Box::new(PodRequest::of(&job))
}

/// A job with the requirements of a demand. None if they are invalid, or name an object of this
/// site's namespace.
pub(super) fn demanded_job(demand: &Demand, attempt: &DemandedAttempt) -> Option<JobSpec> {
    let mut job = JobSpec::sample();
    job.nodes = demand.nodes;
    job.gpus_per_node = demand.gpus_per_node;
    job.gpu_classes.extend(demand.class.clone());
    job.time_limit = attempt.time_limit;
    job.disk_mib = attempt.disk_mib;
    if let Some(pod) = attempt.pod_request() {
        if pod.runs_entry_point {
            job.command.clear();
        }
        job.grace = pod.grace;
        job.container = (!pod.image.is_empty()).then(|| Box::new(ContainerSpec::of(&pod.image)));
        job.pod = job.container.as_ref().map(|_| Box::new(pod.options.clone()));
    }
    // A pod would get this site's Secrets of the same names as those of its account.
    job.pod.iter_mut().for_each(|pod| pod.objects = OrDefault::default());
    let needs = demand.needs.as_deref().cloned().unwrap_or_default();
    // The features of the real job would fail the check of this one.
    job.needs.0 = NodeRequirements { attributes: BTreeMap::new(), ..needs.clone() };
    job.require_features();
    let is_valid = job.check().is_ok() && !job.is_cpu_only() && job.first_object().is_none();
    job.needs.0 = needs;
    (is_valid && job.passed_fields().is_empty()).then_some(job)
}

#[cfg(test)]
mod tests {
    use specs::id::{Epoch, JobId};
    use specs::job::pod::objects::AccountSecret;
    use specs::job::pod::{PodSource, PodVariable};
    use specs::unit::{GpuCount, Millis};

    use super::*;

    fn guest_pod(pod: &PodRequest) -> Option<PodRequest> {
        let demand = Demand {
            class: None,
            nodes: 1,
            gpus_per_node: GpuCount(1),
            count: 1,
            needs: None,
            attempts: Vec::new(),
            repair: None,
            elastic: None,
            knows_networks: true,
            network_account: None,
            has_fixed_ports: false,
            inputs: Vec::new(),
            stay: None,
        };
        let attempt = DemandedAttempt {
            job: JobId(1),
            epoch: Epoch(1),
            time_limit: Millis::ZERO,
            pod: Some(Box::new(pod.clone())),
            owner: None,
            disk_mib: 0,
            deferred: OrDefault::default(),
            entry_point_pod: None,
        };
        demanded_job(&demand, &attempt).map(|job| PodRequest::of(&job))
    }

    #[test]
    fn the_pod_of_a_guest_names_no_secret() {
        let plain = PodRequest { image: "busybox".into(), ..PodRequest::of(&JobSpec::sample()) };
        let mut pod = plain.clone();
        let secret = AccountSecret { name: "db".into(), keys: Vec::new() };
        pod.options.objects.0.account_secrets.push(secret);
        assert_eq!(guest_pod(&pod), Some(plain));
        pod.options.variables.push(PodVariable {
            name: "WORD".into(),
            source: PodSource::Secret,
            value: "db".into(),
            key: "word".into(),
            is_optional: true,
        });
        assert_eq!(guest_pod(&pod), None);
    }
}
