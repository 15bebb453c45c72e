//! The types of which the table of pod fields is made.

use alloc::string::ToString;

use serde_json::Value;

/// The fields of one kind of object. The first row that matches a field applies.
#[derive(Debug)]
pub struct FieldGroup {
    pub title: &'static str,
    pub rows: &'static [FieldRow],
    /// Its rows apply where none of these matches.
    pub base: Option<&'static FieldGroup>,
}

#[derive(Debug, Clone, Copy)]
pub struct FieldRow {
    /// Patterns with spaces between them. A `*` at either end stands for any text.
    pub names: &'static str,
    /// Patterns for the value, or for a key of an object; empty for any value.
    pub values: &'static str,
    pub fate: RowFate,
    pub shape: FieldShape,
    /// The field is a list, and the row applies to each item.
    pub is_list: bool,
    /// The reason for a refusal, or a remark for the reference page.
    pub note: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowFate {
    Translated,
    Passed,
    /// The field is passed only together with others, so it keeps no job at its home.
    Companion,
    Ignored,
    /// The field is ignored without a note, because the pod gets an equivalent value.
    Implied,
    NeedsPermission(&'static str),
    Refused,
}

#[derive(Debug, Clone, Copy)]
pub enum FieldShape {
    /// Only the engine and its cluster check the value.
    Any,
    Text,
    Integer,
    Flag,
    Quantity,
    /// A mapping of texts.
    Labels,
    Fields(&'static FieldGroup),
}

impl FieldGroup {
    pub(super) const fn new(title: &'static str, rows: &'static [FieldRow]) -> Self {
        Self { title, rows, base: None }
    }

    pub(super) const fn over(self, base: &'static Self) -> Self {
        Self { base: Some(base), ..self }
    }

    /// The rows of the group and of its bases.
    pub fn all_rows(&self) -> impl Iterator<Item = &FieldRow> {
        core::iter::successors(Some(self), |group| group.base).flat_map(|group| group.rows)
    }

    pub fn rows_of(&self, name: &str) -> impl Iterator<Item = &FieldRow> {
        self.all_rows().filter(move |row| matches_any(row.names, name))
    }
}

impl FieldRow {
    pub(super) const fn new(fate: RowFate, names: &'static str, shape: FieldShape) -> Self {
        Self { names, values: "", fate, shape, is_list: false, note: "" }
    }

    pub(super) const fn when(self, values: &'static str) -> Self {
        Self { values, ..self }
    }

    pub(super) const fn list(self) -> Self {
        Self { is_list: true, ..self }
    }

    pub(super) const fn note(self, note: &'static str) -> Self {
        Self { note, ..self }
    }

    pub(super) fn applies_to(&self, value: &Value) -> bool {
        if self.values.is_empty() {
            return true;
        }
        match value {
            Value::String(text) => matches_any(self.values, text),
            Value::Bool(_) | Value::Number(_) => matches_any(self.values, &value.to_string()),
            Value::Object(_) => {
                self.values.split(' ').any(|key| !value[key].is_null() && value[key] != 0)
            }
            Value::Null | Value::Array(_) => false,
        }
    }
}

fn matches_any(patterns: &str, text: &str) -> bool {
    patterns.split(' ').any(|pattern| {
        let fixed = pattern.trim_matches('*');
        match (pattern.starts_with('*'), pattern.ends_with('*')) {
            (true, true) => text.contains(fixed),
            (true, false) => text.ends_with(fixed),
            (false, true) => text.starts_with(fixed),
            (false, false) => text == fixed,
        }
    })
}
