//! Calls of the API server, with a timeout.

use std::error::Error;
use std::fmt::Debug;

use fabric_quic::env::Env;
use gpu_agent_machine::error;
use k8s_openapi::NamespaceResourceScope;
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use kube::core::Status;
use kube::{Client, Resource};
use serde::Serialize;
use serde::de::DeserializeOwned;
use specs::fault::Fault;
use specs::unit::Millis;

const TIMEOUT: Millis = Millis(30_000);
const TOO_MANY_REQUESTS: u16 = 429;
const OBJECTS_PER_PAGE: u32 = 250;
/// The grace period of a pod that the engine deletes.
pub(super) const DELETION_SECONDS: u32 = 30;

#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error("Kubernetes refuses: {}", .0.message)]
    Refused(Box<Status>),
    /// The call may have taken effect.
    #[error("the API server fails: {0}")]
    Failed(String),
    /// The call may have taken effect.
    #[error("the API server does not answer: {0}")]
    NoAnswer(String),
}

/// A kind of object that belongs to a namespace.
pub(super) trait Namespaced:
    Resource<Scope = NamespaceResourceScope, DynamicType = ()>
    + Clone
    + Debug
    + Serialize
    + DeserializeOwned
{
}

impl<K> Namespaced for K where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned
{
}

/// The calls for the objects of one namespace.
pub(super) struct NamespaceApi {
    pub env: Env,
    pub client: Client,
    pub name: String,
}

impl NamespaceApi {
    pub(super) async fn list<K: Namespaced>(&self, which: &ListParams) -> Result<Vec<K>, ApiError> {
        let api = self.api::<K>();
        let mut which = which.clone().limit(OBJECTS_PER_PAGE);
        let mut objects = Vec::new();
        loop {
            let page = call(&self.env, api.list(&which)).await?;
            objects.extend(page.items);
            which.continue_token = page.metadata.continue_.filter(|token| !token.is_empty());
            if which.continue_token.is_none() {
                return Ok(objects);
            }
        }
    }

    /// Checks the right to list.
    pub(super) async fn try_list<K: Namespaced>(&self) -> Result<(), ApiError> {
        call(&self.env, self.api::<K>().list(&ListParams::default().limit(1))).await.map(drop)
    }

    /// Returns none if the object exists already.
    pub(super) async fn create<K: Namespaced>(&self, object: &K) -> Result<Option<K>, ApiError> {
        self.post(&PostParams::default(), object).await
    }

    pub(super) async fn dry_run<K: Namespaced>(&self, object: &K) -> Result<(), ApiError> {
        self.post(&PostParams { dry_run: true, field_manager: None }, object).await.map(drop)
    }

    /// An object that does not exist is no error.
    pub(super) async fn delete<K: Namespaced>(&self, name: &str) -> Result<(), ApiError> {
        let how = DeleteParams::background().grace_period(DELETION_SECONDS);
        match call(&self.env, self.api::<K>().delete(name, &how)).await {
            Err(ApiError::Refused(status)) if status.is_not_found() => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    async fn post<K: Namespaced>(
        &self,
        how: &PostParams,
        object: &K,
    ) -> Result<Option<K>, ApiError> {
        match call(&self.env, self.api::<K>().create(how, object)).await {
            Err(ApiError::Refused(status)) if status.is_already_exists() => Ok(None),
            created => created.map(Some),
        }
    }

    pub(super) fn api<K: Namespaced>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.name)
    }
}

/// A client with the credentials of `KUBECONFIG`, `~/.kube/config` or the pod's service account.
pub(super) async fn client() -> Result<Client, Fault> {
    let config = Box::pin(kube::Config::infer()).await.map_err(kube::Error::InferConfig);
    // `HTTPS_PROXY` is meant for registries. This client supports no proxy, and would refuse it.
    let client = config.and_then(|mut config| {
        if ["HTTPS_PROXY", "https_proxy"].iter().any(|name| std::env::var_os(name).is_some()) {
            config.proxy_url = None;
        }
        Client::try_from(config)
    });
    client.map_err(|why| {
        error::invalid_argument(format!("cannot find the credentials for Kubernetes: {why}"))
            .with_hint("set KUBECONFIG, or run in a pod with a service account")
    })
}

pub(super) async fn call<T>(
    env: &Env,
    request: impl Future<Output = kube::Result<T>>,
) -> Result<T, ApiError> {
    let Ok(answer) = env.timeout(TIMEOUT, Box::pin(request)).await else {
        return Err(ApiError::NoAnswer(format!("{} s have passed", TIMEOUT.0 / 1_000)));
    };
    answer.map_err(|error| {
        let kube::Error::Api(status) = error else {
            let causes = std::iter::successors(Some(&error as &dyn Error), |it| (*it).source());
            return ApiError::NoAnswer(causes.last().map(ToString::to_string).unwrap_or_default());
        };
        let is_final = (400..500).contains(&status.code) && status.code != TOO_MANY_REQUESTS;
        if is_final { ApiError::Refused(status) } else { ApiError::Failed(status.message) }
    })
}
