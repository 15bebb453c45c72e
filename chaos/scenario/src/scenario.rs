//! The content of a scenario file.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};
use specs::unit::Millis;

#[cfg(test)]
use schemars::JsonSchema;

use crate::chance::Chance;
use crate::fault::{Fault, Span};
use crate::live::LiveLimits;
use crate::mix::FaultMix;

/// The JSON Schema of a scenario file.
pub const SCHEMA: &str = include_str!("../../../specs/schemas/chaos-scenario.json");

/// The default node lease and loan term: short enough to expire within a short run.
const NODE_LEASE: Millis = Millis(6_000);
const LOAN_TERM: Millis = Millis(20_000);
const HEAL_SPAN: Millis = Millis(60_000);
/// A seed other than 0 moves each fault by up to this.
const SHIFT_MAX_MILLIS: u64 = 1_500;

/// Faults on sites that run jobs, and what must hold meanwhile.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Scenario {
    /// What an operator fears, in one sentence.
    pub about: String,
    /// By name. Sites that lend are joined with all others.
    pub sites: BTreeMap<String, SiteShape>,
    #[serde(default)]
    pub terms: Terms,
    /// The jobs.
    pub load: Vec<Load>,
    /// In any order; they may overlap.
    #[serde(default)]
    pub faults: Vec<Fault>,
    /// Faults by chance, beside the others.
    #[serde(default)]
    pub random: Option<FaultMix>,
    /// Bounds beside the promises, which always hold.
    #[serde(default)]
    pub within: Bounds,
    /// Limits of a run on live sites.
    #[serde(default)]
    pub live: LiveLimits,
    /// How long after the last fault all must be well again; `60s` if absent.
    #[serde(default = "heal_span")]
    pub heals: Span,
    /// A fault that is not mended yet, and why. Such a run fails as soon as all holds.
    #[serde(default)]
    pub known: Option<String>,
}

fn heal_span() -> Span {
    Span(HEAL_SPAN)
}

/// The machines of a site.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct SiteShape {
    /// 1 to 5.
    pub controllers: u32,
    /// Up to 24, or 2,000 hollow ones; none if absent.
    #[serde(default)]
    pub nodes: u32,
    /// On each node.
    #[serde(default)]
    pub gpus: u32,
    /// Whether it lends its GPUs.
    #[serde(default)]
    pub lends: bool,
    /// Whether GPUs are emulated and have to pass a burn-in. They are taken for granted if absent.
    #[serde(default)]
    pub emulated: bool,
    /// Whether the nodes are hollow: one process plays them all, and simulates their jobs.
    #[serde(default)]
    pub hollow: bool,
    /// Whether the controllers run built-in stores.
    #[serde(default)]
    pub stores: bool,
    /// GPUs that the jobs submitted here may use at all sites together.
    #[serde(default)]
    pub quota: Option<u32>,
}

/// Lease terms of all sites.
#[derive(Debug, Clone, Copy, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub struct Terms {
    /// For how long a node runs its jobs without a controller; `6s` if absent.
    pub node_lease: Span,
    /// For how long a peer runs a job without its home; `20s` if absent.
    pub loan: Span,
}

impl Default for Terms {
    fn default() -> Self {
        Self { node_lease: Span(NODE_LEASE), loan: Span(LOAN_TERM) }
    }
}

/// Jobs that are submitted at a site, one after the other.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Load {
    /// The site that they are submitted at.
    pub site: String,
    /// How many.
    pub jobs: u32,
    /// GPUs of each job on each of its nodes.
    pub gpus: u32,
    /// Nodes of each job; 1 if absent.
    #[serde(default = "one_node")]
    pub nodes: u32,
    /// How long each job runs.
    pub runs: Span,
    /// When the first is submitted.
    #[serde(default)]
    pub from: Span,
    /// From one submission to the next.
    #[serde(default)]
    pub every: Span,
    /// The only site that may run them.
    #[serde(default)]
    pub only: Option<String>,
    /// How often a job is placed again after the loss of a node; as a job file has it if absent.
    #[serde(default)]
    pub retries: Option<u32>,
    /// Each job runs on for so long when it is told to stop, as one that saves its work.
    #[serde(default)]
    pub saves: Option<Span>,
    /// The tasks of a job on several nodes exit with 1 when one of them is gone, as those of a trainer do.
    #[serde(default)]
    pub falls_together: bool,
    /// Each job is cancelled so long after its submission.
    #[serde(default)]
    pub cancelled_after: Option<Span>,
    /// Whether the fault itself takes these jobs away, as a disk that is put back does.
    #[serde(default)]
    pub may_be_lost: bool,
    /// Each job must run so soon after its submission.
    #[serde(default)]
    pub starts_within: Option<Span>,
    /// Each job that loses its attempt must run again this soon. At least one must lose it.
    #[serde(default)]
    pub restarts_within: Option<Span>,
    /// Each job saves a checkpoint this often, and its next attempt continues there. Not on live sites.
    #[serde(default)]
    pub checkpoints: Option<Span>,
    /// Each job has an upload, a result and a log, which must all be kept. Its checkpoints go to the stores.
    #[serde(default)]
    pub files: bool,
}

