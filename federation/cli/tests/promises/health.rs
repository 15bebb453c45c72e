//! GPUs pass a burn-in before they run jobs, and GPUs that fail later are taken out of service. The
//! GPUs are emulated. The agent and its kernels are the regular ones.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::promises::harness::cluster::{PATIENCE, Site, SitePlan, World};
use crate::promises::harness::process::{Daemon, await_some, await_that};
use crate::promises::harness::prometheus::{Prometheus, Sample};
use crate::promises::harness::work::{FOR_EVER, Work};

/// The timeout for burn-ins of small GPUs on a busy machine.
pub(crate) const BURN_IN_MAX: Duration = Duration::from_secs(240);

/// A site with one node that has emulated GPUs.
pub(crate) struct Emulated<'w> {
    pub(crate) site: Site<'w>,
    pub(crate) agent: Daemon,
}

fn control(faults: [&str; 2]) -> String {
    let gpu = |fault: &str| format!("[[gpu]]\nmemory_kib = 512\nsms = 4\n{fault}\n");
    faults.map(gpu).concat()
}

/// Puts the emulator into the folder `lib`, under the names of the driver's libraries.
pub(crate) fn install_emulator(world: &World) {
    let written =
        Command::new(&world.agent).arg("emulator").arg(world.path("lib")).output().unwrap();
    assert!(written.status.success(), "{written:?}");
}

/// Enrols a node and starts its agent on emulated GPUs: two, or those of the given control file.
pub(crate) fn emulated_agent(site: &Site<'_>, node: &str, control_file: Option<&str>) -> Daemon {
    let world = site.world;
    if !world.path("lib").exists() {
        install_emulator(world);
        let plain = control(["", ""]);
        fs::write(world.path("control.toml"), control_file.unwrap_or(&plain)).unwrap();
        fs::write(world.path("kernel.log"), "").unwrap();
    }
    let token = world.file(&site.run(&["node", "enroll", node]).success());
    let dir = world.text(node);
    let log = world.text("kernel.log");
    let args = ["run", "--dir", &dir, "--kernel-log", &log, "--burn-in-seconds=0"];
    let args = [&args[..], &["--address=127.0.0.1", "--listen=127.0.0.1:0"]].concat();
    let mut agent = Daemon::new(&format!("agent-{node}"), &world.agent, &args, &world.config())
        .with("LD_LIBRARY_PATH", world.path("lib"))
        .with("SPILLWAY_EMULATOR", world.path("control.toml"));
    agent.start_with(&["--token-file", &token]);
    agent
}

impl<'w> Emulated<'w> {
    pub(crate) fn new(world: &'w World) -> Self {
        Self::with(world, &control(["", ""]))
    }

    /// Uses the GPUs of the given control file.
    pub(crate) fn with(world: &'w World, control: &str) -> Self {
        let extra = &["--trust=proven"];
        let plan = SitePlan { nodes: 0, extra, ..SitePlan::small("berlin") };
        let site = world.site(plan);
        let agent = emulated_agent(&site, "b1", Some(control));
        Self { site, agent }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.site.world.path(name)
    }

    pub(crate) fn gpu(&self, index: usize) -> Value {
        self.site.list(&["gpu", "ls"]).get(index).cloned().unwrap_or_default()
    }

    pub(crate) fn await_gpu(&self, index: usize, state: &str, limit: Duration) -> Value {
        let what = format!("GPU {index} is {state}");
        await_some(&what, limit, || Some(self.gpu(index)).filter(|it| it["state"] == state))
    }

    /// The index of the job's GPU.
    fn place_of(&self, id: &str) -> Option<usize> {
        self.site.list(&["gpu", "ls"]).iter().position(|it| it["job"] == id)
    }

    /// Appends an Xid event of the driver to the kernel log.
    pub(crate) fn event(&self, gpu: usize, xid: u32) {
        let mut log = fs::File::options().append(true).open(self.path("kernel.log")).unwrap();
        let place = gpu + 1;
        writeln!(log, "6,1,2,-;NVRM: Xid (PCI:0000:{place:02x}:00): {xid}, pid=1").unwrap();
    }
}

