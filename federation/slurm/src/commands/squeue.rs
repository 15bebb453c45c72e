//! `squeue`.

use specs::wire::script_jobs::ScriptState;

use super::columns::{self, Field, NO_LETTER, Table, field, or_null};
use super::console::{self, CommandError, CommandResult};
use super::invocation::Invocation;
use super::job_row::{JobRow, fold_pending, state_code};
use super::selection::{self, Selection};
use super::site::Site;
use super::syntax::{self, SlurmCommand};
use super::times::{or_unlimited, short_duration};
use crate::getopt::Parsed;

pub(super) const COMMAND: SlurmCommand = SlurmCommand {
    name: "squeue",
    operands: "",
    switches: &["all a", "array r", "hide", "local", "long l", "me", "noheader h", "start"],
    valued: &[
        "account A",
        "format o",
        "Format O",
        "jobs j",
        "name n",
        "nodelist nodes w",
        "partition p",
        "qos q",
        "reservation R",
        "sort S",
        "state states t",
        "user users u",
    ],
    variables: &["account", "format", "Format", "partition", "qos", "sort"],
    check: |parsed| table(parsed).and(selection::states(parsed)).map(drop),
    run,
};

const DEFAULT_FORMAT: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const LONG_FORMAT: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";
const START_FORMAT: &str = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R";
const DEFAULT_ORDER: &str = "P,t,-p";

const FIELDS: &[Field<JobRow>] = &[
    field('a', "Account", "ACCOUNT", |row| or_null(&row.shared.cluster.account)),
    field('A', "JobID", "JOBID", |row| row.job.number.to_string()),
    field('b', "tres-per-node", "TRES_PER_NODE", JobRow::gres),
    field('B', "BatchHost", "EXEC_HOST", JobRow::batch_host),
    field('c', "MinCpus", "MIN_CPUS", |row| row.cpus_per_node().to_string()),
    field('C', "NumCPUs", "CPUS", |row| row.cpus().to_string()),
    field('D', "NumNodes", "NODES", |row| row.nodes().to_string()),
    field('e', "EndTime", "END_TIME", |row| {
        row.end_time(row.started_at().map_or("N/A", |_| "NONE"))
    }),
    field('E', "Dependency", "DEPENDENCY", |row| or_null(&row.dependency())),
    field('f', "Feature", "FEATURES", |row| or_null(&row.shared.cluster.constraint)),
    field('F', "ArrayJobID", "ARRAY_JOB_ID", |row| row.array_number().to_string()),
    field('i', "JobArrayID", "JOBID", JobRow::id),
    field('j', "Name", "NAME", JobRow::name),
    field('k', "Comment", "COMMENT", |row| or_null(&row.shared.script.comment)),
    field('K', "ArrayTaskID", "ARRAY_TASK_ID", JobRow::index_text),
    field('l', "TimeLimit", "TIME_LIMIT", |row| or_unlimited(row.time_limit(), short_duration)),
    field('L', "TimeLeft", "TIME_LEFT", |row| or_unlimited(row.time_left(), short_duration)),
    field('m', "MinMemory", "MIN_MEMORY", JobRow::memory_per_node),
    field('M', "TimeUsed", "TIME", |row| short_duration(row.elapsed())),
    field('n', "ReqNodes", "REQ_NODES", |row| row.passed("nodelist")),
    field('N', "NodeList", "NODELIST", JobRow::node_list),
    field('o', "Command", "COMMAND", |row| or_null(&row.shared.script.path)),
    field('p', "Priority", "PRIORITY", |row| row.shared.spec.priority.to_string()),
    field('P', "Partition", "PARTITION", JobRow::partition),
    field('q', "QOS", "QOS", JobRow::qos),
    field('Q', "PriorityLong", "PRIORITY", |row| row.shared.spec.priority.to_string()),
    field('r', "Reason", "REASON", JobRow::reason),
    field('R', "ReasonList", "NODELIST(REASON)", nodes_or_reason),
    field('S', "StartTime", "START_TIME", |row| row.start_time("N/A")),
    field('t', "StateCompact", "ST", |row| state_code(row.job.state).into()),
    field('T', "State", "STATE", JobRow::state),
    field('u', "UserName", "USER", |row| row.shared.user.clone()),
    field('v', "Reservation", "RESERVATION", |row| or_null(&row.reservation())),
    field('V', "SubmitTime", "SUBMIT_TIME", JobRow::submit_time),
    field('W', "Licenses", "LICENSES", |row| or_null(&row.passed("licenses"))),
    field('x', "ExcNodes", "EXC_NODES", |row| row.passed("exclude")),
    field('Y', "SchedNodes", "SCHEDNODES", |_| or_null("")),
    field('Z', "WorkDir", "WORK_DIR", |row| row.shared.spec.workdir.clone()),
    field(NO_LETTER, "Gres", "TRES_PER_NODE", JobRow::gres),
    field(NO_LETTER, "NumTasks", "TASKS", |row| row.tasks().to_string()),
    field(NO_LETTER, "RestartCnt", "RESTART_COUNT", |row| row.restarts().to_string()),
    field(NO_LETTER, "StdErr", "STDERR", JobRow::stderr),
    field(NO_LETTER, "StdOut", "STDOUT", JobRow::stdout),
    field(NO_LETTER, "tres", "TRES_ALLOC", |row| row.tres().join(",")),
    field(NO_LETTER, "tres-alloc", "TRES_ALLOC", |row| row.tres().join(",")),
];

fn run(parsed: &Parsed, invocation: &Invocation, site: &mut dyn Site) -> CommandResult<()> {
    let mut table = table(parsed)?;
    let numbers = selection::numbers(&syntax::values(parsed, "jobs"), invocation)?;
    let mut selection = Selection::of_options(numbers.clone(), parsed, invocation)?;
    if parsed.has("start") && !parsed.has("state") {
        selection.query.states.push(ScriptState::Pending);
    }
    if selection.query.states.iter().any(|state| state.is_terminal()) {
        selection = selection.with_recently_ended(invocation);
    }
    let mut rows = selection.list(invocation, site)?.rows;
    if rows.is_empty() && numbers.len() == 1 {
        let known = Selection::of_numbers(numbers).with_recently_ended(invocation);
        if known.list(invocation, site)?.rows.is_empty() {
            return Err(CommandError::unknown_job());
        }
    }
    if !parsed.has("array") {
        fold_pending(&mut rows);
    }
    columns::sort(&mut rows, parsed.value("sort").unwrap_or(DEFAULT_ORDER), FIELDS)?;
    table.fit_ids(&rows);
    let has_header = !parsed.has("noheader");
    if has_header && parsed.has("long") {
        console::print(&invocation.calendar().heading())?;
    }
    console::print(&table.text(&rows, has_header))
}

fn table(parsed: &Parsed) -> Result<Table<JobRow>, String> {
    let default = match (parsed.has("start"), parsed.has("long")) {
        (true, _) => START_FORMAT,
        (false, true) => LONG_FORMAT,
        (false, false) => DEFAULT_FORMAT,
    };
    syntax::table(parsed, default, FIELDS)
}

fn nodes_or_reason(row: &JobRow) -> String {
    match row.job.state {
        ScriptState::Pending
        | ScriptState::Failed
        | ScriptState::Timeout
        | ScriptState::OutOfMemory => format!("({})", row.reason()),
        ScriptState::Running
        | ScriptState::Completing
        | ScriptState::Completed
        | ScriptState::Cancelled
        | ScriptState::NodeFail
        | ScriptState::Preempted => row.node_list(),
    }
}
