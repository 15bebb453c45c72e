//! `scontrol`.

use std::fs;

use specs::job::ARRAY_MAX;
use specs::unit::Millis;
use specs::wire::client::Empty;
use specs::wire::script_jobs::ScriptAction;

use super::columns::{abbreviates, printable};
use super::console::{self, CommandError, CommandResult, SLURM_VERSION};
use super::invocation::Invocation;
use super::job_row::{JobRow, fold_pending};
use super::node_row::{Machine, NodeRow};
use super::records;
use super::selection::{self, MIN_JOB_AGE, RefusedJob, Selection};
use super::site::{self, Site};
use super::syntax::{self, SlurmCommand};
use crate::getopt::Parsed;
use crate::hostlist::{NumberedHost, expand_hosts, fold_hosts};
use crate::values;

pub(super) const COMMAND: SlurmCommand = SlurmCommand {
    name: "scontrol",
    operands: "COMMAND

Commands:
  show job|node|partition [NAME]
  show hostnames|hostlist|hostlistsorted LIST
  show config
  hold|release|requeue JOB_ID...
  update JobId=JOB_ID TimeLimit=[+|-]TIME
  ping
  version",
    switches: &["all a", "details d", "hide", "local", "oneliner o", "quiet Q"],
    valued: &[],
    variables: &[],
    check,
    run,
};

/// The first keyword that a word abbreviates counts.
const VERBS: [&str; 8] =
    ["show", "hold", "update", "uhold", "release", "requeue", "ping", "version"];
const ENTITIES: [&str; 8] = [
    "jobs",
    "jobid",
    "nodes",
    "partitions",
    "hostnames",
    "hostlist",
    "hostlistsorted",
    "configuration",
];
/// Fewest letters of an abbreviation: `re` could release or requeue.
const KEYWORD_LETTERS_MIN: usize = 3;

enum ControlRequest<'a> {
    Show {
        entity: &'static str,
        name: Option<&'a str>,
    },
    Change {
        jobs: Vec<&'a str>,
        action: ScriptAction,
    },
    /// A limit that begins with a sign is relative.
    SetTimeLimit {
        jobs: &'a str,
        limit: String,
    },
    Ping,
    Version,
}

fn check(parsed: &Parsed) -> Result<(), String> {
    match parsed.operands.as_slice() {
        [verb, ..] if syntax::is_expanded(verb) => Ok(()),
        [verb, entity, ..] if verb == "show" && entity.starts_with('$') => Ok(()),
        operands => ControlRequest::read(operands).map(drop),
    }
}

fn run(parsed: &Parsed, invocation: &Invocation, site: &mut dyn Site) -> CommandResult<()> {
    match ControlRequest::read(&parsed.operands)? {
        ControlRequest::Show { entity, name } => console::print(&match entity {
            "jobs" | "jobid" => text(&job_records(name, invocation, site)?, parsed),
            "nodes" => text(&node_records(name, site)?, parsed),
            "partitions" => text(&partition_records(name, site)?, parsed),
            "configuration" => configuration(invocation, site)?,
            _ => host_text(entity, name, invocation)?,
        }),
        ControlRequest::Change { jobs, action } => {
            change(&jobs, invocation, site, |_| Ok(action.clone()))
        }
        ControlRequest::SetTimeLimit { jobs, limit } => change(&[jobs], invocation, site, |row| {
            new_limit(row, &limit).map(ScriptAction::TimeLimit)
        }),
        ControlRequest::Ping => {
            console::print(&format!("Slurmctld(primary) at {} is UP\n", site::identify(site)?.site))
        }
        ControlRequest::Version => console::print_version(),
    }
}

impl<'a> ControlRequest<'a> {
    fn read(operands: &'a [String]) -> Result<Self, String> {
        let words: Vec<&str> = operands.iter().flat_map(|word| word.splitn(2, '=')).collect();
        let Some((verb, rest)) = words.split_first() else {
            return Err("no command is given; see `scontrol --help`".into());
        };
        let action = match (keyword(verb, &VERBS)?, rest) {
            ("show", [entity] | [entity, _]) => {
                return Ok(Self::Show {
                    entity: keyword(entity, &ENTITIES)?,
                    name: rest.get(1).copied(),
                });
            }
            ("update", _) => return Self::read_update(rest),
            ("ping", []) => return Ok(Self::Ping),
            ("version", []) => return Ok(Self::Version),
            ("hold" | "uhold", [_, ..]) => ScriptAction::Hold(Empty {}),
            ("release", [_, ..]) => ScriptAction::Release(Empty {}),
            ("requeue", [_, ..]) => ScriptAction::Requeue(Empty {}),
            _ => {
                return Err(format!(
                    "wrong number of arguments for `{verb}`; see `scontrol --help`"
                ));
            }
        };
        let has_key = rest.len() > 1 && abbreviates(rest[0], "jobid");
        Ok(Self::Change { jobs: rest[usize::from(has_key)..].to_vec(), action })
    }

