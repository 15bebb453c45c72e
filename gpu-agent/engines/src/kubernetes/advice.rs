//! What the operator should change in one namespace.

use std::collections::BTreeMap;

use specs::wire::engine::EngineAdvice;

use super::api::ApiError;

/// Something that the engine needs from a namespace.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NamespaceNeed {
    Listing,
    Admission,
    Secrets,
    Events,
    Services,
    NetworkPolicies,
    PodDeletion,
    PodWatch,
    Deliveries,
}

pub(super) struct NamespaceAdvice {
    namespace: String,
    unmet: BTreeMap<NamespaceNeed, EngineAdvice>,
}

impl NamespaceAdvice {
    pub(super) fn new(namespace: String) -> Self {
        Self { namespace, unmet: BTreeMap::new() }
    }

    /// Records the result of the last call that had this need.
    pub(super) fn record<T>(&mut self, need: NamespaceNeed, result: &Result<T, ApiError>) {
        let error = match result {
            Ok(_) => return drop(self.unmet.remove(&need)),
            Err(ApiError::NoAnswer(_)) => return,
            Err(error @ (ApiError::Refused(_) | ApiError::Failed(_))) => error,
        };
        let problem = format!("in the namespace {}, {} ({error})", self.namespace, need.effect());
        let remedy = need.remedy();
        if !self.lacks(need) {
            tracing::warn!(problem, remedy, "a call to Kubernetes failed; the engine continues");
        }
        self.unmet.insert(need, EngineAdvice { problem, remedy: remedy.into() });
    }

    pub(super) fn lacks(&self, need: NamespaceNeed) -> bool {
        self.unmet.contains_key(&need)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &EngineAdvice> {
        self.unmet.values()
    }
}

impl NamespaceNeed {
    fn effect(self) -> &'static str {
        match self {
            Self::Listing | Self::NetworkPolicies => "no job starts",
            Self::Admission => "jobs may not start",
            Self::Deliveries => "the files of an ended pod are not delivered",
            Self::Secrets => "whoever reads Jobs or Pods sees enrolment tokens",
            Self::Events => "the engine cannot tell why a volume is not mounted",
            Self::Services => "the pods of a gang cannot resolve each other's names",
            Self::PodDeletion => "a pod has outlived its Job",
            Self::PodWatch => "the job of a deleted pod may wait for a node lease",
        }
    }

    pub(super) fn remedy(self) -> &'static str {
        match self {
            Self::Listing => {
                "check the namespace's name, and allow the engine to create, list and delete Jobs and Pods"
            }
            Self::Admission => {
                "check the namespace's policies and webhooks, and the engine's Role, flags and template"
            }
            Self::Deliveries => "let its quotas and policies admit a pod with 1 CPU and 1 GiB",
            Self::Secrets => "allow `create` on `secrets` in the engine's Role",
            Self::Events => "allow `list` on `events` in the engine's Role",
            Self::Services => "allow `create` on `services` in the engine's Role",
            Self::NetworkPolicies => "allow `create` on `networkpolicies` in the engine's Role",
            Self::PodWatch => "allow `watch` on `pods` in the engine's Role",
            Self::PodDeletion => "allow `delete` on `pods` in the engine's Role",
        }
    }
}
