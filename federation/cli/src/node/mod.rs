//! `federation node …`.

pub(crate) mod burn_in;
mod check_network;
mod containers;
mod drain;
mod engine;
mod enrol;
mod failures;
mod fence;
mod findings;
mod isolation;
mod outages;
mod ports;
mod reboot;
mod rename;
pub(crate) mod wait;

use clap::Subcommand;
use federation_client::display::{heard, joined, moment};
use federation_client::documents::capacity::{cpus, memory};
use federation_client::documents::node::{failure_rows, state_text};
use federation_client::{Stale, pages};
use federation_controller::{Finding, Findings};
use federation_terminal::app::App;
use federation_terminal::error::Outcome;
use federation_terminal::options::{FormatArgs, parse_span};
use federation_terminal::output::{Output, note};
use specs::id::{NodeId, Revision};
use specs::site::SiteSettings;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{
    ClaimView, NO_DEADLINE, NodeDrain, NodeRemove, NodeRemoved, NodeState, NodeView, NodeViews,
};
use specs::wire::method::rpc;
use specs::wire::node::NodeReboot;

use crate::access::confirmation::Unconfirmed;
use crate::access::hidden::jobs_text;
use crate::site::settings;
use burn_in::BurnInCommand;
use enrol::{Enrolled, TokenCommand, parse_enrolled};
use fence::FenceArgs;

pub(crate) async fn run(app: &App, command: NodeCommand) -> Outcome<()> {
    match command {
        NodeCommand::Ls { reason: true, format } => outages::list(app, format).await,
        NodeCommand::Ls { reason: false, format } => {
            let (views, stale) = all(app).await?;
            app.output(format).as_of(stale).list(&views.nodes, Some(views.revision))
        }
        NodeCommand::Show { node, format } => show(app, &node, app.output(format)).await,
        NodeCommand::Drain { nodes, reason, deadline, wait, reboot: true, parallel, .. } => {
            let request = NodeReboot {
                nodes,
                parallel: parallel.unwrap_or_default(),
                why: reason.unwrap_or_default(),
                deadline: deadline.filter(|span| *span != NO_DEADLINE),
                seen: Revision(0),
            };
            reboot::run(app, request, wait).await
        }
        NodeCommand::Drain { nodes, undo, reason, deadline, wait, reboot: false, .. } => {
            let why = reason.unwrap_or_default();
            let requests = nodes.into_iter().map(|node| NodeDrain {
                node,
                drain: !undo,
                why: why.clone(),
                deadline,
            });
            drain::run(app, requests.collect(), wait).await
        }
        NodeCommand::Resume { nodes } => {
            let requests = nodes.into_iter().map(|node| NodeDrain {
                node,
                drain: false,
                why: String::new(),
                deadline: None,
            });
            drain::run(app, requests.collect(), false).await
        }
        NodeCommand::CheckNetwork(args) => check_network::run(app, args).await,
        NodeCommand::Fence(args) => fence::run(app, args).await,
        NodeCommand::Rm { node, force } => remove(app, node, force).await,
        NodeCommand::ClearFailures { node } => failures::clear(app, node).await,
        NodeCommand::Rename { node, name } => rename::run(app, node, name).await,
        NodeCommand::BurnIn(command) => burn_in::run(app, command).await,
        NodeCommand::Enroll { node, count, engine, ttl, format } => {
            enrol::enroll(app, node, count, engine, ttl, app.output(format)).await
        }
        NodeCommand::Token(command) => enrol::tokens(app, command).await,
    }
}

async fn all(app: &App) -> Outcome<(NodeViews, Option<Stale>)> {
    let mut client = app.client()?;
    let views = pages::nodes(&mut client).await?;
    Ok((views, client.close().await))
}

