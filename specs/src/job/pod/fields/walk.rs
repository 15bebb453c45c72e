//! Applies the table to a pod. Only what a row accepts is copied to the result.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use serde_json::{Map, Value, json};

use super::row::{FieldGroup, FieldRow, FieldShape, RowFate};
use super::table::{CONTAINER, JOB_CONTAINER, POD};
use crate::job::pod::passed::items;
use crate::jobfile::{Path, closest, kubernetes_quantity};

/// A field of a pod that is neither translated nor at its default.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodField {
    /// Relative to the pod's `spec`.
    pub path: Path,
    pub fate: FieldFate,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FieldFate {
    Passed,
    /// The field is passed if the engine's operator allows this name.
    NeedsPermission(&'static str),
    Ignored,
    /// The reason continues a sentence that begins with the field.
    Refused(String),
}

pub(super) struct TableWalk {
    /// The input is a job's fragment, in which every field must be a passed one.
    pub is_fragment: bool,
    pub fields: Vec<PodField>,
}

impl TableWalk {
    /// Returns the passed fields. The container at `main` becomes the first.
    pub(super) fn pod(&mut self, pod: &Value, main: usize) -> Value {
        let mut rest = pod.clone();
        let mut containers = Vec::new();
        for (nth, container) in items(&pod["containers"]).iter().enumerate() {
            rest["containers"] = Value::Null;
            let path = Path::of("containers").index(nth);
            if nth == main {
                let kept = self.object(&JOB_CONTAINER, container, &path);
                containers.insert(0, kept.unwrap_or_else(|| json!({})));
            } else if !container.is_null() {
                containers.extend(self.pass(FieldShape::Fields(&CONTAINER), container, &path));
            }
        }
        let mut kept = self.object(&POD, &rest, &Path::default()).unwrap_or_else(|| json!({}));
        if !containers.iter().all(is_blank) {
            kept["containers"] = containers.into();
        }
        kept
    }

    pub(super) fn refuse(&mut self, path: &Path, reason: impl Into<String>) {
        self.record(path, FieldFate::Refused(reason.into()));
    }

    pub(super) fn record(&mut self, path: &Path, fate: FieldFate) {
        self.fields.push(PodField { path: path.clone(), fate });
    }

    fn object(&mut self, group: &FieldGroup, value: &Value, path: &Path) -> Option<Value> {
        let Some(fields) = value.as_object() else {
            self.refuse(path, "must be a mapping");
            return None;
        };
        let mut kept = Map::new();
        for (name, value) in fields.iter().filter(|(_, value)| !is_blank(value)) {
            if let Some(value) = self.field(group, name, value, &path.clone().key(name)) {
                kept.insert(name.clone(), value);
            }
        }
        (!kept.is_empty()).then(|| kept.into())
    }

    fn field(
        &mut self,
        group: &FieldGroup,
        name: &str,
        value: &Value,
        path: &Path,
    ) -> Option<Value> {
        if !group.rows_of(name).next().is_some_and(|row| row.is_list) {
            return self.item(group, name, value, path);
        }
        let Some(list) = value.as_array() else {
            self.refuse(path, "must be a list");
            return None;
        };
        let present = list.iter().enumerate().filter(|(_, item)| !item.is_null());
        let kept: Vec<Value> = present
            .filter_map(|(nth, item)| self.item(group, name, item, &path.clone().index(nth)))
            .collect();
        (!kept.is_empty()).then(|| kept.into())
    }

    fn item(
        &mut self,
        group: &FieldGroup,
        name: &str,
        value: &Value,
        path: &Path,
    ) -> Option<Value> {
        if let Some(row) = group.rows_of(name).find(|row| row.applies_to(value)) {
            return self.follow(row, value, path);
        }
        let known = group.all_rows().flat_map(|row| row.names.split(' '));
        let similar = closest(name, known.filter(|known| !known.contains('*')));
        let hint = similar.map(|known| format!("; did you mean `{known}`?")).unwrap_or_default();
        self.refuse(path, format!("is not a known field{hint}"));
        None
    }

    fn follow(&mut self, row: &FieldRow, value: &Value, path: &Path) -> Option<Value> {
        match row.fate {
            RowFate::Passed => return self.pass(row.shape, value, path),
            RowFate::Companion => return self.shaped(row.shape, value, path),
            RowFate::NeedsPermission(permission) => {
                self.record(path, FieldFate::NeedsPermission(permission));
                return self.as_whole(row.shape, value, path);
            }
            RowFate::Translated | RowFate::Ignored if self.is_fragment => {
                self.refuse(path, "cannot be passed to a pod");
            }
            RowFate::Translated | RowFate::Implied => {}
            RowFate::Ignored => self.record(path, FieldFate::Ignored),
            RowFate::Refused => self.refuse(path, format!("is not supported: {}", row.note)),
        }
        None
    }

    fn pass(&mut self, shape: FieldShape, value: &Value, path: &Path) -> Option<Value> {
        let start = self.fields.len();
        let kept = self.as_whole(shape, value, path)?;
        if self.fields[start..].iter().all(|field| field.fate == FieldFate::Ignored) {
            self.record(path, FieldFate::Passed);
        }
        Some(kept)
    }

    /// Walks a value without listing its passed parts.
    fn as_whole(&mut self, shape: FieldShape, value: &Value, path: &Path) -> Option<Value> {
        let start = self.fields.len();
        let kept = self.shaped(shape, value, path);
        let parts = self.fields.split_off(start);
        self.fields.extend(parts.into_iter().filter(|part| part.fate != FieldFate::Passed));
        kept
    }

    fn shaped(&mut self, shape: FieldShape, value: &Value, path: &Path) -> Option<Value> {
        let (is_valid, expected) = match shape {
            FieldShape::Fields(group) => return self.object(group, value, path),
            FieldShape::Labels => return self.labels(value, path),
            FieldShape::Any => return Some(value.clone()),
            FieldShape::Quantity if value.is_number() => return Some(value.to_string().into()),
            FieldShape::Quantity => {
                let amount = value.as_str().and_then(|text| kubernetes_quantity(text, 1));
                (amount.is_some(), "a quantity such as `2`, `500m` or `16Gi`")
            }
            FieldShape::Text => (value.is_string(), "a text"),
            FieldShape::Integer => (value.is_u64(), "a whole number"),
            FieldShape::Flag => (value.is_boolean(), "`true` or `false`"),
        };
        if !is_valid {
            self.refuse(path, format!("must be {expected}"));
        }
        is_valid.then(|| value.clone())
    }

    /// An empty text stays, because a node selector can ask for it.
    fn labels(&mut self, value: &Value, path: &Path) -> Option<Value> {
        let Some(mut labels) = value.as_object().cloned() else {
            self.refuse(path, "must be a mapping");
            return None;
        };
        labels.retain(|name, value| {
            !value.is_null()
                && self.shaped(FieldShape::Text, value, &path.clone().key(name)).is_some()
        });
        (!labels.is_empty()).then(|| labels.into())
    }
}

fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        Value::Bool(_) | Value::Number(_) => false,
    }
}
