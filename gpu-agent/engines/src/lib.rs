//! The clusters from which an engine requests temporary nodes: Slurm and Kubernetes.
//! `specs/decisions/engines.md` describes the protocol.
//!
//! ```text
//!   leader ◀─reports, orders─▶ engine ──submit, list, cancel──▶ cluster
//!     ▲                                                           │ starts
//!     └────────────────reports, orders───────────────────▶ temporary agent
//! ```
//!
//! Deliberately absent: jobs. A cluster never sees one, and an engine never runs one. The
//! engine's link to the site and the temporary agent are in `gpu-agent-daemon`.

pub mod allocation;
pub mod delivery;
mod entry_points;
pub mod kubernetes;
pub mod node_folders;
pub mod slurm;

use std::collections::BTreeSet;

use gpu_agent_core::allocations::{Cancellation, ListedAllocation, Submission};
use gpu_agent_machine::data_dir::config::Declared;
use specs::id::{NodeId, NodeRequestId, SiteId};
use specs::wire::engine::{EngineAdvice, EngineDescription, EngineOrders, RequestOrder};

pub use allocation::NodeOptions;
pub use entry_points::EntryPoints;

/// Most characters of the site's and of the engine's name in a DNS label. The label of a pod adds
/// two numbers, and has at most 63.
const DNS_PART_MAX: usize = 8;

/// A source of nodes. The engine calls one method at a time.
pub trait Cluster {
    fn description(&self) -> EngineDescription;

    /// What `federation doctor` tells the operator. The engine asks after each listing.
    fn advice(&self) -> Vec<EngineAdvice> {
        Vec::new()
    }

    /// All allocations with the engine's names, the oldest first.
    ///
    /// # Errors
    /// Why the cluster gave no complete answer.
    fn list(
        &mut self,
        names: &RequestNames,
        orders: &EngineOrders,
    ) -> impl Future<Output = Result<Vec<ListedAllocation>, String>>;

    /// Asks for an allocation that avoids the `excluded` machines, and starts a temporary agent on
    /// each of its nodes.
    fn submit(
        &mut self,
        names: &RequestNames,
        order: &RequestOrder,
        excluded: &[String],
    ) -> impl Future<Output = Submission>;

    /// Starts the deliveries that the orders name, and cleans up after deleted requests. Returns the
    /// requests whose delivery has finished, or none if the engine has no shared storage.
    fn deliver(
        &mut self,
        names: &RequestNames,
        orders: &EngineOrders,
    ) -> impl Future<Output = Option<BTreeSet<NodeRequestId>>>;

    /// The next listing shows whether this has worked.
    fn cancel(&mut self, names: &RequestNames, which: &Cancellation) -> impl Future<Output = ()>;
}

/// The names of an engine's allocations in its cluster.
#[derive(Debug, Clone)]
pub struct RequestNames {
    engine: NodeId,
    prefix: String,
    dns_prefix: String,
}

impl RequestNames {
    /// `digest` distinguishes the engines of sites that have the same name.
    pub fn new(site: &SiteId, engine: &NodeId, digest: &[u8]) -> Self {
        let digest = hex::encode(digest);
        let prefix = format!("spillway-{site}-{engine}-{digest}-");
        let [short_site, short_engine] = [site.as_str(), engine.as_str()].map(|name| {
            let allowed = name.chars().filter(char::is_ascii_alphanumeric).take(DNS_PART_MAX);
            allowed.collect::<String>().to_lowercase()
        });
        let dns_prefix = format!("spillway-{short_site}-{short_engine}-{digest}-");
        Self { engine: engine.clone(), prefix, dns_prefix }
    }

    /// Names that are valid DNS labels.
    fn for_dns(&self) -> Self {
        Self { prefix: self.dns_prefix.clone(), ..self.clone() }
    }

    /// What all names have in common.
    fn stem(&self) -> &str {
        self.prefix.trim_end_matches('-')
    }

    fn name(&self, request: NodeRequestId) -> String {
        format!("{}{request}", self.prefix)
    }

    /// None for the name of another allocation.
    fn request(&self, name: &str) -> Option<NodeRequestId> {
        let request = NodeRequestId(name.strip_prefix(&self.prefix)?.parse().ok()?);
        (self.name(request) == name).then_some(request)
    }
}

fn advice_without_storage(flag: &str) -> EngineAdvice {
    EngineAdvice {
        problem: "results and checkpoints are lost if an allocation ends before their delivery"
            .into(),
        remedy: format!("if the cluster has shared storage, start the engine with {flag}"),
    }
}

/// The arguments that tell a temporary agent about its GPUs.
fn gpu_arguments(order: &RequestOrder, declared: Option<&Declared>) -> Vec<String> {
    let mut words = vec![format!("--gpus={}", order.shape.gpus_per_node)];
    words.extend(declared.map(|declared| format!("--class={}", declared.class)));
    words.extend(order.burn_in.map(|tier| format!("--burn-in={tier}")));
    words
}
