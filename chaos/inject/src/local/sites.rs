//! The local sites of a run: founded, joined and queried with the commands that an operator types.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use chaos_scenario::fault::{Fault, FaultAction, MachineFault, Target, Which};
use chaos_scenario::history::AttemptTrace;
use chaos_scenario::scenario::{Scenario, SiteShape};
use federation_harness::{Launch, Operator, Programs, Site, wait_for};
use parking_lot::Mutex;

use crate::local::disk::Disk;
use crate::local::machine::{Machine, Role};
use crate::local::network::Network;
use crate::programs::faketime;
use crate::workload::client::{RunClient, Sites, write};
use crate::workload::heartbeat_job;

/// At sites with a quota, jobs are charged to this account.
pub(crate) const ACCOUNT: &str = "chaos";
pub(crate) const PORT: u32 = 7101;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long sites may take to start.
const START_LIMIT: Duration = Duration::from_secs(90);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);
/// The smallest emulated GPU that a burn-in can assess. That takes half a second of CPU time.
const GPU: &str = "[[gpu]]\nname = \"NVIDIA RTX PRO 6000 Blackwell Server Edition (emulated)\"\n\
                   memory_kib = 128\nsms = 3\n";

/// The parameters of a [`RunWorld`].
pub(crate) struct WorldSetup<'a> {
    pub(crate) scenario: &'a Scenario,
    /// The faults for which the machines are prepared.
    pub(crate) timeline: &'a [Fault],
    pub(crate) seed: u64,
    pub(crate) programs: Programs,
    /// The programs that an upgrade installs.
    pub(crate) next: Programs,
    pub(crate) dir: &'a Path,
    /// Lines that are appended to the configuration of each controller.
    pub(crate) settings: &'static str,
}

/// All machines of a run, and their files. Dropping it ends their programs.
pub(crate) struct RunWorld {
    machines: Mutex<Vec<Arc<Machine>>>,
    pub(crate) network: Network,
    pub(crate) programs: Programs,
    /// The programs that an upgrade installs.
    pub(crate) next: Programs,
    /// The number of nodes of each site whose nodes are hollow.
    pub(super) hollow_sites: BTreeMap<String, u32>,
    dir: PathBuf,
    clock_library: Option<PathBuf>,
    settings: &'static str,
}

/// The sites whose faults need emulated disks, emulated clocks, or an operator who has logged in.
#[derive(Default)]
struct Needs {
    disks: BTreeSet<String>,
    clocks: BTreeSet<String>,
    logins: BTreeSet<String>,
}

impl Needs {
    fn of(timeline: &[Fault]) -> Self {
        let mut it = Self::default();
        for fault in timeline {
            match fault.action() {
                Some(FaultAction::Disk(disk)) => it.disks.insert(disk.target.site.clone()),
                Some(FaultAction::Machine(MachineFault::PowerOff, target)) => {
                    it.disks.insert(target.site.clone())
                }
                Some(FaultAction::Clock(clock)) => it.clocks.insert(clock.target.site.clone()),
                Some(FaultAction::Machine(MachineFault::Replace, target)) => {
                    it.logins.insert(target.site.clone())
                }
                _ => false,
            };
        }
        it
    }
}

