//! A run on local sites: load and faults in parallel, then recovery, then the final queries.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use chaos_scenario::fault::{Fault, FaultAction};
use chaos_scenario::history::{Crash, History, RunRules};
use chaos_scenario::scenario::Scenario;
use federation_harness::{Launch, Process};
use parking_lot::Mutex;

use crate::local::sites::RunWorld;
use crate::report;
use crate::workload::client::RunClient;
use crate::workload::heartbeat_job::now;

const KEEP_EVERY: Duration = Duration::from_millis(500);

/// The state that the threads of a run share.
pub(crate) struct Run<'a> {
    pub(crate) world: &'a RunWorld,
    pub(crate) client: RunClient<'a>,
    /// Agents that are enrolled and wait to be started, by site.
    pub(crate) new_nodes: Mutex<BTreeMap<String, Vec<(String, Launch)>>>,
    /// The processes of such agents, once started.
    pub(crate) new_agents: Mutex<Vec<Process>>,
}

pub(crate) fn rules(scenario: &Scenario) -> RunRules {
    let sites = scenario.sites.iter();
    let quotas = sites.filter_map(|(site, shape)| Some((site.clone(), shape.quota?.into())));
    RunRules {
        node_lease: scenario.terms.node_lease.0.0,
        loan: scenario.terms.loan.0.0,
        quotas: quotas.collect(),
        submission_within: scenario.within.submission.map(|span| span.0.0),
        restart_within: scenario.within.restart.map(|span| span.0.0),
        undisturbed: scenario.within.undisturbed,
        clocks_differ: 0,
        sites: scenario.sites.clone(),
    }
}

/// Runs jobs and faults on sites that are up.
///
/// # Errors
/// A fault cannot be injected on this machine.
pub(crate) fn run(
    world: &RunWorld,
    scenario: &Scenario,
    timeline: &[Fault],
    prefix: &str,
) -> anyhow::Result<History> {
    let mut run = Run {
        world,
        client: RunClient::new(world, scenario, timeline, prefix, world.dir()),
        new_nodes: Mutex::default(),
        new_agents: Mutex::default(),
    };
    run.prepare(timeline)?;
    run.client.start = now();
    report::progress("all sites are up; jobs and faults begin");
    let done = run.go(timeline);
    // Dropping a process kills it.
    run.new_agents.lock().clear();
    done?;
    run.client.read_files()?;
    run.client.finish()
}

impl Run<'_> {
    /// Enrols the nodes that a `newNodes` fault will start.
    fn prepare(&self, timeline: &[Fault]) -> anyhow::Result<()> {
        for fault in timeline {
            let Some(FaultAction::NewNodes(new)) = fault.action() else { continue };
            let Some(shape) = self.client.scenario.sites.get(&new.site) else { continue };
            report::progress(&format!("{} new nodes get their tokens", new.count));
            let address = self.world.network.add(&format!("{}-hall", new.site))?;
            let mut nodes = Vec::new();
            for nth in 1..=new.count {
                let node = format!("{}-new{nth}", new.site);
                let dir = self.world.path(&node);
                let launch = self.world.agent(&new.site, &node, &address, dir.as_ref(), *shape)?;
                nodes.push((node, launch));
            }
            self.new_nodes.lock().insert(new.site.clone(), nodes);
        }
        Ok(())
    }

    fn go(&self, timeline: &[Fault]) -> anyhow::Result<()> {
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            for site in self.client.scenario.sites.keys() {
                scope.spawn(|| self.client.read(site, &is_over));
            }
            let keeper = scope.spawn(|| self.restart_exited(&is_over));
            let done = self.load_and_faults(timeline);
            if done.is_ok() {
                report::progress("no more faults; waiting for all to be well");
                self.client.settle();
            }
            is_over.store(true, Ordering::Relaxed);
            let kept = keeper.join().expect("no thread of a run panics");
            done.and(kept)
        })
    }

    /// Restarts programs that have exited by themselves, as systemd does.
    fn restart_exited(&self, is_over: &AtomicBool) -> anyhow::Result<()> {
        while !is_over.load(Ordering::Relaxed) {
            for machine in self.world.machines() {
                let has_reason = machine.may_end();
                let Some(said) = machine.keep_running()? else { continue };
                report::progress(&format!(
                    "{} ended by itself, and runs again: {said}",
                    machine.name
                ));
                let machine = machine.name.clone();
                let at = self.client.elapsed();
                self.client.history.lock().crashes.push(Crash { machine, at, said, has_reason });
            }
            thread::sleep(KEEP_EVERY);
        }
        Ok(())
    }

    fn load_and_faults(&self, timeline: &[Fault]) -> anyhow::Result<()> {
        thread::scope(|scope| {
            let mut all = Vec::new();
            for (nth, load) in self.client.scenario.load.iter().enumerate() {
                all.push(scope.spawn(move || self.client.submit(nth, load)));
            }
            // The timeline is sorted. Each fault's thread is spawned only when the fault is due.
            for fault in timeline {
                self.client.sleep_until(fault.at.0.0);
                all.push(scope.spawn(move || self.inject(fault)));
            }
            // A panic in a thread is a bug in this program, so it is propagated.
            all.into_iter().try_for_each(|it| it.join().expect("no thread of a run panics"))
        })
    }
}
