//! Injects and undoes faults on local sites. GPU faults are in `gpu_faults`.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use chaos_scenario::fault::{
    ClockFault, Cut, DiskFault, DiskTrouble, Fault, FaultAction, LinkFault, MachineFault, NewNodes,
    Side, Target, Which,
};
use chaos_scenario::history::{AttemptTrace, Injected, LostDisk, NodeEnd, RunTime};
use federation_harness::Launch;
use rustix::process::Signal;

use crate::local::machine::{Machine, Role, copy, empty};
use crate::local::network::{LinkRule, Network};
use crate::local::run::Run;
use crate::local::sites::{PORT, operator_machine};
use crate::report;
use crate::workload::client::Sites;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a copy runs alone before the original is started again.
const COPY_AHEAD: Duration = Duration::from_millis(1_500);

/// What a fault has hit.
#[derive(Default)]
pub(super) struct Impact {
    /// The names of the machines.
    pub(super) hit: Vec<String>,
    /// Why the fault may have had no relevant effect. Empty if it had one.
    pub(super) missed: &'static str,
}

/// The machines reserved for a fault, and why it may have no relevant effect.
struct Hit {
    machines: Vec<Arc<Machine>>,
    missed: &'static str,
}

impl Hit {
    fn names(&self) -> Vec<String> {
        self.machines.iter().map(|it| it.name.clone()).collect()
    }

    fn impact(&self) -> Impact {
        Impact { hit: self.names(), missed: self.missed }
    }
}

