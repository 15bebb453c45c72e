//! Sites on this machine. A [`World`] owns them, and kills their processes when it is dropped.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use federation_harness::{Launch, Operator, Programs, faketime_library, free_port};
use parking_lot::{Condvar, Mutex};
use rustix::process::Signal;
use serde_json::Value;

use crate::promises::harness::process::{
    Daemon, POLL_INTERVAL, await_some, await_that, send_all, with_environment,
};
use crate::promises::harness::work::{Witness, Work};

pub(crate) const FEDERATION: &str = env!("CARGO_BIN_EXE_federation");
/// Maximum number of concurrent worlds: their processes share the machine's cores.
const WORLDS_MAX: usize = 4;
/// The timeout for an undisturbed operation on a busy machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);

static WORLDS: Mutex<usize> = Mutex::new(0);
static WORLD_ENDED: Condvar = Condvar::new();

/// Only for tests that wait for a lease to expire: on a busy machine, a short lease may also expire
/// by accident. It covers three reports that time out. `PATIENCE` is longer than all these terms
/// together, and shorter than the default lease.
pub(crate) const SHORT_TERMS: &[&str] =
    &["--node-lease=8s", "--loan-term=16s", "--suspect-node-after=3s", "--suspect-peer-after=3s"];

/// The exit code and the output of a command.
#[derive(Debug)]
pub(crate) struct CommandResult {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl CommandResult {
    #[track_caller]
    pub(crate) fn success(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.out
    }

    /// Checks an error's exit code and fault code, and that it is a message and not a panic.
    #[track_caller]
    pub(crate) fn refused(&self, exit: i32, code: &str) -> &Self {
        assert_eq!(self.code, exit, "{self:?}");
        assert!(self.err.contains(&format!("error[{code}]: ")), "{self:?}");
        assert!(!self.err.contains("panicked"), "{self:?}");
        self
    }
}

impl From<Output> for CommandResult {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// A directory, a configuration file, and one of the [`WORLDS_MAX`] slots for running processes.
pub(crate) struct World {
    dir: tempfile::TempDir,
    pub(crate) agent: PathBuf,
    files: AtomicU32,
    operator: Operator,
}

impl World {
    /// Waits until a slot is free.
    pub(crate) fn new() -> Self {
        let programs = Programs::beside(FEDERATION);
        let agent = programs.agent.clone();
        assert!(agent.is_file(), "{} is not there: build it with `cargo build`", agent.display());
        let mut count = WORLDS.lock();
        WORLD_ENDED.wait_while(&mut count, |count| *count >= WORLDS_MAX);
        *count += 1;
        let dir = tempfile::tempdir().unwrap();
        let files = AtomicU32::new(0);
        let mut operator = Operator::new(programs, &dir.path().join("config.toml"));
        operator.environment.push(("SPILLWAY_ELECTION_TIMEOUT", crate::ELECTION_TIMEOUT.into()));
        Self { dir, agent, files, operator }
    }

