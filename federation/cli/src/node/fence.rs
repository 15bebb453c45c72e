//! `federation node fence`. A silent node may run its jobs until their leases expire. A node that
//! is known to be powered off runs nothing, so its jobs can be placed again at once.
//!
//! Fence agents, such as those in Debian's `fence-agents`, power a machine off with `--action=off`.
//! With `--action=status` they exit with 0 if it is on and with 2 if it is off.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args};
use federation_client::{Client, display, pages};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::parse_span;
use federation_terminal::output::note;
use specs::backoff::Backoff;
use specs::fault::FaultCode;
use specs::id::NodeId;
use specs::unit::{Instant, Millis};
use specs::version::ClusterVersion;
use specs::wire::client::{NodeFence, NodeState, NodeView};
use specs::wire::method::rpc;
use tokio::process::Command;

/// The placeholder for the node's name in the fence command.
const NODE: &str = "{node}";
const STATUS_OFF: i32 = 2;
/// How long a machine may take to power off.
const OFF_WITHIN: Millis = Millis(60_000);
/// A fence agent that takes longer has hung.
const AGENT_SPAN: Millis = Millis(60_000);
const POLL_INTERVAL: Millis = Millis(1_000);
/// Bounds of the backoff between attempts to fence a node.
const BACKOFF: Backoff = Backoff { base: Millis(5_000), cap: Millis(300_000) };
/// If a smaller share of the nodes is reachable, the cause may be the network and not their power.
const HEARD_PERCENT_MIN: usize = 50;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("how").required(true).multiple(true).args(["is_off", "with", "watch"]))]
pub(crate) struct FenceArgs {
    /// The nodes to fence
    #[arg(required_unless_present = "watch", conflicts_with = "watch", value_name = "NODE")]
    nodes: Vec<NodeId>,
    /// Confirm that the machines are already powered off
    #[arg(long, conflicts_with_all = ["with", "watch"])]
    is_off: bool,
    /// A fence agent that powers the machines off, run by the shell, such as 'fence_ipmilan
    /// --ip={node}-bmc --username=spillway --password-script=/etc/spillway/bmc'
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    with: Option<String>,
    /// Keep running, and fence each node with jobs that has been unreachable for this long, unless
    /// its agent is being restarted
    #[arg(long, value_name = "SPAN", value_parser = parse_span, requires = "with")]
    watch: Option<Millis>,
}

pub(crate) async fn run(app: &App, args: FenceArgs) -> Outcome<()> {
    let mut client = app.client()?;
    if client.is_stale() {
        return Err(Failure::usage("outdated data may list a node that is reachable again")
            .with_hint("remove --stale: fencing needs current data"));
    }
    if args.with.is_some() {
        // Check before any power-off: a site without fencing would not restart jobs sooner.
        client.require_version(ClusterVersion::ENDINGS, "fencing").await?;
    }
    if let (Some(command), Some(patience)) = (&args.with, args.watch) {
        return watch(&mut client, command, patience).await;
    }
    for node in args.nodes {
        fence(&mut client, &node, args.with.as_deref()).await?;
    }
    client.close().await;
    Ok(())
}

async fn fence(client: &mut Client, node: &NodeId, command: Option<&str>) -> Outcome<()> {
    // Check again immediately before the power-off: a reachable machine must stay on.
    let views = pages::nodes(client).await?.nodes;
    let view = views.iter().find(|view| view.node == *node).ok_or_else(|| {
        let message = format!("there is no node {node}");
        Failure::new(FaultCode::NotFound, message).with_hint("see `federation node ls`")
    })?;
    if view.state != NodeState::Suspected {
        let message = format!("{node} is still reporting, so its machine is not off");
        let hint = "if it was just switched off, retry in a few seconds. To keep jobs off a \
            running node, use `federation node drain`";
        return Err(Failure::new(FaultCode::Conflict, message).with_hint(hint));
    }
    if let Some(command) = command {
        switch_off(client, node, command).await?;
    }
    let request = NodeFence { node: node.clone(), incarnation: view.incarnation };
    client.call(rpc::NodeFence, &request).await?;
    note(&format!("{node} is off; its jobs are requeued if they allow a retry"));
    Ok(())
}

