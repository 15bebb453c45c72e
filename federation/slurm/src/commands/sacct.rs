//! `sacct`. The site records jobs, but not the steps of `srun`.

use std::collections::BTreeSet;

use specs::job::script_number::ScriptNumber;
use specs::unit::Timestamp;
use specs::wire::script_jobs::ScriptState;

use super::columns::{AccountingField, Table, accounting_field as field, or};
use super::console::{self, CommandResult};
use super::invocation::Invocation;
use super::job_row::{JobRow, fold_pending};
use super::selection::{self, Selection};
use super::site::Site;
use super::syntax::{self, SlurmCommand};
use super::times::{long_duration, or_unlimited};
use crate::getopt::Parsed;
use crate::hostlist;

pub(super) const COMMAND: SlurmCommand = SlurmCommand {
    name: "sacct",
    operands: "",
    switches: &[
        "allclusters L",
        "allocations X",
        "allusers a",
        "array",
        "brief b",
        "helpformat e",
        "local",
        "long l",
        "noheader n",
        "parsable p",
        "parsable2 P",
    ],
    valued: &[
        "account accounts A",
        "delimiter",
        "endtime E",
        "format fields o",
        "jobs j",
        "name",
        "nodelist N",
        "partition r",
        "qos q",
        "starttime S",
        "state s",
        "user uid u",
    ],
    variables: &["format"],
    check: |parsed| table(parsed).and(selection::states(parsed)).map(drop),
    run,
};

const DEFAULT_FORMAT: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";
const BRIEF_FORMAT: &str = "JobID,State,ExitCode";
const LONG_FORMAT: &str = "JobID,JobIDRaw,JobName,Partition,NTasks,AllocCPUS,Elapsed,\
    State,ExitCode,ReqMem,ReqTRES,AllocTRES";

/// An abbreviation selects the first field that it matches.
const FIELDS: &[AccountingField<JobRow>] = &[
    field("Account", 10, |row| row.shared.cluster.account.clone()),
    field("AllocCPUS", 10, |row| row.cpus().to_string()),
    field("AllocNodes", 10, |row| row.hosts().len().to_string()),
    field("AllocTRES", 10, |row| row.started_at().map(|_| tres(row)).unwrap_or_default()),
    field("Comment", 14, |row| of_job(row, &row.shared.script.comment)),
    field("Constraints", 19, |row| of_job(row, &row.shared.cluster.constraint)),
    field("CPUTime", 10, |row| long_duration(row.elapsed().times(row.cpus()))),
    field("CPUTimeRAW", 10, |row| (row.elapsed().times(row.cpus()).0 / 1_000).to_string()),
    field("Elapsed", 10, |row| long_duration(row.elapsed())),
    field("ElapsedRaw", 10, |row| (row.elapsed().0 / 1_000).to_string()),
    field("End", 19, |row| row.shared.calendar.date_or(row.ended_at(), "Unknown")),
    field("ExitCode", 8, JobRow::exit_code),
    field("JobID", -12, |row| row.id() + step_suffix(row)),
    field("JobIDRaw", -12, |row| row.job.number.to_string() + step_suffix(row)),
    field("JobName", 10, JobRow::name),
    field("NCPUS", 10, |row| row.cpus().to_string()),
    field("NNodes", 8, |row| row.nodes().to_string()),
    field("NodeList", 15, |row| or(&row.node_list(), "None assigned")),
    field("NTasks", 8, |row| if row.is_step { "1" } else { "" }.into()),
    field("Partition", 10, |row| of_job(row, &row.partition())),
    field("Priority", 10, |row| of_job(row, &row.shared.spec.priority.to_string())),
    field("QOS", 10, |row| of_job(row, &row.qos())),
    field("Reason", 22, |row| of_job(row, &row.reason())),
    field("ReqCPUS", 8, |row| row.cpus().to_string()),
    field("ReqMem", 10, |row| of_job(row, &row.memory())),
    field("ReqNodes", 8, |row| row.nodes().to_string()),
    field("ReqTRES", 10, |row| of_job(row, &tres(row))),
    field("Reservation", 20, |row| of_job(row, &row.reservation())),
    field("Restarts", 8, |row| of_job(row, &row.restarts().to_string())),
    field("Start", 19, |row| row.start_time("Unknown")),
    field("State", 10, state),
    field("StdErr", 20, |row| of_job(row, &row.stderr())),
    field("StdOut", 20, |row| of_job(row, &row.stdout())),
    field("Submit", 19, JobRow::submit_time),
    field("Timelimit", 10, |row| of_job(row, &or_unlimited(row.time_limit(), long_duration))),
    field("TimelimitRaw", 10, |row| {
        of_job(row, &or_unlimited(row.time_limit(), |it| it.0.div_ceil(60_000).to_string()))
    }),
    field("User", 9, |row| of_job(row, &row.shared.user)),
    field("WorkDir", 20, |row| of_job(row, &row.shared.spec.workdir)),
    // These values are those of a Slurm cluster that gathers no measurements.
    field("AveCPU", 10, |_| String::new()),
    field("AveRSS", 10, |_| String::new()),
    field("AveVMSize", 10, |_| String::new()),
    field("MaxDiskRead", 12, |_| String::new()),
    field("MaxDiskWrite", 12, |_| String::new()),
    field("MaxRSS", 10, |_| String::new()),
    field("MaxVMSize", 10, |_| String::new()),
    field("SystemCPU", 10, |_| "00:00:00".into()),
    field("TotalCPU", 10, |_| "00:00:00".into()),
    field("UserCPU", 10, |_| "00:00:00".into()),
];

