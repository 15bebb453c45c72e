//! Handles node reports: an agent sends the state of its node and receives its orders.

use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::identity::Identity;
use federation_core::{
    Command, KeyCheck, KeyHolder, RecordKey, RetireNodeKeys, State, check_node_key, older_node_keys,
};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::gpu::{GpuHealth, GpuReport, GpuState, HealthProof, ProofSummary, SignedProof};
use specs::id::{GpuIndex, NodeId};
use specs::wire::agent::{Inventory, NodeOrders, NodeReport};
use specs::wire::client::KeyKind;

use crate::access::authenticate::refused_node;
use crate::access::list_holders::ListHolder;
use crate::access::{audited, list_exchange, passwords};
use crate::reachability::protocol_alarms::Counterpart;
use crate::service::{ClientRequest, decode, peer, signatures, site};
use crate::shared::Shared;

/// Answers a report: confirms leadership after it has arrived, commits the changes that it implies,
/// and then reads the orders.
pub(crate) async fn report(shared: &Arc<Shared>, request: &ClientRequest) -> Result<Bytes, Fault> {
    let Identity::Agent { node, .. } = &request.caller else {
        return answer(shared, request).await;
    };
    let answer = answer(shared, request).await;
    // A removed or renamed node, or one that was enrolled after the backup of a restored site.
    if answer.as_ref().is_err_and(|fault| fault.code == FaultCode::NotFound) {
        if !shared.group.state().renames.contains(node) {
            shared.alarms.note_unknown_node(shared.env.clock.now(), node);
        }
        return answer;
    }
    peer::update_alarm(shared, Counterpart::Node(node.clone()), answer)
}

