//! What the containers that a job has passed do before its agents enrol.

use k8s_openapi::api::core::v1::{ContainerStateTerminated, ContainerStatus, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::Value;
use specs::job::pod::passed::{added_containers, items};
use specs::unit::{Millis, Timestamp};
use specs::wire::agent::{Cause, Outcome};
use specs::wire::engine::{AllocationPhase, AllocationReport, PodRequest, StartupReport};

use super::ends::{failed_check, is_disrupted};
use super::status::{containers, is_pending};

/// A sidecar that keeps its pod from starting fails the attempt after this many restarts.
const SIDECAR_RESTARTS_MAX: i32 = 2;
/// This much of the end of a failed container's log is quoted.
const LOG_BYTES_MAX: usize = 360;

/// Adds the startup to the report of a request with passed fields.
pub(super) fn complete(
    report: &mut AllocationReport,
    request: &PodRequest,
    pods: &[&Pod],
    now: Timestamp,
) {
    let fragment = request.options.passed_value();
    if fragment.is_null() {
        return;
    }
    let held = pods.iter().filter_map(|pod| held(&fragment, pod, now)).max().unwrap_or_default();
    let running = pods.iter().find_map(|pod| running(&fragment, pod));
    let is_running = running.is_some();
    let mut failure = pods.iter().find_map(|pod| failure(&fragment, pod));
    if let Some(outcome) = &mut failure {
        report.detail = std::mem::take(&mut outcome.detail);
    } else if let Some(text) = running
        && report.obstacle.is_none()
        && report.phase == AllocationPhase::Running
    {
        report.detail = text;
    }
    report.startup = Some(Box::new(StartupReport { held, is_running, failure }));
}

fn status_of<'a>(pod: &'a Pod, container: &Value) -> Option<&'a ContainerStatus> {
    containers(pod).find(|status| container["name"] == status.name)
}

/// The pod's age bounds the error of its machine's clock.
fn held(fragment: &Value, pod: &Pod, now: Timestamp) -> Option<Millis> {
    let statuses = added_containers(fragment).filter_map(|it| status_of(pod, it));
    let states = statuses.flat_map(|it| [&it.state, &it.last_state]).flatten();
    let starts = states.filter_map(|state| match &state.running {
        Some(running) => running.started_at.as_ref(),
        None => state.terminated.as_ref()?.started_at.as_ref(),
    });
    let created_at = timestamp(pod.metadata.creation_timestamp.as_ref()?);
    let started_at = starts.map(timestamp).min()?.max(created_at);
    let is_over = matches!(pod.status.as_ref()?.phase.as_deref(), Some("Failed" | "Succeeded"));
    let ends = containers(pod)
        .filter_map(|it| it.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
    let ended_at = ends.map(timestamp).max().filter(|_| is_over);
    Some(ended_at.map_or(now, |at| at.min(now)).since(started_at))
}

fn timestamp(time: &Time) -> Timestamp {
    Timestamp(u64::try_from(time.0.as_millisecond()).unwrap_or_default())
}

/// Describes the init container that the pod waits for.
fn running(fragment: &Value, pod: &Pod) -> Option<String> {
    items(&fragment["initContainers"]).iter().filter(|_| is_pending(pod)).find_map(|container| {
        let status = status_of(pod, container)?;
        status.state.as_ref()?.running.as_ref()?;
        let is_awaited = container["restartPolicy"] != "Always" || status.started != Some(true);
        let name = pod.metadata.name.as_ref().filter(|_| is_awaited)?;
        Some(format!("the pod {name} runs its init container `{}`", status.name))
    })
}

/// A container that the cluster has stopped has not failed.
fn failure(fragment: &Value, pod: &Pod) -> Option<Outcome> {
    if is_disrupted(pod) {
        return None;
    }
    let failed = items(&fragment["initContainers"]).iter().find_map(|container| {
        let status = status_of(pod, container)?;
        if container["restartPolicy"] != "Always" {
            let end = status.state.as_ref()?.terminated.as_ref().filter(|it| it.exit_code != 0)?;
            return outcome("init container", status, end);
        }
        if status.restart_count < SIDECAR_RESTARTS_MAX || !is_pending(pod) {
            return None;
        }
        // The kubelet may have removed the earlier containers, and their exits with them.
        let states = [&status.state, &status.last_state].into_iter().flatten();
        let mut ends = states.filter_map(|state| state.terminated.as_ref());
        let known = ends.find_map(|end| outcome("sidecar", status, end));
        let detail = format!("its sidecar `{}` keeps restarting", status.name);
        Some(known.unwrap_or_else(|| Outcome { detail, ..Outcome::exited(1, 0) }.by(Cause::Exit)))
    });
    failed.or_else(|| failed_check(pod))
}

/// None if the kubelet has lost the container.
fn outcome(
    kind: &str,
    status: &ContainerStatus,
    end: &ContainerStateTerminated,
) -> Option<Outcome> {
    let reason = end.reason.as_deref().unwrap_or("Error");
    let cause = match reason {
        "ContainerStatusUnknown" | "Unknown" => return None,
        "OOMKilled" => Cause::MemoryLimit,
        _ => Cause::Exit,
    };
    let log = end.message.as_deref().unwrap_or_default().trim().replace(char::is_control, " ");
    let log = &log[log.ceil_char_boundary(log.len().saturating_sub(LOG_BYTES_MAX))..];
    let code = end.exit_code;
    let detail = format!("its {kind} `{}` exited with code {code} ({reason}): {log}", status.name);
    let detail = detail.trim_end_matches([':', ' ']).into();
    Some(Outcome { detail, ..Outcome::exited(code.max(1), 0) }.by(cause))
}
