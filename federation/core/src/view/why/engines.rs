//! Why a job has no nodes from the site's engines.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use federation_state::rules::engine_limits::{EngineLimit, LimitUnit};
use federation_state::rules::engines::{self, KnownEngine, Mismatch, PodObstacle};
use federation_state::rules::held_gpus::{of_request, on_engine};
use federation_state::rules::pod_fields;
use federation_state::rules::quota::PlannedUse;
use federation_state::state::charge::Charge;
use federation_state::state::{Job, Node, Peer, State};
use specs::job::platform::Platform;
use specs::job::{JobFeature, JobSpec};
use specs::unit::Instant;

use super::messages::{Reason, span};
use crate::leader::Leader;
use crate::leader::engines::candidates;

/// The reason of a job that needs an object of a namespace, at a site without one.
pub(super) fn lacks_namespace(state: &State, spec: &JobSpec) -> Option<Reason> {
    let has_pods = engines::known(state).any(|engine| engine.description.pods.is_some());
    let field = spec.first_object().filter(|_| !has_pods)?;
    let change = "a Kubernetes engine, or files from `--upload` and variables from `--env`";
    Some(Reason::new(format!("has no Kubernetes engine, which {field} needs"), change))
}

/// Adds to the reason of the site's own nodes why no engine could ever serve the job.
pub(super) fn add_mismatches(state: &State, spec: &JobSpec, reason: &mut Reason) {
    let mismatches = engines::known(state)
        .filter_map(|engine| Some(describe(engine, spec, engine.mismatch(state, spec)?)));
    let mut texts: Vec<String> = mismatches.collect();
    if texts.is_empty() {
        return;
    }
    if state.nodes.values().any(|node| node.is_permanent()) {
        texts.insert(0, core::mem::take(&mut reason.constraint));
    } else {
        reason.change.clear();
    }
    reason.constraint = texts.join(", and ");
}

fn describe(engine: KnownEngine<'_>, spec: &JobSpec, mismatch: Mismatch) -> String {
    let description = engine.description;
    let what = match mismatch {
        Mismatch::Partition => format!("serves only the partition {}", description.partition),
        Mismatch::Class => match &description.class {
            Some(class) => format!("has only GPUs of the class {class}"),
            None => "has no GPUs".into(),
        },
        Mismatch::Gpus => format!("has {} GPUs on each node", description.gpus_per_node),
        Mismatch::Nodes if spec.elastic.is_some() => format!(
            "may request at most {} nodes, and takes the job only at its full size",
            description.nodes_max
        ),
        Mismatch::Nodes => format!("may request at most {} nodes", description.nodes_max),
        Mismatch::Fraction => "provides only whole GPUs".into(),
        Mismatch::Topology => "does not know the topology of its nodes".into(),
        Mismatch::Proof => "cannot provide the proofs that the job demands".into(),
        Mismatch::Attributes => missing_attribute(engine, spec),
        Mismatch::PodFields => {
            let obstacles = pod_fields::obstacles(description, spec);
            format!("refuses its pod fields: {}", obstacles.join(", "))
        }
        Mismatch::NoImage => "has no image for jobs without `spec.run.image`".into(),
        Mismatch::Pod(PodObstacle::FilesInImage) => {
            "cannot collect files from an image's directory, so the job needs a `command`".into()
        }
        Mismatch::EntryPoint => {
            "cannot run the entry point of an image, so the job needs a `command`".into()
        }
        Mismatch::Pod(PodObstacle::Mounts) => "does not support `spec.run.mounts`".into(),
        Mismatch::Pod(PodObstacle::LocalImage) => "runs only images from a registry".into(),
        Mismatch::Pod(PodObstacle::Exclusive) => "cannot give a job whole machines".into(),
    };
    format!("the engine {} {what}", engine.node.id)
}

fn missing_attribute(engine: KnownEngine<'_>, spec: &JobSpec) -> String {
    let offered = &engine.node.facts.attributes;
    let missing = spec.needs.attributes.iter().find(|(name, it)| offered.get(*name) != Some(it));
    let Some((name, value)) = missing else {
        let mismatch = super::messages::platform_mismatch(spec, &Platform::of(offered), false);
        return mismatch.map(|it| format!("is unsuitable: {}", it.constraint)).unwrap_or_default();
    };
    match JobFeature::of_attribute(name) {
        Some(JobFeature::Image | JobFeature::ImageGpus) => "does not run images".into(),
        Some(feature) => format!("lacks the job feature {feature}"),
        None => format!("lacks the attribute {name}={value}"),
    }
}

