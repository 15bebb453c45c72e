//! Limits of a run on live sites, which have other users.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde::Deserialize;
use specs::unit::Millis;

#[cfg(test)]
use schemars::JsonSchema;

use crate::fault::Span;

const SILENCE: Millis = Millis(60_000);
const PROBE_EVERY: Millis = Millis(10_000);
const CLOCKS_DIFFER: Millis = Millis(100);

/// How much a run on live sites may hit, and what ends it early. Nothing of it counts elsewhere.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub struct LiveLimits {
    /// Sites that have a fault at a time; 1 if absent.
    pub sites: u32,
    /// Nodes that have a fault at a time; 1 if absent.
    pub nodes: u32,
    /// Controllers of a site that have a fault at a time; 1 if absent.
    pub controllers: u32,
    /// Percentage of a site's running jobs that are on nodes with a fault; 10 if absent.
    pub jobs: u32,
    pub abort: AbortConditions,
    /// The clocks of two machines may differ by so much; `100ms` if absent.
    pub clocks_differ: Span,
}

/// What ends a run early: all its faults are undone at once.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase", default)]
pub struct AbortConditions {
    /// A site has answered nobody for so long; `60s` if absent.
    pub silence: Span,
    /// More nodes than this were lost that had no fault; 0 if absent.
    pub lost_nodes: u32,
    /// A command of your own ends with another code than 0, such as a question for alerts.
    pub probe: Vec<String>,
    /// From one probe to the next; `10s` if absent.
    pub probe_every: Span,
}

impl Default for LiveLimits {
    fn default() -> Self {
        Self {
            sites: 1,
            nodes: 1,
            controllers: 1,
            jobs: 10,
            abort: AbortConditions::default(),
            clocks_differ: Span(CLOCKS_DIFFER),
        }
    }
}

impl Default for AbortConditions {
    fn default() -> Self {
        Self {
            silence: Span(SILENCE),
            lost_nodes: 0,
            probe: Vec::new(),
            probe_every: Span(PROBE_EVERY),
        }
    }
}

impl LiveLimits {
    pub(crate) fn check(&self) -> Result<(), String> {
        if self.jobs > 100 {
            return Err("`live.jobs` is a percentage, up to 100".to_string());
        }
        if self.abort.probe_every.0 == Millis(0) {
            return Err("`live.abort.probeEvery` is longer than nothing".to_string());
        }
        Ok(())
    }
}
