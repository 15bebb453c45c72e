//! `/jobs/ID`: a job or an array.

use std::collections::BTreeSet;

use askama::Template;
use federation_client::documents::job;
use federation_client::documents::job_file::{EnvValues, job_file_text};
use federation_client::jobs::show::{self, Extent, ShownJobs};
use specs::codec::Message;
use specs::id::{Epoch, JobId};
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{
    Empty, JobCounts, JobGroup, JobOverviewQuery, JobSelector, JobState, JobSummary, JobView,
    JobWhy, SiteGroup,
};
use specs::wire::method::{Method, rpc};

use super::job_files::FileSection;
use super::job_usage::{UsageSection, UsageSubject};
use super::jobs::{self, JobList};
use super::request::{PageAnswer, PageRequest, screen};
use super::{endpoints, job_logs};
use crate::error::ApiResult;
use crate::widgets::action::Action;
use crate::widgets::bar::Bar;
use crate::widgets::job_table::{reason, waiting_since};
use crate::widgets::prose::{Prose, prose, unnamed_jobs};
use crate::widgets::state::{Badge, badge, job_badge, job_group};
use crate::widgets::text::{Moment, counted, duration, link, moment, number};
use crate::widgets::timeline::{Timeline, attempt_state};

/// An explanation is kept for this many times its duration, up to a limit.
const WHY_FACTOR: u64 = 100;
const WHY_SPAN_MAX: Millis = Millis(60_000);
/// Most jobs in an explanation whose names are looked up.
const JOBS_NAMED: usize = 16;
/// Most nodes that are named for an attempt.
const NODES_LISTED: usize = 16;

#[derive(Template)]
#[template(path = "job.html")]
struct JobPage<'a> {
    job: &'a JobView,
    headline: String,
    badge: Option<Badge>,
    /// The reason of the state, and the next step.
    remarks: Vec<Prose>,
    size: String,
    account: &'a str,
    account_link: String,
    submitter_link: String,
    submitted: Moment,
    restart: Option<Action>,
    cancel: Option<Action>,
    why: Vec<WaitReason>,
    resume: Option<Action>,
    rerun_link: Option<String>,
    error_output: String,
    failed_task: u32,
    /// The origin of an exposed job that has not ended.
    address: Option<String>,
    /// The users that may open that address.
    audience: String,
    share: Option<Action>,
    /// Absent before the first attempt.
    usage: Option<UsageSection>,
    content: JobContent,
    spec: String,
}

enum JobContent {
    Single(Box<SingleJob>),
    Array { progress: Bar, elements: JobList },
}

struct SingleJob {
    timeline: Timeline,
    attempts: Vec<AttemptRow>,
    files: Option<FileSection>,
}

struct WaitReason {
    /// A site, or the queue.
    place: String,
    constraint: Prose,
    change: Prose,
}

