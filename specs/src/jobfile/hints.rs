//! Hints for fields and short forms that people know from other systems. Following a hint must keep the author's meaning.

use alloc::format;
use alloc::string::{String, ToString};

/// A mapping of a job file, recognised by two of its fields, with hints for names that it does not have.
struct Section {
    fields: [&'static str; 2],
    hints: &'static [(&'static [&'static str], &'static str)],
}

const RETRIES: &str = "write `spec.retry: {max: N, on: [exit, node, lease]}`; without `exit`, a program that fails is \
                       not started again";
const ATTEMPTS: &str = "write `spec.retry: {max: N, on: [exit, node, lease]}`, where N is one less, because it does not \
                        count the first attempt";
const TASKS: &str = "this counts the tasks of all nodes: write `spec.replicas: {nodes: N, tasksPerNode: M}`, where N × M \
                     is that number";
const ARRAY: &str = "for independent runs write `spec.array: {count: COMPLETIONS, maxRunning: PARALLELISM}`; processes \
                     that must start together are a gang of `spec.replicas.nodes`";
const ELASTIC: &str = "write `spec.replicas: {nodes: MOST, min: FEWEST}`";
const ARGUMENTS: &str = "write them behind the program: `spec.run.command: [program, argument]`";
const CONTAINER: &str = "write `spec.run.image`";
const MOUNTS: &str = "write `spec.run.mounts: [\"/path/on/node:/path/in/container\"]`";

const SECTIONS: &[Section] = &[
    Section {
        fields: ["run", "replicas"],
        hints: &[
            (&["name", "jobname"], "write `metadata.name`"),
            (&["nodes", "numnodes"], "write `spec.replicas.nodes`"),
            (&["elastic", "elasticpolicy", "minnodes", "maxnodes"], ELASTIC),
            (&["ntasks", "tasks"], TASKS),
            (&["ntaskspernode", "taskspernode"], "write `spec.replicas.tasksPerNode`"),
            (&["completions", "parallelism"], ARRAY),
            (
                &["gpus", "gpu", "gres"],
                "write `spec.resources.gpus.count`, which counts the GPUs of each node",
            ),
            (&["cpus", "cpu"], "write `spec.resources.cpus`, which counts the cores of each node"),
            (&["memory", "mem"], "write `spec.resources.memory`, which is the memory of each node"),
            (&["disk"], "write `spec.resources.disk`, which limits the work folder on each node"),
            (
                &["partition"],
                "write `spec.placement.attributes` to select nodes, and `spec.account` for the \
                 account to charge",
            ),
            (
                &["queue"],
                "write `spec.account` for the account to charge, and `spec.priority` for the \
                 priority",
            ),
            (&["nodeselector"], "write `spec.placement.attributes`"),
            (&["command"], "write `spec.run.command`"),
            (&["args"], ARGUMENTS),
            (&["secret", "secrets"], "write `spec.secrets`, a list of names"),
            (&["env", "envs"], "write `spec.run.env`"),
            (
                &["timelimit", "timeout", "walltime"],
                "write `spec.time.limit`, which applies to each attempt",
            ),
            (&["backofflimit", "retries", "maxretries", "maxrestarts"], RETRIES),
            (&["attempts", "maxattempts"], ATTEMPTS),
            (
                &["restartpolicy"],
                "for `OnFailure` write `spec.retry: {on: [exit, node, lease]}`; by default a job is started again only \
                 when its node is lost",
            ),
            (
                &["requeue"],
                "by default a job is started again when its node is lost, and `spec.retry: {max: 0}` prevents that; to \
                 restart a program that fails write `spec.retry: {on: [exit, node, lease]}`",
            ),
            (&["image", "container", "containers"], CONTAINER),
            (&["mounts", "volumes", "volumemounts"], MOUNTS),
        ],
    },
    Section {
        fields: ["nodes", "tasksPerNode"],
        hints: &[
            (&["ntasks", "tasks"], TASKS),
            (&["completions", "parallelism"], ARRAY),
            (&["max", "maxnodes", "maxreplicas", "minnodes", "minreplicas"], ELASTIC),
        ],
    },
    Section {
        fields: ["max", "on"],
        hints: &[
            (&["backofflimit", "count", "limit", "retries", "maxretries"], RETRIES),
            (&["attempts", "maxattempts"], ATTEMPTS),
        ],
    },
    Section {
        fields: ["command", "workdir"],
        hints: &[
            (&["args"], ARGUMENTS),
            (
                &["commands"],
                "write the lines below `command: |`, with `set -e` as the first line to stop at the first failure",
            ),
            (&["container", "containerimage"], CONTAINER),
            (&["volumes", "volumemounts", "binds", "containermounts"], MOUNTS),
            (&["entrypoint"], "write `spec.run.command`, which replaces the entry point"),
            (
                &["imagepullpolicy"],
                "a tag is resolved for each attempt, and a digest is pulled once",
            ),
            (&["imagepullsecrets"], "store the login with `federation registry login`"),
            (&["shmsize"], "`/dev/shm` is as large as `spec.resources.memory`"),
        ],
    },
    Section {
        fields: ["sites", "exclusive"],
        hints: &[(
            &["excludes", "excluded", "excludenodes", "excludesites"],
            "name nodes in `exclude`, or the allowed sites in `sites`",
        )],
    },
];

