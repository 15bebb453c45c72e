//! The Jobs of an engine in one namespace.

mod deliveries;
mod listing;

use std::collections::{BTreeMap, BTreeSet};

use gpu_agent_core::allocations::{ListedAllocation, Submission};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Event, Pod};
use kube::ResourceExt;
use specs::unit::Instant;
use specs::wire::engine::{Obstacle, RequestOrder};

use super::advice::{NamespaceAdvice, NamespaceNeed};
use super::api::{ApiError, NamespaceApi};
use super::ends::PodEnds;
use super::manifest::Manifest;
use super::options::KubernetesOptions;
use super::recent_obstacles::RecentObstacles;
use super::{config_maps, dependents, obstacles};
use listing::PodTrial;

pub(super) struct JobNamespace {
    api: NamespaceApi,
    options: KubernetesOptions,
    pub advice: NamespaceAdvice,
    recent: RecentObstacles,
    may_have_deliveries: bool,
    ends: PodEnds,
    /// The Jobs whose dependents exist.
    complete: BTreeSet<String>,
    /// The last dry run for each Job that lacks pods.
    trials: BTreeMap<String, PodTrial>,
    /// Since when all pods of a Job have been waiting for their volumes.
    mounting_since: BTreeMap<String, Instant>,
    /// The pods of each Job that have containers besides the agent and its installer.
    pods_with_others: BTreeMap<String, Vec<String>>,
    listed: Vec<ListedAllocation>,
    /// When the last listing found no object; none if the engine has created one since.
    empty_at: Option<Instant>,
}

/// A Job that is adapted to its namespace.
struct PreparedJob {
    job: Box<Job>,
    /// The result of a dry run of its pod.
    admission: Result<(), ApiError>,
}

impl JobNamespace {
    pub(super) fn new(api: NamespaceApi, options: KubernetesOptions) -> Self {
        Self {
            advice: NamespaceAdvice::new(api.name.clone()),
            api,
            options,
            recent: RecentObstacles::default(),
            may_have_deliveries: true,
            ends: PodEnds::default(),
            complete: BTreeSet::new(),
            trials: BTreeMap::new(),
            mounting_since: BTreeMap::new(),
            pods_with_others: BTreeMap::new(),
            listed: Vec::new(),
            empty_at: None,
        }
    }

    /// Tries every call for a request as a dry run, and records advice.
    ///
    /// # Errors
    /// `Refused` if no job can start. Any other error is inconclusive.
    pub(super) async fn check(&mut self, manifest: Manifest<'_>) -> Result<(), ApiError> {
        self.api.try_list::<Job>().await?;
        self.api.try_list::<Pod>().await?;
        self.advice.record(NamespaceNeed::Events, &self.api.try_list::<Event>().await);
        let prepared = self.prepare(manifest).await.map_err(ApiError::Failed)?;
        if let Some(service) = dependents::service(&prepared.job) {
            self.advice.record(NamespaceNeed::Services, &self.api.dry_run(&service).await);
        }
        let policy = dependents::network_policy(&prepared.job);
        if let Some(policy) = policy.filter(|_| self.options.has_network_policies) {
            self.advice.record(NamespaceNeed::NetworkPolicies, &self.api.dry_run(&policy).await);
        }
        let admission = match self.api.dry_run(&*prepared.job).await {
            Err(ApiError::Refused(status)) if obstacles::is_misconfiguration(&status) => {
                return Err(ApiError::Refused(status));
            }
            of_job => of_job.and(prepared.admission),
        };
        let is_busy = matches!(&admission, Err(ApiError::Refused(status))
            if obstacles::of_refusal(status, 1) == Obstacle::Limit);
        if admission.is_err() && !is_busy {
            self.advice.record(NamespaceNeed::Admission, &admission);
        }
        Ok(())
    }

    pub(super) async fn submit(&mut self, manifest: Manifest<'_>) -> Submission {
        let order = manifest.order;
        if self.advice.lacks(NamespaceNeed::Listing)
            && let Err(error) = self.api.try_list::<Job>().await
        {
            return refusal(&error);
        }
        let request = order.pod.as_deref();
        let is_passing = request.is_some_and(|it| !it.options.passed.is_empty());
        let PreparedJob { mut job, admission } = match self.prepare(manifest).await {
            Ok(prepared) => prepared,
            Err(why) if is_passing => return Submission::Refused(Obstacle::Permanent, why),
            Err(why) => return Submission::Refused(Obstacle::Stalled, why),
        };
        match &admission {
            Err(ApiError::NoAnswer(_)) => return Submission::Unknown,
            Err(ApiError::Refused(status))
                if obstacles::is_violation(status, order.shape.nodes)
                    || request
                        .is_some_and(|it| obstacles::lacks_passed_object(&status.message, it)) =>
            {
                let why = obstacles::without_subject(&status.message);
                let detail = format!("the namespace {} refuses its pods: {why}", self.api.name);
                return Submission::Refused(Obstacle::Permanent, detail);
            }
            Err(error @ ApiError::Failed(_)) => {
                self.advice.record(NamespaceNeed::Admission, &admission);
                return refusal(error);
            }
            // A policy may deny a pod to the engine, and allow it to the Job controller.
            Ok(()) | Err(ApiError::Refused(_)) => {}
        }
        if let Some(refusal) = self.recent.refusal(order, admission.is_ok()) {
            return refusal;
        }
        if order.shape.gpus_per_node.0 > 0
            && request.is_some_and(|it| it.options.uses_nvidia_runtime)
            && let Err(error) = self.add_nvidia_runtime(&mut job).await
        {
            return refusal(&error);
        }
        match Box::pin(self.create(&job, order)).await {
            Ok(()) => Submission::Accepted(format!("the Job {} is created", self.id(&job))),
            Err(error) => refusal(&error),
        }
    }