struct AttemptRow {
    epoch: Epoch,
    badge: Badge,
    host: String,
    /// The nodes of a peer have no page.
    is_home: bool,
    nodes: Vec<String>,
    further_nodes: usize,
    started: Moment,
    outcome: Prose,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let text: String = request.parameters.required("job")?;
    let shown = show::read(request.client(), &text, EnvValues::Hidden, Extent::First).await?;
    let Some(view) = shown.only_job() else { return Box::pin(show_array(request, &shown)).await };
    let name = job::name(view);
    let files = match &shown.spec.files {
        Some(files) => Some(Box::pin(FileSection::read(request, view, files)).await),
        None => None,
    };
    let can_resume = files.as_ref().is_some_and(|section| section.has_checkpoint)
        || shown.spec.files.as_ref().is_some_and(|files| !files.continues.is_empty());
    let single = SingleJob {
        timeline: Timeline::new(view, request.now),
        attempts: attempt_rows(view),
        files,
    };
    let mut page = JobPage::new(&shown, view, JobContent::Single(Box::new(single)));
    page.headline = headline(view, &name, request.now);
    page.badge = Some(job_badge(view));
    if view.state == JobState::Running && request.may_call(Method::JobRestart) {
        page.restart = Some(Action::restart(view, &name));
    }
    if view.state.is_terminal()
        && !shown.spec.launch.is_interactive
        && request.may_call(Method::JobSubmit)
    {
        page.resume = can_resume.then(|| Action::resume_job(view.id, &name));
    }
    page.rerun_link = rerun_link(request, &shown, &view.id.to_string());
    if !view.state.is_terminal() && !view.cancel_requested && request.may_call(Method::JobCancel) {
        page.cancel = Some(Action::cancel(&view.id.to_string(), &name, None));
    }
    let is_active = !view.state.is_terminal();
    page.address = address(request, &shown, view).filter(|_| is_active);
    page.add_sharing(request).await?;
    if view.epoch > Epoch(0) {
        let subject = UsageSubject {
            selector: view.id.to_string(),
            is_active,
            has_gpus: page.has_gpus(),
            is_server: view.spec.expose.is_some(),
        };
        page.usage = Some(Box::pin(UsageSection::read(request, subject)).await);
    }
    match job_group(view) {
        JobGroup::Queued => page.why = wait_reasons(&why(request, view).await?),
        JobGroup::Failed => page.error_output = job_logs::error_output(request, view).await,
        JobGroup::Running | JobGroup::Finished | JobGroup::Cancelled => {}
    }
    let is_explained =
        job_group(view) == JobGroup::Failed || (!page.why.is_empty() && view.epoch == Epoch(0));
    let remarks =
        [&view.reason, &view.next].into_iter().filter(|it| !it.is_empty() && !is_explained);
    page.remarks = remarks.map(|text| prose(text)).collect();
    screen(name, &page)
}

async fn show_array(request: &mut PageRequest, shown: &ShownJobs) -> ApiResult<PageAnswer> {
    let first = &shown.views.jobs[0];
    // The first elements may be in the archive.
    let member = shown.views.jobs.iter().find(|it| !it.archived).unwrap_or(first).id;
    let query = JobOverviewQuery { member: Some(member), ..jobs::page_query(request)? };
    let mut overview = request.client().call(rpc::JobOverview, &query).await?;
    if overview.counts.total() == 0 {
        for (position, view) in (0..).zip(&shown.views.jobs) {
            let mut elements = JobCounts::default();
            elements.add(job_group(view));
            overview.counts.add(job_group(view));
            if query.group.is_none_or(|group| group == job_group(view)) {
                overview.rows.push(JobSummary { position, job: view.clone(), elements });
            }
        }
    }
    let selector = format!("{member}[*]");
    let elements = JobList::new(request, &format!("/jobs/{member}%5B*%5D"), &query, &overview);
    let content = JobContent::Array { progress: Bar::of_elements(overview.counts), elements };
    let mut page = JobPage::new(shown, first, content);
    page.rerun_link = rerun_link(request, shown, &selector);
    let name = first.spec.name();
    page.headline = format!("{name}: {}", jobs::headline(overview.counts, "element"));
    let unlisted = first.spec.array.saturating_sub(overview.counts.total());
    if unlisted > 0 {
        let count = counted(unlisted, "archived element");
        page.remarks
            .push(prose(&format!("Not listed: {count}. See `federation job show '{selector}'`")));
    }
    let active = overview.counts.queued + overview.counts.running;
    if active > 0 && request.may_call(Method::JobCancel) {
        page.cancel = Some(Action::cancel(&selector, name, Some(active)));
    }
    page.address = address(request, shown, first).filter(|_| active > 0);
    page.add_sharing(request).await?;
    let subject = UsageSubject {
        selector,
        is_active: active > 0,
        has_gpus: page.has_gpus(),
        is_server: first.spec.expose.is_some(),
    };
    page.usage = Some(Box::pin(UsageSection::read(request, subject)).await);
    if let Some(waiting) = &overview.longest_wait {
        page.why = wait_reasons(&why(request, waiting).await?);
    }
    screen(name, &page)
}