impl RunWorld {
    /// Founds all sites and waits until they are up and joined.
    pub(crate) fn new(setup: WorldSetup<'_>) -> anyhow::Result<Self> {
        let WorldSetup { scenario, timeline, seed, programs, next, dir, settings } = setup;
        let needs = Needs::of(timeline);
        let clock_library = if needs.clocks.is_empty() { None } else { Some(faketime()?) };
        let network = Network::new(seed)?;
        let machines = Mutex::default();
        let dir = dir.to_owned();
        let hollow = scenario.sites.iter().filter(|(_, shape)| shape.hollow);
        let hollow_sites = hollow.map(|(site, shape)| (site.clone(), shape.nodes)).collect();
        let world =
            Self { machines, network, programs, next, hollow_sites, dir, clock_library, settings };
        fs::create_dir(world.beats())?;
        for (site, shape) in &scenario.sites {
            world.network.add(&operator_machine(site))?;
            world.found(scenario, site, *shape, &needs)?;
        }
        for (site, shape) in &scenario.sites {
            world.await_up(site, *shape)?;
            if needs.logins.contains(site) {
                world.log_in(site)?;
            }
            if let Some(quota) = shape.quota {
                world.ask(site, &["quota", "set", ACCOUNT, "--max", &quota.to_string()])?;
            }
        }
        for lender in scenario.sites.iter().filter(|(_, shape)| shape.lends).map(|(name, _)| name) {
            for site in scenario.sites.keys().filter(|site| *site != lender) {
                let token = world.ask(lender, &["invite"])?;
                world.operator(site).site(site).join(&token).run()?;
            }
        }
        Ok(world)
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The folder in which jobs record that they run.
    pub(crate) fn beats(&self) -> PathBuf {
        self.dir.join("beats")
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.dir.join(name).display().to_string()
    }

    pub(crate) fn machines(&self) -> Vec<Arc<Machine>> {
        self.machines.lock().clone()
    }

    /// A site's operator, on a machine of the site that no fault hits.
    fn operator(&self, site: &str) -> Operator {
        let wrapper = Network::wrapper(&operator_machine(site));
        Operator { wrapper, ..Operator::new(self.programs.clone(), &self.dir.join("config.toml")) }
    }

    pub(super) fn site(&self, site: &str) -> Site {
        self.operator(site).site(site).timeout(COMMAND_TIMEOUT)
    }

    fn found(
        &self,
        scenario: &Scenario,
        site: &str,
        shape: SiteShape,
        needs: &Needs,
    ) -> anyhow::Result<()> {
        let lease = scenario.terms.node_lease.0.0;
        let loan = scenario.terms.loan.0.0;
        // The same proportions as a site's defaults.
        let terms = [
            ("--node-lease", format!("{lease}ms")),
            ("--suspect-node-after", format!("{}ms", lease / 3)),
            ("--loan-term", format!("{loan}ms")),
            ("--suspect-peer-after", format!("{}ms", loan / 6)),
            ("--trust", if shape.emulated { "proven" } else { "declared" }.to_owned()),
            // The jobs write their heartbeats to the run's directory.
            ("--run-as", "agent".to_owned()),
            ("--guests", "any".to_owned()),
        ];
        let terms: Vec<&str> = terms.iter().flat_map(|(flag, value)| [*flag, value]).collect();
        for nth in 1..=shape.controllers {
            let name = format!("{site}-c{nth}");
            let address = format!("{}:{PORT}", self.network.add(&name)?);
            let dir = self.dir.join(&name);
            let disk = needs.disks.contains(site).then(|| Disk::new(&dir)).transpose()?;
            if nth == 1 {
                let lend: &[&str] = if shape.lends { &["--lend", "all=1000"] } else { &[] };
                let init = self.site(site).init(&dir, &address);
                let store = (!shape.stores).then_some("--no-store");
                init.args(store.as_slice()).args(&terms).args(lend).run()?;
            } else {
                self.site(site).add_controller(&dir, &address).run()?;
            }
            self.configure(&dir)?;
            let launch = self.operator(site).serve(&dir);
            let mut machine = Machine::new(site, &name, Role::Controller, address, dir, launch);
            machine.disk = disk;
            self.start(machine, needs)?;
            if nth == 1 {
                self.await_that(&format!("{site} answers"), || self.leader(site).is_some())?;
            }
        }
        if shape.hollow {
            return self.start_hollow_nodes(site, shape);
        }
        for nth in 1..=shape.nodes {
            let name = format!("{site}-n{nth}");
            let address = self.network.add(&name)?;
            let dir = self.dir.join(&name);
            let disk = needs.disks.contains(site).then(|| Disk::new(&dir)).transpose()?;
            let launch = self.agent(site, &name, &address, &dir, shape)?;
            let mut machine = Machine::new(site, &name, Role::Agent, address, dir, launch);
            machine.disk = disk;
            self.start(machine, needs)?;
        }
        Ok(())
    }

    /// Adds the run's settings to a new controller's directory.
    pub(super) fn configure(&self, dir: &Path) -> anyhow::Result<()> {
        let mut file = File::options().append(true).open(dir.join("controller.toml"))?;
        Ok(file.write_all(self.settings.as_bytes())?)
    }

    /// Replaces the context of `init`, whose credentials are on the first controller's disk.
    fn log_in(&self, site: &str) -> anyhow::Result<()> {
        let token = self.ask(site, &["user", "token", "admin"])?;
        self.operator(site).federation(&["login", "-"]).input(&token).run()?;
        Ok(())
    }

    /// Issues an enrolment token for a node, and returns the command of its agent.
    pub(crate) fn agent(
        &self,
        site: &str,
        node: &str,
        address: &str,
        dir: &Path,
        shape: SiteShape,
    ) -> anyhow::Result<Launch> {
        let token = self.write(&format!("{node}.token"), &self.site(site).enroll(node).run()?)?;
        let launch = self.operator(site).agent(dir, address);
        let launch = launch.args(&["--token-file", &token, "--address", address]);
        if !shape.emulated {
            return Ok(launch.args(&["--declare", &format!("b200:{}", shape.gpus)]));
        }
        let libraries = self.path("libraries");
        if !Path::new(&libraries).exists() {
            Launch::new(&self.programs.agent, &["emulator", &libraries]).run()?;
        }
        // The blank line after each GPU marks where faults are inserted later.
        let all = (0..shape.gpus).map(|gpu| format!("{GPU}uuid = \"{node}-{gpu}\"\n\n"));
        let gpus = self.write(&format!("{node}.gpus"), &all.collect::<String>())?;
        let events = self.write(&format!("{node}.kernel"), "")?;
        let launch = launch.args(&["--burn-in-seconds=0", "--kernel-log", &events]);
        Ok(launch.env("LD_LIBRARY_PATH", libraries).env("SPILLWAY_EMULATOR", gpus))
    }

    fn start(&self, mut machine: Machine, needs: &Needs) -> anyhow::Result<()> {
        let library = self.clock_library.as_ref().filter(|_| needs.clocks.contains(&machine.site));
        if let Some(library) = library {
            let file = self.dir.join(format!("{}.clock", machine.name));
            let settings = [
                ("LD_PRELOAD", library.into()),
                ("FAKETIME_TIMESTAMP_FILE", file.clone().into()),
                ("FAKETIME_CACHE_DURATION", "1".into()),
                ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            ];
            machine.launch.lock().environment.extend(settings);
            machine.clock = Some(file);
            machine.set_clock("+0")?;
        }
        self.add(machine).map(drop)
    }

    /// Adds a machine and starts its program.
    pub(crate) fn add(&self, machine: Machine) -> anyhow::Result<Arc<Machine>> {
        let machine = Arc::new(machine);
        self.machines.lock().push(Arc::clone(&machine));
        machine.start()?;
        Ok(machine)
    }

    /// Removes a machine permanently.
    pub(crate) fn remove(&self, machine: &Arc<Machine>) {
        self.machines.lock().retain(|it| !Arc::ptr_eq(it, machine));
        machine.lose_power();
    }

    fn await_up(&self, site: &str, shape: SiteShape) -> anyhow::Result<()> {
        self.await_that(&format!("{site} is up"), || self.is_up(site, shape))
    }

    /// True if all controllers vote, all nodes are ready, and all stores are up.
    pub(crate) fn is_up(&self, site: &str, shape: SiteShape) -> bool {
        let site = self.site(site);
        if shape.stores {
            let stores = site.list(&["store", "ls"]);
            if stores.is_empty() || stores.iter().any(|store| store["state"] != "up") {
                return false;
            }
        }
        let mut ready = site.ready_nodes();
        ready.retain(|node| !shape.emulated || node["gpus"] == shape.gpus);
        ready.len() >= shape.nodes as usize && site.voters() == shape.controllers as usize
    }

    pub(crate) fn await_that(&self, what: &str, is_so: impl Fn() -> bool) -> anyhow::Result<()> {
        if wait_for(START_LIMIT, POLL_INTERVAL, || is_so().then_some(())).is_none() {
            let last = self.machines().last().map(|it| fs::read_to_string(&it.log));
            let output = last.and_then(Result::ok).unwrap_or_default();
            bail!("not after {} ms: {what}\n{}", START_LIMIT.as_millis(), output.trim());
        }
        Ok(())
    }

    /// Writes a file into the run's folder and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> anyhow::Result<String> {
        write(&self.dir, name, text)
    }