/// The values of `--jobs`.
#[derive(Default)]
struct NamedJobs {
    all: Vec<ScriptNumber>,
    /// The ids without a step.
    whole: BTreeSet<ScriptNumber>,
    /// The ids that end in `.batch`.
    scripts: BTreeSet<ScriptNumber>,
}

fn run(parsed: &Parsed, invocation: &Invocation, site: &mut dyn Site) -> CommandResult<()> {
    if parsed.has("helpformat") {
        let columns = Table::of_accounting("all", FIELDS)?.columns;
        return console::print(
            &columns.iter().map(|it| format!("{}\n", it.title)).collect::<String>(),
        );
    }
    let mut table = table(parsed)?;
    let named = NamedJobs::read(parsed, invocation)?;
    let mut jobs = select(named.all.clone(), parsed, invocation)?.list(invocation, site)?.rows;
    if !parsed.has("array") {
        fold_pending(&mut jobs);
    }
    let rows = jobs.into_iter().flat_map(|job| {
        let step = job.batch_step().filter(|_| !parsed.has("allocations"));
        [job].into_iter().chain(step)
    });
    let rows: Vec<JobRow> = rows.filter(|row| named.includes(row)).collect();
    table.fit_ids(&rows);
    console::print(&table.accounting_text(
        &rows,
        !parsed.has("noheader"),
        &syntax::separation(parsed),
    ))
}

impl NamedJobs {
    fn read(parsed: &Parsed, invocation: &Invocation) -> Result<Self, String> {
        let mut named = Self::default();
        for entry in syntax::values(parsed, "jobs").into_iter().flat_map(hostlist::entries) {
            let (job, step) = entry.split_once('.').unwrap_or((entry, ""));
            let numbers = selection::numbers(&[job], invocation)?;
            match step {
                "" => named.whole.extend(&numbers),
                "batch" => named.scripts.extend(&numbers),
                _ => {}
            }
            named.all.extend(numbers);
        }
        if named.all.is_empty() && parsed.has("jobs") {
            return Err("the value of --jobs is empty".into());
        }
        Ok(named)
    }

    fn includes(&self, row: &JobRow) -> bool {
        let numbers = selection::numbers_of(row);
        self.all.is_empty()
            || numbers.iter().any(|number| self.whole.contains(number))
            || (row.is_step && numbers.iter().any(|number| self.scripts.contains(number)))
    }
}

fn select(
    numbers: Vec<ScriptNumber>,
    parsed: &Parsed,
    invocation: &Invocation,
) -> Result<Selection, String> {
    let calendar = invocation.calendar();
    let start = match parsed.value("starttime") {
        Some(text) => calendar.parse(text)?,
        None if numbers.is_empty() => calendar.parse("today")?,
        None => Timestamp(0),
    };
    let end = parsed.value("endtime").map(|text| calendar.parse(text)).transpose()?;
    let mut selection = Selection::of_options(numbers, parsed, invocation)?.with_ended_since(start);
    // `--endtime now` must not hide a job from a client whose clock is behind.
    selection.query.submitted_until = end.filter(|end| *end < calendar.now);
    if selection.query.states.contains(&ScriptState::Running) {
        selection.query.states.push(ScriptState::Completing);
    }
    if !parsed.has("allusers") {
        selection.default_to_own();
    }
    Ok(selection)
}

fn table(parsed: &Parsed) -> Result<Table<JobRow>, String> {
    let formats = parsed.options.iter().filter_map(|option| match option.name {
        "format" => Some(option.text()),
        "brief" => Some(BRIEF_FORMAT),
        "long" => Some(LONG_FORMAT),
        _ => None,
    });
    Table::of_accounting(&or(&formats.collect::<Vec<_>>().join(","), DEFAULT_FORMAT), FIELDS)
}

/// Slurm's accounting has no state `COMPLETING`.
fn state(row: &JobRow) -> String {
    if row.job.state == ScriptState::Completing { "RUNNING".into() } else { row.state() }
}

/// A value that the row of a step lacks.
fn of_job(row: &JobRow, value: &str) -> String {
    if row.is_step { "" } else { value }.into()
}

fn step_suffix(row: &JobRow) -> &'static str {
    if row.is_step { ".batch" } else { "" }
}

fn tres(row: &JobRow) -> String {
    let mut amounts = row.tres();
    amounts.sort();
    amounts.join(",")
}
