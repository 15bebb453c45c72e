//! `federation demo`: runs two real sites with emulated GPUs on this machine, spills jobs from one
//! to the other, and verifies the result.
//!
//! ```text
//!   cluster: init, controller add, enroll, invite, join ──▶ jobs: submit ──▶ watch ──▶ verify
//!      gpus: libraries, node files ──▶ burn-ins ──▶ verdicts ──┘
//! ```

mod bench;
mod cluster;
mod gpus;
mod jobs;
mod scale;
mod verify;
mod watch;

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::id::Epoch;
use specs::unit::{Instant, Millis};
use specs::wire::agent::LogStream;
use specs::wire::client::{Empty, JobView, LoanViews, SiteView, SiteViews};
use specs::wire::method::Method;
use tokio::signal::unix::{SignalKind, signal};

use crate::app::App;
use crate::client::Client;
use crate::context::{self, Config};
use crate::error::{EXIT_INTERRUPTED, Failure, Outcome};
use crate::job::logs::{self, Source};
use crate::options::{Format, FormatArgs, Global};
use crate::output::{self, CellStyle, Item, Listed, Output, moment_ms, note, raw_note, span};
use cluster::{POLL_INTERVAL, Programs, Site, SitePlan, Workspace};
use gpus::{Admission, Gpus, SeenGpu, Sick, SickGpu};
use jobs::Submitted;
use verify::{Check, DemoFindings};

const HOME: SitePlan = SitePlan {
    name: "berlin",
    country: "DE",
    controllers: 3,
    nodes: 2,
    gpus_per_node: 8,
    gpu_kind: Gpus::Emulated { sick: None },
    lend: None,
    node_lease: None,
};
const HOST: SitePlan = SitePlan {
    name: "gigafactory",
    country: "DE",
    controllers: 3,
    // Four of them have no sick GPU.
    nodes: 5,
    gpus_per_node: 8,
    gpu_kind: Gpus::Emulated { sick: Some(Sick { node: 5, index: 3 }) },
    lend: Some("all=32"),
    node_lease: None,
};
/// How long the sites may take to connect to each other.
const JOIN_SPAN: Millis = Millis(60_000);
/// How long loans may take to be returned after all jobs have ended.
const RETURN_SPAN: Millis = Millis(60_000);

/// The results that the demo prints at its end.
#[derive(Default)]
struct DemoReport {
    startup: Millis,
    /// The time from the end of start-up until all GPUs had a verdict.
    proofs: Millis,
    seen: DemoFindings,
    checks: Vec<Check>,
}

pub(crate) async fn run(app: &App, args: DemoArgs) -> Outcome<()> {
    let output = app.output(args.format);
    let programs = Programs::find()?;
    let (dir, is_own) = create_dir(app, args.dir.as_deref())?;
    let workspace =
        Workspace { keeps_daemons: args.keep, ..Workspace::new(app.env(), &dir, programs)? };
    gpus::stage(&workspace)?;
    let mut sites = Vec::new();
    let mut report = DemoReport::default();
    let outcome = tokio::select! {
        outcome = run_scenario(app, &workspace, &mut sites, &mut report) => outcome,
        () = stop_signal() => Err(Failure::Exit(EXIT_INTERRUPTED)),
    };
    let is_good = outcome.is_ok() && report.checks.iter().all(|check| check.has_passed);
    let stays = args.keep && outcome.is_ok();
    if stays {
        sites.iter_mut().flat_map(|site| &mut site.processes).for_each(cluster::Process::detach);
    } else {
        note("stopping everything");
        cluster::stop(app.env(), &mut sites).await;
    }
    if let Err(failure) = &outcome {
        let message = failure.message();
        let detail = if message.is_empty() { "interrupted" } else { message }.to_owned();
        report.checks.push(Check { name: "the demo ran to its end", has_passed: false, detail });
    }
    print(output, &report, is_good)?;
    if stays {
        raw_note(&instructions(&workspace, &sites));
    } else if is_good && is_own {
        let removed = fs::remove_dir_all(&dir);
        removed.map_err(|error| Failure::file("remove", &dir, &error))?;
    } else {
        note(&format!("all files are kept in {}, logs in {}/logs", dir.display(), dir.display()));
    }
    outcome?;
    if is_good { Ok(()) } else { Err(Failure::Exit(1)) }
}

pub(crate) async fn measure(app: &App, args: BenchArgs) -> Outcome<()> {
    match args.scale.nodes {
        Some(nodes) => scale::measure(app, nodes, &args.scale, args.format).await,
        None => bench::measure(app, args).await,
    }
}

