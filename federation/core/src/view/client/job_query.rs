//! Which jobs a text names: `job_0197…`, the beginning of an id, `sweep`, `sweep[3]`,
//! `sweep[3-9]`, or a job's number.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::rules::access::Principal;
use federation_state::rules::script_numbers::numbered_jobs;
use federation_state::state::{Job, State};
use specs::fault::{Fault, FaultCode};
use specs::id::{JobId, Revision};
use specs::job::script_number::ScriptNumber;
use specs::unit::{Millis, Timestamp};

use super::job_state;
use crate::view::why::messages::span;

/// Maximum number of candidates that an error lists.
const CANDIDATES_SHOWN: usize = 5;

/// A text that names jobs: a name, an id or the beginning of an id, and elements of an array.
#[derive(Debug, Clone, Copy)]
pub struct JobQuery<'a> {
    text: &'a str,
    name: &'a str,
    elements: ArrayElements,
    scope: JobScope<'a>,
}

/// The jobs that a query considers.
#[derive(Debug, Clone, Copy)]
pub enum JobScope<'a> {
    All,
    /// The jobs that the principal may see.
    Visible(&'a Principal),
    /// Its own jobs among these.
    Own(&'a Principal),
}

impl JobScope<'_> {
    #[must_use]
    pub fn includes(self, state: &State, job: &Job) -> bool {
        match self {
            Self::All => true,
            Self::Visible(principal) => principal.sees(state, job),
            Self::Own(principal) => principal.owns(job) && principal.sees(state, job),
        }
    }

    fn includes_guests(self) -> bool {
        match self {
            Self::All => true,
            Self::Visible(principal) => principal.sees_all_accounts,
            Self::Own(_) => false,
        }
    }
}

/// The text in brackets after a name or an id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ArrayElements {
    Unspecified,
    /// `[*]`
    All,
    /// The first and the last index.
    Range(u32, u32),
}

impl ArrayElements {
    /// True if the job is among these elements. A job outside an array has no index.
    #[must_use]
    pub fn include(self, job: &Job) -> bool {
        match self {
            Self::Unspecified | Self::All => true,
            Self::Range(..) => {
                self.contain(job.array_index) && (job.array_index > 0 || job.spec().array > 1)
            }
        }
    }

    /// How many of these elements an array of that length has.
    #[must_use]
    pub fn count(self, length: u32) -> usize {
        (0..length).filter(|index| self.contain(*index)).count()
    }

    /// These elements of the array that `member` belongs to, by index, as far as the state has
    /// them.
    #[must_use]
    pub fn in_array_of(self, state: &State, member: &Job) -> Vec<JobId> {
        let array = state.jobs.values().filter(|job| job.order == member.order);
        let mut jobs: Vec<&Job> = array.filter(|job| self.contain(job.array_index)).collect();
        jobs.sort_unstable_by_key(|job| job.array_index);
        jobs.into_iter().map(|job| job.id).collect()
    }

    fn contain(self, index: u32) -> bool {
        match self {
            Self::Unspecified | Self::All => true,
            Self::Range(first, last) => (first..=last).contains(&index),
        }
    }
}

impl<'a> JobQuery<'a> {
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        let (name, elements) = split(text).unwrap_or((text, ArrayElements::Unspecified));
        Self { text, name, elements, scope: JobScope::All }
    }

    /// The same query, as if the state had only the jobs in `scope`.
    #[must_use]
    pub fn within(self, scope: JobScope<'a>) -> Self {
        Self { scope, ..self }
    }

    /// The text before the brackets.
    #[must_use]
    pub fn name(self) -> &'a str {
        self.name
    }

    #[must_use]
    pub fn elements(self) -> ArrayElements {
        self.elements
    }

    #[must_use]
    pub fn has_elements(self) -> bool {
        self.elements != ArrayElements::Unspecified
    }

    /// The id, if the text has all of it with its prefix. Such a text is never read as a name.
    #[must_use]
    pub fn complete_id(self) -> Option<JobId> {
        self.name.parse().ok()
    }

    /// The text as a job's number. It is a name only if no visible job has that number.
    #[must_use]
    pub fn number(self) -> Option<ScriptNumber> {
        ScriptNumber::parse(self.name)
    }

    /// The active job of that name, or else the latest that ended; none if no job has the name.
    ///
    /// # Errors
    /// Several active jobs have the name, or the state lacks the element.
    pub fn by_name(self, state: &State, at: Timestamp) -> Result<Option<Vec<JobId>>, Fault> {
        by_name(state, self, at)
    }

    /// Refuses a text that is the name of `named`, and also begins the id of another job in the state
    /// or in `archived`.
    ///
    /// # Errors
    /// `conflict`, with both jobs.
    pub fn check_unambiguous(
        self,
        state: &State,
        named: &Job,
        archived: &[Job],
    ) -> Result<(), Fault> {
        let Some((from, to)) = ids_from(self.name) else { return Ok(()) };
        let mut by_id = state.jobs.range(from..=to).map(|(_, job)| job).chain(archived);
        let other = by_id.find(|job| job.order != named.order && self.scope.includes(state, job));
        other.map_or(Ok(()), |other| Err(name_and_prefix(self.name, named.id, other.id)))
    }

    /// The job whose id begins with the text, or the selected elements of its array.
    ///
    /// # Errors
    /// No id or several ids begin with the text.
    pub fn by_id(self, state: &State) -> Result<Vec<JobId>, Fault> {
        let Some(job) = by_id(state, self)? else {
            return Err(if self.scope.includes_guests() {
                unknown(state, self.text, self.name)
            } else {
                none(self.text)
            });
        };
        if !self.has_elements() {
            return Ok(alloc::vec![job.id]);
        }
        let jobs = self.elements.in_array_of(state, job);
        if jobs.is_empty() { Err(none(self.text)) } else { Ok(jobs) }
    }
}