/// None if no engine could serve the job.
pub(super) fn why(state: &State, leader: &Leader, now: Instant, job: &Job) -> Option<Reason> {
    let spec = job.placement_spec().at_full_size();
    let specs = candidates::for_own_job(state, job, &spec);
    let attempt = specs.first()?.attempt.clone();
    let failures = &leader.engines().failures;
    if let Some(request) = state.open_requests().find(|request| request.spec.attempt == attempt) {
        let mut text = leader.engines().describe(state, request);
        let engine = engines::find(state, &request.spec.engine);
        if let Some(outage) = engine.and_then(outage) {
            text = format!("{text}; {outage}");
        }
        if let Some(failure) = specs.iter().find_map(|spec| failures.of(spec)) {
            text = format!("{text}; the previous request failed: {}", failure.why);
        }
        return Some(Reason::new(text, ""));
    }
    let obstacle = leader.engines().obstacle(&specs);
    let mut left = specs.iter().filter(|spec| failures.of(spec).is_none_or(|it| !it.is_final));
    let ready = left.clone().find(|it| state.nodes.get(&it.engine).is_some_and(Node::is_ready));
    let Some(next) = ready.or_else(|| left.next()) else {
        return Some(Reason::new(obstacle?, "room on other nodes, or a corrected job"));
    };
    if let Some(failure) = failures.of(next).filter(|failure| now < failure.retry_at) {
        let change = format!("the request is repeated in {}", span(failure.retry_at.since(now)));
        return Some(Reason::new(obstacle?, change));
    }
    let mut reason = why_no_request(state, job, &spec, engines::find(state, &next.engine)?);
    if let Some(obstacle) = obstacle {
        reason.constraint = format!("{obstacle}; {}", reason.constraint);
    }
    Some(reason)
}

/// A short form of [`why`] that does not visit the other jobs' quotas.
pub(super) fn main_obstacle(state: &State, leader: &Leader, job: &Job) -> Option<String> {
    if state.engines.is_empty() {
        return None;
    }
    let specs = candidates::for_own_job(state, job, &job.placement_spec().at_full_size());
    let first = specs.first()?;
    if let Some(request) = state.open_requests().find(|it| it.spec.attempt == first.attempt) {
        return Some(leader.engines().describe(state, request));
    }
    let known = specs.iter().filter_map(|spec| engines::find(state, &spec.engine));
    let outages: Option<Vec<String>> = known.map(outage).collect();
    let obstacle = leader.engines().obstacle(&specs).or_else(|| outages?.into_iter().next());
    Some(obstacle.unwrap_or_else(|| format!("waits for its turn at the engine {}", first.engine)))
}

fn why_no_request(state: &State, job: &Job, spec: &JobSpec, engine: KnownEngine<'_>) -> Reason {
    let name = &engine.node.id;
    if let Some(outage) = outage(engine) {
        return Reason::new(outage, format!("see `federation node show {name}`"));
    }
    if let Some(limit) = exceeded_quota(state, job, spec, engine) {
        return Reason::new(limit, "a higher quota, or the end of the account's other jobs");
    }
    let limit =
        EngineLimit { engine: name.clone(), unit: LimitUnit::of(state, spec.gpus_per_node) };
    let unit = match limit.unit {
        LimitUnit::Gpus => "GPUs",
        LimitUnit::Nodes => "nodes",
    };
    let mut text = format!(
        "it waits for its turn at the engine {name}, which has requested {} of at most {} {unit}",
        limit.used(state),
        limit.total(state)
    );
    if spec.runs_entry_point() {
        text.push_str("; the engine will read the image's entry point from its registry");
    }
    Reason::new(text, "the end of earlier jobs, or a higher `--max-nodes`")
}

fn outage(engine: KnownEngine<'_>) -> Option<String> {
    let node = engine.node;
    if node.draining {
        return Some(format!("the engine {} is drained", node.id));
    }
    if node.suspicion.is_some() {
        return Some(format!("the engine {} does not report", node.id));
    }
    node.trouble.as_ref().map(|it| format!("the engine {} is unavailable: {}", node.id, it.why))
}

/// The limit that the job would exceed beside the running jobs and the open requests.
fn exceeded_quota(
    state: &State,
    job: &Job,
    spec: &JobSpec,
    engine: KnownEngine<'_>,
) -> Option<String> {
    let mut taken = PlannedUse::default();
    for request in state.open_requests() {
        if let Some(other) = engines::waiting_job(state, &request.spec.attempt) {
            let charge =
                Charge::new(other, &other.spec().at_full_size(), request.spec.class.clone());
            taken.take(&charge.holding(of_request(state, &request.spec)));
        }
    }
    let charge =
        Charge::new(job, spec, engine.class_for(spec)).holding(on_engine(state, spec, engine));
    taken.check(state, &charge).err().map(|limit| limit.to_string())
}

/// The state of the request that a peer has made for the job.
pub(super) fn at_peer(leader: &Leader, job: &Job, peer: &Peer) -> Option<Reason> {
    let status = leader.host_status(&peer.site)?;
    let obstacle = status.obstacles.get(&job.id).map(|obstacle| &obstacle.detail);
    let detail = status.request_for(job).map(|request| &request.detail).or(obstacle)?;
    Some(Reason::new(detail.clone(), ""))
}
