//! The summaries and the search of the page.

use axum::response::Response;
use federation_client::Client;
use federation_client::display::texts;
use federation_client::documents::overview::{
    JobCountsDocument, JobSummaryDocument, NodeJobDocument, OverviewDocument,
};
use federation_client::documents::to_json;
use schemars::JsonSchema;
use serde::Serialize;
use serde_json::json;
use specs::id::NodeId;
use specs::wire::client::{
    Empty, JobOverview, JobOverviewQuery, NodeQuery, QuotaListRequest, SiteOverviewQuery,
};
use specs::wire::method::rpc;

use crate::error::{ApiError, ApiResult};
use crate::request::ApiRequest;
use crate::response;

const JOBS_FOUND: u32 = 20;
const ACCOUNTS_FOUND: usize = 100;
/// No name is longer.
const TEXT_BYTES_MAX: usize = 255;

pub(crate) struct SearchMatches {
    /// The part of the text that names jobs.
    pub(crate) job_text: String,
    pub(crate) jobs: JobOverview,
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) accounts: Vec<String>,
}

/// The first matches of each kind.
#[derive(Serialize, JsonSchema)]
pub(crate) struct SearchDocument {
    /// The newest first. Archived jobs are not searched.
    jobs: Vec<JobSummaryDocument>,
    /// All jobs that match.
    job_counts: JobCountsDocument,
    /// The `before` of the next jobs; null if there are none.
    before: Option<u64>,
    nodes: Vec<String>,
    accounts: Vec<String>,
}

impl SearchMatches {
    /// `before` is as in a [`JobOverviewQuery`].
    pub(crate) async fn read(client: &mut Client, text: &str, before: u64) -> ApiResult<Self> {
        if text.len() > TEXT_BYTES_MAX {
            let message = format!("the search text has more than {TEXT_BYTES_MAX} bytes");
            return Err(ApiError::invalid(message));
        }
        // `sweep[3]` and `dgx7/0` are found by their array and by their node.
        let job_text = text.split('[').next().unwrap_or_default().to_owned();
        let node_text = text.split('/').next().unwrap_or_default().to_ascii_lowercase();
        let query = JobOverviewQuery {
            text: job_text,
            before,
            limit: JOBS_FOUND,
            ..JobOverviewQuery::default()
        };
        let jobs = client.call(rpc::JobOverview, &query).await?;
        let site = client
            .call(rpc::SiteOverview, &SiteOverviewQuery { with_map: false, node_text })
            .await?;
        let views = client.call(rpc::QuotaList, &QuotaListRequest { with_guests: false }).await?;
        let names = views.quotas.iter().map(|view| view.account.to_string());
        let names = names.filter(|name| name.contains(&text.to_ascii_lowercase()));
        let accounts = names.take(ACCOUNTS_FOUND).collect();
        Ok(Self { job_text: query.text, jobs, nodes: site.found_nodes, accounts })
    }
}

pub(crate) async fn search(request: &mut ApiRequest) -> ApiResult<Response> {
    let before = request.parameters.get("before")?.unwrap_or(0);
    let text = request.parameters.text("q");
    let SearchMatches { jobs, nodes, accounts, .. } =
        SearchMatches::read(&mut request.session.client, text, before).await?;
    let document = SearchDocument {
        jobs: jobs.rows.iter().map(Into::into).collect(),
        job_counts: (&jobs.counts).into(),
        before: jobs.rows.last().filter(|_| jobs.has_more).map(|row| row.position),
        nodes: texts(&nodes),
        accounts,
    };
    Ok(response::document("Search", to_json(document), None))
}

pub(crate) async fn site(request: &mut ApiRequest) -> ApiResult<Response> {
    let query =
        SiteOverviewQuery { with_map: request.parameters.flag("map")?, node_text: String::new() };
    let view = request.session.client.call(rpc::SiteOverview, &query).await?;
    Ok(response::document("Overview", to_json(OverviewDocument::from(&view)), None))
}

pub(crate) async fn node_jobs(request: &mut ApiRequest) -> ApiResult<Response> {
    let query = NodeQuery { node: request.parameters.required("node")? };
    let details = request.session.client.call(rpc::NodeShow, &query).await?;
    let items: Vec<NodeJobDocument> = details.jobs.iter().map(Into::into).collect();
    Ok(response::document("NodeJobList", json!({ "items": items }), None))
}

pub(crate) async fn stores(request: &mut ApiRequest) -> ApiResult<Response> {
    let views = request.session.client.call(rpc::StoreList, &Empty {}).await?;
    Ok(response::list(&views.stores, Some(views.revision)))
}
