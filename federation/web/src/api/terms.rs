//! Quotas, budgets, prices and lend rules. The requests are those of the commands, and so are the
//! permissions and the audit entries.

use std::fmt::Display;
use std::str::FromStr;

use axum::response::Response;
use federation_client::Client;
use federation_client::documents::lending::LendRuleRow;
use specs::fault::FaultCode;
use specs::id::{AccountId, GpuClass};
use specs::quota::Limit;
use specs::site::{LendTerms, Notice};
use specs::unit::{GpuCount, MicroEuro};
use specs::usage::{Budget, BudgetChange, MICROS_PER_HOUR, PriceScope, scale};
use specs::wire::client::{
    Empty, LendRuleRequest, QuotaListRequest, QuotaView, SetCostsRequest, SetPriceRequest,
    SetQuotaRequest, StorageLimit, TenantPrice, TenantPrices,
};
use specs::wire::method::rpc;

use super::amounts::{bytes, count, millionths, or_none, span};
use crate::error::{ApiError, ApiResult};
use crate::request::{ApiRequest, Parameters};
use crate::response;

pub(crate) async fn set_quota(request: &mut ApiRequest) -> ApiResult<Response> {
    let parameters = &request.parameters;
    let client = &mut request.session.client;
    let account: AccountId = parameters.required("account")?;
    let views = client.call(rpc::QuotaList, &QuotaListRequest { with_guests: false }).await?.quotas;
    let before = views.into_iter().find(|view| view.account == account);
    if parameters.flag("new")? && before.as_ref().is_some_and(has_limits) {
        return Err(exists(&format!("the account {account}")));
    }
    let storage = parameters.get_with("storage", or_none(bytes))?;
    let change = SetQuotaRequest {
        account,
        limit: limit(parameters, before.as_ref())?,
        weight: 0,
        priority_max: None,
        priority_default: None,
        cpus: None,
        storage: storage.map(|max_bytes| StorageLimit { max_bytes }),
        budget: budget_change(parameters, before.and_then(|view| view.budget))?,
        price: None,
        removes_priority_default: false,
    };
    Ok(response::done_with(client.call(rpc::QuotaSet, &change).await?.remarks))
}

/// False for an account that exists only because a user or a job names it.
fn has_limits(view: &QuotaView) -> bool {
    view.quota.is_some() || view.budget.is_some() || view.storage_max_bytes.is_some()
}

fn exists(subject: &str) -> ApiError {
    ApiError::new(FaultCode::Conflict, format!("{subject} exists")).with_hint("change it instead")
}

/// The site replaces a limit as a whole. A request without one creates a new account unlimited.
fn limit(parameters: &Parameters, before: Option<&QuotaView>) -> ApiResult<Option<Limit>> {
    let class: Option<GpuClass> = one_or_all(parameters, "model")?;
    let max = parameters.get_with("max", or_none(count))?;
    let guaranteed = parameters.get_with("guaranteed", or_none(count))?;
    let quota = before.and_then(|view| view.quota.as_ref());
    if max.is_none() && guaranteed.is_none() && quota.is_some() {
        return Ok(None);
    }
    let old = quota.and_then(|quota| quota.limits.iter().find(|limit| limit.class == class));
    let guaranteed = guaranteed.map(|gpus| GpuCount(gpus.unwrap_or(0)));
    Ok(Some(Limit {
        guaranteed: guaranteed.or(old.map(|limit| limit.guaranteed)).unwrap_or_default(),
        max: max.map_or(old.and_then(|limit| limit.max), |gpus| gpus.map(GpuCount)),
        class,
    }))
}

