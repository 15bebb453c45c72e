//! Faults, made and undone.

use std::fs;
use std::io::Write;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use chaos_scenario::fault::{
    ClockFault, Cut, Deed, DiskFault, DiskTrouble, Fault, GpuFault, GpuTrouble, LinkFault,
    MachineFault, NewNodes, Side, Target, Which,
};
use chaos_scenario::history::{AttemptTrace, BadGpu, BlamedGpu, Injected, NodeEnd, RunTime};
use rustix::process::Signal;

use crate::local::machine::{Machine, Role, copy, empty};
use crate::local::network::LinkRule;
use crate::local::run::Run;
use crate::local::sites::{PORT, desk};
use crate::process::lock;
use crate::report;
use crate::workload::client::Sites;

const LOOK: Duration = Duration::from_millis(200);
/// A copy runs alone for so long before the original is started again.
const COPY_AHEAD: Duration = Duration::from_millis(1_500);
/// The driver's numbers of events, which agents read in the kernel's log.
const XID_LOST: u32 = 79;
const XID_MEMORY: u32 = 95;

/// Replaces a file as a whole: programs read it at any time.
fn replace(path: &str, text: &str) -> anyhow::Result<()> {
    let next = format!("{path}.next");
    fs::write(&next, text)?;
    Ok(fs::rename(next, path)?)
}

/// The machines of a fault, and why it may have shown nothing.
struct Hit {
    machines: Vec<Arc<Machine>>,
    missed: &'static str,
}

impl Hit {
    fn names(&self) -> Vec<String> {
        self.machines.iter().map(|it| it.name.clone()).collect()
    }
}

