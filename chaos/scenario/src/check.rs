//! Validation of a scenario beyond what its types enforce.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use specs::id::SiteId;
use specs::unit::Millis;

use crate::fault::{Fault, FaultAction, MachineFault, Target, Which};
use crate::scenario::{Load, Scenario, SiteShape};

/// The most that a two-processor machine can run without causing faults by overload.
const CONTROLLERS_MAX: u32 = 5;
const NODES_MAX: u32 = 24;
const HOLLOW_NODES_MAX: u32 = 2_000;
const HOLLOW_GPUS_MAX: u32 = 64;
const NEW_NODES_MAX: u32 = 1_000;
const GPUS_MAX: u32 = 72;
const JOBS_MAX: u32 = 10_000;
/// Agents report once a second.
const LEASE_MIN: Millis = Millis(2_000);
/// The maximum number of faults in one entry or in a mix.
pub(crate) const FAULTS_MAX: u32 = 10_000;

impl Scenario {
    /// Checks that the scenario can run.
    ///
    /// # Errors
    /// The mistake, its location, and a suggested correction.
    pub fn check(&self) -> Result<(), String> {
        let lease = self.terms.node_lease.0;
        let loan = self.terms.loan.0;
        if lease < LEASE_MIN || loan < lease {
            return Err("terms: `nodeLease` is at least 2s, and `loan` no shorter".to_string());
        }
        for (name, site) in &self.sites {
            SiteId::new(name).map_err(|error| format!("sites.{name}: {error}"))?;
            let controllers = site.controllers;
            if site.hollow {
                self.check_hollow_site(name, site)?;
            }
            if !(1..=CONTROLLERS_MAX).contains(&controllers)
                || (site.nodes > NODES_MAX && !site.hollow)
                || site.gpus > GPUS_MAX
            {
                return Err(format!(
                    "sites.{name}: 1 to {CONTROLLERS_MAX} controllers and up to {NODES_MAX} nodes with up to \
                     {GPUS_MAX} GPUs run here; more nodes need `hollow: true`"
                ));
            }
        }
        for (nth, load) in self.load.iter().enumerate() {
            self.check_load(&format!("load[{nth}]"), load)?;
        }
        for (nth, fault) in self.faults.iter().enumerate() {
            self.check_fault(&format!("faults[{nth}]"), fault)?;
        }
        if let Some(mix) = &self.random {
            mix.check().map_err(|why| format!("random: {why}"))?;
        }
        self.live.check()?;
        if self.load.iter().all(|load| load.jobs == 0) {
            return Err("`load` has no jobs: without them a scenario shows nothing".to_string());
        }
        let waits = self.load.iter().any(|load| load.starts_within.is_some());
        if self.faults.is_empty() && self.random.is_none() && !waits {
            return Err(
                "a scenario needs `faults`, `random`, or a load with `startsWithin`: without them it shows nothing"
                    .to_string(),
            );
        }
        Ok(())
    }

    fn check_hollow_site(&self, name: &str, site: &SiteShape) -> Result<(), String> {
        let is_in_range = (1..=HOLLOW_NODES_MAX).contains(&site.nodes)
            && (1..=HOLLOW_GPUS_MAX).contains(&site.gpus);
        if !is_in_range {
            return Err(format!(
                "sites.{name}: a hollow site has 1 to {HOLLOW_NODES_MAX} nodes with 1 to {HOLLOW_GPUS_MAX} GPUs"
            ));
        }
        if self.random.is_some() {
            return Err(format!("random: `{name}` is hollow, so its faults must be in `faults`"));
        }
        if let Some(nth) = self.load.iter().position(|it| it.saves.is_some() || it.falls_together) {
            return Err(format!(
                "load[{nth}]: the hollow nodes of `{name}` simulate neither `saves` nor `fallsTogether`"
            ));
        }
        if let Some(nth) = self.load.iter().position(|load| load.checkpoints.is_some()) {
            return Err(format!("load[{nth}]: the hollow nodes of `{name}` save no `checkpoints`"));
        }
        Ok(())
    }

