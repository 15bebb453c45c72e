//! The state of a Job and its pods, for the leader and for people.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ContainerStatus, Event, Pod};
use specs::job::pod::passed::added_containers;
use specs::wire::engine::{AllocationPhase, Obstacle, PodRequest};

use super::obstacles;
use super::pod::SECRET_PREFIX;

/// A container is in one of these states on its way to running.
const PASSING_REASONS: [&str; 2] = ["ContainerCreating", "PodInitializing"];
const PULL_REASONS: [&str; 4] =
    ["ErrImageNeverPull", "ErrImagePull", "ImagePullBackOff", "InvalidImageName"];
const SETUP_FAILURES: [&str; 3] = ["FailedAttachVolume", "FailedCreatePodSandBox", "FailedMount"];
/// A pod has stalled when a step of its setup has failed this often.
const SETUP_FAILURES_MAX: i32 = 5;

/// What the cluster has for one request.
pub(super) struct JobObjects<'a> {
    pub job: &'a Job,
    pub pods: &'a [&'a Pod],
    /// The warnings about the pods of the namespace.
    pub events: &'a [Event],
    pub request: &'a PodRequest,
    pub gpu_resource: &'a str,
    /// An obstacle that the objects do not show, such as the refusal of a pod.
    pub refusal: Option<JobCondition>,
}

/// What a Job does or waits for.
#[derive(Clone)]
pub(super) struct JobCondition {
    pub obstacle: Option<Obstacle>,
    /// The text follows the Job's name.
    pub text: String,
    /// The machine of the pod that the text is about.
    pub machine: Option<String>,
}

pub(super) struct JobState {
    /// The phase is `Running` as soon as a pod holds the GPUs of a machine.
    pub phase: AllocationPhase,
    pub condition: JobCondition,
}

impl JobCondition {
    pub(super) fn new(obstacle: Option<Obstacle>, text: String) -> Self {
        Self { obstacle, text, machine: None }
    }

    fn on(self, pod: &Pod) -> Self {
        Self { machine: machine(pod).map(String::from), ..self }
    }

    fn severity(&self) -> u8 {
        match self.obstacle {
            None => 0,
            Some(Obstacle::Limit | Obstacle::Partial) => 1,
            Some(Obstacle::Stalled) => 2,
            Some(Obstacle::Permanent) => 3,
        }
    }
}

impl JobObjects<'_> {
    pub(super) fn state(&self) -> JobState {
        if let Some(condition) = self.end() {
            return JobState { phase: AllocationPhase::Ended, condition };
        }
        if is_suspended(self.job) {
            let condition = JobCondition::new(Some(Obstacle::Limit), "is suspended".into());
            return JobState { phase: AllocationPhase::Pending, condition };
        }
        let placed = self.pods.iter().filter_map(|pod| machine(pod)).count();
        let phase = if placed == 0 { AllocationPhase::Pending } else { AllocationPhase::Running };
        let of_pods = self.pods.iter().filter_map(|pod| self.of_pod(pod));
        let worst = of_pods.chain(self.refusal.clone()).max_by_key(JobCondition::severity);
        let Some(mut condition) = worst else {
            return JobState { phase, condition: JobCondition::new(None, self.progress()) };
        };
        // The engine creates a Job's Secret only once, so the request has to be repeated.
        // A volume may miss its Secret for a moment, which is no obstacle.
        if condition.obstacle.is_some()
            && condition.text.contains(&format!("secret \"{SECRET_PREFIX}"))
        {
            return JobState { phase: AllocationPhase::Ended, condition };
        }
        let wanted = wanted_pods(self.job);
        if (1..wanted).contains(&placed) && condition.machine.is_none() {
            condition.text =
                format!("has placed {placed} of {wanted} pods, and {}", condition.text);
            if condition.obstacle != Some(Obstacle::Permanent) {
                condition.obstacle = Some(Obstacle::Partial);
            }
        }
        JobState { phase, condition }
    }

    pub(super) fn machines(&self) -> Vec<String> {
        let mut machines: Vec<String> =
            self.pods.iter().filter_map(|pod| machine(pod)).map(String::from).collect();
        machines.sort_unstable();
        machines.dedup();
        machines
    }

    fn end(&self) -> Option<JobCondition> {
        let mut conditions = self.job.status.as_ref()?.conditions.iter().flatten();
        let end = conditions
            .find(|it| it.status == "True" && matches!(&*it.type_, "Failed" | "Complete"))?;
        let of_pod = self.pods.iter().find_map(|pod| {
            Some(JobCondition::new(None, format!("has ended: {}", failure(pod)?)).on(pod))
        });
        let reason = end.reason.as_deref().unwrap_or_default();
        of_pod.or_else(|| Some(JobCondition::new(None, format!("has ended: {reason}"))))
    }

    fn progress(&self) -> String {
        let wanted = wanted_pods(self.job);
        if self.pods.len() < wanted {
            return format!("has {} of {wanted} pods", self.pods.len());
        }
        let machines = self.machines().join(", ");
        if machines.is_empty() {
            return "waits for the scheduler".into();
        }
        let pending = self.pods.iter().find(|pod| is_pending(pod));
        match pending.and_then(|pod| pod.metadata.name.as_deref()) {
            Some(name) => format!(
                "is on {machines} and mounts its volumes or pulls its images (see the events of \
                 the pod {name})"
            ),
            None => format!("is on {machines}"),
        }
    }

    /// Why a pod does not start.
    fn of_pod(&self, pod: &Pod) -> Option<JobCondition> {
        if machine(pod).is_none() {
            return self.of_scheduler(pod);
        }
        let of_containers = containers(pod).filter_map(|it| self.of_container(pod, it));
        let events = if is_in_setup(pod) { self.events } else { &[] };
        let events = events.iter().filter(|event| event.involved_object.uid == pod.metadata.uid);
        let all = of_containers.chain(events.filter_map(|event| self.of_event(event)));
        Some(all.chain(kept_by_sidecar(pod)).max_by_key(JobCondition::severity)?.on(pod))
    }

    fn of_scheduler(&self, pod: &Pod) -> Option<JobCondition> {
        let mut conditions = pod.status.as_ref()?.conditions.iter().flatten();
        let unmet = conditions.find(|it| it.type_ == "PodScheduled" && it.status == "False")?;
        let message = unmet.message.as_deref().unwrap_or_default();
        let obstacle = match unmet.reason.as_deref() {
            Some("SchedulingGated") => Some(Obstacle::Limit),
            _ => obstacles::of_scheduler(message, self.request, self.gpu_resource),
        };
        Some(JobCondition::new(obstacle, format!("is unschedulable: {message}")))
    }

    fn of_container(&self, pod: &Pod, container: &ContainerStatus) -> Option<JobCondition> {
        let waiting = container.state.as_ref()?.waiting.as_ref().filter(|_| is_pending(pod))?;
        let reason = waiting.reason.as_deref().filter(|it| !PASSING_REASONS.contains(it))?;
        let message = waiting.message.as_deref().unwrap_or_default();
        let main = self.job.spec.as_ref()?.template.spec.as_ref()?.containers.first()?;
        let passed = self.request.options.passed_value();
        let is_passed = added_containers(&passed).any(|it| it["name"] == container.name);
        if is_passed && reason == "CrashLoopBackOff" {
            return None;
        }
        let obstacle = if container.name == main.name || is_passed {
            obstacles::of_container(reason, message, self.request)
        } else {
            Obstacle::Stalled
        };
        let text = if PULL_REASONS.contains(&reason) {
            // Each layer of the runtime repeats the image's name before the registry's answer.
            let answer =
                message.rsplit(&format!("{}\": ", container.image)).next().unwrap_or(message);
            format!("cannot pull the image {} ({reason}): {answer}", container.image)
        } else {
            let message = obstacles::with_secret_hint(message, self.request);
            format!("cannot start its container ({reason}): {message}")
        };
        Some(JobCondition::new(Some(obstacle), text))
    }

    fn of_event(&self, event: &Event) -> Option<JobCondition> {
        let reason = event.reason.as_deref().filter(|it| SETUP_FAILURES.contains(it))?;
        let message = event.message.as_deref()?;
        let obstacle = if obstacles::lacks_object(message, self.request) {
            Some(Obstacle::Permanent)
        } else {
            (event.count >= Some(SETUP_FAILURES_MAX)).then_some(Obstacle::Stalled)
        };
        let message = obstacles::with_secret_hint(message, self.request);
        Some(JobCondition::new(obstacle, format!("cannot set up its pod ({reason}): {message}")))
    }
}

