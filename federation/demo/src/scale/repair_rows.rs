//! The rows in which a gang loses a node while younger jobs wait. The gang runs on all nodes of its
//! site but the last, which is the spare. Younger jobs fill that, so the gang must preempt them.

use federation_client::jobs::show::select;
use federation_client::pages;
use federation_terminal::error::Outcome;
use specs::id::{Epoch, NodeId};
use specs::wire::client::{JobState, JobView, NodeState};

use super::load_rows::{ENDLESS, submit};
use super::row::{BenchRow, REPEATED};
use super::site::{GPUS_PER_NODE, HollowSite};
use crate::sites;

pub(super) const GANG_NODES_MAX: u32 = 2_048;
const QUEUED_JOBS: u64 = 200;
const GANG: &str = "gang";

pub(super) async fn at_home(site: &HollowSite) -> Outcome<BenchRow> {
    measure("repair", site, site).await
}

pub(super) async fn at_peer(home: &HollowSite, host: &HollowSite) -> Outcome<BenchRow> {
    let mut client = sites::join(&home.workspace, home.plan.name, host.plan.name).await?;
    sites::await_capacity(&home.workspace.env, &mut client, host.plan.name).await?;
    client.close().await;
    measure("spilled-repair", home, host).await
}

/// The time lasts until the gang's last node has started again, by this machine's wall clock.
async fn measure(name: &'static str, home: &HollowSite, host: &HollowSite) -> Outcome<BenchRow> {
    let before = start_gang(home, host).await?;
    host.run(&["node", "resume", node_name(host.nodes).as_str()]).await?;
    submit(home, QUEUED_JOBS + u64::from(GPUS_PER_NODE), ENDLESS).await?;
    host.wait_for_running((host.nodes - 1 + GPUS_PER_NODE).into()).await?;
    let dead = kill_node(host).await?;
    let fenced_at = host.workspace.env.clock.wall();
    host.run(&["node", "fence", "--is-off", dead.as_str()]).await?;
    let after = wait_for_gang(home, before.epoch).await?;
    let moved = before.nodes.iter().zip(&after.nodes).filter(|(old, new)| old != new).count();
    Ok(BenchRow::new(name)
        .with("nodes", before.spec.nodes.into())
        .with("queued_jobs", QUEUED_JOBS)
        .with("fence_to_running_ms", after.started_at.since(fenced_at).0)
        .with("ranks_moved", moved as u64)
        .with(REPEATED, (after.epoch.0 - before.epoch.0 - 1).into()))
}

/// Leaves the spare drained.
async fn start_gang(home: &HollowSite, host: &HollowSite) -> Outcome<JobView> {
    host.wait_for_connections().await?;
    host.run(&["node", "drain", node_name(host.nodes).as_str()]).await?;
    let nodes = host.nodes - 1;
    let line = format!(
        "job run --name {GANG} --nodes {nodes} --gpus-per-node {GPUS_PER_NODE} -- {ENDLESS}"
    );
    home.run(&line.split(' ').collect::<Vec<_>>()).await?;
    wait_for_gang(home, Epoch(0)).await
}

/// Returns the node once it is suspected.
async fn kill_node(site: &HollowSite) -> Outcome<NodeId> {
    let number = site.nodes / 2;
    let node = node_name(number);
    site.control("kill", number..=number).await?;
    site.wait_until("the suspicion of the dead node", async || {
        let mut client = site.client()?;
        let views = pages::nodes(&mut client).await?.nodes;
        client.close().await;
        Ok(views.iter().any(|view| view.node == node && view.state == NodeState::Suspected))
    })
    .await?;
    Ok(node)
}

async fn wait_for_gang(home: &HollowSite, after: Epoch) -> Outcome<JobView> {
    home.wait_until("a running gang", async || {
        let view = gang(home).await?;
        Ok(view.epoch > after && view.state == JobState::Running)
    })
    .await?;
    gang(home).await
}

async fn gang(home: &HollowSite) -> Outcome<JobView> {
    let mut client = home.client()?;
    let mut views = select(&mut client, GANG).await?;
    client.close().await;
    Ok(views.remove(0))
}

fn node_name(number: u32) -> NodeId {
    format!("dgx{number:05}").parse().expect("the name is valid")
}
