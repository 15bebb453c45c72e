//! `/nodes/NAME`: a node with its GPUs and its jobs.

use askama::Template;
use federation_client::documents::gpu;
use serde_json::{Value, json};
use specs::id::SiteId;
use specs::job::files::size_text;
use specs::unit::Timestamp;
use specs::wire::client::{
    GpuAllocation, GpuFitness, GpuView, MapCell, NodeDetails, NodeJob, NodeQuery, NodeView,
};
use specs::wire::method::{Method, rpc};
use specs::wire::node::NodeFinding;

use super::request::{PageAnswer, PageRequest, screen};
use crate::error::ApiResult;
use crate::response;
use crate::widgets::action::Action;
use crate::widgets::prose::{Prose, prose};
use crate::widgets::state::{Badge, badge, gpu_badge, node_badge};
use crate::widgets::text::{agree, counted, duration, number};

#[derive(Template)]
#[template(path = "node.html")]
struct NodePage<'a> {
    site: &'a SiteId,
    headline: String,
    badge: Badge,
    remarks: Vec<Prose>,
    action: Option<Action>,
    gpus: Vec<GpuCard<'a>>,
    /// The jobs that have no GPU.
    other_jobs: Vec<&'a NodeJob>,
    facts: Vec<(&'static str, String)>,
    /// The findings that fail no job.
    warnings: Vec<Prose>,
}

struct GpuCard<'a> {
    view: &'a GpuView,
    colour: &'static str,
    health: Badge,
    allocation: Option<Badge>,
    reason: Prose,
    proof: String,
    jobs: Vec<&'a NodeJob>,
    /// It runs a job that the user may not see.
    has_hidden_job: bool,
    action: Option<Action>,
}

async fn read(request: &mut PageRequest) -> ApiResult<NodeDetails> {
    let query = NodeQuery { node: request.parameters.required("node")? };
    Ok(request.client().call(rpc::NodeShow, &query).await?)
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let details = read(request).await?;
    let node = &details.node;
    let jobs = u32::try_from(node.jobs.len()).unwrap_or(u32::MAX).saturating_add(node.hidden_jobs);
    let action =
        if node.draining { Action::resume(&node.node) } else { Action::drain(&node.node, jobs) };
    let may_withhold = request.may_call(Method::GpuWithhold);
    let warnings = node.findings.iter().filter(|finding| !finding.fails_jobs);
    let page = NodePage {
        site: &request.server.site,
        headline: headline(&details),
        badge: node_badge(node.state, node.draining),
        remarks: remarks(node, request.now).iter().map(|text| prose(text)).collect(),
        action: request.may_call(Method::NodeDrain).then_some(action),
        gpus: gpus(&details)
            .map(|(view, cell)| gpu_card(&details, view, cell, may_withhold, request.now))
            .collect(),
        other_jobs: details.jobs.iter().filter(|job| job.gpus.is_empty()).collect(),
        facts: facts(&details),
        warnings: warnings.map(|finding| prose(&finding_text(finding))).collect(),
    };
    screen(node.node.as_str(), &page)
}

/// The GPUs of a node in the order of the map, for its tooltip.
pub(super) async fn describe_gpus(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let details = read(request).await?;
    let described = details.gpus.iter().map(|view| {
        let jobs: Vec<&str> = jobs_on(&details, view).map(|job| job.name.as_str()).collect();
        json!({ "index": view.index.0, "jobs": jobs, "reason": gpu::why(view) })
    });
    Ok(PageAnswer::Data(response::json(&described.collect::<Value>())))
}

fn gpus(details: &NodeDetails) -> impl Iterator<Item = (&GpuView, MapCell)> {
    details.gpus.iter().zip(details.cells.0.iter().copied().map(MapCell::from_byte))
}

fn jobs_on<'a>(details: &'a NodeDetails, view: &GpuView) -> impl Iterator<Item = &'a NodeJob> {
    details.jobs.iter().filter(|job| job.gpus.contains(&view.index))
}