fn one_node() -> u32 {
    1
}

/// How quickly things must happen, and what must not. Nothing of it is checked unless it is given.
#[derive(Debug, Clone, Copy, Default, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub struct Bounds {
    /// A submission is acknowledged.
    pub submission: Option<Span>,
    /// A job that lost its attempt runs again.
    pub restart: Option<Span>,
    /// No fault costs a job its attempt.
    pub undisturbed: bool,
}

impl Scenario {
    /// Every fault of a run, each one time, in order. Seed 0 leaves the times as they are written.
    #[must_use]
    pub fn timeline(&self, seed: u64) -> Vec<Fault> {
        let mut all = Vec::new();
        for (nth, fault) in self.faults.iter().enumerate() {
            let mut chance = Chance::of(seed, nth as u64);
            let shift = if seed == 0 { 0 } else { chance.below(SHIFT_MAX_MILLIS) };
            for time in 0..fault.times {
                let at = fault.at.0.plus(fault.every.0.times(time.into())).plus(Millis(shift));
                all.push(Fault { at: Span(at), times: 1, ..fault.clone() });
            }
        }
        if let Some(mix) = &self.random {
            all.extend(mix.draw(seed, &self.sites));
        }
        all.sort_by_key(|fault| fault.at);
        all
    }
}

