//! A namespace of Kubernetes as a source of nodes. Each request is one Job with a pod per node.

mod api;
mod install;
mod manifest;
mod pod;
mod secret;
mod status;
mod template;

use std::collections::BTreeMap;
use std::path::PathBuf;

use fabric_quic::env::Env;
use gpu_agent_core::allocations::{Cancellation, ListedAllocation, Submission};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use specs::fault::Fault;
use specs::unit::GpuCount;
use specs::wire::engine::{
    AllocationPhase, AllocationReport, EngineDescription, EngineOrders, Obstacle, PodSupport,
    RequestOrder,
};

use super::{Cluster, RequestNames};
use crate::data_dir::config::Declared;
use crate::error;
use api::{ApiError, call};
pub use install::install_agent;
use manifest::{ENGINE_LABEL, Manifest, REQUEST_LABEL};
pub use pod::run_pod;
pub use secret::share_secret;
use template::Template;

/// Most Jobs without pods for which one listing asks the API server for the reason.
const TRIALS_MAX: usize = 16;
const DRY_RUN: PostParams = PostParams { dry_run: true, field_manager: None };

/// The namespace that an engine uses.
#[derive(Debug, Clone)]
pub struct KubernetesOptions {
    pub namespace: String,
    /// The GPUs of one node; none if the nodes have none.
    pub declared: Option<Declared>,
    pub nodes_max: u32,
    /// An image that has this program.
    pub agent_image: String,
    pub template: Option<PathBuf>,
    /// The template for the jobs of peers. Without one, nothing is lent.
    pub guest_template: Option<PathBuf>,
}

pub struct Kubernetes {
    env: Env,
    options: KubernetesOptions,
    template: Template,
    guest_template: Option<Template>,
    jobs: Api<Job>,
    pods: Api<Pod>,
}

impl Kubernetes {
    /// # Errors
    /// A template is invalid, there are no credentials, or the API server refuses them. A server
    /// that does not answer is no error.
    pub async fn new(env: &Env, options: KubernetesOptions) -> Result<Self, Fault> {
        let template = options.template.as_deref().map(Template::read).transpose()?;
        let guest_template = options.guest_template.as_deref().map(Template::read).transpose()?;
        let client = api::client().await?;
        let cluster = Self {
            env: env.clone(),
            template: template.unwrap_or_default(),
            guest_template,
            jobs: Api::namespaced(client.clone(), &options.namespace),
            pods: Api::namespaced(client, &options.namespace),
            options,
        };
        let Err(ApiError::Refused(status)) = cluster.objects(&ListParams::default().limit(1)).await
        else {
            return Ok(cluster);
        };
        let hint = "allow it to create, list and delete Jobs, and to create and list Pods";
        Err(error::invalid_argument(status.message).with_hint(hint))
    }

    async fn objects(&self, which: &ListParams) -> Result<(Vec<Job>, Vec<Pod>), ApiError> {
        let jobs = call(&self.env, self.jobs.list(which)).await?;
        Ok((jobs.items, call(&self.env, self.pods.list(which)).await?.items))
    }

    /// Why a Job cannot create its pods, such as a quota. Only events record that, and the engine has
    /// no right to them, so it repeats the attempt as a dry run.
    async fn refusal_of_pods(&self, job: &Job) -> Option<String> {
        let template = job.spec.as_ref()?.template.clone();
        let mut metadata = template.metadata?;
        metadata.generate_name = Some(format!("{}-", job.name_any()));
        let pod = Pod { metadata, spec: template.spec, status: None };
        match call(&self.env, self.pods.create(&DRY_RUN, &pod)).await {
            Err(ApiError::Refused(status)) => Some(status::without_subject(&status.message).into()),
            Ok(_) | Err(ApiError::NoAnswer(_)) => None,
        }
    }
}