#[test]
fn a_failing_gpu_is_quarantined_and_its_job_moves_to_another() {
    let world = World::new();
    let node = Emulated::new(&world);
    for gpu in 0..2 {
        let gpu = node.await_gpu(gpu, "healthy", BURN_IN_MAX);
        assert_eq!((&gpu["fit"], &gpu["proof"]["tier"]), (&true.into(), &"t2".into()), "{gpu}");
    }
    let id = node.site.submit(Work::new("work", 1, FOR_EVER));
    node.site.await_running(&id, 1, BURN_IN_MAX);
    let bad = await_some("it has a GPU", BURN_IN_MAX, || node.place_of(&id));

    // An uncorrected ECC error, detected through the counters.
    let fault = "[[gpu.fault]]\nkind = \"counter\"\ncounter = \"ecc-uncorrected\"\nby = 2";
    let faults = if bad == 0 { [fault, ""] } else { ["", fault] };
    let begun = Instant::now();
    fs::write(node.path("control.toml"), control(faults)).unwrap();
    let gpu = node.await_gpu(bad, "quarantined", PATIENCE);
    eprintln!("quarantined {:?} after it turned bad", begun.elapsed());
    assert!(gpu["why"].as_str().unwrap().contains("eccUncorrected"), "{gpu}");
    assert_eq!((&gpu["fit"], &gpu["proof"]), (&false.into(), &Value::Null), "{gpu}");

    // The job moves to the other GPU. No job is placed on this one.
    node.site.await_running(&id, 2, BURN_IN_MAX);
    assert_eq!(node.place_of(&id), Some(1 - bad));
    world.witness().assert_no_overlap();
    let waiting = node.site.submit(Work::new("waits", 1, 1));
    let second = node.site.job(&waiting);
    assert_eq!(second["state"], "queued", "{second}");

    // The event of a lost GPU, in the kernel's log, for the other one.
    let begun = Instant::now();
    node.event(1 - bad, 79);
    node.await_gpu(1 - bad, "quarantined", PATIENCE);
    eprintln!("quarantined {:?} after the driver's event", begun.elapsed());
    assert_eq!(node.site.job(&waiting)["state"], "queued");

    // Once repaired, released and burnt in, it runs the queued job.
    fs::write(node.path("control.toml"), control(["", ""])).unwrap();
    node.site.run(&["gpu", "release", "b1", &bad.to_string()]).success();
    node.await_gpu(bad, "healthy", BURN_IN_MAX);
    await_that("what waited runs", BURN_IN_MAX, || {
        world.witness().attempt(&waiting, 1).is_some() || node.place_of(&id) == Some(bad)
    });
}

#[test]
fn a_requested_burn_in_precedes_jobs_even_if_the_agent_was_down() {
    let world = World::new();
    let mut node = Emulated::new(&world);
    for gpu in 0..2 {
        node.await_gpu(gpu, "healthy", BURN_IN_MAX);
    }
    node.site.run(&["node", "burn-in", "start", "b2"]).refused(3, "not-found");
    node.site.run(&["node", "burn-in", "start", "b1", "--gpu=7"]).refused(3, "not-found");

    // Requested while the agent is up.
    let first = |node: &Emulated<'_>| {
        node.site.list(&["node", "burn-in", "report", "b1"]).into_iter().next().unwrap_or_default()
    };
    node.site.run(&["node", "burn-in", "start", "b1", "--gpu=0"]).success();
    assert_eq!(node.gpu(0)["fit"], false, "not before its result");
    let burnt_in = await_some("it is burnt in", BURN_IN_MAX, || {
        Some(first(&node)).filter(|it| it["last"]["verdict"] == "passed" && it["wanted"].is_null())
    });
    assert_eq!(
        (&burnt_in["last"]["tier"], &burnt_in["state"]),
        (&"t2".into(), &"healthy".into()),
        "{burnt_in}"
    );
    let number = burnt_in["last"]["number"].as_u64().unwrap();

    // Quarantined and released while the agent is down: its proof predates the release.
    node.agent.kill();
    node.site.run(&["gpu", "quarantine", "b1", "0"]).success();
    node.site.run(&["gpu", "release", "b1", "0"]).success();
    node.agent.start();
    let again = await_some("it is burnt in again", BURN_IN_MAX, || {
        let it = first(&node);
        let gpu = node.gpu(0);
        let is_done = it["last"]["verdict"] == "passed";
        assert!(is_done || gpu["fit"] == false, "on an old proof: {gpu}");
        Some(it).filter(|it| is_done && it["wanted"].is_null())
    });
    assert!(again["last"]["number"].as_u64().unwrap() > number, "{again}");
    await_that("it is fit again", BURN_IN_MAX, || node.gpu(0)["fit"] == true);
}

#[test]
fn declared_gpus_run_nothing_at_a_site_that_requires_proofs() {
    let world = World::new();
    let plan = SitePlan { extra: &["--trust=proven"], ..SitePlan::small("berlin") };
    let site = world.site(plan);
    let id = site.submit(Work::new("work", 1, 1));
    let gpu = await_some("the GPUs are listed", BURN_IN_MAX, || {
        site.list(&["gpu", "ls", "--unfit"]).into_iter().next()
    });
    assert_eq!(gpu["state"], "discovered", "{gpu}");
    assert_eq!(site.job(&id)["state"], "queued");
    let result = site.run(&["gpu", "quarantine", "b1", "7"]);
    result.refused(3, "not-found");
}

