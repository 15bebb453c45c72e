//! The documents of a file, and the lines of their fields.

mod normalize;
mod unquoted;

use specs::jobfile::{JobFileError, ManifestDocument, Path, Place};
use specs::text::plain;

use crate::field::{Field, Location, placeholder};
use crate::findings::{Findings, Problem};

/// The hint for an invalid image of the job's own container.
pub(crate) const IMAGE_HINT: &str = "correct it, or pass `--image`";
const HIDDEN_LINE: &str = "(not shown, because the file has a Secret)";
/// Most documents that the note on unused ones names.
const NAMED_MAX: usize = 12;

pub(crate) struct ManifestFile<'a> {
    text: &'a str,
    name: &'a str,
    documents: Vec<ManifestDocument>,
    /// The numbers and booleans that are read as texts, for each document.
    unquoted: Vec<Vec<Path>>,
    /// No line of such a file is shown. JSON and anchors can put a Secret's values on any line.
    has_secret: bool,
}

/// True if the text is a Kubernetes file, even one with a syntax error or without a workload that
/// Spillway supports.
#[must_use]
pub fn is_manifest(text: &str) -> bool {
    if !text.contains("apiVersion") || !text.contains("kind") {
        return false;
    }
    let text = cleaned(text);
    let Ok(documents) = ManifestDocument::parse_all(&text, "") else {
        let has_header = text.lines().any(|line| line.trim_start().starts_with("apiVersion:"));
        let is_json = text.trim_start().starts_with('{');
        return (has_header || is_json) && !text.starts_with("#!") && !text.contains("spillway/v");
    };
    let fields = roots(&documents);
    let is_script = text.starts_with("#!") && !fields.iter().all(is_object);
    fields.iter().any(is_object) && !fields.iter().any(is_job_file) && !is_script
}

/// Normalizes line ends, and removes the byte order marks of concatenated files.
pub(crate) fn cleaned(text: &str) -> String {
    plain(text).replace("\n---\n\u{feff}", "\n---\n")
}

impl<'a> ManifestFile<'a> {
    /// Parses a text that has passed through [`cleaned`].
    pub(crate) fn parse(
        text: &'a str,
        name: &'a str,
        findings: &mut Findings,
    ) -> Result<Self, JobFileError> {
        let mut documents =
            ManifestDocument::parse_all(text, name).map_err(|error| syntax_error(error, text))?;
        let mut unquoted = Vec::new();
        let mut room = unquoted::UNQUOTED_MAX;
        for document in &mut documents {
            unquoted.push(unquoted::quote(document, text, &mut room));
            normalize::document(&mut document.value, findings);
        }
        let has_secret =
            mentions_secret(text) || documents.iter().any(|it| it.value["kind"] == "Secret");
        Ok(Self { text, name, documents, unquoted, has_secret })
    }

