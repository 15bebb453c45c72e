//! A game day: faults on live sites, which have other users.
//!
//! ```text
//!   survey ─▶ plan (shown, checked on each machine) ─▶ yes? ─┬─ load and faults ─▶ chaos hold
//!                                                            └─ watch ─▶ halt
//! ```

mod halt_triggers;
mod remote_commands;
mod sites;
mod targets;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, bail};
use chaos_scenario::fault::{Fault, Which};
use chaos_scenario::history::{History, Injected};
use chaos_scenario::scenario::Scenario;
use clap::ValueEnum;
use parking_lot::Mutex;

use crate::hold;
use crate::programs::find_programs;
use crate::report;
use crate::run_folder::RunFolder;
use crate::workload::client::{RunClient, Sites};
use crate::workload::heartbeat_job::now;
use remote_commands::{HaltFile, Holder, RemoteShell};
use sites::LiveSites;
use targets::{LiveFault, LiveSite, Victim, choose, exceeded, refusal};

/// A placeholder for a job of a run that has not started yet.
const PLANNED: &str = "planned";
const VIA: &str = "ssh root@{machine}";

#[derive(Debug, Clone, clap::Args)]
#[command(next_help_heading = "With `--on live`")]
pub(crate) struct LiveArgs {
    /// The context of a site, if it is not named like the site: `berlin=prod`; may be given several times
    #[arg(long, value_name = "[SITE=]NAME")]
    context: Vec<String>,
    /// How a command gets to a machine: `{machine}` is a node's name or a controller's host, `{address}` where it is reached
    #[arg(long, value_name = "COMMAND", default_value = VIA)]
    via: String,
    /// Show which machines would be hit, ask each whether it allows that, and do nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask before the first fault
    #[arg(short, long)]
    yes: bool,
}

impl LiveArgs {
    /// Refuses the live flags elsewhere, so that a local run is not mistaken for a live one.
    pub(crate) fn check_unused(&self) -> anyhow::Result<()> {
        if self.context.is_empty() && !self.dry_run && !self.yes {
            return Ok(());
        }
        bail!("--context, --dry-run and --yes are for live sites: add `--on live`")
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct HaltArgs {
    /// Ask all machines of this site, whoever began the run; may be given several times
    #[arg(long, value_name = "NAME")]
    context: Vec<String>,
    /// How a command gets to a machine, as with `run`
    #[arg(long, value_name = "COMMAND", default_value = VIA)]
    via: String,
    /// Where `federation` is; beside this program if absent
    #[arg(long, value_name = "DIR")]
    bin: Option<PathBuf>,
    /// Only on this machine
    #[arg(long, hide = true)]
    here: bool,
}

struct LiveRun<'a> {
    client: RunClient<'a>,
    sites: &'a LiveSites,
    shell: RemoteShell,
    halt_file: HaltFile,
    /// The active faults.
    held: Mutex<BTreeMap<u32, LiveFault>>,
    /// The machines that have had a fault.
    hit: Mutex<BTreeSet<String>>,
    count: AtomicU32,
    interrupted: Arc<AtomicBool>,
}

/// The context of each site of a scenario.
fn contexts(scenario: &Scenario, named: &[String]) -> anyhow::Result<BTreeMap<String, String>> {
    let mut contexts: BTreeMap<String, String> =
        scenario.sites.keys().map(|site| (site.clone(), site.clone())).collect();
    for text in named {
        let only = scenario.sites.keys().next().filter(|_| scenario.sites.len() == 1);
        let (site, context) = match (text.split_once('='), only) {
            (Some((site, context)), _) => (site, context),
            (None, Some(only)) => (only.as_str(), text.as_str()),
            (None, None) => bail!("--context {text}: say of which site: `--context SITE={text}`"),
        };
        let known = contexts.get_mut(site);
        let known =
            known.with_context(|| format!("--context {text}: there is no site `{site}`"))?;
        context.clone_into(known);
    }
    let different: BTreeSet<&String> = contexts.values().collect();
    if different.len() < contexts.len() {
        bail!("two sites of the file would be one: each needs a context of its own");
    }
    Ok(contexts)
}

/// Runs a scenario on live sites. Returns `None` for a dry run.
pub(crate) fn run(
    scenario: &Scenario,
    seed: u64,
    bin: Option<PathBuf>,
    args: &LiveArgs,
) -> anyhow::Result<Option<History>> {
    let timeline = scenario.timeline(seed);
    if let Some(why) = timeline.iter().find_map(refusal) {
        bail!("{why}");
    }
    if let Some(nth) = scenario.load.iter().position(|load| load.files) {
        bail!("load[{nth}]: jobs on live sites have no `files`: run it on processes");
    }
    let contexts = contexts(scenario, &args.context)?;
    let mut sites = LiveSites::new(find_programs(bin)?.federation, contexts);
    for site in scenario.sites.keys() {
        // Fail with the command's own error instead of continuing with an empty list.
        sites.ask(site, &["node", "ls", "-o", "name"]).with_context(|| format!("site {site}"))?;
        let ready = sites.live_nodes(site).into_iter().filter(|it| it.is_ready);
        let ready = ready.map(|it| it.name).collect();
        sites.ready.insert(site.clone(), ready);
        let controllers = sites.controllers(site).into_iter().map(|it| it.host).collect();
        sites.controllers.insert(site.clone(), controllers);
    }
    let name = format!("chaos-{:x}", now());
    let folder = RunFolder::new()?;
    let client = RunClient::new(&sites, scenario, &timeline, &name, folder.path());
    let mut run = LiveRun {
        client,
        sites: &sites,
        shell: RemoteShell::new(&args.via)?,
        halt_file: HaltFile::new(&name)?,
        held: Mutex::default(),
        hit: Mutex::default(),
        count: AtomicU32::new(0),
        interrupted: Arc::default(),
    };
    run.show(&timeline)?;
    run.check_probe()?;
    if args.dry_run {
        return Ok(None);
    }
    if !args.yes && !is_confirmed()? {
        bail!("nothing was done: it takes a `yes`");
    }
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        // A second signal ends this program. The machines then undo their faults by themselves.
        signal_hook::flag::register_conditional_default(signal, Arc::clone(&run.interrupted))?;
        signal_hook::flag::register(signal, Arc::clone(&run.interrupted))?;
    }
    report::progress("jobs and faults begin; Ctrl-C or `chaos halt` undoes all faults at once");
    run.client.start = now();
    {
        let rules = &mut run.client.history.lock().rules;
        rules.clocks_differ = scenario.live.clocks_differ.0.0;
        // The scenario does not describe the real machines, and they also run other users' jobs.
        rules.sites.clear();
    }
    run.go(&timeline)?;
    run.client.finish().map(Some)
}

