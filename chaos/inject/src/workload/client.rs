//! The client of a run's sites: it submits jobs, queries the sites, and records their responses.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use chaos_scenario::fault::Fault;
use chaos_scenario::history::{AttemptTrace, History, RunTime};
use chaos_scenario::scenario::{Scenario, calm_at};
use parking_lot::{Mutex, RwLock};
use serde_json::Value;

use crate::local::run::rules;
use crate::workload::heartbeat_job::now;

/// How often a sleeping thread checks whether the run was stopped.
const POLL_MILLIS: RunTime = 200;

/// How the sites of a run are reached.
pub(crate) trait Sites: Sync {
    /// Runs a `federation` command against a site and returns its output.
    ///
    /// # Errors
    /// The command exited with a non-zero code.
    fn ask(&self, site: &str, args: &[&str]) -> anyhow::Result<String>;

    /// Nodes that should be there at the end.
    fn nodes(&self, site: &str) -> Vec<String>;

    /// Expected controllers that are unreachable, for sites at which a run has to wait for them.
    fn lost_controllers(&self, _site: &str) -> Vec<String> {
        Vec::new()
    }

    /// The command of a job that runs for that long and records when it ran.
    fn beat(&self, milliseconds: u64) -> anyhow::Result<Vec<String>>;

    /// The records of all jobs so far.
    fn traces(&self, run: &RunClient<'_>) -> anyhow::Result<Vec<AttemptTrace>>;

    /// The name of a controller's machine.
    fn controller(&self, address: &str) -> String;

    /// The items of a listing. None if the site does not respond.
    fn answer(&self, site: &str, args: &[&str]) -> Option<Vec<Value>> {
        let output = self.ask(site, &[args, &["-o", "json"]].concat()).ok()?;
        let mut document: Value = serde_json::from_str(&output).ok()?;
        let Value::Array(items) = document["items"].take() else { return None };
        Some(items)
    }

    /// The jobs of a run, possibly with others. None if the site does not respond.
    fn jobs(&self, site: &str, _run: &str) -> Option<Vec<Value>> {
        self.answer(site, &["job", "ls", "--all"])
    }

    /// The GPUs that a site has granted, as `NODE/INDEX`, each with its home. None if the site does
    /// not respond or should not be queried.
    fn grants(&self, site: &str) -> Option<BTreeMap<String, String>> {
        let gpus = self.answer(site, &["gpu", "ls"])?;
        let granted = gpus.iter().filter_map(|gpu| {
            let key = format!("{}/{}", gpu["node"].as_str()?, gpu["index"]);
            Some((key, gpu["granted_to"].as_str()?.to_owned()))
        });
        Some(granted.collect())
    }

    /// The items of a listing. Empty if the site does not respond.
    fn list(&self, site: &str, args: &[&str]) -> Vec<Value> {
        self.answer(site, args).unwrap_or_default()
    }

    /// The machine of the controller that leads a site.
    fn leader(&self, site: &str) -> Option<String> {
        let listed = self.list(site, &["controller", "ls"]);
        let leader = listed.iter().find(|it| it["leader"] == true)?;
        Some(self.controller(leader["address"].as_str()?))
    }
}

/// Tenants and observers of one run.
pub(crate) struct RunClient<'a> {
    pub(crate) sites: &'a dyn Sites,
    pub(crate) scenario: &'a Scenario,
    /// The prefix of the jobs' names, and the value of their label.
    pub(crate) prefix: &'a str,
    /// For job files.
    pub(crate) dir: PathBuf,
    /// The time of the first submission, on the machine's clock.
    pub(crate) start: RunTime,
    /// By then everything must have healed.
    pub(crate) all_well_at: RunTime,
    pub(crate) history: Mutex<History>,
    /// Each upload holds a read lock, so a fault can pause uploads.
    pub(crate) uploads: RwLock<()>,
}

impl<'a> RunClient<'a> {
    pub(crate) fn new(
        sites: &'a dyn Sites,
        scenario: &'a Scenario,
        timeline: &[Fault],
        prefix: &'a str,
        dir: &Path,
    ) -> Self {
        Self {
            sites,
            scenario,
            prefix,
            dir: dir.to_owned(),
            start: now(),
            all_well_at: calm_at(timeline).0 + scenario.heals.0.0,
            history: Mutex::new(History { rules: rules(scenario), ..History::default() }),
            uploads: RwLock::default(),
        }
    }

    /// The whole history, including the jobs' own records.
    pub(crate) fn finish(&self) -> anyhow::Result<History> {
        let mut history = self.history.lock().clone();
        history.attempts = self.traces()?;
        Ok(history)
    }

    pub(crate) fn elapsed(&self) -> RunTime {
        now().saturating_sub(self.start)
    }

    /// Returns sooner if the run is stopped.
    pub(crate) fn sleep_until(&self, at: RunTime) {
        while let Some(rest) = at.checked_sub(self.elapsed()).filter(|rest| *rest > 0) {
            if self.is_stopped() {
                return;
            }
            thread::sleep(Duration::from_millis(rest.min(POLL_MILLIS)));
        }
    }

    /// Ends the run early. The first reason counts.
    pub(crate) fn stop(&self, why: &str) {
        let mut history = self.history.lock();
        if history.stopped.is_none() {
            history.stopped = Some(why.to_owned());
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.history.lock().stopped.is_some()
    }

    pub(crate) fn traces(&self) -> anyhow::Result<Vec<AttemptTrace>> {
        self.sites.traces(self)
    }

    /// Writes a job file and returns its path.
    pub(crate) fn write(&self, name: &str, text: &str) -> anyhow::Result<String> {
        write(&self.dir, name, text)
    }
}

pub(crate) fn write(dir: &Path, name: &str, text: &str) -> anyhow::Result<String> {
    let path = dir.join(name).display().to_string();
    std::fs::write(&path, text).with_context(|| format!("cannot write {path}"))?;
    Ok(path)
}
