//! Hollow agents: one process that plays thousands of nodes, to test a site at its real size.
//!
//! The runner, the health state machine, the link, certificates and signatures are those of a real
//! agent, and each node has a UDP socket of its own. Processes, GPUs, isolation and the disk are
//! simulated. Nothing is stored, so the nodes end with the process.
//!
//! Deliberately absent: images, the files of jobs, reboots, renames and the renewal of certificates.

mod action;
mod agent;
mod attempt_log;
mod attempts;
mod command;
mod control;
mod fleet;
mod gpus;
mod machine;
mod status;

use std::collections::BTreeMap;
use std::sync::Arc;

use fabric_quic::env::Env;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use gpu_agent_machine::error;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use specs::fault::{Fault, FaultCode};
use specs::id::NodeId;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::link::enrol;
use crate::metrics::Metrics;
pub use action::HollowAction;
use attempt_log::AttemptLog;
pub use control::send_action;
use fleet::Fleet;
pub use fleet::HollowOptions;
use status::{FleetCounters, NodeStatus};

/// Most nodes of one process. Each takes an ephemeral port.
const NODES_MAX: u32 = 25_000;
/// Most nodes that enrol at once. Each has a second socket meanwhile.
const ENROLMENTS_MAX: usize = 128;
const TURNS_PER_PASS: usize = 8;
/// The file descriptors that a process needs besides one for each node.
const SPARE_DESCRIPTORS: u64 = 512;

/// Runs the nodes until `shutdown` completes.
///
/// # Errors
/// The options are invalid, the limit of open files is too low, or the site refuses a node.
pub async fn run(
    env: Env,
    options: HollowOptions,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Fault> {
    let names = node_names(&options)?;
    raise_descriptor_limit(names.len())?;
    let listener = options.control.as_deref().map(control::ControlSocket::bind).transpose()?;
    let fleet = Arc::new(Fleet {
        env: env.clone(),
        attempt_log: AttemptLog::open(options.attempt_log.as_deref())?,
        options,
        metrics: Metrics::new().map_err(error::internal)?,
        enrolments: Semaphore::new(ENROLMENTS_MAX),
        turns: Semaphore::new(TURNS_PER_PASS),
        counters: FleetCounters::default(),
    });
    let mut nodes = BTreeMap::new();
    let mut failures = FuturesUnordered::new();
    for name in names {
        let (actions, receiver) = mpsc::channel(control::ACTIONS_QUEUED_MAX);
        let (fail, failure) = oneshot::channel();
        let status = Arc::new(NodeStatus::default());
        let machine = machine::run(fleet.clone(), name.clone(), status.clone(), receiver);
        env.spawn(async move { drop(fail.send(machine.await)) });
        failures.push(failure);
        nodes.insert(name, control::NodeHandle { actions, status });
    }
    tokio::select! {
        () = shutdown => Ok(()),
        Some(Ok(Err(fault))) = failures.next() => Err(fault),
        () = control::serve(listener.as_ref(), &fleet, &nodes) => Ok(()),
    }
}

fn node_names(options: &HollowOptions) -> Result<Vec<NodeId>, Fault> {
    let pattern = &options.nodes;
    if pattern.to_string().contains('*') {
        return Err(error::invalid_argument(format!("`{pattern}` does not name each node"))
            .with_hint("use ranges instead of `*`, as in 'dgx[0001-1250]'"));
    }
    let texts = pattern.expand(NODES_MAX).ok_or_else(|| {
        error::invalid_argument(format!("`{pattern}` names more than {NODES_MAX} nodes"))
            .with_hint("use ranges, as in 'dgx[0001-1250]', and several processes for more nodes")
    })?;
    let mut names = Vec::new();
    for text in texts {
        let name = NodeId::new(&text).map_err(|why| error::invalid_argument(why.to_string()))?;
        enrol::node_of(&options.token, Some(&name), "").map_err(|fault| {
            fault.with_hint(format!("make a token with `federation node add '{pattern}'`"))
        })?;
        names.push(name);
    }
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

fn raise_descriptor_limit(nodes: usize) -> Result<(), Fault> {
    let needed = nodes as u64 + SPARE_DESCRIPTORS;
    let maximum = getrlimit(Resource::Nofile).maximum;
    if let Some(limit) = maximum.filter(|limit| *limit < needed) {
        let message = format!("{nodes} nodes need {needed} open files, and the limit is {limit}");
        return Err(Fault::new(FaultCode::InvalidArgument, message)
            .with_hint("raise it with `ulimit -Hn`, or divide the nodes among several processes"));
    }
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).map_err(error::internal)
}
