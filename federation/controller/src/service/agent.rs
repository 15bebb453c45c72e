//! Handles node reports: an agent sends the state of its node and receives its orders.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use fabric_quic::identity::Identity;
use federation_core::{
    Command, KeyCheck, KeyHolder, Leader, RecordKey, RetireNodeKeys, State, check_node_key,
    older_node_keys,
};
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::gpu::GpuReport;
use specs::id::{LeaseId, NodeId, Revision};
use specs::unit::Millis;
use specs::wire::agent::{NodeOrders, NodeReport};
use specs::wire::client::KeyKind;

use crate::access::authenticate::refused_node;
use crate::access::list_holders::ListHolder;
use crate::access::{audited, list_exchange, sealing};
use crate::reachability::protocol_alarms::Counterpart;
use crate::request::{ClientRequest, decode};
use crate::service::node_proofs::check_proofs;
use crate::service::{peer, request_tokens, site};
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
    let mut report: NodeReport = decode(&request.body)?;
    let is_own = matches!(&request.caller, Identity::Agent { node, .. } if *node == report.node);
    if !is_own {
        let message = format!("{} may not speak for node {}", request.caller, report.node);
        return Err(Fault::new(FaultCode::Forbidden, message));
    }
    check_proofs(shared, request, &mut report)?;
    let mut state = shared.confirm_for_agent().await?;
    // The key may have been revoked while leadership was confirmed.
    check_key(&state, request, &report.node)?;
    let commands = handle_report(shared, &state, &report)?;
    if !commands.is_empty() {
        shared.propose_for_agent(&commands).await?;
        // The commit has confirmed the leadership again, and is applied.
        state = shared.group.state();
    }
    // Not a conflict: that would end the agent of a node that was just renamed.
    if !state.nodes.contains(&report.node) {
        return Err(site::no_node(&report.node));
    }
    let orders = shared.with_leader(|leader, now| {
        let mut orders = leader.node_orders(now, &state, &report)?;
        if let Some(channel) = &request.channel {
            leader.lengthen_report_interval(now, &report, &mut orders);
            channel.record_orders(
                now,
                if orders.hold { Revision(0) } else { orders.revision },
                orders.spread > Millis::ZERO,
            );
        }
        Some(orders)
    })?;
    let mut orders = orders.ok_or_else(|| {
        Fault::new(FaultCode::Conflict, "another instance of the agent has reported meanwhile")
    })?;
    check_key(&state, request, &report.node)?;
    record_key(shared, &state, request, &report.node).await?;
    orders.postpones_dials |= shared.wakeups.has_backlog();
    add_gang_keys(shared, &state, &mut orders)?;
    request_tokens::add_to(shared, &state, &mut orders);
    sealing::open_for_node(shared, &mut orders);
    let mut orders = orders.encode();
    let holder = ListHolder::Node(report.node);
    list_exchange::append_to_orders(shared, &state, holder, &request.body, &mut orders);
    Ok(orders.into())
}

/// Passes the report to the leader, and stores the details of the burn-ins that it newly accepts.
fn handle_report(
    shared: &Shared,
    state: &State,
    report: &NodeReport,
) -> Result<Vec<Command>, Fault> {
    let at = shared.env.clock.wall();
    let node = &report.node;
    let mut gpus: Vec<&GpuReport> = report.health.iter().collect();
    let mut homes = BTreeSet::new();
    let commands = shared.with_leader(|leader, now| {
        gpus.retain(|gpu| !has_result(leader, node, gpu));
        let commands = leader.handle_node_report(now, at, state, report);
        gpus.retain(|gpu| has_result(leader, node, gpu));
        if leader.take_network_news() {
            shared.plan.notify_one();
        }
        homes = leader.take_homes_with_news();
        commands
    })??;
    for home in &homes {
        shared.peer_link(home).wakeup.notify_one();
    }
    for gpu in gpus {
        let Some(result) = gpu.latest_result() else { continue };
        let mut details = shared.burn_in_details.lock();
        if let Err(error) = details.store(&shared.local.dir, node, gpu.health.index, result) {
            tracing::debug!(%error, %node, "the details of a burn-in are not stored");
        }
    }
    Ok(commands)
}

fn has_result(leader: &Leader, node: &NodeId, gpu: &GpuReport) -> bool {
    let Some(reported) = gpu.latest_result() else { return false };
    leader.last_burn_in(node, gpu.health.index).is_some_and(|known| known.is_same_run(reported))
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

/// Adds the key with which the nodes of a gang, or of a pair, authenticate each other.
fn add_gang_keys(shared: &Shared, state: &State, orders: &mut NodeOrders) -> Result<(), Fault> {
    for order in &mut orders.leases {
        let Some(launch) = order.launch.as_mut().filter(|it| !it.hosts.is_empty()) else {
            continue;
        };
        let attempt =
            format!("gang key of {} {} {} {}", order.lease, order.home, order.job, order.epoch);
        launch.gang_key = derive_key(shared, state, order.lease, &attempt)?;
    }
    if let Some(pair) = &mut orders.pair {
        let purpose =
            format!("pair key of {} {} {}", pair.id.reign, pair.id.number, pair.hosts.join(" "));
        pair.key = Blob(shared.env.crypto.hmac(&shared.pair_secret, purpose.as_bytes()).to_vec());
    }
    Ok(())
}

/// The key follows from the private key that the site had when the lease began. Every leader
/// computes it, also for a node that starts after a rotation, and none stores it.
fn derive_key(
    shared: &Shared,
    state: &State,
    lease: LeaseId,
    purpose: &str,
) -> Result<Blob, Fault> {
    let crypto = &shared.env.crypto;
    let ring = shared.key_ring();
    let number = state.authority.former.partition_point(|key| key.last_lease < lease);
    let Some(authority) = ring.all().get(number) else {
        return Err(Fault::new(FaultCode::Busy, "the leader lacks the site's new key"));
    };
    Ok(Blob(crypto.hmac(&crypto.sha256(authority.private_key()), purpose.as_bytes()).to_vec()))
}