/// Returns true if the Job controller has handled the Job, and has not created all of its pods.
pub(super) fn lacks_pods(job: &Job, pods: &[&Pod]) -> bool {
    let Some(status) = &job.status else { return false };
    let has_ends =
        [status.failed, status.succeeded, status.terminating].iter().any(|it| *it > Some(0));
    status.start_time.is_some() && !has_ends && !is_suspended(job) && pods.len() < wanted_pods(job)
}

/// Returns true while a kubelet prepares the pod's volumes and network. Only events tell how that
/// fails.
pub(super) fn is_in_setup(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    let is_set_up = conditions
        .any(|it| it.type_ == "PodReadyToStartContainers" && it.status == "True")
        || containers(pod).any(|container| container.container_id.is_some());
    machine(pod).is_some() && is_pending(pod) && !is_set_up
}

/// A Job does not end while a further container of its pod runs.
fn kept_by_sidecar(pod: &Pod) -> Option<JobCondition> {
    let [main, _, ..] = pod.spec.as_ref()?.containers.as_slice() else { return None };
    let status = containers(pod).find(|it| it.name == main.name)?;
    status.state.as_ref()?.terminated.as_ref().filter(|end| end.exit_code != 0)?;
    Some(JobCondition::new(
        Some(Obstacle::Stalled),
        format!("has lost an agent: {}", failure(pod)?),
    ))
}

fn is_suspended(job: &Job) -> bool {
    job.spec.as_ref().is_some_and(|spec| spec.suspend == Some(true))
}

fn wanted_pods(job: &Job) -> usize {
    job.spec.as_ref().and_then(|spec| usize::try_from(spec.completions?).ok()).unwrap_or(1)
}

pub(super) fn is_pending(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Pending"))
}

fn machine(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.node_name.as_deref()
}

pub(super) fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    let lists =
        pod.status.iter().flat_map(|it| [&it.init_container_statuses, &it.container_statuses]);
    lists.flatten().flatten()
}

fn failure(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    if let Some(reason) = &status.reason {
        return Some(format!("{reason}: {}", status.message.as_deref().unwrap_or_default()));
    }
    let mut ends = containers(pod).filter_map(|it| it.state.as_ref()?.terminated.as_ref());
    let end = ends.find(|end| end.exit_code != 0)?;
    let mut lines = end.message.iter().flat_map(|log| log.lines());
    let last = lines.rfind(|line| !line.trim_start().starts_with("hint:")).unwrap_or_default();
    let reason = end.reason.as_deref().unwrap_or_default();
    Some(format!("{reason} with exit code {}: {last}", end.exit_code))
}
