//! A cursor over the values of a document.

use serde_json::Value;
use specs::jobfile::{Path, Step};

/// The beginnings and the ends of the placeholders of common tools and of tutorials.
const PLACEHOLDERS: [[&str; 2]; 3] = [["${", "}"], ["{{", "}}"], ["<", ">"]];
/// Longest text that counts as a placeholder.
const PLACEHOLDER_BYTES_MAX: usize = 200;

/// Where a field is, or would be, in a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    /// Counts the documents of the file, and the items of a `List`, from zero.
    pub(crate) document: usize,
    pub(crate) path: Path,
}

/// A value with its location. An absent field has the value null.
///
/// The methods here report nothing. `Findings` has those that report a wrong type.
#[derive(Debug, Clone)]
pub(crate) struct Field<'a> {
    pub(crate) value: &'a Value,
    pub(crate) location: Location,
}

impl<'a> Field<'a> {
    pub(crate) fn root(document: usize, value: &'a Value) -> Self {
        Self { value, location: Location { document, path: Path::default() } }
    }

    /// The field under one key, which may contain dots.
    pub(crate) fn get(&self, key: &str) -> Self {
        self.child(&self.value[key], self.location.path.clone().key(key))
    }

    /// The field under several keys, as in `metadata.name`.
    pub(crate) fn at(&self, dotted: &str) -> Self {
        dotted.split('.').fold(self.clone(), |field, key| field.get(key))
    }

    /// The field at a path from this one.
    pub(crate) fn follow(&self, steps: &[Step]) -> Self {
        steps.iter().fold(self.clone(), |field, step| match step {
            Step::Key(key) => field.get(key),
            Step::Index(nth) => {
                field.child(&field.value[nth], field.location.path.clone().index(*nth))
            }
        })
    }

    /// The items of a list; empty for any other value.
    pub(crate) fn items(&self) -> Vec<Self> {
        let items = self.value.as_array().into_iter().flatten().enumerate();
        items.map(|(nth, item)| self.child(item, self.location.path.clone().index(nth))).collect()
    }

    /// The fields of a mapping; empty for any other value.
    pub(crate) fn entries(&self) -> Vec<Self> {
        self.value.as_object().into_iter().flatten().map(|(key, _)| self.get(key)).collect()
    }

    /// The fields at any depth that have no parts.
    pub(crate) fn leaves(&self) -> Vec<Self> {
        let parts = if self.value.is_array() { self.items() } else { self.entries() };
        if parts.is_empty() {
            vec![self.clone()]
        } else {
            parts.iter().flat_map(Self::leaves).collect()
        }
    }

    /// The key of this field in its mapping; empty for an item of a list.
    pub(crate) fn key(&self) -> &str {
        match self.location.path.steps().last() {
            Some(Step::Key(key)) => key,
            Some(Step::Index(_)) | None => "",
        }
    }

    /// The text; empty for any other value.
    pub(crate) fn as_str(&self) -> &'a str {
        self.value.as_str().unwrap_or_default()
    }

    /// True unless the field is absent or null.
    pub(crate) fn exists(&self) -> bool {
        !self.value.is_null()
    }

    /// True for a field that is absent, null, `""`, `[]` or `{}`.
    pub(crate) fn is_empty(&self) -> bool {
        match self.value {
            Value::Null => true,
            Value::String(text) => text.is_empty(),
            Value::Array(items) => items.is_empty(),
            Value::Object(entries) => entries.is_empty(),
            Value::Bool(_) | Value::Number(_) => false,
        }
    }

    /// The `kind` of a document.
    pub(crate) fn kind(&self) -> &'a str {
        self.get("kind").as_str()
    }

    /// The `metadata.name` of a document.
    pub(crate) fn object_name(&self) -> &'a str {
        self.at("metadata.name").as_str()
    }

    fn child(&self, value: &'a Value, path: Path) -> Self {
        Self { value, location: Location { document: self.location.document, path } }
    }
}

impl Location {
    /// The steps from `outer` to this location; none if it is outside of `outer`.
    pub(crate) fn steps_from(&self, outer: &Self) -> Option<&[Step]> {
        let steps = self.path.steps().strip_prefix(outer.path.steps())?;
        (self.document == outer.document).then_some(steps)
    }
}

pub(crate) fn value_at<'a>(root: &'a mut Value, steps: &[Step]) -> Option<&'a mut Value> {
    steps.iter().try_fold(root, |parent, step| match step {
        Step::Key(key) => parent.get_mut(key),
        Step::Index(nth) => parent.get_mut(nth),
    })
}

/// The part of a text that its user was meant to replace, such as `${IMAGE}` or `<project>`.
pub(crate) fn placeholder(text: &str) -> Option<&str> {
    let enclosed = PLACEHOLDERS.iter().find_map(|[open, close]| {
        let rest = &text[text.find(open)?..];
        Some(&rest[..rest.find(close)? + close.len()])
    });
    let found = enclosed.or_else(|| {
        let rest = &text[text.find('$')?..];
        let name = rest[1..].split(|c: char| !c.is_ascii_alphanumeric() && c != '_').next()?;
        name.starts_with(char::is_alphabetic).then(|| &rest[..=name.len()])
    });
    found.filter(|found| found.len() <= PLACEHOLDER_BYTES_MAX)
}