/// What to write in place of a field that is not among the `known` ones of its mapping.
pub(super) fn for_unknown_field(field: &str, known: &[&str]) -> Option<&'static str> {
    let name = field.replace(['_', '-'], "").to_ascii_lowercase();
    let section = SECTIONS.iter().find(|it| has_all(known, it.fields))?;
    let found = section.hints.iter().find(|(names, _)| names.contains(&name.as_str()));
    found.map(|(_, hint)| *hint)
}

/// What to write in place of a single value where a mapping with these fields is expected.
pub(super) fn for_single_value(fields: &[&str], value: &str) -> String {
    let known = fields.join(", ");
    if let Some(hint) = array_range(fields, value).or_else(|| sbatch_signal(fields, value)) {
        return hint;
    }
    if has_all(fields, ["count", "model"]) {
        return format!("write `{}`; known there: {known}", gpus(value));
    }
    if has_all(fields, ["max", "on"]) {
        return RETRIES.replace("max: N", &format!("max: {value}"));
    }
    if has_all(fields, ["nodes", "tasksPerNode"]) {
        return format!(
            "write `{{nodes: {value}}}` for a gang that starts together, or `spec.array.count` for independent copies"
        );
    }
    if has_all(fields, ["command", "workdir"]) {
        return format!("move the text to `command:` below `run`; known there: {known}");
    }
    match fields.first() {
        // The first field is what most people mean by a single value: `array: 10`.
        Some(first) if !["apiVersion", "sameDomain"].contains(first) => {
            format!("write `{{{first}: {value}}}`; known there: {known}")
        }
        Some(_) | None => format!("known there: {known}"),
    }
}

fn has_all(fields: &[&str], wanted: [&str; 2]) -> bool {
    wanted.iter().all(|name| fields.contains(name))
}

/// The mapping for `2`, `0.5`, `H100`, `H100:8` and Slurm's `gpu:h100:8`.
fn gpus(value: &str) -> String {
    let value = value.strip_prefix("gpu:").unwrap_or(value);
    if let Some(digits) = value.strip_prefix("0.").filter(|it| it.parse::<u64>().is_ok()) {
        return format!("{{milli: {}}}", format!("{digits:0<3.3}").trim_start_matches('0'));
    }
    match value.split_once(':') {
        Some((model, count)) => format!("{{model: {model}, count: {count}}}"),
        None if value.parse::<u64>().is_ok() => format!("{{count: {value}}}"),
        None => format!("{{model: {value}}}"),
    }
}

/// The right form of `B:USR1@300`, as `sbatch --signal` has it.
fn sbatch_signal(fields: &[&str], value: &str) -> Option<String> {
    let is_signal = fields.contains(&"name") && fields.contains(&"before");
    let (name, seconds) = value.split_once('@').filter(|_| is_signal)?;
    let name = name.rsplit(':').next().unwrap_or(name);
    Some(format!("write `{{name: {name}, before: {seconds}s}}`"))
}

/// The right form of `0-9%2`, or a list of elements, as other systems name those of an array.
fn array_range(fields: &[&str], value: &str) -> Option<String> {
    let is_array = fields.first() == Some(&"count") && fields.contains(&"maxRunning");
    let (range, together) = match value.split_once('%') {
        Some((range, together)) => (range, Some(together)),
        None => (value, None),
    };
    let is_range = range.contains(['-', ',', ':'])
        && range.chars().all(|c| c.is_ascii_digit() || "-,:".contains(c));
    if !is_array || !(is_range || together.is_some()) {
        return None;
    }
    let ends = range.split_once('-').and_then(|(first, last)| {
        let count = last.parse::<u64>().ok()?.checked_sub(first.parse().ok()?)?.checked_add(1)?;
        Some((first, count))
    });
    let count = ends.map(|(_, count)| count).or_else(|| range.parse().ok());
    let of = count.map_or_else(|| "N".into(), |count| count.to_string());
    let most = together.map(|most| format!(", maxRunning: {most}")).unwrap_or_default();
    let numbered = match ends {
        Some(("0", _)) => "",
        Some(_) | None => "; the elements are numbered from 0 on, as `SPILLWAY_ARRAY_INDEX` says",
    };
    Some(format!("write `{{count: {of}{most}}}`{numbered}"))
}
