//! The demo's GPUs. An emulator replaces the driver's libraries, and the regular agents run the
//! regular burn-in kernels on it. One GPU has an injected fault: it is *sick*.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use federation_client::Client;
use federation_client::display::span;
use federation_harness::Launch;
use federation_terminal::app::App;
use federation_terminal::error::{Failure, Outcome};
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::gpu::GpuState;
use specs::id::{GpuIndex, NodeId};
use specs::unit::Millis;
use specs::wire::client::GpuView;
use specs::wire::listing::GpuList;
use specs::wire::method::rpc;

use super::cluster::{Site, SitePlan, Workspace, check_alive};

/// The product name that the emulated GPUs report, and their class.
const PRODUCT: &str = "NVIDIA RTX PRO 6000 Blackwell Server Edition (emulated)";
pub(crate) const CLASS: &str = "rtx-pro-6000";
/// The smallest size that a burn-in can judge.
const MEMORY_KIB: u32 = 128;
const SMS: u32 = 3;
/// The injected fault: a tensor core of one SM intermittently flips a bit.
const FAULT: &str = "[[gpu.fault]]\nkind = \"flaky-sm\"\nunit = \"tensor\"\nsm = 1\nbit = 2\n\
                     every = 20\nseed = 1\n";
/// How long it may take until all GPUs have a verdict, on a busy machine.
const VERDICTS_SPAN: Millis = Millis(600_000);
/// Long, so that the listings leave the processors to the burn-ins.
const VERDICT_POLL_INTERVAL: Millis = Millis(700);
/// The minimum interval between two progress lines.
const PROGRESS_INTERVAL: Millis = Millis(5_000);
/// Maximum number of GPUs that an error lists.
const NAMED_MAX: usize = 6;

/// The kind of GPUs on a site's nodes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Gpus {
    /// Trusted without a burn-in.
    Declared,
    /// Admitted by a burn-in.
    Emulated { sick: Option<Sick> },
}

/// The position of the sick GPU: its node in the site, and its index on the node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sick {
    pub(super) node: usize,
    pub(super) index: u32,
}

/// Extracts the emulator's libraries from the agent's executable. They stay while the agents run.
pub(crate) fn stage(workspace: &Workspace) -> Outcome<()> {
    let agent = &workspace.operator.programs.agent;
    let folder = libraries(workspace);
    let wrote = Command::new(agent).arg("emulator").arg(&folder).output();
    let wrote = wrote.map_err(|error| Failure::file("start", agent, &error))?;
    if wrote.status.success() {
        return Ok(());
    }
    let message = format!("{} has no emulator of GPUs", agent.display());
    Err(Failure::new(FaultCode::VersionMismatch, message)
        .with_hint("it has another version: build or install both programs together"))
}

/// Logs what a driver does when a GPU has fallen off the bus. The emulator's buses count from one.
pub(super) fn fail(workspace: &Workspace, node: &NodeId, index: u32) -> Outcome<()> {
    let path = kernel_log(workspace, node.as_str());
    let event = format!("6,1,2,-;NVRM: Xid (PCI:0000:{:02x}:00): 79, pid=1\n", index + 1);
    fs::write(&path, event).map_err(|error| Failure::file("write", &path, &error))
}

fn kernel_log(workspace: &Workspace, node: &str) -> PathBuf {
    workspace.dir.join("gpus").join(format!("{node}.log"))
}

fn libraries(workspace: &Workspace) -> PathBuf {
    workspace.dir.join("gpus").join("lib")
}

