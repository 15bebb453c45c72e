//! Usage reports for pages. A report reads a journal, which takes long at a large site. So a task
//! of its own reads it, and the page shows the previous sums meanwhile.

use std::sync::Arc;

use federation_client::documents::usage::{RowMoney, UsageDocument};
use federation_client::usage::{UsageRows, unfiltered};
use federation_client::{BUDGET, Client};
use specs::codec::Message;
use specs::unit::Millis;
use specs::usage::TimeSpan;
use specs::wire::client::{UsageQuery, UsageRow, UsageView};
use tokio::sync::oneshot;

use super::cache::UsageSums;
use super::request::PageRequest;
use crate::error::ApiResult;
use crate::widgets::figure::Figure;
use crate::widgets::text::{amount, euros, sentence};

const ROWS_KEPT: usize = 100;
/// How long a page waits for a report.
const PATIENCE: Millis = Millis(2_000);
/// The pause after a report is this many times its duration.
const PAUSE_FACTOR: u64 = 20;
const PAUSE_MAX: Millis = Millis(600_000);
/// The sums are kept for this long after that pause.
const STALE_SPAN: Millis = Millis(60_000);

/// `None` while the first report is being read.
pub(super) type PendingSums = Option<ApiResult<Arc<UsageSums>>>;

pub(super) async fn read(request: &mut PageRequest, query: UsageQuery) -> PendingSums {
    let key = [request.user.encode(), query.encode()].concat();
    let client = request.client().clone().within(BUDGET);
    let env = client.env().clone();
    let begun = env.clock.now();
    let caches = request.caches.clone();
    let previous = caches.usage.get(&key, begun);
    if caches.usage_reads.get(&key, begun).is_some() {
        return previous;
    }
    // The task may outlive the request, so it counts for the tenant by itself.
    let tenant = request.session.tenant.clone();
    let share = match request.server.access.limits.reports.take(&tenant, 1) {
        Ok(share) => share,
        Err(error) => return previous.or(Some(Err(error))),
    };
    caches.usage_reads.insert(&tenant, key.clone(), (), begun, PAUSE_MAX);
    let (sender, receiver) = oneshot::channel();
    let clock = env.clock.clone();
    env.spawn(async move {
        let sums = Box::pin(sum_up(client, query)).await;
        drop(share);
        let now = clock.now();
        let factor = if sums.is_ok() { PAUSE_FACTOR } else { 0 };
        let pause = now.since(begun).times(factor).min(PAUSE_MAX);
        caches.usage.insert(&tenant, key.clone(), sums.clone(), now, pause.plus(STALE_SPAN));
        caches.usage_reads.insert(&tenant, key, (), now, pause);
        let _ = sender.send(sums);
    });
    env.timeout(PATIENCE, receiver).await.ok().and_then(Result::ok).or(previous)
}

async fn sum_up(mut client: Client, query: UsageQuery) -> ApiResult<Arc<UsageSums>> {
    let mut report = UsageRows::read(&mut client, query).await?;
    let total = report.total();
    let row_count = report.rows.len();
    report.rows.sort_by(|one, other| {
        let by_time = other.totals.gpu_micros.cmp(&one.totals.gpu_micros);
        due(other).unwrap_or(0.0).total_cmp(&due(one).unwrap_or(0.0)).then(by_time)
    });
    report.rows.truncate(ROWS_KEPT);
    report.rows.shrink_to_fit();
    Ok(Arc::new(UsageSums { report, total, row_count }))
}

/// The month's lent GPUs by peer. Empty for a tenant, and while the report is being read.
pub(super) async fn lent(request: &mut PageRequest, month: TimeSpan) -> Vec<UsageRow> {
    if !request.user.sees_all_accounts {
        return Vec::new();
    }
    let Some(Ok(sums)) = read(request, unfiltered(month, UsageView::ByPeer)).await else {
        return Vec::new();
    };
    sums.report.rows.iter().filter(|row| row.is_lent).cloned().collect()
}

/// What a peer pays for a row of [`lent`].
pub(super) fn earned(row: &UsageRow) -> Option<f64> {
    RowMoney::from(row).cost_eur
}

/// What the accounts pay. `None` for usage without a price.
pub(super) fn due(row: &UsageRow) -> Option<f64> {
    RowMoney::from(row).due_eur().or((row.totals.gpu_micros == 0).then_some(0.0))
}

/// A report that fails leaves the rest of its page usable.
pub(super) fn cost_figure(label: &str, sums: &PendingSums) -> Figure {
    let sums = match sums {
        Some(Ok(sums)) => sums,
        Some(Err(error)) => {
            return Figure::new(label, "Unknown").with_note(sentence(&error.message()));
        }
        None => return Figure::new(label, "Calculating…"),
    };
    let money = RowMoney::from(&sums.total);
    let hours = amount(UsageDocument::from(&sums.total.totals).gpu_hours);
    let mut figure =
        Figure::new(label, euros(due(&sums.total))).with_note(format!("For {hours} GPU-hours."));
    if money.credit_eur != 0.0 {
        figure = figure.with_note(format!("After credits of {}.", euros(Some(money.credit_eur))));
    }
    if money.has_margin() {
        let cost = euros(money.cost_eur.or(Some(0.0)));
        let margin = euros(money.margin_eur);
        figure = figure.with_note(format!("The hosts charge {cost}; the margin is {margin}."));
    }
    if sums.report.missing.check().is_err() {
        figure = figure.with_note("Incomplete: the site lacks some of its records at present.");
    }
    figure
}
