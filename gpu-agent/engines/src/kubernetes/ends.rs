//! Why Kubernetes ends a pod, and whether its processes are certainly gone.
//!
//! Only the kubelet knows the latter. The control plane also deletes the pods of a lost machine, or
//! marks them as failed, while they run.

use std::collections::BTreeMap;
use std::sync::Arc;

use fabric_quic::env::Env;
use futures::StreamExt;
use gpu_agent_attempts::lifecycle::exceeded_limit::exceeded;
use k8s_openapi::api::core::v1::{ContainerStateTerminated, Pod, PodStatus};
use kube::ResourceExt;
use kube::api::{Api, ListParams, WatchEvent, WatchParams};
use kube::core::Status;
use parking_lot::Mutex;
use specs::unit::{Instant, Millis};
use specs::wire::agent::{Cause, Ending, Outcome};
use specs::wire::engine::{AllocationEnd, DETAIL_BYTES_MAX};

use super::api::{ApiError, NamespaceApi, call};
use super::manifest::{ENGINE_LABEL, REQUEST_LABEL};

/// The API server ends a watch shortly before this time. A refused one is repeated after it.
const WATCH_SPAN: Millis = Millis(300_000);
/// The exit code after SIGKILL.
const KILLED: i32 = 137;
/// The exit code after SIGTERM.
const TERMINATED: i32 = 143;
/// How long the end of a deleted pod is kept.
const RETENTION: Millis = Millis(300_000);
/// The kubelet's messages for a pod that has exceeded its own limit of storage begin with these.
const STORAGE_MESSAGES: [&str; 3] =
    ["Usage of EmptyDir volume", "Pod ephemeral local storage usage", "Container "];

/// The ends of the pods of one namespace. A deleted pod has its last status only for a moment, so
/// a watch supplements the listings.
#[derive(Default)]
pub(super) struct PodEnds(Arc<Mutex<PodWatch>>);

#[derive(Default)]
struct PodWatch {
    is_open: bool,
    /// A Job was listed since the current call of the watch began.
    is_needed: bool,
    refusal: Option<Box<Status>>,
    /// By the name of their Job.
    deleted: BTreeMap<String, DeletedPods>,
}

#[derive(Default)]
struct DeletedPods {
    last_at: Instant,
    ends: Vec<AllocationEnd>,
}

impl PodEnds {
    /// The ends among the listed and the deleted pods of a Job.
    pub(super) fn of(&self, api: &NamespaceApi, job: &str, pods: &[&Pod]) -> Vec<AllocationEnd> {
        let mut watch = self.0.lock();
        watch.is_needed = true;
        let engine = pods.first().and_then(|pod| pod.labels().get(ENGINE_LABEL));
        if let Some(engine) = engine.filter(|_| !watch.is_open) {
            watch.is_open = true;
            let labels = format!("{ENGINE_LABEL}={engine}");
            api.env.spawn(Self(self.0.clone()).run(api.env.clone(), api.api(), labels));
        }
        let deleted = watch.deleted.get(job).into_iter().flat_map(|it| it.ends.iter().cloned());
        pods.iter().filter_map(|pod| end_of(pod)).chain(deleted).collect()
    }

    /// Fails if the API server has forbidden the last watch.
    pub(super) fn check(&self) -> Result<(), ApiError> {
        self.0.lock().refusal.clone().map_or(Ok(()), |status| Err(ApiError::Refused(status)))
    }

    /// After a failure, the next listing with a pod starts another watch.
    async fn run(self, env: Env, api: Api<Pod>, labels: String) {
        match Box::pin(self.follow(&env, &api, &labels)).await {
            Ok(()) => {}
            Err(ApiError::Refused(status)) if status.is_forbidden() => {
                self.0.lock().refusal = Some(status);
                env.sleep(WATCH_SPAN).await;
            }
            Err(error) => tracing::warn!(
                %error,
                "cannot watch pods; the job of a deleted pod may wait for a node lease"
            ),
        }
        self.0.lock().is_open = false;
    }