/// Completes on SIGTERM, SIGINT or SIGHUP.
async fn stop_signal() {
    let (Ok(mut terminate), Ok(mut interrupt)) =
        (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return std::future::pending().await;
    };
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        Some(()) = hangup() => {}
    }
}

/// Waits until the terminal is closed. Returns none at once if that is ignored, as under `nohup`.
async fn hangup() -> Option<()> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"))?;
    // The lowest bit stands for SIGHUP.
    u128::from_str_radix(ignored.trim(), 16).ok().filter(|mask| mask & 1 == 0)?;
    signal(SignalKind::hangup()).ok()?.recv().await
}

/// Creates the demo's directory. Returns it, and whether it may be removed afterwards.
fn create_dir(app: &App, explicit: Option<&Path>) -> Outcome<(PathBuf, bool)> {
    let drawn = format!("spillway-demo-{:08x}", app.env().random_u64() >> 32);
    let dir = explicit.map_or_else(|| std::env::temp_dir().join(drawn), Path::to_owned);
    let dir = std::path::absolute(&dir).map_err(|error| Failure::file("use", &dir, &error))?;
    fs::create_dir_all(&dir).map_err(|error| Failure::file("make", &dir, &error))?;
    let mut entries = fs::read_dir(&dir).map_err(|error| Failure::file("read", &dir, &error))?;
    if entries.next().is_some() {
        let failure = Failure::new(FaultCode::Conflict, format!("{} is not empty", dir.display()));
        return Err(failure.with_hint("name another with --dir, or none"));
    }
    Ok((dir, explicit.is_none()))
}

async fn run_scenario(
    app: &App,
    workspace: &Workspace,
    sites: &mut Vec<Site>,
    report: &mut DemoReport,
) -> Outcome<()> {
    let begun = app.env().clock.now();
    let text = format!(
        "starting two sites: {} controllers, {} nodes, {} GPUs (emulated: each has to prove itself, \
         and one is sick)",
        HOME.controllers + HOST.controllers,
        HOME.nodes + HOST.nodes,
        HOME.gpus() + HOST.gpus()
    );
    note(&text);
    let mut home = start_sites(app, workspace, sites, [HOME, HOST]).await?;
    let up = app.env().clock.now();
    report.startup = up.since(begun);
    let admitted = prove(app, workspace, &mut home, sites, begun).await?;
    report.proofs = app.env().clock.now().since(up);
    await_capacity(app, &mut home).await?;
    let submitted = jobs::submit(workspace, HOME.name).await?;
    let gpus: u32 = submitted.iter().map(|job| job.plan.gpus()).sum();
    let text = format!(
        "{} jobs for {gpus} GPUs are submitted at {}, which has {}",
        submitted.len(),
        HOME.name,
        HOME.gpus()
    );
    progress(app, begun, &text);
    let mut seen = DemoFindings {
        home: HOME.name,
        host: HOST.name,
        gpus_expected: all_gpus(),
        sick: SickGpu::of(HOST),
        admitted,
        ..DemoFindings::default()
    };
    let views = watch::until_ended(app, workspace, &mut home, sites, &submitted, &mut seen).await?;
    seen.jobs = submitted.into_iter().zip(views).collect();
    progress(app, begun, "all jobs have ended; fetching their logs through the home");
    gather(workspace, &mut home, &mut seen).await?;
    home.close().await;
    cluster::check_alive(sites)?;
    report.checks = verify::judge(&seen);
    report.seen = seen;
    Ok(())
}

fn all_gpus() -> usize {
    usize::try_from(HOME.gpus() + HOST.gpus()).unwrap_or(usize::MAX)
}

/// Starts both sites and joins them. Returns once the home has received a report from the host.
async fn start_sites(
    app: &App,
    workspace: &Workspace,
    sites: &mut Vec<Site>,
    [home, host]: [SitePlan; 2],
) -> Outcome<Client> {
    let begun = app.env().clock.now();
    let (first, second) =
        futures::try_join!(workspace.site(home, client_of), workspace.site(host, client_of))?;
    sites.extend([first, second]);
    workspace.run(&["context", "use", home.name]).await?;
    progress(app, begun, "both sites are up: all controllers vote, all nodes are ready");
    join(workspace).await?;
    let mut client = client_of(workspace, home.name)?;
    let timeout_message = format!("{} does not hear {}", home.name, host.name);
    await_host(app, &mut client, |it| it.heard.is_some(), &timeout_message).await?;
    progress(app, begun, &format!("{} and {} are joined", home.name, host.name));
    Ok(client)
}

