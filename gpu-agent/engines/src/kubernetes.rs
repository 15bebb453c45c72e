//! Namespaces of Kubernetes as a source of nodes. Each request is one Job with a pod per node.

mod advice;
mod api;
mod config_maps;
mod defaults;
mod dependents;
mod ends;
mod image_lookups;
mod install;
mod manifest;
mod namespace;
mod obstacles;
mod options;
mod passed;
pub mod pod;
mod recent_obstacles;
mod registry;
mod resources;
mod secret;
mod shared_claim;
mod startup;
mod status;
mod template;
mod tenants;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use fabric_quic::env::Env;
use gpu_agent_core::allocations::{Cancellation, ListedAllocation, Submission};
use gpu_agent_machine::error;
use specs::fault::Fault;
use specs::id::NodeRequestId;
use specs::job::pod::PodOptions;
use specs::unit::{GpuCount, Millis};
use specs::wire::engine::{
    AllocationPhase, AllocationReport, AllocationShape, EngineAdvice, EngineDescription,
    EngineOrders, Obstacle, PodRequest, RequestOrder,
};

use super::{Cluster, RequestNames, advice_without_storage};
use advice::NamespaceNeed;
use api::{ApiError, NamespaceApi};
use image_lookups::ImageLookups;
pub use install::install_agent;
use manifest::Manifest;
use namespace::JobNamespace;
use options::AccountScope;
pub use options::{AccountSetting, AmountPerGpu, KubernetesOptions};
use pod::SECRET_PREFIX;
pub use secret::share_secret;
use tenants::Tenants;

pub struct Kubernetes {
    settings: JobSettings,
    images: ImageLookups,
    // Invariant: it has every namespace that `settings.tenants` names.
    namespaces: BTreeMap<String, JobNamespace>,
}

/// What the manifest of a request is made from.
struct JobSettings {
    env: Env,
    options: KubernetesOptions,
    tenants: Tenants,
}

impl Kubernetes {
    /// # Errors
    /// A flag or a template is invalid, there are no credentials, or a dry run shows that no job can
    /// start. A server that does not answer is no error.
    pub async fn new(env: &Env, options: KubernetesOptions) -> Result<Self, Fault> {
        let tenants = Tenants::new(&options)?;
        let images = ImageLookups::new(env, &options);
        let client = api::client().await?;
        let mut namespaces = BTreeMap::new();
        for scope in tenants.scopes() {
            let name = tenants.namespace(&scope);
            let api = NamespaceApi { env: env.clone(), client: client.clone(), name: name.into() };
            namespaces.insert(name.into(), JobNamespace::new(api, options.clone()));
        }
        let mut cluster = Self {
            settings: JobSettings { env: env.clone(), options, tenants },
            images,
            namespaces,
        };
        Box::pin(cluster.check()).await?;
        Ok(cluster)
    }

    /// A request with nodes has not ended just because its namespace refuses the listing.
    fn add_unlisted(
        &self,
        names: &RequestNames,
        orders: &BTreeMap<NodeRequestId, &RequestOrder>,
        listed: &mut Vec<ListedAllocation>,
    ) {
        let tenants = &self.settings.tenants;
        for order in orders.values().filter(|order| order.token.is_none()) {
            let Some(scope) = tenants.scope_of(order) else { continue };
            let name = tenants.namespace(&scope);
            let is_refused =
                self.namespaces.get(name).is_some_and(|it| it.advice.lacks(NamespaceNeed::Listing));
            if is_refused && listed.iter().all(|it| it.report.request != order.request) {
                let detail = format!("the engine may not list the namespace {name}");
                listed.push(ListedAllocation {
                    id: format!("{name}/{}", names.name(order.request)),
                    report: AllocationReport::new(order.request, AllocationPhase::Running, detail),
                });
            }
        }
    }