impl Cluster for Kubernetes {
    fn description(&self) -> EngineDescription {
        let declared = self.options.declared.as_ref();
        EngineDescription {
            kind: "kubernetes".into(),
            partition: String::new(),
            class: declared.map(|declared| declared.class.clone()),
            gpus_per_node: GpuCount(declared.map_or(0, |declared| declared.count.into())),
            nodes_max: self.options.nodes_max,
            takes_guests: self.guest_template.is_some(),
            separates_guests: false,
            pods: Some(PodSupport {
                has_image: self.template.has_image(),
                has_guest_image: self.guest_template.as_ref().is_some_and(Template::has_image),
            }),
        }
    }

    async fn list(
        &mut self,
        names: &RequestNames,
        orders: &EngineOrders,
    ) -> Result<Vec<ListedAllocation>, String> {
        let names = names.for_dns();
        let which = ListParams::default().labels(&format!("{ENGINE_LABEL}={}", names.stem()));
        let (jobs, pods) = self.objects(&which).await.map_err(|error| error.to_string())?;
        let mut by_job: BTreeMap<&str, Vec<&Pod>> = BTreeMap::new();
        for pod in &pods {
            let job = pod.labels().get(REQUEST_LABEL).map_or("", String::as_str);
            by_job.entry(job).or_default().push(pod);
        }
        let mut listed = Vec::new();
        let mut trials = 0..TRIALS_MAX;
        for job in &jobs {
            let id = job.name_any();
            let Some(request) = names.request(&id) else { continue };
            let mut state = status::of(job, &by_job.remove(id.as_str()).unwrap_or_default());
            if state.lacks_pods && trials.next().is_some() {
                let refusal = self.refusal_of_pods(job).await;
                state.text.extend(refusal.map(|why| format!(": {why}")));
            }
            // A Job that has ended must be deleted like one that runs.
            let is_wanted = orders.requests.iter().any(|order| order.request == request);
            let phase = if is_wanted { state.phase } else { AllocationPhase::Running };
            let detail = format!("the Job {}/{id} {}", self.options.namespace, state.text);
            listed.push(ListedAllocation {
                id,
                report: AllocationReport::new(request, phase, detail),
            });
        }
        Ok(listed)
    }

    async fn submit(
        &mut self,
        names: &RequestNames,
        order: &RequestOrder,
        excluded: &[String],
    ) -> Submission {
        let template =
            if order.user.is_some() { Some(&self.template) } else { self.guest_template.as_ref() };
        let Some(template) = template else {
            return Submission::Refused(
                Obstacle::Stalled,
                "the engine has no --guest-template".into(),
            );
        };
        let manifest =
            Manifest { options: &self.options, names: &names.for_dns(), order, excluded };
        let job = match manifest.job(template) {
            Ok(job) => job,
            Err(why) => return Submission::Refused(Obstacle::Stalled, why),
        };
        let created = format!("the Job {}/{} is created", self.options.namespace, job.name_any());
        match call(&self.env, self.jobs.create(&PostParams::default(), &job)).await {
            Ok(_) => Submission::Accepted(created),
            Err(ApiError::Refused(status)) if status.is_already_exists() => {
                Submission::Accepted(created)
            }
            Err(refusal @ ApiError::Refused(_)) => {
                Submission::Refused(Obstacle::Stalled, refusal.to_string())
            }
            Err(ApiError::NoAnswer(_)) => Submission::Unknown,
        }
    }

    async fn cancel(&mut self, _: &RequestNames, which: &Cancellation) {
        // Names are unique, so there are no duplicates. The Job is deleted with its request.
        if which.only_if_pending {
            return;
        }
        let deleted =
            call(&self.env, self.jobs.delete(&which.id, &DeleteParams::background())).await;
        if let Err(error) = deleted {
            tracing::warn!(
                job = which.id, %error,
                "cannot delete a Kubernetes Job; it may hold cluster resources until a retry \
                 succeeds"
            );
        }
    }
}
