//! Questions that a run asks its sites, while faults last and afterwards.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use chaos_scenario::history::{GrantRead, JobEnd, JobStanding, NodeEnd, SiteRead, is_over};
use serde_json::Value;

use crate::process::lock;
use crate::workload::client::RunClient;

const READ_EVERY: Duration = Duration::from_secs(1);
const LOOK: Duration = Duration::from_millis(300);

fn text(value: &Value, key: &str) -> String {
    value[key].as_str().unwrap_or_default().to_owned()
}

impl RunClient<'_> {
    /// Asks a site for its jobs again and again.
    pub(crate) fn read(&self, site: &str, is_over: &AtomicBool) {
        while !is_over.load(Ordering::Relaxed) {
            let asked_at = self.elapsed();
            if let Some(listed) = self.sites.jobs(site, self.prefix) {
                let answered_at = self.elapsed();
                let standing = |it: &Value| {
                    let epoch = it["epoch"].as_u64().unwrap_or_default();
                    (text(it, "id"), JobStanding { epoch, state: text(it, "state") })
                };
                let mut jobs: BTreeMap<String, JobStanding> = listed.iter().map(standing).collect();
                let leader = self.sites.leader(site);
                let mut history = lock(&self.history);
                // Of earlier runs on the same sites nobody wants to know here.
                jobs.retain(|job, _| history.submissions.iter().any(|it| it.job == *job));
                let site = site.to_owned();
                history.reads.push(SiteRead { site, asked_at, answered_at, leader, jobs });
            }
            let asked_at = self.elapsed();
            if let Some(granted) = self.sites.grants(site) {
                let site = site.to_owned();
                let answered_at = self.elapsed();
                let read = GrantRead { site, asked_at, answered_at, granted };
                lock(&self.history).grants.push(read);
            }
            thread::sleep(READ_EVERY);
        }
    }

    /// The home's last word on each job, and jobs that nobody was told of.
    fn ends(&self) -> (Vec<JobEnd>, Vec<String>) {
        let mut ends = Vec::new();
        let mut strays = Vec::new();
        for site in self.scenario.sites.keys() {
            let listed = self.sites.jobs(site, self.prefix).unwrap_or_default();
            let history = lock(&self.history);
            let is_ours = |it: &&Value| {
                history
                    .submissions
                    .iter()
                    .any(|its| its.site == *site && it["id"] == its.job.as_str())
            };
            ends.extend(listed.iter().filter(is_ours).map(|it| JobEnd {
                job: text(it, "id"),
                state: text(it, "state"),
                exit_code: it["exit_code"].as_i64(),
                epoch: it["epoch"].as_u64().unwrap_or_default(),
            }));
            let is_stray = |it: &&Value| {
                let name = it["name"].as_str().unwrap_or_default();
                let is_known = history.submissions.iter().any(|its| it["id"] == its.job.as_str());
                name.starts_with(&format!("{}-", self.prefix))
                    && !is_known
                    && it["home"] != Value::Null
                    && it["home"] == site.as_str()
            };
            strays.extend(listed.iter().filter(is_stray).map(|it| text(it, "id")));
        }
        (ends, strays)
    }

    fn nodes(&self) -> Vec<NodeEnd> {
        let mut nodes = Vec::new();
        for site in self.scenario.sites.keys() {
            let listed = self.sites.list(site, &["node", "ls"]);
            for node in self.sites.nodes(site) {
                let known = listed.iter().find(|it| it["node"] == node.as_str());
                let state = known.map_or_else(|| "absent".to_owned(), |it| text(it, "state"));
                nodes.push(NodeEnd { site: site.clone(), node, state });
            }
            for host in self.sites.lost_controllers(site) {
                let node = format!("the controller on {host}");
                let state = "absent".to_owned();
                nodes.push(NodeEnd { site: site.clone(), node, state });
            }
        }
        nodes
    }

    /// Waits until all jobs have ended and all nodes are back, for no longer than all may take to heal, and takes
    /// down how.
    pub(crate) fn settle(&self) {
        loop {
            let ((ends, strays), nodes) = (self.ends(), self.nodes());
            let mut history = lock(&self.history);
            let has_ended = |job: &str| ends.iter().any(|it| it.job == job && is_over(&it.state));
            let is_well = history.submissions.iter().all(|it| has_ended(&it.job))
                && nodes.iter().all(|it| it.state == "ready");
            if is_well || self.elapsed() >= self.all_well_at {
                (history.ends, history.strays) = (ends, strays);
                history.nodes.extend(nodes);
                return;
            }
            drop(history);
            thread::sleep(LOOK);
        }
    }
}