    /// The documents that are Kubernetes objects. Any other is an error, because a misplaced `---`
    /// may have cut it off the workload.
    pub(crate) fn objects(&self, findings: &mut Findings) -> Vec<Field<'_>> {
        let mut documents = roots(&self.documents);
        for document in documents.extract_if(.., |document| !is_object(document)) {
            let hint = "add them, or remove the document or the `---` before it";
            findings.error(&document, "this document needs an `apiVersion` and a `kind`", hint);
        }
        for kind in documents.iter().map(|document| document.get("kind")) {
            if self.documents[kind.location.document].replaced.contains(&kind.location.path) {
                let hint = "put `---` on a line of its own between two objects";
                findings.error(&kind, "appears twice in one document", hint);
            }
        }
        documents
    }

    /// Warns of repeated keys and missing quotes in the documents that the job uses.
    pub(crate) fn warn_of_syntax(&self, findings: &mut Findings) {
        for nth in findings.used_documents.clone() {
            let document = &self.documents[nth];
            for path in &self.unquoted[nth] {
                let field = Field::root(nth, &document.value).follow(path.steps());
                findings.warn(
                    &field,
                    "is read as the text that is written",
                    "Kubernetes needs quotes here",
                );
            }
            for path in &document.replaced {
                let field = Field::root(nth, &document.value).follow(path.steps());
                let reason = "is set twice; as with `kubectl`, only the later value counts";
                findings.warn(
                    &field,
                    reason,
                    "remove one of them, or put `<<` before the other keys",
                );
            }
        }
    }

    pub(crate) fn line(&self, location: &Location) -> usize {
        self.documents.get(location.document).map_or(1, |document| document.line(&location.path))
    }

    /// Adds the place to a problem.
    pub(crate) fn error(&self, problem: Problem) -> JobFileError {
        let Problem { location, reason, hint } = problem;
        let error = JobFileError::new(location.path.clone(), reason).with_hint(hint);
        let Some(document) = self.documents.get(location.document) else { return error };
        let place = document.place(&location.path, self.text, self.name);
        error.with_place(if self.has_secret { hidden(place) } else { place })
    }

    /// Rewords the error of a field whose value has a placeholder.
    pub(crate) fn blame_placeholder(&self, error: &mut Problem) {
        let Location { document, path } = &error.location;
        let root = Field::root(*document, &self.documents[*document].value);
        let field = root.follow(path.steps());
        let text = field.as_str();
        // In a command or a script, such a word is meant for a shell.
        let Some(found) = placeholder(text).filter(|it| !text.replace(it, "").contains(' ')) else {
            return;
        };
        if field.key() != "value" {
            error.reason = format!("has the placeholder `{}`", found.escape_debug());
            let tool = if found.starts_with('$') { ", for example with `envsubst`" } else { "" };
            let flag = if error.hint == IMAGE_HINT { ", or pass `--image`" } else { "" };
            error.hint = format!("replace it{tool}{flag}");
        }
    }
}

/// Names the documents that the job does not need.
pub(crate) fn note_unused(documents: &[Field<'_>], findings: &mut Findings) {
    let unused =
        documents.iter().filter(|it| !findings.used_documents.contains(&it.location.document));
    let names = unused.map(|it| format!("{} {}", it.kind(), it.object_name()));
    let mut names: Vec<String> = names.map(|it| it.trim_end().escape_debug().collect()).collect();
    if names.len() > NAMED_MAX {
        let more = names.split_off(NAMED_MAX).len();
        names.push(format!("and {more} more"));
    }
    if !names.is_empty() {
        findings.note(format!("these documents are not used or created: {}", names.join(", ")));
    }
}

fn roots(documents: &[ManifestDocument]) -> Vec<Field<'_>> {
    documents.iter().enumerate().map(|(nth, document)| Field::root(nth, &document.value)).collect()
}

fn is_object(document: &Field<'_>) -> bool {
    !document.kind().is_empty() && !document.get("apiVersion").as_str().is_empty()
}

fn is_job_file(document: &Field<'_>) -> bool {
    document.get("apiVersion").as_str().starts_with("spillway/") || document.at("spec.run").exists()
}

fn syntax_error(mut error: JobFileError, text: &str) -> JobFileError {
    let Some(place) = error.place().cloned() else { return error };
    if place.source_line.contains("{{") || place.source_line.contains("{%") {
        let reason = "this line is part of a template, and is not valid YAML";
        let hint = "render the file first, for example with `helm template`";
        error = JobFileError::new(Path::default(), reason).with_hint(hint);
    }
    if text.starts_with('{') && text.contains("}\n{") {
        error = error.with_hint("put a line with `---` between two JSON objects");
    }
    error.with_place(if mentions_secret(text) { hidden(place) } else { place })
}

/// True if the words `kind` and `Secret` follow each other. The text need not be valid YAML.
fn mentions_secret(text: &str) -> bool {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    words.clone().zip(words.skip(1)).any(|pair| matches!(pair, ("kind", "Secret" | "SecretList")))
}

fn hidden(place: Place) -> Place {
    Place { column: 1, source_line: HIDDEN_LINE.into(), ..place }
}
