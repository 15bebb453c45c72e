//! Selects jobs by their numbers and by the filters of a command, and changes them.

use std::collections::{BTreeMap, BTreeSet};

use specs::fault::Fault;
use specs::id::Revision;
use specs::job::batch_script::parse_indexes;
use specs::job::script_number::ScriptNumber;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::JobAttempt;
use specs::wire::method::rpc;
use specs::wire::script_jobs::{
    CHANGED_JOBS_MAX, QUERY_NUMBERS_MAX, ScriptAction, ScriptChange, ScriptQuery, ScriptState,
};

use super::console;
use super::invocation::Invocation;
use super::job_row::{JobRow, state_code};
use super::site::{self, Site};
use super::syntax::list;
use super::times::Calendar;
use crate::getopt::Parsed;
use crate::hostlist::{self, expand_hosts};

/// How long `squeue` and `scontrol` show a job after its end. This is Slurm's default.
pub(super) const MIN_JOB_AGE: Millis = Millis(300_000);
/// The states of Slurm that no job has here, each with its code.
const ABSENT_STATES: &str = "BOOT_FAIL BF CONFIGURING CF DEADLINE DL REQUEUED RQ REQUEUE_FED RF \
    REQUEUE_HOLD RH RESIZING RS RESV_DEL_HOLD RD REVOKED RV SIGNALING SI SPECIAL_EXIT SE \
    STAGE_OUT SO STOPPED ST SUSPENDED S";

/// An empty list matches all jobs.
#[derive(Default)]
pub(super) struct Selection {
    pub query: ScriptQuery,
    /// Only states that no job has were requested.
    matches_nothing: bool,
    partitions: Vec<String>,
    accounts: Vec<String>,
    qos: Vec<String>,
    reservations: Vec<String>,
    hosts: Vec<String>,
}

/// Jobs in the order of their numbers.
pub(super) struct Listing {
    pub rows: Vec<JobRow>,
    pub revision: Revision,
}

/// A job that was not changed.
pub(super) struct RefusedJob {
    pub id: String,
    pub reason: String,
}

impl Selection {
    /// Selects jobs that have not ended.
    pub(super) fn of_numbers(numbers: Vec<ScriptNumber>) -> Self {
        Self { query: ScriptQuery { numbers, ..ScriptQuery::default() }, ..Self::default() }
    }

    /// Like [`Selection::of_numbers`], with the command's filters.
    pub(super) fn of_options(
        numbers: Vec<ScriptNumber>,
        parsed: &Parsed,
        invocation: &Invocation,
    ) -> Result<Self, String> {
        let mut users = list(parsed, "user")?;
        let names_caller = matches!(users.as_slice(), [user] if invocation.is_local_user(user));
        if names_caller {
            users.clear();
        }
        let states = states(parsed)?;
        Ok(Self {
            matches_nothing: states.is_empty() && parsed.has("state"),
            query: ScriptQuery {
                numbers,
                names: list(parsed, "name")?,
                users,
                is_own: names_caller || parsed.has("me"),
                states,
                ..ScriptQuery::default()
            },
            partitions: list(parsed, "partition")?,
            accounts: list(parsed, "account")?,
            qos: list(parsed, "qos")?,
            reservations: list(parsed, "reservation")?,
            hosts: parsed.value("nodelist").map(expand_hosts).transpose()?.unwrap_or_default(),
        })
    }

    pub(super) fn with_ended_since(mut self, time: Timestamp) -> Self {
        self.query.ended_since = Some(time);
        self
    }

    pub(super) fn with_recently_ended(self, invocation: &Invocation) -> Self {
        self.with_ended_since(Timestamp(invocation.now.0.saturating_sub(MIN_JOB_AGE.0)))
    }

    /// Selects only the caller's jobs, unless jobs or users are named.
    pub(super) fn default_to_own(&mut self) {
        self.query.is_own |= self.query.numbers.is_empty() && self.query.users.is_empty();
    }

    pub(super) fn list(
        &self,
        invocation: &Invocation,
        site: &mut dyn Site,
    ) -> Result<Listing, Fault> {
        let calendar = invocation.calendar();
        let mut query = self.query.clone();
        let mut rows = Vec::new();
        loop {
            let page = site::call(site, rpc::ScriptList, &query)?;
            for group in page.groups {
                let calendar = Calendar { now: page.at, ..calendar.clone() };
                rows.extend(JobRow::of_group(group, calendar).filter(|row| self.matches(row)));
            }
            if page.next == 0 {
                return Ok(Listing { rows, revision: page.revision });
            }
            query.from = page.next;
        }
    }

    fn matches(&self, row: &JobRow) -> bool {
        !self.matches_nothing
            && row.partition().split(',').any(|name| allows(&self.partitions, name))
            && allows(&self.accounts, &row.shared.cluster.account)
            && allows(&self.qos, &row.qos())
            && allows(&self.reservations, &row.reservation())
            && (self.hosts.is_empty() || row.hosts().iter().any(|host| self.hosts.contains(host)))
    }
}

