//! Formats the constraints and numbers in the answers of `job why`.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Display;

use specs::gpu::ProofNeed;
use specs::id::SiteId;
use specs::job::platform::{Platform, PlatformMismatch};
use specs::job::{JobFeature, JobSpec, TopologyLevel};
use specs::unit::{MicroEuro, Millis};
use specs::wire::client::SiteWhy;

use crate::leader::placement::feasibility::UnmetRule;

pub(super) const NETWORK_RULE: &str =
    "gangs and jobs with `spec.network: host` share a node only within one account";
pub(super) const PORTS_RULE: &str =
    "a Kubernetes gang with fixed ports needs nodes without other gangs";

/// The maximum number of names that [`list`] prints.
const NAMED_MAX: usize = 8;

/// A constraint, and the change that would lift it.
pub(super) struct Reason {
    pub constraint: String,
    pub change: String,
}

impl Reason {
    pub(super) fn new(constraint: impl Into<String>, change: impl Into<String>) -> Self {
        Self { constraint: constraint.into(), change: change.into() }
    }

    /// This reason as the answer for a site.
    pub(super) fn at(self, site: &SiteId) -> SiteWhy {
        let Self { constraint, change } = self;
        SiteWhy {
            site: site.clone(),
            constraint,
            change,
            cost: None,
            rank: 0,
            start: None,
            is_excluded: false,
        }
    }
}

/// Euros and cents.
pub(super) fn money(sum: MicroEuro) -> String {
    let cents = sum.0.saturating_add(5_000) / 10_000;
    format!("{}.{:02} €", cents / 100, cents % 100)
}

/// A duration, in at most two units.
pub(crate) fn span(span: Millis) -> String {
    let seconds = span.0.div_ceil(1_000);
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    let days = seconds / 86_400;
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{minutes} min"),
        7_200..172_800 => format!("{hours} h {} min", minutes % 60),
        _ => format!("{days} d {} h", hours % 24),
    }
}

/// Suggests a time limit in job-file syntax. It is less than `most` by a margin, so that the user
/// has time to set it.
pub(crate) fn time_limit(most: Millis) -> String {
    let margin = (most.0 / 8).clamp((most.0 / 2).min(10_000), 600_000);
    let most = Millis(most.0 - margin);
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m")];
    let unit = units.into_iter().find(|(unit, _)| most.0 >= 2 * unit);
    let (unit, name) = unit.unwrap_or((1_000, "s"));
    format!("spec.time.limit of {}{name} at most", most.0 / unit)
}

/// A size in decimal units: `2.1 TB`.
pub(super) fn bytes(count: u64) -> String {
    let units = [(1_000_000_000_000, "TB"), (1_000_000_000, "GB"), (1_000_000, "MB")];
    let large = units.into_iter().find(|(unit, _)| count >= *unit);
    let Some((unit, name)) = large else { return format!("{count} bytes") };
    let tenths = count / (unit / 10);
    format!("{}.{} {name}", tenths / 10, tenths % 10)
}

/// A proof requirement: `t3 proof younger than 24 h`.
pub(super) fn proof(need: &ProofNeed) -> String {
    let tier = need.tier;
    let units = [(3_600_000, "h"), (60_000, "min"), (1_000, "s"), (1, "ms")];
    let unit = units.iter().find(|(unit, _)| need.age_max.0.is_multiple_of(*unit));
    match unit.filter(|_| need.age_max > Millis::ZERO) {
        Some((unit, name)) => format!("{tier} proof younger than {} {name}", need.age_max.0 / unit),
        None => format!("{tier} proof"),
    }
}

/// CPUs in job-file syntax: `1.5`.
fn cpus(milli: u32) -> String {
    let whole = milli / 1_000;
    let rest = milli % 1_000;
    let text = format!("{whole}.{rest:03}");
    text.trim_end_matches('0').trim_end_matches('.').to_string()
}

/// `1 CPU`, `1.5 CPUs`.
pub(super) fn cores(milli: u32) -> String {
    format!("{} {}", cpus(milli), if milli == 1_000 { "CPU" } else { "CPUs" })
}

/// The classes that the job requests.
fn wanted_classes(spec: &JobSpec) -> String {
    if spec.gpu_classes.is_empty() { "any class".into() } else { join(&spec.gpu_classes, " or ") }
}

