//! Lists the Jobs of a namespace, and finds out why they do not start.

use std::collections::{BTreeMap, BTreeSet};

use gpu_agent_core::allocations::ListedAllocation;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::ResourceExt;
use kube::api::ListParams;
use specs::id::NodeRequestId;
use specs::job::pod::PodSource;
use specs::unit::{Instant, Millis};
use specs::wire::engine::{AllocationPhase, AllocationReport, Obstacle, PodRequest, RequestOrder};

use super::JobNamespace;
use crate::RequestNames;
use crate::kubernetes::advice::NamespaceNeed;
use crate::kubernetes::api::{ApiError, DELETION_SECONDS};
use crate::kubernetes::manifest::{ENGINE_LABEL, REQUEST_LABEL};
use crate::kubernetes::status::{self, JobCondition, JobObjects};
use crate::kubernetes::{dependents, obstacles, startup};

/// One listing makes at most this many dry runs.
const TRIALS_MAX: usize = 16;
/// The refusal of a dry run counts for this long.
const TRIAL_SPAN: Millis = Millis(15_000);
/// A further namespace without objects is listed this rarely.
const EMPTY_SPAN: Millis = Millis(60_000);
/// A kubelet mounts existing Secrets and ConfigMaps within this time.
const MOUNT_SPAN: Millis = Millis(10_000);

type OrdersById<'a> = BTreeMap<NodeRequestId, &'a RequestOrder>;
type PodsByJob<'a> = BTreeMap<String, Vec<&'a Pod>>;

/// The dry run of a pod that a Job lacks.
pub(super) struct PodTrial {
    at: Instant,
    refusal: Option<JobCondition>,
}

impl JobNamespace {
    /// A further namespace that refuses the listing keeps its last state, and stops no other.
    pub(in crate::kubernetes) async fn list(
        &mut self,
        names: &RequestNames,
        orders: &OrdersById<'_>,
    ) -> Result<&[ListedAllocation], ApiError> {
        let now = self.api.env.clock.now();
        self.recent.expire(self.api.env.clock.wall());
        let is_main = self.api.name == self.options.namespace;
        if !is_main && self.empty_at.is_some_and(|at| now.since(at) < EMPTY_SPAN) {
            return Ok(&[]);
        }
        let listed = Box::pin(self.allocations(names, orders)).await;
        match listed {
            Ok(listed) => {
                self.advice.record(NamespaceNeed::Listing, &Ok(()));
                self.listed = listed;
            }
            Err(ApiError::Refused(ref status)) if status.is_forbidden() && !is_main => {
                self.advice.record(NamespaceNeed::Listing, &listed);
                self.listed.retain(|it| orders.contains_key(&it.report.request));
                for ListedAllocation { report, .. } in &mut self.listed {
                    report.obstacle = Some(Obstacle::Stalled);
                    report.detail.clone_from(&status.message);
                }
            }
            Err(error) => return Err(error),
        }
        Ok(&self.listed)
    }

    async fn allocations(
        &mut self,
        names: &RequestNames,
        orders: &OrdersById<'_>,
    ) -> Result<Vec<ListedAllocation>, ApiError> {
        let which = ListParams::default().labels(&format!("{ENGINE_LABEL}={}", names.stem()));
        let jobs: Vec<Job> = self.api.list(&which).await?;
        let is_empty = jobs.is_empty() && self.empty_at.is_some();
        let pods: Vec<Pod> = if is_empty { Vec::new() } else { self.api.list(&which).await? };
        self.empty_at = (jobs.is_empty() && pods.is_empty()).then(|| self.api.env.clock.now());
        let events = self.warnings(&pods).await;
        let mut by_job = PodsByJob::new();
        self.pods_with_others.clear();
        for pod in &pods {
            let job = pod.labels().get(REQUEST_LABEL).cloned().unwrap_or_default();
            if status::containers(pod).count() > 2 {
                self.pods_with_others.entry(job.clone()).or_default().push(pod.name_any());
            }
            by_job.entry(job).or_default().push(pod);
        }
        let present: BTreeSet<String> = jobs.iter().map(ResourceExt::name_any).collect();
        self.complete.retain(|job| present.contains(job));
        self.mounting_since.retain(|job, _| present.contains(job));
        self.try_missing_pods(&jobs, &by_job).await?;
        let mut listed = Vec::new();
        for job in &jobs {
            let Some(request) = names.request(&job.name_any()) else { continue };
            let pods = by_job.remove(&job.name_any()).unwrap_or_default();
            let report = match orders.get(&request) {
                Some(order) => self.report(order, job, &pods, &events).await?,
                // A Job that has ended must be deleted like one that runs.
                None => AllocationReport::new(request, AllocationPhase::Running, String::new()),
            };
            listed.push(ListedAllocation { id: self.id(job), report });
        }
        by_job.retain(|job, _| names.request(job).is_some_and(|it| !orders.contains_key(&it)));
        self.delete_orphans(&by_job).await;
        self.advice.record(NamespaceNeed::PodWatch, &self.ends.check());
        Ok(listed)
    }

