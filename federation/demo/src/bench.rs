//! `federation bench`: measures the demo's two sites. The figures come from one machine and one
//! run, so ratios between rows are more meaningful than absolute values.

use std::fs;
use std::sync::Arc;

use federation_client::Client;
use federation_client::jobs::show::select;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::options::Format;
use federation_terminal::output::{line, note};
use serde_json::json;
use specs::fault::FaultCode;
use specs::id::{Epoch, JobId, RequestId};
use specs::job::JobSpec;
use specs::jobfile::{self, Format as FileFormat};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{Empty, JobState, JobSubmit, JobWait};
use specs::wire::method::rpc;

use super::cluster::{self, Site, SitePlan, Workspace, find_programs};
use super::gpus::Gpus;
use super::scale::usage::resident_kib;
use super::sites::{self, client_of};
use super::{BenchArgs, create_dir, short_jobs};

/// The demo's sites with declared GPUs. Otherwise burn-ins would dominate the measurement.
const HOME: SitePlan =
    SitePlan { gpu_kind: Gpus::Declared, gpus_per_node: 8, subnet: None, ..crate::HOME };
const HOST: SitePlan = SitePlan { name: crate::HOST.name, nodes: 4, lend: Some("all=32"), ..HOME };
const KILLS: u32 = 20;
/// How long one job may take to run.
const JOB_SPAN: Millis = Millis(60_000);
/// How long a site may take to commit again after its leader was killed.
const FAILOVER_SPAN: Millis = Millis(30_000);
/// The pause between two attempts to commit.
const TRY_SPAN: Millis = Millis(10);

/// A job of one GPU at a named site.
fn job(site: &str, command: &str) -> Outcome<JobSpec> {
    let text = format!(
        "apiVersion: spillway/v1\nkind: Job\nmetadata: {{name: bench}}\nspec:\n  class: simulation\n  \
         resources: {{gpus: {{count: 1}}}}\n  run: {{command: [{command}]}}\n  \
         placement: {{sites: [{site}]}}\n"
    );
    jobfile::read(&text, FileFormat::Yaml, "bench.yaml")
        .map_err(|error| Failure::internal(format!("the benchmark's own job: {error}")))
}

/// A command that exits immediately.
const SHORT: &str = "\"true\"";
/// A command that outlasts all failovers.
const LONG: &str = "sleep, \"86400\"";

/// Spans in milliseconds, sorted.
struct Spans(Vec<u64>);

impl Spans {
    fn of(mut spans: Vec<u64>) -> Self {
        spans.sort_unstable();
        Self(spans)
    }

    /// The nearest-rank percentile.
    fn percentile(&self, percent: usize) -> u64 {
        let rank = (self.0.len() * percent).div_ceil(100).max(1);
        self.0.get(rank - 1).copied().unwrap_or_default()
    }

    fn row(&self, name: &str) -> String {
        format!(
            "{name}: n={} p50_ms={} p99_ms={} max_ms={}",
            self.0.len(),
            self.percentile(50),
            self.percentile(99),
            self.percentile(100)
        )
    }

    fn json(&self) -> serde_json::Value {
        json!({
            "n": self.0.len(),
            "p50_ms": self.percentile(50),
            "p99_ms": self.percentile(99),
            "max_ms": self.percentile(100),
        })
    }
}

struct Figures {
    startup: Millis,
    local: Spans,
    first_spilled: u64,
    spilled: Spans,
    failover: Spans,
    /// Jobs that ran during all failovers, and how many of them were restarted or ended.
    watched: usize,
    touched: usize,
    /// Name of a process and its resident memory, KiB.
    memory: Vec<(String, u64)>,
}

