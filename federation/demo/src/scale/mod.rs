//! `federation bench --nodes N`: measures a site of hollow nodes. The controllers and the nodes share
//! this machine's processors.

mod failure_rows;
mod growth_row;
mod load_rows;
mod repair_rows;
mod row;
mod site;
pub(super) mod usage;

use std::fs;

use clap::{Args, ValueEnum};
use federation_terminal::app::App;
use federation_terminal::error::{EXIT_INTERRUPTED, Failure, Outcome};
use federation_terminal::options::{Format, FormatArgs};
use federation_terminal::output::{line, note};
use serde_json::json;
use specs::fault::FaultCode;
use specs::unit::Millis;

use super::cluster::{SitePlan, Workspace, find_programs};
use super::gpus::Gpus;
use super::{create_dir, stop_signal};
use row::BenchRow;
use site::HollowSite;

const MAIN: SitePlan = SitePlan {
    nodes: 0,
    gpu_kind: Gpus::Emulated { sick: None },
    lend: Some("all=160000"),
    gpus_per_node: 8,
    subnet: None,
    ..super::HOST
};
const PEER: SitePlan = SitePlan { name: super::HOME.name, lend: None, ..MAIN };
const SHORT_LEASE: SitePlan = SitePlan { name: "short-lease", node_lease: Some("30s"), ..PEER };
const REPAIR: SitePlan = SitePlan { name: "repair", ..PEER };
const REPAIR_HOME: SitePlan = SitePlan { name: "repair-home", ..PEER };
const REPAIR_HOST: SitePlan = SitePlan { name: "repair-host", ..MAIN };

/// The memory for one node in its hollow agent and in three controllers, and for all else.
const NODE_KIB: u64 = 640;
const BASE_KIB: u64 = 512 << 10;

#[derive(Debug, Args)]
pub(super) struct ScaleArgs {
    /// Benchmark a site with this many simulated (hollow) nodes of eight GPUs each
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(8..=20_000))]
    pub(super) nodes: Option<u32>,
    /// Join a second site of this many nodes, fill it, and spill as many jobs as it has GPUs
    #[arg(long, value_name = "M", requires = "nodes", value_parser = clap::value_parser!(u32).range(1..=5_000))]
    peer_nodes: Option<u32>,
    /// Measure load for ten minutes and memory after an hour instead of 20 s, with ten failovers
    /// instead of two
    #[arg(long, requires = "nodes")]
    long: bool,
    /// Also run this many jobs that end at once, and measure how memory grows over the second half
    #[arg(long, value_name = "JOBS", requires = "nodes", value_parser = clap::value_parser!(u64).range(1..))]
    growth: Option<u64>,
    /// Skip these measurements
    #[arg(long, value_name = "ROWS", requires = "nodes", value_delimiter = ',')]
    skip: Vec<OptionalRow>,
    /// Run only these measurements, and those that prepare them
    #[arg(
        long,
        value_name = "ROWS",
        requires = "nodes",
        conflicts_with = "skip",
        value_delimiter = ','
    )]
    only: Vec<OptionalRow>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum OptionalRow {
    Idle,
    Busy,
    Listings,
    Failover,
    Restart,
    Memory,
    Silence,
    Repair,
    SpilledRepair,
}

impl ScaleArgs {
    fn needs_main_site(&self) -> bool {
        let with_own_sites =
            [OptionalRow::Silence, OptionalRow::Repair, OptionalRow::SpilledRepair];
        self.only.is_empty()
            || self.only.iter().any(|row| !with_own_sites.contains(row))
            || self.peer_nodes.is_some()
            || self.growth.is_some()
    }
}

/// The sites that run, and the rows so far.
struct ScaleRun<'a> {
    workspace: &'a Workspace,
    args: &'a ScaleArgs,
    is_printing: bool,
    sites: Vec<HollowSite>,
    rows: Vec<BenchRow>,
}

pub(super) async fn measure(
    app: &App,
    nodes: u32,
    args: &ScaleArgs,
    kills: Option<u32>,
    format: FormatArgs,
) -> Outcome<()> {
    check_resources(nodes, args)?;
    let output = app.output(format);
    let programs = find_programs()?;
    let (dir, _) = create_dir(app, None)?;
    let workspace = Workspace::new(app.env(), &dir, programs)?;
    let is_printing = output.format() != Format::Json;
    let mut run =
        ScaleRun { workspace: &workspace, args, is_printing, sites: Vec::new(), rows: Vec::new() };
    let outcome = tokio::select! {
        outcome = Box::pin(run.all_rows(nodes, kills)) => outcome,
        () = stop_signal() => Err(Failure::Exit(EXIT_INTERRUPTED)),
    };
    run.stop_sites();
    if !is_printing {
        let rows: Vec<_> = run.rows.iter().map(BenchRow::to_json).collect();
        let body = json!({ "nodes": nodes, "peer_nodes": args.peer_nodes, "rows": rows });
        output.document("ScaleBench", body)?;
    }
    if outcome.is_err() {
        note(&format!("the logs are kept in {}/logs", dir.display()));
        return outcome;
    }
    fs::remove_dir_all(&dir).map_err(|error| Failure::file("remove", &dir, &error))
}

