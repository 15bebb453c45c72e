//! `/accounts`: the tree of accounts, with their use now and over time.

use std::cmp::Reverse;

use askama::Template;
use askama::filters::HtmlSafe;
use specs::id::AccountId;
use specs::job::files::size_text;
use specs::quota::Limit;
use specs::wire::client::{HistoryQuery, HistoryView, QuotaListRequest, QuotaView, series};
use specs::wire::method::{Method, rpc};

use super::request::{PageAnswer, PageRequest, screen};
use super::terms;
use crate::error::ApiResult;
use crate::widgets::action::Action;
use crate::widgets::bar::Bar;
use crate::widgets::plot::{Layer, Plot, RangePicker, Sparkline};
use crate::widgets::text::{agree, budget_limits, counted, link, number};

const PAGE_ROWS: usize = 100;
const OWN_ACCOUNTS_LISTED: usize = 5;
const PLOT_POINTS: u32 = 90;
/// The colours of the accounts that the plot names. No state has one of them.
const PLOT_COLOURS: [&str; 4] = ["series-1", "series-2", "series-3", "series-4"];

#[derive(Template)]
#[template(path = "accounts.html")]
struct AccountsPage {
    headline: String,
    is_filtered: bool,
    ranges: RangePicker,
    /// Absent if the user sees no top-level account: only those have a history.
    plot: Option<Plot>,
    table: AccountTable,
    first_page: Option<String>,
    next_page: Option<String>,
    add: Option<Action>,
}

#[derive(Template)]
#[template(path = "widgets/account_table.html")]
pub(super) struct AccountTable {
    rows: Vec<AccountRow>,
    has_history: bool,
    has_actions: bool,
}

impl HtmlSafe for AccountTable {}

struct AccountRow {
    name: String,
    depth: usize,
    link: String,
    jobs_link: String,
    quotas: Vec<QuotaUse>,
    stored: String,
    history: Option<Sparkline>,
    change: Option<Action>,
}

struct QuotaUse {
    text: String,
    /// Absent without a maximum.
    bar: Option<Bar>,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let root = request.account()?;
    let root_text = root.as_ref().map(ToString::to_string).unwrap_or_default();
    let range = request.parameters.text("range").to_owned();
    let ranges = RangePicker::new(&range, "/accounts", &[("account", &root_text)])?;
    let skipped = request.parameters.get("skip")?.unwrap_or(0_usize);
    let mut accounts = read(request).await?;
    accounts.retain(|view| root.as_ref().is_none_or(|root| view.account.is_within(root)));
    let series = vec![format!("{}{root_text}", series::ACCOUNT)];
    let query = HistoryQuery { span: ranges.span, points: PLOT_POINTS, series };
    let history = request.client().call(rpc::HistoryShow, &query).await?;
    let rows = accounts.iter().skip(skipped).take(PAGE_ROWS);
    let next = skipped.saturating_add(PAGE_ROWS);
    let filters = [("account", root_text.as_str()), ("range", &range)];
    let may_change = request.may_call(Method::QuotaSet);
    let page = AccountsPage {
        headline: headline(&accounts, root.as_ref()),
        is_filtered: root.is_some(),
        ranges,
        plot: (!history.series.is_empty()).then(|| plot(&history)),
        table: AccountTable {
            rows: rows
                .map(|view| AccountRow {
                    change: may_change.then(|| terms::change_account(view)),
                    ..account_row(view, Some(&history))
                })
                .collect(),
            has_actions: may_change,
            has_history: !history.series.is_empty(),
        },
        first_page: (skipped > 0).then(|| link("/accounts", &filters)),
        next_page: (next < accounts.len())
            .then(|| link("/accounts", &[filters[0], filters[1], ("skip", &next.to_string())])),
        add: may_change.then(terms::add_account),
    };
    screen("Accounts", &page)
}

/// The accounts that the user may see, each followed by its subaccounts.
pub(super) async fn read(request: &mut PageRequest) -> ApiResult<Vec<QuotaView>> {
    let query = QuotaListRequest { with_guests: false };
    let mut views = request.client().call(rpc::QuotaList, &query).await?.quotas;
    views.sort_by(|one, other| {
        one.account.as_str().split('/').cmp(other.account.as_str().split('/'))
    });
    Ok(views)
}

