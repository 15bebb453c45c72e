//! The collector to which every step reports, so that no step stops at its first problem.

mod values;

use std::collections::BTreeSet;

use crate::field::{Field, Location};

#[derive(Debug, Clone, Default)]
pub(crate) struct Findings {
    pub(crate) errors: Vec<Problem>,
    pub(crate) warnings: Vec<Problem>,
    pub(crate) ignored: Vec<String>,
    pub(crate) notes: Vec<String>,
    pub(crate) home_fields: Vec<HomeLocation>,
    pub(crate) used_documents: BTreeSet<usize>,
    pub(crate) handled: Vec<Location>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Problem {
    pub(crate) location: Location,
    pub(crate) reason: String,
    pub(crate) hint: String,
}

/// A field that keeps the job on a Kubernetes engine of its home.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HomeLocation {
    pub(crate) location: Location,
    pub(crate) permission: Option<String>,
    pub(crate) is_secret: bool,
}

impl Findings {
    /// Reports an obstacle. The reason follows the field's path, and the hint may be empty.
    pub(crate) fn error(
        &mut self,
        field: &Field<'_>,
        reason: impl Into<String>,
        hint: impl Into<String>,
    ) {
        let location = field.location.clone();
        self.errors.push(Problem { location, reason: reason.into(), hint: hint.into() });
    }

    /// Reports something that is accepted, but probably does not do what its author expects.
    pub(crate) fn warn(
        &mut self,
        field: &Field<'_>,
        reason: impl Into<String>,
        hint: impl Into<String>,
    ) {
        let location = field.location.clone();
        self.warnings.push(Problem { location, reason: reason.into(), hint: hint.into() });
    }

    /// Lists the field's key as ignored, unless the field is empty.
    pub(crate) fn ignore(&mut self, field: &Field<'_>) {
        if !field.is_empty() {
            self.ignore_as(field.key());
        }
    }

    /// Lists a name, such as `labels.kueue.x-k8s.io/*`, as ignored.
    pub(crate) fn ignore_as(&mut self, name: &str) {
        if !self.ignored.iter().any(|it| it == name) {
            self.ignored.push(name.into());
        }
    }

    /// Adds a sentence in lower case and without a full stop.
    pub(crate) fn note(&mut self, sentence: impl Into<String>) {
        let sentence = sentence.into();
        if !self.notes.contains(&sentence) {
            self.notes.push(sentence);
        }
    }

    /// Records a field that only a Kubernetes engine of the job's home can provide.
    pub(crate) fn keep_home(&mut self, field: &Field<'_>, permission: Option<&str>) {
        let location = field.location.clone();
        let permission = permission.map(String::from);
        self.home_fields.push(HomeLocation { location, permission, is_secret: false });
    }

    /// Records a reference to a Secret, for which a secret of the account can stand in.
    pub(crate) fn keep_home_for_secret(&mut self, field: &Field<'_>) {
        let location = field.location.clone();
        self.home_fields.push(HomeLocation { location, permission: None, is_secret: true });
    }

    /// Marks the document of a field as needed. A note names all other documents.
    pub(crate) fn use_document(&mut self, field: &Field<'_>) {
        self.used_documents.insert(field.location.document);
    }

    /// Exempts a field of a pod, with everything in it, from the walk by the table.
    pub(crate) fn mark_handled(&mut self, field: &Field<'_>) {
        self.handled.push(field.location.clone());
    }
}