    /// Only the site's default settings can stop the engine. Those of one account cost no other.
    async fn check(&mut self) -> Result<(), Fault> {
        let site = "dry".parse().map_err(error::internal)?;
        let engine = "run".parse().map_err(error::internal)?;
        let names = RequestNames::new(&site, &engine, &[0]).for_dns();
        for scope in self.settings.tenants.scopes() {
            let order = self.settings.trial_order(&scope);
            let Some(manifest) = self.settings.manifest(&scope, &names, &order) else { continue };
            let name = manifest.namespace;
            let namespace = self.namespaces.get_mut(name).expect("every namespace has an entry");
            match namespace.check(manifest).await {
                Ok(()) => {}
                Err(ApiError::Refused(status)) if scope == AccountScope::default() => {
                    let need = if status.is_invalid() {
                        NamespaceNeed::Admission
                    } else {
                        NamespaceNeed::Listing
                    };
                    let message =
                        format!("no job can start in the namespace {name}: {}", status.message);
                    return Err(error::invalid_argument(message).with_hint(need.remedy()));
                }
                Err(ApiError::NoAnswer(why)) => {
                    tracing::warn!(
                        why,
                        "the API server does not answer; the engine starts without its dry run"
                    );
                    break;
                }
                failed @ Err(ApiError::Refused(_) | ApiError::Failed(_)) => {
                    namespace.advice.record(NamespaceNeed::Admission, &failed);
                }
            }
        }
        Ok(())
    }
}

impl JobSettings {
    /// Returns none for a guest of an engine that lends nothing.
    fn manifest<'a>(
        &'a self,
        scope: &AccountScope,
        names: &'a RequestNames,
        order: &'a RequestOrder,
    ) -> Option<Manifest<'a>> {
        // The name is unguessable, because older engines in the namespace do not refuse it.
        let digest = tenants::digest(&self.env, order.token.as_deref().unwrap_or_default());
        Some(Manifest {
            options: &self.options,
            names,
            order,
            excluded: &[],
            image: None,
            namespace: self.tenants.namespace(scope),
            template: self.tenants.template(scope)?,
            owner_labels: tenants::labels(&self.env, &names.name(order.request), order),
            secret: Some(format!("{SECRET_PREFIX}{digest}")),
            is_restricted: false,
            fixed_resources: resources::FixedResources::default(),
        })
    }

    /// The smallest gang, which needs every kind of object.
    fn trial_order(&self, scope: &AccountScope) -> RequestOrder {
        let image = self.options.agent_image.clone();
        let pod = PodRequest {
            image,
            grace: Millis::ZERO,
            runs_entry_point: false,
            config_maps: Vec::new(),
            options: PodOptions::default(),
        };
        let shape = AllocationShape {
            nodes: 2,
            gpus_per_node: GpuCount(self.options.declared.is_some().into()),
            cpu_milli: 0,
            memory_mib: 0,
            time_limit: Millis::ZERO,
            is_exclusive: false,
            deferred: specs::codec::OrDefault::default(),
            disk_mib: 0,
        };
        RequestOrder {
            request: NodeRequestId(0),
            shape,
            user: scope.peer.is_none().then(String::new),
            options: None,
            burn_in: None,
            token: None,
            pod: Some(Box::new(pod)),
            owner: None,
            avoided: Vec::new(),
            delivery: None,
        }
    }
}

impl Cluster for Kubernetes {
    fn description(&self) -> EngineDescription {
        let JobSettings { options, tenants, .. } = &self.settings;
        let declared = options.declared.as_ref();
        EngineDescription {
            kind: "kubernetes".into(),
            partition: String::new(),
            class: declared.map(|declared| declared.class.clone()),
            gpus_per_node: GpuCount(declared.map_or(0, |declared| declared.count.into())),
            nodes_max: options.nodes_max,
            takes_guests: tenants.takes_guests(),
            separates_guests: false,
            node_cpus: 0,
            node_memory_mib: 0,
            allowed_pod_fields: options.allowed_pod_fields.clone(),
            pods: Some(tenants.pod_support()),
        }
    }

    fn advice(&self) -> Vec<EngineAdvice> {
        let mut advice: Vec<EngineAdvice> =
            self.namespaces.values().flat_map(|it| it.advice.all()).cloned().collect();
        if self.settings.tenants.takes_guests() && !self.settings.options.has_network_policies {
            advice.push(EngineAdvice {
                problem: "the engine does not keep guests from connecting to other accounts' pods"
                    .into(),
                remedy: "start the engine with --network-policies".into(),
            });
        }
        let claim = &self.settings.options.shared_claim;
        advice.extend(claim.is_none().then(|| advice_without_storage("--shared-claim")));
        advice
    }

