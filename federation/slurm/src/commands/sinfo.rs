//! `sinfo`.

use std::collections::BTreeMap;

use super::columns::{self, Field, NO_LETTER, Table, abbreviates, field, or_null};
use super::console::{self, CommandResult};
use super::invocation::Invocation;
use super::node_row::{Machine, MachineState, NodeRow};
use super::selection::allows;
use super::site::{self, Site};
use super::syntax::{self, SlurmCommand};
use crate::getopt::Parsed;
use crate::hostlist::expand_hosts;

pub(super) const COMMAND: SlurmCommand = SlurmCommand {
    name: "sinfo",
    operands: "",
    switches: &[
        "all a",
        "dead d",
        "exact e",
        "hide",
        "list-reasons R",
        "local",
        "long l",
        "noconvert",
        "Node N",
        "noheader h",
        "responding r",
        "summarize s",
    ],
    valued: &["format o", "Format O", "nodes n", "partition p", "sort S", "states t"],
    variables: &["format", "partition", "sort"],
    check: |parsed| table(parsed, &[]).and(states(parsed)).map(drop),
    run,
};

/// The columns that sum up the nodes of a row. Nodes share a row if all other columns are equal.
const SUMMARIES: [&str; 5] = ["NODES", "NODES(A/I)", "NODES(A/I/O/T)", "CPUS(A/I/O/T)", "NODELIST"];
/// The values of `--states`. Some match no node here.
const STATES: &str = "all allocated cloud completing down drained draining drng fail future idle \
    maint mixed planned powered_down reserved resv unknown";
/// The least width of the default columns for the names of partitions and nodes.
const NAME_WIDTH: usize = 9;

const FIELDS: &[Field<NodeRow>] = &[
    field('a', "Available", "AVAIL", |_| "up".into()),
    field('A', "NodeAI", "NODES(A/I)", |row| format!("{}/{}", busy_nodes(row), idle_nodes(row))),
    field('b', "Features_Act", "ACTIVE_FEATURES", |_| or_null("")),
    field('c', "CPUs", "CPUS", |row| first(row).total.cpus.to_string()),
    field('C', "CPUsState", "CPUS(A/I/O/T)", cpu_states),
    field('d', "Disk", "TMP_DISK", |_| "0".into()),
    field('D', "Nodes", "NODES", |row| row.sum(|_| 1).to_string()),
    field('e', "FreeMem", "FREE_MEM", |_| "N/A".into()),
    field('E', "Reason", "REASON", |row| first(row).reason.clone()),
    field('f', "Features", "AVAIL_FEATURES", |_| or_null("")),
    field('F', "NodeAIOT", "NODES(A/I/O/T)", |row| {
        shares(busy_nodes(row), idle_nodes(row), row.sum(|_| 1))
    }),
    field('g', "Groups", "GROUPS", |_| "all".into()),
    field('G', "Gres", "GRES", |row| first(row).gres(first(row).total)),
    field('h', "OverSubscribe", "OVERSUBSCRIBE", |_| "NO".into()),
    field('H', "TimeStamp", "TIMESTAMP", |_| "Unknown".into()),
    field('l', "Time", "TIMELIMIT", |_| "infinite".into()),
    field('L', "DefaultTime", "DEFAULTTIME", |_| "n/a".into()),
    field('m', "Memory", "MEMORY", |row| first(row).total.memory_mib.to_string()),
    field('n', "NodeHost", "HOSTNAMES", |row| first(row).name.clone()),
    field('N', "NodeList", "NODELIST", NodeRow::node_list),
    field('o', "NodeAddr", "NODE_ADDR", |row| first(row).address.clone()),
    field('O', "CPUsLoad", "CPU_LOAD", |_| "N/A".into()),
    field('P', "Partition", "PARTITION", |row| {
        row.partition.clone() + if row.is_default() { "*" } else { "" }
    }),
    field('r', "Root", "ROOT", |_| "no".into()),
    field('R', "PartitionName", "PARTITION", |row| row.partition.clone()),
    field('s', "Size", "JOB_SIZE", |_| "1-infinite".into()),
    field('t', "StateCompact", "STATE", |row| first(row).state.code().into()),
    field('T', "StateLong", "STATE", |row| first(row).state.name().into()),
    field('u', "User", "USER", |_| "Unknown".into()),
    field('w', "Weight", "WEIGHT", |_| "1".into()),
    field('z', "SocketCoreThread", "S:C:T", |row| format!("{}:1:1", first(row).total.cpus)),
    field(NO_LETTER, "AllocMem", "ALLOCMEM", |row| first(row).used.memory_mib.to_string()),
    field(NO_LETTER, "GresUsed", "GRES_USED", |row| first(row).gres(first(row).used)),
];