impl Run<'_> {
    /// Makes a fault, and undoes it when its time is over.
    pub(crate) fn inject(&self, fault: &Fault) -> anyhow::Result<()> {
        let Some(deed) = fault.deed() else { return Ok(()) };
        let from = self.client.elapsed();
        let until = fault.ends().0;
        let done = match deed {
            Deed::Machine(kind, target) => self.hit_machines(fault, kind, target),
            Deed::Cut(cut) => self.cut(fault, cut),
            Deed::Link(link) => self.degrade(fault, link),
            Deed::Disk(disk) => self.spoil_disk(fault, disk),
            Deed::Clock(clock) => self.set_clock(fault, clock),
            Deed::Gpu(gpu) if gpu.fault.is_harmless() => self.trouble_gpus(fault, gpu),
            Deed::Gpu(gpu) => self.break_gpu(fault, gpu),
            Deed::NewNodes(new) => self.switch_on(new, until),
        };
        let (hit, missed) = done.with_context(|| format!("`{fault}` could not be made"))?;
        report::progress(&format!("{}: over", self.tag(fault)));
        let injected = Injected {
            fault: fault.to_string(),
            from,
            until: self.client.elapsed(),
            hit,
            missed: if fault.by_chance { String::new() } else { missed.to_owned() },
            outlasts_leases: !fault.by_chance && self.outlasts_leases(fault, deed),
            lost_sites: fault.lost_sites(),
        };
        lock(&self.client.history).faults.push(injected);
        Ok(())
    }

    fn tag(&self, fault: &Fault) -> String {
        format!("{:>6.1} s  {fault}", Duration::from_millis(self.client.elapsed()).as_secs_f64())
    }

    /// True if nodes or peers are alone for so long that jobs must have been stopped.
    fn outlasts_leases(&self, fault: &Fault, deed: Deed<'_>) -> bool {
        let lasts = fault.lasts.0.0;
        let terms = self.client.scenario.terms;
        let lease = terms.node_lease.0.0 * 3 / 2;
        let loan = terms.loan.0.0 * 3 / 2;
        if let Deed::Machine(MachineFault::Pause | MachineFault::Freeze, target) = deed {
            return lasts > lease && matches!(target.which, Which::Node | Which::Nodes);
        }
        let is_between_sites = |cut: &Cut| cut.from.0.site != cut.to.0.site;
        lasts > loan + lease && matches!(deed, Deed::Cut(cut) if is_between_sites(cut))
    }

    /// Attempts that run now.
    fn running(&self) -> anyhow::Result<Vec<AttemptTrace>> {
        /// A task that wrote so lately runs.
        const FRESH_MILLIS: RunTime = 500;
        let mut traces = self.client.traces()?;
        let now = self.client.elapsed();
        traces.retain(|it| !it.has_ended && it.last() + FRESH_MILLIS >= now);
        Ok(traces)
    }

    /// True if only its nodes know how jobs at a site ended, since faults have all its controllers.
    fn has_untold_ends(&self, site: &str) -> anyhow::Result<bool> {
        let traces = self.client.traces()?;
        let has_ended = traces.iter().any(|it| it.site == site && it.has_ended);
        let machines = self.world.machines();
        let mut controllers =
            machines.iter().filter(|it| it.site == site && it.role == Role::Controller);
        Ok(has_ended && controllers.all(|it| it.is_taken()))
    }

    /// Machines that no other fault has.
    fn take(&self, target: &Target) -> anyhow::Result<Hit> {
        let running = self.running()?;
        let here = running.iter().filter(|it| it.site == target.site);
        let busy: Vec<String> = here.map(|it| it.node.clone()).collect();
        let mut machines = self.world.select(target, &busy);
        let is_leader = matches!(target.which, Which::Leader | Which::Follower);
        // Jobs of the site's own may run at a peer.
        let is_idle = match target.which {
            Which::Controllers => running.is_empty(),
            Which::Leader | Which::Follower | Which::Node | Which::Nodes | Which::All => {
                busy.is_empty() && !self.has_untold_ends(&target.site)?
            }
        };
        let missed = match () {
            () if machines.is_empty() && is_leader => "nobody led the site when it began",
            () if is_idle && !is_leader => "no job ran at the site when it began",
            () => "",
        };
        machines.retain(|it| it.take());
        let is_free = missed.is_empty() && machines.is_empty();
        Ok(Hit { machines, missed: if is_free { "another fault had it" } else { missed } })
    }

    /// Does something to machines, and undoes it when the fault's time is over.
    fn strike(
        &self,
        fault: &Fault,
        target: &Target,
        begin: impl Fn(&Machine) -> anyhow::Result<bool>,
        end: impl Fn(&Machine) -> anyhow::Result<()>,
    ) -> anyhow::Result<(Vec<String>, &'static str)> {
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
        Ok((hit.names(), hit.missed))
    }

    fn hit_machines(
        &self,
        fault: &Fault,
        kind: MachineFault,
        target: &Target,
    ) -> anyhow::Result<(Vec<String>, &'static str)> {
        let start = |machine: &Machine| machine.start();
        match kind {
            MachineFault::Kill => self.strike(fault, target, |it| Ok(it.kill()), start),
            MachineFault::Stop => self.strike(fault, target, |it| Ok(it.stop()), start),
            MachineFault::Pause => {
                let resume = |it: &Machine| {
                    it.signal(Signal::CONT);
                    Ok(())
                };
                self.strike(fault, target, |it| Ok(it.signal(Signal::STOP)), resume)
            }
            MachineFault::Freeze => {
                let resume = |it: &Machine| {
                    it.signal_all(Signal::CONT);
                    Ok(())
                };
                self.strike(fault, target, |it| Ok(it.signal_all(Signal::STOP)), resume)
            }
            MachineFault::PowerOff => self.strike(fault, target, |it| Ok(it.lose_power()), start),
            MachineFault::Reinstall => {
                let wipe = |it: &Machine| {
                    let ran = it.lose_power();
                    empty(&it.dir)?;
                    Ok(ran)
                };
                self.strike(fault, target, wipe, |it| self.enrol_again(it))
            }
            MachineFault::RollBack => {
                let aside = |it: &Machine| it.dir.with_extension("earlier");
                let keep = |it: &Machine| {
                    let ran = it.stop();
                    copy(&it.dir, &aside(it))?;
                    it.start()?;
                    Ok(ran)
                };
                let put_back = |it: &Machine| {
                    it.lose_power();
                    empty(&it.dir)?;
                    copy(&aside(it), &it.dir)?;
                    fs::remove_dir_all(aside(it))?;
                    it.start()
                };
                self.strike(fault, target, keep, put_back)
            }
            MachineFault::Copy => self.run_copy(fault, target),
            MachineFault::Twin => self.run_twin(fault, target),
            MachineFault::Upgrade => self.upgrade(fault, target),
        }
    }

    /// A new installation has a new token, and the name that its machine had before.
    fn enrol_again(&self, machine: &Machine) -> anyhow::Result<()> {
        let Some(shape) = self.client.scenario.sites.get(&machine.site) else { return Ok(()) };
        let place = (machine.address.as_str(), machine.dir.as_path());
        let fresh = loop {
            match self.world.agent(&machine.site, &machine.name, place, *shape) {
                Ok(fresh) => break fresh,
                Err(why) if self.client.elapsed() > self.client.all_well_at => return Err(why),
                Err(_) => thread::sleep(LOOK),
            }
        };
        lock(&machine.launch).args = fresh.args;
        machine.start()
    }

    /// Runs a second machine from a copy of the first one's disk.
    fn run_copy(
        &self,
        fault: &Fault,
        target: &Target,
    ) -> anyhow::Result<(Vec<String>, &'static str)> {
        let hit = self.take(target)?;
        let Some(original) = hit.machines.first() else { return Ok((Vec::new(), hit.missed)) };
        let name = format!("{}-copy{}", original.name, self.world.machines().len());
        report::progress(&format!("{}: {name}", self.tag(fault)));
        let address = self.world.network.add(&name)?;
        let dir = original.dir.with_file_name(&name);
        original.stop();
        copy(&original.dir, &dir)?;
        let mut launch = lock(&original.launch).clone();
        let old = original.address.split(':').next().unwrap_or_default();
        let old_dir = original.dir.display().to_string();
        for said in &mut launch.args {
            *said = said.replace(&old_dir, &dir.display().to_string()).replace(old, &address);
        }
        let own = match original.role {
            Role::Agent => address,
            Role::Controller => {
                let file = dir.join("controller.toml");
                fs::write(&file, fs::read_to_string(&file)?.replace(old, &address))?;
                format!("{address}:{PORT}")
            }
        };
        let mut copied = Machine::new(&original.site, &name, original.role, (own, dir), launch);
        // It may well refuse to run.
        copied.is_kept = false;
        let copied = self.world.add(copied)?;
        // The copy is known by then, and the old machine comes back.
        thread::sleep(COPY_AHEAD);
        original.set_double();
        original.start()?;
        original.release();
        self.client.sleep_until(fault.ends().0);
        self.world.remove(&copied);
        Ok((vec![original.name.clone(), name], hit.missed))
    }

    /// Enrols a second machine under the first one's name. A site that refuses it does right.
    fn run_twin(
        &self,
        fault: &Fault,
        target: &Target,
    ) -> anyhow::Result<(Vec<String>, &'static str)> {
        let hit = self.take(target)?;
        let Some(original) = hit.machines.first() else { return Ok((Vec::new(), hit.missed)) };
        let Some(shape) = self.client.scenario.sites.get(&original.site) else {
            return Ok((Vec::new(), ""));
        };
        let name = format!("{}-twin{}", original.name, self.world.machines().len());
        report::progress(&format!("{}: {name}", self.tag(fault)));
        let address = self.world.network.add(&name)?;
        let dir = original.dir.with_file_name(&name);
        let launch = self.world.agent(&original.site, &original.name, (&address, &dir), *shape);
        original.set_double();
        original.release();
        if let Ok(launch) = launch {
            let place = (address, dir);
            let mut twin = Machine::new(&original.site, &name, Role::Agent, place, launch);
            // It may well be refused, and then stays away.
            twin.is_kept = false;
            let twin = self.world.add(twin)?;
            self.client.sleep_until(fault.ends().0);
            self.world.remove(&twin);
        }
        Ok((vec![original.name.clone(), name], hit.missed))
    }

    /// One machine after the other, the next when the site is whole again.
    fn upgrade(
        &self,
        fault: &Fault,
        target: &Target,
    ) -> anyhow::Result<(Vec<String>, &'static str)> {
        let hit = self.take(target)?;
        let Some(shape) = self.client.scenario.sites.get(&target.site) else {
            return Ok((Vec::new(), ""));
        };
        for machine in &hit.machines {
            report::progress(&format!("{}: {}", self.tag(fault), machine.name));
            machine.stop();
            lock(&machine.launch).program = match machine.role {
                Role::Controller => self.world.next.federation.clone(),
                Role::Agent => self.world.next.agent.clone(),
            };
            thread::sleep(Duration::from_millis(fault.lasts.0.0));
            machine.start()?;
            machine.release();
            let what = format!("{} is whole after the upgrade of {}", target.site, machine.name);
            self.world.await_that(&what, || self.world.is_up(&target.site, *shape))?;
        }
        Ok((hit.names(), hit.missed))
    }

    /// The machines at one end of a link.
    fn side(&self, side: &Side) -> anyhow::Result<Vec<String>> {
        let running = self.running()?;
        let busy: Vec<String> = running.iter().map(|it| it.node.clone()).collect();
        let machines = self.world.select(&side.0, &busy);
        let mut names: Vec<String> = machines.iter().map(|it| it.name.clone()).collect();
        if side.0.which == Which::All {
            names.push(desk(&side.0.site));
        }
        Ok(names)
    }

    fn cut(&self, fault: &Fault, cut: &Cut) -> anyhow::Result<(Vec<String>, &'static str)> {
        let rule = LinkRule { loss: 100, one_way: cut.one_way, ..LinkRule::default() };
        self.link(fault, (&cut.from, &cut.to), rule)
    }

    fn degrade(
        &self,
        fault: &Fault,
        link: &LinkFault,
    ) -> anyhow::Result<(Vec<String>, &'static str)> {
        let rule = LinkRule {
            one_way: link.one_way,
            loss: link.loss,
            duplicate: link.duplicate,
            reorder: link.reorder,
            delay: link.delay.0.0 * 1_000,
            jitter: link.jitter.0.0 * 1_000,
            ..LinkRule::default()
        };
        self.link(fault, (&link.from, &link.to), rule)
    }

    fn link(
        &self,
        fault: &Fault,
        (from, to): (&Side, &Side),
        rule: LinkRule,
    ) -> anyhow::Result<(Vec<String>, &'static str)> {
        let running = self.running()?;
        let is_felt = running.iter().any(|it| it.site == from.0.site || it.site == to.0.site);
        let from = self.side(from)?;
        let to = self.side(to)?;
        let missed = match () {
            () if from.is_empty() || to.is_empty() => "one end was not there when it began",
            () if !is_felt => "no job ran at either end when it began",
            () => "",
        };
        report::progress(&self.tag(fault));
        let number = self.world.network.degrade(&from, &to, rule);
        self.client.sleep_until(fault.ends().0);
        self.world.network.restore(number);
        Ok(([from, to].concat(), missed))
    }

    fn spoil_disk(
        &self,
        fault: &Fault,
        disk: &DiskFault,
    ) -> anyhow::Result<(Vec<String>, &'static str)> {
        let begin = |machine: &Machine| {
            let Some(its) = &machine.disk else { return Ok(false) };
            its.set_trouble(Some(disk.fault));
            // It may end because of it, and is started again while the trouble lasts.
            if disk.fault != DiskTrouble::Lying {
                machine.release();
            }
            Ok(true)
        };
        let end = |machine: &Machine| {
            if disk.fault == DiskTrouble::Lying {
                machine.lose_power();
            }
            machine.disk.iter().for_each(|its| its.set_trouble(None));
            machine.start()
        };
        self.strike(fault, &disk.target, begin, end)
    }

    fn set_clock(
        &self,
        fault: &Fault,
        clock: &ClockFault,
    ) -> anyhow::Result<(Vec<String>, &'static str)> {
        let sign = if clock.jump.is_back { '-' } else { '+' };
        let offset = format!("{sign}{}", clock.jump.by.0 / 1_000);
        let begin = |machine: &Machine| {
            machine.set_clock(&offset)?;
            Ok(machine.clock.is_some() && machine.is_running())
        };
        self.strike(fault, &clock.target, begin, |machine| machine.set_clock("+0"))
    }

    /// The driver tells of a GPU in the kernel's log, as a real one does.
    fn break_gpu(
        &self,
        fault: &Fault,
        gpu: &GpuFault,
    ) -> anyhow::Result<(Vec<String>, &'static str)> {
        let running = self.running()?;
        let xid = if gpu.fault == GpuTrouble::Lost { XID_LOST } else { XID_MEMORY };
        let broken: Mutex<Vec<(String, String)>> = Mutex::default();
        let begin = |machine: &Machine| {
            let used = running.iter().find(|it| it.node == machine.name);
            let Some((used, index)) = used.and_then(|it| Some((it, it.gpus.first()?))) else {
                return Ok(false);
            };
            let place = index.parse::<u32>().unwrap_or_default() + 1;
            let event = format!("6,1,2,-;NVRM: Xid (PCI:0000:{place:02x}:00): {xid}, pid=1\n");
            let log = self.world.path(&format!("{}.kernel", machine.name));
            fs::write(&log, fs::read_to_string(&log)? + &event)?;
            let from = self.client.elapsed();
            let until = fault.ends().0;
            let bad = BadGpu { machine: used.machine.clone(), gpu: index.clone(), from, until };
            lock(&self.client.history).bad_gpus.push(bad);
            lock(&broken).push((machine.name.clone(), index.clone()));
            machine.release();
            Ok(true)
        };
        let end = |machine: &Machine| {
            for (node, gpu) in lock(&broken).iter().filter(|(node, _)| *node == machine.name) {
                // A GPU that was never taken out is not missed, and the verdict says so.
                let _ = self.world.ask(&machine.site, &["gpu", "release", node, gpu]);
            }
            Ok(())
        };
        self.strike(fault, &gpu.target, begin, end)
    }

    /// Makes trouble that all GPUs of a machine have and are not to blame for. None may be quarantined for it.
    fn trouble_gpus(
        &self,
        fault: &Fault,
        gpu: &GpuFault,
    ) -> anyhow::Result<(Vec<String>, &'static str)> {
        let gpus = |machine: &Machine| self.world.path(&format!("{}.gpus", machine.name));
        let planted = match gpu.fault {
            GpuTrouble::Upgraded => "kind = \"refusal\"\ncode = 803",
            GpuTrouble::NotReady => "kind = \"refusal\"\ncode = 802",
            GpuTrouble::Brake => "kind = \"throttle\"\nreason = \"power-brake\"",
            GpuTrouble::Links | GpuTrouble::Crashes | GpuTrouble::Lost | GpuTrouble::Memory => "",
        };
        let said: &[&str] = match gpu.fault {
            GpuTrouble::Links => &["149, NETIR_BER_EVENT Nonfatal XC0 i0 Link 00 (0x13 0x1)"],
            GpuTrouble::Crashes => &["31, pid=1, MMU Fault", "43, pid=1", "45, pid=1"],
            GpuTrouble::Upgraded
            | GpuTrouble::NotReady
            | GpuTrouble::Brake
            | GpuTrouble::Lost
            | GpuTrouble::Memory => &[],
        };
        let begin = |machine: &Machine| {
            let path = gpus(machine);
            let text = fs::read_to_string(&path)?;
            let count = text.matches("[[gpu]]").count();
            if !planted.is_empty() {
                let parts = text.split_inclusive("\n\n");
                let parts =
                    parts.map(|part| format!("{}\n[[gpu.fault]]\n{planted}\n\n", part.trim_end()));
                replace(&path, &parts.collect::<String>())?;
            }
            let log = self.world.path(&format!("{}.kernel", machine.name));
            let mut log = fs::File::options().append(true).open(log)?;
            for place in 1..=count {
                for line in said {
                    writeln!(log, "6,1,2,-;NVRM: Xid (PCI:0000:{place:02x}:00): {line}")?;
                }
            }
            machine.release();
            Ok(true)
        };
        let end = |machine: &Machine| {
            self.look_for_blame(machine);
            let path = gpus(machine);
            let text = fs::read_to_string(&path)?;
            let fault = format!("[[gpu.fault]]\n{planted}\n");
            if planted.is_empty() { Ok(()) } else { replace(&path, &text.replace(&fault, "")) }
        };
        self.strike(fault, &gpu.target, begin, end)
    }

    /// Notes which GPUs of a machine are quarantined although they never failed.
    fn look_for_blame(&self, machine: &Machine) {
        let listed = self.world.list(&machine.site, &["gpu", "ls", "--node", &machine.name]);
        // Jobs write down which machine that really was.
        let traces = self.client.traces().unwrap_or_default();
        let is_here = |it: &AttemptTrace| it.node == machine.name;
        let here = traces.into_iter().find(is_here).map(|it| it.machine).unwrap_or_default();
        let mut history = lock(&self.client.history);
        for gpu in listed {
            let index = gpu["index"].to_string();
            let is_bad = |it: &BadGpu| it.machine == here && it.gpu == index;
            if history.bad_gpus.iter().any(is_bad) {
                continue;
            }
            history.sound_gpus += 1;
            if gpu["state"] == "quarantined" || gpu["state"] == "rma" {
                let why = gpu["why"].as_str().unwrap_or_default().to_owned();
                let machine = machine.name.clone();
                let at = self.client.elapsed();
                history.blamed_gpus.push(BlamedGpu { machine, gpu: index, at, why });
            }
        }
    }

    /// Many nodes at once, which share one machine. All must be ready when the fault's time is over.
    fn switch_on(
        &self,
        new: &NewNodes,
        until: RunTime,
    ) -> anyhow::Result<(Vec<String>, &'static str)> {
        let hall = format!("{}-hall", new.site);
        let prepared = lock(&self.new_nodes).remove(&new.site).unwrap_or_default();
        let count = prepared.len();
        report::progress(&format!("{count} new nodes are switched on at {}", new.site));
        let mut agents = Vec::new();
        for (node, launch) in prepared {
            let log = self.world.path(&format!("{node}.log"));
            let agent = launch.spawn(&hall, log.as_ref())?;
            agents.push((node, agent));
        }
        let mut ready = 0;
        while self.client.elapsed() < until && ready < count {
            thread::sleep(LOOK * 5);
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
        let state = |node: &str| {
            let known = listed.iter().find(|it| it["node"] == node);
            known.and_then(|it| it["state"].as_str()).unwrap_or("absent").to_owned()
        };
        let ends = agents.iter().map(|(node, _)| NodeEnd {
            site: new.site.clone(),
            node: node.clone(),
            state: state(node),
        });
        lock(&self.client.history).nodes.extend(ends.collect::<Vec<_>>());
        report::progress(&format!("{ready} of {count} are ready"));
        lock(&self.hall).extend(agents.into_iter().map(|(_, agent)| agent));
        Ok((vec![hall], ""))
    }
}
