//! Constraints and numbers as people say them.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use specs::job::{JobFeature, JobSpec, TopologyLevel};
use specs::unit::{MicroEuro, Millis};

use crate::leader::placement::feasibility::UnmetRule;

/// The remedy for a job feature that nodes do not support.
const UPGRADE: &str = "upgraded agents and controllers, then `federation upgrade finalize`";

/// Most names of one list.
const NAMED_MAX: usize = 8;

/// The constraint, and the change that would lift it.
pub(crate) type Reason = (String, String);

/// Euros and cents.
pub(crate) fn money(sum: MicroEuro) -> String {
    let cents = sum.0.saturating_add(5_000) / 10_000;
    alloc::format!("{}.{:02} €", cents / 100, cents % 100)
}

/// A span in the two units that matter.
pub(crate) fn span(span: Millis) -> String {
    let seconds = span.0.div_ceil(1_000);
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    let days = seconds / 86_400;
    match seconds {
        0..120 => alloc::format!("{seconds} s"),
        120..7_200 => alloc::format!("{minutes} min"),
        7_200..172_800 => alloc::format!("{hours} h {} min", minutes % 60),
        _ => alloc::format!("{days} d {} h", hours % 24),
    }
}

/// A time limit that would do, as it is written in a job file: less than `most` by the time in which
/// somebody can set it.
pub(crate) fn time_limit(most: Millis) -> String {
    let margin = (most.0 / 8).clamp((most.0 / 2).min(10_000), 600_000);
    let most = Millis(most.0 - margin);
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m")];
    let unit = units.into_iter().find(|(unit, _)| most.0 >= 2 * unit);
    let (unit, name) = unit.unwrap_or((1_000, "s"));
    alloc::format!("spec.time.limit of {}{name} at most", most.0 / unit)
}

/// As much as people say of it: `2.1 TB`.
pub(crate) fn bytes(count: u64) -> String {
    let units = [(1_000_000_000_000, "TB"), (1_000_000_000, "GB"), (1_000_000, "MB")];
    let large = units.into_iter().find(|(unit, _)| count >= *unit);
    let Some((unit, name)) = large else { return alloc::format!("{count} bytes") };
    let tenths = count / (unit / 10);
    alloc::format!("{}.{} {name}", tenths / 10, tenths % 10)
}

/// CPUs as a job file counts them: `1.5`.
pub(super) fn cpus(milli: u32) -> String {
    let whole = milli / 1_000;
    let rest = milli % 1_000;
    let text = alloc::format!("{whole}.{rest:03}");
    text.trim_end_matches('0').trim_end_matches('.').to_string()
}

/// `1 CPU`, `1.5 CPUs`.
fn cores(milli: u32) -> String {
    alloc::format!("{} {}", cpus(milli), if milli == 1_000 { "CPU" } else { "CPUs" })
}

/// The classes that the job asks for.
pub(super) fn wanted_classes(spec: &JobSpec) -> String {
    let wanted: Vec<String> = spec.gpu_classes.iter().map(ToString::to_string).collect();
    if wanted.is_empty() { "any class".into() } else { wanted.join(" or ") }
}

/// `1 node`, `3 nodes`.
pub(crate) fn nodes(count: u32) -> String {
    if count == 1 { "1 node".into() } else { alloc::format!("{count} nodes") }
}

/// A hall, rack or domain, and the field of a job file that asks for one.
fn level(level: TopologyLevel) -> (&'static str, &'static str) {
    match level {
        TopologyLevel::Hall => ("hall", "sameHall"),
        TopologyLevel::Rack => ("rack", "sameRack"),
        TopologyLevel::Domain => ("NVLink domain", "sameDomain"),
    }
}

/// `1 GPU`, `8 GPUs of h100`: of the classes that the job names.
pub(crate) fn gpus(count: u32, spec: &JobSpec) -> String {
    let gpus = if count == 1 { "GPU" } else { "GPUs" };
    if spec.gpu_classes.is_empty() {
        return alloc::format!("{count} {gpus}");
    }
    alloc::format!("{count} {gpus} of {}", wanted_classes(spec))
}

/// The GPUs that the job asks of each node: `8 GPUs`, or a part of one.
fn each(spec: &JobSpec) -> String {
    match spec.needs.gpu_milli {
        0 => gpus(spec.gpus_per_node.0, spec),
        milli => alloc::format!("{} of a GPU", cpus(milli)),
    }
}

/// `nodes with GPUs of h100 and nic=ib`: what is said of other nodes as well need not be true.
fn among(spec: &JobSpec, attributes: usize) -> String {
    let class =
        (!spec.gpu_classes.is_empty()).then(|| alloc::format!("GPUs of {}", wanted_classes(spec)));
    let named = spec.needs.attributes.iter().take(attributes);
    let named = named.map(|(name, value)| alloc::format!("{name}={value}"));
    let all: Vec<String> = class.into_iter().chain(named).collect();
    if all.is_empty() { String::new() } else { alloc::format!(" with {}", all.join(" and ")) }
}

