//! Reports a difference between two roles at both of its lines.

use serde_json::Value;

use crate::field::Field;
use crate::findings::Findings;

/// The same field in the pod templates of both roles.
#[derive(Debug, Clone)]
pub(super) struct FieldPair<'a> {
    pub(super) first: Field<'a>,
    pub(super) workers: Field<'a>,
}

impl FieldPair<'_> {
    pub(super) fn get(&self, key: &str) -> Self {
        Self { first: self.first.get(key), workers: self.workers.get(key) }
    }

    /// The item of each list that has `value` under `key`.
    pub(super) fn item(&self, key: &str, value: &Value) -> Self {
        Self { first: item(&self.first, key, value), workers: item(&self.workers, key, value) }
    }

    pub(super) fn refuse(&self, findings: &mut Findings) {
        let hint = if self.first.key() == "initContainers" {
            "remove those that wait for other pods, because a gang starts together; give the rest \
             to both roles"
        } else {
            "all nodes of a gang share this setting; make it the same in both roles"
        };
        findings.error(&self.first, "differs from the workers' setting", hint);
        findings.error(&self.workers, "differs from the first pod's setting", "");
    }
}

fn item<'a>(list: &Field<'a>, key: &str, value: &Value) -> Field<'a> {
    list.items().into_iter().find(|item| item.value[key] == *value).unwrap_or_else(|| list.clone())
}