/// `1 node`, `3 nodes`.
pub(super) fn nodes(count: u32) -> String {
    if count == 1 { "1 node".into() } else { format!("{count} nodes") }
}

/// The name of a topology level, and the job-file field that requests it.
fn level(level: TopologyLevel) -> (&'static str, &'static str) {
    match level {
        TopologyLevel::Hall => ("hall", "sameHall"),
        TopologyLevel::Rack => ("rack", "sameRack"),
        TopologyLevel::Domain => ("NVLink domain", "sameDomain"),
    }
}

/// `1 GPU`, or `8 GPUs of h100` if the job names classes.
pub(super) fn gpus(count: u32, spec: &JobSpec) -> String {
    let gpus = if count == 1 { "GPU" } else { "GPUs" };
    if spec.gpu_classes.is_empty() {
        return format!("{count} {gpus}");
    }
    format!("{count} {gpus} of {}", wanted_classes(spec))
}

/// The GPUs that the job requests per node: `8 GPUs`, or a fraction of one.
fn each(spec: &JobSpec) -> String {
    match spec.needs.gpu_milli {
        0 if spec.is_cpu_only() => {
            format!("{} and {} MiB", cores(spec.needs.cpu_milli), spec.needs.memory_mib)
        }
        0 => gpus(spec.gpus_per_node.0, spec),
        milli => format!("{} of a GPU", cpus(milli)),
    }
}

/// ` with GPUs of h100 and nic=ib`: restricts a statement to the nodes that have the job's classes
/// and its first `attributes` attributes. The statement may be false for other nodes.
fn among(spec: &JobSpec, attributes: usize) -> String {
    let class = (!spec.gpu_classes.is_empty()).then(|| format!("GPUs of {}", wanted_classes(spec)));
    let named = spec.needs.attributes.iter().take(attributes);
    let named = named.filter_map(|(name, value)| match JobFeature::of_attribute(name) {
        Some(JobFeature::Image) => Some("support for images".into()),
        // Users do not write the attributes of features.
        Some(_) => None,
        None => Some(format!("{name}={value}")),
    });
    let all: Vec<String> = class.into_iter().chain(named).collect();
    if all.is_empty() { String::new() } else { format!(" with {}", all.join(" and ")) }
}

/// No node with GPUs of the job's classes has the attribute.
pub(super) fn has_no_attribute(spec: &JobSpec, attribute: &str) -> Reason {
    let name = attribute.split('=').next().unwrap_or_default();
    if let Some(feature) = JobFeature::of_attribute(name) {
        // A refused submission shows no remedy for a single site.
        let upgrade = if matches!(feature, JobFeature::Interactive | JobFeature::Expose) {
            " before its agent is upgraded"
        } else {
            ""
        };
        return Reason::new(
            format!("no node supports {}{upgrade}", feature.field()),
            remedy(feature),
        );
    }
    let before = spec.needs.attributes.keys().position(|key| key == name).unwrap_or(0);
    let constraint = format!("no node{} has the attribute {attribute}", among(spec, before));
    Reason::new(constraint, "another spec.placement.attributes")
}

/// The remedy for a job feature that nodes do not support.
fn remedy(feature: JobFeature) -> &'static str {
    match feature {
        JobFeature::Image => "nodes with Podman, runc and an up-to-date agent",
        JobFeature::ImageGpus => {
            "`nvidia-ctk cdi generate --output=/etc/cdi/nvidia.yaml` on the nodes"
        }
        JobFeature::NamespaceObjects | JobFeature::PassedFields => "a Kubernetes engine",
        JobFeature::Files
        | JobFeature::PodOptions
        | JobFeature::PodGangs
        | JobFeature::PodIdentity
        | JobFeature::Secrets
        | JobFeature::PodObjects
        | JobFeature::BatchScript
        | JobFeature::Interactive
        | JobFeature::Expose
        | JobFeature::FolderSync
        | JobFeature::WriteBack
        | JobFeature::CheckpointLogs
        | JobFeature::OwnRestore
        | JobFeature::DataSets
        | JobFeature::Setup
        | JobFeature::Progress
        | JobFeature::StartsOnFirst
        | JobFeature::EndsWithFirst
        | JobFeature::OutputFiles
        | JobFeature::NoGpus => {
            "upgraded agents and controllers, then `federation upgrade finalize`"
        }
    }
}

pub(super) fn has_no_class(spec: &JobSpec) -> Reason {
    Reason::new(format!("has no GPU of {}", wanted_classes(spec)), "another GPU model")
}

