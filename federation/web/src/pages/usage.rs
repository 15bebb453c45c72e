//! `/usage`: the cost of a month, with the prices and the credits behind it.

use askama::Template;
use federation_client::documents::price::CreditDocument;
use federation_client::documents::usage::UsageDocument;
use federation_client::usage::period::month_text;
use federation_client::usage::unfiltered;
use specs::id::JobId;
use specs::usage::{AccountCredit, DAY, TimeSpan};
use specs::wire::client::{Empty, UsageQuery, UsageRow, UsageView};
use specs::wire::method::{Method, rpc};

use super::request::{PageAnswer, PageRequest, screen};
use super::{terms, usage_sums};
use crate::api::usage::month;
use crate::error::{ApiError, ApiResult};
use crate::widgets::action::Action;
use crate::widgets::figure::Figure;
use crate::widgets::text::{Moment, amount, euros, link, moment};

/// The first is the default.
const VIEWS: [UsageView; 3] = [UsageView::ByJob, UsageView::ByUser, UsageView::ByAccount];
/// Most prices, and most credits.
const TERMS_LISTED: usize = 100;

#[derive(Template)]
#[template(path = "usage.html")]
struct UsagePage {
    choice: UsageChoice,
    months: Vec<UsageLink>,
    views: Vec<UsageLink>,
    figures: Vec<Figure>,
    lines: Vec<UsageLine>,
    /// Absent while the report is being read.
    unlisted: Option<usize>,
    /// What each peer has paid for lent GPUs.
    earnings: Vec<UsageLine>,
    prices: Vec<(String, Option<Action>)>,
    add_price: Option<Action>,
    credits: Vec<String>,
}

/// The parameters of the page.
#[derive(Clone)]
struct UsageChoice {
    month: TimeSpan,
    view: UsageView,
    /// Empty for all.
    account: String,
}

struct UsageLink {
    label: String,
    link: String,
    is_current: bool,
}

struct UsageLine {
    name: String,
    link: Option<String>,
    /// Tells jobs of the same name apart.
    until: Moment,
    cost: String,
    hours: String,
    utilization: String,
    energy: String,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let choice = UsageChoice::of(request)?;
    let account = request.account()?;
    let query = UsageQuery { account: account.clone(), ..unfiltered(choice.month, choice.view) };
    let pending = usage_sums::read(request, query).await;
    let label = if choice.month.contains(request.now) { "Cost so far" } else { "Cost" };
    let mut figures = vec![usage_sums::cost_figure(label, &pending)];
    let sums = pending.transpose()?;
    figures.extend(sums.as_ref().map(|sums| energy_figure(&sums.total)));
    let prices = request.client().call(rpc::PriceList, &Empty {}).await?.prices;
    let mut credits = request.client().call(rpc::CreditList, &Empty {}).await?.credits;
    credits.retain(|credit| {
        let mut times = credit.reversed_at.into_iter().chain([credit.entered_at]);
        times.any(|at| choice.month.contains(at))
            && account.as_ref().is_none_or(|account| credit.key.account.is_within(account))
    });
    let may_set_prices = request.may_call(Method::PriceSet);
    let lent =
        if account.is_none() { usage_sums::lent(request, choice.month).await } else { Vec::new() };
    if !lent.is_empty() {
        let earned = lent.iter().filter_map(usage_sums::earned).reduce(|sum, it| sum + it);
        figures.push(Figure::new("Earned by lending", euros(earned)));
    }
    let rows = sums.iter().flat_map(|sums| &sums.report.rows);
    let page = UsagePage {
        months: choice.months(TimeSpan::month_of(request.now)),
        views: choice.views(),
        figures,
        lines: rows.map(|row| choice.line(row)).collect(),
        unlisted: sums.as_ref().map(|sums| sums.row_count - sums.report.rows.len()),
        prices: prices
            .iter()
            .take(TERMS_LISTED)
            .map(|it| (terms::price_text(it), may_set_prices.then(|| terms::remove_price(it))))
            .collect(),
        add_price: may_set_prices.then(terms::add_price),
        earnings: lent
            .iter()
            .map(|row| UsageLine {
                link: None,
                cost: euros(usage_sums::earned(row)),
                ..choice.line(row)
            })
            .collect(),
        credits: credits.iter().rev().take(TERMS_LISTED).map(credit_text).collect(),
        choice,
    };
    screen("Usage", &page)
}

