//! The rows in which controllers or nodes fail.

use federation_harness::Process;
use federation_terminal::error::Outcome;
use specs::unit::{Instant, Millis};
use specs::wire::client::NodeEnroll;
use specs::wire::method::rpc;

use super::load_rows::{ENDLESS, READY_NODES, SUSPICIONS, submit};
use super::row::{BenchRow, DISTURBED};
use super::site::HollowSite;

/// The pause between two attempts to commit.
const COMMIT_RETRY: Millis = Millis(10);
const COMMIT_SPAN: Millis = Millis(60_000);
/// The share of the nodes that goes silent: 2,000 of 12,500.
const SILENT_PERCENT: u32 = 16;

/// Commits a command that changes no job.
async fn commit(site: &HollowSite) -> Outcome<()> {
    let request = NodeEnroll {
        node: "unused".parse().expect("the name is valid"),
        ttl: COMMIT_SPAN,
        is_engine: false,
    };
    let limit = site.now().after(COMMIT_SPAN);
    let mut client = site.client()?;
    loop {
        match client.call(rpc::NodeEnroll, &request).await {
            Err(_) if site.now() < limit => site.workspace.env.sleep(COMMIT_RETRY).await,
            outcome => return Ok(outcome.map(drop)?),
        }
    }
}

/// Waits until every node has received orders for a report that it sent after `since`.
async fn wait_for_orders(site: &HollowSite, since: Instant) -> Outcome<()> {
    site.wait_until("orders for all nodes", async || {
        let elapsed = site.now().since(since);
        let status = site.status().await?;
        Ok(status.agents_with_orders == u64::from(site.nodes)
            && status.oldest_orders_ms < elapsed.0)
    })
    .await
}

fn start_controller(site: &HollowSite, index: usize) -> Outcome<Process> {
    site.workspace.controller(site.plan, index + 1)
}

/// Runs one job on the only free GPU. Returns the time from its submission to its start.
async fn start_job(site: &HollowSite) -> Outcome<Millis> {
    let before = site.status().await?.attempts_started;
    let begun = site.now();
    submit(site, 1, "exit 0").await?;
    site.wait_until("a start", async || Ok(site.status().await?.attempts_started > before)).await?;
    Ok(site.now().since(begun))
}

/// Kills the leader. Once a command is committed, starts it again and submits a job.
pub(super) async fn failover(site: &mut HollowSite, kills: u64) -> Outcome<BenchRow> {
    let job = site.run(&["job", "ls", "--limit=1", "-o", "name"]).await?;
    site.run(&["job", "cancel", job.trim()]).await?;
    site.wait_for_running(site.gpus() - 1).await?;
    let mut start_max = Millis::ZERO;
    let before = site.status().await?;
    let mut commit_max = Millis::ZERO;
    let mut orders_max = Millis::ZERO;
    let mut suspicions = 0;
    site.wait_for_connections().await?;
    for _ in 0..kills {
        let index = site.leader().await?.index;
        let of_leader = site.scrape(index).await?.get(SUSPICIONS);
        let of_others = site.total(SUSPICIONS).await? - of_leader;
        site.controllers[index].kill();
        let begun = site.now();
        commit(site).await?;
        commit_max = commit_max.max(site.now().since(begun));
        site.controllers[index] = start_controller(site, index)?;
        start_max = start_max.max(start_job(site).await?);
        wait_for_orders(site, begun).await?;
        orders_max = orders_max.max(site.now().since(begun));
        site.wait_until("the restart", async || site.scrape(index).await.map(|_| true)).await?;
        site.wait_for_connections().await?;
        suspicions += site.total(SUSPICIONS).await? - of_others;
    }
    Ok(BenchRow::new("failover")
        .with("kills", kills)
        .with("next_commit_max_ms", commit_max.0)
        .with("all_orders_max_ms", orders_max.0)
        .with("job_start_max_ms", start_max.0)
        .with("suspicions", suspicions)
        .with(DISTURBED, (site.status().await?.ended() - before.ended()).saturating_sub(kills)))
}

/// Kills all controllers, and starts them again.
pub(super) async fn restart(site: &mut HollowSite) -> Outcome<BenchRow> {
    let before = site.status().await?;
    for controller in &mut site.controllers {
        controller.kill();
    }
    let begun = site.now();
    for index in 0..site.controllers.len() {
        site.controllers[index] = start_controller(site, index)?;
    }
    commit(site).await?;
    let first_commit = site.now().since(begun);
    wait_for_orders(site, begun).await?;
    site.wait_for_gauge(READY_NODES, site.nodes.into()).await?;
    Ok(BenchRow::new("restart")
        .with("ready_ms", site.now().since(begun).0)
        .with("first_commit_ms", first_commit.0)
        .with("suspicions", site.total(SUSPICIONS).await?)
        .with(DISTURBED, site.status().await?.ended() - before.ended()))
}

/// Fills half the GPUs, and disconnects nodes until their jobs run elsewhere.
pub(super) async fn silence(site: &HollowSite) -> Outcome<BenchRow> {
    site.wait_for_connections().await?;
    let jobs = site.gpus() / 2;
    submit(site, jobs, ENDLESS).await?;
    site.wait_for_running(jobs).await?;
    let silent = (site.nodes * SILENT_PERCENT).div_ceil(100);
    let before = site.status().await?;
    let begun = site.now();
    let moved = site.control("disconnect", 1..=silent).await?.attempts_running;
    site.wait_until("the jobs of the silent nodes run elsewhere", async || {
        Ok(site.control("status", silent + 1..=site.nodes).await?.attempts_running == jobs)
    })
    .await?;
    let elsewhere = site.now().since(begun);
    let ended = site.status().await?.ended() - before.ended();
    Ok(BenchRow::new("silence")
        .with("nodes", silent.into())
        .with("jobs", moved)
        .with("elsewhere_ms", elsewhere.0)
        .with(DISTURBED, ended.abs_diff(moved)))
}
