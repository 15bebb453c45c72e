//! What ends a run on live sites early.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::bail;
use chaos_scenario::history::RunTime;

use super::LiveRun;
use crate::process::lock;
use crate::report;
use crate::workload::client::Sites;

const LOOK: Duration = Duration::from_millis(500);
const NODES_EVERY: RunTime = 5_000;
/// A new leader does not know all nodes at once.
const LOST_AFTER: RunTime = 15_000;

/// The memory of one that watches.
#[derive(Default)]
pub(super) struct Watched {
    /// When it looked last.
    at: RunTime,
    /// Nodes, and since when they are lost.
    lost: BTreeMap<String, RunTime>,
}

impl LiveRun<'_> {
    /// Looks after a run, and undoes everything as soon as a condition is met.
    pub(super) fn watch(
        &self,
        is_over: &AtomicBool,
        look: impl Fn(&Self, &mut Watched) -> Option<String>,
    ) {
        let mut watched = Watched::default();
        while !is_over.load(Ordering::Relaxed) && !self.client.is_stopped() {
            if let Some(why) = look(self, &mut watched) {
                report::progress(&format!("STOPPED: {why}; all faults are being undone"));
                self.client.stop(&why);
                self.trail.halt();
            }
            thread::sleep(LOOK);
        }
    }

    /// All that is known at once.
    pub(super) fn trouble(&self, _: &mut Watched) -> Option<String> {
        if self.interrupted.load(Ordering::Relaxed) {
            return Some("it was interrupted".to_owned());
        }
        if self.trail.is_halted() {
            return Some("`chaos halt` ended it".to_owned());
        }
        let now = self.client.elapsed();
        let history = lock(&self.client.history);
        let last = |site: &String| {
            let answers = history.reads.iter().filter(|it| it.site == *site);
            answers.map(|it| it.answered_at).max().unwrap_or_default()
        };
        let silence = self.client.scenario.live.abort.silence.0.0;
        let silent = self.client.scenario.sites.keys().find(|site| now > last(site) + silence)?;
        Some(format!("{silent} answered nobody for {silence} ms"))
    }

    /// Nodes that no fault of this run has hit, and that are not ready for some time.
    pub(super) fn lost_nodes(&self, watched: &mut Watched) -> Option<String> {
        let now = self.client.elapsed();
        let lost = &mut watched.lost;
        if now < watched.at + NODES_EVERY {
            return None;
        }
        watched.at = now;
        for site in self.client.scenario.sites.keys() {
            let nodes = self.sites.live_nodes(site);
            // Nobody may have answered.
            if nodes.is_empty() {
                continue;
            }
            let hit = lock(&self.hit);
            for name in self.sites.nodes(site).into_iter().filter(|name| !hit.contains(name)) {
                if nodes.iter().any(|it| it.name == name && it.is_ready) {
                    lost.remove(&name);
                } else {
                    lost.entry(name).or_insert(now);
                }
            }
        }
        let names: Vec<&str> = lost
            .iter()
            .filter(|(_, since)| now >= **since + LOST_AFTER)
            .map(|(name, _)| name.as_str())
            .collect();
        (names.len() > self.client.scenario.live.abort.lost_nodes as usize)
            .then(|| format!("nodes without a fault were lost: {}", names.join(", ")))
    }

    /// Asks the command of the file's own.
    pub(super) fn probe(&self, watched: &mut Watched) -> Option<String> {
        let now = self.client.elapsed();
        let abort = &self.client.scenario.live.abort;
        if now < watched.at + abort.probe_every.0.0 {
            return None;
        }
        watched.at = now;
        probe(&abort.probe, abort.probe_every.0.0)
    }

    /// A probe that says no already, or never anything else, protects nobody.
    pub(super) fn check_probe(&self) -> anyhow::Result<()> {
        let abort = &self.client.scenario.live.abort;
        match probe(&abort.probe, abort.probe_every.0.0) {
            Some(why) => bail!("{why}, before anything was done"),
            None => Ok(()),
        }
    }
}

/// None if all is well. One that takes too long says no.
fn probe(words: &[String], milliseconds: RunTime) -> Option<String> {
    let (program, args) = words.split_first()?;
    let name = words.join(" ");
    let mut command = Command::new(program);
    let begun = command.args(args).stdin(Stdio::null()).stdout(Stdio::null()).spawn();
    let mut child = match begun {
        Ok(child) => child,
        Err(why) => return Some(format!("the probe `{name}` cannot run: {why}")),
    };
    let step = Duration::from_millis(100);
    for _ in 0..=milliseconds / 100 {
        match child.try_wait() {
            Ok(Some(ended)) if ended.success() => return None,
            Ok(Some(ended)) => return Some(format!("the probe `{name}` ended with {ended}")),
            Ok(None) => thread::sleep(step),
            Err(why) => return Some(format!("the probe `{name}`: {why}")),
        }
    }
    // It may end meanwhile.
    let _ = child.kill().and_then(|()| child.wait());
    Some(format!("the probe `{name}` took longer than {milliseconds} ms"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_probe_that_fails_hangs_or_is_not_there_says_no() {
        let said = |words: &[&str]| {
            let words: Vec<String> = words.iter().map(|it| (*it).to_owned()).collect();
            probe(&words, 60_000).unwrap_or_default()
        };
        assert_eq!(said(&[]), "");
        assert_eq!(said(&["true"]), "");
        assert!(said(&["false"]).contains("ended with"));
        assert!(probe(&["sleep".into(), "60".into()], 300).unwrap().contains("took longer"));
        assert!(said(&["/not/there"]).contains("cannot run"));
    }
}
