//! The GPUs, CPUs and memory of each site.

use std::collections::BTreeSet;

use serde_json::Value;
use specs::job::platform::{PLATFORM_ATTRIBUTES, Platform};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{EngineCapacity, SiteView};
use specs::wire::peer::{ClassCapacity, LendOffer, OfferedNodes};

use super::{Item, Listed, to_json};
use crate::display::{heard, span};

/// A class of GPUs at a site, or its nodes without GPUs.
pub struct CapacityRow<'a> {
    pub site: &'a SiteView,
    pub class: &'a ClassCapacity,
    /// Present if the row is the limit of an engine.
    pub engine: Option<&'a EngineCapacity>,
}

document! {
    /// A class of GPUs at a site, or its nodes without GPUs.
    pub struct CapacityDocument(row: &CapacityRow<'_>) {
        site: String = row.site.site.to_string(),
        /// True for the site that answers.
        own: bool = row.site.own,
        /// The time since the leader's last contact with the peer; null if there was none.
        heard_ms: Option<u64> = row.site.heard.map(|span| span.0),
        /// The engine whose limit this is; null for the site's own nodes, and for a peer.
        engine: Option<String> = row.engine.map(|it| it.engine.to_string()),
        /// The GPUs of the engine's requests; null without an engine.
        gpus_requested: Option<u32> = row.engine.map(|it| it.gpus_requested.0),
        /// What the peer offers this site; null for this site, and for an older peer.
        offer: Option<OfferDocument> = row.offer().map(Into::into),
        #[serde(flatten)]
        capacity: ClassCapacityDocument = row.class.into(),
    }
}

document! {
    /// The GPUs of a class that this site could use at a peer. An offer reserves nothing.
    pub struct OfferDocument(offer: &LendOffer) {
        gpus: u32 = offer.idle.plus(offer.lendable).0,
        /// With those that other sites leave idle; null if the peer does not report it.
        gpus_soon: Option<u32> = offer.detail.as_ref().map(|it| offer.idle.plus(it.lendable_soon).0),
        /// The most that the peer's lend rules ever give; null if it does not report it.
        gpus_max: Option<u32> = offer.detail.as_ref().map(|it| it.limit.0),
        nodes: Vec<OfferedNodesDocument> =
            offer.detail.iter().flat_map(|it| &it.nodes).map(Into::into).collect(),
    }
}

document! {
    /// Nodes of a peer that offer the same.
    pub struct OfferedNodesDocument(offered: &OfferedNodes) {
        nodes: u32 = offered.nodes,
        gpus_per_node: u32 = offered.gpus.0,
        gpus_per_node_soon: u32 = offered.gpus_soon.0,
        /// The longest time limit plus grace period that a reservation allows; null for any.
        stay_max_ms: Option<u64> = offered.stay_max.map(|span| span.0),
    }
}

impl CapacityRow<'_> {
    pub fn offer(&self) -> Option<&LendOffer> {
        self.site.offers.iter().find(|offer| offer.class == self.class.class)
    }

    /// `8`, or `8 (16 soon, limit 32, some for at most 2h)`.
    pub fn offer_text(&self) -> Option<String> {
        let OfferDocument { gpus, gpus_soon, gpus_max, nodes } = self.offer()?.into();
        let soon = gpus_soon.filter(|soon| *soon > gpus).map(|soon| format!("{soon} soon"));
        let limit =
            gpus_max.filter(|max| *max < self.class.total.0).map(|max| format!("limit {max}"));
        let stay = nodes.iter().filter_map(|it| it.stay_max_ms).min();
        let stay = stay.map(|millis| format!("some for at most {}", span(Millis(millis))));
        let remarks: Vec<String> = [soon, limit, stay].into_iter().flatten().collect();
        if remarks.is_empty() {
            return Some(gpus.to_string());
        }
        Some(format!("{gpus} ({})", remarks.join(", ")))
    }
}

impl Listed for CapacityRow<'_> {
    const KIND: &'static str = "Capacity";
    const HEADERS: &'static [&'static str] = &[
        "SITE",
        "CLASS",
        "GPUS",
        "FREE",
        "GRANTED",
        "LARGEST NODES",
        "CPUS FREE",
        "MEMORY FREE",
        "LAST SEEN",
        "OFFERED",
        "PLATFORM",
    ];
    const WIDE_HEADERS: &'static [&'static str] =
        &["LAST SEEN", "MEMORY FREE", "CPUS FREE", "GRANTED", "PLATFORM", "LARGEST NODES"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let Self { site, class, engine } = self;
        let remark = engine.map_or_else(
            || largest(class),
            |it| format!(", engine {} with {} GPUs requested", it.engine, it.gpus_requested),
        );
        vec![
            Item::of(&site.site),
            Item::of(&class.class),
            Item::of(class.total),
            Item::of(class.free),
            Item::of(class.granted),
            Item::of(format!("{} × {}{remark}", class.nodes, class.node_gpus_max)),
            Item::of(cpus(class.cpu_milli_free, class.cpu_milli)),
            Item::of(memory(class.memory_mib_free, class.memory_mib)),
            Item::of(if site.own { "-".into() } else { heard(site.heard) }),
            Item::maybe(self.offer_text()),
            Item::maybe(platforms(class)),
        ]
    }

    fn name(&self) -> String {
        let engine = self.engine.map(|it| format!("/{}", it.engine)).unwrap_or_default();
        format!("{}/{}{engine}", self.site.site, self.class.class)
    }

    fn json(&self) -> Value {
        to_json(CapacityDocument::from(self))
    }
}