    /// Refuses a fault that needs the process, the disk or the address of a single hollow node.
    fn check_hollow_fault(
        &self,
        place: &str,
        fault: &Fault,
        action: FaultAction<'_>,
    ) -> Result<(), String> {
        let adds_nodes = matches!(action, FaultAction::NewNodes(new) if self.is_hollow(&new.site));
        let mut hollow_targets = fault.targets().into_iter().filter(|it| self.is_hollow(&it.site));
        if !adds_nodes && hollow_targets.all(|target| hollow_site_supports(&action, target)) {
            return Ok(());
        }
        Err(format!(
            "{place}: hollow nodes take only `powerOff` of `node` or `nodes`, and `cut` or `link` of \
             `nodes` or the whole site"
        ))
    }

    fn is_hollow(&self, site: &str) -> bool {
        self.sites.get(site).is_some_and(|it| it.hollow)
    }

    fn site(&self, place: &str, name: &str) -> Result<&SiteShape, String> {
        self.sites.get(name).ok_or_else(|| {
            let known = self.sites.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
            format!("{place}: there is no site `{name}`; the sites are: {known}")
        })
    }

    fn check_load(&self, place: &str, load: &Load) -> Result<(), String> {
        self.site(place, &load.site)?;
        if !(1..=GPUS_MAX).contains(&load.gpus) || load.jobs > JOBS_MAX {
            return Err(format!(
                "{place}: a job has 1 to {GPUS_MAX} GPUs on each node, and a load up to {JOBS_MAX} jobs"
            ));
        }
        if let Some(only) = &load.only {
            self.site(place, only)?;
        }
        if load.files {
            self.check_files(place, load)?;
        }
        // A job runs entirely at one site.
        let mut allowed = self.sites.iter().filter(|(name, site)| may_run(load, name, site));
        let fits = allowed.any(|(_, site)| site.gpus >= load.gpus && site.nodes >= load.nodes);
        if load.nodes == 0 || !fits {
            return Err(format!(
                "{place}: no site that may run it has {} nodes with {} GPUs: other sites need `lends: true`",
                load.nodes, load.gpus
            ));
        }
        Ok(())
    }

    fn check_files(&self, place: &str, load: &Load) -> Result<(), String> {
        if load.nodes > 1 {
            return Err(format!("{place}: a job with `files` has one node"));
        }
        for (name, site) in &self.sites {
            let is_host = may_run(load, name, site);
            if is_host && site.hollow {
                return Err(format!("{place}: the hollow nodes of `{name}` have no `files`"));
            }
            if (is_host || *name == load.site) && !site.stores {
                return Err(format!("{place}: `files` needs `stores: true` at `{name}`"));
            }
        }
        Ok(())
    }

    fn check_target(&self, place: &str, target: &Target) -> Result<(), String> {
        let shape = self.site(place, &target.site)?;
        let site = &target.site;
        if matches!(target.which, Which::Node | Which::Nodes) && shape.nodes == 0 {
            return Err(format!("{place}: site `{site}` has no nodes"));
        }
        if target.which == Which::Follower && shape.controllers == 1 {
            return Err(format!(
                "{place}: the only controller of `{site}` leads; write `{site}/leader`"
            ));
        }
        Ok(())
    }

