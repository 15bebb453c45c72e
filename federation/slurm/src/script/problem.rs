//! The errors and warnings about a script.

use specs::fault::{Fault, FaultCode};

/// Most errors, and most warnings, that are reported for a script.
const PROBLEMS_MAX: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The line of the script, from 1.
    pub line: Option<usize>,
    pub message: String,
    /// What to do; may be empty.
    pub hint: String,
}

impl Problem {
    pub(super) fn new(message: impl Into<String>) -> Self {
        Self { line: None, message: message.into(), hint: String::new() }
    }

    pub(super) fn at(self, line: usize) -> Self {
        Self { line: Some(line), ..self }
    }

    pub(super) fn with_hint(self, hint: impl Into<String>) -> Self {
        Self { hint: hint.into(), ..self }
    }

    /// The message after its place: `a.sbatch:3: …`.
    #[must_use]
    pub fn located(&self, file: &str) -> String {
        match self.line {
            Some(line) => format!("{file}:{line}: {}", self.message),
            None => format!("{file}: {}", self.message),
        }
    }

    /// The place, the message and the hint in one line.
    #[must_use]
    pub fn summary(&self, file: &str) -> String {
        let separator = if self.hint.is_empty() { "" } else { "; " };
        format!("{}{separator}{}", self.located(file), self.hint)
    }

    /// One fault, with a line for each problem.
    #[must_use]
    pub fn fault(problems: &[Self], file: &str) -> Fault {
        if let [only] = problems {
            return Fault::new(FaultCode::InvalidArgument, only.located(file))
                .with_hint(&only.hint);
        }
        let lines: Vec<String> = problems.iter().map(|problem| problem.summary(file)).collect();
        let message = format!("{file} has {} errors\n  {}", lines.len(), lines.join("\n  "));
        Fault::new(FaultCode::InvalidArgument, message)
    }
}

pub(super) fn in_order(mut problems: Vec<Problem>) -> Vec<Problem> {
    problems.sort_by_key(|problem| problem.line);
    problems.dedup();
    problems.truncate(PROBLEMS_MAX);
    problems
}
