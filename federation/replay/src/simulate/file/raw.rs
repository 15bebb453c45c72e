//! A scenario file as it is parsed, before validation. The doc comments are the descriptions in the
//! JSON Schema. `specs/examples/{what-if.yaml,failures,elastic}` show every field.

use std::collections::BTreeMap;
use std::fmt;

use serde::Deserialize;
use serde::de::{Error, Visitor};
use specs::jobfile::number_or_text;

#[cfg(test)]
use {
    super::CASES_MAX,
    crate::simulate::{error::LOAD_MAX, site_setup::SITE_NODES_MAX},
    schemars::{JsonSchema, Schema, SchemaGenerator, json_schema},
    specs::job::{GPUS_PER_NODE_MAX, PRIORITY_MAX},
    std::borrow::Cow,
};

/// A span of time, as `parse_span` reads it.
#[cfg(test)]
const SPAN: &str = r"^([0-9]+(ms|s|m|h|d))+$";

/// A what-if question: jobs of files on sites that are made up.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawFile {
    /// The version of this form.
    #[cfg_attr(test, schemars(extend("const" = "spillway/v1")))]
    pub(super) api_version: String,
    /// Always `Simulation`.
    #[cfg_attr(test, schemars(extend("const" = "Simulation")))]
    pub(super) kind: String,
    pub(super) metadata: RawMetadata,
    pub(super) spec: RawSpec,
}

/// What the scenario is called.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawMetadata {
    /// Anything; reports show it.
    pub(super) name: String,
}

/// The sites, the jobs that come to them, and what is compared.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawSpec {
    /// The first is the home of jobs of which nothing else is said.
    #[cfg_attr(test, schemars(length(min = 1)))]
    pub(super) sites: Vec<RawSite>,
    /// A file may be named more than once.
    #[cfg_attr(test, schemars(length(min = 1)))]
    pub(super) workload: Vec<RawWorkload>,
    /// Settings of all cases.
    #[serde(default)]
    pub(super) policy: RawPolicy,
    /// Each case changes some of the policy or of the sites; one case as it is if absent.
    #[serde(default)]
    #[cfg_attr(test, schemars(length(max = CASES_MAX)))]
    pub(super) compare: Vec<RawCase>,
    /// A file of prices of electricity, from where this one lies: `time_s`, `site`, `eur_per_kwh` and,
    /// if you like, `kg_co2_per_kwh`.
    pub(super) prices: Option<String>,
    /// Waiting jobs and idle grants are looked at this often; `30s` if absent, at least a second.
    #[serde(default, deserialize_with = "number_or_text")]
    #[cfg_attr(test, schemars(with = "Option<String>", transform = forget_default, regex(pattern = SPAN)))]
    pub(super) look: Option<String>,
    /// No node fails if absent.
    pub(super) failures: Option<RawFailures>,
    /// For copies, their times and failures; 1 if absent.
    pub(super) seed: Option<u64>,
    /// Where the page goes, from where this file lies.
    pub(super) html: Option<String>,
}

/// A site: equal nodes.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawSite {
    /// As in a controller: a-z, 0-9 and '-'.
    pub(super) name: String,
    /// How many nodes.
    #[cfg_attr(test, schemars(range(max = SITE_NODES_MAX)))]
    pub(super) nodes: u64,
    /// GPUs of each node.
    #[cfg_attr(test, schemars(range(min = 1, max = GPUS_PER_NODE_MAX)))]
    pub(super) gpus_per_node: u64,
    /// What they are. If any site says it, what jobs ask for counts.
    pub(super) gpu_class: Option<String>,
    /// Rules of lending; all GPUs to everybody if absent, nothing if empty.
    pub(super) lend: Option<Vec<RawLending>>,
    /// True if guests are stopped for the site's own jobs; false if absent.
    pub(super) recalls: Option<bool>,
    /// GPUs that are taken for good: a number, or a part such as `12%`, which is rounded up.
    pub(super) busy: Option<RawValue>,
    #[serde(default)]
    pub(super) layout: RawLayout,
    #[serde(default)]
    pub(super) power: RawPower,
}

/// What a site lends to whom; of several rules the first that fits a home decides.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawLending {
    /// A site; any if absent.
    pub(super) to: Option<String>,
    /// A number of GPUs, or a part such as `50%`.
    pub(super) gpus: RawValue,
    /// GPUs that stay free for the site's own jobs; none if absent.
    pub(super) keep_free: Option<u64>,
}