/// Runs everything and prints it.
pub(crate) async fn measure(app: &App, args: BenchArgs) -> Outcome<()> {
    let output = app.output(args.format);
    let programs = find_programs()?;
    let (dir, _) = create_dir(app, None)?;
    let workspace = Workspace::new(app.env(), &dir, programs)?;
    let mut sites = Vec::new();
    let figures = figures(app, &workspace, &mut sites, &args).await;
    cluster::stop(&mut sites);
    let figures = figures?;
    note("measuring the rate of short jobs at two new sites");
    let rates = short_jobs::measure(&workspace, args.short_jobs).await?;
    fs::remove_dir_all(&dir).map_err(|error| Failure::file("remove", &dir, &error))?;
    match output.format() {
        Format::Json => {
            let memory =
                figures.memory.iter().map(|(name, kib)| json!({"process": name, "rss_kib": kib}));
            output.document(
                "Bench",
                json!({
                    "startup_ms": figures.startup.0,
                    "submit_to_running_local": figures.local.json(),
                    "submit_to_running_first_spilled_ms": figures.first_spilled,
                    "submit_to_running_spilled": figures.spilled.json(),
                    "short_jobs": rates,
                    "failover": figures.failover.json(),
                    "jobs_watched": figures.watched,
                    "jobs_touched": figures.touched,
                    "memory": memory.collect::<Vec<_>>(),
                }),
            )
        }
        Format::Table | Format::Name => {
            line(&format!("start-up: ms={}", figures.startup.0), "\n")?;
            line(&figures.local.row("submit to running, at home"), "\n")?;
            line(&format!("submit to running, first spill: ms={}", figures.first_spilled), "\n")?;
            line(&figures.spilled.row("submit to running, spilled"), "\n")?;
            line(&rates.to_string(), "\n")?;
            line(&figures.failover.row("leader killed to next commit"), "\n")?;
            let Figures { touched, watched, .. } = figures;
            line(&format!("touched by the kills: jobs={touched} of={watched}"), "\n")?;
            figures.memory.iter().try_for_each(|(name, kib)| {
                line(&format!("resident memory, {name}: kib={kib}"), "\n")
            })
        }
    }
}

async fn figures(
    app: &App,
    workspace: &Workspace,
    sites: &mut Vec<Site>,
    args: &BenchArgs,
) -> Outcome<Figures> {
    let begun = app.env().clock.now();
    note("starting two sites: 6 controllers, 6 nodes, 48 GPUs (declared, not real)");
    sites::start(workspace, sites, [HOME, HOST]).await?;
    let mut home = sites::join(workspace, HOME.name, HOST.name).await?;
    sites::await_capacity(app.env(), &mut home, HOST.name).await?;
    let startup = app.env().clock.now().since(begun);
    note("measuring the way to running");
    let here = job(HOME.name, SHORT)?;
    let there = job(HOST.name, SHORT)?;
    let local = latencies(&mut home, &here, args.jobs).await?;
    let first_spilled = latency(&mut home, &there).await?;
    let spilled = latencies(&mut home, &there, args.jobs).await?;
    let mut watched = Vec::new();
    for site in [HOME.name, HOST.name] {
        watched.push(submit(&mut home, &job(site, LONG)?).await?);
    }
    for job in &watched {
        await_running(&mut home, *job).await?;
    }
    let processes = sites.iter().flat_map(|site| &site.processes);
    let memory = processes.map(|process| Ok((process.name.clone(), resident_kib(process)?)));
    let memory = memory.collect::<Outcome<_>>()?;
    home.close().await;
    note("killing leaders");
    let mut failover = Vec::new();
    for _ in 0..args.kills.unwrap_or(KILLS) {
        let site = sites.first_mut().expect("two sites were raised");
        failover.push(kill_leader(app, workspace, site).await?);
    }
    let failover = Spans::of(failover);
    let mut home = client_of(workspace, HOME.name)?;
    let mut touched = 0;
    for job in &watched {
        let views = select(&mut home, &job.to_string()).await?;
        let is_touched =
            views.iter().any(|view| view.state != JobState::Running || view.epoch != Epoch(1));
        touched += usize::from(is_touched);
    }
    home.close().await;
    let watched = watched.len();
    Ok(Figures { startup, local, first_spilled, spilled, failover, watched, touched, memory })
}

