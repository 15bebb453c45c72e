//! The summaries that the web page polls.

use std::sync::Arc;

use federation_core::{
    Job, Node, Principal, Redaction, State, failed_checks, gpu_views_of, map_cells, node_jobs,
    select_jobs, site_overview,
};
use specs::fault::Fault;
use specs::version::ClusterVersion;
use specs::wire::client::{
    AttemptView, GpuView, HistoryView, JobOverview, JobOverviewQuery, JobSelector, JobSummary,
    JobView, NodeDetails, NodeQuery, SiteOverview, SiteOverviewQuery,
};

use super::{listing, lookup, site};
use crate::history;
use crate::request::{ClientRequest, Encoded};
use crate::shared::Shared;

pub(crate) async fn jobs(
    shared: &Shared,
    request: &ClientRequest,
    query: JobOverviewQuery,
) -> Result<JobOverview, Fault> {
    let state = shared.confirm().await?;
    let principal = request.principal()?;
    let selection = shared.run_long(|| select_jobs(&state, principal, &query));
    let rows = selection.rows.iter().map(|row| JobSummary {
        position: row.position,
        job: short_view(shared, principal, &state, row.job),
        elements: row.elements,
    });
    Ok(JobOverview {
        counts: selection.counts,
        rows: rows.collect(),
        has_more: selection.has_more,
        longest_wait: selection.longest_wait.map(|job| short_view(shared, principal, &state, job)),
    })
}

pub(crate) async fn job_history(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    selector: JobSelector,
) -> Result<HistoryView, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::ENDPOINTS, "the history of a job")?;
    let found = lookup::find(shared, request, &state, &selector.text).await?;
    let ids = found.iter().map(|it| it.job.id).collect();
    history::of_jobs(shared, ids).await
}

/// A view without the lists that grow with a gang.
fn short_view(shared: &Shared, principal: &Principal, state: &State, job: &Job) -> JobView {
    let mut view = listing::view(shared, principal, state, job, job.spec());
    let last = view.attempts.pop().map(|attempt| AttemptView { nodes: Vec::new(), ..attempt });
    JobView {
        nodes: Vec::new(),
        attempts: last.into_iter().collect(),
        preempted: Vec::new(),
        ..view
    }
}

pub(crate) async fn site(
    shared: &Shared,
    request: &ClientRequest,
    query: SiteOverviewQuery,
) -> Result<Encoded<SiteOverview>, Fault> {
    let state = shared.confirm().await?;
    let principal = request.principal()?;
    let sites = site::visible_sites(shared, principal, &state, Vec::new());
    Ok(shared.run_long(|| {
        let overview = site_overview(&state, principal, &query, sites, |node| {
            gpus(shared, principal, &state, node)
        });
        let checks = shared.with_view(|view| view.map(|(leader, _)| failed_checks(&state, leader)));
        Encoded::new(SiteOverview { failed_checks: checks.unwrap_or_default(), ..overview })
    }))
}

pub(crate) async fn node(
    shared: &Shared,
    request: &ClientRequest,
    query: NodeQuery,
) -> Result<NodeDetails, Fault> {
    let state = shared.confirm().await?;
    let principal = request.principal()?;
    let node = state.nodes.get(&query.node).ok_or_else(|| site::no_node(&query.node))?;
    Ok(NodeDetails {
        node: site::node(shared, principal, &state, node),
        hall: node.facts.hall.clone(),
        rack: node.facts.rack.clone(),
        gpus: gpus(shared, principal, &state, node),
        cells: map_cells(&state, node),
        jobs: node_jobs(&state, principal, node),
    })
}

/// The node's GPUs, without the measurements of their burn-ins.
fn gpus(shared: &Shared, principal: &Principal, state: &State, node: &Node) -> Vec<GpuView> {
    let views = shared.with_view(|leader| gpu_views_of(state, node, leader.map(|(it, _)| it)));
    let redaction = Redaction::new(state, principal);
    views.into_iter().map(|view| redaction.gpu(GpuView { last: None, ..view })).collect()
}