/// How many nodes stand together; nothing is known of it if absent.
#[derive(Debug, Clone, Default, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawLayout {
    /// One NVLink fabric.
    #[cfg_attr(test, schemars(range(min = 1, max = SITE_NODES_MAX)))]
    pub(super) nodes_per_domain: Option<u64>,
    /// A rack.
    #[cfg_attr(test, schemars(range(min = 1, max = SITE_NODES_MAX)))]
    pub(super) nodes_per_rack: Option<u64>,
    /// A hall.
    #[cfg_attr(test, schemars(range(min = 1, max = SITE_NODES_MAX)))]
    pub(super) nodes_per_hall: Option<u64>,
}

/// What electricity costs, and how much a GPU takes.
#[derive(Debug, Clone, Default, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawPower {
    /// The power of a GPU in use, with its part of the node; 1000 if absent.
    #[cfg_attr(test, schemars(range(min = 0, max = 100_000)))]
    pub(super) watts_per_gpu: Option<f64>,
    /// What cooling and the rest of the hall multiply it by; 1 if absent.
    #[cfg_attr(test, schemars(range(min = 1, max = 10)))]
    pub(super) pue: Option<f64>,
    /// At all times, where `prices` has none for this site.
    #[cfg_attr(test, schemars(range(min = -1000, max = 1000)))]
    pub(super) eur_per_kwh: Option<f64>,
    /// Wherever `prices` does not say.
    #[cfg_attr(test, schemars(range(min = 0, max = 100)))]
    pub(super) kg_co2_per_kwh: Option<f64>,
}

/// Jobs of a file, or a part of them, and what they have in common.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawWorkload {
    /// A file of jobs, CSV or gzipped CSV, from where this one lies.
    pub(super) jobs: String,
    /// The site that they come to; the first if absent.
    pub(super) home: Option<String>,
    /// Only jobs of these tenants or, where there are none, clusters; all if absent.
    #[serde(default)]
    pub(super) only: Vec<String>,
    /// The first second of submission, by the file's clock.
    pub(super) from: Option<u64>,
    /// The last.
    pub(super) to: Option<u64>,
    /// Only jobs of at least so many GPUs.
    pub(super) gpus_min: Option<u64>,
    /// Only jobs of at most so many GPUs.
    pub(super) gpus_max: Option<u64>,
    /// Copies of each job, in the mean; 1 if absent.
    #[cfg_attr(test, schemars(range(min = 0.0, max = LOAD_MAX)))]
    pub(super) load: Option<f64>,
    /// They come later by this.
    #[serde(default, deserialize_with = "number_or_text")]
    #[cfg_attr(test, schemars(with = "Option<String>", transform = forget_default, regex(pattern = SPAN)))]
    pub(super) shift: Option<String>,
    /// 0 (last) to 100 (first); 50 if absent.
    #[cfg_attr(test, schemars(range(max = PRIORITY_MAX)))]
    pub(super) priority: Option<u64>,
    /// True if they may be stopped for others; true if absent.
    pub(super) preemptible: Option<bool>,
    pub(super) together: Option<RawTogether>,
    /// How long each attempt takes before it works; if absent, 7 to 60 s for a restart.
    #[serde(default, deserialize_with = "number_or_text")]
    #[cfg_attr(test, schemars(with = "Option<String>", transform = forget_default, regex(pattern = SPAN)))]
    pub(super) start_up: Option<String>,
    /// If absent, a failure loses all work of its attempt.
    pub(super) checkpoint: Option<RawCheckpoint>,
    /// If absent, each gang has one size.
    pub(super) elastic: Option<RawElastic>,
}

/// The smaller sizes at which gangs run. Their speed is proportional to their size.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawElastic {
    /// The fewest nodes.
    #[cfg_attr(test, schemars(range(min = 1, max = SITE_NODES_MAX)))]
    pub(super) min: u64,
    /// A gang shrinks by multiples of so many nodes; 1 if absent.
    #[cfg_attr(test, schemars(range(min = 1, max = SITE_NODES_MAX)))]
    pub(super) step: Option<u64>,
}

/// Failures of nodes, at all sites.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawFailures {
    /// Per 1,000 node-days.
    #[cfg_attr(test, schemars(range(min = 0, max = 1000)))]
    pub(super) rate: f64,
    /// How long a failed node is out of service; `1d` if absent.
    #[serde(default, deserialize_with = "number_or_text")]
    #[cfg_attr(test, schemars(with = "Option<String>", transform = forget_default, regex(pattern = SPAN)))]
    pub(super) repair: Option<String>,
    /// From a failure to the node's fence; if absent, its jobs wait for its lease.
    #[serde(default, deserialize_with = "number_or_text")]
    #[cfg_attr(test, schemars(with = "Option<String>", transform = forget_default, regex(pattern = SPAN)))]
    pub(super) fence: Option<String>,
}