/// Gives the agent on a site's n-th node its GPUs.
pub(crate) fn add_to(
    agent: Launch,
    workspace: &Workspace,
    plan: SitePlan,
    nth: usize,
) -> Outcome<Launch> {
    let sick = match plan.gpu_kind {
        Gpus::Declared => {
            return Ok(agent.args(&["--declare", &format!("b200:{}", plan.gpus_per_node)]));
        }
        Gpus::Emulated { sick } => sick.filter(|sick| sick.node == nth).map(|sick| sick.index),
    };
    let node = plan.node(nth);
    let file = workspace.dir.join("gpus").join(format!("{node}.toml"));
    // An empty kernel log: the events of a real driver do not apply to emulated GPUs.
    let events = kernel_log(workspace, &node);
    for (path, text) in [(&file, node_file(plan, &node, sick)), (&events, String::new())] {
        fs::write(path, text).map_err(|error| Failure::file("write", path, &error))?;
    }
    let mut search = libraries(workspace).into_os_string();
    if let Some(inherited) = std::env::var_os("LD_LIBRARY_PATH").filter(|path| !path.is_empty()) {
        search.push(":");
        search.push(inherited);
    }
    let agent = agent.args(&["--burn-in-seconds", "0", "--kernel-log", &events.to_string_lossy()]);
    Ok(agent.env("LD_LIBRARY_PATH", search).env("SPILLWAY_EMULATOR", file))
}

/// The emulator's configuration file for a node.
fn node_file(plan: SitePlan, node: &str, sick: Option<u32>) -> String {
    let mut text = String::new();
    for index in 0..plan.gpus_per_node {
        let fault = if sick == Some(index) { FAULT } else { "" };
        text += &format!(
            "[[gpu]]\nname = \"{PRODUCT}\"\nuuid = \"{}-{node}\"\nmemory_kib = {MEMORY_KIB}\n\
             sms = {SMS}\n{fault}\n",
            plan.name
        );
    }
    text
}

/// A GPU as its site reports it.
#[derive(Debug, Clone)]
pub(crate) struct SeenGpu {
    pub(super) site: &'static str,
    pub(super) view: GpuView,
}

/// The result of a GPU's admission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Not known yet.
    Open,
    /// Its proof holds, and jobs may run on it.
    Proven,
    /// It is out of service.
    Out,
}

impl SeenGpu {
    pub(super) fn admission(&self) -> Admission {
        let view = &self.view;
        match view.state {
            Some(GpuState::Quarantined | GpuState::Rma | GpuState::Suspect) => Admission::Out,
            Some(GpuState::Healthy) if view.withheld.is_some() => Admission::Out,
            Some(GpuState::Healthy) if view.fit && view.proof.is_some() => Admission::Proven,
            Some(
                GpuState::Healthy
                | GpuState::Discovered
                | GpuState::BurningIn
                | GpuState::Resetting,
            )
            | None => Admission::Open,
        }
    }

    /// Its node and its index there.
    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.view.node, self.view.index)
    }

    /// Its reported state, with the reason.
    pub(super) fn state(&self) -> String {
        let view = &self.view;
        let state = view.state.map_or_else(|| "not judged".into(), |state| state.to_string());
        let why = view.withheld.as_ref().unwrap_or(&view.why);
        if why.is_empty() { state } else { format!("{state}: {why}") }
    }
}

/// Which GPU is sick: its site, its node and its index there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SickGpu {
    pub(super) site: &'static str,
    pub(super) node: NodeId,
    pub(super) index: GpuIndex,
}

impl SickGpu {
    /// The sick GPU of a site, if it has one.
    pub(super) fn of(plan: SitePlan) -> Option<Self> {
        let Gpus::Emulated { sick: Some(sick) } = plan.gpu_kind else { return None };
        let node = NodeId::new(&plan.node(sick.node)).ok()?;
        let index = GpuIndex(u16::try_from(sick.index).ok()?);
        Some(Self { site: plan.name, node, index })
    }

    pub(super) fn is(&self, gpu: &SeenGpu) -> bool {
        (self.site, &self.node, self.index) == (gpu.site, &gpu.view.node, gpu.view.index)
    }
}

