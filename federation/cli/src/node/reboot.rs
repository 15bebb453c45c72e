//! `federation node drain --reboot`.

use std::collections::{BTreeMap, BTreeSet};

use federation_client::{Client, display, pages};
use federation_controller::Findings;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::note;
use specs::fault::FaultCode;
use specs::id::NodeId;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{NodeState, NodeView};
use specs::wire::method::{Method, rpc};
use specs::wire::node::{NodeReboot, RebootPhase};

use super::wait::{POLL_INTERVAL, wait_for};
use crate::access::refusal::name_method;

/// `doctor` warns of a node that has not come back after this long.
const OVERDUE_AFTER: Millis = Millis(30 * 60_000);
const ADVICE: &str = "the reboots continue; see `federation node ls --reason`";

pub(super) async fn run(app: &App, mut request: NodeReboot, waits: bool) -> Outcome<()> {
    let begun = app.env().clock.now();
    let mut client = app.client_for_waiting()?;
    let before =
        pages::nodes(&mut client).await.map_err(|it| name_method(it.into(), Method::NodeReboot))?;
    request.seen = before.revision;
    client.call(rpc::NodeReboot, &request).await?;
    let named: BTreeSet<&NodeId> = request.nodes.iter().collect();
    let mut pending = BTreeMap::new();
    for view in before.nodes.iter().filter(|view| named.contains(&view.node)) {
        note(&format!("{} {}", view.node, plan(view, request.parallel)));
        pending.insert(view.node.clone(), view.rebooted_at);
    }
    note("`federation node resume NODE` cancels a reboot");
    if waits {
        let rebooted = until_rebooted(&mut client, pending);
        wait_for(app, begun, rebooted, "not all nodes are back", ADVICE).await?;
    }
    client.close().await;
    Ok(())
}

fn plan(view: &NodeView, parallel: u32) -> &'static str {
    if is_rebooting(view) {
        return "is rebooting already, and is not rebooted a second time";
    }
    if matches!(view.state, NodeState::Suspected | NodeState::Awaited) {
        return "does not respond; it is rebooted after its agent has reported again";
    }
    if parallel == 0 {
        return "is drained; it reboots when it is empty, and returns to service";
    }
    "is drained when its turn comes; it reboots when it is empty, and returns to service"
}

fn is_rebooting(view: &NodeView) -> bool {
    view.reboot.as_ref().is_some_and(|reboot| reboot.phase == RebootPhase::Rebooting)
}

/// `pending` maps each node to the time of its previous reboot.
async fn until_rebooted(
    client: &mut Client,
    mut pending: BTreeMap<NodeId, Timestamp>,
) -> Outcome<()> {
    loop {
        let views = pages::nodes(client).await?.nodes;
        let views: BTreeMap<&NodeId, &NodeView> =
            views.iter().map(|view| (&view.node, view)).collect();
        for (node, previous) in pending.clone() {
            let Some(view) = views.get(&node) else {
                return Err(failure(format!("{node} was removed or renamed")));
            };
            if view.rebooted_at != previous {
                note(&format!("{node} has rebooted"));
                pending.remove(&node);
                continue;
            }
            let Some(reboot) = &view.reboot else {
                return Err(failure(format!("the reboot of {node} was cancelled")));
            };
            if reboot.phase == RebootPhase::Failed {
                return Err(failure(format!("the reboot of {node} failed: {}", reboot.failure)));
            }
        }
        if pending.is_empty() {
            return Ok(());
        }
        client.env().sleep(POLL_INTERVAL).await;
    }
}

fn failure(message: String) -> Failure {
    Failure::new(FaultCode::Conflict, message).with_hint("see `federation node ls --reason`")
}

/// Prints the effect of a resume on the node's reboot. `view` is from before the resume.
pub(super) fn note_cancelled(view: &NodeView) {
    if is_rebooting(view) {
        note(&format!("{} was ordered to reboot already, and may still do so", view.node));
    } else if view.reboot.is_some() {
        note(&format!("the reboot of {} is cancelled", view.node));
    }
}

/// The pending reboot, or else the last one.
pub(super) fn text(view: &NodeView) -> String {
    match &view.reboot {
        Some(reboot) => format!("{} since {}", reboot.phase, display::moment(reboot.since)),
        None if view.rebooted_at == Timestamp::ZERO => String::new(),
        None => format!("completed at {}", display::moment(view.rebooted_at)),
    }
}

/// Adds a warning for each reboot that has failed or is overdue.
pub(super) fn examine(findings: &mut Findings, views: &[NodeView], now: Timestamp) {
    for view in views {
        let Some(reboot) = &view.reboot else { continue };
        let elapsed = Millis(now.minus(reboot.since).0);
        let problem = match reboot.phase {
            RebootPhase::Failed => reboot.failure.clone(),
            RebootPhase::Rebooting if elapsed > OVERDUE_AFTER => {
                format!("not back after {}", display::span(elapsed))
            }
            RebootPhase::Queued | RebootPhase::Draining | RebootPhase::Rebooting => continue,
        };
        let advice = "check the machine; then repeat `federation node drain --reboot`, or cancel with \
                      `federation node resume`";
        findings.warn("reboot", format!("{}: {problem}", view.node), advice);
    }
}
