//! Texts of the site, with links for the jobs that they name and with their commands as code.

use askama::Template;
use askama::filters::HtmlSafe;
use specs::id::JobId;

use super::text::sentence;
use crate::error::ApiError;

const JOB_ID_BYTES: usize = JobId::PREFIX.len() + 32;

#[derive(Template)]
#[template(path = "widgets/prose.html")]
pub(crate) struct Prose {
    parts: Vec<ProsePart>,
}

impl HtmlSafe for Prose {}

enum ProsePart {
    Text(String),
    Code(String),
    Job { id: JobId, label: String },
}

/// An error with its hint.
#[derive(Template)]
#[template(path = "widgets/error_note.html")]
pub(crate) struct ErrorNote {
    message: Prose,
    /// One for each line.
    hints: Vec<Prose>,
}

impl HtmlSafe for ErrorNote {}

impl From<&ApiError> for ErrorNote {
    fn from(error: &ApiError) -> Self {
        let hints = error.hint().lines().map(|line| prose(&sentence(line))).collect();
        Self { message: prose(&sentence(&error.message())), hints }
    }
}

pub(crate) fn prose(text: &str) -> Prose {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('`')
        && let Some((code, after)) = after.split_once('`')
    {
        add_text(&mut parts, before);
        parts.push(ProsePart::Code(code.into()));
        rest = after;
    }
    add_text(&mut parts, rest);
    Prose { parts }
}

impl Prose {
    pub(crate) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }
}

/// The site writes a job as `ID (name)` or `ID (name, details)`. The link then has the name.
fn add_text(parts: &mut Vec<ProsePart>, text: &str) {
    let mut rest = text;
    while let Some((start, id)) = find_job(rest) {
        parts.push(ProsePart::Text(rest[..start].into()));
        rest = &rest[start + JOB_ID_BYTES..];
        let inside = rest.strip_prefix(" (").unwrap_or_default();
        let name = inside.split([',', ')']).next().unwrap_or_default();
        let after = &inside[name.len()..];
        if name.is_empty() || name.contains(' ') || after.is_empty() {
            parts.push(ProsePart::Job { id, label: short_id(id) });
            continue;
        }
        parts.push(ProsePart::Job { id, label: name.into() });
        rest =
            after[1..].strip_prefix(' ').filter(|_| after.starts_with(',')).unwrap_or(&after[1..]);
        if after.starts_with(',') {
            parts.push(ProsePart::Text(" (".into()));
        }
    }
    if !rest.is_empty() {
        parts.push(ProsePart::Text(rest.into()));
    }
}

/// The jobs that a text names by their id alone.
pub(crate) fn unnamed_jobs(text: &str) -> Vec<JobId> {
    let parts = prose(text).parts.into_iter();
    let jobs = parts.filter_map(|part| match part {
        ProsePart::Job { id, label } => (label == short_id(id)).then_some(id),
        ProsePart::Text(_) | ProsePart::Code(_) => None,
    });
    jobs.collect()
}

fn find_job(text: &str) -> Option<(usize, JobId)> {
    let mut starts = text.match_indices(JobId::PREFIX).map(|(start, _)| start);
    starts.find_map(|start| Some((start, text.get(start..start + JOB_ID_BYTES)?.parse().ok()?)))
}

/// The beginning of an id is a time, so its end tells jobs apart.
fn short_id(id: JobId) -> String {
    format!("{}…{}", JobId::PREFIX, &id.to_string()[JOB_ID_BYTES - 6..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_become_links_and_markup_stays_text() {
        let id = JobId(0xabc);
        let text = format!("<b> {id} (train), {id} (sweep[3], 2 GPUs) and {id}: `a<b` `");
        let expected = format!(
            "&#60;b&#62; <a href=\"/jobs/{id}\">train</a>, <a href=\"/jobs/{id}\">sweep[3]</a> \
             (2 GPUs) and <a href=\"/jobs/{id}\">job_…000abc</a>: <code>a&#60;b</code> `"
        );
        assert_eq!(prose(&text).to_string(), expected);
    }
}