/// `1 node has`, `2 nodes with GPUs of h100 have`, `no node has`.
fn have(count: u32, with: &str) -> String {
    match count {
        0 => format!("no node{with} has"),
        1 => format!("1 node{with} has"),
        _ => format!("{count} nodes{with} have"),
    }
}

/// A rule that some nodes meet, but too few.
fn too_few(count: u32, what: &str, spec: &JobSpec) -> Reason {
    too_few_of(count, "", what, spec)
}

fn too_few_of(count: u32, with: &str, what: &str, spec: &JobSpec) -> Reason {
    let asked = nodes(spec.nodes);
    let constraint = format!("{} {what}, the job asks {asked}", have(count, with));
    Reason::new(constraint, format!("at most {} per job", nodes(count)))
}

fn too_few_support(nodes: u32, candidates: &str, feature: JobFeature, spec: &JobSpec) -> Reason {
    let support = format!("support for {}", feature.field());
    Reason::new(too_few_of(nodes, candidates, &support, spec).constraint, remedy(feature))
}

/// The largest value is known only for the nodes that meet the other rules.
fn largest_node(has: &str, asked: &str, spec: &JobSpec) -> String {
    let has_other_rules = spec.gpus_per_node.0 > 1
        || spec.needs.attributes.len() > usize::from(spec.is_cpu_only())
        || !spec.gpu_classes.is_empty();
    let which = if has_other_rules { " that meets the other requirements" } else { "" };
    format!("the largest node{which} has {has}, the job asks {asked}")
}

/// Describes a rule that a site's nodes would not meet even if they were empty.
pub(super) fn never_met(rule: &UnmetRule, spec: &JobSpec) -> Reason {
    let needs = &spec.needs;
    match rule {
        UnmetRule::Class { nodes: 0 } if spec.is_cpu_only() => {
            Reason::new("has no nodes", "`federation node add`")
        }
        UnmetRule::Class { nodes: count } if spec.is_cpu_only() => Reason::new(
            format!("has {}, the job asks {}", nodes(*count), spec.nodes),
            format!("at most {} per job", nodes(*count)),
        ),
        UnmetRule::NoGpus { nodes: count } => Reason::new(
            format!(
                "an exclusive job without GPUs runs only on nodes without GPUs; it asks {}, and the \
                 site has {count}",
                nodes(spec.nodes)
            ),
            if spec.is_exclusive_for_memory() {
                "an amount of memory in place of --mem=0, which takes the whole node"
            } else {
                "no spec.placement.exclusive"
            },
        ),
        UnmetRule::Class { nodes: 0 } if !spec.excluded_nodes.is_empty() => {
            let constraint =
                format!("has no GPU of {} outside the excluded nodes", wanted_classes(spec));
            Reason::new(constraint, "fewer nodes in --exclude")
        }
        UnmetRule::Class { nodes: 0 } => has_no_class(spec),
        UnmetRule::Class { nodes } => {
            too_few(*nodes, &format!("GPUs of {}", wanted_classes(spec)), spec)
        }
        UnmetRule::Attribute { nodes: 0, name, value } => {
            has_no_attribute(spec, &format!("{name}={value}"))
        }
        UnmetRule::Attribute { nodes, name, value } => {
            let before = needs.attributes.keys().position(|it| it == name).unwrap_or(0);
            let candidates = among(spec, before);
            if let Some(feature) = JobFeature::of_attribute(name) {
                return too_few_support(*nodes, &candidates, feature, spec);
            }
            too_few_of(*nodes, &candidates, &format!("the attribute {name}={value}"), spec)
        }
        UnmetRule::Platform { nodes, other } => wrong_platform(*nodes, other, spec),
        UnmetRule::OneClass { nodes } => too_few(*nodes, "GPUs of one class alone", spec),
        UnmetRule::Gpus { nodes: 0, most, is_mixed } => node_too_small(*most, *is_mixed, spec),
        UnmetRule::Gpus { nodes, .. } => too_few(*nodes, &each(spec), spec),
        UnmetRule::Proof { .. } => Reason::new(
            "its GPUs come from --declare, so they cannot be tested and have no burn-in proof",
            "no spec.health, or agents that detect their GPUs through the driver",
        ),
        UnmetRule::Alone { nodes } => too_few(*nodes, "no other job", spec),
        UnmetRule::Network { nodes } => too_few(*nodes, "a free network", spec),
        UnmetRule::CpuMilli { nodes: 0, most } => {
            let most = cores(*most);
            let constraint = largest_node(&most, &cpus(needs.cpu_milli), spec);
            Reason::new(constraint, format!("at most {most} per node"))
        }
        UnmetRule::CpuMilli { nodes, .. } => too_few(*nodes, &cores(needs.cpu_milli), spec),
        UnmetRule::MemoryMib { nodes: 0, most } => {
            let most = format!("{most} MiB of memory");
            let constraint = largest_node(&most, &format!("{} MiB", needs.memory_mib), spec);
            Reason::new(constraint, format!("at most {most} per node"))
        }
        UnmetRule::MemoryMib { nodes, .. } => {
            too_few(*nodes, &format!("{} MiB of memory", needs.memory_mib), spec)
        }
        UnmetRule::Group { nodes, wanted, level } => group_too_small(*level, *nodes, *wanted, spec),
    }
}