    pub(super) async fn delete(&self, job: &str) -> Result<(), ApiError> {
        // A container may ignore SIGTERM, and a kubelet keeps the first grace period that it sees.
        for pod in self.pods_with_others.get(job).into_iter().flatten() {
            if self.api.delete::<Pod>(pod).await.is_err() {
                break;
            }
        }
        self.api.delete::<Job>(job).await
    }

    fn id(&self, job: &Job) -> String {
        format!("{}/{}", self.api.name, job.name_any())
    }

    /// A Role cannot show the engine its rights or the namespace's labels, so dry runs find both.
    async fn prepare(&mut self, mut manifest: Manifest<'_>) -> Result<PreparedJob, String> {
        if let Some(secret) = dependents::secret(&*manifest.job()?, "") {
            let allowed = self.api.dry_run(&secret).await;
            self.advice.record(NamespaceNeed::Secrets, &allowed);
            if matches!(allowed, Err(ApiError::Refused(_))) {
                manifest.secret = None;
            }
        }
        loop {
            let job = manifest.job()?;
            let admission = self.api.dry_run(&*dependents::trial_pod(&job)).await;
            if let Err(ApiError::Refused(status)) = &admission
                && manifest.fixed_resources.add_refused(status)
            {
                continue;
            }
            let needs_restriction = matches!(&admission, Err(ApiError::Refused(status))
                if status.message.contains("violates PodSecurity \"restricted"));
            if manifest.is_restricted || !needs_restriction {
                return Ok(PreparedJob { job, admission });
            }
            manifest.is_restricted = true;
        }
    }

    /// Sets the runtime class `nvidia`, if the template names no class and the cluster admits it.
    async fn add_nvidia_runtime(&self, job: &mut Job) -> Result<(), ApiError> {
        let mut trial = dependents::trial_pod(job);
        let Some(pod) = trial.spec.as_mut().filter(|pod| pod.runtime_class_name.is_none()) else {
            return Ok(());
        };
        pod.runtime_class_name = Some("nvidia".into());
        match self.api.dry_run(&*trial).await {
            Err(ApiError::Refused(status))
                if obstacles::of_refusal(&status, 1) != Obstacle::Limit => {}
            // Quotas are the last step of admission.
            Ok(()) | Err(ApiError::Refused(_)) => {
                job.spec.get_or_insert_default().template.spec = trial.spec
            }
            Err(error @ (ApiError::Failed(_) | ApiError::NoAnswer(_))) => return Err(error),
        }
        Ok(())
    }

    async fn create(&mut self, job: &Job, order: &RequestOrder) -> Result<(), ApiError> {
        // A pod without a Secret would start before its policy is known to be refused.
        let policy = dependents::network_policy(job);
        if let Some(policy) = policy.filter(|_| self.options.has_network_policies) {
            let allowed = self.api.dry_run(&policy).await;
            self.advice.record(NamespaceNeed::NetworkPolicies, &allowed);
            allowed?;
        }
        self.empty_at = None;
        let created = self.api.create(job).await;
        if !matches!(created, Err(ApiError::Refused(_))) {
            self.advice.record(NamespaceNeed::Admission, &created);
        }
        if let Some(job) = created? {
            // The next listing repeats this, and reports a failure.
            let _ = self.create_dependents(&job, order).await;
        }
        Ok(())
    }

    /// The Secrets come last, because the pods wait for them.
    async fn create_dependents(&mut self, job: &Job, order: &RequestOrder) -> Result<(), ApiError> {
        let Some(token) = &order.token else { return Ok(()) };
        if self.complete.contains(&job.name_any()) || config_maps::are_missing(order) {
            return Ok(());
        }
        let policy = dependents::network_policy(job);
        if let Some(policy) = policy.filter(|_| self.options.has_network_policies) {
            self.api.create(&policy).await?;
        }
        if let Some(service) = dependents::service(job) {
            let created = self.api.create(&service).await;
            self.advice.record(NamespaceNeed::Services, &created);
            if !matches!(created, Err(ApiError::Refused(_))) {
                created?;
            }
        }
        for secret in config_maps::secrets(&dependents::metadata(job), order) {
            self.api.create(&secret).await?;
        }
        if let Some(secret) = dependents::secret(job, token) {
            self.api.create(&secret).await?;
        }
        self.complete.insert(job.name_any());
        Ok(())
    }
}

/// A Job that exists despite a server's failure is deleted when its request is closed.
fn refusal(error: &ApiError) -> Submission {
    let obstacle = match error {
        ApiError::Refused(status) => obstacles::of_refusal(status, 1),
        ApiError::Failed(_) => Obstacle::Stalled,
        ApiError::NoAnswer(_) => return Submission::Unknown,
    };
    Submission::Refused(obstacle, error.to_string())
}