    /// The machines that a target selects. `busy` holds the names of nodes that run jobs.
    pub(crate) fn select(&self, target: &Target, busy: &[String]) -> Vec<Arc<Machine>> {
        let mut all = self.machines();
        all.retain(|it| it.site == target.site);
        match target.which {
            Which::Leader | Which::Follower => {
                let leader = self.leader(&target.site);
                let leads = target.which == Which::Leader;
                all.retain(|it| it.role == Role::Controller && leader.is_some());
                all.retain(|it| (Some(&it.name) == leader.as_ref()) == leads);
                all.truncate(1);
            }
            Which::Controllers => all.retain(|it| it.role == Role::Controller),
            Which::Node => {
                all.retain(|it| busy.contains(&it.name));
                all.truncate(1);
            }
            Which::Nodes => all.retain(|it| it.role == Role::Agent),
            Which::All => {}
        }
        all
    }
}

impl Sites for RunWorld {
    fn ask(&self, site: &str, args: &[&str]) -> anyhow::Result<String> {
        Ok(self.site(site).command(args).run()?)
    }

    fn nodes(&self, site: &str) -> Vec<String> {
        if let Some(count) = self.hollow_sites.get(site) {
            return (1..=*count).map(|nth| format!("{site}-n{nth}")).collect();
        }
        let agents = self.machines().into_iter();
        agents
            .filter(|it| it.site == *site && it.role == Role::Agent)
            .map(|it| it.name.clone())
            .collect()
    }