#[test]
fn gpus_are_released_by_cause_or_by_node_after_a_dry_run() {
    let world = World::new();
    let node = Emulated::new(&world);
    for gpu in 0..2 {
        node.await_gpu(gpu, "healthy", BURN_IN_MAX);
    }
    node.event(1, 79);
    node.await_gpu(1, "quarantined", PATIENCE);
    node.site.run(&["gpu", "quarantine", "b1", "0", "--why", "row 7 has no power"]).success();
    let out = || {
        let all = node.site.list(&["gpu", "ls"]);
        all.iter().filter(|it| it["fit"] == false).count()
    };
    await_that("both are out", BURN_IN_MAX, || out() == 2);

    let selected = |args: &[&str]| -> Vec<Value> {
        let args = [&["gpu", "release", "--dry-run"], args].concat();
        let index = |it: &Value| it["index"].clone();
        node.site.list(&args).iter().map(index).collect()
    };
    assert_eq!(selected(&["--cause", "ROW 7"]), [0]);
    assert_eq!(selected(&["--cause", "xid 79"]), [1]);
    assert_eq!(selected(&["--cause", "row 8"]), [0; 0]);
    assert_eq!(selected(&["b1"]), [0, 1]);
    assert_eq!(selected(&["b1", "1"]), [1]);
    assert_eq!(out(), 2, "a look lets none go");

    node.site.run(&["gpu", "release", "--cause", "row 7"]).success();
    node.await_gpu(0, "healthy", BURN_IN_MAX);
    assert_eq!(out(), 1);
    node.site.run(&["gpu", "release", "b1"]).success();
    node.await_gpu(1, "healthy", BURN_IN_MAX);
    // Nothing is left to do.
    node.site.run(&["gpu", "release", "b1"]).success();
    node.site.run(&["gpu", "release", "b9"]).refused(3, "not-found");

    // A GPU that needs a reset is released too. A cordon for another reason stays.
    node.event(0, 156);
    node.await_gpu(0, "suspect", PATIENCE);
    node.site.run(&["gpu", "quarantine", "b1", "1", "--why", "ticket 7"]).success();
    node.event(1, 95);
    node.await_gpu(1, "quarantined", PATIENCE);
    assert_eq!(selected(&["--cause", "Xid"]), [0]);
    node.site.run(&["gpu", "release", "--cause", "Xid"]).success();
    node.await_gpu(0, "healthy", BURN_IN_MAX);
    assert_eq!(node.gpu(1)["withheld"], "ticket 7");
}

/// The queries of the GPU vendor's dashboard (12239, "NVIDIA DCGM Exporter Dashboard"), each with
/// whether it has one series per GPU, and the range of plausible values.
const PANELS: [(&str, bool, f64, f64); 8] = [
    ("DCGM_FI_DEV_GPU_TEMP{%}", true, 20.0, 90.0),
    ("avg(DCGM_FI_DEV_GPU_TEMP{%})", false, 20.0, 90.0),
    ("DCGM_FI_DEV_POWER_USAGE{%}", true, 1.0, 1_500.0),
    ("sum(DCGM_FI_DEV_POWER_USAGE{%})", false, 2.0, 3_000.0),
    ("DCGM_FI_DEV_SM_CLOCK{%} * 1000000", true, 1e8, 4e9),
    ("DCGM_FI_DEV_GPU_UTIL{%}", true, 0.0, 100.0),
    ("DCGM_FI_DEV_FB_USED{%}", true, 0.0, 1e6),
    ("DCGM_FI_PROF_PIPE_TENSOR_ACTIVE{%}", true, 0.0, 1.0),
];

#[test]
fn the_vendors_dashboard_shows_the_gpus_of_an_agent() {
    if !Prometheus::is_installed() {
        return;
    }
    let world = World::new();
    let Emulated { mut site, agent } = Emulated::new(&world);
    await_that("the agent serves metrics", BURN_IN_MAX, || {
        agent.log_text().contains("metrics=http://")
    });
    site.agents.push(agent);
    let prometheus = Prometheus::watch(&world, &[&site]);
    // The variables that the dashboard offers above its panels.
    let all = "DCGM_FI_DEV_GPU_TEMP";
    let gpus = await_some("two GPUs are there", BURN_IN_MAX, || {
        prometheus.query(all).filter(|found| found.len() == 2)
    });
    let values = |label: &str| -> Vec<&str> {
        gpus.iter().map(|(labels, _)| labels.get(label).map_or("", String::as_str)).collect()
    };
    let mut numbers = values("gpu");
    numbers.sort_unstable();
    assert_eq!(numbers, ["0", "1"]);
    let instance = values("instance")[0];
    let chosen = format!("instance=~\"{instance}\", gpu=~\"0|1\"");
    for (panel, is_each, least, most) in PANELS {
        let query = panel.replace('%', &chosen);
        let wanted = if is_each { 2 } else { 1 };
        let is_shown = |found: &Vec<Sample>| found.len() == wanted;
        let found = await_some(&query, BURN_IN_MAX, || prometheus.query(&query).filter(is_shown));
        for (_, value) in found {
            assert!((least..=most).contains(&value), "{query} says {value}");
        }
    }
}
