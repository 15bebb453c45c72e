//! A large number with its label.

use askama::Template;
use askama::filters::HtmlSafe;
use federation_client::documents::usage::{BudgetDocument, six_decimals};
use specs::usage::Budget;

use super::bar::Bar;
use super::text::{amount, budget_limits, euros};

#[derive(Template)]
#[template(path = "widgets/figure.html")]
pub(crate) struct Figure {
    label: String,
    value: String,
    notes: Vec<String>,
    bar: Option<Bar>,
}

impl HtmlSafe for Figure {}

impl Figure {
    pub(crate) fn new(label: impl Into<String>, value: impl Into<String>) -> Self {
        Self { label: label.into(), value: value.into(), notes: Vec::new(), bar: None }
    }

    pub(crate) fn with_note(mut self, note: impl Into<String>) -> Self {
        self.notes.push(note.into());
        self
    }

    pub(crate) fn of_budget(account: &str, budget: &Budget) -> Self {
        let percent = budget.used_percent();
        let value =
            if budget.is_spent() { "Spent".into() } else { format!("{percent}\u{a0}% used") };
        let effect = match (budget.is_spent(), budget.is_hard) {
            (false, false) => "When it is spent, no further job starts.",
            (false, true) => "When it is spent, running jobs are stopped.",
            (true, false) => "No further job starts. An operator can raise it.",
            (true, true) => "Jobs are stopped, and none starts. An operator can raise it.",
        };
        let figure = Self::new(format!("Budget of {account}"), value)
            .with_note(format!("Left: {} of {}.", left_text(budget), budget_limits(budget)))
            .with_note(effect);
        Self { bar: Some(Bar::of_budget(budget)), ..figure }
    }
}

fn left_text(budget: &Budget) -> String {
    let it = BudgetDocument::from(budget);
    let time =
        it.hours.map(|limit| amount(rest(limit + it.credit_hours, it.used_hours)) + " GPU-hours");
    let money = it.eur.map(|limit| euros(Some(rest(limit + it.credit_eur, it.used_eur))));
    Vec::from_iter(time.into_iter().chain(money)).join(" and ")
}

fn rest(limit: f64, used: f64) -> f64 {
    six_decimals((limit - used).max(0.0))
}