fn headline(details: &NodeDetails) -> String {
    let NodeView { node, outage, gpus: total, gpus_leased, .. } = &details.node;
    if let Some(outage) = outage {
        return format!("{node} is out of service: {}.", outage.reason.trim_end_matches('.'));
    }
    let faulty = gpus(details).filter(|(_, cell)| cell.fitness == GpuFitness::Faulty).count();
    let faulty = u32::try_from(faulty).unwrap_or(u32::MAX);
    match (total.0, faulty) {
        (0, _) => format!("{node} is in service, and has no GPUs."),
        (_, 0) => format!(
            "{node} is in service, with {} of {} allocated.",
            number(gpus_leased.0),
            counted(total.0, "GPU")
        ),
        (_, _) => format!(
            "{node} is in service, but {} {} faulty.",
            counted(faulty, "GPU"),
            agree(faulty, "is", "are")
        ),
    }
}

fn remarks(node: &NodeView, now: Timestamp) -> Vec<String> {
    let mut remarks = Vec::new();
    if let Some(outage) = node.outage.as_ref().filter(|it| it.since != Timestamp::ZERO) {
        let by = if outage.by.is_empty() { String::new() } else { format!(" by {}", outage.by) };
        remarks
            .push(format!("Taken out of service{by} {} ago.", duration(now.since(outage.since))));
    }
    if node.evicts_at > now {
        remarks.push(format!("Its jobs are stopped in {}.", duration(node.evicts_at.since(now))));
    }
    remarks.extend(Some(node.trouble.clone()).filter(|text| !text.is_empty()));
    remarks.extend(node.findings.iter().filter(|it| it.fails_jobs).map(finding_text));
    remarks
}

fn finding_text(finding: &NodeFinding) -> String {
    format!("{}: {}; {}", finding.check(), finding.detail, finding.advice)
}

fn gpu_card<'a>(
    details: &'a NodeDetails,
    view: &'a GpuView,
    cell: MapCell,
    may_withhold: bool,
    now: Timestamp,
) -> GpuCard<'a> {
    let proof = view.proof.as_ref().map(|proof| {
        let age = now.since(proof.passed_at);
        let left = duration(proof.valid_for.minus(age));
        format!(
            "Passed the {} burn-in {} ago; the proof is valid for {left}.",
            proof.tier,
            duration(age)
        )
    });
    let allocation = match cell.allocation {
        GpuAllocation::Own => Some(badge("own", "own job")),
        GpuAllocation::Lent => Some(badge("lent", "lent")),
        GpuAllocation::Free => Some(badge("free", "free")),
        GpuAllocation::Unfit => None,
    };
    let is_faulty = cell.fitness == GpuFitness::Faulty;
    let jobs: Vec<&NodeJob> = jobs_on(details, view).collect();
    GpuCard {
        view,
        colour: if is_faulty { "faulty" } else { cell.allocation.as_str() },
        health: gpu_badge(view, cell.fitness),
        allocation,
        reason: prose(&gpu::why(view)),
        proof: proof.unwrap_or_else(|| "It has no valid proof of a burn-in.".into()),
        has_hidden_job: jobs.is_empty()
            && matches!(cell.allocation, GpuAllocation::Own | GpuAllocation::Lent),
        jobs,
        action: may_withhold
            .then(|| if is_faulty { Action::release(view) } else { Action::quarantine(view) }),
    }
}

fn facts(details: &NodeDetails) -> Vec<(&'static str, String)> {
    let node = &details.node;
    let mut facts = vec![("Hall", details.hall.clone()), ("Rack", details.rack.clone())];
    if node.cpu_milli > 0 {
        let [free, all] =
            [node.memory_mib_free, node.memory_mib].map(|mib| size_text(u64::from(mib) << 20));
        facts.push((
            "CPUs",
            format!("{} of {} free", node.cpu_milli_free / 1_000, node.cpu_milli / 1_000),
        ));
        facts.push(("Memory", format!("{free} of {all} free")));
    }
    facts.extend([
        ("Address", node.address.clone()),
        ("Agent", node.version.clone()),
        (
            "Last report",
            node.heard.map(|span| format!("{} ago", duration(span))).unwrap_or_default(),
        ),
        ("Reservations", federation_client::display::joined(&node.reservations)),
    ]);
    facts.extend(federation_client::documents::node::failure_rows(node));
    facts.retain(|(_, value)| !value.is_empty());
    facts
}
