//! Creates and deletes the Jobs that deliver from the shared claim of one namespace.

use std::collections::BTreeSet;

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use kube::api::ListParams;
use specs::id::NodeRequestId;
use specs::wire::engine::EngineOrders;

use super::JobNamespace;
use crate::RequestNames;
use crate::delivery::NEEDS_EXIT_FLAG;
use crate::kubernetes::advice::NamespaceNeed;
use crate::kubernetes::api::ApiError;
use crate::kubernetes::manifest::Manifest;
use crate::kubernetes::shared_claim::{DELIVERY_LABEL, DELIVERY_SUFFIX};

impl JobNamespace {
    /// `wanted` has the deliveries that the site orders here. Returns the finished ones.
    pub(in crate::kubernetes) async fn deliver(
        &mut self,
        names: &RequestNames,
        orders: &EngineOrders,
        mut wanted: Vec<Manifest<'_>>,
    ) -> Result<BTreeSet<NodeRequestId>, ApiError> {
        let mut finished = BTreeSet::new();
        if wanted.is_empty() && !self.may_have_deliveries {
            self.advice.record(NamespaceNeed::Deliveries, &Ok(()));
            return Ok(finished);
        }
        let which = ListParams::default().labels(&format!("{DELIVERY_LABEL}={}", names.stem()));
        let jobs = self.api.list::<Job>(&which).await?;
        self.may_have_deliveries = !jobs.is_empty() || !wanted.is_empty();
        for job in &jobs {
            let name = job.name_any();
            let request = name.strip_suffix(DELIVERY_SUFFIX).and_then(|name| names.request(name));
            let Some(request) = request else { continue };
            wanted.retain(|manifest| manifest.order.request != request);
            finished.extend(has_condition(job, "Complete").then_some(request));
            let order = orders.requests.iter().find(|order| order.request == request);
            let is_proved = order.and_then(|it| it.delivery).is_some_and(|it| !it.needs_exit);
            if order.is_none() || (is_proved && needs_exit(job)) || has_condition(job, "Failed") {
                self.delete(&name).await?;
            }
        }
        for manifest in wanted {
            let request = manifest.order.request;
            tracing::info!(%request, "starting a delivery");
            let prepared = self.prepare(manifest).await.map_err(ApiError::Failed)?;
            let created = match prepared.admission {
                // The Job may lack the settings for Pod Security.
                Err(error @ (ApiError::Failed(_) | ApiError::NoAnswer(_))) => return Err(error),
                admission @ (Ok(()) | Err(ApiError::Refused(_))) => {
                    self.api.create(&*prepared.job).await.and(admission)
                }
            };
            self.advice.record(NamespaceNeed::Deliveries, &created);
        }
        Ok(finished)
    }
}

fn has_condition(job: &Job, kind: &str) -> bool {
    let mut conditions = job.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|it| it.type_ == kind && it.status == "True")
}

fn needs_exit(job: &Job) -> bool {
    let pod = job.spec.iter().flat_map(|spec| &spec.template.spec);
    let containers = pod.flat_map(|pod| &pod.containers);
    containers.flat_map(|it| it.args.iter().flatten()).any(|word| word == NEEDS_EXIT_FLAG)
}