impl UsageChoice {
    fn of(request: &PageRequest) -> ApiResult<Self> {
        let by = request.parameters.text("by");
        let Some(view) = VIEWS.into_iter().find(|view| by.is_empty() || view.as_str() == by) else {
            return Err(ApiError::invalid(format!("this page has no rows by `{by}`"))
                .with_hint("use job, user or account"));
        };
        let account = request.parameters.text("account").to_owned();
        Ok(Self { month: month(&request.parameters, request.now)?, view, account })
    }

    /// `December 2026`.
    fn month_name(&self) -> String {
        let millis = i64::try_from(self.month.start.0).unwrap_or_default();
        jiff::Timestamp::from_millisecond(millis).unwrap_or_default().strftime("%B %Y").to_string()
    }

    fn link(&self, path: &str) -> String {
        let month = month_text(self.month);
        link(path, &[("month", &month), ("by", self.view.as_str()), ("account", &self.account)])
    }

    fn export_link(&self) -> String {
        let month = month_text(self.month);
        link("/api/v1/usage/export.csv", &[("month", &month), ("account", &self.account)])
    }

    /// The chosen month with its neighbours, and the present one.
    fn months(&self, present: TimeSpan) -> Vec<UsageLink> {
        let TimeSpan { start, end } = self.month;
        let days = [start.before(DAY.times(32)), start.before(DAY), start, end];
        let mut months = Vec::from(days.map(TimeSpan::month_of));
        months.retain(|month| month.start < present.start);
        months.push(present);
        months.dedup();
        let links = months.into_iter().map(|month| {
            let other = Self { month, ..self.clone() };
            UsageLink {
                label: other.month_name(),
                link: other.link("/usage"),
                is_current: month == self.month,
            }
        });
        links.collect()
    }

    fn views(&self) -> Vec<UsageLink> {
        let links = VIEWS.map(|view| UsageLink {
            label: format!("by {}", view.as_str()),
            link: Self { view, ..self.clone() }.link("/usage"),
            is_current: view == self.view,
        });
        links.into()
    }

    fn line(&self, row: &UsageRow) -> UsageLine {
        let usage = UsageDocument::from(&row.totals);
        UsageLine {
            name: row_name(row),
            link: self.row_link(&row.name),
            until: moment(row.until),
            cost: euros(usage_sums::due(row)),
            hours: amount(usage.gpu_hours),
            utilization: usage
                .gpu_utilization
                .map(|it| format!("{it:.0}\u{a0}%"))
                .unwrap_or_default(),
            energy: format!("{}\u{a0}kWh", amount(usage.energy_kwh)),
        }
    }

    fn row_link(&self, name: &str) -> Option<String> {
        if self.view == UsageView::ByJob {
            return name.parse::<JobId>().ok().map(|id| format!("/jobs/{id}"));
        }
        // A purged account has a remark after its name.
        let is_account = self.view == UsageView::ByAccount && !name.contains(' ');
        let jobs = Self { month: self.month, view: UsageView::ByJob, account: name.into() };
        is_account.then(|| jobs.link("/usage"))
    }
}

fn row_name(row: &UsageRow) -> String {
    match (&row.resource_name, row.name.split_once('/')) {
        (Some(reason), Some(("credit", _))) => format!("Credit: {reason}"),
        (Some(name), Some(_)) => format!("Reserved and unused: {name}"),
        (Some(name), None) if !name.is_empty() => name.clone(),
        _ if row.name.is_empty() => "Credits and reservations".into(),
        _ => row.name.clone(),
    }
}

fn energy_figure(total: &UsageRow) -> Figure {
    let usage = UsageDocument::from(&total.totals);
    let mut figure = Figure::new("Energy", format!("{}\u{a0}kWh", amount(usage.energy_kwh)));
    if usage.estimated_kwh > 0.0 {
        figure = figure.with_note(format!("Of it estimated: {} kWh.", amount(usage.estimated_kwh)));
    }
    if let Some(kilograms) = usage.co2_kg {
        figure = figure.with_note(format!("Carbon: {} kg.", amount(kilograms)));
    }
    figure
}

fn credit_text(credit: &AccountCredit) -> String {
    let CreditDocument { account, eur, gpu_hours, reason, reversed_ms, .. } = credit.into();
    let money = (eur > 0.0).then(|| euros(Some(eur)));
    let time = (gpu_hours > 0.0).then(|| format!("{} GPU-hours", amount(gpu_hours)));
    let amounts = Vec::from_iter(money.into_iter().chain(time)).join(" and ");
    let state = if reversed_ms.is_some() { ", reversed" } else { "" };
    format!("{account}: {amounts} ({reason}){state}")
}