/// Only `nodes` nodes have a platform on which the job can start.
fn wrong_platform(nodes: u32, other: &Platform, spec: &JobSpec) -> Reason {
    let of_all = platform_mismatch(spec, other, false).filter(|_| nodes == 0);
    of_all.unwrap_or_else(|| too_few(nodes, "the job's architecture and CUDA version", spec))
}

/// Why the job cannot start on nodes of that platform.
pub(super) fn platform_mismatch(
    spec: &JobSpec,
    platform: &Platform,
    is_peer: bool,
) -> Option<Reason> {
    let need = spec.needs.platform.as_ref()?;
    let found = if is_peer { need.mismatch_at_peer(platform) } else { need.mismatch(platform) };
    let own = &platform.architecture;
    Some(match found? {
        PlatformMismatch::Named => Reason::new(
            format!("has {own} nodes, the job asks {}", need.architectures.join(" or ")),
            format!("--arch any, if the job also runs on {own}"),
        ),
        PlatformMismatch::Inferred => Reason::new(
            format!(
                "has {own} nodes, and {} is built for {}",
                need.inferred_from,
                need.inferred.join(" and ")
            ),
            format!("a build for {own}, or --arch any if the job does not run it there"),
        ),
        PlatformMismatch::Failed => Reason::new(
            format!("has {own} nodes, on which the job could not start: {}", need.failure),
            format!("a build for {own}"),
        ),
        PlatformMismatch::Cuda => Reason::new(
            format!("its driver supports CUDA {}, the job asks {}", platform.cuda?, need.cuda_min?),
            "a lower --cuda, or a newer driver",
        ),
    })
}

/// No node has as many GPUs as the job requests. The largest has `most`.
pub(super) fn node_too_small(most: u32, is_mixed: bool, spec: &JobSpec) -> Reason {
    let of = if is_mixed && spec.gpu_classes.is_empty() { " of one class" } else { "" };
    let any_class = JobSpec { gpu_classes: Vec::new(), ..spec.clone() };
    let platform =
        if spec.needs.stated_platform().is_some() { " of the job's platform" } else { "" };
    let constraint = format!(
        "its largest node{platform}{} has {}{of}, the job asks {} x {}",
        among(&any_class, usize::MAX),
        gpus(most, spec),
        spec.nodes,
        gpus(spec.gpus_per_node.0, &any_class),
    );
    Reason::new(constraint, format!("at most {} per node", gpus(most, &any_class)))
}

fn group_too_small(topology: TopologyLevel, largest: u32, wanted: u32, spec: &JobSpec) -> Reason {
    let (level, field) = level(topology);
    let prefer = format!("`{field}: prefer`");
    if largest == 0 {
        let constraint = format!("no suitable node reports its {level}");
        return Reason::new(constraint, format!("{prefer}, or agents with --topology"));
    }
    let each = each(spec);
    if largest >= wanted {
        let constraint = format!(
            "{level}-local: has too few groups of {wanted} nodes with {each} in one {level} for {}",
            nodes(spec.nodes)
        );
        return Reason::new(constraint, prefer);
    }
    let constraint = format!(
        "{level}-local: the job asks {} with {each} in one {level}, and none has more than {largest}",
        nodes(wanted)
    );
    Reason::new(constraint, format!("{prefer}, or at most {} in one {level}", nodes(largest)))
}

