//! The dialogs for quotas, budgets and prices, and prices as texts.

use specs::job::files::size_text;
use specs::unit::MicroEuro;
use specs::usage::{MICROS_PER_HOUR, millionths_text, scale};
use specs::wire::client::{QuotaView, TenantPrice};

use crate::widgets::action::Action;
use crate::widgets::dialog_field::DialogField;
use crate::widgets::text::link;

const QUOTA_EFFECT: &str = "The limits include the subaccounts. An empty field is no limit.";
const PERIODS: &[(&str, &str)] = &[("month", "each month"), ("once", "never")];
const MODES: &[(&str, &str)] =
    &[("queue", "no further job starts"), ("stop", "running jobs stop too")];
const PRICE_EFFECT: &str =
    "It includes energy, and applies to attempts that are placed from now on.";

pub(super) fn add_account() -> Action {
    let action = Action::new(
        "add-account",
        "Add an account",
        "/api/v1/quotas?new=true".into(),
        QUOTA_EFFECT,
    );
    with_limits(
        action.with(DialogField::text("account", "Account name", "").such_as("acme").required()),
        None,
    )
}

pub(super) fn change_account(view: &QuotaView) -> Action {
    let name = view.account.as_str();
    let route = link("/api/v1/quotas", &[("account", name)]);
    let action = Action::new(format!("change-{name}"), "Change", route, QUOTA_EFFECT);
    with_limits(action.asking(format!("The limits of {name}")), Some(view))
}

fn with_limits(action: Action, view: Option<&QuotaView>) -> Action {
    let mut limits =
        view.and_then(|view| view.quota.as_ref()).into_iter().flat_map(|it| &it.limits);
    let max = limits.find(|limit| limit.class.is_none()).and_then(|limit| limit.max);
    let storage = view.and_then(|view| view.storage_max_bytes).map(size_text);
    let budget = view.and_then(|view| view.budget);
    let euros = budget.and_then(|it| it.nano_euros).map(|nano| millionths_text(nano / 1_000));
    let hours = budget.and_then(|it| it.gpu_micros);
    let hours = hours.map(|micros| millionths_text(scale(micros, 1_000_000, MICROS_PER_HOUR)));
    let period = if budget.is_some_and(|it| it.since.is_some()) { "once" } else { "month" };
    let mode = if budget.is_some_and(|it| it.is_hard) { "stop" } else { "queue" };
    action
        .with(DialogField::text(
            "max",
            "GPUs at once",
            max.map(|it| it.to_string()).unwrap_or_default(),
        ))
        .with(
            DialogField::text("storage", "Storage", storage.unwrap_or_default())
                .such_as("such as 500Gi"),
        )
        .with(DialogField::text("budget_eur", "Budget in euros", euros.unwrap_or_default()))
        .with(DialogField::text("budget_hours", "Budget in GPU-hours", hours.unwrap_or_default()))
        .with(DialogField::text("budget_period", "The budget renews", period).among(PERIODS))
        .with(DialogField::text("budget_mode", "When it is spent", mode).among(MODES))
}

pub(super) fn add_price() -> Action {
    Action::new("add-price", "Set a price", "/api/v1/prices".into(), PRICE_EFFECT)
        .with(DialogField::text("eur", "Euros for a GPU-hour", "").required())
        .with(DialogField::text("account", "Only for the account", "").such_as("all accounts"))
        .with(DialogField::text("model", "Only for the GPU model", "").such_as("all models"))
        .with(DialogField::switch("spilled", "Only at partner sites", false))
}

pub(super) fn remove_price(price: &TenantPrice) -> Action {
    let scope = &price.scope;
    let account = scope.account.as_ref().map_or("", |it| it.as_str());
    let model = scope.class.as_ref().map_or("", |it| it.as_str());
    let spilled = if scope.is_spilled { "true" } else { "" };
    let query = [("eur", "none"), ("account", account), ("model", model), ("spilled", spilled)];
    let id = format!("remove-price-{account}-{model}-{spilled}");
    let effect = "The next more general price applies instead, or else the host's costs.";
    Action::new(id, "Remove", link("/api/v1/prices", &query), effect)
        .asking("Remove this price?".into())
}

pub(super) fn price_text(price: &TenantPrice) -> String {
    let scope = &price.scope;
    let euros = price.price.unwrap_or(MicroEuro(0)).to_price_text();
    let class = scope.class.as_ref().map_or("any GPU", |it| it.as_str());
    let place = if scope.is_spilled { " at other sites" } else { "" };
    let account = scope.account.as_ref().map_or("All accounts", |it| it.as_str());
    format!("{account}: {euros}\u{a0}EUR for an hour of {class}{place}")
}