async fn show(app: &App, name: &NodeId, output: Output) -> Outcome<()> {
    let mut client = app.client()?;
    let (view, revision) = &pages::node(&mut client, name).await?;
    output.as_of(client.close().await).one(view, Some(*revision), || {
        if let Some(engine) = &view.engine {
            return engine::rows(view, engine);
        }
        let class = view.class.as_ref().map_or_else(|| "GPU".into(), ToString::to_string);
        let gpus = format!(
            "{} × {class}: {} leased, {} granted",
            view.gpus, view.gpus_leased, view.gpus_granted
        );
        let mut rows = vec![
            ("Node", view.node.to_string()),
            ("State", state_text(view)),
            ("Last seen", heard(view.heard)),
            ("GPUs", if view.gpus.0 == 0 { "none".into() } else { gpus }),
            ("CPUs free", cpus(view.cpu_milli_free.into(), view.cpu_milli.into())),
            ("Memory free", memory(view.memory_mib_free.into(), view.memory_mib.into())),
            ("GPU source", view.source.clone()),
            ("Address", view.address.clone()),
            ("Agent", view.version.clone()),
            ("Boot", view.incarnation.to_string()),
            ("Draining", drain_text(view)),
            ("Out of service", outages::text(view)),
            ("Reboot", reboot::text(view)),
            ("Jobs", jobs_text(&view.jobs, view.hidden_jobs)),
            ("Reserved", joined(&view.reservations)),
        ];
        if !view.domain.is_empty() {
            rows.push(("NVLink domain", view.domain.clone()));
        }
        if !view.attributes.is_empty() {
            let pairs = view.attributes.iter().map(|(name, value)| format!("{name}={value}"));
            rows.push(("Attributes", pairs.collect::<Vec<_>>().join(", ")));
        }
        rows.extend(view.requested_by.iter().map(|engine| ("Requested by", engine.to_string())));
        rows.extend(view.claims.iter().map(|claim| ("Claimed", claim_text(claim))));
        if view.pending_files > 0 {
            rows.push(("Attempts with unsent files", view.pending_files.to_string()));
        }
        rows.extend(isolation::rows(view));
        rows.extend(ports::rows(view));
        rows.extend(containers::rows(view.containers.as_ref()));
        rows.extend(findings::rows(view));
        rows.extend(failure_rows(view));
        rows
    })
}

fn claim_text(claim: &ClaimView) -> String {
    let owner = claim.job.map_or_else(|| "another job".to_owned(), |job| job.to_string());
    let end = match claim.ends_at {
        Timestamp::ZERO => "the job starts".to_owned(),
        ends_at => moment(ends_at),
    };
    format!("for {owner} ({}), until {end}", claim.reason)
}

fn drain_text(view: &NodeView) -> String {
    let drained = if view.drained.is_empty() { "true" } else { &view.drained };
    match view.evicts_at {
        _ if !view.draining => "false".into(),
        Timestamp(0) => drained.into(),
        at => format!("{drained}; jobs have to leave by {}", moment(at)),
    }
}

async fn remove(app: &App, node: NodeId, force: bool) -> Outcome<()> {
    let mut client = app.client()?;
    let request = NodeRemove { node: node.clone(), force };
    let NodeRemoved { pending, jobs, pending_files } =
        client.call(rpc::NodeRemove, &request).await?;
    let unconfirmed = Unconfirmed::wait_for(&mut client).await;
    client.close().await;
    if !jobs.is_empty() {
        note(&format!("these jobs lose their attempts on {node}: {}", joined(&jobs)));
    }
    if pending_files > 0 {
        note(&format!("attempts whose results or checkpoints are lost with it: {pending_files}"));
    }
    if pending.is_empty() {
        note(&format!(
            "{node} is removed from the site; to add it again, enrol it with an empty directory"
        ));
    } else {
        note(&format!(
            "the key of {node} is revoked, and it is removed when it has no jobs: {pending}"
        ));
    }
    unconfirmed.note();
    Ok(())
}

/// How many silent nodes `federation doctor` lists by name.
const SILENT_NAMED: usize = 8;

/// Finds nodes that accept no new jobs or do not isolate them, for `federation doctor`.
pub(crate) async fn examine(app: &App) -> Vec<Finding> {
    let mut to = Findings::of("site");
    let Ok((views, _)) = all(app).await else { return Vec::new() };
    let name = "nodes";
    // A drained node accepts no new jobs anyway.
    let unsound = views.nodes.iter().filter(|view| !view.unsound.is_empty() && !view.draining);
    // A finding has more specific advice.
    let unsound = unsound.filter(|view| view.findings.iter().all(|it| it.detail != view.unsound));
    let unsound: Vec<String> =
        unsound.map(|view| format!("{}: {}", view.node, view.unsound)).collect();
    if unsound.is_empty() {
        to.ok(name, "none has a full disk or cannot start jobs");
    } else {
        let advice =
            "run `gpu-agent check` there, and remove the cause; the node then returns by itself";
        to.warn(name, format!("these nodes take no new jobs: {}", unsound.join("; ")), advice);
    }
    let silent = views.nodes.iter().filter(|view| {
        view.state == NodeState::Suspected && view.unsound.is_empty() && !view.draining
    });
    let silent: Vec<&str> = silent.map(|view| view.node.as_str()).collect();
    if !silent.is_empty() {
        let count = silent.len();
        let some = silent.get(..SILENT_NAMED).unwrap_or(&silent).join(", ");
        let more = if count > SILENT_NAMED { ", …" } else { "" };
        let advice = "check the machine, its agent and its network; run `federation node rm` if \
            it is permanently gone";
        to.warn("silent nodes", format!("{count} not heard: {some}{more}"), advice);
    }
    failures::examine(&mut to, &views.nodes);
    reboot::examine(&mut to, &views.nodes, app.env().clock.wall());
    if let Ok(settings) = site_settings(app).await {
        isolation::examine(&mut to, &views.nodes, &settings);
    }
    to.found.extend(findings::examine(&views.nodes));
    to.found
}