fn is_confirmed() -> anyhow::Result<bool> {
    if !io::stdin().is_terminal() {
        bail!("nobody is there to say yes: use --yes, or --dry-run to see the plan alone");
    }
    report::progress("Hit these machines? Type yes:");
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    Ok(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}

/// The arguments of the `chaos hold` command that injects a fault on one machine.
fn hold_args(planned: &LiveFault, victim: &Victim, id: &str, fault: &Fault) -> Vec<String> {
    let mut args = vec![
        "hold".to_owned(),
        flag_value(&planned.kind),
        format!("--id={id}"),
        format!("--milliseconds={}", fault.lasts.0.0),
        format!("--program={}", flag_value(&victim.program)),
    ];
    if !planned.far.is_empty() {
        args.push(format!("--far={}", planned.far.join(",")));
        args.push(format!("--loss={}", planned.loss));
        args.push(format!("--way={}", flag_value(&planned.way)));
    }
    args
}

fn flag_value(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|it| it.get_name().to_owned()).unwrap_or_default()
}

/// The arguments of the `chaos` command that undoes all faults of one machine.
fn halt_args() -> [String; 2] {
    ["halt".to_owned(), "--here".to_owned()]
}

fn site_in<'a>(sites: &'a BTreeMap<String, LiveSite>, name: &str) -> &'a LiveSite {
    static UNKNOWN: LiveSite = LiveSite { controllers: Vec::new(), nodes: Vec::new() };
    sites.get(name).unwrap_or(&UNKNOWN)
}

