//! `federation node drain` and `federation node resume`.

use federation_client::display::{self, joined};
use federation_client::{Client, pages};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::note;
use specs::fault::FaultCode;
use specs::id::NodeId;
use specs::unit::Timestamp;
use specs::wire::client::{NodeDrain, NodeView};
use specs::wire::method::rpc;

use super::reboot;
use super::wait::{POLL_INTERVAL, wait_for};

pub(super) async fn run(app: &App, requests: Vec<NodeDrain>, waits: bool) -> Outcome<()> {
    let begun = app.env().clock.now();
    let mut client = app.client_for_waiting()?;
    let is_drain = requests.iter().any(|request| request.drain);
    let before = if is_drain { Vec::new() } else { pages::nodes(&mut client).await?.nodes };
    for (nth, request) in requests.iter().enumerate() {
        let done = client.call(rpc::NodeDrain, request).await;
        if done.is_err() && nth > 0 {
            let before: Vec<&NodeId> = requests[..nth].iter().map(|it| &it.node).collect();
            note(&format!("done for {} before this failed", joined(&before)));
        }
        done?;
    }
    let nodes: Vec<NodeId> = requests.into_iter().map(|request| request.node).collect();
    let views = pages::nodes(&mut client).await?.nodes;
    if !is_drain {
        client.close().await;
        views.iter().filter(|view| nodes.contains(&view.node)).for_each(note_resumed);
        before.iter().filter(|view| nodes.contains(&view.node)).for_each(reboot::note_cancelled);
        return Ok(());
    }
    for view in views.iter().filter(|view| nodes.contains(&view.node)) {
        note(&format!("{} takes no new jobs{}; undo this with --undo", view.node, leaving(view)));
    }
    if waits {
        let named = joined(&nodes);
        let advice = format!("see what runs there: federation node show {}", nodes[0]);
        let problem = format!("jobs or their files are still on {named}");
        wait_for(app, begun, until_empty(&mut client, &nodes), &problem, &advice).await?;
        note(&format!("nothing runs on {named} any more"));
    }
    client.close().await;
    Ok(())
}

fn note_resumed(view: &NodeView) {
    match view.unsound.as_str() {
        "" => note(&format!("{} is back in service", view.node)),
        why => note(&format!("{} is not drained, but takes no new jobs: {why}", view.node)),
    }
}

/// Describes the eviction deadline of a drained node.
fn leaving(view: &NodeView) -> String {
    match view.evicts_at {
        Timestamp(0) => String::new(),
        at => format!(
            "; jobs that still run there at {} are stopped, and requeued if they allow a retry",
            display::local(at)
        ),
    }
}

/// Waits until no job is left on the nodes, and a store has their files.
async fn until_empty(client: &mut Client, nodes: &[NodeId]) -> Outcome<()> {
    let mut reported = String::new();
    loop {
        let mut drained = pages::nodes(client).await?.nodes;
        drained.retain(|view| nodes.contains(&view.node));
        if let Some(view) = drained.iter().find(|view| !view.draining) {
            let message = format!("{} is back in service: someone cancelled the drain", view.node);
            return Err(Failure::new(FaultCode::Conflict, message).with_hint("drain it again"));
        }
        let left: usize = drained.iter().map(|view| view.jobs.len()).sum();
        let pending: u32 = drained.iter().map(|view| view.pending_files).sum();
        let status = match left {
            0 if pending == 0 => return Ok(()),
            0 => format!("attempts whose files wait there: {pending}"),
            _ => format!("jobs that run there: {left}"),
        };
        if status != reported {
            note(&status);
            reported = status;
        }
        client.env().sleep(POLL_INTERVAL).await;
    }
}