/// The error for a text that is the name of one job and begins the id of another.
pub(crate) fn name_and_prefix(text: &str, named: JobId, other: JobId) -> Fault {
    let message =
        alloc::format!("`{text}` is both the name of {named} and an id prefix of {other}");
    Fault::new(FaultCode::Conflict, message).with_hint("name the job by its whole id")
}

fn split(text: &str) -> Option<(&str, ArrayElements)> {
    let (name, inside) = text.strip_suffix(']')?.split_once('[')?;
    if inside == "*" {
        return Some((name, ArrayElements::All));
    }
    let (first, last) = inside.split_once('-').unwrap_or((inside, inside));
    Some((name, ArrayElements::Range(parse_index(first)?, parse_index(last)?)))
}

fn parse_index(digits: &str) -> Option<u32> {
    digits.parse().ok().filter(|_| digits.bytes().all(|digit| digit.is_ascii_digit()))
}

/// The first and the last id that begin with a text, with `job_` or without.
#[must_use]
pub fn ids_from(text: &str) -> Option<(JobId, JobId)> {
    let digits = text.strip_prefix(JobId::PREFIX).unwrap_or(text);
    let open = 32_usize.checked_sub(digits.len()).filter(|open| *open < 32)?;
    if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return None;
    }
    let begin = u128::from_str_radix(digits, 16).ok()? << (open * 4);
    Some((JobId(begin), JobId(begin | ((1 << (open * 4)) - 1))))
}

/// The jobs that a text names, by their array index: one, or those of one array. `at` is the time.
///
/// A name means the job that is active. If none is, it means the latest that ended.
///
/// # Errors
/// There is no such job, several active ones have the name, several ids begin so, or the text is
/// both a name and the beginning of another id.
pub fn resolve_jobs(state: &State, text: &str, at: Timestamp) -> Result<Vec<JobId>, Fault> {
    resolve(state, JobQuery::parse(text), &[JobScope::All], at)
}

/// As [`resolve_jobs`], among the jobs that the principal may see. Its own jobs take precedence.
///
/// # Errors
/// As [`resolve_jobs`].
pub fn resolve_jobs_for(
    state: &State,
    principal: &Principal,
    text: &str,
    at: Timestamp,
) -> Result<Vec<JobId>, Fault> {
    let query = JobQuery::parse(text).within(JobScope::Visible(principal));
    resolve(state, query, &[JobScope::Own(principal), JobScope::Visible(principal)], at)
}

/// Searches `name_scopes` in order for the name.
fn resolve<'a>(
    state: &State,
    query: JobQuery<'a>,
    name_scopes: &[JobScope<'a>],
    at: Timestamp,
) -> Result<Vec<JobId>, Fault> {
    if query.complete_id().is_some() {
        return query.by_id(state);
    }
    let mut numbered = query.number().map(|it| numbered_jobs(state, it)).unwrap_or_default();
    numbered.retain(|job| query.elements.include(job) && query.scope.includes(state, job));
    if !numbered.is_empty() {
        return Ok(numbered.into_iter().map(|job| job.id).collect());
    }
    for scope in name_scopes {
        if let Some(found) = query.within(*scope).by_name(state, at)? {
            let named = found.first().and_then(|id| state.jobs.get(id));
            named.map_or(Ok(()), |named| query.check_unambiguous(state, named, &[]))?;
            return Ok(found);
        }
    }
    query.by_id(state)
}