    /// Watches without a gap while the namespace has Jobs.
    async fn follow(&self, env: &Env, api: &Api<Pod>, labels: &str) -> Result<(), ApiError> {
        // An API server with an older etcd refuses a watch that names no version.
        let listed = call(env, api.list(&ListParams::default().limit(1))).await?;
        let mut version = listed.metadata.resource_version.unwrap_or_default();
        let which = WatchParams::default().labels(labels);
        while std::mem::take(&mut self.0.lock().is_needed) {
            let since = version.clone();
            let mut events = call(env, api.watch(&which, &since)).await?.boxed();
            self.0.lock().refusal = None;
            while let Ok(Some(event)) = env.timeout(WATCH_SPAN, events.next()).await {
                let event = event.map_err(|error| ApiError::NoAnswer(error.to_string()))?;
                version = self.0.lock().handle_event(env.clock.now(), event)?;
            }
        }
        Ok(())
    }
}

impl PodWatch {
    /// Returns the version from which the watch continues.
    fn handle_event(&mut self, now: Instant, event: WatchEvent<Pod>) -> Result<String, ApiError> {
        if let WatchEvent::Deleted(pod) = &event {
            self.handle_deletion(now, pod);
        }
        match event {
            WatchEvent::Added(pod) | WatchEvent::Modified(pod) | WatchEvent::Deleted(pod) => {
                Ok(pod.metadata.resource_version.unwrap_or_default())
            }
            WatchEvent::Bookmark(bookmark) => Ok(bookmark.metadata.resource_version),
            WatchEvent::Error(status) => Err(ApiError::Failed(status.message)),
        }
    }

    fn handle_deletion(&mut self, now: Instant, pod: &Pod) {
        self.deleted.retain(|_, pods| now.since(pods.last_at) < RETENTION);
        let Some(job) = pod.labels().get(REQUEST_LABEL) else { return };
        let pods = self.deleted.entry(job.clone()).or_default();
        pods.last_at = now;
        pods.ends.extend(end_of(pod));
    }
}

/// None for a pod that nothing ends.
fn end_of(pod: &Pod) -> Option<AllocationEnd> {
    let spec = pod.spec.as_ref()?;
    let status = pod.status.as_ref()?;
    let name = &spec.containers.first()?.name;
    let main = status.container_statuses.iter().flatten().find(|it| it.name == *name)?;
    let exit = main.state.as_ref().and_then(|state| state.terminated.as_ref());
    let mut outcome = outcome_of(pod, status, exit)?;
    outcome.detail.truncate(outcome.detail.floor_char_boundary(DETAIL_BYTES_MAX));
    // The kubelet reports a container that it cannot find as terminated. After its own eviction, it
    // has removed that container itself.
    let is_gone = exit.is_some_and(|exit| {
        exit.reason.as_deref() != Some("ContainerStatusUnknown")
            || status.reason.as_deref() == Some("Evicted")
    });
    let vacated = spec.node_name.iter().filter(|_| is_gone).cloned().collect();
    Some(AllocationEnd { id: pod.name_any(), outcome, vacated })
}

fn outcome_of(
    pod: &Pod,
    status: &PodStatus,
    exit: Option<&ContainerStateTerminated>,
) -> Option<Outcome> {
    if let Some(reason) = &status.reason {
        return Some(ended_by_kubelet(
            reason,
            status.message.as_deref().unwrap_or_default().trim(),
        ));
    }
    let mut conditions = status.conditions.iter().flatten();
    let disruption = conditions.find(|it| it.type_ == "DisruptionTarget" && it.status == "True");
    let is_deleted = pod.metadata.deletion_timestamp.is_some();
    if let Some(disruption) = disruption.filter(|_| is_deleted) {
        let reason = disruption.reason.as_deref().unwrap_or_default();
        let detail = describe(reason, disruption.message.as_deref().unwrap_or_default());
        return Some(Outcome::of(Ending::Lost, detail).by(Cause::Evicted));
    }
    if exit
        .is_some_and(|exit| exit.reason.as_deref() == Some("OOMKilled") && exit.exit_code == KILLED)
    {
        let detail = "its pod ran out of memory (OOMKilled); raise `spec.resources.memory`";
        return Some(exceeded(Cause::MemoryLimit, detail.into()));
    }
    if is_deleted {
        return Some(Outcome::of(Ending::Lost, "its pod was deleted").by(Cause::Evicted));
    }
    if let Some(outcome) = failed_check(pod) {
        return Some(outcome);
    }
    // The kubelet names the reason of an eviction only with the pod's final phase. Another container
    // can delay that phase for ever.
    let is_final = status.phase.as_deref() != Some("Running");
    let has_others = pod.spec.as_ref().is_some_and(|spec| spec.containers.len() > 1);
    let exit = exit.filter(|it| is_final || (has_others && it.exit_code == KILLED))?;
    Some(Outcome::of(
        Ending::Lost,
        format!("its pod's container exited with code {}", exit.exit_code),
    ))
}