    fn beat(&self, milliseconds: u64) -> anyhow::Result<Vec<String>> {
        let program = std::env::current_exe().context("this program does not find itself")?;
        let [program, beats] = [program, self.beats()].map(|it| it.display().to_string());
        let command = vec![program, "beat".into(), beats, milliseconds.to_string()];
        if self.hollow_sites.is_empty() {
            return Ok(command);
        }
        // A real node never reaches the `sleep`, and a hollow one reads only that.
        let seconds = Duration::from_millis(milliseconds).as_secs_f64();
        let script = format!("exec \"$@\"; sleep {seconds}");
        Ok([vec!["/bin/sh".into(), "-c".into(), script, "beat".into()], command].concat())
    }

    fn traces(&self, run: &RunClient<'_>) -> anyhow::Result<Vec<AttemptTrace>> {
        let mut traces = heartbeat_job::read(&self.beats(), run.start)?;
        traces.extend(self.hollow_traces(run.start)?);
        traces.sort_by_key(AttemptTrace::first);
        Ok(traces)
    }

    fn controller(&self, address: &str) -> String {
        let found = self.machines().into_iter().find(|it| it.address == address);
        found.map_or_else(|| address.to_owned(), |it| it.name.clone())
    }
}

/// The machine on which a site's operator runs commands.
pub(crate) fn operator_machine(site: &str) -> String {
    format!("{site}-desk")
}
