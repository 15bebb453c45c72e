//! One line of the benchmark.

use std::fmt;

use serde_json::{Map, Value};

/// The figures that count harmed jobs. Each has to be zero.
pub(super) const DISTURBED: &str = "jobs_disturbed";
pub(super) const LOST: &str = "jobs_lost";
pub(super) const REPEATED: &str = "jobs_repeated";

pub(super) struct BenchRow {
    name: &'static str,
    figures: Vec<Figure>,
}

struct Figure {
    /// Ends with the unit.
    name: &'static str,
    value: u64,
}

impl BenchRow {
    pub(super) fn new(name: &'static str) -> Self {
        Self { name, figures: Vec::new() }
    }

    pub(super) fn with(mut self, name: &'static str, value: u64) -> Self {
        self.figures.push(Figure { name, value });
        self
    }

    pub(super) fn has_harmed_jobs(&self) -> bool {
        self.figures.iter().any(|it| it.value > 0 && [DISTURBED, LOST, REPEATED].contains(&it.name))
    }

    pub(super) fn to_json(&self) -> Value {
        let mut object = Map::from_iter([("row".to_owned(), self.name.into())]);
        object.extend(self.figures.iter().map(|it| (it.name.to_owned(), it.value.into())));
        object.into()
    }
}

impl fmt::Display for BenchRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:", self.name)?;
        self.figures.iter().try_for_each(|figure| write!(f, " {}={}", figure.name, figure.value))
    }
}
