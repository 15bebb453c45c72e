//! Loses machines with their disks, and replaces them with the commands of the manual.
//!
//! Controller N and node N of a site count as one machine.

use std::sync::Arc;

use anyhow::{Context, ensure};
use chaos_scenario::fault::{Fault, Target};
use rustix::process::Signal;
use serde_json::Value;

use crate::local::faults::Impact;
use crate::local::machine::Machine;
use crate::local::run::Run;
use crate::report;
use crate::workload::client::Sites;

impl Run<'_> {
    /// Replaces the machines of the target's controllers, one at a time.
    pub(super) fn replace(&self, fault: &Fault, target: &Target) -> Impact {
        let mut impact = Impact::default();
        let controllers = self.world.select(target, &[]);
        if controllers.is_empty() {
            impact.missed = "nobody led the site when it began";
        }
        let done = controllers
            .iter()
            .try_for_each(|controller| self.replace_one(fault, controller, &mut impact))
            .and_then(|()| self.retry_step(|| self.check_redundancy(&target.site)));
        if let Err(error) = done {
            self.client.stop(&format!("{fault}: {error:#}"));
        }
        impact
    }

    fn replace_one(
        &self,
        fault: &Fault,
        controller: &Arc<Machine>,
        impact: &mut Impact,
    ) -> anyhow::Result<()> {
        let id = self.retry_step(|| self.controller_id(controller))?;
        // An upload between the check and the loss would still have a single copy.
        let paused_uploads = self.client.uploads.write();
        self.retry_step(|| self.check_redundancy(&controller.site))?;
        if !controller.take() {
            impact.missed = "another fault had it";
            return Ok(());
        }
        let node = self.node_beside(controller);
        if let Some(node) = &node {
            if !node.take() {
                controller.release();
                impact.missed = "another fault had it";
                return Ok(());
            }
            if !self.running()?.iter().any(|it| it.node == node.name) {
                impact.missed = "a node ran no job when it was lost";
            }
        }
        report::progress(&format!("{}: {}", self.tag(fault), controller.name));
        // The controller must not outlive the node by the time that erasing a disk takes.
        controller.signal_all(Signal::STOP);
        for machine in node.iter().chain([controller]) {
            self.lose_disk(machine)?;
            impact.hit.push(machine.name.clone());
        }
        drop(paused_uploads);
        self.client.sleep_until(self.client.elapsed() + fault.lasts.0.0);
        self.install(controller, &id)?;
        controller.release();
        if let Some(node) = &node {
            self.enrol_again(node)?;
            node.release();
        }
        Ok(())
    }

    fn controller_id(&self, controller: &Machine) -> anyhow::Result<String> {
        let listed = self.world.list(&controller.site, &["controller", "ls"]);
        let own = listed.iter().find(|it| it["address"] == controller.address.as_str());
        let id = own.and_then(|it| it["id"].as_str()).map(str::to_owned);
        id.with_context(|| format!("the site does not list {}", controller.name))
    }

    fn node_beside(&self, controller: &Machine) -> Option<Arc<Machine>> {
        let (site, number) = controller.name.rsplit_once("-c")?;
        let name = format!("{site}-n{number}");
        self.world.machines().into_iter().find(|it| it.name == name)
    }

    /// Fails unless the site reports that it can lose a machine.
    fn check_redundancy(&self, site: &str) -> anyhow::Result<()> {
        let shape = self.client.scenario.sites[site];
        ensure!(self.world.is_up(site, shape), "a controller, node or store of {site} is down");
        let stores = self.world.answer(site, &["store", "ls"]).context("cannot list the stores")?;
        // Earlier releases do not report the number.
        let single: u64 = stores.iter().filter_map(|it| it["single_copy_folders"].as_u64()).sum();
        ensure!(single == 0, "{single} folders of {site} have a single copy");
        Ok(())
    }

    /// Starts a new controller in the place of the lost one.
    fn install(&self, controller: &Machine, id: &str) -> anyhow::Result<()> {
        let Machine { site, address, dir, .. } = controller;
        let path = dir.to_string_lossy();
        let args = ["controller", "replace", id, "--listen", address, "--dir", &path, "-o", "json"];
        let added: Value = serde_json::from_str(&self.retry_step(|| self.world.ask(site, &args))?)?;
        self.world.configure(dir)?;
        controller.start()?;
        let store = &added["store"];
        let has_lost_files = store["lost"].as_array().is_some_and(|lost| !lost.is_empty());
        if let Some(name) = store["name"].as_str().filter(|_| has_lost_files) {
            report::progress(&format!("only the store {name} had {}", store["lost"]));
            self.retry_step(|| self.world.ask(site, &["store", "rm", name, "--force"]))?;
        }
        Ok(())
    }
}
