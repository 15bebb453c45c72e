//! A run: load and faults side by side, then calm, then the questions.

use std::collections::BTreeMap;
use std::process::Child;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use chaos_scenario::fault::{Deed, Fault};
use chaos_scenario::history::{Crash, History, RunRules};
use chaos_scenario::scenario::Scenario;

use crate::local::machine::Launch;
use crate::local::sites::RunWorld;
use crate::process::lock;
use crate::report;
use crate::workload::client::RunClient;
use crate::workload::heartbeat_job::now;

const KEEP_EVERY: Duration = Duration::from_millis(500);

/// The things that the threads of a run share.
pub(crate) struct Run<'a> {
    pub(crate) world: &'a RunWorld,
    pub(crate) client: RunClient<'a>,
    /// Agents that are to be switched on, by site.
    pub(crate) new_nodes: Mutex<BTreeMap<String, Vec<(String, Launch)>>>,
    /// Agents that were.
    pub(crate) hall: Mutex<Vec<Child>>,
}

pub(crate) fn rules(scenario: &Scenario) -> RunRules {
    let quota = |(site, shape): (&String, &chaos_scenario::scenario::SiteShape)| {
        Some((site.clone(), shape.quota?.into()))
    };
    RunRules {
        node_lease: scenario.terms.node_lease.0.0,
        loan: scenario.terms.loan.0.0,
        quotas: scenario.sites.iter().filter_map(quota).collect(),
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
/// This machine does not let faults be made.
pub(crate) fn run(
    world: &RunWorld,
    (scenario, timeline): (&Scenario, &[Fault]),
    prefix: &str,
) -> anyhow::Result<History> {
    let mut run = Run {
        world,
        client: RunClient::new(world, (scenario, timeline), prefix, world.dir()),
        new_nodes: Mutex::default(),
        hall: Mutex::default(),
    };
    run.prepare(timeline)?;
    run.client.start = now();
    report::progress("all sites are up; jobs and faults begin");
    let done = run.go(timeline);
    for agent in lock(&run.hall).iter_mut() {
        // Its end is of no interest.
        let _ = agent.kill().and_then(|()| agent.wait());
    }
    done?;
    run.client.finish()
}

impl Run<'_> {
    /// Enrols nodes that are to be switched on at once.
    fn prepare(&self, timeline: &[Fault]) -> anyhow::Result<()> {
        for fault in timeline {
            let Some(Deed::NewNodes(new)) = fault.deed() else { continue };
            let Some(shape) = self.client.scenario.sites.get(&new.site) else { continue };
            report::progress(&format!("{} new nodes get their tokens", new.count));
            let address = self.world.network.add(&format!("{}-hall", new.site))?;
            let node = |nth: u32| {
                let node = format!("{}-new{nth}", new.site);
                let dir = self.world.path(&node);
                let place = (address.as_str(), dir.as_ref());
                Ok((node.clone(), self.world.agent(&new.site, &node, place, *shape)?))
            };
            let nodes = (1..=new.count).map(node).collect::<anyhow::Result<_>>()?;
            lock(&self.new_nodes).insert(new.site.clone(), nodes);
        }
        Ok(())
    }

    fn go(&self, timeline: &[Fault]) -> anyhow::Result<()> {
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            for site in self.client.scenario.sites.keys() {
                scope.spawn(|| self.client.read(site, &is_over));
            }
            let keeper = scope.spawn(|| self.keep(&is_over));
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

    /// Starts programs again that ended by themselves, as systemd does.
    pub(crate) fn keep(&self, is_over: &AtomicBool) -> anyhow::Result<()> {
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
                lock(&self.client.history).crashes.push(Crash { machine, at, said, has_reason });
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
            // They come in order, and a thread for each only when its time has come.
            for fault in timeline {
                self.client.sleep_until(fault.at.0.0);
                all.push(scope.spawn(move || self.inject(fault)));
            }
            // A panic of one of them is a fault of this program, and is told as such.
            all.into_iter().try_for_each(|it| it.join().expect("no thread of a run panics"))
        })
    }
}