impl<'a> JobPage<'a> {
    fn new(shown: &ShownJobs, view: &'a JobView, content: JobContent) -> Self {
        let spec = &view.spec;
        let per_node = counted(spec.gpus_per_node.0, "GPU");
        Self {
            job: view,
            headline: String::new(),
            badge: None,
            remarks: Vec::new(),
            size: if let Some(size) = spec.elastic {
                format!("{} × {per_node} (elastic, {})", number(spec.nodes), job::sizes_text(size))
            } else if spec.nodes > 1 {
                format!("{} × {per_node}", number(spec.nodes))
            } else {
                per_node
            },
            account: job::account(view),
            account_link: link("/accounts", &[("account", job::account(view))]),
            submitter_link: link("/jobs", &[("submitter", &view.submitter)]),
            submitted: moment(view.submitted_at),
            restart: None,
            cancel: None,
            why: Vec::new(),
            resume: None,
            rerun_link: None,
            error_output: String::new(),
            failed_task: job_logs::failed_task(view),
            address: None,
            audience: String::new(),
            share: None,
            usage: None,
            content,
            spec: job_file_text(&shown.spec, EnvValues::Hidden),
        }
    }

    async fn add_sharing(&mut self, request: &mut PageRequest) -> ApiResult<()> {
        let Some(address) = &self.address else { return Ok(()) };
        let views = request.client().call(rpc::ExposedList, &Empty {}).await?.endpoints;
        let mut views = views.iter();
        if let Some(view) =
            views.find(|it| address.contains(&format!("//{}.", it.endpoint.label())))
        {
            self.audience = endpoints::audience_text(view);
            self.share = endpoints::share_action(request, view);
        }
        Ok(())
    }

    fn number(&self) -> Option<u64> {
        job::number(self.job)
    }

    /// A job that has succeeded is opened for its results.
    fn has_results_first(&self) -> bool {
        job_group(self.job) == JobGroup::Finished
    }

    fn has_gpus(&self) -> bool {
        self.job.spec.gpus().0 > 0
    }

    fn tasks(&self) -> u32 {
        self.job.spec.max_nodes().max(1) * self.job.spec.tasks_per_node.max(1)
    }
}

/// The address at this server, where the user is signed in, or else at another.
fn address(request: &PageRequest, shown: &ShownJobs, view: &JobView) -> Option<String> {
    let Some(domain) = &request.server.apps_domain else {
        return view.url.starts_with("http").then(|| view.url.clone());
    };
    let account = job::account(view).parse().ok()?;
    let endpoint = shown.spec.expose.as_ref()?.endpoint(account, &view.submitter)?;
    Some(domain.origin(endpoint.label().as_str()))
}

/// A running job has the link too: a server is updated by a changed copy.
fn rerun_link(request: &PageRequest, shown: &ShownJobs, selector: &str) -> Option<String> {
    let is_notebook = shown.spec.expose.as_ref().is_some_and(|expose| expose.is_personal);
    let is_repeatable = !is_notebook && !shown.spec.launch.is_interactive;
    (is_repeatable && request.may_call(Method::JobSubmit))
        .then(|| link("/submit", &[("from", selector)]))
}