    fn check_fault(&self, place: &str, fault: &Fault) -> Result<(), String> {
        if fault.times == 0 || fault.times > FAULTS_MAX {
            return Err(format!("{place}: `times` is 1 to {FAULTS_MAX}"));
        }
        if fault.times > 1 && fault.every <= fault.lasts {
            return Err(format!(
                "{place}: `times` needs `every`, longer than `for`, so that one is over before the next"
            ));
        }
        if let [one, other, ..] = fault.actions().collect::<Vec<_>>()[..] {
            return Err(format!(
                "{place}: it has `{}` and `{}`: write one fault for each",
                one.key(),
                other.key()
            ));
        }
        let Some(action) = fault.action() else {
            return Err(format!(
                "{place}: say one of kill, stop, pause, freeze, powerOff, reinstall, replace, copy, twin, rollBack, \
                 upgrade, cut, link, disk, clock, gpu and newNodes"
            ));
        };
        self.check_hollow_fault(place, fault, action)?;
        match action {
            FaultAction::Machine(kind, target) => self.check_machines(place, kind, target),
            FaultAction::Cut(cut) => self.check_sides(place, &cut.from.0, &cut.to.0),
            FaultAction::Link(link) => {
                if [link.loss, link.duplicate, link.reorder].iter().any(|share| *share > 100) {
                    return Err(format!(
                        "{place}: loss, duplicate and reorder are percentages, up to 100"
                    ));
                }
                self.check_sides(place, &link.from.0, &link.to.0)
            }
            FaultAction::Disk(disk) => self.check_target(place, &disk.target),
            FaultAction::Clock(clock) => self.check_target(place, &clock.target),
            FaultAction::Gpu(gpu) => {
                self.check_target(place, &gpu.target)?;
                if self.site(place, &gpu.target.site)?.emulated {
                    return Ok(());
                }
                Err(format!(
                    "{place}: GPUs fail only where they are emulated: add `emulated: true` to the site"
                ))
            }
            FaultAction::NewNodes(new) => {
                self.site(place, &new.site)?;
                if new.count <= NEW_NODES_MAX {
                    return Ok(());
                }
                Err(format!("{place}: {} new nodes are more than {NEW_NODES_MAX}", new.count))
            }
        }
    }

    fn check_machines(
        &self,
        place: &str,
        kind: MachineFault,
        target: &Target,
    ) -> Result<(), String> {
        self.check_target(place, target)?;
        let site = &target.site;
        let is_for_nodes = matches!(kind, MachineFault::Reinstall | MachineFault::Twin);
        if is_for_nodes && !matches!(target.which, Which::Node | Which::Nodes) {
            return Err(format!("{place}: only nodes are enrolled: write `{site}/node`"));
        }
        if kind == MachineFault::Replace {
            if matches!(target.which, Which::Node | Which::Nodes | Which::All) {
                return Err(format!(
                    "{place}: only controllers are replaced: write `{site}/controllers`"
                ));
            }
            if self.site(place, site)?.controllers < 3 {
                return Err(format!("{place}: `{site}` needs at least 3 controllers to lose one"));
            }
        }
        if kind == MachineFault::Copy && !matches!(target.which, Which::Node | Which::Follower) {
            return Err(format!(
                "{place}: one machine is copied: write `{site}/node` or `{site}/follower`"
            ));
        }
        Ok(())
    }

    fn check_sides(&self, place: &str, from: &Target, to: &Target) -> Result<(), String> {
        self.check_target(place, from)?;
        self.check_target(place, to)?;
        if from == to {
            return Err(format!("{place}: a link has two different ends"));
        }
        Ok(())
    }
}

fn may_run(load: &Load, name: &str, site: &SiteShape) -> bool {
    load.only.as_ref().is_none_or(|only| only == name) && (site.lends || load.site == name)
}

fn hollow_site_supports(action: &FaultAction<'_>, target: &Target) -> bool {
    match action {
        FaultAction::Gpu(_) | FaultAction::NewNodes(_) => false,
        FaultAction::Cut(_) | FaultAction::Link(_) => target.which != Which::Node,
        FaultAction::Machine(MachineFault::PowerOff, _) => target.which != Which::All,
        FaultAction::Machine(..) | FaultAction::Disk(_) | FaultAction::Clock(_) => {
            matches!(target.which, Which::Leader | Which::Follower | Which::Controllers)
        }
    }
}