async fn answer(shared: &Arc<Shared>, request: &ClientRequest) -> Result<Bytes, Fault> {
    let mut report: NodeReport = decode(request)?;
    let is_own = matches!(&request.caller, Identity::Agent { node, .. } if *node == report.node);
    if !is_own {
        let message = format!("{} may not speak for node {}", request.caller, report.node);
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    check_proofs(shared, &mut report)?;
    let mut state = shared.confirm().await?;
    // The key may have been revoked while leadership was confirmed.
    check_key(&state, request, &report.node)?;
    let at = shared.env.clock.wall();
    let commands =
        shared.with_leader(|leader, now| leader.handle_node_report(now, at, &state, &report))??;
    if !commands.is_empty() {
        shared.propose_all(&commands).await?;
        state = shared.confirm().await?;
    }
    // Not a conflict: that would end the agent of a node that was just renamed.
    if !state.nodes.contains(&report.node) {
        return Err(site::no_node(&report.node));
    }
    let orders = shared.with_leader(|leader, now| leader.node_orders(now, &state, &report))?;
    let mut orders = orders.ok_or_else(|| {
        Fault::new(FaultCode::Conflict, "another life of the agent was heard meanwhile")
    })?;
    check_key(&state, request, &report.node)?;
    record_key(shared, &state, request, &report.node).await?;
    add_gang_keys(shared, &mut orders);
    passwords::open_for_node(shared, &mut orders);
    let mut orders = orders.encode();
    let holder = ListHolder::Node(report.node);
    list_exchange::append_to_orders(shared, &state, holder, &request.body, &mut orders);
    Ok(orders.into())
}

fn check_key(state: &State, request: &ClientRequest, node: &NodeId) -> Result<(), Fault> {
    match request.key_id().map(|key| check_node_key(state, node, key)) {
        Some(KeyCheck::Unknown | KeyCheck::Revoked) => Err(refused_node(state, node)),
        Some(KeyCheck::Known | KeyCheck::Unrecorded) | None => Ok(()),
    }
}

/// Records the key of an agent whose report was accepted, and revokes the keys of the machines
/// that had the name before.
async fn record_key(
    shared: &Shared,
    state: &State,
    request: &ClientRequest,
    node: &NodeId,
) -> Result<(), Fault> {
    let Some(key) = request.key_id() else { return Ok(()) };
    let command = if check_node_key(state, node, key) == KeyCheck::Unrecorded {
        let holder = KeyHolder::Node(node.clone());
        Command::RecordKey(RecordKey {
            holder,
            key,
            kind: KeyKind::FirstUse,
            at: shared.env.clock.wall(),
        })
    } else if !older_node_keys(state, node, key).is_empty() {
        Command::RetireNodeKeys(RetireNodeKeys { node: node.clone(), key })
    } else {
        return Ok(());
    };
    match audited::propose(shared, request, command).await {
        // The next report tries again. The orders must not be withheld for that.
        Err(fault) if fault.code.is_retryable() => Ok(()),
        outcome => outcome.map(drop),
    }
}

/// Adds the key with which the nodes of a gang authenticate each other. It is derived from the
/// site's private key, so every leader computes the same key and none stores it.
fn add_gang_keys(shared: &Shared, orders: &mut NodeOrders) {
    for order in &mut orders.leases {
        let Some(launch) = order.launch.as_mut().filter(|it| !it.hosts.is_empty()) else {
            continue;
        };
        let attempt =
            format!("gang key of {} {} {} {}", order.lease, order.home, order.job, order.epoch);
        let crypto = &shared.env.crypto;
        let site_key = crypto.sha256(shared.authority.private_key());
        launch.gang_key = Blob(crypto.hmac(&site_key, attempt.as_bytes()).to_vec());
    }
}

/// Removes every proof that the node's agent has not signed, or that is for another GPU. A proof
/// that the leader already has is not verified again.
fn check_proofs(shared: &Arc<Shared>, report: &mut NodeReport) -> Result<(), Fault> {
    let node = report.node.clone();
    let known = shared.with_leader(|leader, _| {
        let proofs = report.health.iter().map(|gpu| leader.proof(&node, gpu.health.index).cloned());
        proofs.collect::<Vec<_>>()
    })?;
    for (gpu, known) in report.health.iter_mut().zip(known) {
        gpu.passed = passed_as_proven(gpu);
        let Some(proof) = gpu.proof.as_ref().filter(|proof| known.as_ref() != Some(*proof)) else {
            continue;
        };
        if let Err(why) = check_proof(shared, &node, &report.inventory, gpu.health.index, proof) {
            tracing::warn!(%node, gpu = %gpu.health.index, why, "a proof does not hold");
            let why = format!("its proof does not hold: {why}");
            gpu.health = GpuHealth::new(gpu.health.index, GpuState::Discovered, why);
            gpu.proof = None;
            gpu.passed = None;
        }
    }
    Ok(())
}

/// The reported summary of a proof, if it matches the signed proof.
fn passed_as_proven(gpu: &GpuReport) -> Option<ProofSummary> {
    let passed = gpu.passed?;
    let signed = HealthProof::decode(&gpu.proof.as_ref()?.body.0).ok()?;
    (signed.tier == passed.tier && signed.passed_at == passed.at).then_some(passed)
}

fn check_proof(
    shared: &Shared,
    node: &NodeId,
    inventory: &Inventory,
    index: GpuIndex,
    proof: &SignedProof,
) -> Result<(), String> {
    signatures::check(&shared.env, &shared.trust, &shared.site, node, proof)?;
    let statement = HealthProof::decode(&proof.body.0).map_err(|error| error.to_string())?;
    let info = inventory.gpus.iter().find(|gpu| gpu.index == index);
    let is_same = info.is_some_and(|info| !info.uuid.is_empty() && info.uuid == statement.uuid);
    if statement.site != shared.site
        || statement.node != *node
        || statement.index != index
        || !is_same
    {
        return Err(format!(
            "it is of GPU {} ({}) of {}",
            statement.index, statement.uuid, statement.node
        ));
    }
    if statement.tier.proves() {
        Ok(())
    } else {
        Err(format!("{} proves too little", statement.tier))
    }
}

#[cfg(test)]
mod tests {
    use specs::codec::Blob;
    use specs::gpu::BurnInTier;
    use specs::unit::{Millis, Timestamp};

    use super::*;

    fn proof(tier: BurnInTier, passed_at: u64) -> SignedProof {
        let statement = HealthProof {
            site: "berlin".parse().unwrap(),
            node: "b1".parse().unwrap(),
            index: GpuIndex(0),
            uuid: "GPU-a".into(),
            product: "NVIDIA H200".into(),
            tier,
            kernels: Blob(vec![1]),
            passed_at: Timestamp(passed_at),
            valid_for: Millis(7),
            agent: "0.1.0".into(),
            baseline: String::new(),
        };
        let signature = Blob::default();
        let certificate = Blob::default();
        SignedProof { body: Blob(statement.encode()), signature, certificate }
    }

    #[test]
    fn a_summary_is_accepted_only_if_it_matches_its_proof() {
        let summary = |proof, tier, at| {
            let health = GpuHealth::new(GpuIndex(0), GpuState::Healthy, "");
            let passed = Some(ProofSummary { tier, at: Timestamp(at), ago: Millis(5) });
            let due = None;
            let last = None;
            passed_as_proven(&GpuReport { health, proof, due, last, passed, earlier: None })
        };
        let t2 = BurnInTier::T2;
        let t3 = BurnInTier::T3;
        let kept = summary(Some(proof(t2, 9)), t2, 9);
        assert_eq!(kept, Some(ProofSummary { tier: t2, at: Timestamp(9), ago: Millis(5) }));
        assert_eq!(summary(Some(proof(t2, 9)), t3, 9), None, "a better tier than was signed");
        assert_eq!(summary(Some(proof(t2, 9)), t2, 10), None, "a later time than was signed");
        assert_eq!(summary(None, t2, 9), None, "without a proof");
        let body = Blob(b"no proof".to_vec());
        let broken = SignedProof { body, ..proof(t2, 9) };
        assert_eq!(summary(Some(broken), t2, 9), None);
    }
}