/// Returns once the fence agent reports that the machine is off.
async fn switch_off(client: &Client, node: &NodeId, command: &str) -> Outcome<()> {
    let begun = client.env().clock.now();
    note(&format!("switching {node} off"));
    call(client, node, command, "off").await?;
    while call(client, node, command, "status").await? != STATUS_OFF {
        if client.env().clock.now().since(begun) > OFF_WITHIN {
            let message = format!(
                "{node} was ordered to power off, but its fence agent reports that it is on"
            );
            return Err(Failure::new(FaultCode::Timeout, message).with_hint(
                "check the machine; with --action=status the fence agent must exit with 0 for on \
                 and 2 for off",
            ));
        }
        client.env().sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Runs the fence agent, and returns its exit code.
async fn call(client: &Client, node: &NodeId, command: &str, action: &str) -> Outcome<i32> {
    let text = format!("{} --action={action}", command.replace(NODE, node.as_str()));
    let mut child = Command::new("/bin/sh");
    child.args(["-c", &text]).stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    let why = match client.env().timeout(AGENT_SPAN, child.status()).await {
        Ok(Ok(status)) => match status.code() {
            Some(code) if code == 0 || (action == "status" && code == STATUS_OFF) => {
                return Ok(code);
            }
            _ => format!("failed: {status}"),
        },
        Ok(Err(error)) => format!("does not start: {error}"),
        Err(_) => "does not end".into(),
    };
    Err(Failure::new(FaultCode::Unreachable, format!("the fence agent for {node} {why}"))
        .with_hint("run it by hand with --action=status: it must exit with 0 for on and 2 for off"))
}

/// True if a node with jobs is silent, and has not announced a restart of its agent.
fn is_lost(view: &NodeView) -> bool {
    view.state == NodeState::Suspected && !view.jobs.is_empty() && !view.restarts
}

/// True if enough nodes are reachable to fence any. Silent nodes that are empty and drained or
/// unsound do not count: they may be off on purpose.
fn enough_are_reachable(nodes: &[NodeView]) -> bool {
    let mut heard = 0;
    let mut all = 0;
    for node in nodes {
        let is_silent = node.state == NodeState::Suspected;
        let is_away = node.jobs.is_empty() && (node.draining || !node.unsound.is_empty());
        heard += usize::from(!is_silent);
        all += usize::from(!is_silent || !is_away);
    }
    heard * 100 >= all * HEARD_PERCENT_MIN
}

/// The backoff of a node after a failed attempt to fence it.
struct NextTry {
    until: Instant,
    pause: Millis,
}

async fn watch(client: &mut Client, command: &str, patience: Millis) -> Outcome<()> {
    note("silent nodes with jobs are fenced from now on");
    let mut silent: Vec<(NodeId, Instant)> = Vec::new();
    let mut failed: BTreeMap<NodeId, NextTry> = BTreeMap::new();
    loop {
        client.env().sleep(POLL_INTERVAL).await;
        let nodes = match pages::nodes(client).await {
            Ok(views) => views.nodes,
            // The site may have no leader for a moment.
            Err(error) => {
                note(&format!("the site does not answer: {}", error.message()));
                silent.clear();
                continue;
            }
        };
        let lost: BTreeSet<&NodeId> =
            nodes.iter().filter(|it| is_lost(it)).map(|it| &it.node).collect();
        let now = client.env().clock.now();
        silent.retain(|(node, _)| lost.contains(node));
        failed.retain(|node, _| lost.contains(node));
        for node in &lost {
            if silent.iter().all(|(known, _)| known != *node) {
                silent.push(((*node).clone(), now));
            }
        }
        let mut due = silent.iter().filter(|(node, since)| {
            now.since(*since) >= patience && failed.get(node).is_none_or(|next| now >= next.until)
        });
        // Fence one node per poll: the next poll shows whether the others are still silent.
        let Some((node, _)) = due.next().filter(|_| enough_are_reachable(&nodes)) else { continue };
        let node = node.clone();
        if let Err(error) = fence(client, &node, Some(command)).await {
            let before = failed.get(&node).map_or(BACKOFF.base, |next| next.pause);
            let pause = BACKOFF.after(before);
            let again = display::span(pause);
            note(&format!("{node} is not fenced: {}; again in {again}", error.message()));
            failed.insert(node, NextTry { until: client.env().clock.now().after(pause), pause });
        }
    }
}