impl Listing {
    /// The refusals for the numbers that have no row.
    pub(super) fn missing(&self, numbers: &[ScriptNumber]) -> Vec<RefusedJob> {
        let found: BTreeSet<ScriptNumber> = self.rows.iter().flat_map(numbers_of).collect();
        let missing = numbers.iter().filter(|number| !found.contains(number));
        let reason = "Invalid job id specified";
        missing.map(|it| RefusedJob { id: it.to_string(), reason: reason.into() }).collect()
    }
}

/// Applies an action to rows of the listing with that revision, and prints the site's warnings.
pub(super) fn change(
    site: &mut dyn Site,
    rows: &[JobRow],
    listed: Revision,
    action: &ScriptAction,
) -> Result<Vec<RefusedJob>, Fault> {
    let mut refused = Vec::new();
    // Later jobs go first, so that cancelling a chain does not start its next job.
    for rows in rows.rchunks(CHANGED_JOBS_MAX) {
        let attempts =
            rows.iter().rev().map(|row| JobAttempt { job: row.job.id, epoch: row.job.epoch });
        let request = ScriptChange { attempts: attempts.collect(), action: action.clone(), listed };
        let answer = site::call(site, rpc::ScriptChange, &request)?;
        answer.remarks.iter().for_each(|remark| console::note(&format!("warning: {remark}")));
        let faults: BTreeMap<_, _> = answer.refusals.iter().map(|it| (it.job, &it.fault)).collect();
        refused.extend(rows.iter().filter_map(|row| {
            Some(RefusedJob { id: row.id(), reason: console::fault_text(faults.get(&row.job.id)?) })
        }));
    }
    Ok(refused)
}

/// Reads lists of `N`, `N_3`, `N_[1-3,5]` and `N_*`. Each text gives at least one number.
pub(super) fn numbers(
    texts: &[impl AsRef<str>],
    invocation: &Invocation,
) -> Result<Vec<ScriptNumber>, String> {
    let mut numbers = Vec::new();
    for text in texts.iter().map(AsRef::as_ref) {
        if hostlist::entries(text).next().is_none() {
            return Err("Invalid job id: the argument is empty".into());
        }
        for entry in hostlist::entries(text) {
            numbers.extend(
                read_entry(entry, invocation).ok_or_else(|| format!("Invalid job id: {entry}"))?,
            );
            if numbers.len() > QUERY_NUMBERS_MAX {
                return Err(format!("a command takes at most {QUERY_NUMBERS_MAX} job ids"));
            }
        }
    }
    Ok(numbers)
}

/// The states of `--state` that a job can have.
pub(super) fn states(parsed: &Parsed) -> Result<Vec<ScriptState>, String> {
    let mut states = Vec::new();
    for word in list(parsed, "state")? {
        let name = word.to_uppercase();
        let before = states.len();
        states.extend(ScriptState::ALL.iter().filter(|state| {
            name == "ALL" || name == state_code(**state) || name == state.to_string().to_uppercase()
        }));
        if states.len() == before && !ABSENT_STATES.split(' ').any(|absent| absent == name) {
            return Err(format!("Invalid job state specified: {word}"));
        }
    }
    Ok(states)
}

pub(super) fn allows(list: &[String], value: &str) -> bool {
    list.is_empty() || list.iter().any(|item| item == value)
}

/// The numbers that select a job.
pub(super) fn numbers_of(row: &JobRow) -> [ScriptNumber; 3] {
    [
        ScriptNumber { number: row.job.number, index: None },
        ScriptNumber { number: row.array_number(), index: None },
        ScriptNumber { number: row.array_number(), index: row.job.index },
    ]
}

fn read_entry(entry: &str, invocation: &Invocation) -> Option<Vec<ScriptNumber>> {
    let Some((number, indexes)) = entry.split_once('_') else {
        return Some(vec![ScriptNumber {
            number: entry.parse().ok()?,
            index: own_index(entry, invocation),
        }]);
    };
    let number = number.parse().ok()?;
    if indexes == "*" {
        return Some(vec![ScriptNumber { number, index: None }]);
    }
    let indexes = match indexes.strip_prefix('[') {
        Some(rest) => parse_indexes(rest.strip_suffix(']')?.split('%').next()?).ok()?,
        None => vec![indexes.parse().ok()?],
    };
    Some(indexes.into_iter().map(|index| ScriptNumber { number, index: Some(index) }).collect())
}

/// The first element of an array has the array's number. In that element the number means only the
/// element, so that `scancel $SLURM_JOB_ID` spares the others.
fn own_index(number: &str, invocation: &Invocation) -> Option<u32> {
    let names = ["SLURM_JOB_ID", "SLURM_ARRAY_JOB_ID"];
    let is_own = names.iter().all(|name| invocation.variable(name) == Some(number));
    invocation.variable("SLURM_ARRAY_TASK_ID").filter(|_| is_own)?.parse().ok()
}