    /// A world whose wall clocks are set back. Skips the test and returns `None` without
    /// libfaketime.
    pub(crate) fn days_ago(days: u32) -> Option<Self> {
        let Some(library) = faketime_library() else {
            federation_harness::skip("needs libfaketime");
            return None;
        };
        let environment = [
            ("LD_PRELOAD", library.into()),
            ("FAKETIME", format!("-{days}d").into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
        ];
        let mut world = Self::new();
        world.operator.environment.extend(environment);
        Some(world)
    }

    /// The controller of a data directory. It is not started yet.
    pub(crate) fn controller(&self, name: &str, dir: &str) -> Daemon {
        Daemon::of(name, self.operator.serve(dir), &self.config())
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn text(&self, name: &str) -> String {
        self.path(name).to_str().unwrap().to_owned()
    }

    pub(crate) fn config(&self) -> PathBuf {
        self.path("config.toml")
    }

    pub(crate) fn command(&self, program: &Path, args: &[&str]) -> Command {
        self.operator.launch(program, args).command().unwrap()
    }

    /// Runs a `federation` command to completion.
    pub(crate) fn run(&self, args: &[&str]) -> CommandResult {
        self.command(Path::new(FEDERATION), args).output().unwrap().into()
    }

    /// Runs a `gpu-agent` command to completion.
    pub(crate) fn run_agent(&self, args: &[&str]) -> CommandResult {
        self.command(&self.agent, args).output().unwrap().into()
    }

    /// Runs a module of a suite in `federation/e2e`. Its sites are in this world.
    pub(crate) fn run_python(&self, suite: &str, module: &str) {
        let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../e2e/run"));
        command.arg(Path::new(FEDERATION).parent().unwrap()).args([suite, module]);
        let result = CommandResult::from(command.env("TMPDIR", self.path("")).output().unwrap());
        eprint!("{}{}", result.out, result.err);
        assert_eq!(result.code, 0);
    }

    pub(crate) fn witness(&self) -> Witness {
        Witness::read(&self.path("witness"))
    }

    /// Makes the running or next attempt of a [`Work`] exit with 0.
    pub(crate) fn finish(&self, id: &str) {
        fs::write(self.path(&format!("witness.{id}")), "").unwrap();
    }

    /// Writes the text to a new file, and returns its path.
    pub(crate) fn file(&self, text: &str) -> String {
        let nth = self.files.fetch_add(1, Ordering::Relaxed);
        let path = self.path(&format!("file-{nth}.yaml"));
        fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    }

    pub(crate) fn job_file(&self, work: Work) -> String {
        self.file(&work.text(&self.path("witness")))
    }

    /// Founds a site and waits until all of it is up.
    pub(crate) fn site(&self, plan: SitePlan) -> Site<'_> {
        let mut site = Site { world: self, plan, controllers: Vec::new(), agents: Vec::new() };
        for nth in 1..=plan.controllers {
            site.add_controller(nth);
        }
        for nth in 1..=plan.nodes {
            site.add_node(&format!("{}{nth}", plan.name.get(..1).unwrap()));
        }
        site.await_up();
        site
    }

    /// Two joined sites: a small home, and a host that lends all its GPUs.
    pub(crate) fn federation(
        &self,
        controllers: usize,
        terms: &'static [&'static str],
    ) -> Pair<'_> {
        let home = self.site(SitePlan { controllers, gpus: 4, terms, ..SitePlan::small("berlin") });
        let extra = &["--lend=all=64", "--country=NL"];
        let host = self.site(SitePlan {
            controllers,
            nodes: 2,
            gpus: 4,
            extra,
            terms,
            ..SitePlan::small("giga")
        });
        home.joins(&host);
        Pair { home, host }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        let marked = || with_environment(&[self.dir.path().to_str().unwrap_or("?")]);
        let begun = Instant::now();
        // Jobs outlive their agents. One scan can miss a process that is just starting.
        let mut empty_scans = 0;
        while begun.elapsed() < PATIENCE && empty_scans < 2 {
            let found = marked();
            empty_scans = if found.is_empty() { empty_scans + 1 } else { 0 };
            send_all(&found, Signal::KILL);
            thread::sleep(POLL_INTERVAL);
        }
        let left = marked();
        *WORLDS.lock() -= 1;
        WORLD_ENDED.notify_all();
        assert!(thread::panicking() || left.is_empty(), "processes cannot be killed: {left:?}");
    }
}

/// The configuration of a test site.
#[derive(Clone, Copy)]
pub(crate) struct SitePlan {
    pub(crate) name: &'static str,
    pub(crate) controllers: usize,
    pub(crate) nodes: usize,
    /// GPUs per node.
    pub(crate) gpus: u32,
    /// The number of racks, to which nodes are assigned round-robin. Zero means no topology.
    pub(crate) racks: usize,
    pub(crate) extra: &'static [&'static str],
    pub(crate) terms: &'static [&'static str],
    /// True for the isolation that `federation init` sets by default. Otherwise jobs run as
    /// `agent`, because they write to the world's directory, and any node takes guests.
    pub(crate) isolates: bool,
    /// True for the built-in store that `federation init` sets up by default.
    pub(crate) has_store: bool,
}

impl SitePlan {
    pub(crate) fn small(name: &'static str) -> Self {
        Self {
            name,
            controllers: 1,
            nodes: 1,
            gpus: 2,
            racks: 0,
            extra: &[],
            terms: &[],
            isolates: false,
            has_store: false,
        }
    }

    /// The flags of `federation init`. A flag in `extra` replaces the harness's default.
    fn init_flags(&self) -> Vec<&'static str> {
        let mut flags = vec!["--trust=declared", "--country=DE"];
        if !self.isolates {
            flags.extend(["--run-as=agent", "--guests=any"]);
        }
        flags.extend((!self.has_store).then_some("--no-store"));
        flags.retain(|default| {
            let name = default.split('=').next();
            !self.extra.iter().any(|flag| flag.split('=').next() == name)
        });
        [&flags, self.extra, self.terms].concat()
    }
}

/// A controller's process, address and data directory.
pub(crate) struct Controller {
    pub(crate) daemon: Daemon,
    pub(crate) address: String,
    pub(crate) dir: String,
}

impl Controller {
    /// How many of its starts have completed.
    fn starts(&self) -> usize {
        self.daemon.log_text().matches(" ready site=").count()
    }
}

pub(crate) struct Site<'w> {
    pub(crate) world: &'w World,
    plan: SitePlan,
    pub(crate) controllers: Vec<Controller>,
    pub(crate) agents: Vec<Daemon>,
}