/// No node with GPUs of the job's classes has the attribute.
pub(crate) fn has_no_attribute(spec: &JobSpec, attribute: &str) -> Reason {
    let name = attribute.split('=').next().unwrap_or_default();
    if let Some(feature) = JobFeature::of_attribute(name) {
        return (alloc::format!("no node supports {}", feature.field()), UPGRADE.into());
    }
    let before = spec.needs.attributes.keys().position(|it| it == name).unwrap_or(0);
    (
        alloc::format!("no node{} has the attribute {attribute}", among(spec, before)),
        "another spec.placement.attributes".into(),
    )
}

pub(crate) fn has_no_class(spec: &JobSpec) -> Reason {
    (alloc::format!("has no GPU of {}", wanted_classes(spec)), "another GPU class".into())
}

/// `1 node has`, `2 nodes with GPUs of h100 have`, `no node has`.
fn have(count: u32, with: &str) -> String {
    match count {
        0 => alloc::format!("no node{with} has"),
        1 => alloc::format!("1 node{with} has"),
        _ => alloc::format!("{count} nodes{with} have"),
    }
}

/// A rule that too few nodes keep, although some do.
fn too_few(count: u32, what: &str, spec: &JobSpec) -> Reason {
    too_few_of(count, "", what, spec)
}

fn too_few_of(count: u32, with: &str, what: &str, spec: &JobSpec) -> Reason {
    let asked = nodes(spec.nodes);
    let constraint = alloc::format!("{} {what}, the job asks {asked}", have(count, with));
    (constraint, alloc::format!("at most {} per job", nodes(count)))
}

fn too_few_support(nodes: u32, candidates: &str, feature: JobFeature, spec: &JobSpec) -> Reason {
    let support = alloc::format!("support for {}", feature.field());
    let (constraint, _) = too_few_of(nodes, candidates, &support, spec);
    (constraint, UPGRADE.into())
}

/// The rule that keeps a job from a site's nodes even if nothing ran there.
pub(crate) fn lack(lack: &UnmetRule, spec: &JobSpec) -> Reason {
    let needs = &spec.needs;
    // Only of nodes that keep the other rules can it be said what the largest has.
    let is_of_all =
        spec.gpus_per_node.0 <= 1 && needs.attributes.is_empty() && spec.gpu_classes.is_empty();
    let largest = |has: String, asked: String| {
        let of =
            if is_of_all { "the largest node" } else { "the largest node that would do otherwise" };
        alloc::format!("{of} has {has}, the job asks {asked}")
    };
    match lack {
        UnmetRule::Class { nodes: 0 } => has_no_class(spec),
        UnmetRule::Class { nodes } => {
            too_few(*nodes, &alloc::format!("GPUs of {}", wanted_classes(spec)), spec)
        }
        UnmetRule::Attribute { nodes: 0, name, value } => {
            has_no_attribute(spec, &alloc::format!("{name}={value}"))
        }
        UnmetRule::Attribute { nodes, name, value } => {
            let before = needs.attributes.keys().position(|it| it == name).unwrap_or(0);
            let candidates = among(spec, before);
            if let Some(feature) = JobFeature::of_attribute(name) {
                return too_few_support(*nodes, &candidates, feature, spec);
            }
            too_few_of(*nodes, &candidates, &alloc::format!("the attribute {name}={value}"), spec)
        }
        UnmetRule::OneClass { nodes } => too_few(*nodes, "GPUs of one class alone", spec),
        UnmetRule::Gpus { nodes: 0, most, is_mixed } => of_gpus(*most, *is_mixed, spec),
        UnmetRule::Gpus { nodes, .. } => too_few(*nodes, &each(spec), spec),
        UnmetRule::Proof { .. } => (
            "its GPUs were only declared: nothing can burn them in, so they never have a proof"
                .into(),
            "no spec.health, or agents that find GPUs by their driver".into(),
        ),
        UnmetRule::Alone { nodes } => too_few(*nodes, "no other job", spec),
        UnmetRule::CpuMilli { nodes: 0, most } => {
            let most = cores(*most);
            let asked = cpus(needs.cpu_milli);
            let change = alloc::format!("at most {most} per node");
            (largest(most, asked), change)
        }
        UnmetRule::CpuMilli { nodes, .. } => too_few(*nodes, &cores(needs.cpu_milli), spec),
        UnmetRule::MemoryMib { nodes: 0, most } => {
            let has = alloc::format!("{most} MiB of memory");
            let change = alloc::format!("at most {most} MiB of memory per node");
            (largest(has, alloc::format!("{} MiB", needs.memory_mib)), change)
        }
        UnmetRule::MemoryMib { nodes, .. } => {
            too_few(*nodes, &alloc::format!("{} MiB of memory", needs.memory_mib), spec)
        }
        UnmetRule::Group { nodes, wanted, level } => {
            group_too_small(*level, (*nodes, *wanted), spec)
        }
    }
}