fn budget_change(parameters: &Parameters, old: Option<Budget>) -> ApiResult<Option<BudgetChange>> {
    let hours = parameters.get_with("budget_hours", or_none(millionths))?;
    let euros = parameters.get_with("budget_eur", or_none(millionths))?;
    let change = BudgetChange {
        gpu_micros: hours.flatten().map(|hours| scale(hours, MICROS_PER_HOUR, 1_000_000)),
        nano_euros: euros.flatten().map(|euros| euros.saturating_mul(1_000)),
        is_monthly: parameters
            .get_with("budget_period", |text| is_first(text, ["month", "once"]))?,
        is_hard: parameters.get_with("budget_mode", |text| is_first(text, ["stop", "queue"]))?,
    };
    if hours != Some(None) && euros != Some(None) {
        return Ok(Some(change).filter(|change| *change != BudgetChange::default()));
    }
    let keeps_hours = hours.unwrap_or(old.and_then(|it| it.gpu_micros)).is_some();
    let keeps_euros = euros.unwrap_or(old.and_then(|it| it.nano_euros)).is_some();
    if keeps_hours || keeps_euros {
        return Err(ApiError::invalid("a budget cannot lose only one of its two limits")
            .with_hint("remove both, and then set the one that should stay"));
    }
    Ok(Some(BudgetChange::default()))
}

pub(crate) async fn set_price(request: &mut ApiRequest) -> ApiResult<Response> {
    let parameters = &request.parameters;
    let scope = PriceScope {
        account: parameters.get("account")?,
        is_spilled: parameters.flag("spilled")?,
        class: one_or_all(parameters, "model")?,
    };
    let price = parameters.get_with("eur", or_none(millionths))?.ok_or_else(missing_price)?;
    let prices = vec![TenantPrice { scope, price: price.map(MicroEuro) }];
    request.session.client.call(rpc::PriceSet, &TenantPrices { prices }).await?;
    Ok(response::done())
}

pub(crate) async fn set_lending_price(request: &mut ApiRequest) -> ApiResult<Response> {
    let price = request.parameters.get_with("eur", millionths)?.ok_or_else(missing_price)?;
    let class = one_or_all(&request.parameters, "model")?;
    let prices = vec![SetPriceRequest { class, price: MicroEuro(price) }];
    let change = SetCostsRequest { prices, ..SetCostsRequest::default() };
    request.session.client.call(rpc::SignalsSet, &change).await?;
    Ok(response::done())
}

pub(crate) async fn read_lend_rules(client: &mut Client) -> ApiResult<Vec<LendRuleRow>> {
    let settings = client.call(rpc::SiteShow, &Empty {}).await?;
    let default = LendTerms::with_notice(settings.default_notice);
    let rules = settings.lend.into_iter();
    Ok(rules.map(|rule| LendRuleRow { terms: rule.terms.unwrap_or(default), rule }).collect())
}

pub(crate) async fn lend_rules(request: &mut ApiRequest) -> ApiResult<Response> {
    Ok(response::list(&read_lend_rules(&mut request.session.client).await?, None))
}

pub(crate) async fn set_lend_rule(request: &mut ApiRequest) -> ApiResult<Response> {
    let parameters = &request.parameters;
    let change = LendRuleRequest {
        to: one_or_all(parameters, "peer")?,
        class: one_or_all(parameters, "model")?,
        removes: parameters.flag("remove")?,
        gpus: parameters.get_with("gpus", count)?.map(GpuCount),
        keep: parameters.get_with("keep", count)?.map(GpuCount),
        notice: parameters.get_with("notice", or_none(span))?.map(|span| Notice { span }),
        min_run: parameters.get_with("min_run", or_none(span))?.map(Option::unwrap_or_default),
        weight: parameters.get_with("weight", count)?,
        ..LendRuleRequest::default()
    };
    if parameters.flag("new")? {
        let rules = read_lend_rules(&mut request.session.client).await?;
        if rules.iter().any(|row| row.rule.to == change.to && row.rule.class == change.class) {
            return Err(exists("a rule for this peer and this model"));
        }
    }
    let guests = request.session.client.call(rpc::LendSet, &change).await?.guests;
    let recalls = guests.iter().map(|it| format!("{} of {} is recalled", it.name, it.home));
    Ok(response::done_with(recalls.collect()))
}

/// None if the parameter is absent or `all`.
fn one_or_all<T: FromStr<Err: Display>>(
    parameters: &Parameters,
    name: &str,
) -> ApiResult<Option<T>> {
    if parameters.text(name) == "all" { Ok(None) } else { parameters.get(name) }
}

fn is_first(text: &str, [first, second]: [&str; 2]) -> Result<bool, String> {
    if text != first && text != second {
        return Err(format!("write `{first}` or `{second}`"));
    }
    Ok(text == first)
}

fn missing_price() -> ApiError {
    ApiError::invalid("the parameter `eur` is missing")
}
