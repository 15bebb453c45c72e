//! The jobs of a run, as a tenant submits and cancels them.

use std::thread;
use std::time::Duration;

use chaos_scenario::history::{RunTime, Submission};
use chaos_scenario::scenario::Load;
use serde_json::{Value, json};

use crate::local::sites::ACCOUNT;
use crate::workload::client::RunClient;
use crate::workload::task_files::{CHECKPOINT, RESULT, ROWS, UPLOAD, content};

/// The label of a run's jobs. Its value is the run's name.
pub(crate) const LABEL: &str = "chaos";
const RETRY: Duration = Duration::from_millis(200);
/// How long a request is still retried after everything should have recovered.
const PATIENCE_MILLIS: RunTime = 10_000;

impl RunClient<'_> {
    fn job(&self, name: &str, load: &Load) -> anyhow::Result<Value> {
        let mut command = self.sites.beat(load.runs.0.0)?;
        command.extend(load.checkpoints.map(|every| format!("--checkpoints={}", every.0.0)));
        command.extend(load.files.then(|| format!("--files={name}")));
        if load.falls_together {
            command.push("--together".into());
        }
        if load.saves.is_some() {
            // The job ignores `SIGTERM`, so it runs until its grace period ends.
            let deaf = ["/bin/sh", "-c", "trap '' TERM; exec \"$@\"", "beat"].map(str::to_owned);
            command = [deaf.into(), command].concat();
        }
        let mut spec = json!({
            "resources": {"gpus": {"count": load.gpus}},
            "replicas": {"nodes": load.nodes},
            "run": {"command": command},
        });
        if load.files {
            let upload = self.write(&format!("{name}.upload"), &content(name))?;
            spec["inputs"] = json!([{"from": upload, "to": UPLOAD}]);
            spec["outputs"] = json!([RESULT, ROWS]);
            if load.checkpoints.is_some() {
                spec["checkpoint"] = json!({"path": CHECKPOINT});
            }
        }
        if let Some(saves) = load.saves {
            spec["time"] = json!({"grace": format!("{}ms", saves.0.0)});
        }
        if let Some(retries) = load.retries {
            spec["retry"] = json!({"max": retries});
        }
        if let Some(only) = &load.only {
            spec["placement"] = json!({"sites": [only]});
        }
        if self.scenario.sites.get(&load.site).is_some_and(|site| site.quota.is_some()) {
            spec["account"] = json!(ACCOUNT);
        }
        let metadata = json!({"name": name, "labels": {LABEL: self.prefix}});
        Ok(json!({"apiVersion": "spillway/v1", "kind": "Job", "metadata": metadata, "spec": spec}))
    }

    /// Submits the jobs of a load, each until it is acknowledged.
    ///
    /// # Errors
    /// A file cannot be written.
    pub(crate) fn submit(&self, nth: usize, load: &Load) -> anyhow::Result<()> {
        thread::scope(|scope| {
            for job in 0..load.jobs {
                self.sleep_until(load.from.0.0 + load.every.0.0 * u64::from(job));
                if self.is_stopped() {
                    return Ok(());
                }
                let name = format!("{}-{nth}-{job}", self.prefix);
                // A submission that fails after recovery is recorded as a refusal.
                let Some(submission) = self.submit_one(&name, load)? else { return Ok(()) };
                let id = submission.job.clone();
                let site = submission.site.clone();
                self.history.lock().submissions.push(submission);
                if let Some(after) = load.cancelled_after {
                    let at = self.elapsed() + after.0.0;
                    scope.spawn(move || self.cancel(&id, &site, at));
                }
            }
            Ok(())
        })
    }

    fn submit_one(&self, name: &str, load: &Load) -> anyhow::Result<Option<Submission>> {
        // JSON is YAML, too.
        let file = self.write(&format!("{name}.yaml"), &self.job(name, load)?.to_string())?;
        let asked_at = self.elapsed();
        let args = ["job", "run", &file, "-o", "name", "--request-id", name];
        let job = loop {
            let upload = load.files.then(|| self.uploads.read());
            let response = self.sites.ask(&load.site, &args);
            drop(upload);
            match response {
                Ok(id) => break id.trim().to_owned(),
                Err(why) if self.elapsed() >= asked_at.max(self.all_well_at) + PATIENCE_MILLIS => {
                    let why = format!("{} does not take {name}: {why}", load.site);
                    self.history.lock().refusals.push(why);
                    return Ok(None);
                }
                Err(_) => thread::sleep(RETRY),
            }
        };
        Ok(Some(Submission {
            job,
            site: load.site.clone(),
            asked_at,
            acknowledged_at: self.elapsed(),
            cancelled_at: None,
            only: load.only.clone(),
            gpus: load.gpus,
            nodes: load.nodes,
            may_be_lost: load.may_be_lost,
            has_files: load.files,
            restarts_within: load.restarts_within.map(|span| span.0.0),
            starts_within: load.starts_within.map(|span| span.0.0),
        }))
    }

    /// Cancels a job at the given time, and retries until that is acknowledged or time runs out.
    fn cancel(&self, job: &str, site: &str, at: RunTime) {
        self.sleep_until(at);
        while self.elapsed() < self.all_well_at + PATIENCE_MILLIS {
            if self.sites.ask(site, &["job", "cancel", job]).is_ok() {
                let at = Some(self.elapsed());
                let mut history = self.history.lock();
                let submission = history.submissions.iter_mut().find(|it| it.job == job);
                submission.into_iter().for_each(|it| it.cancelled_at = at);
                return;
            }
            thread::sleep(RETRY);
        }
    }
}
