//! Tenant prices, credits and margins.

use serde_json::Value;
use specs::unit::Timestamp;
use specs::usage::{AccountCredit, MICROS_PER_HOUR, millionths_text};
use specs::wire::client::{TenantPrice, UsageRow};

use super::usage::{BILLION, RowMoney, figure_text, in_units};
use super::{Item, Listed, to_json};
use crate::display::moment;

/// A row of the operator's report.
pub struct MarginRow<'a>(pub &'a UsageRow);

document! {
    /// What an account pays for a GPU-hour, with energy.
    pub struct TenantPriceDocument(price: &TenantPrice) {
        /// Null for any account.
        account: Option<String> = price.scope.account.as_ref().map(ToString::to_string),
        /// It applies only at peers.
        spilled: bool = price.scope.is_spilled,
        /// Null for any class of GPUs.
        class: Option<String> = price.scope.class.as_ref().map(ToString::to_string),
        price_eur: Option<f64> = price.price.map(|it| in_units(it.0, 1_000_000)),
    }
}

document! {
    /// Money or GPU-hours that an operator has given back.
    pub struct CreditDocument(credit: &AccountCredit) {
        account: String = credit.key.account.to_string(),
        id: String = credit.key.id.to_string(),
        eur: f64 = in_units(credit.amount.nano_euros, BILLION),
        gpu_hours: f64 = in_units(credit.amount.gpu_micros, MICROS_PER_HOUR),
        reason: String = credit.reason.clone(),
        entered_ms: u64 = credit.entered_at.0,
        reversed_ms: Option<u64> = credit.reversed_at.map(|at| at.0),
    }
}

impl Listed for TenantPrice {
    const KIND: &'static str = "TenantPrice";
    const HEADERS: &'static [&'static str] = &["ACCOUNT", "JOBS", "CLASS", "EUR/GPU-HOUR"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(self.scope.account.as_ref().map_or("*", |it| it.as_str())),
            Item::of(if self.scope.is_spilled { "spilled" } else { "*" }),
            Item::of(self.scope.class.as_ref().map_or("*", |it| it.as_str())),
            Item::maybe(self.price.map(|it| millionths_text(it.0))),
        ]
    }

    fn name(&self) -> String {
        self.scope.account.as_ref().map_or("*", |it| it.as_str()).into()
    }

    fn json(&self) -> Value {
        to_json(TenantPriceDocument::from(self))
    }
}

impl Listed for AccountCredit {
    const KIND: &'static str = "Credit";
    const HEADERS: &'static [&'static str] =
        &["ACCOUNT", "ID", "EUR", "GPU-HOURS", "ENTERED", "REVERSED", "REASON"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        vec![
            Item::of(&self.key.account),
            Item::of(&self.key.id),
            Item::of(in_units(self.amount.nano_euros, BILLION)),
            Item::of(in_units(self.amount.gpu_micros, MICROS_PER_HOUR)),
            Item::of(moment(self.entered_at)),
            Item::maybe(self.reversed_at.map(moment)),
            Item::of(&self.reason),
        ]
    }

    fn name(&self) -> String {
        self.key.id.to_string()
    }

    fn json(&self) -> Value {
        to_json(CreditDocument::from(self))
    }
}

impl Listed for MarginRow<'_> {
    const KIND: &'static str = "Usage";
    const HEADERS: &'static [&'static str] =
        &["NAME", "CREDIT EUR", "REVENUE EUR", "COST EUR", "MARGIN EUR"];

    fn row(&self, _now: Timestamp) -> Vec<Item> {
        let it = RowMoney::from(self.0);
        let figures = [Some(it.credit_eur), it.revenue_eur, it.cost_eur, it.margin_eur];
        let mut row = vec![Item::maybe(Some(&self.0.name).filter(|name| !name.is_empty()))];
        row.extend(figures.map(|figure| Item::of(figure_text(figure))));
        row
    }

    fn name(&self) -> String {
        self.0.name()
    }

    fn json(&self) -> Value {
        self.0.json()
    }
}