/// The time at which the last fault is over.
#[must_use]
pub fn calm_at(timeline: &[Fault]) -> Millis {
    timeline.iter().map(Fault::ends).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::ToString;
    use std::{env, fs};

    use super::*;

    fn scenario(faults: &str) -> Result<Scenario, String> {
        let text = format!(
            r#"{{"about": "x", "sites": {{"a": {{"controllers": 1}}, "b": {{"controllers": 1, "nodes": 1, "gpus": 1, "lends": true}}}},
                "load": [{{"site": "a", "jobs": 1, "gpus": 1, "runs": "1s"}}], "faults": [{faults}]}}"#
        );
        let scenario: Scenario = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        scenario.check().map(|()| scenario)
    }

    #[test]
    fn a_fault_needs_one_action_and_an_existing_target() {
        let read = scenario(r#"{"at": "1s", "for": "2s", "pause": "b/node"}"#).unwrap();
        assert_eq!(read.faults[0].to_string(), "pause b/node");
        assert_eq!(calm_at(&read.timeline(0)), Millis(3_000));
        for (fault, why) in [
            (r#""kill": "a/all", "pause": "a/all""#, "it has `kill` and `pause`"),
            (r#""times": 1"#, "say one of"),
            (r#""kill": "c/leader""#, "the sites are: a, b"),
            (r#""kill": "a/node""#, "has no nodes"),
            (r#""kill": "a/follower""#, "write `a/leader`"),
            (r#""kill": "a""#, "write `a/leader`"),
            (r#""kill": "leader""#, "write `SITE/leader`"),
            (r#""cut": {"from": "a", "to": "a"}"#, "two different ends"),
            (r#""cut": {"from": "a", "to": "b/every"}"#, "names no machines"),
            (r#""link": {"from": "a", "to": "b", "loss": 101}"#, "percentages"),
            (r#""reinstall": "b/leader""#, "write `b/node`"),
            (r#""replace": "b/node""#, "write `b/controllers`"),
            (r#""replace": "b/leader""#, "at least 3 controllers"),
            (r#""copy": "b/nodes""#, "one machine"),
            (r#""clock": {"target": "a/all", "jump": "soon"}"#, "write it as `+1h`"),
            (r#""gpu": {"target": "b/node", "fault": "lost"}"#, "emulated: true"),
            (r#""newNodes": {"site": "a", "count": 5000}"#, "more than 1000"),
            (r#""kill": "a/all", "times": 2, "every": "1s""#, "over before the next"),
        ] {
            let error = scenario(&format!(r#"{{"at": "1s", "for": "2s", {fault}}}"#)).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
        for bare in ["1", "\"1\""] {
            let fault = format!(r#"{{"at": {bare}, "for": "2s", "kill": "a/all"}}"#);
            let error = scenario(&fault).unwrap_err();
            assert!(error.contains("write it as `1s`"), "{error}");
        }
        assert!(scenario("").unwrap_err().contains("it shows nothing"));
    }

    #[test]
    fn hollow_nodes_take_only_the_faults_that_they_simulate() {
        let hollow = |fault: &str| {
            let mut read = scenario(&format!(r#"{{"at": "1s", "for": "2s", {fault}}}"#)).unwrap();
            let site = read.sites.get_mut("b").unwrap();
            site.hollow = true;
            site.nodes = 2_000;
            read.check()
        };
        for fault in [
            r#""powerOff": "b/node""#,
            r#""kill": "b/controllers""#,
            r#""kill": "a/all""#,
            r#""cut": {"from": "b/nodes", "to": "b/leader"}"#,
        ] {
            assert_eq!(hollow(fault), Ok(()));
        }
        for fault in [
            r#""pause": "b/nodes""#,
            r#""powerOff": "b/all""#,
            r#""cut": {"from": "b/node", "to": "a"}"#,
            r#""newNodes": {"site": "b", "count": 5}"#,
        ] {
            assert!(hollow(fault).unwrap_err().contains("hollow nodes take only"), "{fault}");
        }
    }

    fn times(scenario: &Scenario, seed: u64) -> Vec<u64> {
        scenario.timeline(seed).iter().map(|fault| fault.at.0.0).collect()
    }

    #[test]
    fn a_seed_shifts_faults_deterministically() {
        let fault = r#"{"at": "1s", "for": "1s", "times": 3, "every": "5s", "kill": "a/all"}"#;
        let read = scenario(fault).unwrap();
        assert_eq!(times(&read, 0), [1_000, 6_000, 11_000]);
        assert_eq!(times(&read, 7), times(&read, 7));
        assert_ne!(times(&read, 7), times(&read, 8));
    }

    #[test]
    fn a_scenario_that_cannot_run_is_refused() {
        let fault = r#"{"at": "1s", "for": "2s", "kill": "a/all"}"#;
        let mut large = scenario(fault).unwrap();
        large.load[0].gpus = 2;
        assert!(large.check().unwrap_err().contains("lends: true"));
        large.load[0].gpus = 0;
        assert!(large.check().unwrap_err().contains("1 to 72 GPUs"));
        let mut elsewhere = scenario(fault).unwrap();
        elsewhere.load[0].only = Some("a".into());
        assert!(elsewhere.check().unwrap_err().contains("no site that may run it"));
        let mut odd = scenario(fault).unwrap();
        odd.sites.insert("two words".into(), odd.sites["a"]);
        assert!(odd.check().unwrap_err().contains("two words"));
    }

    #[test]
    fn jobs_with_files_need_stores_and_one_real_node() {
        let mut read = scenario(r#"{"at": "1s", "for": "2s", "kill": "a/all"}"#).unwrap();
        read.load[0].files = true;
        for site in ["a", "b"] {
            assert!(read.check().unwrap_err().contains(&format!("`stores: true` at `{site}`")));
            read.sites.get_mut(site).unwrap().stores = true;
        }
        assert_eq!(read.check(), Ok(()));
        read.sites.get_mut("b").unwrap().hollow = true;
        assert!(read.check().unwrap_err().contains("have no `files`"));
        read.load[0].nodes = 2;
        assert!(read.check().unwrap_err().contains("has one node"));
    }

    #[test]
    fn the_schema_is_the_one_checked_in() {
        let mut schema = schemars::schema_for!(Scenario).to_value();
        schema.sort_all_objects();
        let made = format!("{schema:#}\n");
        if env::var_os("UPDATE").is_some() {
            let path =
                concat!(env!("CARGO_MANIFEST_DIR"), "/../../specs/schemas/chaos-scenario.json");
            fs::write(path, &made).unwrap();
        }
        assert!(
            SCHEMA == made,
            "specs/schemas/chaos-scenario.json differs from the types; renew it with \
             `UPDATE=1 cargo test -p chaos-scenario --lib the_schema`"
        );
    }
}
