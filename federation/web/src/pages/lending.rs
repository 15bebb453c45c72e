//! `/lending`: the lend rules, and the prices that peers pay.

use askama::Template;
use federation_client::documents::lending::LendRuleRow;
use specs::jobfile::written_span;
use specs::signals::Price;
use specs::unit::MicroEuro;
use specs::wire::client::Empty;
use specs::wire::method::{Method, rpc};

use super::request::{PageAnswer, PageRequest, screen};
use crate::api::terms::read_lend_rules;
use crate::error::ApiResult;
use crate::widgets::action::Action;
use crate::widgets::dialog_field::DialogField;
use crate::widgets::text::link;

const ROUTE: &str = "/api/v1/lend-rules";
const EFFECT: &str = "The most specific rule applies. Guests above a lower limit are recalled.";

#[derive(Template)]
#[template(path = "lending.html")]
struct LendingPage {
    add: Option<Action>,
    rules: Vec<RuleRow>,
    set_price: Option<Action>,
    prices: Vec<String>,
}

struct RuleRow {
    row: LendRuleRow,
    notice: String,
    min_run: String,
    actions: Vec<Action>,
}

pub(super) async fn show(request: &mut PageRequest) -> ApiResult<PageAnswer> {
    let rules = read_lend_rules(request.client()).await?;
    let sites = request.client().call(rpc::SiteList, &Empty {}).await?.sites;
    let costs = sites.into_iter().find(|view| view.own).and_then(|view| view.signals);
    let may_lend = request.may_call(Method::LendSet);
    let page = LendingPage {
        add: may_lend.then(add_rule),
        rules: rules.into_iter().map(|row| rule_row(row, may_lend)).collect(),
        set_price: request.may_call(Method::SignalsSet).then(set_price),
        prices: costs.iter().flat_map(|costs| &costs.prices).map(price_text).collect(),
    };
    screen("Lending", &page)
}

fn add_rule() -> Action {
    Action::new("add-rule", "Add a rule", link(ROUTE, &[("new", "true")]), EFFECT)
        .with(DialogField::text("peer", "Peer", "").such_as("all peers"))
        .with(DialogField::text("model", "GPU model", "").such_as("all models"))
        .with(DialogField::text("gpus", "Most GPUs that are lent", "").required())
}

fn rule_row(row: LendRuleRow, may_lend: bool) -> RuleRow {
    let notice =
        row.terms.notice.map(|span| written_span(span).max("0s".into())).unwrap_or_default();
    let min_run = written_span(row.terms.min_run);
    let key = format!("{}-{}", row.peer(), row.class());
    let route = link(ROUTE, &[("peer", row.peer()), ("model", row.class())]);
    let subject = format!("the rule for the peer {} and the model {}", row.peer(), row.class());
    let change = Action::new(format!("change-{key}"), "Change", route.clone(), EFFECT)
        .asking(format!("Change {subject}"))
        .with(
            DialogField::text("gpus", "Most GPUs that are lent", row.rule.gpus_max.to_string())
                .required(),
        )
        .with(
            DialogField::text("keep", "Free GPUs that are kept", row.rule.keep_free.to_string())
                .required(),
        )
        .with(
            DialogField::text("notice", "Notice before a recall", &notice)
                .such_as("no recall for own jobs"),
        )
        .with(
            DialogField::text("min_run", "Shortest run before a recall", &min_run)
                .such_as("such as 30m"),
        );
    let remove = Action::new(format!("remove-{key}"), "Remove", route + "&remove=true", EFFECT);
    let actions = vec![change, remove.asking(format!("Remove {subject}?"))];
    RuleRow { row, notice, min_run, actions: if may_lend { actions } else { Vec::new() } }
}

fn set_price() -> Action {
    let effect = "Peers pay it for attempts that are placed from now on. Energy is charged apart.";
    Action::new("set-price", "Set a price", "/api/v1/lending-prices".into(), effect)
        .with(DialogField::text("eur", "Euros for a GPU-hour", "").required())
        .with(DialogField::text("model", "Only for the GPU model", "").such_as("all models"))
}

fn price_text(price: &Price) -> String {
    let class = price.class.as_ref().map_or("any GPU", |class| class.as_str());
    format!("{}\u{a0}EUR for an hour of {class}", MicroEuro(price.signal.value).to_price_text())
}