impl AccountTable {
    /// Without budgets, which the first screen shows above this table.
    pub(super) fn of_user(request: &PageRequest, views: Vec<QuotaView>) -> Self {
        let own = views.into_iter().filter(|view| request.user.accounts.contains(&view.account));
        let rows = own.take(OWN_ACCOUNTS_LISTED).map(|view| AccountRow {
            depth: 0,
            ..account_row(&QuotaView { budget: None, ..view }, None)
        });
        Self { rows: rows.collect(), has_history: false, has_actions: false }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

/// The GPUs that count against a limit. A limit for `b200` also covers `b200-180gb`.
fn used_under(view: &QuotaView, limit: Option<&Limit>) -> u32 {
    let class = limit.and_then(|limit| limit.class.as_ref());
    let covered = class.map(|class| class.covered(specs::version::ClusterVersion::SIGN_ON));
    let used =
        view.used.iter().filter(|it| covered.as_ref().is_none_or(|all| all.contains(&it.class)));
    used.map(|count| count.gpus.0).sum()
}

fn limits(view: &QuotaView) -> &[Limit] {
    view.quota.as_ref().map_or(&[], |quota| &quota.limits)
}

pub(super) fn is_at_quota(view: &QuotaView) -> bool {
    limits(view)
        .iter()
        .any(|it| it.max.is_some_and(|max| used_under(view, Some(it)) >= max.0.max(1)))
}

fn headline(accounts: &[QuotaView], root: Option<&AccountId>) -> String {
    let largest = accounts.iter().min_by_key(|view| Reverse(used_under(view, None)));
    let Some(largest) = largest else {
        return root.map_or("There are no accounts yet.".into(), |it| {
            format!("There is no account {it}.")
        });
    };
    let name = &largest.account;
    let first = match used_under(largest, None) {
        0 => root.map_or("No account uses a GPU.".into(), |root| format!("{root} uses no GPU.")),
        gpus if root.is_some() || accounts.len() == 1 => {
            format!("{name} uses {}.", counted(gpus, "GPU"))
        }
        gpus => format!("{name} uses the most: {}.", counted(gpus, "GPU")),
    };
    let full =
        u32::try_from(accounts.iter().filter(|it| is_at_quota(it)).count()).unwrap_or(u32::MAX);
    match full {
        0 => first,
        _ => format!(
            "{first} {} {} quota.",
            counted(full, "account"),
            agree(full, "is at its", "are at their")
        ),
    }
}

fn account_row(view: &QuotaView, history: Option<&HistoryView>) -> AccountRow {
    let name = view.account.as_str();
    let mut quotas: Vec<QuotaUse> = limits(view).iter().map(|it| quota_use(view, it)).collect();
    if limits(view).iter().all(|limit| limit.class.is_some()) {
        let text = format!("{}, no limit", counted(used_under(view, None), "GPU"));
        quotas.insert(0, QuotaUse { text, bar: None });
    }
    if let Some(budget) = &view.budget {
        let label = if budget.is_spent() { "Budget spent" } else { "Budget" };
        let bar = Bar::of_budget(budget);
        let mode = if budget.is_hard { ", hard" } else { "" };
        let text =
            format!("{label}: {} % of {}{mode}", budget.used_percent(), budget_limits(budget));
        quotas.push(QuotaUse { text, bar: Some(bar) });
    }
    let limit = view.storage_max_bytes.map(|bytes| format!(" of {}", size_text(bytes)));
    let history = history.and_then(|history| {
        let series =
            history.series.iter().find(|it| it.name.strip_prefix(series::ACCOUNT) == Some(name))?;
        Some(Sparkline::new(history, &series.milli))
    });
    AccountRow {
        name: name.into(),
        depth: name.matches('/').count().min(4),
        link: link("/accounts", &[("account", name)]),
        jobs_link: link("/jobs", &[("account", name)]),
        quotas,
        change: None,
        stored: size_text(view.stored_bytes) + &limit.unwrap_or_default(),
        history,
    }
}

fn quota_use(view: &QuotaView, limit: &Limit) -> QuotaUse {
    let used = used_under(view, Some(limit));
    let noun = limit.class.as_ref().map_or("GPU".into(), |class| format!("{class} GPU"));
    let mut text = match limit.max {
        Some(max) => format!("{} of {}", number(used), counted(max.0, &noun)),
        None => format!("{}, no limit", counted(used, &noun)),
    };
    if limit.guaranteed.0 > 0 {
        text += &format!(", {} guaranteed", number(limit.guaranteed.0));
    }
    let left = limit.max.map(|max| max.0.saturating_sub(used));
    QuotaUse {
        text,
        bar: left.map(|left| Bar::default().part("own", "used", used).part("free", "left", left)),
    }
}

/// Names the accounts that have used the most in the range, and sums up the others.
fn plot(history: &HistoryView) -> Plot {
    let mut ranked: Vec<_> = history.series.iter().collect();
    ranked.sort_by_cached_key(|series| Reverse(series.milli.iter().sum::<u64>()));
    let mut named: Vec<&str> =
        ranked.iter().take(PLOT_COLOURS.len()).map(|it| it.name.as_str()).collect();
    // An account keeps its colour when it overtakes another.
    named.sort_unstable();
    let layers = named.iter().zip(PLOT_COLOURS).map(|(name, colour)| {
        Layer::sum(history, name.trim_start_matches(series::ACCOUNT), colour, |it| it == *name)
    });
    let mut layers: Vec<Layer> = layers.collect();
    if ranked.len() > named.len() {
        layers.push(Layer::sum(history, "others", "series-other", |name| !named.contains(&name)));
    }
    Plot::new("account-plot", "GPUs by account, at all sites", history, &layers)
}