impl Run<'_> {
    /// Injects a fault, and undoes it when its time is over.
    pub(crate) fn inject(&self, fault: &Fault) -> anyhow::Result<()> {
        let Some(action) = fault.action() else { return Ok(()) };
        let from = self.client.elapsed();
        let until = fault.ends().0;
        let done = match action {
            FaultAction::Machine(kind, target) => self.hit_machines(fault, kind, target),
            FaultAction::Cut(cut) => self.cut(fault, cut),
            FaultAction::Link(link) => self.degrade(fault, link),
            FaultAction::Disk(disk) => self.fail_disk(fault, disk),
            FaultAction::Clock(clock) => self.set_clock(fault, clock),
            FaultAction::Gpu(gpu) if gpu.fault.is_harmless() => self.trouble_gpus(fault, gpu),
            FaultAction::Gpu(gpu) => self.break_gpu(fault, gpu),
            FaultAction::NewNodes(new) => self.switch_on(new, until),
        };
        let Impact { hit, missed } =
            done.with_context(|| format!("`{fault}` could not be made"))?;
        report::progress(&format!("{}: over", self.tag(fault)));
        let injected = Injected {
            fault: fault.to_string(),
            from,
            until: self.client.elapsed(),
            hit,
            missed: if fault.by_chance { String::new() } else { missed.to_owned() },
            outlasts_leases: !fault.by_chance && self.outlasts_leases(fault, action),
            lost_sites: fault.lost_sites(),
        };
        self.client.history.lock().faults.push(injected);
        Ok(())
    }

    pub(super) fn tag(&self, fault: &Fault) -> String {
        format!("{:>6.1} s  {fault}", Duration::from_millis(self.client.elapsed()).as_secs_f64())
    }

    /// True if nodes or peers are isolated for so long that jobs must have been stopped.
    fn outlasts_leases(&self, fault: &Fault, action: FaultAction<'_>) -> bool {
        let lasts = fault.lasts.0.0;
        let terms = self.client.scenario.terms;
        let lease = terms.node_lease.0.0 * 3 / 2;
        let loan = terms.loan.0.0 * 3 / 2;
        if let FaultAction::Machine(MachineFault::Pause | MachineFault::Freeze, target) = action {
            return lasts > lease && matches!(target.which, Which::Node | Which::Nodes);
        }
        lasts > loan + lease
            && matches!(action, FaultAction::Cut(cut) if cut.from.0.site != cut.to.0.site)
    }

    /// Attempts that run now.
    pub(super) fn running(&self) -> anyhow::Result<Vec<AttemptTrace>> {
        /// A task counts as running if it wrote a line this recently.
        const FRESH_MILLIS: RunTime = 500;
        let mut traces = self.client.traces()?;
        let now = self.client.elapsed();
        traces.retain(|it| !it.has_ended && it.last() + FRESH_MILLIS >= now);
        Ok(traces)
    }

    /// True if results may exist only on a site's nodes, because all its controllers have faults.
    fn has_unreported_ends(&self, site: &str) -> anyhow::Result<bool> {
        let traces = self.client.traces()?;
        let has_ended = traces.iter().any(|it| it.site == site && it.has_ended);
        let machines = self.world.machines();
        let mut controllers =
            machines.iter().filter(|it| it.site == site && it.role == Role::Controller);
        Ok(has_ended && controllers.all(|it| it.is_taken()))
    }

    /// Reserves those machines of the target that have no other fault.
    fn take(&self, target: &Target) -> anyhow::Result<Hit> {
        let running = self.running()?;
        let here = running.iter().filter(|it| it.site == target.site);
        let busy: Vec<String> = here.map(|it| it.node.clone()).collect();
        let mut machines = self.world.select(target, &busy);
        let is_leader = matches!(target.which, Which::Leader | Which::Follower);
        // The site's own jobs may run at a peer.
        let is_idle = match target.which {
            Which::Controllers => running.is_empty(),
            Which::Leader | Which::Follower | Which::Node | Which::Nodes | Which::All => {
                busy.is_empty() && !self.has_unreported_ends(&target.site)?
            }
        };
        let missed = if machines.is_empty() && is_leader {
            "nobody led the site when it began"
        } else if is_idle && !is_leader {
            "no job ran at the site when it began"
        } else {
            ""
        };
        machines.retain(|it| it.take());
        let is_free = missed.is_empty() && machines.is_empty();
        Ok(Hit { machines, missed: if is_free { "another fault had it" } else { missed } })
    }

    /// Calls `begin` on each machine of the target, and `end` when the fault's time is over.
    /// `begin` returns whether it had an effect.
    pub(super) fn strike(
        &self,
        fault: &Fault,
        target: &Target,
        begin: impl Fn(&Machine) -> anyhow::Result<bool>,
        end: impl Fn(&Machine) -> anyhow::Result<()>,
    ) -> anyhow::Result<Impact> {
        let mut hit = self.take(target)?;
        report::progress(&format!("{}: {}", self.tag(fault), hit.names().join(", ")));
        let mut was_hit = Vec::new();
        for machine in &hit.machines {
            was_hit.push(begin(machine)?);
        }
        self.client.sleep_until(fault.ends().0);
        for machine in &hit.machines {
            end(machine)?;
            machine.release();
        }
        let mut was_hit = was_hit.into_iter();
        hit.machines.retain(|_| was_hit.next().unwrap_or_default());
        if hit.machines.is_empty() && hit.missed.is_empty() {
            hit.missed = "what it was to hit did not run";
        }
        Ok(hit.impact())
    }

    fn hit_machines(
        &self,
        fault: &Fault,
        kind: MachineFault,
        target: &Target,
    ) -> anyhow::Result<Impact> {
        let is_hollow = self.world.hollow_sites.contains_key(&target.site)
            && matches!(target.which, Which::Node | Which::Nodes);
        match kind {
            MachineFault::PowerOff if is_hollow => self.power_off_hollow(fault, target),
            MachineFault::Kill => self.strike(fault, target, |it| Ok(it.kill()), Machine::start),
            MachineFault::Stop => self.strike(fault, target, |it| Ok(it.stop()), Machine::start),
            MachineFault::Pause => self.suspend(fault, target, Machine::signal),
            MachineFault::Freeze => self.suspend(fault, target, Machine::signal_all),
            MachineFault::PowerOff => {
                self.strike(fault, target, |it| Ok(it.lose_power()), Machine::start)
            }
            MachineFault::Reinstall => {
                self.strike(fault, target, |it| self.lose_disk(it), |it| self.enrol_again(it))
            }
            MachineFault::Replace => Ok(self.replace(fault, target)),
            MachineFault::RollBack => self.strike(fault, target, back_up, restore_backup),
            MachineFault::Copy => self.run_copy(fault, target),
            MachineFault::Twin => self.run_twin(fault, target),
            MachineFault::Upgrade => self.upgrade(fault, target),
        }
    }

    /// Sends `SIGSTOP` through `signal`, and `SIGCONT` when the fault's time is over.
    fn suspend(
        &self,
        fault: &Fault,
        target: &Target,
        signal: fn(&Machine, Signal) -> bool,
    ) -> anyhow::Result<Impact> {
        self.strike(
            fault,
            target,
            |machine| Ok(signal(machine, Signal::STOP)),
            |machine| {
                signal(machine, Signal::CONT);
                Ok(())
            },
        )
    }

    /// Ends everything on a machine, and erases its disk. True if a process was running.
    pub(super) fn lose_disk(&self, machine: &Machine) -> anyhow::Result<bool> {
        let lost = LostDisk { machine: machine.name.clone(), at: self.client.elapsed() };
        self.client.history.lock().lost_disks.push(lost);
        wipe(machine)
    }

    /// Enrols a reinstalled machine with a new token, under its previous name.
    pub(super) fn enrol_again(&self, machine: &Machine) -> anyhow::Result<()> {
        let Some(shape) = self.client.scenario.sites.get(&machine.site) else { return Ok(()) };
        let Machine { site, name, address, dir, .. } = machine;
        let fresh = self.retry_step(|| self.world.agent(site, name, address, dir, *shape))?;
        machine.launch.lock().args = fresh.args;
        machine.start()
    }

    /// Repeats a step until it succeeds, or until the time for recovery has passed.
    pub(super) fn retry_step<T>(&self, step: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
        loop {
            let outcome = step();
            if outcome.is_ok() || self.client.elapsed() > self.client.all_well_at {
                return outcome;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Runs a second machine from a copy of the first one's disk.
    fn run_copy(&self, fault: &Fault, target: &Target) -> anyhow::Result<Impact> {
        let hit = self.take(target)?;
        let Some(original) = hit.machines.first() else { return Ok(hit.impact()) };
        let name = format!("{}-copy{}", original.name, self.world.machines().len());
        report::progress(&format!("{}: {name}", self.tag(fault)));
        let address = self.world.network.add(&name)?;
        let dir = original.dir.with_file_name(&name);
        original.stop();
        copy(&original.dir, &dir)?;
        let mut launch = original.launch.lock().clone();
        let old = original.address.split(':').next().unwrap_or_default();
        let old_dir = original.dir.display().to_string();
        for arg in &mut launch.args {
            *arg = arg.replace(&old_dir, &dir.display().to_string()).replace(old, &address);
        }
        let own = match original.role {
            Role::Agent => address,
            Role::Controller => {
                let file = dir.join("controller.toml");
                fs::write(&file, fs::read_to_string(&file)?.replace(old, &address))?;
                format!("{address}:{PORT}")
            }
        };
        let mut copied = Machine::new(&original.site, &name, original.role, own, dir, launch);
        // The copy may refuse to run.
        copied.restarts_on_exit = false;
        let copied = self.world.add(copied)?;
        // The original restarts after the site has seen the copy.
        thread::sleep(COPY_AHEAD);
        original.set_double();
        original.start()?;
        original.release();
        self.client.sleep_until(fault.ends().0);
        self.world.remove(&copied);
        Ok(Impact { hit: vec![original.name.clone(), name], missed: hit.missed })
    }

    /// Enrols a second machine under the first one's name. The site may rightly refuse it.
    fn run_twin(&self, fault: &Fault, target: &Target) -> anyhow::Result<Impact> {
        let hit = self.take(target)?;
        let Some(original) = hit.machines.first() else { return Ok(hit.impact()) };
        let Some(shape) = self.client.scenario.sites.get(&original.site) else {
            return Ok(Impact::default());
        };
        let name = format!("{}-twin{}", original.name, self.world.machines().len());
        report::progress(&format!("{}: {name}", self.tag(fault)));
        let address = self.world.network.add(&name)?;
        let dir = original.dir.with_file_name(&name);
        let launch = self.world.agent(&original.site, &original.name, &address, &dir, *shape);
        original.set_double();
        original.release();
        if let Ok(launch) = launch {
            let mut twin = Machine::new(&original.site, &name, Role::Agent, address, dir, launch);
            // A twin that is refused is not restarted.
            twin.restarts_on_exit = false;
            let twin = self.world.add(twin)?;
            self.client.sleep_until(fault.ends().0);
            self.world.remove(&twin);
        }
        Ok(Impact { hit: vec![original.name.clone(), name], missed: hit.missed })
    }

    /// A rolling upgrade: one machine at a time, each after the site has fully recovered.
    fn upgrade(&self, fault: &Fault, target: &Target) -> anyhow::Result<Impact> {
        let hit = self.take(target)?;
        let Some(shape) = self.client.scenario.sites.get(&target.site) else {
            return Ok(Impact::default());
        };
        for machine in &hit.machines {
            report::progress(&format!("{}: {}", self.tag(fault), machine.name));
            machine.stop();
            machine.launch.lock().program = match machine.role {
                Role::Controller => self.world.next.federation.clone(),
                Role::Agent => self.world.next.agent.clone(),
            };
            thread::sleep(Duration::from_millis(fault.lasts.0.0));
            machine.start()?;
            machine.release();
            let what = format!("{} is whole after the upgrade of {}", target.site, machine.name);
            self.world.await_that(&what, || self.world.is_up(&target.site, *shape))?;
        }
        Ok(hit.impact())
    }

    /// The machines at one end of a link.
    fn side(&self, side: &Side) -> anyhow::Result<Vec<String>> {
        let running = self.running()?;
        let busy: Vec<String> = running.iter().map(|it| it.node.clone()).collect();
        let machines = self.world.select(&side.0, &busy);
        let mut names: Vec<String> = machines.iter().map(|it| it.name.clone()).collect();
        if side.0.which == Which::All {
            names.push(operator_machine(&side.0.site));
        }
        Ok(names)
    }

    fn cut(&self, fault: &Fault, cut: &Cut) -> anyhow::Result<Impact> {
        let rule = LinkRule { loss: 100, one_way: cut.one_way, ..LinkRule::default() };
        self.link(fault, &cut.from, &cut.to, rule)
    }

    fn degrade(&self, fault: &Fault, link: &LinkFault) -> anyhow::Result<Impact> {
        let rule = LinkRule {
            one_way: link.one_way,
            loss: link.loss,
            duplicate: link.duplicate,
            reorder: link.reorder,
            delay: link.delay.0.0 * 1_000,
            jitter: link.jitter.0.0 * 1_000,
            ..LinkRule::default()
        };
        self.link(fault, &link.from, &link.to, rule)
    }

    fn link(
        &self,
        fault: &Fault,
        from: &Side,
        to: &Side,
        rule: LinkRule,
    ) -> anyhow::Result<Impact> {
        let running = self.running()?;
        let is_felt = running.iter().any(|it| it.site == from.0.site || it.site == to.0.site);
        let from = self.side(from)?;
        let to = self.side(to)?;
        let missed = if from.is_empty() || to.is_empty() {
            "one end was not there when it began"
        } else if !is_felt {
            "no job ran at either end when it began"
        } else {
            ""
        };
        report::progress(&self.tag(fault));
        let number = self.world.network.degrade(&from, &to, rule);
        self.client.sleep_until(fault.ends().0);
        self.world.network.restore(number);
        Ok(Impact { hit: [from, to].concat(), missed })
    }

    fn fail_disk(&self, fault: &Fault, disk: &DiskFault) -> anyhow::Result<Impact> {
        self.strike(
            fault,
            &disk.target,
            |machine| Ok(begin_disk_fault(machine, disk.fault)),
            |machine| end_disk_fault(machine, disk.fault),
        )
    }

    fn set_clock(&self, fault: &Fault, clock: &ClockFault) -> anyhow::Result<Impact> {
        let sign = if clock.jump.is_back { '-' } else { '+' };
        let offset = format!("{sign}{}", clock.jump.by.0 / 1_000);
        self.strike(
            fault,
            &clock.target,
            |machine| {
                machine.set_clock(&offset)?;
                Ok(machine.clock.is_some() && machine.is_running())
            },
            |machine| machine.set_clock("+0"),
        )
    }

    /// Starts many agents at once on one machine. All must be ready when the fault's time is over.
    fn switch_on(&self, new: &NewNodes, until: RunTime) -> anyhow::Result<Impact> {
        let machine = format!("{}-hall", new.site);
        let prepared = self.new_nodes.lock().remove(&new.site).unwrap_or_default();
        let count = prepared.len();
        report::progress(&format!("{count} new nodes are switched on at {}", new.site));
        let mut agents = Vec::new();
        for (node, launch) in prepared {
            let log = self.world.path(&format!("{node}.log"));
            let launch = Launch { wrapper: Network::wrapper(&machine), ..launch };
            let agent = launch.spawn(&node, log.as_ref())?;
            agents.push((node, agent));
        }
        let mut ready = 0;
        while self.client.elapsed() < until && ready < count {
            thread::sleep(POLL_INTERVAL * 5);
            let listed = self.world.list(&new.site, &["node", "ls"]);
            ready = listed
                .iter()
                .filter(|it| {
                    it["state"] == "ready"
                        && agents.iter().any(|(node, _)| it["node"] == node.as_str())
                })
                .count();
        }
        let listed = self.world.list(&new.site, &["node", "ls"]);
        let ends = agents.iter().map(|(node, _)| {
            let known = listed.iter().find(|it| it["node"] == node.as_str());
            let state = known.and_then(|it| it["state"].as_str()).unwrap_or("absent");
            NodeEnd { site: new.site.clone(), node: node.clone(), state: state.to_owned() }
        });
        self.client.history.lock().nodes.extend(ends.collect::<Vec<_>>());
        report::progress(&format!("{ready} of {count} are ready"));
        self.new_agents.lock().extend(agents.into_iter().map(|(_, agent)| agent));
        Ok(Impact { hit: vec![machine], missed: "" })
    }
}

fn wipe(machine: &Machine) -> anyhow::Result<bool> {
    let ran = machine.lose_power();
    empty(&machine.dir)?;
    Ok(ran)
}

fn backup_dir(machine: &Machine) -> PathBuf {
    machine.dir.with_extension("earlier")
}

fn back_up(machine: &Machine) -> anyhow::Result<bool> {
    let ran = machine.stop();
    copy(&machine.dir, &backup_dir(machine))?;
    machine.start()?;
    Ok(ran)
}

fn restore_backup(machine: &Machine) -> anyhow::Result<()> {
    wipe(machine)?;
    copy(&backup_dir(machine), &machine.dir)?;
    fs::remove_dir_all(backup_dir(machine))?;
    machine.start()
}

fn begin_disk_fault(machine: &Machine, trouble: DiskTrouble) -> bool {
    let Some(disk) = &machine.disk else { return false };
    disk.set_trouble(Some(trouble));
    // The program may exit because of the fault, and must be restarted while the fault lasts.
    if trouble != DiskTrouble::Lying {
        machine.release();
    }
    true
}

fn end_disk_fault(machine: &Machine, trouble: DiskTrouble) -> anyhow::Result<()> {
    if trouble == DiskTrouble::Lying {
        machine.lose_power();
    }
    if let Some(disk) = &machine.disk {
        disk.set_trouble(None);
    }
    machine.start()
}
