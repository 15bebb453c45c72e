//! `federation node fence`: a silent node may run its jobs until its leases are over. One that is surely off does not,
//! and nobody has to wait.
//!
//! Fence agents, as Debian's `fence-agents` has them, switch a machine off with `--action=off`, and say with
//! `--action=status` whether it is: 0 for on, 2 for off.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;

use clap::{ArgGroup, Args};
use specs::fault::FaultCode;
use specs::id::NodeId;
use specs::unit::{Instant, Millis};
use specs::version::ClusterVersion;
use specs::wire::client::{Empty, NodeFence, NodeState, NodeView, UpgradeStatus};
use specs::wire::method::Method;
use tokio::process::Command;

use crate::app::App;
use crate::client::Client;
use crate::client::pages;
use crate::error::{Failure, Outcome};
use crate::options::parse_span;
use crate::output::{self, note};

/// Where the command names the node.
const NODE: &str = "{node}";
const STATUS_OFF: i32 = 2;
/// How long a machine may take to be off after it was told to.
const OFF_WITHIN: Millis = Millis(60_000);
/// A fence agent that takes longer has hung.
const AGENT_SPAN: Millis = Millis(60_000);
const LOOK_EVERY: Millis = Millis(1_000);
/// Between two tries to fence a node.
const PAUSE_MIN: Millis = Millis(5_000);
const PAUSE_MAX: Millis = Millis(300_000);
/// With fewer of its nodes heard, a site may have lost its network, and not they their power.
const HEARD_PERCENT_MIN: usize = 50;

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("how").required(true).multiple(true).args(["is_off", "with", "watch"]))]
pub(crate) struct FenceArgs {
    /// The nodes
    #[arg(required_unless_present = "watch", conflicts_with = "watch", value_name = "NODE")]
    nodes: Vec<NodeId>,
    /// You have made sure that their machines are off
    #[arg(long, conflicts_with_all = ["with", "watch"])]
    is_off: bool,
    /// A fence agent that switches them off, such as 'fence_ipmilan --ip={node}-bmc --username=spillway
    /// --password-script=/etc/spillway/bmc'. The shell runs it
    #[arg(long, value_name = "COMMAND")]
    with: Option<String>,
    /// Go on for ever, and fence each node with jobs that was silent for so long, unless its agent was being restarted
    #[arg(long, value_name = "SPAN", value_parser = parse_span, requires = "with")]
    watch: Option<Millis>,
}