pub(crate) struct Pair<'w> {
    pub(crate) home: Site<'w>,
    pub(crate) host: Site<'w>,
}

impl Site<'_> {
    pub(crate) fn name(&self) -> &'static str {
        self.plan.name
    }

    /// Its commands succeed however long an election takes on a busy machine.
    fn patient(&self) -> federation_harness::Site {
        self.commands().timeout(PATIENCE)
    }

    fn commands(&self) -> federation_harness::Site {
        self.world.operator.site(self.plan.name)
    }

    fn add_controller(&mut self, nth: usize) {
        let world = self.world;
        let name = self.plan.name;
        let address = free_address();
        let dir = world.text(&format!("{name}-controller-{nth}"));
        // The default port would be another world's once this controller is dead.
        let metrics = ["--metrics", &free_address()];
        if nth == 1 {
            succeed(
                &self.commands().init(&dir, &address).args(&metrics).args(&self.plan.init_flags()),
            );
        } else {
            succeed(&self.patient().add_controller(&dir, &address).args(&metrics));
        }
        let mut daemon = world.controller(&format!("{name}-controller-{nth}"), &dir);
        daemon.start();
        self.controllers.push(Controller { daemon, address, dir });
        if nth == 1 {
            await_that("the first controller leads", PATIENCE, || self.leader().is_some());
        }
    }

    pub(crate) fn agent_of(&self, node: &str) -> Daemon {
        self.agent_with(node, &["--declare", &format!("b200:{}", self.plan.gpus)])
    }

    /// `gpus` are the flags that tell the agent which GPUs it has.
    pub(crate) fn agent_with(&self, node: &str, gpus: &[&str]) -> Daemon {
        let agent = self.world.operator.agent(&self.world.path(node), "127.0.0.1");
        let mut agent = agent.args(&["--metrics", &free_address()]).args(gpus);
        if !gpus.iter().any(|flag| flag.starts_with("--address=")) {
            agent = agent.args(&["--address=127.0.0.1"]);
        }
        Daemon::of(&format!("agent-{node}"), agent, &self.world.config())
    }

    /// Starts a node with two GPUs at [`own_address`]. The node ends with the returned agent.
    pub(crate) fn start_node_at(&self, node: &str, number: usize) -> Daemon {
        let token = self.world.file(&succeed(&self.patient().enroll(node)));
        let mut agent = self.agent_with(node, &["--declare=b200:2", &own_address(number)]);
        agent.start_with(&["--token-file", &token]);
        await_that(&format!("{node} is ready"), PATIENCE, || {
            self.commands().ready_nodes().iter().any(|it| it["node"] == node)
        });
        agent
    }

    fn add_node(&mut self, node: &str) {
        let token = succeed(&self.patient().enroll(node));
        let file = self.world.file(&token);
        let mut agent = self.agent_of(node);
        let place = self.plan.racks.checked_sub(1).map(|_| {
            let rack = self.agents.len() % self.plan.racks;
            format!("--topology=hall=h1,rack=r{rack}")
        });
        let args: Vec<&str> = place.iter().map(String::as_str).collect();
        agent.start_with(&[&["--token-file", &file], &args[..]].concat());
        self.agents.push(agent);
    }

    /// Waits until all controllers vote, one leads, and all nodes are ready.
    pub(crate) fn await_up(&self) {
        await_that(&format!("{} is up", self.plan.name), PATIENCE, || {
            self.commands().voters() == self.plan.controllers
                && self.commands().ready_nodes().len() == self.plan.nodes
                && self.leader().is_some()
        });
    }

    /// Runs a `federation` command at this site.
    pub(crate) fn run(&self, args: &[&str]) -> CommandResult {
        self.commands().command(args).output().unwrap().into()
    }

    /// Runs a command that has to succeed, however long an election takes on a busy machine.
    #[track_caller]
    pub(crate) fn run_with_retries(&self, args: &[&str]) -> String {
        let timeout = format!("--timeout={}s", PATIENCE.as_secs());
        self.run(&[args, &[&timeout]].concat()).success()
    }

    /// The document that a command prints.
    #[track_caller]
    pub(crate) fn json(&self, args: &[&str]) -> Value {
        let out = self.run(&[args, &["-o", "json"]].concat()).success();
        serde_json::from_str(&out).unwrap()
    }

    /// The items that a command lists. Empty if no controller responds.
    pub(crate) fn list(&self, args: &[&str]) -> Vec<Value> {
        self.commands().timeout(Duration::from_secs(15)).list(args)
    }

    /// The index of the leader, according to the controller that responds.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leader = self.commands().leader()?;
        self.controllers.iter().position(|it| it.address == leader)
    }

    pub(crate) fn kill_leader(&mut self) -> usize {
        let leader = await_some("one leads", PATIENCE, || self.leader());
        self.controllers[leader].daemon.kill();
        leader
    }

    pub(crate) fn kill_controllers(&mut self) {
        self.controllers.iter_mut().for_each(|it| it.daemon.kill());
    }

    /// Returns when all have read their logs, which may take longer than a command's default
    /// timeout.
    pub(crate) fn start_controllers(&mut self) {
        let before: Vec<usize> = self.controllers.iter().map(Controller::starts).collect();
        self.controllers.iter_mut().for_each(|it| it.daemon.start());
        for (controller, starts) in self.controllers.iter().zip(before) {
            await_that("the controller has started", PATIENCE, || controller.starts() > starts);
        }
    }

    /// Submits a job, and returns its id.
    #[track_caller]
    pub(crate) fn submit(&self, work: Work) -> String {
        let file = self.world.job_file(work);
        self.run_with_retries(&["job", "run", &file, "-o", "name"]).trim().to_owned()
    }

    #[track_caller]
    pub(crate) fn job(&self, id: &str) -> Value {
        serde_json::from_str(&self.run_with_retries(&["job", "show", id, "-o", "json"])).unwrap()
    }

    #[track_caller]
    pub(crate) fn await_state(&self, id: &str, state: &str, limit: Duration) -> Value {
        let what = format!("{id} is {state}");
        await_some(&what, limit, || Some(self.job(id)).filter(|job| job["state"] == state))
    }

    /// Waits until an attempt of a job has recorded a heartbeat.
    #[track_caller]
    pub(crate) fn await_running(&self, id: &str, epoch: u64, limit: Duration) {
        let what = format!("{id} runs with epoch {epoch}");
        await_that(&what, limit, || {
            self.world.witness().attempt(id, epoch).is_some_and(|it| it.beats > 0)
        });
        self.await_state(id, "running", limit);
    }

    /// Checks that a job ended with 0 in its first attempt.
    #[track_caller]
    pub(crate) fn assert_first_attempt_succeeded(&self, id: &str) {
        let job = self.await_state(id, "finished", PATIENCE);
        assert_eq!((&job["exit_code"], &job["epoch"]), (&0.into(), &1.into()), "{job}");
        assert_eq!(job["attempts"].as_array().map(Vec::len), Some(1), "{job}");
    }

    pub(crate) fn joins(&self, inviter: &Site<'_>) {
        let token = inviter.run_with_retries(&["invite"]);
        succeed(&self.patient().join(&token));
    }
}

