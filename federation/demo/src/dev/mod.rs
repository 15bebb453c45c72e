//! `federation dev`: a site with one node and its page on this machine, until Ctrl-C.
//!
//! Its state outlasts it. The sites have their contexts in a file of their own, and the user's
//! configuration has copies of them only while they run.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{self, Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use federation_harness::{Lifetime, Process, free_port, stop_all};
use federation_terminal::app::App;
use federation_terminal::config::Config;
use federation_terminal::error::{Failure, Outcome};
use federation_terminal::output::{self, note};
use rustix::process::Signal;
use specs::fault::FaultCode;
use specs::unit::Millis;

use super::cluster::{POLL_INTERVAL, Workspace, check_running, failure_of, find_programs};
use super::pages;
use super::signals::stop_signal;

const HOME: &str = "dev";
const PEER: &str = "dev-peer";
/// Below the user's home directory.
const DEFAULT_DIR: &str = ".local/state/spillway/dev";
/// Has the name of the context that was current before. It remains if this process is killed.
const PREVIOUS_CONTEXT_FILE: &str = "previous-context";
const HOME_GPUS: &str = "b200:2";
const PEER_GPUS: &str = "b200:8";
const LOOPBACK: &str = "127.0.0.1";
/// Both sites assign the same ports to their jobs.
const PEER_ADDRESS: &str = "127.0.0.2";
const START_SPAN: Millis = Millis(60_000);
/// An agent gives its jobs 5 s to end.
const STOP_SPAN: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct DevArgs {
    /// Add a second site that lends 8 declared GPUs
    #[arg(long)]
    peer: bool,
    /// The directory for the sites' state and logs [default: ~/.local/state/spillway/dev]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

struct DevSites {
    workspace: Workspace,
    controllers: Vec<Process>,
    agents: Vec<Process>,
}

pub async fn run(app: &App, args: DevArgs) -> Outcome<()> {
    let dir = directory(args.dir)?;
    let workspace = Workspace::new(app.env(), &dir, find_programs()?)?;
    let _lock = lock(&dir)?;
    let names: &[&str] = if args.peer { &[HOME, PEER] } else { &[HOME] };
    let config = app.config_path()?;
    check_contexts(&config, &dir, names)?;
    let mut sites = DevSites { workspace, controllers: Vec::new(), agents: Vec::new() };
    let stopped = pin!(stop_signal());
    let outcome = tokio::select! {
        biased;
        () = stopped => Ok(()),
        outcome = Box::pin(sites.serve(&config, names)) => outcome,
    };
    let restored = restore_contexts(&config, &dir);
    for processes in [&mut sites.agents, &mut sites.controllers] {
        stop_all(processes.iter_mut().collect(), Signal::INT, STOP_SPAN);
    }
    note(&format!("stopped; the jobs and the logs stay in {}", dir.display()));
    outcome.and(restored)
}

impl DevSites {
    /// Returns only with an error.
    async fn serve(&mut self, config: &Path, names: &[&'static str]) -> Outcome<()> {
        for name in names {
            self.start_site(name).await?;
        }
        if names.contains(&PEER) {
            self.join().await?;
        }
        for name in names {
            self.await_gpus(name).await?;
        }
        select_contexts(config, &self.workspace, names)?;
        let page = pages::bind(&self.workspace, HOME).await?;
        output::line(&format!("page: {}", page.link()), "\n")?;
        self.workspace.env.spawn(async move { page.run().await });
        let gpus = if names.contains(&PEER) { " --gpus 8" } else { "" };
        note(&format!(
            "ready; commands use the context {HOME} until you press Ctrl-C. In another terminal:\n  \
             federation run{gpus} --follow -- printenv SPILLWAY_SITE"
        ));
        loop {
            self.check_processes()?;
            self.workspace.env.sleep(POLL_INTERVAL).await;
        }
    }

    /// Creates what an earlier run has not created.
    async fn start_site(&mut self, name: &str) -> Outcome<()> {
        let workspace = &self.workspace;
        let site = workspace.operator.site(name);
        let data_dir = workspace.dir.join(name).join("controller");
        if !data_dir.exists() {
            // Jobs run as the user of this command, so that it needs no root.
            let flags = ["--trust=declared", "--run-as=agent", "--guests=any", "--lend=all=8"];
            let init = site.init(&data_dir, &free_address()?).args(&flags);
            workspace.finish(init.args(&["--store-listen", &free_address()?])).await?;
        }
        let serve = workspace.operator.serve(&data_dir);
        self.controllers.push(workspace.start(&format!("{name}-controller"), serve)?);
        let node = format!("{name}-node");
        let node_dir = workspace.dir.join(name).join("node");
        let address = if name == PEER { PEER_ADDRESS } else { LOOPBACK };
        let mut agent = workspace.operator.agent(&node_dir, LOOPBACK).args(&["--address", address]);
        let listed = workspace.finish(site.command(&["node", "ls", "-o", "name"])).await;
        self.check_processes()?;
        if listed?.trim().is_empty() {
            let token = workspace.finish(site.enroll(&node)).await?;
            agent = agent.args(&["--token-file", "-"]).input(&token);
        }
        let inventory =
            workspace.operator.launch(&workspace.operator.programs.agent, &["inventory"]);
        if name == PEER {
            agent = agent.args(&["--declare", PEER_GPUS]);
        } else if workspace.finish(inventory).await.is_err() {
            note("this machine has no GPU, so the node declares two; jobs run on its CPUs");
            agent = agent.args(&["--declare", HOME_GPUS]);
        }
        self.await_earlier_agent(&node_dir).await;
        self.agents.push(workspace.start_for(&node, agent, Lifetime::Interrupted)?);
        Ok(())
    }

    /// The agent of a run that was killed may still be stopping its jobs.
    async fn await_earlier_agent(&self, node_dir: &Path) {
        let env = &self.workspace.env;
        let limit = env.clock.now().after(START_SPAN);
        let Ok(lock) = File::open(node_dir.join("lock")) else { return };
        while lock.try_lock_shared().is_err() && env.clock.now() < limit {
            env.sleep(POLL_INTERVAL).await;
        }
    }

    async fn join(&self) -> Outcome<()> {
        let [home, peer] = [HOME, PEER].map(|name| self.workspace.operator.site(name));
        let known = self.workspace.finish(home.command(&["site", "ls", "-o", "name"])).await?;
        if known.lines().any(|name| name == PEER) {
            return Ok(());
        }
        let token = self.workspace.finish(peer.command(&["invite"])).await?;
        self.workspace.finish(home.join(&token)).await.map(drop)
    }

    /// Waits until the home would accept a job for that site.
    async fn await_gpus(&self, name: &str) -> Outcome<()> {
        let env = &self.workspace.env;
        let limit = env.clock.now().after(START_SPAN);
        let words = ["job", "check", "--site", name, "--", "true"];
        loop {
            self.check_processes()?;
            match self.workspace.finish(self.workspace.operator.site(HOME).command(&words)).await {
                Err(_) if env.clock.now() < limit => env.sleep(POLL_INTERVAL).await,
                checked => return checked.map(drop),
            }
        }
    }

    fn check_processes(&self) -> Outcome<()> {
        self.controllers.iter().chain(&self.agents).try_for_each(check_running)
    }
}

fn directory(named: Option<PathBuf>) -> Outcome<PathBuf> {
    let dir = named.or_else(|| Some(std::env::home_dir()?.join(DEFAULT_DIR)));
    let dir =
        dir.ok_or_else(|| Failure::usage("there is no home directory").with_hint("add --dir"))?;
    path::absolute(&dir).map_err(|error| Failure::file("find", &dir, &error))
}

fn lock(dir: &Path) -> Outcome<File> {
    let path = dir.join("lock");
    let file = File::create(&path).map_err(|error| Failure::file("create", &path, &error))?;
    file.try_lock().map_err(|_| {
        let message = format!("`federation dev` is already running in {}", dir.display());
        Failure::new(FaultCode::Conflict, message).with_hint("stop it with Ctrl-C first")
    })?;
    Ok(file)
}

fn free_address() -> Outcome<String> {
    Ok(format!("{LOOPBACK}:{}", free_port(Ipv4Addr::LOCALHOST).map_err(failure_of)?))
}

fn check_contexts(config: &Path, dir: &Path, names: &[&str]) -> Outcome<()> {
    let contexts = Config::load(config)?.contexts;
    let mut known = names.iter().filter_map(|name| contexts.get_key_value(*name));
    let Some((name, _)) = known.find(|(_, it)| !it.credentials.starts_with(dir)) else {
        return Ok(());
    };
    let message = format!("{} has a context named {name}, of another site", config.display());
    Err(Failure::new(FaultCode::Conflict, message)
        .with_hint("stop any other `federation dev`, or name another file with --config"))
}

fn select_contexts(config: &Path, workspace: &Workspace, names: &[&str]) -> Outcome<()> {
    let mut own = Config::load(&workspace.config)?.contexts;
    own.retain(|name, _| names.contains(&name.as_str()));
    let previous = Config::load(config)?.current.unwrap_or_default();
    if !own.contains_key(&previous) {
        let path = workspace.dir.join(PREVIOUS_CONTEXT_FILE);
        fs::write(&path, previous).map_err(|error| Failure::file("write", &path, &error))?;
    }
    Config::change(config, |config| {
        config.contexts.extend(own);
        config.current = Some(HOME.into());
    })
}

/// A context that the user has selected meanwhile stays current.
fn restore_contexts(config: &Path, dir: &Path) -> Outcome<()> {
    let previous = fs::read_to_string(dir.join(PREVIOUS_CONTEXT_FILE)).ok();
    Config::change(config, |config| {
        let contexts = &mut config.contexts;
        contexts.retain(|name, it| {
            ![HOME, PEER].contains(&name.as_str()) || !it.credentials.starts_with(dir)
        });
        let mut candidates = config.current.take().into_iter().chain(previous);
        config.current = candidates.find(|name| contexts.contains_key(name));
    })
}