impl LiveRun<'_> {
    fn survey(&self) -> BTreeMap<String, LiveSite> {
        let names = self.client.scenario.sites.keys();
        names.map(|site| (site.clone(), LiveSite::query(self.sites, site))).collect()
    }

    fn own_jobs(&self) -> BTreeSet<String> {
        self.client.history.lock().submissions.iter().map(|it| it.job.clone()).collect()
    }

    /// Prints the machines that each fault would hit now, and checks that each machine allows it.
    fn show(&self, timeline: &[Fault]) -> anyhow::Result<()> {
        // This run's jobs have not started yet, and could be placed on any node.
        let mut sites = self.survey();
        let own = BTreeSet::from([PLANNED.to_owned()]);
        for node in sites.values_mut().flat_map(|it| &mut it.nodes) {
            node.jobs.push(PLANNED.to_owned());
        }
        let nodes = sites.values().flat_map(|it| &it.nodes).map(|it| &it.host);
        let hosts = sites.values().flat_map(|it| &it.controllers).map(|it| &it.host).chain(nodes);
        if hosts.collect::<BTreeSet<_>>().len() > 1 && !self.shell.tells_machines_apart() {
            bail!(
                "--via leads to one machine, whichever is meant: write `{{machine}}` or `{{address}}` in it"
            );
        }
        let limits = &self.client.scenario.live;
        let width = timeline.iter().map(|it| it.to_string().chars().count()).max();
        let width = width.unwrap_or_default();
        report::line(&format!("AT       FOR      {:<width$}  MACHINES", "FAULT"))?;
        let mut refused = Vec::new();
        let mut asked = BTreeSet::new();
        for fault in timeline {
            let Some(planned) = choose(fault, &own, |name| site_in(&sites, name)) else { continue };
            let names: BTreeSet<&str> =
                planned.victims.iter().map(|it| it.machine.as_str()).collect();
            let names: Vec<&str> = names.into_iter().collect();
            let depends = fault.targets().iter().any(|it| it.which == Which::Node);
            let or_other =
                if depends { ", or another that runs a job of this run then" } else { "" };
            let names = names.join(", ") + or_other;
            let [at, lasts] = [fault.at, fault.lasts].map(|it| format!("{} s", it.0.0 / 1_000));
            report::line(&format!("{at:<8} {lasts:<8} {:<width$}  {names}", fault.to_string()))?;
            if let Some(why) =
                exceeded(limits, std::slice::from_ref(&planned), &own, |name| site_in(&sites, name))
            {
                refused.push(format!("`{fault}`: {why}"));
            }
            for victim in &planned.victims {
                let mut args = hold_args(&planned, victim, "check", fault);
                args.push("--check".to_owned());
                let line = self.shell.line(victim, &args);
                if !asked.insert(line.clone()) {
                    continue;
                }
                let output = Holder::start(&line).and_then(|mut it| it.next(Duration::ZERO));
                if let Err(why) = output {
                    refused.push(format!("{}: {why:#}", victim.machine));
                }
            }
        }
        refused.dedup();
        if refused.is_empty() { Ok(()) } else { bail!("{}", refused.join("\n       ")) }
    }

    fn go(&self, timeline: &[Fault]) -> anyhow::Result<()> {
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            for site in self.client.scenario.sites.keys() {
                scope.spawn(|| self.client.read(site, &is_over));
            }
            let watches = [
                scope.spawn(|| self.watch(&is_over, Self::trouble)),
                scope.spawn(|| self.watch(&is_over, Self::lost_nodes)),
                scope.spawn(|| self.watch(&is_over, Self::probe)),
            ];
            let done = thread::scope(|scope| {
                let mut all = Vec::new();
                for (nth, load) in self.client.scenario.load.iter().enumerate() {
                    all.push(scope.spawn(move || self.client.submit(nth, load)));
                }
                for fault in timeline {
                    self.client.sleep_until(fault.at.0.0);
                    if self.client.is_stopped() {
                        break;
                    }
                    all.push(scope.spawn(move || self.inject(fault)));
                }
                all.into_iter().try_for_each(|it| it.join().expect("no thread of a run panics"))
            });
            if done.is_ok() {
                report::progress("no more faults; waiting for all to be well");
                self.client.settle();
            }
            is_over.store(true, Ordering::Relaxed);
            watches.into_iter().for_each(|it| it.join().expect("no thread of a run panics"));
            done
        })
    }

    /// Chooses the fault's machines and counts them against the limits, or returns why it cannot.
    fn reserve(&self, nth: u32, fault: &Fault) -> Result<LiveFault, String> {
        let sites = self.survey();
        let own = self.own_jobs();
        let planned = choose(fault, &own, |name| site_in(&sites, name));
        let planned = planned.filter(|it| !it.victims.is_empty());
        let planned = planned.ok_or("no machine was there to be hit, or no job of this run")?;
        let mut held = self.held.lock();
        let mut all: Vec<LiveFault> = held.values().cloned().collect();
        all.push(planned.clone());
        let limits = &self.client.scenario.live;
        if let Some(why) = exceeded(limits, &all, &own, |name| site_in(&sites, name)) {
            return Err(why);
        }
        held.insert(nth, planned.clone());
        Ok(planned)
    }

    fn inject(&self, fault: &Fault) -> anyhow::Result<()> {
        let nth = self.count.fetch_add(1, Ordering::Relaxed);
        let from = self.client.elapsed();
        let mut injected = Injected { fault: fault.to_string(), from, ..Injected::default() };
        match self.reserve(nth, fault) {
            Err(why) => {
                report::progress(&format!("`{fault}` is left out: {why}"));
                injected.missed = why;
            }
            Ok(planned) => {
                (injected.hit, injected.missed) = self.strike(nth, fault, &planned)?;
                self.held.lock().remove(&nth);
            }
        }
        injected.until = self.client.elapsed();
        self.client.history.lock().faults.push(injected);
        Ok(())
    }

    /// Injects a fault on its machines in parallel. Returns the machines hit and the last error.
    fn strike(
        &self,
        nth: u32,
        fault: &Fault,
        planned: &LiveFault,
    ) -> anyhow::Result<(Vec<String>, String)> {
        let machines = planned.victims.iter().map(|it| it.machine.clone());
        self.hit.lock().extend(machines);
        self.halt_file.add(planned.victims.iter().map(|it| self.shell.line(it, &halt_args())))?;
        if self.is_aborted() {
            return Ok((Vec::new(), "the run was stopped before".to_owned()));
        }
        let id = format!("{}-{nth}", self.client.prefix);
        let mut hit = Vec::new();
        let mut missed = String::new();
        thread::scope(|scope| {
            let threads = planned.victims.iter().map(|victim| {
                let args = hold_args(planned, victim, &id, fault);
                let thread = scope.spawn(move || {
                    self.hold_on(victim, &args, fault)
                        .map_err(|why| format!("{}: {why:#}", victim.machine))
                        .inspect_err(|why| report::progress(&format!("`{fault}`: {why}")))
                });
                (victim, thread)
            });
            let all: Vec<_> = threads.collect();
            for (victim, thread) in all {
                match thread.join().expect("no thread of a run panics") {
                    Ok(()) => hit.push(victim.machine.clone()),
                    Err(why) => missed = why,
                }
            }
        });
        Ok((hit, missed))
    }

    /// Runs `chaos hold` on one machine, and waits until the fault is undone.
    fn hold_on(&self, victim: &Victim, args: &[String], fault: &Fault) -> anyhow::Result<()> {
        let mut holder = Holder::start(&self.shell.line(victim, args))?;
        holder.next(Duration::ZERO)?;
        report::progress(&format!("`{fault}`: {}", victim.machine));
        // The run may have been aborted while the command was in transit.
        if self.is_aborted() {
            remote_commands::halt_all(&BTreeSet::from([self.shell.line(victim, &halt_args())]));
        }
        match holder.next(Duration::from_millis(fault.lasts.0.0)) {
            Ok(status) if status == hold::HALTED => {
                self.client.stop("somebody undid a fault before its time");
            }
            Ok(_) => {}
            // The fault was injected, and the machine undoes it by itself.
            Err(_) => report::progress(&format!("{} does not answer any more", victim.machine)),
        }
        report::progress(&format!("`{fault}`: {} is free again", victim.machine));
        Ok(())
    }

    fn is_aborted(&self) -> bool {
        self.client.is_stopped() || self.halt_file.is_halted()
    }
}

/// Undoes all faults: of this machine, of runs that began here, and of whole sites if named.
pub(crate) fn halt(args: &HaltArgs) -> anyhow::Result<ExitCode> {
    if args.here {
        return hold::halt();
    }
    let (runs, mut is_done) = remote_commands::halt_runs()?;
    report::line(&format!("runs from here that were halted, with all their faults: {runs}"))?;
    if !args.context.is_empty() {
        let shell = RemoteShell::new(&args.via)?;
        let contexts = args.context.iter().map(|it| (it.clone(), it.clone())).collect();
        let sites = LiveSites::new(find_programs(args.bin.clone())?.federation, contexts);
        let mut lines = BTreeSet::new();
        for context in &args.context {
            let machines = targets::machines(context, &sites);
            if machines.is_empty() {
                bail!(
                    "{context} does not tell its machines: run `chaos halt` on those that were hit"
                );
            }
            lines.extend(machines.iter().map(|it| shell.line(it, &halt_args())));
        }
        report::progress(&format!("asking {} machines", lines.len()));
        is_done &= remote_commands::halt_all(&lines);
    }
    let here = hold::halt()?;
    Ok(if is_done { here } else { ExitCode::from(report::BROKEN) })
}
