//! `federation node check-network`.

use std::collections::BTreeSet;

use clap::Args;
use federation_client::jobs::submit::new_request_id;
use federation_client::{Client, pages};
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::FormatArgs;
use federation_terminal::output::note;
use specs::fault::FaultCode;
use specs::id::NodeId;
use specs::node_names::NodeNames;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::client::NodeView;
use specs::wire::method::rpc;
use specs::wire::network_check::{CheckedNode, NetworkVerdict, NodeCheckNetwork};

use super::isolation::first_names;
use super::wait::wait_for;

const POLL_INTERVAL: Millis = Millis(250);

#[derive(Debug, Args)]
pub(crate) struct CheckNetworkArgs {
    /// Node names, or patterns such as 'dgx[01-16]' or '*'
    #[arg(required = true, value_name = "NODES")]
    nodes: Vec<NodeNames>,
    #[command(flatten)]
    format: FormatArgs,
}

pub(super) async fn run(app: &App, args: CheckNetworkArgs) -> Outcome<()> {
    let begun = app.env().clock.now();
    let mut client = app.client_for_waiting()?;
    client.require_version(ClusterVersion::ELASTIC, "a network check").await?;
    let nodes = resolve(&args.nodes, &pages::nodes(&mut client).await?.nodes)?;
    let request = NodeCheckNetwork { id: new_request_id(&client)?, nodes };
    let advice =
        "the check continues; `federation node ls --reason` shows the nodes that it withdraws";
    let rows =
        wait_for(app, begun, until_checked(&mut client, &request), "no result", advice).await?;
    client.close().await;
    app.output(args.format).list(&rows, None)?;
    note_nodes(&rows, "out of service until a pass or `federation node resume`", |row| {
        row.is_withdrawn
    });
    note_nodes(&rows, "still in service, because the limit of withdrawn nodes is reached", |row| {
        !row.is_withdrawn && matches!(row.verdict, NetworkVerdict::Failed | NetworkVerdict::Slow)
    });
    note_nodes(&rows, "neither cleared nor blamed", |row| row.verdict == NetworkVerdict::Undecided);
    if rows.iter().any(|row| row.verdict != NetworkVerdict::Passed) {
        return Err(Failure::Exit(1));
    }
    Ok(())
}

/// Only its exact name selects an engine or a temporary node.
fn resolve(patterns: &[NodeNames], views: &[NodeView]) -> Outcome<Vec<NodeId>> {
    let mut nodes = BTreeSet::new();
    for pattern in patterns {
        let matching = views.iter().filter(|view| {
            let is_permanent = view.engine.is_none() && view.requested_by.is_none();
            pattern.matches(view.node.as_str()) && (is_permanent || pattern.count() == Some(1))
        });
        let names: Vec<NodeId> = matching.map(|view| view.node.clone()).collect();
        if names.is_empty() {
            let failure = Failure::new(FaultCode::NotFound, format!("no node matches `{pattern}`"));
            return Err(failure.with_hint("see `federation node ls`"));
        }
        nodes.extend(names);
    }
    Ok(nodes.into_iter().collect())
}

async fn until_checked(
    client: &mut Client,
    request: &NodeCheckNetwork,
) -> Outcome<Vec<CheckedNode>> {
    loop {
        let rows = client.call(rpc::NodeCheckNetwork, request).await?.nodes;
        if !rows.is_empty() {
            return Ok(rows);
        }
        client.env().sleep(POLL_INTERVAL).await;
    }
}

fn note_nodes(rows: &[CheckedNode], text: &str, selects: impl Fn(&CheckedNode) -> bool) {
    let names: Vec<&str> =
        rows.iter().filter(|row| selects(row)).map(|row| row.node.as_str()).collect();
    if !names.is_empty() {
        note(&format!("{text}: {}", first_names(&names)));
    }
}
