//! One hollow machine: it enrols, and starts an agent whenever it has power.

use std::sync::Arc;

use fabric_quic::env::PoweredEnv;
use fabric_quic::pki::KeyRequest;
use gpu_agent_machine::error;
use specs::fault::Fault;
use specs::id::NodeId;
use tokio::sync::mpsc;

use super::action::HollowAction;
use super::agent::{HollowAgent, HollowDisk};
use super::fleet::Fleet;
use super::status::NodeStatus;
use crate::link::enrol;
use crate::link::spread::Spread;

/// Runs until the process ends.
///
/// # Errors
/// The site refuses the node, or it gets no socket.
pub(super) async fn run(
    fleet: Arc<Fleet>,
    name: NodeId,
    status: Arc<NodeStatus>,
    mut actions: mpsc::Receiver<HollowAction>,
) -> Result<(), Fault> {
    let mut disk = enrol_node(&fleet, &name).await.map_err(|fault| of_node(&name, fault))?;
    loop {
        let agent = HollowAgent::start(fleet.clone(), status.clone(), disk);
        let mut agent = Box::new(agent.map_err(|fault| of_node(&name, fault))?);
        let mut action = agent.run(&mut actions).await.map_err(|fault| of_node(&name, fault))?;
        disk = agent.power_off();
        while action != HollowAction::Restart {
            let Some(next) = actions.recv().await else { return Ok(()) };
            disk.is_sick |= next == HollowAction::Sicken;
            action = next;
        }
    }
}

fn of_node(name: &NodeId, fault: Fault) -> Fault {
    Fault { message: format!("{name}: {}", fault.message), ..fault }
}

async fn enrol_node(fleet: &Fleet, name: &NodeId) -> Result<Box<HollowDisk>, Fault> {
    let _permit = fleet.enrolments.acquire().await;
    fleet.wait_for_turn().await;
    let token = &fleet.options.token;
    let powered = PoweredEnv::new(&fleet.env, &fleet.counters.sent_bytes);
    let key = KeyRequest::create(&powered.env).map_err(error::internal)?;
    let enrol::RedeemedToken { accept, credentials } =
        Box::pin(enrol::redeem_somewhere(&powered.env, token, name, &key)).await?;
    let mut controllers = accept.controllers;
    if controllers.is_empty() {
        controllers.clone_from(&token.addresses);
    }
    Ok(Box::new(HollowDisk {
        name: name.clone(),
        credentials,
        controllers,
        spread: Spread::new(accept.spread),
        incarnation: accept.incarnation,
        unreported: Vec::new(),
        health: None,
        is_sick: false,
    }))
}
