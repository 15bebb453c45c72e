//! Runs all steps on a file, and adds lines to what they have found.

use specs::job::JobSpec;
use specs::jobfile::{JobFileError, RawJobFile};

use crate::conversion::{self, Conversion};
use crate::field::Field;
use crate::file::{ManifestFile, cleaned, note_unused};
use crate::findings::{Findings, HomeLocation, Problem};
use crate::workload;

/// Most errors, and most warnings, that are listed for one file.
const PROBLEMS_MAX: usize = 100;

/// The job in a file, and everything that there is to say about the file.
#[derive(Debug, Clone, Default)]
pub struct ManifestReading {
    /// None if there is an error of either kind.
    pub spec: Option<JobSpec>,
    /// In the order of their lines.
    pub errors: Vec<JobFileError>,
    /// An error of the caller's conversion that the file's own values do not cause.
    pub flag_error: Option<JobFileError>,
    pub warnings: Vec<JobFileError>,
    /// The fields that have no effect.
    pub ignored: Vec<String>,
    /// Sentences in lower case, such as the one that names the documents that are not needed.
    pub notes: Vec<String>,
    /// Filled even if there are errors.
    pub home_fields: Vec<HomeField>,
}

/// A field that keeps the job on a Kubernetes engine of its home.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HomeField {
    pub path: String,
    pub line: usize,
    /// What the operator must allow; none if the field is passed by default.
    pub permission: Option<String>,
    /// True for a reference to a Secret, for which a secret of the account can stand in.
    pub is_secret: bool,
}

/// Reads a text for which [`is_manifest`](crate::is_manifest) holds. `file_name` only appears in
/// errors. `convert` applies the caller's flags, and may be called several times.
#[must_use]
pub fn read(
    text: &str,
    file_name: &str,
    convert: impl Fn(RawJobFile) -> Result<JobSpec, JobFileError>,
) -> ManifestReading {
    let text = cleaned(text);
    let mut findings = Findings::default();
    let file = match ManifestFile::parse(&text, file_name, &mut findings) {
        Ok(file) => file,
        Err(error) => return ManifestReading { errors: vec![error], ..ManifestReading::default() },
    };
    let documents = file.objects(&mut findings);
    let Conversion { spec, flag_error } =
        read_workload(&documents, &convert, &mut findings).unwrap_or_default();
    file.warn_of_syntax(&mut findings);
    // Several steps may check the same field. Only its first error is listed.
    findings.errors.sort_by(|left, right| left.location.cmp(&right.location));
    findings.errors.dedup_by(|later, first| later.location == first.location);
    for error in &mut findings.errors {
        file.blame_placeholder(error);
    }
    let Findings { errors, warnings, ignored, mut notes, home_fields, .. } = findings;
    ManifestReading {
        spec,
        errors: listed(errors, &file, &mut notes),
        flag_error,
        warnings: listed(warnings, &file, &mut notes),
        ignored,
        notes,
        home_fields: with_lines(home_fields, &file),
    }
}

fn read_workload(
    documents: &[Field<'_>],
    convert: &impl Fn(RawJobFile) -> Result<JobSpec, JobFileError>,
    findings: &mut Findings,
) -> Option<Conversion> {
    let workload = workload::choose(documents, findings)?;
    findings.use_document(&workload);
    findings.only(&workload, &["apiVersion", "kind", "metadata", "spec", "status"]);
    findings.ignore(&workload.at("metadata.namespace"));
    let template = workload::read(&workload, documents, findings)?;
    note_unused(documents, findings);
    Some(conversion::to_job(&workload, template, convert, findings))
}

fn listed(
    mut problems: Vec<Problem>,
    file: &ManifestFile<'_>,
    notes: &mut Vec<String>,
) -> Vec<JobFileError> {
    problems.sort();
    problems.dedup();
    if problems.len() > PROBLEMS_MAX {
        let more = problems.split_off(PROBLEMS_MAX).len();
        notes.push(format!("{more} more problems are not listed"));
    }
    problems.sort_by_cached_key(|problem| file.line(&problem.location));
    problems.into_iter().map(|problem| file.error(problem)).collect()
}

fn with_lines(mut locations: Vec<HomeLocation>, file: &ManifestFile<'_>) -> Vec<HomeField> {
    locations.sort();
    locations.dedup();
    let fields =
        locations.into_iter().map(|HomeLocation { location, permission, is_secret }| HomeField {
            path: location.path.to_string(),
            line: file.line(&location),
            permission,
            is_secret,
        });
    let mut fields: Vec<HomeField> = fields.collect();
    fields.sort_by_key(|field| field.line);
    fields
}

#[cfg(test)]
mod tests;