/// True if the cluster ends the whole pod.
pub(super) fn is_disrupted(pod: &Pod) -> bool {
    let Some(status) = &pod.status else { return false };
    let mut conditions = status.conditions.iter().flatten();
    conditions.any(|it| it.type_ == "DisruptionTarget" && it.status == "True")
        || status.reason.is_some()
        || pod.metadata.deletion_timestamp.is_some()
}

/// The end of a job's container that the kubelet has stopped for a probe or a hook. Its agent takes
/// that for an eviction, after which the job would restart without a bound.
pub(super) fn failed_check(pod: &Pod) -> Option<Outcome> {
    let main = pod.spec.as_ref()?.containers.first()?;
    let has_check = main.liveness_probe.is_some()
        || main.startup_probe.is_some()
        || main.lifecycle.as_ref().is_some_and(|hooks| hooks.post_start.is_some());
    let mut statuses = pod.status.as_ref()?.container_statuses.iter().flatten();
    let exit = statuses.find(|it| it.name == main.name)?.state.as_ref()?.terminated.as_ref()?;
    let is_stopped = exit.exit_code == TERMINATED
        || exit.message.as_ref().is_some_and(|log| log.contains(super::pod::TERMINATION_TEXT));
    let detail = "Kubernetes stopped its container, because a probe or a hook failed".into();
    (has_check && is_stopped && !is_disrupted(pod))
        .then(|| Outcome { detail, ..Outcome::exited(TERMINATED, 0) }.by(Cause::Exit))
}

fn ended_by_kubelet(reason: &str, message: &str) -> Outcome {
    let detail = describe(reason, message);
    if reason == "DeadlineExceeded" {
        return Outcome::of(Ending::Stopped, detail).by(Cause::TimeLimit);
    }
    if reason == "Evicted" && STORAGE_MESSAGES.iter().any(|it| message.starts_with(it)) {
        return exceeded(Cause::DiskLimit, detail);
    }
    // The job may exhaust each machine that it gets, so this uses a retry.
    let is_exhausted = message.starts_with("The node was low on resource");
    Outcome::of(Ending::Lost, detail).by(if is_exhausted { Cause::Node } else { Cause::Evicted })
}

fn describe(reason: &str, message: &str) -> String {
    format!("Kubernetes ended its pod ({reason}): {message}")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn vacated(state: &Value) -> Vec<String> {
        let pod = json!({
            "metadata": { "name": "p", "deletionTimestamp": "2026-01-01T00:00:00Z" },
            "spec": { "nodeName": "m1", "containers": [{ "name": "job" }] },
            "status": { "phase": "Failed", "containerStatuses": [
                { "name": "a-sidecar", "state": { "terminated": { "exitCode": 1 } } },
                { "name": "job", "state": state },
            ] },
        });
        end_of(&serde_json::from_value(pod).unwrap()).unwrap().vacated
    }

    #[test]
    fn only_the_observed_exit_of_the_main_container_is_proof() {
        assert_eq!(vacated(&json!({ "terminated": { "exitCode": 137 } })), ["m1"]);
        assert!(vacated(&json!({ "running": {} })).is_empty());
        let unknown = json!({ "exitCode": 137, "reason": "ContainerStatusUnknown" });
        assert!(vacated(&json!({ "terminated": unknown })).is_empty());
    }
}
