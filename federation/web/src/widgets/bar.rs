//! A horizontal bar of coloured parts. It is an SVG, because the page's policy allows no inline
//! styles.

use askama::Template;
use askama::filters::HtmlSafe;
use specs::usage::Budget;
use specs::wire::client::{JobCounts, JobGroup};

use super::text::number;

#[derive(Template, Default)]
#[template(path = "widgets/bar.html")]
pub(crate) struct Bar {
    parts: Vec<BarPart>,
    total: u64,
    has_legend: bool,
}

impl HtmlSafe for Bar {}

struct BarPart {
    colour: &'static str,
    /// With the number.
    label: String,
    start: u64,
    length: u64,
}

impl Bar {
    pub(crate) fn with_legend() -> Self {
        Self { has_legend: true, ..Self::default() }
    }

    /// Appends a part unless it is empty.
    pub(crate) fn part(mut self, colour: &'static str, word: &str, length: u32) -> Self {
        if length > 0 {
            let label = format!("{} {word}", number(length));
            self.parts.push(BarPart { colour, label, start: self.total, length: length.into() });
            self.total += u64::from(length);
        }
        self
    }

    /// The progress of an array: the ended elements come first.
    pub(crate) fn of_elements(counts: JobCounts) -> Self {
        let groups = [
            JobGroup::Finished,
            JobGroup::Failed,
            JobGroup::Cancelled,
            JobGroup::Running,
            JobGroup::Queued,
        ];
        let add = groups.into_iter();
        add.fold(Self::with_legend(), |bar, it| bar.part(it.as_str(), it.as_str(), counts.get(it)))
    }

    pub(crate) fn of_budget(budget: &Budget) -> Self {
        let used = u32::try_from(budget.used_percent()).unwrap_or(u32::MAX).min(100);
        let colour = if budget.is_spent() { "failed" } else { "own" };
        Self::default().part(colour, "% used", used).part("free", "% left", 100 - used)
    }

    fn description(&self) -> String {
        let labels: Vec<&str> = self.parts.iter().map(|part| part.label.as_str()).collect();
        if labels.is_empty() { "empty".into() } else { labels.join(", ") }
    }
}