    fn read_update(words: &[&'a str]) -> Result<Self, String> {
        let (pairs, _) = words.as_chunks::<2>();
        let jobs = pairs.iter().find(|pair| abbreviates(pair[0], "jobid"));
        let limit = pairs
            .iter()
            .find(|pair| abbreviates(pair[0].trim_end_matches(['+', '-']), "timelimit"));
        let (Some([_, jobs]), Some([key, limit]), 4) = (jobs, limit, words.len()) else {
            return Err("only `update JobId=JOB_ID TimeLimit=TIME` is supported; \
                        see `federation job set` and `federation node`"
                .into());
        };
        let sign = key.trim_start_matches(char::is_alphabetic);
        Ok(Self::SetTimeLimit { jobs, limit: format!("{sign}{limit}") })
    }
}

fn keyword(word: &str, keywords: &[&'static str]) -> Result<&'static str, String> {
    let found =
        keywords.iter().find(|it| word.len() >= KEYWORD_LETTERS_MIN && abbreviates(word, it));
    found.copied().ok_or_else(|| {
        format!("invalid keyword: {word}; Spillway supports {}", keywords.join(", "))
    })
}

fn change(
    jobs: &[&str],
    invocation: &Invocation,
    site: &mut dyn Site,
    action: impl Fn(&JobRow) -> Result<ScriptAction, String>,
) -> CommandResult<()> {
    let selection = Selection::of_numbers(selection::numbers(jobs, invocation)?)
        .with_recently_ended(invocation);
    let mut listing = selection.list(invocation, site)?;
    let mut refused = listing.missing(&selection.query.numbers);
    let ended = listing.rows.extract_if(.., |row| row.job.state.is_terminal());
    refused.extend(
        ended.map(|row| RefusedJob { id: row.id(), reason: "Job has already finished".into() }),
    );
    for rows in listing.rows.chunk_by(|a, b| action(a) == action(b)) {
        refused.extend(selection::change(site, rows, listing.revision, &action(&rows[0])?)?);
    }
    let lines: Vec<String> =
        refused.iter().map(|it| format!("{} for job {}", it.reason, it.id)).collect();
    if lines.is_empty() { Ok(()) } else { Err(CommandError::Verbatim(lines.join("\n"))) }
}

/// Zero is no limit.
fn new_limit(row: &JobRow, text: &str) -> Result<Millis, String> {
    let Some(difference) = text.strip_prefix(['+', '-']) else {
        return Ok(values::time_limit(text)?.unwrap_or(Millis::ZERO));
    };
    let difference = values::time_limit(difference)?.unwrap_or(Millis::ZERO);
    match row.time_limit() {
        None => Err(format!("job {} has no time limit to adjust", row.id())),
        Some(limit) if text.starts_with('+') => Ok(limit.plus(difference)),
        Some(limit) if difference < limit => Ok(limit.minus(difference)),
        Some(_) => Err(format!("`{text}` leaves job {} no time", row.id())),
    }
}

fn job_records(
    name: Option<&str>,
    invocation: &Invocation,
    site: &mut dyn Site,
) -> CommandResult<Vec<Vec<String>>> {
    let selection = Selection::of_numbers(selection::numbers(name.as_slice(), invocation)?);
    let mut rows = selection.with_recently_ended(invocation).list(invocation, site)?.rows;
    if rows.is_empty() && name.is_some() {
        return Err(CommandError::unknown_job());
    }
    if rows.is_empty() {
        console::print("No jobs in the system\n")?;
    }
    fold_pending(&mut rows);
    Ok(rows.iter().map(records::job).collect())
}

fn node_records(list: Option<&str>, site: &mut dyn Site) -> CommandResult<Vec<Vec<String>>> {
    let machines = Machine::all(&site::describe(site)?.nodes);
    let Some(list) = list else { return Ok(machines.iter().map(records::node).collect()) };
    let records = expand_hosts(list)?.into_iter().map(|host| {
        let machine = machines.iter().find(|it| it.name == host || it.address == host);
        machine
            .map(records::node)
            .ok_or_else(|| CommandError::Verbatim(format!("Node {host} not found")))
    });
    records.collect()
}

fn partition_records(name: Option<&str>, site: &mut dyn Site) -> CommandResult<Vec<Vec<String>>> {
    let machines = Machine::all(&site::describe(site)?.nodes);
    let rows = NodeRow::partitions(&machines, name.into_iter().map(String::from).collect());
    if let Some(empty) = rows.iter().find(|row| row.machines.is_empty() && !row.is_default()) {
        return Err(CommandError::Verbatim(format!("Partition {} not found", empty.partition)));
    }
    Ok(rows.iter().map(records::partition).collect())
}

fn text(records: &[Vec<String>], parsed: &Parsed) -> String {
    let separator = if parsed.has("oneliner") { " " } else { "\n   " };
    let end = if parsed.has("oneliner") { "\n" } else { "\n\n" };
    let records =
        records.iter().map(|lines| lines.iter().map(|it| printable(it)).collect::<Vec<_>>());
    records.map(|lines| lines.join(separator) + end).collect()
}

fn configuration(invocation: &Invocation, site: &mut dyn Site) -> CommandResult<String> {
    let settings = [
        ("ClusterName", site::identify(site)?.site.to_string()),
        ("GresTypes", "gpu".into()),
        ("MaxArraySize", ARRAY_MAX.to_string()),
        ("MinJobAge", format!("{} sec", MIN_JOB_AGE.0 / 1_000)),
        ("SLURM_VERSION", SLURM_VERSION.into()),
    ];
    let lines = settings.map(|(name, value)| format!("{name:23} = {value}\n")).concat();
    Ok(format!("Configuration data as of {}\n{lines}", invocation.calendar().date(invocation.now)))
}

fn host_text(entity: &str, list: Option<&str>, invocation: &Invocation) -> Result<String, String> {
    let list = list.or(invocation.variable("SLURM_JOB_NODELIST")).unwrap_or_default();
    let mut hosts = if list.starts_with('/') {
        expand_hosts(
            &fs::read_to_string(list).map_err(|error| format!("cannot read {list}: {error}"))?,
        )?
    } else {
        expand_hosts(list)?
    };
    if entity == "hostnames" {
        return Ok(hosts.join("\n") + "\n");
    }
    if entity == "hostlistsorted" {
        hosts.sort_by(|a, b| NumberedHost::of(a).cmp(&NumberedHost::of(b)));
    }
    Ok(fold_hosts(&hosts) + "\n")
}
