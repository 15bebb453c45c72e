//! Usage reports, prices and credits.

use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use federation_client::documents::history::HistoryDocument;
use federation_client::documents::to_json;
use federation_client::usage::period::{month_text, parse_month};
use federation_client::usage::report::{UsageGrouping, parse_grouping};
use federation_client::usage::{self, UsagePages, UsageRows, focus};
use serde_json::{Value, json};
use specs::fault::FaultCode;
use specs::unit::Timestamp;
use specs::usage::TimeSpan;
use specs::wire::client::{Empty, JobSelector, UsageQuery, UsageRow, UsageView};
use specs::wire::method::rpc;

use crate::error::{ApiError, ApiResult};
use crate::request::{ApiRequest, Parameters};
use crate::response::{self, BodyStream};

const CSV: &str = "text/csv; charset=utf-8";

struct MonthReport {
    month: TimeSpan,
    grouping: UsageGrouping,
    rows: Vec<UsageRow>,
}

/// The parameter `month`; the present one by default.
pub(crate) fn month(parameters: &Parameters, now: Timestamp) -> ApiResult<TimeSpan> {
    let month = parameters.get_with("month", |text| parse_month(text).map_err(String::from))?;
    Ok(month.unwrap_or(TimeSpan::month_of(now)))
}

pub(crate) async fn report(request: &mut ApiRequest) -> ApiResult<Response> {
    let report = read_report(request).await?;
    let items: Vec<Value> = report.rows.iter().map(|row| report.grouping.json(row)).collect();
    Ok(response::document("UsageList", json!({ "items": items }), None))
}

pub(crate) async fn report_csv(request: &mut ApiRequest) -> ApiResult<Response> {
    let MonthReport { month, grouping, rows } = read_report(request).await?;
    let body = [grouping.csv_header(), grouping.csv_rows(&rows)].concat();
    let response = ([(header::CONTENT_TYPE, CSV)], body).into_response();
    Ok(attachment(response, month, &format!("by-{}", grouping.view.as_str())))
}

pub(crate) async fn export(request: &mut ApiRequest) -> ApiResult<Response> {
    let is_lent = request.parameters.flag("lent")?;
    let view = if is_lent { UsageView::LentRecords } else { UsageView::OwnRecords };
    let query = query(request, view)?;
    let month = query.period;
    let share = request.server.access.limits.reports.take(&request.session.tenant, 1)?;
    let mut client = request.session.client.clone();
    let stream = BodyStream::spawn(&request.session.client, |body| async move {
        let _share = share;
        let mut pages = UsagePages::new(query);
        let mut header = Some(focus::header());
        while let Some(page) = pages.read(&mut client).await? {
            pages.missing.check()?;
            if page.omitted > 0 {
                return Err(ApiError::new(FaultCode::Conflict, "too many attempts are running")
                    .with_hint("choose an account, or a month that is over"));
            }
            let text = [header.take().unwrap_or_default(), focus::rows(&page.records)].concat();
            body.send(text).await?;
        }
        Ok(())
    });
    Ok(attachment(stream.started().await?.respond(CSV), month, view.as_str()))
}

pub(crate) async fn of_job(request: &mut ApiRequest) -> ApiResult<Response> {
    let text: String = request.parameters.required("job")?;
    let _share = request.server.access.limits.reports.take(&request.session.tenant, 1)?;
    let report = UsageRows::read(&mut request.session.client, usage::of_job(&text)).await?;
    report.missing.check()?;
    Ok(response::document("JobUsage", to_json(report.job_document(&text)), None))
}

pub(crate) async fn job_history(request: &mut ApiRequest) -> ApiResult<Response> {
    let selector = JobSelector { text: request.parameters.required("job")? };
    let view = request.session.client.call(rpc::JobHistory, &selector).await?;
    Ok(response::document("History", to_json(HistoryDocument::from(&view)), None))
}

pub(crate) async fn prices(request: &mut ApiRequest) -> ApiResult<Response> {
    let answer = request.session.client.call(rpc::PriceList, &Empty {}).await?;
    Ok(response::list(&answer.prices, None))
}

pub(crate) async fn credits(request: &mut ApiRequest) -> ApiResult<Response> {
    let answer = request.session.client.call(rpc::CreditList, &Empty {}).await?;
    Ok(response::list(&answer.credits, None))
}

fn query(request: &ApiRequest, view: UsageView) -> ApiResult<UsageQuery> {
    let parameters = &request.parameters;
    let month = month(parameters, request.session.client.env().clock.wall())?;
    Ok(UsageQuery {
        account: parameters.get("account")?,
        user: parameters.get("user")?,
        ..usage::unfiltered(month, view)
    })
}

async fn read_report(request: &mut ApiRequest) -> ApiResult<MonthReport> {
    let chosen =
        request.parameters.get_with("by", |it| parse_grouping(it).map_err(String::from))?;
    let grouping =
        chosen.unwrap_or(UsageGrouping { view: UsageView::ByAccount, label: String::new() });
    let query = UsageQuery { label: grouping.label.clone(), ..query(request, grouping.view)? };
    let month = query.period;
    let _share = request.server.access.limits.reports.take(&request.session.tenant, 1)?;
    let report = UsageRows::read(&mut request.session.client, query).await?;
    report.missing.check()?;
    Ok(MonthReport { month, grouping, rows: report.rows })
}

fn attachment(mut response: Response, month: TimeSpan, content: &str) -> Response {
    let text = format!("attachment; filename=\"usage-{}-{content}.csv\"", month_text(month));
    let named = HeaderValue::try_from(text).map(|value| (header::CONTENT_DISPOSITION, value));
    response.headers_mut().extend(named);
    response
}