fn run(parsed: &Parsed, invocation: &Invocation, site: &mut dyn Site) -> CommandResult<()> {
    let states = states(parsed)?;
    let hosts = parsed.value("nodes").map(expand_hosts).transpose()?.unwrap_or_default();
    let mut machines = Machine::all(&site::describe(site)?.nodes);
    machines.retain(|it| allows(&hosts, &it.name) || allows(&hosts, &it.address));
    machines.retain(|machine| is_selected(machine.state, &states, parsed));
    let partitions = NodeRow::partitions(&machines, syntax::list(parsed, "partition")?);
    let table = table(parsed, &partitions)?;
    let mut rows: Vec<NodeRow> = partitions.into_iter().flat_map(split).collect();
    if parsed.has("Node") {
        rows.sort_by(|a, b| first(a).order(first(b)));
    } else {
        rows = merge(rows, &table);
    }
    if let Some(keys) = parsed.value("sort") {
        columns::sort(&mut rows, keys, FIELDS)?;
    }
    let has_header = !parsed.has("noheader");
    if has_header && parsed.has("long") {
        console::print(&invocation.calendar().heading())?;
    }
    console::print(&table.text(&rows, has_header))
}

fn table(parsed: &Parsed, partitions: &[NodeRow]) -> Result<Table<NodeRow>, String> {
    let partition = partitions.iter().map(|it| it.partition.len()).fold(NAME_WIDTH, usize::max);
    let machines = partitions.iter().flat_map(|it| &it.machines);
    let node = machines.map(|it| it.name.len()).fold(NAME_WIDTH, usize::max);
    let default = match (parsed.has("Node"), parsed.has("long")) {
        _ if parsed.has("summarize") => format!("%{partition}P %.5a %.10l %.16F %N"),
        _ if parsed.has("list-reasons") => "%20E %9u %19H %N".into(),
        (true, true) => {
            format!("%{node}N %.6D %.{partition}P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E")
        }
        (true, false) => format!("%{node}N %.6D %.{partition}P %6t"),
        (false, true) => format!("%{partition}P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N"),
        (false, false) => format!("%{partition}P %.5a %.10l %.6D %.6t %N"),
    };
    syntax::table(parsed, &default, FIELDS)
}

fn states(parsed: &Parsed) -> Result<Vec<String>, String> {
    let words = syntax::list(parsed, "states")?;
    match words.iter().find(|word| !STATES.split(' ').any(|state| abbreviates(word, state))) {
        Some(word) => Err(format!("Invalid node state: {word}; the states are {STATES}")),
        None if words.iter().any(|word| word.eq_ignore_ascii_case("all")) => Ok(Vec::new()),
        None => Ok(words),
    }
}

fn is_selected(state: MachineState, words: &[String], parsed: &Parsed) -> bool {
    let excluding_option = if state == MachineState::Down { "responding" } else { "dead" };
    if parsed.has(excluding_option) || (parsed.has("list-reasons") && state.takes_jobs()) {
        return false;
    }
    let mut names = state.flags().split('+').skip(1).chain([state.name(), state.code()]);
    words.is_empty() || names.any(|name| words.iter().any(|word| abbreviates(word, name)))
}

fn split(NodeRow { partition, machines }: NodeRow) -> impl Iterator<Item = NodeRow> {
    machines.into_iter().map(move |it| NodeRow { partition: partition.clone(), machines: vec![it] })
}

/// Merges rows of one machine each. A machine of several partitions counts once in a merged row.
fn merge(rows: Vec<NodeRow>, table: &Table<NodeRow>) -> Vec<NodeRow> {
    let mut merged: Vec<NodeRow> = Vec::new();
    let mut positions = BTreeMap::new();
    for row in rows {
        let columns = table.columns.iter().filter(|column| !SUMMARIES.contains(&column.title));
        let key: Vec<String> = columns.map(|column| (column.value)(&row)).collect();
        let position = *positions.entry(key).or_insert(merged.len());
        match merged.get_mut(position) {
            Some(earlier) => earlier.machines.extend(row.machines),
            None => merged.push(row),
        }
    }
    for row in &mut merged {
        row.machines.sort_by(Machine::order);
        row.machines.dedup_by(|a, b| a.name == b.name);
    }
    merged
}

fn first(row: &NodeRow) -> &Machine {
    &row.machines[0]
}

fn busy_nodes(row: &NodeRow) -> u64 {
    row.sum(|it| it.state.is_busy().into())
}

fn idle_nodes(row: &NodeRow) -> u64 {
    row.sum(|it| (it.state.takes_jobs() && !it.state.is_busy()).into())
}

fn cpu_states(row: &NodeRow) -> String {
    let idle = row.sum(|it| if it.state.takes_jobs() { it.total.cpus - it.used.cpus } else { 0 });
    shares(row.sum(|it| it.used.cpus), idle, row.sum(|it| it.total.cpus))
}

fn shares(allocated: u64, idle: u64, total: u64) -> String {
    format!("{allocated}/{idle}/{}/{total}", total - allocated - idle)
}