async fn site_settings(app: &App) -> Outcome<SiteSettings> {
    let mut client = app.client()?;
    let settings = settings::current(&mut client).await;
    client.close().await;
    settings
}

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes
    Ls {
        /// List only nodes that are out of service: why, since when, and by whom
        #[arg(short = 'R', long)]
        reason: bool,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Show one node
    Show {
        node: NodeId,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Stop scheduling jobs on a node; running jobs continue
    Drain {
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<NodeId>,
        /// Return the node to service
        #[arg(long)]
        undo: bool,
        /// The reason, shown in `federation node ls --reason`
        #[arg(long, value_name = "TEXT", conflicts_with = "undo")]
        reason: Option<String>,
        /// After this time, stop the remaining jobs and requeue them without using a retry; jobs
        /// that allow no retry end. `none` removes an earlier deadline [default: unchanged,
        /// initially none]
        #[arg(long, value_name = "SPAN", value_parser = parse_deadline, conflicts_with = "undo")]
        deadline: Option<Millis>,
        /// Wait until the nodes are empty, or with `--reboot` until all are back; `--timeout`
        /// limits the wait
        #[arg(long, conflicts_with = "undo")]
        wait: bool,
        /// Reboot each node when it is empty, and return it to service
        #[arg(long, conflicts_with = "undo")]
        reboot: bool,
        /// Take at most N of the nodes out of service at once; the others run jobs until their turn
        /// [default: all at once]
        #[arg(long, value_name = "N", requires = "reboot", value_parser = clap::value_parser!(u32).range(1..))]
        parallel: Option<u32>,
    },
    /// Return nodes to service after a drain or a failed network check, and cancel their reboots,
    /// as `drain --undo` does
    #[command(alias = "uncordon")]
    Resume {
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<NodeId>,
    },
    /// Power off unreachable nodes, or confirm that they are off, so that their jobs restart
    /// elsewhere at once
    Fence(FenceArgs),
    /// Remove a node from the site, before its machine is retired or reinstalled
    Rm {
        node: NodeId,
        /// Revoke the node's key at once, even if it has jobs; they are rescheduled when their
        /// leases expire
        #[arg(long)]
        force: bool,
    },
    /// Delete a repaired node's failure history, so that gangs stop avoiding it
    ClearFailures { node: NodeId },
    /// Rename an idle node; it keeps its drain, its reservations and its GPUs' health
    Rename {
        node: NodeId,
        #[arg(value_name = "NEW_NAME")]
        name: NodeId,
    },
    /// Check the network between nodes in pairs, and withdraw the bad ones; exits with 1 unless all
    /// pass
    CheckNetwork(check_network::CheckNetworkArgs),
    /// Stress-test GPUs, and show the results
    #[command(subcommand)]
    BurnIn(BurnInCommand),
    /// Print a token with which one node, or many, can join the site
    #[command(name = "add", aliases = ["enroll", "enrol"])]
    Enroll {
        /// A node name, or a pattern such as 'dgx[0001-1250]' or 'hall2-*'
        #[arg(value_name = "NODE", value_parser = parse_enrolled)]
        node: Enrolled,
        /// How many nodes may use the token [default: as many as there are names]
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        count: Option<u32>,
        /// Enrol an engine, which requests temporary nodes from Slurm or Kubernetes
        #[arg(long, conflicts_with = "count")]
        engine: bool,
        /// How long the token is valid
        #[arg(long, value_parser = parse_span, default_value = "15m", value_name = "SPAN")]
        ttl: Millis,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// List and revoke enrolment tokens
    #[command(subcommand)]
    Token(TokenCommand),
}

fn parse_deadline(text: &str) -> Result<Millis, String> {
    if text == "none" { Ok(NO_DEADLINE) } else { parse_span(text) }
}