pub(crate) async fn run(app: &App, args: FenceArgs) -> Outcome<()> {
    let mut client = app.client()?;
    if client.is_stale() {
        return Err(Failure::usage("an old answer may name a node that is heard by now")
            .with_hint("leave --stale out: nothing is switched off by it"));
    }
    if args.with.is_some() {
        check_version(&mut client).await?;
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

/// Before anything is switched off: a site that cannot fence places its jobs again no sooner for it.
async fn check_version(client: &mut Client) -> Outcome<()> {
    let UpgradeStatus { version, .. } =
        client.poll(Method::UpgradeStatus, &Empty {}, Millis::ZERO).await?;
    if version >= ClusterVersion::ENDINGS {
        return Ok(());
    }
    let needs = ClusterVersion::ENDINGS;
    let message = format!("fencing needs version {needs} of the site, which has version {version}");
    Err(Failure::new(FaultCode::Conflict, message)
        .with_hint("once all controllers run this release: `federation upgrade finalize`"))
}

async fn fence(client: &mut Client, node: &NodeId, command: Option<&str>) -> Outcome<()> {
    // Right before it: a machine that is heard keeps its power.
    let views = pages::nodes(client).await?.nodes;
    let view = views.iter().find(|view| view.node == *node).ok_or_else(|| {
        let message = format!("there is no node {node}");
        Failure::new(FaultCode::NotFound, message).with_hint("see `federation node ls`")
    })?;
    if view.state != NodeState::Suspected {
        let message = format!("{node} is heard, so its machine is not off");
        let hint = "one that was switched off is silent after some seconds: repeat this then. One that should not run \
                    jobs is drained: `federation node drain`";
        return Err(Failure::new(FaultCode::Conflict, message).with_hint(hint));
    }
    if let Some(command) = command {
        switch_off(client, node, command).await?;
    }
    let question = NodeFence { node: node.clone(), incarnation: view.incarnation };
    let Empty {} = client.change(Method::NodeFence, &question).await?;
    note(&format!("{node} is off; what ran there runs elsewhere, if it allows a retry"));
    Ok(())
}

/// Returns once the machine says that it is off.
async fn switch_off(client: &Client, node: &NodeId, command: &str) -> Outcome<()> {
    let begun = client.env().clock.now();
    note(&format!("switching {node} off"));
    call(client, node, command, "off").await?;
    while call(client, node, command, "status").await? != STATUS_OFF {
        if client.env().clock.now().since(begun) > OFF_WITHIN {
            let message =
                format!("{node} was told to be off, and its fence agent says that it is on");
            return Err(Failure::new(FaultCode::Timeout, message).with_hint(
                "look at the machine; with --action=status the command ends with 0 for on and 2 for off",
            ));
        }
        client.env().sleep(LOOK_EVERY).await;
    }
    Ok(())
}

/// The exit code of the fence agent.
async fn call(client: &Client, node: &NodeId, command: &str, action: &str) -> Outcome<i32> {
    let text = format!("{} --action={action}", command.replace(NODE, node.as_str()));
    let mut child = Command::new("/bin/sh");
    child.args(["-c", &text]).stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true);
    let failed = |why: String| {
        Failure::new(FaultCode::Unreachable, format!("the fence agent for {node} {why}"))
            .with_hint("try it by hand with --action=status: it ends with 0 for on and 2 for off")
    };
    let ended = client.env().timeout(AGENT_SPAN, child.status()).await;
    let status = ended.map_err(|_| failed("does not end".into()))?;
    let status = status.map_err(|error| failed(format!("does not start: {error}")))?;
    match status.code() {
        Some(code) if code == 0 || (action == "status" && code == STATUS_OFF) => Ok(code),
        _ => Err(failed(format!("failed: {status}"))),
    }
}

/// True if a node with jobs is silent, and has not said that its agent is only started again.
fn is_lost(view: &NodeView) -> bool {
    view.state == NodeState::Suspected && !view.jobs.is_empty() && !view.restarts
}

/// A site that hears few of its nodes fences none. Those that were drained or have left may be off.
fn hears_enough(nodes: &[NodeView]) -> bool {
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

async fn watch(client: &mut Client, command: &str, patience: Millis) -> Outcome<()> {
    note("silent nodes with jobs are fenced from now on");
    let mut silent: Vec<(NodeId, Instant)> = Vec::new();
    // When each may be tried again, and how long it waited last.
    let mut failed: BTreeMap<NodeId, (Instant, Millis)> = BTreeMap::new();
    loop {
        client.env().sleep(LOOK_EVERY).await;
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
        let rests = |node: &NodeId| failed.get(node).is_some_and(|(until, _)| now < *until);
        let mut due =
            silent.iter().filter(|(node, since)| now.since(*since) >= patience && !rests(node));
        // One at a time: the next look says whether the others are still silent.
        let Some((node, _)) = due.next().filter(|_| hears_enough(&nodes)) else { continue };
        let node = node.clone();
        if let Err(error) = fence(client, &node, Some(command)).await {
            let before = failed.get(&node).map_or(PAUSE_MIN, |(_, pause)| *pause);
            let pause = before.times(2).min(PAUSE_MAX);
            let again = output::span(pause);
            note(&format!("{node} is not fenced: {}; again in {again}", error.message()));
            failed.insert(node, (client.env().clock.now().after(pause), pause));
        }
    }
}