/// No node has as many GPUs as the job asks for.
fn of_gpus(most: u32, is_mixed: bool, spec: &JobSpec) -> Reason {
    let of = if is_mixed && spec.gpu_classes.is_empty() { " of one class" } else { "" };
    let with = JobSpec { gpu_classes: Vec::new(), ..spec.clone() };
    let constraint = alloc::format!(
        "its largest node{} has {}{of}, the job asks {} x {}",
        among(&with, usize::MAX),
        gpus(most, spec),
        spec.nodes,
        gpus(spec.gpus_per_node.0, &with),
    );
    (constraint, alloc::format!("at most {} per node", gpus(most, &with)))
}

fn group_too_small(vicinity: TopologyLevel, (there, wanted): (u32, u32), spec: &JobSpec) -> Reason {
    let (level, field) = level(vicinity);
    let prefer = alloc::format!("`{field}: prefer`");
    if there == 0 {
        let constraint = alloc::format!("no node that would do says in which {level} it stands");
        return (constraint, alloc::format!("{prefer}, or agents with --topology"));
    }
    let each = each(spec);
    if there >= wanted {
        let constraint = alloc::format!(
            "{level}-local: has too few groups of {wanted} nodes with {each} in one {level} for {}",
            nodes(spec.nodes)
        );
        return (constraint, prefer);
    }
    let constraint = alloc::format!(
        "{level}-local: the job asks {} with {each} in one {level}, and none has more than {there}",
        nodes(wanted)
    );
    (constraint, alloc::format!("{prefer}, or at most {} in one {level}", nodes(there)))
}

/// The shortage at present of what the job needs.
pub(crate) fn busy(lack: &UnmetRule, spec: &JobSpec) -> String {
    let needs = &spec.needs;
    let each = each(spec);
    let asked = nodes(spec.nodes);
    let of_several = |count: u32, what: String| {
        if count == 0 && spec.nodes == 1 {
            alloc::format!("no node has {what}")
        } else {
            alloc::format!("{} {what}, the job asks {asked}", have(count, ""))
        }
    };
    let beside = |what: &str, count: u32, (most, wanted): (String, String)| {
        if count == 0 && most.starts_with("0 ") {
            alloc::format!(
                "too little {what}: of the nodes with {each} free none has any left, the job asks {wanted}"
            )
        } else if count == 0 {
            alloc::format!(
                "too little {what}: of the nodes with {each} free none has more than {most} left, the \
                 job asks {wanted}"
            )
        } else {
            let said = of_several(count, alloc::format!("{each} free and {wanted} left"));
            alloc::format!("too little {what}: {said}")
        }
    };
    match lack {
        UnmetRule::Gpus { nodes, .. } => of_several(*nodes, alloc::format!("{each} free")),
        UnmetRule::Alone { nodes } => {
            of_several(*nodes, alloc::format!("{each} free and no other job"))
        }
        UnmetRule::CpuMilli { nodes, most } => {
            beside("CPU", *nodes, (cores(*most), cores(needs.cpu_milli)))
        }
        UnmetRule::MemoryMib { nodes, most } => {
            let said = |mib: u32| alloc::format!("{mib} MiB");
            beside("memory", *nodes, (said(*most), said(needs.memory_mib)))
        }
        UnmetRule::Group { nodes: there, wanted, level: vicinity } => {
            let (level, _) = level(*vicinity);
            if there >= wanted {
                return alloc::format!(
                    "{level}-local: too few groups of {wanted} nodes in one {level} have {each} free"
                );
            }
            alloc::format!(
                "{level}-local: the job asks {} with {each} free in one {level}, and none has more \
                 than {there}",
                nodes(*wanted)
            )
        }
        UnmetRule::Class { .. }
        | UnmetRule::Attribute { .. }
        | UnmetRule::OneClass { .. }
        | UnmetRule::Proof { .. } => self::lack(lack, spec).0,
    }
}

/// Names one after the other, the first few.
pub(crate) fn list(names: &[String]) -> String {
    let named = names.iter().take(NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => alloc::format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_said_as_people_say_them() {
        assert_eq!(money(MicroEuro(2_354_999)), "2.35 €");
        assert_eq!(money(MicroEuro(u64::MAX)), "18446744073709.55 €");
        let spans = [0, 1, 119_000, 120_000, 7_200_000, 90_000_000, 200_000_000];
        let said = spans.map(|millis| span(Millis(millis)));
        assert_eq!(said, ["0 s", "1 s", "119 s", "2 min", "2 h 0 min", "25 h 0 min", "2 d 7 h"]);
        assert_eq!(bytes(2_199_023_255_552), "2.1 TB");
        assert_eq!([bytes(999), bytes(1_500_000)], ["999 bytes", "1.5 MB"]);
        assert_eq!([0, 1_500, 96_000, 250].map(cpus), ["0", "1.5", "96", "0.25"]);
    }

    #[test]
    fn a_time_limit_is_rounded_down_to_what_a_job_file_takes() {
        let most = [1_999, 119_999, 120_000, 7_200_000, 172_800_000, 820_000_000];
        let said = most.map(|millis| time_limit(Millis(millis)));
        let said = said.map(|text| text.split(' ').nth(2).unwrap_or_default().to_string());
        assert_eq!(said, ["1s", "105s", "105s", "110m", "47h", "9d"]);
    }
}