/// Waits until all GPUs have a verdict, and prints the result.
async fn prove(
    app: &App,
    workspace: &Workspace,
    home: &mut Client,
    sites: &mut [Site],
    begun: Instant,
) -> Outcome<Vec<SeenGpu>> {
    let mut host = client_of(workspace, HOST.name)?;
    let mut clients = [(HOME.name, home), (HOST.name, &mut host)];
    let seen =
        gpus::await_verdicts(app, sites, &mut clients, &|text| progress(app, begun, text)).await?;
    host.close().await;
    let proven = gpus::count(&seen, Admission::Proven);
    progress(app, begun, &format!("{proven} of {} GPUs are proven", seen.len()));
    for gpu in seen.iter().filter(|gpu| gpu.admission() == Admission::Out) {
        note(&format!("  {} of {} is {}", gpu.name(), gpu.site, gpu.state()));
    }
    Ok(seen)
}

fn progress(app: &App, begun: Instant, text: &str) {
    note(&format!("[{:>5}] {text}", span(app.env().clock.now().since(begun))));
}

/// A client of one of the demo's contexts.
fn client_of(workspace: &Workspace, name: &str) -> Outcome<Client> {
    let config = Config::load(&workspace.config)?;
    let context = Some(name.to_owned());
    let global = Global { context, server: vec![], timeout: None, stale: false, config: None };
    Client::new(&workspace.env, context::target(&workspace.env, &config, &global)?)
}

async fn join(workspace: &Workspace) -> Outcome<()> {
    let token = workspace.run(&["--context", HOST.name, "invite", "--peer", HOME.name]).await?;
    workspace.run_with_input(&["--context", HOME.name, "join", "-"], Some(&token)).await.map(drop)
}

/// Waits until the home has received the host's capacity.
async fn await_capacity(app: &App, home: &mut Client) -> Outcome<()> {
    let timeout_message = format!("{} does not hear what {} has", HOME.name, HOST.name);
    await_host(app, home, |it| !it.capacity.is_empty(), &timeout_message).await
}

async fn await_host(
    app: &App,
    home: &mut Client,
    is_ready: impl Fn(&SiteView) -> bool,
    timeout_message: &str,
) -> Outcome<()> {
    let limit = app.env().clock.now().after(JOIN_SPAN);
    loop {
        let views: SiteViews = home.read(Method::SiteList, &Empty {}).await?;
        let host = views.sites.iter().find(|view| view.site.as_str() == HOST.name);
        if host.is_some_and(&is_ready) {
            return Ok(());
        }
        if app.env().clock.now() >= limit {
            return Err(Failure::new(FaultCode::Timeout, timeout_message));
        }
        app.env().sleep(POLL_INTERVAL).await;
    }
}

/// Fetches the data that the checks need.
async fn gather(workspace: &Workspace, home: &mut Client, seen: &mut DemoFindings) -> Outcome<()> {
    for (job, view) in &seen.jobs {
        for rank in 0..job.plan.world() {
            let log = whole_log(home, *job, view, rank).await?;
            seen.logs.insert((job.id, rank), log);
        }
    }
    let mut host = client_of(workspace, HOST.name)?;
    seen.gpus = gpus::list(&mut [(HOME.name, &mut *home), (HOST.name, &mut host)]).await?;
    host.close().await;
    let path = jobs::witness(workspace);
    seen.witness =
        fs::read_to_string(&path).map_err(|error| Failure::file("read", &path, &error))?;
    let limit = workspace.env.clock.now().after(RETURN_SPAN);
    loop {
        let views: LoanViews = home.read(Method::LoanList, &Empty {}).await?;
        seen.loans_left = views.loans.len();
        if views.loans.is_empty() || workspace.env.clock.now() >= limit {
            return Ok(());
        }
        workspace.env.sleep(POLL_INTERVAL).await;
    }
}