/// The error for an unknown job. For a guest, the hint points to its home.
fn unknown(state: &State, text: &str, name: &str) -> Fault {
    let guest =
        ids_from(name).filter(|_| name.starts_with(JobId::PREFIX)).and_then(|(from, to)| {
            let mut guests = state.guests.keys();
            guests.find(|key| (from..=to).contains(&key.job))
        });
    match guest {
        None => none(text),
        Some(key) => none(text).with_hint(alloc::format!(
            "it is a job of {}: ask there, or see `federation loan ls`",
            key.home
        )),
    }
}

fn none(text: &str) -> Fault {
    let message = alloc::format!("there is no job `{text}`");
    Fault::new(FaultCode::NotFound, message).with_hint("see `federation job ls --all`")
}

fn by_id<'a>(state: &'a State, query: JobQuery<'_>) -> Result<Option<&'a Job>, Fault> {
    let text = query.name;
    let Some((from, to)) = ids_from(text) else { return Ok(None) };
    let count =
        state.jobs.range(from..=to).filter(|(_, job)| query.scope.includes(state, job)).count();
    let found = state.jobs.range(from..=to).map(|(_, job)| job);
    let mut found = found.filter(|job| query.scope.includes(state, job));
    if count < 2 {
        return Ok(found.next());
    }
    let shown = found.take(CANDIDATES_SHOWN);
    let shown: Vec<String> = shown.map(|job| alloc::format!("{}", job.id)).collect();
    let message = alloc::format!("`{text}` is an id prefix of {count} jobs");
    let hint = alloc::format!("give more of the id: {}", shown.join(", "));
    Err(Fault::new(FaultCode::Conflict, message).with_hint(hint))
}

/// Jobs of one name that were admitted together.
struct Admitted<'a> {
    /// An active job of the admission, if it has one.
    one: &'a Job,
    jobs: Vec<(u32, JobId)>,
}

fn by_name(state: &State, query: JobQuery<'_>, at: Timestamp) -> Result<Option<Vec<JobId>>, Fault> {
    let name = query.name;
    let mut admitted: BTreeMap<Revision, Admitted<'_>> = BTreeMap::new();
    let mut elements = 0;
    for job in state
        .jobs
        .values()
        .filter(|job| job.spec.is_named(name) && query.scope.includes(state, job))
    {
        if !query.elements.include(job) {
            elements = elements.max(job.array_index + 1);
            continue;
        }
        let entry = admitted.entry(job.order);
        let entry = entry.or_insert_with(|| Admitted { one: job, jobs: Vec::new() });
        if entry.one.has_ended() && !job.has_ended() {
            entry.one = job;
        }
        entry.jobs.push((job.array_index, job.id));
    }
    let active: Vec<&Admitted<'_>> = admitted.values().filter(|it| !it.one.has_ended()).collect();
    let meant = match active.as_slice() {
        [] => admitted.values().next_back(),
        [one] => Some(*one),
        several => return Err(ambiguous(state, name, several, at)),
    };
    match meant {
        Some(meant) => {
            let mut jobs = meant.jobs.clone();
            jobs.sort_unstable();
            Ok(Some(jobs.into_iter().map(|it| it.1).collect()))
        }
        None if elements > 0 => {
            let (message, hint) = match elements {
                1 => (alloc::format!("`{name}` is not an array"), alloc::format!("write `{name}`")),
                _ => (
                    alloc::format!("the array `{name}` has no such element"),
                    alloc::format!("its elements are `{name}[0]` to `{name}[{}]`", elements - 1),
                ),
            };
            Err(Fault::new(FaultCode::NotFound, message).with_hint(hint))
        }
        None => Ok(None),
    }
}

fn ambiguous(state: &State, name: &str, several: &[&Admitted<'_>], at: Timestamp) -> Fault {
    let shown = several.iter().take(CANDIDATES_SHOWN);
    let shown: Vec<String> = shown.map(|admitted| describe(state, admitted, at)).collect();
    let more = several.len().saturating_sub(CANDIDATES_SHOWN);
    let more = if more > 0 { alloc::format!(" and {more} more") } else { String::new() };
    let message = alloc::format!("{} active jobs are called `{name}`", several.len());
    let hint = alloc::format!("name one by its id: {}{more}", shown.join(", "));
    Fault::new(FaultCode::Conflict, message).with_hint(hint)
}

fn describe(state: &State, admitted: &Admitted<'_>, at: Timestamp) -> String {
    let job = admitted.one;
    let age = span(Millis(at.0.saturating_sub(job.submitted_at.0)));
    let (all, of) = match admitted.jobs.len() {
        1 => ("", String::new()),
        count => ("[*]", alloc::format!("array of {count}, ")),
    };
    alloc::format!("{}{all} ({of}{}, {age} old)", job.id, job_state(state, job))
}
