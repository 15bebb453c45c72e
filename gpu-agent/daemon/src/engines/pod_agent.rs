//! Starts the temporary agent of a pod.

use std::env;
use std::sync::atomic::{AtomicBool, Ordering};

use fabric_quic::env::Env;
use gpu_agent_engines::allocation::{Allocation, NodeOptions, TemporaryOptions, variable};
use gpu_agent_engines::kubernetes::pod::{
    ADDRESS_VARIABLE, MACHINE_VARIABLE, NAME_VARIABLE, TERMINATION_TEXT,
};
use specs::fault::{Fault, FaultCode};
use specs::job::pod::{AGENT_FOLDER, INDEX_VARIABLE};

use super::temporary;

/// # Errors
/// This is not the pod of an engine, the agent cannot start, or Kubernetes has ended the pod.
pub async fn run_pod(
    env: Env,
    options: NodeOptions,
    terminated: impl Future<Output = ()>,
) -> Result<(), Fault> {
    let options = TemporaryOptions {
        node: options.node(INDEX_VARIABLE)?,
        token: options.token,
        machine: variable(MACHINE_VARIABLE)?,
        address: Some(variable(ADDRESS_VARIABLE)?),
        allocation_id: variable(NAME_VARIABLE).ok(),
        parent: AGENT_FOLDER.into(),
        input_cache: options.input_cache,
        allocation: Allocation {
            devices: devices(options.gpus),
            class: options.class,
            burn_in: options.burn_in,
            shared_stem: options.shared_stem,
            kill_wait: options.kill_wait,
            expires_at: None,
            is_pod: true,
            entry_points: options.entry_points,
        },
    };
    let is_terminated = AtomicBool::new(false);
    let terminated = async {
        terminated.await;
        is_terminated.store(true, Ordering::Relaxed);
    };
    temporary::run(env, options, terminated).await?;
    // The kubelet drops the reason of an eviction if the container exits with 0.
    if is_terminated.load(Ordering::Relaxed) {
        return Err(Fault::new(FaultCode::Conflict, TERMINATION_TEXT));
    }
    Ok(())
}

/// A container sees only its own GPUs, unless it is privileged. The device plugin may name them.
fn devices(count: usize) -> Vec<String> {
    let named = env::var("NVIDIA_VISIBLE_DEVICES").unwrap_or_default();
    let uuids: Vec<String> =
        named.split(',').filter(|it| it.starts_with("GPU-")).map(String::from).collect();
    if uuids.len() == count { uuids } else { (0..count).map(|index| index.to_string()).collect() }
}