    async fn list(
        &mut self,
        names: &RequestNames,
        orders: &EngineOrders,
    ) -> Result<Vec<ListedAllocation>, String> {
        let names = names.for_dns();
        let orders = orders.requests.iter().map(|order| (order.request, order)).collect();
        let mut listed = Vec::new();
        for namespace in self.namespaces.values_mut() {
            let part = namespace.list(&names, &orders).await.map_err(|error| error.to_string())?;
            listed.extend_from_slice(part);
        }
        self.add_unlisted(&names, &orders, &mut listed);
        Ok(listed)
    }

    async fn submit(
        &mut self,
        names: &RequestNames,
        order: &RequestOrder,
        excluded: &[String],
    ) -> Submission {
        if order.pod.as_ref().is_some_and(|pod| dependents::names_token(&pod.options)) {
            let why = format!("no job may use a Secret whose name begins with `{SECRET_PREFIX}`");
            return Submission::Refused(Obstacle::Permanent, why);
        }
        let claim = self.settings.options.shared_claim.as_ref();
        if let Some(claim) = claim.filter(|claim| shared_claim::is_named(claim, order)) {
            let why =
                format!("no job may use the claim `{claim}`, which has the files of all jobs");
            return Submission::Refused(Obstacle::Permanent, why);
        }
        let Some(scope) = self.settings.tenants.scope_of(order) else {
            let why = "the engine's settings per account need `federation upgrade finalize`";
            return Submission::Refused(Obstacle::Stalled, why.into());
        };
        let names = names.for_dns();
        let Some(manifest) = self.settings.manifest(&scope, &names, order) else {
            return Submission::Refused(
                Obstacle::Stalled,
                "the engine has no --guest-template".into(),
            );
        };
        if config_maps::are_missing(order) {
            let why = "its ConfigMaps follow when earlier pods have started";
            return Submission::Deferred(Some(Obstacle::Limit), why.into());
        }
        let auth_file = self.settings.tenants.auth_file(&scope);
        let image = match self.images.poll(order, &scope, auth_file) {
            Ok(image) => image,
            Err(answer) => return answer,
        };
        let namespace =
            self.namespaces.get_mut(manifest.namespace).expect("every namespace has an entry");
        Box::pin(namespace.submit(Manifest { excluded, image: image.as_ref(), ..manifest })).await
    }

    async fn deliver(
        &mut self,
        names: &RequestNames,
        orders: &EngineOrders,
    ) -> Option<BTreeSet<NodeRequestId>> {
        let settings = &self.settings;
        settings.options.shared_claim.as_ref()?;
        let names = names.for_dns();
        let due = orders.requests.iter().filter(|order| order.delivery.is_some());
        let due: Vec<RequestOrder> = due.map(shared_claim::order_of_delivery).collect();
        let mut finished = BTreeSet::new();
        for (name, namespace) in &mut self.namespaces {
            let all = due.iter().filter_map(|order| {
                settings.manifest(&settings.tenants.scope_of(order)?, &names, order)
            });
            let here = all.filter(|manifest| manifest.namespace == name).collect();
            match Box::pin(namespace.deliver(&names, orders, here)).await {
                Ok(requests) => finished.extend(requests),
                Err(error) => tracing::warn!(
                    namespace = name, %error,
                    "cannot manage deliveries; their files stay in the claim until a retry succeeds"
                ),
            }
        }
        Some(finished)
    }

    async fn cancel(&mut self, _: &RequestNames, which: &Cancellation) {
        // Names are unique, so there are no duplicates. The Job is deleted with its request.
        if which.only_if_pending {
            return;
        }
        let Some((namespace, job)) = which.id.split_once('/') else { return };
        let Some(namespace) = self.namespaces.get(namespace) else { return };
        if let Err(error) = namespace.delete(job).await {
            tracing::warn!(
                job = which.id, %error,
                "cannot delete a Kubernetes Job; it may hold cluster resources until a retry \
                 succeeds"
            );
        }
    }
}