fn headline(view: &JobView, name: &str, now: Timestamp) -> String {
    let host = view.host.as_ref().unwrap_or(&view.home);
    match job_group(view) {
        JobGroup::Queued => {
            let waited = duration(now.since(waiting_since(view)));
            match view.attempts.last().filter(|attempt| !attempt.outcome.is_empty()) {
                None => format!("{name} has waited {waited}."),
                Some(last) => format!(
                    "{name} has waited {waited} to run again. Attempt {}: {}.",
                    last.epoch, last.outcome
                ),
            }
        }
        JobGroup::Running if view.cancel_requested => format!("{name} is being cancelled."),
        JobGroup::Running if view.started_at == Timestamp::ZERO => {
            format!("{name} starts at {host}.")
        }
        JobGroup::Running => {
            format!("{name} has run at {host} for {}.", duration(now.since(view.started_at)))
        }
        JobGroup::Finished if !view.gaps.is_empty() => {
            format!("{name} finished at {host}, but its files are incomplete.")
        }
        JobGroup::Finished => {
            format!(
                "{name} finished at {host} after {}.",
                duration(view.finished_at.since(view.started_at))
            )
        }
        JobGroup::Failed => format!("{name} failed: {}.", reason(view)),
        JobGroup::Cancelled => format!("{name} was cancelled."),
    }
}

/// An explanation visits the whole queue, so a large site's is not requested for each refresh.
async fn why(request: &mut PageRequest, view: &JobView) -> ApiResult<JobWhy> {
    let key = [request.user.encode(), view.encode()].concat();
    let clock = request.client().env().clock.clone();
    let begun = clock.now();
    if let Some(known) = request.caches.why.get(&key, begun) {
        return Ok(known);
    }
    let selector = JobSelector { text: view.id.to_string() };
    let mut answer = request.client().call(rpc::JobWhy, &selector).await?;
    add_job_names(request, &mut answer).await;
    let span = clock.now().since(begun).times(WHY_FACTOR).min(WHY_SPAN_MAX);
    request.caches.why.insert(&request.session.tenant, key, answer.clone(), clock.now(), span);
    Ok(answer)
}

/// Writes each job as `ID (name)`. A job that cannot be shown, such as a guest, keeps its id.
async fn add_job_names(request: &mut PageRequest, why: &mut JobWhy) {
    let sites = why.sites.iter_mut().flat_map(|it| [&mut it.constraint, &mut it.change]);
    let queue = why.queue.iter_mut().flat_map(|it| [&mut it.constraint, &mut it.change]);
    let mut texts: Vec<&mut String> = sites.chain(queue).collect();
    let ids: BTreeSet<JobId> = texts.iter().flat_map(|text| unnamed_jobs(text)).collect();
    for id in ids.iter().take(JOBS_NAMED).map(JobId::to_string) {
        let found = show::select(request.client(), &id).await.unwrap_or_default();
        let Some(name) = found.first().map(job::name) else { continue };
        let named = format!("{id} ({name})");
        for text in texts.iter_mut().filter(|text| !text.contains(&format!("{id} ({name}"))) {
            **text = text.replace(&id, &named);
        }
    }
}

fn wait_reasons(why: &JobWhy) -> Vec<WaitReason> {
    let groups = SiteGroup::nearest_first(&why.sites);
    let sites = groups.iter().map(|it| (it.names(), &it.why.constraint, &it.why.change));
    let queue = why
        .queue
        .iter()
        .filter(|it| it.change.is_empty() || why.sites.iter().all(|site| site.change != it.change));
    let queue = queue.map(|it| ("queue".to_owned(), &it.constraint, &it.change));
    let reasons = sites.chain(queue).map(|(place, constraint, change)| WaitReason {
        place,
        constraint: prose(constraint),
        change: prose(change),
    });
    reasons.collect()
}

fn attempt_rows(view: &JobView) -> Vec<AttemptRow> {
    let rows = view.attempts.iter().map(|attempt| {
        let (group, word) = attempt_state(view, attempt);
        AttemptRow {
            epoch: attempt.epoch,
            badge: badge(group.as_str(), word),
            host: attempt.host.to_string(),
            is_home: attempt.host == view.home,
            nodes: attempt.nodes.iter().take(NODES_LISTED).map(ToString::to_string).collect(),
            further_nodes: attempt.nodes.len().saturating_sub(NODES_LISTED),
            started: moment(attempt.started_at),
            outcome: prose(&job::outcome_text(attempt)),
        }
    });
    rows.collect()
}
