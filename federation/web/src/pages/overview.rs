//! `/`: the sites and their loans, what needs attention, and the history.

use askama::Template;
use specs::wire::client::{
    Empty, GpuCounts, HistoryQuery, HistoryView, JobOverviewQuery, SiteOverview, SiteOverviewQuery,
    UserRole, series,
};
use specs::wire::method::rpc;

use super::attention::AttentionList;
use super::own_accounts::OwnAccounts;
use super::peer_table::PeerTable;
use super::request::{PageAnswer, PageRequest, screen};
use super::{accounts, users};
use crate::api::users::read_users;
use crate::error::ApiResult;
use crate::widgets::bar::Bar;
use crate::widgets::plot::{Layer, Plot, RangePicker};
use crate::widgets::text::{agree, counted, percent};

const FAULTS_LISTED: usize = 5;
const ACCOUNTS_LISTED: usize = 5;
const OWN_JOBS_LISTED: u32 = 5;
const PLOT_POINTS: u32 = 180;

#[derive(Template)]
#[template(path = "overview.html")]
struct OverviewPage {
    /// Present for a tenant.
    own: Option<OwnAccounts>,
    headline: String,
    site: String,
    classes: Vec<ClassBar>,
    peers: PeerTable,
    may_administer: bool,
    attention: AttentionList,
    ranges: RangePicker,
    plots: [Plot; 2],
}

struct ClassBar {
    class: String,
    gpus: String,
    bar: Bar,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let now = request.now;
    let ranges = RangePicker::new(request.parameters.text("range"), "/", &[])?;
    let is_tenant = request.user.role == UserRole::Submitter || !request.user.sees_all_accounts;
    let client = request.client();
    let site = client.call(rpc::SiteOverview, &SiteOverviewQuery::default()).await?;
    let limit = if is_tenant { OWN_JOBS_LISTED } else { 0 };
    let jobs = client
        .call(rpc::JobOverview, &JobOverviewQuery { limit, ..JobOverviewQuery::default() })
        .await?;
    let series = ["gpus", series::QUEUED_JOBS, series::BORROWED_FROM].map(String::from).into();
    let query = HistoryQuery { span: ranges.span, points: PLOT_POINTS, series };
    let history = client.call(rpc::HistoryShow, &query).await?;
    let mut attention = AttentionList::default();
    site.peers.iter().for_each(|peer| attention.add_peer(peer));
    attention.add_faults(&site, FAULTS_LISTED, "/gpus", now);
    client
        .call(rpc::StoreList, &Empty {})
        .await?
        .stores
        .iter()
        .for_each(|it| attention.add_store(it));
    jobs.longest_wait.iter().for_each(|job| attention.add_longest_wait(job, now));
    let views = accounts::read(request).await?;
    let mut own = None;
    if !is_tenant {
        site.failed_checks.iter().for_each(|check| attention.add_failed_check(check));
        attention.add_blocked(&views, ACCOUNTS_LISTED);
        add_refusals(request, &mut attention).await?;
    }
    if is_tenant {
        own = Some(Box::pin(OwnAccounts::read(request, jobs, views)).await?);
    }
    let peers = Box::pin(PeerTable::read(request, &site.peers)).await;
    let name = request.server.site.as_str();
    let page = OverviewPage {
        own,
        headline: headline(&site),
        site: name.into(),
        classes: site.classes.iter().map(|it| own_bar(it.class.as_str(), it.gpus)).collect(),
        peers,
        may_administer: request.user.role == UserRole::Admin,
        attention,
        ranges,
        plots: plots(&history),
    };
    screen("Overview", &page)
}

async fn add_refusals(request: &mut PageRequest, attention: &mut AttentionList) -> ApiResult<()> {
    if users::cached_refusals(request).await?.is_empty() {
        return Ok(());
    }
    let all = read_users(request.client()).await?;
    attention.add_refusals(users::refusals(request, &all).await?.len());
    Ok(())
}

fn headline(site: &SiteOverview) -> String {
    let total: u32 = site.classes.iter().map(|class| class.gpus.total()).sum();
    let allocated: u32 = site.classes.iter().map(|class| class.gpus.own + class.gpus.lent).sum();
    let gpus = match total {
        0 => "This site has no GPUs yet.".into(),
        _ => format!(
            "{}\u{a0}% of {} are allocated.",
            percent(allocated, total),
            counted(total, "GPU")
        ),
    };
    match site.queued_jobs {
        0 => format!("{gpus} No job waits."),
        count => format!("{gpus} {} {}.", counted(count, "job"), agree(count, "waits", "wait")),
    }
}

fn own_bar(class: &str, gpus: GpuCounts) -> ClassBar {
    let bar = Bar::with_legend()
        .part("own", "for own jobs", gpus.own)
        .part("lent", "lent", gpus.lent)
        .part("free", "free", gpus.free)
        .part("unfit", "unfit", gpus.unfit);
    ClassBar { class: class.into(), gpus: counted(gpus.total(), "GPU"), bar }
}

fn plots(history: &HistoryView) -> [Plot; 2] {
    let mut gpus = vec![
        Layer::sum(history, "for own jobs", "own", |name| name == series::OWN_GPUS),
        Layer::sum(history, "lent", "lent", |name| name == series::LENT_GPUS),
        Layer::sum(history, "free", "free", |name| name == series::FREE_GPUS),
        Layer::sum(history, "unfit", "unfit", |name| name == series::UNFIT_GPUS),
        Layer::sum(history, "borrowed", "borrowed", |name| name.starts_with(series::BORROWED_FROM)),
    ];
    gpus.retain(|layer| !layer.is_zero() || layer.colour == "own");
    let queue = Layer::sum(history, "queued", "queued", |name| name == series::QUEUED_JOBS);
    [
        Plot::new("gpu-plot", "GPUs by use", history, &gpus),
        Plot::new("queue-plot", "Queued jobs", history, &[queue]),
    ]
}
