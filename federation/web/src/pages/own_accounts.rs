//! The top of a tenant's first screen: its cost, its budgets and its jobs.

use std::cmp::Reverse;

use askama::Template;
use askama::filters::HtmlSafe;
use federation_client::usage::unfiltered;
use specs::usage::TimeSpan;
use specs::wire::client::{JobGroup, JobOverview, JobOverviewQuery, QuotaView, UsageView};
use specs::wire::method::{Method, rpc};

use super::accounts::AccountTable;
use super::attention::AttentionList;
use super::request::PageRequest;
use super::{endpoints, jobs, usage_sums};
use crate::error::ApiResult;
use crate::widgets::figure::Figure;
use crate::widgets::job_table::JobTable;

/// The most that a site lists at once. A forgotten job is an old one, so it comes last.
const RUNNING_LISTED: u32 = 1_000;
const BUDGETS_LISTED: usize = 3;

#[derive(Template)]
#[template(path = "widgets/own_accounts.html")]
pub(super) struct OwnAccounts {
    headline: String,
    may_submit: bool,
    storage: AttentionList,
    figures: Vec<Figure>,
    /// The running apps that the user can open, each with its address.
    apps: Vec<(String, String)>,
    running: JobTable,
    has_more_running: bool,
    /// The newest jobs that do not run.
    others: JobTable,
    accounts: AccountTable,
}

impl HtmlSafe for OwnAccounts {}

impl OwnAccounts {
    pub(super) async fn read(
        request: &mut PageRequest,
        mut newest: JobOverview,
        views: Vec<QuotaView>,
    ) -> ApiResult<Self> {
        let query = JobOverviewQuery {
            group: Some(JobGroup::Running),
            limit: RUNNING_LISTED,
            ..JobOverviewQuery::default()
        };
        let running = request.client().call(rpc::JobOverview, &query).await?;
        newest.rows.retain(|row| running.rows.iter().all(|it| it.position != row.position));
        let query = unfiltered(TimeSpan::month_of(request.now), UsageView::ByAccount);
        let sums = usage_sums::read(request, query).await;
        let mut figures = vec![usage_sums::cost_figure("Cost this month", &sums)];
        figures.extend(budget_figures(&views));
        let mut storage = AttentionList::default();
        views.iter().for_each(|view| storage.add_storage(view));
        Ok(Self {
            storage,
            apps: endpoints::open_addresses(request).await?,
            headline: jobs::headline(running.counts, "job"),
            may_submit: request.may_call(Method::JobSubmit),
            figures,
            running: JobTable::new(&running.rows, request.now),
            has_more_running: running.has_more,
            others: JobTable::new(&newest.rows, request.now),
            accounts: AccountTable::of_user(request, views),
        })
    }
}

/// The budgets that are closest to being spent.
fn budget_figures(views: &[QuotaView]) -> Vec<Figure> {
    let mut budgets = Vec::from_iter(views.iter().filter_map(|it| Some((&it.account, it.budget?))));
    if budgets.is_empty() {
        return vec![
            Figure::new("Budget", "None").with_note("Your accounts have no budget of their own."),
        ];
    }
    budgets.sort_by_key(|(_, budget)| Reverse((budget.is_spent(), budget.used_percent())));
    let listed = budgets.iter().take(BUDGETS_LISTED);
    listed.map(|(account, budget)| Figure::of_budget(account.as_str(), budget)).collect()
}