/// Periodic checkpoints.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawCheckpoint {
    /// The work between two checkpoints.
    #[cfg_attr(test, schemars(with = "String", regex(pattern = SPAN)))]
    pub(super) every: RawValue,
    /// How long each interrupts the work; `0s` if absent.
    #[serde(default, deserialize_with = "number_or_text")]
    #[cfg_attr(test, schemars(with = "Option<String>", transform = forget_default, regex(pattern = SPAN)))]
    pub(super) save: Option<String>,
}

/// How near to each other the nodes of a gang stand.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawTogether {
    /// In one NVLink fabric, one rack or one hall.
    #[cfg_attr(test, schemars(extend("enum" = ["domain", "rack", "hall"])))]
    pub(super) same: String,
    /// `prefer` (the default) takes another place if it must, `require` waits.
    #[cfg_attr(test, schemars(extend("enum" = ["prefer", "require"])))]
    pub(super) how: Option<String>,
}

/// How the planner is set.
#[derive(Debug, Clone, Default, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawPolicy {
    /// True if jobs may leave; true if absent.
    pub(super) spill: Option<bool>,
    /// How long a job waits at home before it may leave; `0s` if absent.
    #[serde(default, deserialize_with = "number_or_text")]
    #[cfg_attr(test, schemars(with = "Option<String>", transform = forget_default, regex(pattern = SPAN)))]
    pub(super) spill_after: Option<String>,
    /// How long a job is passed over before nodes are kept for it.
    #[serde(default, deserialize_with = "number_or_text")]
    #[cfg_attr(test, schemars(with = "Option<String>", transform = forget_default, regex(pattern = SPAN)))]
    pub(super) patience: Option<String>,
    /// True if jobs are stopped for others; true if absent.
    pub(super) preemption: Option<bool>,
    /// False keeps elastic gangs at their full size; true if absent.
    pub(super) resizing: Option<bool>,
    /// By account: a tenant's name.
    pub(super) quota: Option<BTreeMap<String, RawQuota>>,
}

/// How many GPUs an account may hold; at least one of the two is given.
#[derive(Debug, Clone, Default, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawQuota {
    /// What it gets before others borrow.
    pub(super) guaranteed: Option<u64>,
    /// The most that it may hold.
    pub(super) max: Option<u64>,
}

/// Another setting of the same planner on the same jobs.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(JsonSchema))]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RawCase {
    /// Told beside its figures; no two are alike.
    #[cfg_attr(test, schemars(length(min = 1)))]
    pub(super) name: String,
    #[serde(default)]
    pub(super) policy: RawPolicy,
    /// Replaces `spec.failures`.
    pub(super) failures: Option<RawFailures>,
    /// As in `--sweep`: `gigafactory: 512`, `load(berlin): 1.2`.
    #[serde(default)]
    pub(super) set: BTreeMap<String, RawValue>,
}

/// Removes the default from the schema of a field for which no value is equivalent to absence.
#[cfg(test)]
fn forget_default(schema: &mut Schema) {
    schema.remove("default");
}

/// A number or a text, as a text.
#[derive(Debug, Clone)]
pub(super) struct RawValue(pub(super) String);

#[cfg(test)]
impl JsonSchema for RawValue {
    fn schema_name() -> Cow<'static, str> {
        "NumberOrText".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "description": "A number or a text.", "type": ["number", "string"] })
    }
}

impl<'de> Deserialize<'de> for RawValue {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Either;

        impl Visitor<'_> for Either {
            type Value = RawValue;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a number or a text")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<RawValue, E> {
                Ok(RawValue(text.to_owned()))
            }

            fn visit_u64<E: Error>(self, number: u64) -> Result<RawValue, E> {
                Ok(RawValue(number.to_string()))
            }

            fn visit_i64<E: Error>(self, number: i64) -> Result<RawValue, E> {
                Ok(RawValue(number.to_string()))
            }

            fn visit_f64<E: Error>(self, number: f64) -> Result<RawValue, E> {
                Ok(RawValue(number.to_string()))
            }
        }

        deserializer.deserialize_any(Either)
    }
}

#[cfg(test)]
mod tests {
    use std::{env, fs};

    use super::RawFile;
    use crate::simulate::file::SCHEMA;

    #[test]
    fn the_checked_in_schema_matches_the_types() {
        let mut schema = schemars::schema_for!(RawFile).to_value();
        // Features of other crates decide whether objects keep their order, so sort them.
        schema.sort_all_objects();
        let made = format!("{schema:#}\n");
        if env::var_os("UPDATE").is_some() {
            let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../specs/schemas/simulation.json");
            fs::write(path, &made).unwrap();
        }
        assert!(
            SCHEMA == made,
            "specs/schemas/simulation.json differs from the types; renew it with \
             `UPDATE=1 cargo test -p federation-replay --lib schema`"
        );
    }
}