    async fn report(
        &mut self,
        order: &RequestOrder,
        job: &Job,
        pods: &[&Pod],
        events: &[Event],
    ) -> Result<AllocationReport, ApiError> {
        let Some(request) = order.pod.as_deref() else {
            let detail = "the request is for another kind of engine".into();
            return Ok(AllocationReport::new(order.request, AllocationPhase::Ended, detail));
        };
        let mut refusal = self.trials.get(&job.name_any()).and_then(|trial| trial.refusal.clone());
        if let Err(error) = self.create_dependents(job, order).await {
            if matches!(error, ApiError::NoAnswer(_)) {
                return Err(error);
            }
            let text = format!("lacks an object: {error}");
            refusal = Some(JobCondition::new(Some(Obstacle::Stalled), text));
        }
        let refusal = refusal.or_else(|| self.overdue_mounts(job, pods, request));
        let gpu_resource = &self.options.gpu_resource;
        let objects = JobObjects { job, pods, events, request, gpu_resource, refusal };
        let state = objects.state();
        self.recent.record(self.api.env.clock.wall(), order, &state, pods.len());
        let JobCondition { obstacle, text, machine } = state.condition;
        let machines = machine.map_or_else(|| objects.machines(), |machine| vec![machine]);
        let detail = format!("the Job {} {text}", self.id(job));
        let report = AllocationReport::new(order.request, state.phase, detail);
        let ends = self.ends.of(&self.api, &job.name_any(), pods);
        let mut report = AllocationReport { obstacle, machines, ends, ..report };
        startup::complete(&mut report, request, pods, self.api.env.clock.wall());
        Ok(report)
    }

    /// Without events, only time shows that an object of a volume is missing. A claim may take long.
    fn overdue_mounts(
        &mut self,
        job: &Job,
        pods: &[&Pod],
        request: &PodRequest,
    ) -> Option<JobCondition> {
        let is_mounting = !pods.is_empty() && pods.iter().all(|pod| status::is_in_setup(pod));
        if !is_mounting || !self.advice.lacks(NamespaceNeed::Events) {
            self.mounting_since.remove(&job.name_any());
            return None;
        }
        let now = self.api.env.clock.now();
        let since = *self.mounting_since.entry(job.name_any()).or_insert(now);
        let volumes = &request.options.volumes;
        let required = volumes.iter().filter(|it| it.source.is_object() && !it.is_optional);
        let objects: Vec<String> =
            required.map(|it| format!("{} {}", it.source, it.object)).collect();
        let has_claim = volumes.iter().any(|volume| volume.source == PodSource::Claim);
        if objects.is_empty() || has_claim || now.since(since) < MOUNT_SPAN {
            return None;
        }
        let text =
            format!("has not mounted its volumes; check that these exist: {}", objects.join(", "));
        Some(JobCondition::new(Some(Obstacle::Stalled), text))
    }

    async fn warnings(&mut self, pods: &[Pod]) -> Vec<Event> {
        if !pods.iter().any(status::is_in_setup) {
            return Vec::new();
        }
        let fields = "involvedObject.kind=Pod,type=Warning,reason!=FailedScheduling";
        let events = self.api.list(&ListParams::default().fields(fields)).await;
        self.advice.record(NamespaceNeed::Events, &events);
        events.unwrap_or_default()
    }

    /// Repeats the Job controller's call as a dry run, to learn why it fails. The Jobs take turns.
    async fn try_missing_pods(
        &mut self,
        jobs: &[Job],
        pods: &PodsByJob<'_>,
    ) -> Result<(), ApiError> {
        let now = self.api.env.clock.now();
        let mut earlier = std::mem::take(&mut self.trials);
        let mut due = Vec::new();
        for job in jobs {
            let name = job.name_any();
            if !status::lacks_pods(job, pods.get(&name).map_or(&[], Vec::as_slice)) {
                continue;
            }
            if earlier.get(&name).is_none_or(|trial| now.since(trial.at) >= TRIAL_SPAN) {
                due.push(job);
            }
            self.trials.extend(earlier.remove_entry(&name));
        }
        due.sort_by_cached_key(|job| self.trials.get(&job.name_any()).map(|trial| trial.at));
        for job in due.into_iter().take(TRIALS_MAX) {
            let refusal = self.refusal_of_pods(job).await?;
            self.trials.insert(job.name_any(), PodTrial { at: now, refusal });
        }
        Ok(())
    }

    async fn refusal_of_pods(&self, job: &Job) -> Result<Option<JobCondition>, ApiError> {
        let copies =
            job.spec.as_ref().and_then(|spec| spec.completions).map_or(1, i32::unsigned_abs);
        let (obstacle, message) = match self.api.dry_run(&*dependents::trial_pod(job)).await {
            Ok(()) => return Ok(None),
            Err(ApiError::Refused(status)) => {
                (obstacles::of_refusal(&status, copies), status.message)
            }
            Err(ApiError::Failed(message)) => (Obstacle::Stalled, message),
            Err(error @ ApiError::NoAnswer(_)) => return Err(error),
        };
        let text = format!("cannot create a pod: {}", obstacles::without_subject(&message));
        Ok(Some(JobCondition::new(Some(obstacle), text)))
    }

    /// Kubernetes keeps the pods of a Job that was deleted with the propagation policy `Orphan`.
    /// It gives the others their job's grace period, for which nobody is billed.
    async fn delete_orphans(&mut self, unwanted: &PodsByJob<'_>) {
        let mut deleted = Ok(());
        for pod in unwanted.values().flatten() {
            let is_kept =
                pod.owner_references().is_empty() && pod.metadata.deletion_timestamp.is_none();
            let has_long_grace =
                pod.metadata.deletion_grace_period_seconds > Some(DELETION_SECONDS.into());
            if (is_kept || has_long_grace) && deleted.is_ok() {
                deleted = self.api.delete::<Pod>(&pod.name_any()).await;
            }
        }
        self.advice.record(NamespaceNeed::PodDeletion, &deleted);
    }
}
