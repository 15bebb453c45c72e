//! Infers the decimal mark of a table from its unambiguous numbers.

use csv::StringRecord;

use super::number::{DecimalMark, Spelling, spelling};

/// The marks that the numeric columns have shown so far.
pub(super) struct DecimalMarks {
    columns: Vec<ColumnMarks>,
}

struct ColumnMarks {
    index: usize,
    has_point: bool,
    has_comma: bool,
}

impl DecimalMarks {
    pub(super) fn new(numeric_columns: impl Iterator<Item = usize>) -> Self {
        let columns =
            numeric_columns.map(|index| ColumnMarks { index, has_point: false, has_comma: false });
        Self { columns: columns.collect() }
    }

    /// Records what a row implies. Returns true if it has an ambiguous number.
    pub(super) fn observe(&mut self, row: &StringRecord) -> bool {
        let mut is_ambiguous = false;
        for column in &mut self.columns {
            match spelling(row.get(column.index).unwrap_or_default()) {
                Spelling::Neutral => {}
                Spelling::Implies(DecimalMark::Point) => column.has_point = true,
                Spelling::Implies(DecimalMark::Comma) => column.has_comma = true,
                Spelling::Ambiguous => is_ambiguous = true,
            }
        }
        is_ambiguous
    }

    /// The mark of a column, or of the other columns if it shows none. `None` if they conflict.
    pub(super) fn of_column(&self, index: usize) -> Option<DecimalMark> {
        let own = self.columns.iter().find(|column| column.index == index);
        if let Some(own) = own.filter(|own| own.has_point || own.has_comma) {
            return only_mark(own.has_point, own.has_comma);
        }
        let has_point = self.columns.iter().any(|column| column.has_point);
        let has_comma = self.columns.iter().any(|column| column.has_comma);
        only_mark(has_point, has_comma)
    }
}

fn only_mark(has_point: bool, has_comma: bool) -> Option<DecimalMark> {
    if has_point == has_comma {
        return None;
    }
    Some(if has_point { DecimalMark::Point } else { DecimalMark::Comma })
}