fn check_resources(nodes: u32, args: &ScaleArgs) -> Outcome<()> {
    let peer_nodes = args.peer_nodes.unwrap_or(0);
    if peer_nodes > nodes {
        return Err(Failure::usage("--peer-nodes must not exceed --nodes, which takes its jobs"));
    }
    site::nodes_per_process()?;
    let all = nodes + peer_nodes;
    let needed_mib = (u64::from(all) * NODE_KIB + BASE_KIB) >> 10;
    let available_mib = usage::available_kib()? >> 10;
    if needed_mib > available_mib {
        let message = format!(
            "{all} nodes need {needed_mib} MiB of memory, and {available_mib} MiB are free"
        );
        return Err(Failure::new(FaultCode::InvalidArgument, message).with_hint("use fewer nodes"));
    }
    Ok(())
}

impl ScaleRun<'_> {
    async fn all_rows(&mut self, nodes: u32, kills: Option<u32>) -> Outcome<()> {
        if self.args.needs_main_site() {
            Box::pin(self.main_rows(nodes, kills)).await?;
        }
        if self.includes(OptionalRow::Silence) {
            self.stop_sites();
            self.start_site(SHORT_LEASE, nodes).await?;
            self.add(failure_rows::silence(&self.sites[0]).await?)?;
        }
        let gang_and_spare = nodes.min(repair_rows::GANG_NODES_MAX) + 1;
        if self.includes(OptionalRow::Repair) {
            self.stop_sites();
            self.start_site(REPAIR, gang_and_spare).await?;
            self.add(Box::pin(repair_rows::at_home(&self.sites[0])).await?)?;
        }
        if self.includes(OptionalRow::SpilledRepair) {
            self.stop_sites();
            self.sites.push(HollowSite::found(self.workspace, REPAIR_HOME, 0).await?);
            self.start_site(REPAIR_HOST, gang_and_spare).await?;
            self.add(Box::pin(repair_rows::at_peer(&self.sites[0], &self.sites[1])).await?)?;
        }
        match self.rows.iter().find(|row| row.has_harmed_jobs()) {
            Some(row) => Err(Failure::internal(format!("jobs were lost or disturbed: {row}"))),
            None => Ok(()),
        }
    }

    async fn main_rows(&mut self, nodes: u32, kills: Option<u32>) -> Outcome<()> {
        let is_long = self.args.long;
        let load_span = Millis(if is_long { 600_000 } else { 20_000 });
        let row = self.start_site(MAIN, nodes).await?;
        self.add(row)?;
        if self.includes(OptionalRow::Idle) {
            self.add(load_rows::steady("idle", &self.sites[0], load_span).await?)?;
        }
        if let Some(peer_nodes) = self.args.peer_nodes {
            self.start_site(PEER, peer_nodes).await?;
            self.add(load_rows::spill(&self.sites[1], &self.sites[0], load_span).await?)?;
            self.sites.remove(1).stop();
        }
        self.add(load_rows::arrays(&self.sites[0]).await?)?;
        if self.includes(OptionalRow::Busy) {
            self.add(load_rows::steady("busy", &self.sites[0], load_span).await?)?;
        }
        if self.includes(OptionalRow::Listings) {
            self.add(load_rows::listings(&self.sites[0]).await?)?;
        }
        if self.includes(OptionalRow::Failover) {
            let kills = kills.unwrap_or(if is_long { 10 } else { 2 }).into();
            let row = failure_rows::failover(&mut self.sites[0], kills).await?;
            self.add(row)?;
        }
        if self.includes(OptionalRow::Restart) {
            let row = failure_rows::restart(&mut self.sites[0]).await?;
            self.add(row)?;
        }
        if self.includes(OptionalRow::Memory) {
            let span = Millis(if is_long { 3_600_000 } else { 20_000 });
            self.add(load_rows::memory(&self.sites[0], span).await?)?;
        }
        if let Some(jobs) = self.args.growth {
            self.add(growth_row::measure(&self.sites[0], jobs).await?)?;
        }
        Ok(())
    }

    fn includes(&self, row: OptionalRow) -> bool {
        let ScaleArgs { skip, only, .. } = self.args;
        !skip.contains(&row) && (only.is_empty() || only.contains(&row))
    }

    /// Returns the row of its enrolment.
    async fn start_site(&mut self, plan: SitePlan, nodes: u32) -> Outcome<BenchRow> {
        note(&format!("starting {}: 3 controllers, {nodes} hollow nodes", plan.name));
        let index = self.sites.len();
        self.sites.push(HollowSite::found(self.workspace, plan, nodes).await?);
        load_rows::enrolment(&mut self.sites[index]).await
    }

    fn add(&mut self, row: BenchRow) -> Outcome<()> {
        if self.is_printing {
            line(&row.to_string(), "\n")?;
        } else {
            note(&row.to_string());
        }
        self.rows.push(row);
        Ok(())
    }

    fn stop_sites(&mut self) {
        while let Some(site) = self.sites.pop() {
            site.stop();
        }
    }
}
