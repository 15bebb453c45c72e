//! Describes what the reader of Kubernetes files has found.

use federation_kubernetes::HomeField;
use federation_slurm::script::Problem;
use specs::fault::Fault;
use specs::jobfile::JobFileError;

/// The obstacles of a Kubernetes file that has errors.
#[derive(Debug)]
pub struct ManifestErrors {
    /// At least one.
    pub errors: Vec<JobFileError>,
    /// The fields that would keep the job from spilling, or that the site may refuse.
    pub notes: Vec<Problem>,
}

impl ManifestErrors {
    pub fn problems(&self) -> Vec<Problem> {
        self.errors.iter().map(to_problem).collect()
    }

    /// One fault, with a line for each error and each note.
    pub fn fault(&self, file: &str) -> Fault {
        with_notes(Problem::fault(&self.problems(), file), &self.notes, file)
    }
}

/// Adds a line for each note to the message.
pub fn with_notes(mut fault: Fault, notes: &[Problem], file: &str) -> Fault {
    if !notes.is_empty() && !fault.hint.is_empty() {
        // The hint would otherwise seem to belong to the last note.
        fault.message = format!("{}; {}", fault.message, std::mem::take(&mut fault.hint));
    }
    fault.message.extend(notes.iter().map(|note| format!("\nnote: {}", note.summary(file))));
    fault
}

/// The source line is left out, because it may hold a secret.
pub(super) fn to_problem(error: &JobFileError) -> Problem {
    let path = error.path();
    let subject = if path.is_root() { String::new() } else { format!("`{path}`: ") };
    Problem {
        line: Some(error.place().map_or(1, |place| place.line)),
        message: format!("{subject}{}", error.reason()),
        hint: error.hint().to_owned(),
    }
}

pub(super) fn to_note(field: &HomeField) -> Problem {
    let effect = match &field.permission {
        Some(name) => format!(
            "is refused unless the operator allows `{name}`, and keeps the job from spilling"
        ),
        None if field.is_secret => {
            "keeps the job from spilling, unless the account shares such a secret".into()
        }
        None => "needs a Kubernetes engine, and keeps the job from spilling".into(),
    };
    Problem {
        line: Some(field.line),
        message: format!("`{}` {effect}", field.path),
        hint: String::new(),
    }
}
