//! A large number with its label.

use askama::Template;
use askama::filters::HtmlSafe;
use specs::usage::Budget;

use super::bar::Bar;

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
        let value = if budget.is_spent() { "Spent".into() } else { budget.left_text() + " left" };
        let effect = match (budget.is_spent(), budget.is_hard) {
            (false, false) => "When it is spent, no further job starts.",
            (false, true) => "When it is spent, running jobs are stopped.",
            (true, false) => "No further job starts. An operator can raise it.",
            (true, true) => "Jobs are stopped, and none starts. An operator can raise it.",
        };
        let figure = Self::new(format!("Budget of {account}"), value)
            .with_note(format!("Used: {} of {}.", budget.used_text(), budget.limits_text()))
            .with_note(effect);
        Self { bar: Some(Bar::of_budget(budget)), ..figure }
    }
}