/// All that a task wrote to stdout.
async fn whole_log(
    home: &mut Client,
    job: Submitted,
    view: &JobView,
    rank: u32,
) -> Outcome<String> {
    let tasks = job.plan.tasks_per_node();
    let node_rank = rank / tasks;
    let task = rank % tasks;
    let source = Source { job: job.id, node_rank, task, stream: LogStream::Stdout };
    let mut bytes = Vec::new();
    while view.epoch > Epoch(0) {
        let offset = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        let chunk = logs::fetch(home, source, view.epoch, offset, Millis::ZERO).await?;
        bytes.extend_from_slice(&chunk.data.0);
        if chunk.end || chunk.data.0.is_empty() {
            break;
        }
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

impl Listed for Check {
    const KIND: &'static str = "Check";
    const HEADERS: &'static [&'static str] = &["", "CHECK", "WHAT WAS SEEN"];

    fn row(&self, _now: specs::unit::Timestamp) -> Vec<Item> {
        let mark = if self.has_passed {
            Item::with(CellStyle::Good, "✓")
        } else {
            Item::with(CellStyle::Bad, "✗")
        };
        vec![mark, Item::of(self.name), Item::of(&self.detail)]
    }

    fn name(&self) -> String {
        self.name.to_owned()
    }

    fn json(&self) -> Value {
        json!({ "name": self.name, "ok": self.has_passed, "detail": self.detail })
    }
}

fn site_json(plan: SitePlan) -> Value {
    json!({
        "name": plan.name,
        "controllers": plan.controllers,
        "nodes": plan.nodes,
        "gpus": plan.gpus(),
    })
}

/// A job in the demo's JSON document.
fn job_json(view: &JobView) -> Value {
    json!({
        "id": view.id.to_string(),
        "name": watch::name_of(view),
        "home": view.home.as_str(),
        "host": view.host.as_ref().map(ToString::to_string),
        "gpus": view.spec.gpus().0,
        "epoch": view.epoch.0,
        "state": view.state.as_str(),
        "exit_code": view.exit_code,
        "submitted_ms": moment_ms(view.submitted_at),
        "started_ms": moment_ms(view.started_at),
        "finished_ms": moment_ms(view.finished_at),
    })
}

fn print(output: Output, report: &DemoReport, is_good: bool) -> Outcome<()> {
    let spilled = report.seen.spilled().len();
    let views = report.seen.jobs.iter().map(|(_, view)| view);
    match output.format() {
        Format::Json => output.document(
            "Demo",
            json!({
                "ok": is_good,
                "startup_ms": report.startup.0,
                "proofs_ms": report.proofs.0,
                "sites": [site_json(HOME), site_json(HOST)],
                "gpus": gpus::json(&report.seen.gpus),
                "jobs": views.map(job_json).collect::<Vec<_>>(),
                "spilled": spilled,
                "checks": report.checks.iter().map(Listed::json).collect::<Vec<_>>(),
            }),
        ),
        Format::Table | Format::Name => {
            let rows: Vec<watch::WatchedJob<'_>> = views.map(watch::WatchedJob).collect();
            output.list(&rows, None)?;
            output::line("", "\n")?;
            output.list(&report.checks, None)?;
            let verdict = if is_good {
                format!(
                    "\nGOOD: {} jobs, {spilled} of them at {}; every promise that was checked held.",
                    report.seen.jobs.len(),
                    HOST.name
                )
            } else {
                "\nNOT GOOD: see the lines marked ✗ above.".to_owned()
            };
            output::line(&verdict, "\n")
        }
    }
}

fn instructions(workspace: &Workspace, sites: &[Site]) -> String {
    let config = workspace.config.display();
    let mut text = format!(
        "\nBoth sites go on. Talk to them:\n  export SPILLWAY_CONFIG={config}\n  \
         federation job ls --all\n  federation --context {} gpu ls\n\nMetrics:\n",
        HOST.name
    );
    let mut pids = Vec::new();
    for site in sites {
        for (nth, metrics) in (1..).zip(&site.metrics) {
            text += &format!("  {} controller {nth}: {metrics}\n", site.plan.name);
        }
        for process in &site.processes {
            pids.extend(process.pid().map(|pid| pid.to_string()));
        }
    }
    text += "\nProcesses:\n";
    for process in sites.iter().flat_map(|site| &site.processes) {
        let pid = process.pid().unwrap_or_default();
        text += &format!("  {pid:>8} {} (log: {})\n", process.name, process.log.display());
    }
    let dir = workspace.dir.display();
    text + &format!("\nStop them: kill -INT {} && rm -r {dir}\n", pids.join(" "))
}

#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Where everything is kept [default: a directory that is removed afterwards]
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// Leave both sites running
    #[arg(long)]
    pub(crate) keep: bool,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}

#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    /// Jobs whose way to running is measured, at each site
    #[arg(long, default_value_t = 50, conflicts_with = "nodes")]
    pub(crate) jobs: u32,
    /// How often a leader is killed
    #[arg(long = "failovers", alias = "kills", default_value_t = 20, conflicts_with = "nodes")]
    pub(crate) kills: u32,
    #[command(flatten)]
    scale: scale::ScaleArgs,
    #[command(flatten)]
    pub(crate) format: FormatArgs,
}
