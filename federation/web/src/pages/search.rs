//! `/search`: jobs, nodes and accounts by a part of their name.

use askama::Template;
use specs::id::{JobId, NodeId};

use super::request::{PageAnswer, PageRequest, screen};
use crate::api::overview::SearchMatches;
use crate::error::ApiResult;
use crate::widgets::job_table::JobTable;
use crate::widgets::layout::redirect;
use crate::widgets::text::{counted, link};

#[derive(Template)]
#[template(path = "search.html")]
struct SearchPage<'a> {
    text: &'a str,
    headline: String,
    jobs: JobTable,
    /// Present if more jobs match.
    all_jobs: Option<String>,
    nodes: &'a [NodeId],
    accounts: Vec<String>,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let text = request.parameters.text("q").to_owned();
    // The job's own page also finds it in the archive.
    if let Ok(id) = text.parse::<JobId>() {
        return Ok(PageAnswer::Data(redirect(&format!("/jobs/{id}"))));
    }
    let SearchMatches { job_text, jobs, nodes, accounts } =
        SearchMatches::read(request.client(), &text, 0).await?;
    let counts = [
        (jobs.counts.total(), "job"),
        (u32::try_from(nodes.len()).unwrap_or(u32::MAX), "node"),
        (u32::try_from(accounts.len()).unwrap_or(u32::MAX), "account"),
    ];
    let found = counts.into_iter().filter(|(count, _)| *count > 0);
    let found: Vec<String> = found.map(|(count, noun)| counted(count, noun)).collect();
    let page = SearchPage {
        text: &text,
        headline: match found.as_slice() {
            [] => format!("Nothing matches “{text}”."),
            _ => format!("“{text}” matches {}.", found.join(", ")),
        },
        jobs: JobTable::new(&jobs.rows, request.now),
        all_jobs: jobs.has_more.then(|| link("/jobs", &[("q", &job_text)])),
        nodes: &nodes,
        accounts,
    };
    screen("Search", &page)
}