/// Describes a rule that too few nodes meet because of the jobs that run on them.
pub(super) fn not_met_now(rule: &UnmetRule, spec: &JobSpec) -> String {
    let needs = &spec.needs;
    let each = each(spec);
    match rule {
        UnmetRule::Gpus { nodes, .. } => too_few_now(*nodes, &format!("{each} free"), spec),
        UnmetRule::Alone { nodes } => {
            too_few_now(*nodes, &format!("{each} free and no other job"), spec)
        }
        UnmetRule::Network { nodes } => {
            let rule = if spec.has_fixed_ports() { PORTS_RULE } else { NETWORK_RULE };
            format!("{}; {rule}", too_few_now(*nodes, "room and a free network", spec))
        }
        UnmetRule::CpuMilli { nodes, most } => {
            too_little("CPU", *nodes, &cores(*most), &cores(needs.cpu_milli), spec)
        }
        UnmetRule::MemoryMib { nodes, most } => {
            let wanted = format!("{} MiB", needs.memory_mib);
            too_little("memory", *nodes, &format!("{most} MiB"), &wanted, spec)
        }
        UnmetRule::Group { nodes: largest, wanted, level: topology } => {
            let (level, _) = level(*topology);
            if largest >= wanted {
                return format!(
                    "{level}-local: too few groups of {wanted} nodes in one {level} have {each} free"
                );
            }
            format!(
                "{level}-local: the job asks {} with {each} free in one {level}, and none has more \
                 than {largest}",
                nodes(*wanted)
            )
        }
        UnmetRule::Class { .. }
        | UnmetRule::Attribute { .. }
        | UnmetRule::Platform { .. }
        | UnmetRule::NoGpus { .. }
        | UnmetRule::OneClass { .. }
        | UnmetRule::Proof { .. } => never_met(rule, spec).constraint,
    }
}

fn too_few_now(count: u32, what: &str, spec: &JobSpec) -> String {
    if count == 0 && spec.nodes == 1 {
        return format!("no node has {what}");
    }
    too_few(count, what, spec).constraint
}

/// Only `count` nodes have both the GPUs and `wanted` of the resource free.
fn too_little(resource: &str, count: u32, most: &str, wanted: &str, spec: &JobSpec) -> String {
    if spec.is_cpu_only() {
        let what = format!("{wanted} left for jobs without GPUs");
        return format!("too little {resource}: {}", too_few_now(count, &what, spec));
    }
    let each = each(spec);
    if count > 0 {
        let nodes = too_few_now(count, &format!("{each} free and {wanted} left"), spec);
        return format!("too little {resource}: {nodes}");
    }
    let amount = if most.starts_with("0 ") { "any".into() } else { format!("more than {most}") };
    format!(
        "too little {resource}: of the nodes with {each} free none has {amount} left, the job asks \
         {wanted}"
    )
}

/// Lists the first few names and counts the rest.
pub(crate) fn list(names: &[impl Display]) -> String {
    let named = join(names.iter().take(NAMED_MAX), ", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

pub(super) fn join(items: impl IntoIterator<Item = impl Display>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_formatted_for_people() {
        assert_eq!(money(MicroEuro(2_354_999)), "2.35 €");
        assert_eq!(money(MicroEuro(u64::MAX)), "18446744073709.55 €");
        let spans = [0, 1, 119_000, 120_000, 7_200_000, 90_000_000, 200_000_000];
        let texts = spans.map(|millis| span(Millis(millis)));
        assert_eq!(texts, ["0 s", "1 s", "119 s", "2 min", "2 h 0 min", "25 h 0 min", "2 d 7 h"]);
        assert_eq!(bytes(2_199_023_255_552), "2.1 TB");
        assert_eq!([bytes(999), bytes(1_500_000)], ["999 bytes", "1.5 MB"]);
        assert_eq!([0, 1_500, 96_000, 250].map(cpus), ["0", "1.5", "96", "0.25"]);
    }

    #[test]
    fn a_time_limit_is_rounded_down_to_job_file_units() {
        let most = [1_999, 119_999, 120_000, 7_200_000, 172_800_000, 820_000_000];
        let texts = most.map(|millis| time_limit(Millis(millis)));
        let texts = texts.map(|text| text.split(' ').nth(2).unwrap_or_default().to_string());
        assert_eq!(texts, ["1s", "105s", "105s", "110m", "47h", "9d"]);
    }
}
