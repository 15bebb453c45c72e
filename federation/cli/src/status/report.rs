//! What `federation status` reads from the site.

use federation_client::documents::capacity::{self, CapacityDocument};
use federation_client::documents::job::{self, short_id};
use federation_client::documents::overview::{JobCountsDocument, JobSummaryDocument};
use federation_client::documents::quota::QuotaDocument;
use federation_client::documents::{CellStyle, site};
use federation_client::{Client, ClientResult};
use serde_json::{Value, json};
use specs::id::UserId;
use specs::job::files::size_text;
use specs::unit::{Millis, Timestamp};
use specs::wire::client::{
    Empty, JobCounts, JobGroup, JobOverviewQuery, JobSummary, QuotaListRequest, QuotaView,
    SiteOverview, SiteOverviewQuery, SiteView,
};
use specs::wire::method::rpc;

/// The most rows of running, of queued and of other jobs.
const JOBS_MAX: u32 = 50;
/// A job that ended longer ago needs no attention.
const RECENT: Millis = Millis(86_400_000);
/// From this use on, a budget or a storage limit needs attention.
const ALMOST_SPENT_PERCENT: u64 = 90;

pub(super) struct Report {
    pub at: Timestamp,
    pub user: UserId,
    pub counts: JobCounts,
    /// The user's jobs and arrays: the running, the queued and the ended ones, each newest first.
    pub jobs: Vec<JobSummary>,
    /// This site comes first.
    pub sites: Vec<SiteView>,
    /// The accounts whose limits apply to the user.
    pub accounts: Vec<QuotaView>,
    pub attention: Vec<String>,
}

impl Report {
    pub(super) async fn read(client: &mut Client) -> ClientResult<Self> {
        let caller = client.call(rpc::UserWhoami, &Empty {}).await?;
        let mut counts = JobCounts::default();
        let mut jobs: Vec<JobSummary> = Vec::new();
        for group in [Some(JobGroup::Running), Some(JobGroup::Queued), None] {
            let submitter = caller.user.to_string();
            let query =
                JobOverviewQuery { group, submitter, limit: JOBS_MAX, ..Default::default() };
            let mut overview = client.call(rpc::JobOverview, &query).await?;
            overview.rows.retain(|row| jobs.iter().all(|known| known.position != row.position));
            jobs.extend(overview.rows);
            counts = overview.counts;
        }
        let sites = client.call(rpc::Capacity, &Empty {}).await?.sites;
        let request = QuotaListRequest { with_guests: false };
        let mut accounts = client.call(rpc::QuotaList, &request).await?.quotas;
        let charged = jobs.iter().map(|row| job::account(&row.job)).chain([caller.user.as_str()]);
        let own =
            Vec::from_iter(charged.filter_map(|name| name.parse().ok()).chain(caller.accounts));
        accounts.retain(|view| own.iter().any(|account| account.is_within(&view.account)));
        accounts.sort_by_key(|view| view.budget.is_none());
        let overview = client.call(rpc::SiteOverview, &SiteOverviewQuery::default()).await?;
        let at = client.env().clock.wall();
        let mut attention = Vec::from_iter(accounts.iter().flat_map(account_problems));
        attention.extend(site_problems(&overview));
        attention.extend(jobs.iter().filter_map(|row| job_problem(row, at)));
        Ok(Self { at, user: caller.user, counts, jobs, sites, accounts, attention })
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "user": self.user.as_str(),
            "site": self.sites.first().map(|view| view.site.as_str()),
            "counts": JobCountsDocument::from(&self.counts),
            "jobs": Vec::from_iter(self.jobs.iter().map(JobSummaryDocument::from)),
            "capacity": Vec::from_iter(capacity::rows(&self.sites).iter().map(CapacityDocument::from)),
            "accounts": Vec::from_iter(self.accounts.iter().map(QuotaDocument::from)),
            "attention": self.attention,
        })
    }
}

fn account_problems(view: &QuotaView) -> impl Iterator<Item = String> {
    let account = &view.account;
    let budget =
        view.budget.filter(|it| it.is_spent() || it.used_percent() >= ALMOST_SPENT_PERCENT);
    let budget = budget.map(|budget| format!("{account} has spent {}", budget.summary()));
    let limit = view.storage_max_bytes;
    let limit = limit.filter(|limit| view.stored_bytes > limit / 100 * ALMOST_SPENT_PERCENT);
    let storage = limit.map(|limit| {
        format!("{account} stores {} of at most {}", size_text(view.stored_bytes), size_text(limit))
    });
    budget.into_iter().chain(storage)
}

fn site_problems(overview: &SiteOverview) -> Vec<String> {
    let mut problems = Vec::new();
    let peers = overview.peers.iter().map(|peer| &peer.site);
    let silent = peers.filter(|view| site::state(view).0 == CellStyle::Bad);
    let silent = Vec::from_iter(silent.map(|view| view.site.as_str()));
    if !silent.is_empty() {
        problems
            .push(format!("no working link to {}; see `federation site ls`", silent.join(", ")));
    }
    if overview.unfit_node_count > 0 {
        let SiteOverview { unfit_node_count, node_count, .. } = overview;
        problems.push(format!(
            "out of service: {unfit_node_count} of {node_count} nodes; see `federation node ls -R`"
        ));
    }
    if overview.faulty_gpu_count > 0 {
        problems
            .push(format!("faulty GPUs: {}; see `federation gpu ls`", overview.faulty_gpu_count));
    }
    problems
}

fn job_problem(JobSummary { job, elements, .. }: &JobSummary, at: Timestamp) -> Option<String> {
    if job.state.is_terminal() && at.since(job.finished_at) > RECENT {
        return None;
    }
    let name = job.spec.name();
    let id = job::number(job).map_or_else(|| short_id(job), |number| number.to_string());
    if elements.failed > 0 {
        let what = if job.spec.array > 1 { "has failed elements" } else { "has failed" };
        return Some(format!("{name} {what}; see `federation job why {id}`"));
    }
    job.gaps.first().map(|gap| format!("{name} ({id}) has a gap: {}", gap.message))
}