/// Lists the GPUs of both sites.
pub(crate) async fn list(clients: &mut [(&'static str, &mut Client)]) -> Outcome<Vec<SeenGpu>> {
    let mut seen = Vec::new();
    for (site, client) in clients {
        let views = client.call(rpc::GpuList, &GpuList::default()).await?;
        seen.extend(views.gpus.into_iter().map(|view| SeenGpu { site, view }));
    }
    Ok(seen)
}

/// How many of the GPUs have the standing.
pub(crate) fn count(gpus: &[SeenGpu], admission: Admission) -> usize {
    gpus.iter().filter(|gpu| gpu.admission() == admission).count()
}

/// The GPUs in the demo's JSON document.
pub(crate) fn json(gpus: &[SeenGpu]) -> Value {
    let out = gpus.iter().filter(|gpu| gpu.admission() == Admission::Out).map(|gpu| {
        json!({
            "site": gpu.site,
            "node": gpu.view.node.as_str(),
            "index": gpu.view.index.0,
            "state": gpu.view.state.map(GpuState::as_str),
            "why": gpu.view.withheld.as_ref().unwrap_or(&gpu.view.why),
        })
    });
    json!({
        "proven": count(gpus, Admission::Proven),
        "out_of_service": out.collect::<Vec<_>>(),
    })
}

/// Waits until every GPU has a verdict, and returns the GPUs.
pub(crate) async fn await_verdicts(
    app: &App,
    sites: &[Site],
    clients: &mut [(&'static str, &mut Client)],
    progress: &dyn Fn(&str),
) -> Outcome<Vec<SeenGpu>> {
    let env = app.env();
    let expected: usize = sites.iter().map(|site| site.plan.gpus() as usize).sum();
    let limit = env.clock.now().after(VERDICTS_SPAN);
    let mut screen = BurnInScreen::new(app);
    loop {
        check_alive(sites)?;
        let seen = list(clients).await?;
        let proven = count(&seen, Admission::Proven);
        let out = count(&seen, Admission::Out);
        let text = format!("burn-in: {proven} of {expected} passed");
        screen.show(app, if out > 0 { format!("{text}, {out} failed") } else { text }, progress);
        if seen.len() == expected && count(&seen, Admission::Open) == 0 {
            screen.end();
            return Ok(seen);
        }
        if env.clock.now() >= limit {
            return Err(Failure::new(FaultCode::Timeout, late(&seen, expected)));
        }
        env.sleep(VERDICT_POLL_INTERVAL).await;
    }
}

/// Describes the GPUs that have no verdict at the timeout.
fn late(seen: &[SeenGpu], expected: usize) -> String {
    let open: Vec<&SeenGpu> =
        seen.iter().filter(|gpu| gpu.admission() == Admission::Open).collect();
    let mut named: Vec<String> = open
        .iter()
        .take(NAMED_MAX)
        .map(|gpu| format!("{} of {} is {}", gpu.name(), gpu.site, gpu.state()))
        .collect();
    if open.len() > NAMED_MAX {
        named.push(format!("and {} more", open.len() - NAMED_MAX));
    }
    if seen.len() < expected {
        named.push(format!("{} are not known to their sites", expected - seen.len()));
    }
    let all = span(VERDICTS_SPAN);
    let late = open.len() + expected.saturating_sub(seen.len());
    format!("{late} of {expected} GPUs have no verdict after {all}: {}", named.join(", "))
}

/// Shows the progress of the burn-ins: as one updated line on a terminal, otherwise as a new line
/// at intervals.
struct BurnInScreen {
    bar: Option<ProgressBar>,
    last_printed: Option<(String, specs::unit::Instant)>,
}

impl BurnInScreen {
    fn new(app: &App) -> Self {
        let style = ProgressStyle::with_template("      {msg}");
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar());
        let is_terminal = app.terminal().is_stderr;
        Self { bar: is_terminal.then(|| ProgressBar::new(1).with_style(style)), last_printed: None }
    }

    fn show(&mut self, app: &App, text: String, progress: &dyn Fn(&str)) {
        let now = app.env().clock.now();
        match (&self.bar, &self.last_printed) {
            (Some(bar), _) => bar.set_message(text),
            (None, Some((last, at))) if *last == text || now.since(*at) < PROGRESS_INTERVAL => {}
            (None, _) => {
                progress(&text);
                self.last_printed = Some((text, now));
            }
        }
    }

    fn end(&self) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }
    }
}