impl Pair<'_> {
    /// Fills the home with a job, so that later jobs spill. Returns its id.
    pub(crate) fn fill_home(&self) -> String {
        let filler = Work {
            spill: false,
            ..Work::new("filler", 4, crate::promises::harness::work::FOR_EVER)
        };
        let id = self.home.submit(filler);
        self.home.await_running(&id, 1, PATIENCE);
        id
    }

    /// Submits jobs at the home, and waits until they run at the host.
    #[track_caller]
    pub(crate) fn spill(&self, works: &[Work]) -> Vec<String> {
        let mut ids: Vec<String> = works.iter().map(|work| self.home.submit(*work)).collect();
        for (id, work) in ids.iter_mut().zip(works) {
            let mut job = self.home.await_state(id, "running", PATIENCE);
            // On a busy machine a loan may be revoked before the host receives it. That does not
            // harm the job, but these tests count attempts.
            while job["epoch"] != 1 {
                eprintln!("it began anew before it ran, and is submitted again: {job}");
                self.home.run(&["job", "cancel", id]).success();
                self.home.await_state(id, "cancelled", PATIENCE);
                *id = self.home.submit(*work);
                job = self.home.await_state(id, "running", PATIENCE);
            }
            self.home.await_running(id, 1, PATIENCE);
            assert_eq!(job["host"], "giga", "{job}");
        }
        ids
    }
}

#[track_caller]
fn succeed(launch: &Launch) -> String {
    CommandResult::from(launch.output().unwrap()).success()
}

/// An unused address on the loopback interface, which no other test gets.
pub(crate) fn free_address() -> String {
    format!("127.0.0.1:{}", free_port(Ipv4Addr::LOCALHOST).unwrap())
}

/// The flag that gives an agent an address that no other test process uses. All sites assign the
/// same ports, so `srun` or a remote shell at 127.0.0.1 could reach the job of a concurrent test.
/// Under `cargo test` the tests share a process, so each needs numbers of its own.
pub(crate) fn own_address(number: usize) -> String {
    let [.., high, low] = std::process::id().to_be_bytes();
    format!("--address=127.{high}.{low}.{number}")
}
