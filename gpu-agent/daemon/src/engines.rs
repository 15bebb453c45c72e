//! The processes that go with the clusters of `gpu-agent-engines`: the engine's daemon, the agent of
//! a temporary node, and the delivery of what such a node has left.

mod daemon;
pub mod delivery;
mod pod_agent;
mod slurm_agent;
mod temporary;

pub use daemon::{EngineOptions, run};
pub use gpu_agent_engines::{Cluster, EntryPoints, NodeOptions, RequestNames};

/// Namespaces of Kubernetes as a source of nodes.
pub mod kubernetes {
    pub use gpu_agent_engines::kubernetes::{
        AccountSetting, AmountPerGpu, Kubernetes, KubernetesOptions, install_agent, share_secret,
    };

    pub use super::pod_agent::run_pod;
}

/// A Slurm cluster as a source of nodes.
pub mod slurm {
    pub use gpu_agent_engines::slurm::{AccountUser, Slurm, SlurmOptions};

    pub use super::slurm_agent::run_node;
}