pub fn rows(sites: &[SiteView]) -> Vec<CapacityRow<'_>> {
    let mut rows = Vec::new();
    for site in sites {
        let classes = site.capacity.iter().chain(&site.cpu_nodes);
        rows.extend(classes.map(|class| CapacityRow { site, class, engine: None }));
        rows.extend(site.engines.iter().map(|it| CapacityRow {
            site,
            class: &it.limit,
            engine: Some(it),
        }));
    }
    rows
}

document! {
    /// The GPUs of one class, and the CPUs and memory of their nodes.
    pub struct ClassCapacityDocument(class: &ClassCapacity) {
        /// The class of GPUs, or `cpu` for nodes without GPUs.
        class: String = class.class.to_string(),
        /// GPUs on available nodes.
        gpus: u32 = class.total.0,
        /// GPUs that are neither leased nor granted.
        gpus_free: u32 = class.free.0,
        /// GPUs that are granted to peers.
        gpus_granted: u32 = class.granted.0,
        gpus_per_node_max: u32 = class.node_gpus_max.0,
        /// The number of nodes that have `gpus_per_node_max` GPUs.
        nodes: u32 = class.nodes,
        /// Thousandths of a CPU; zero if the site does not report them.
        cpu_milli: u64 = class.cpu_milli,
        cpu_milli_free: u64 = class.cpu_milli_free,
        cpu_milli_per_node_max: u32 = class.node_cpu_milli_max,
        /// Zero if the site does not report it.
        memory_mib: u64 = class.memory_mib,
        memory_mib_free: u64 = class.memory_mib_free,
        memory_mib_per_node_max: u32 = class.node_memory_mib_max,
        /// The attributes of the nodes, as `name=value`; null if the site does not report all.
        attributes: Option<Vec<String>> =
            class.reports_attributes.then(|| without_platform(&class.attributes)),
        /// The distinct platforms of the nodes; empty if the site does not report them.
        platforms: Vec<PlatformDocument> = class.platforms.iter().map(Into::into).collect(),
    }
}

/// The platform has a key of its own.
fn without_platform(attributes: &[String]) -> Vec<String> {
    let others = attributes.iter().filter(|pair| {
        pair.split_once('=').is_none_or(|(name, _)| !PLATFORM_ATTRIBUTES.contains(&name))
    });
    others.cloned().collect()
}

document! {
    /// What decides whether a program can start on a node. A value that it does not report is null.
    pub struct PlatformDocument(platform: &Platform) {
        /// `amd64` or `arm64`.
        arch: Option<String> = Some(platform.architecture.clone()).filter(|name| !name.is_empty()),
        /// The highest CUDA version that the driver supports, such as `13.0`.
        cuda: Option<String> = platform.cuda.map(|version| version.to_string()),
        compute_capability: Option<String> = platform.compute.map(|version| version.to_string()),
    }
}

/// `arm64, CUDA 13.0`, or `amd64/arm64, CUDA 12.8/13.0` for unlike nodes; none if nothing is reported.
fn platforms(class: &ClassCapacity) -> Option<String> {
    let names = class.platforms.iter().map(|platform| platform.architecture.as_str());
    let names: BTreeSet<&str> = names.filter(|name| !name.is_empty()).collect();
    let versions: BTreeSet<_> = class.platforms.iter().filter_map(|it| it.cuda).collect();
    let versions: Vec<String> = versions.iter().map(ToString::to_string).collect();
    let mut parts = Vec::new();
    parts.extend((!names.is_empty()).then(|| Vec::from_iter(names).join("/")));
    parts.extend((!versions.is_empty()).then(|| format!("CUDA {}", versions.join("/"))));
    (!parts.is_empty()).then(|| parts.join(", "))
}

/// CPUs in the notation of job files: `1.5`.
fn count_cpus(milli: u64) -> String {
    let text = format!("{}.{:03}", milli / 1_000, milli % 1_000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// `1.5 of 2`, or a dash if the total was not reported.
pub fn cpus(free_milli: u64, milli: u64) -> String {
    if milli == 0 {
        return "-".to_owned();
    }
    format!("{} of {}", count_cpus(free_milli), count_cpus(milli))
}

/// The largest unit in which `mib` has at least three digits: its size in MiB, and its name.
fn unit(mib: u64) -> (u64, &'static str) {
    let units = [(1 << 20, "TiB"), (1 << 10, "GiB")];
    units.into_iter().find(|(size, _)| mib >= 100 * size).unwrap_or((1, "MiB"))
}

/// `20009 of 24105 MiB`, rounded down, or a dash if the total was not reported.
pub fn memory(free_mib: u64, mib: u64) -> String {
    if mib == 0 {
        return "-".to_owned();
    }
    let (size, name) = unit(mib);
    format!("{} of {} {name}", free_mib / size, mib / size)
}

/// The CPUs and the memory of the largest nodes of a class. Empty if they were not reported.
fn largest(class: &ClassCapacity) -> String {
    let cpu_milli = class.node_cpu_milli_max.into();
    let mib = class.node_memory_mib_max.into();
    if (cpu_milli, mib) == (0, 0) {
        return String::new();
    }
    let (size, name) = unit(mib);
    format!(", up to {} CPUs and {} {name}", count_cpus(cpu_milli), mib / size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_and_memory_are_shown_in_readable_units() {
        assert_eq!([cpus(1_500, 2_000), cpus(0, 0)], ["1.5 of 2", "-"]);
        assert_eq!(memory(20_009, 24_105), "20009 of 24105 MiB");
        assert_eq!(memory(1_048_576, 2_097_152), "1024 of 2048 GiB");
        assert_eq!(memory(0, 256 << 20), "0 of 256 TiB");
    }
}