async fn await_running(client: &mut Client, job: JobId) -> Outcome<()> {
    let env = client.env().clone();
    let limit = env.clock.now().after(JOB_SPAN);
    let mut known = JobState::Queued;
    while known != JobState::Running {
        if env.clock.now() >= limit {
            return Err(Failure::new(FaultCode::Timeout, format!("{job} does not run")));
        }
        let wait = JobWait { job, state: Some(known), wait: Millis(5_000), epoch: Epoch(0) };
        let view = client.poll(rpc::JobWait, &wait, wait.wait).await?;
        known = view.state;
    }
    Ok(())
}

async fn submit(client: &mut Client, spec: &JobSpec) -> Outcome<JobId> {
    let drawn = format!("bench-{:032x}", client.env().random_u128());
    let request: RequestId = drawn.parse().expect("letters and digits make a request id");
    let submit = JobSubmit { request, spec: Arc::new(spec.clone()) };
    let answer = client.call(rpc::JobSubmit, &submit).await?;
    let first = answer.jobs.first().copied();
    first.ok_or_else(|| Failure::internal("a submission made no job"))
}

/// From the admission to the start of the process, by the wall clock that both sides share here.
async fn latency(client: &mut Client, spec: &JobSpec) -> Outcome<u64> {
    let job = submit(client, spec).await?;
    let env = client.env().clone();
    let limit = env.clock.now().after(JOB_SPAN);
    let mut known = JobState::Queued;
    while env.clock.now() < limit {
        let wait = JobWait { job, state: Some(known), wait: Millis(5_000), epoch: Epoch(0) };
        let view = client.poll(rpc::JobWait, &wait, wait.wait).await?;
        if view.state.is_terminal() && view.started_at != Timestamp(0) {
            return Ok(view.started_at.minus(view.submitted_at).0);
        }
        known = view.state;
    }
    Err(Failure::new(FaultCode::Timeout, format!("{job} did not end")))
}

async fn latencies(client: &mut Client, spec: &JobSpec, jobs: u32) -> Outcome<Spans> {
    let mut spans = Vec::new();
    for _ in 0..jobs {
        spans.push(latency(client, spec).await?);
    }
    Ok(Spans::of(spans))
}

/// Kills the leader of a site, and measures the time until the next submission is acknowledged.
/// Then restarts the controller.
async fn kill_leader(app: &App, workspace: &Workspace, site: &mut Site) -> Outcome<u64> {
    let env = app.env();
    let mut client = client_of(workspace, site.plan.name)?;
    let views = client.call(rpc::ControllerList, &Empty {}).await?;
    let leader = views.controllers.iter().find(|view| view.leader);
    let nth = leader.and_then(|view| usize::try_from(view.id.0).ok()).unwrap_or(1);
    client.close().await;
    let spec = job(site.plan.name, SHORT)?;
    let process = site.processes.get_mut(nth - 1).expect("controllers come first");
    process.kill();
    let begun = env.clock.now();
    let mut client = client_of(workspace, site.plan.name)?;
    while submit(&mut client, &spec).await.is_err() {
        if env.clock.now().since(begun) >= FAILOVER_SPAN {
            return Err(Failure::new(FaultCode::Timeout, "the site does not agree again"));
        }
        env.sleep(TRY_SPAN).await;
    }
    let span = env.clock.now().since(begun).0;
    *process = workspace.controller(site.plan, nth)?;
    await_back(&mut client, nth).await?;
    workspace.await_site(&mut client, site.plan, &site.processes).await?;
    client.close().await;
    Ok(span)
}

/// Waits until the leader has contact with a restarted controller. Killing another one earlier
/// would lose the quorum, and the benchmark would measure this controller's start-up.
async fn await_back(client: &mut Client, nth: usize) -> Outcome<()> {
    let clock = client.env().clock.clone();
    let started = clock.now();
    loop {
        let views = client.call(rpc::ControllerList, &Empty {}).await?;
        let span = clock.now().since(started);
        let mut matching =
            views.controllers.iter().filter(|view| usize::try_from(view.id.0) == Ok(nth));
        if matching.any(|view| view.leader || view.heard.is_some_and(|heard| heard < span)) {
            return Ok(());
        }
        if span >= FAILOVER_SPAN {
            return Err(Failure::new(FaultCode::Timeout, format!("controller {nth} is not back")));
        }
        client.env().sleep(TRY_SPAN).await;
    }
}
