//! Reads values of an expected type. Each method reports a value of another type, and then treats
//! the field as absent.

use serde_json::Value;
use specs::jobfile::{closest, kubernetes_quantity};

use super::Findings;
use crate::field::Field;

/// These fields are often misplaced, and would be ignored in their right place too.
const HARMLESS_FIELDS: [&str; 5] = [
    "imagePullPolicy",
    "imagePullSecrets",
    "restartPolicy",
    "tolerations",
    "ttlSecondsAfterFinished",
];
/// Longest part of a value that an error repeats, in characters.
const SHOWN_MAX: usize = 40;

impl Findings {
    pub(crate) fn text<'a>(&mut self, field: &Field<'a>) -> Option<&'a str> {
        self.expect_type(field, field.value.as_str(), "a text")
    }

    /// As [`Self::text`], and reports a text that is absent or empty.
    pub(crate) fn required_text<'a>(&mut self, field: &Field<'a>) -> Option<&'a str> {
        if field.is_empty() {
            self.error(field, "is missing", "");
            return None;
        }
        self.text(field)
    }

    /// Reads a list of texts. Kubernetes reads an item that is null as an empty text.
    pub(crate) fn texts(&mut self, field: &Field<'_>) -> Vec<String> {
        self.list(field).iter().map(|item| self.text(item).unwrap_or_default().into()).collect()
    }

    pub(crate) fn one_of<'a>(&mut self, field: &Field<'a>, known: &[&str]) -> Option<&'a str> {
        let text = self.text(field)?;
        if known.contains(&text) {
            return Some(text);
        }
        let reason = format!("`{}` is not one of {}", shown(text), known.join(", "));
        self.error(field, reason, suggestion(text, known).unwrap_or_default());
        None
    }

    pub(crate) fn number(&mut self, field: &Field<'_>) -> Option<u64> {
        if field.value.is_number() && !field.value.is_u64() {
            self.error(field, "must be a whole number, and not negative", "");
            return None;
        }
        self.expect_type(field, field.value.as_u64(), "a whole number from 0")
    }

    pub(crate) fn boolean(&mut self, field: &Field<'_>) -> Option<bool> {
        self.expect_type(field, field.value.as_bool(), "`true` or `false`")
    }

    /// Reads a quantity, such as `16Gi`, in whole `unit`s and rounded up.
    pub(crate) fn quantity(&mut self, field: &Field<'_>, unit: u64) -> Option<u64> {
        let number = field.value.as_number().map(ToString::to_string);
        let text = field.value.as_str().map(String::from).or(number);
        let text = self.expect_type(field, text, "a quantity")?;
        let units = kubernetes_quantity(&text, unit);
        if units.is_none() {
            let reason = format!("`{}` is not a quantity", shown(&text));
            let hint = match field.key() {
                "cpu" | "divisor" => "write it as `2` or `500m`",
                name if name.contains('/') => "write a whole number",
                _ => "write it as `512Mi` or `16Gi`",
            };
            self.error(field, reason, hint);
        }
        units
    }

    pub(crate) fn list<'a>(&mut self, field: &Field<'a>) -> Vec<Field<'a>> {
        self.expect_type(field, field.value.as_array(), "a list");
        field.items()
    }

    pub(crate) fn mapping<'a>(&mut self, field: &Field<'a>) -> Vec<Field<'a>> {
        self.expect_type(field, field.value.as_object(), "a mapping");
        field.entries()
    }

    /// Reports each field of a mapping that is not `known`.
    pub(crate) fn only(&mut self, field: &Field<'_>, known: &[&str]) {
        for entry in self.mapping(field) {
            if entry.exists() && !known.contains(&entry.key()) {
                self.unknown(&entry, known);
            }
        }
    }

    /// Reports a field that is none of those that are `known` in its place.
    pub(crate) fn unknown(&mut self, field: &Field<'_>, known: &[&str]) {
        if HARMLESS_FIELDS.contains(&field.key()) {
            return self.misplaced(field, "check its indentation");
        }
        let hint = suggestion(field.key(), known);
        let hint = hint.unwrap_or_else(|| "check its indentation, or remove it".into());
        self.error(field, "is not a field that Spillway knows here", hint);
    }

    /// Reports a field that belongs somewhere else.
    pub(crate) fn misplaced(&mut self, field: &Field<'_>, hint: &str) {
        if HARMLESS_FIELDS.contains(&field.key()) {
            self.warn(field, "is in the wrong place, and is ignored", hint);
        } else {
            self.error(field, "is in the wrong place", hint);
        }
    }

    fn expect_type<T>(&mut self, field: &Field<'_>, read: Option<T>, expected: &str) -> Option<T> {
        if read.is_some() {
            return read;
        }
        let found = match field.value {
            Value::Null => return None,
            Value::Bool(_) => "a boolean",
            Value::Number(_) => "a number",
            Value::String(_) => "a text",
            Value::Array(_) => "a list",
            Value::Object(_) => "a mapping",
        };
        let hint = match [expected, found] {
            ["a text", "a number" | "a boolean"] => "put it in quotes",
            ["a list", "a text"] => "write each item by itself, as in `[python, train.py]`",
            _ if field.as_str().parse::<u64>().is_ok() => "remove the quotes",
            _ => "",
        };
        self.error(field, format!("expected {expected}, found {found}"), hint);
        None
    }
}

fn suggestion(written: &str, known: &[&str]) -> Option<String> {
    closest(written, known.iter().copied()).map(|close| format!("did you mean `{close}`?"))
}

fn shown(text: &str) -> String {
    text.chars().take(SHOWN_MAX).flat_map(char::escape_debug).collect()
}
