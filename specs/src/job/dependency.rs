//! Dependencies between jobs, as their users write them: `prepare`, `train:any`, `sweep[3]:failed`.

use alloc::string::String;
use core::fmt;
use core::str::FromStr;

/// Most dependencies of one job. An array counts as one.
pub const DEPENDENCIES_MAX: usize = 1_000;
/// Longest reference to a job, in bytes: a name and a range of elements.
const REFERENCE_BYTES_MAX: usize = 80;

crate::enumeration! {
    /// How a job has to end so that a job that depends on it may start.
    pub enum Condition {
        /// With exit code 0. For an array: every element.
        1 => Ok = "ok",
        /// In any other way. For an array: at least one element, once all have ended.
        2 => Failed = "failed",
        3 => Any = "any",
    }
}

crate::message! {
    /// A job, or an array, that has to end before another job starts.
    pub struct Dependency {
        /// An id, the beginning of one, or a name. The home resolves it once, at admission.
        1 => job: String,
        2 => condition: Condition,
    }

    /// The dependencies of a job. They are one field of its spec, so that listings skip them in one step.
    #[derive(Default)]
    pub struct Dependencies {
        1 => all: alloc::vec::Vec<Dependency>,
    }
}

/// Text that is not a dependency.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DependencyError {
    #[error("the job is missing; write `JOB`, `JOB:ok`, `JOB:failed` or `JOB:any`")]
    Empty,
    #[error(
        "`{0}` is not the id or the name of one job; for a whole array write its name or `ID[*]`"
    )]
    Reference(String),
    #[error("`{0}` is not a condition; write `JOB:ok`, `JOB:failed` or `JOB:any`")]
    Condition(String),
    #[error("`{written}` is Slurm's syntax; write `JOB:{meant}` for each job")]
    Slurm { written: String, meant: Condition },
}

impl Dependency {
    /// Checks a dependency that was decoded.
    ///
    /// # Errors
    /// Its text cannot be a reference to a job.
    pub fn check(&self) -> Result<(), DependencyError> {
        if self.job.is_empty() {
            return Err(DependencyError::Empty);
        }
        if self.job.len() > REFERENCE_BYTES_MAX || !self.job.chars().all(is_reference_char) {
            return Err(DependencyError::Reference(shortened(&self.job)));
        }
        Ok(())
    }
}

impl FromStr for Dependency {
    type Err = DependencyError;

    fn from_str(text: &str) -> Result<Self, DependencyError> {
        let (job, condition) = text.split_once(':').unwrap_or((text, Condition::Ok.as_str()));
        let Ok(condition) = condition.parse() else {
            return Err(match slurm_condition(job) {
                Some(meant) => DependencyError::Slurm { written: shortened(text), meant },
                None => DependencyError::Condition(shortened(condition)),
            });
        };
        let dependency = Self { job: job.into(), condition };
        dependency.check()?;
        Ok(dependency)
    }
}

impl fmt::Display for Dependency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.job, self.condition)
    }
}

fn is_reference_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '[' | ']' | '*')
}

fn slurm_condition(word: &str) -> Option<Condition> {
    match word {
        "afterok" => Some(Condition::Ok),
        "afternotok" => Some(Condition::Failed),
        "afterany" => Some(Condition::Any),
        _ => None,
    }
}

fn shortened(text: &str) -> String {
    text.chars().take(REFERENCE_BYTES_MAX).flat_map(char::escape_debug).collect()
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;

    #[test]
    fn the_default_condition_is_ok() {
        for (text, printed) in [
            ("prepare", "prepare:ok"),
            ("QC_1:any", "QC_1:any"),
            ("sweep[3-9]:failed", "sweep[3-9]:failed"),
        ] {
            assert_eq!(text.parse::<Dependency>().unwrap().to_string(), printed);
        }
    }

    #[test]
    fn errors_name_the_correct_form() {
        for (text, message) in [
            ("", "the job is missing"),
            (":ok", "the job is missing"),
            ("train:", "`` is not a condition"),
            ("train:fail", "`fail` is not a condition"),
            ("afternotok:123:456", "write `JOB:failed` for each job"),
            ("job_1\njob_2", "`job_1\\njob_2` is not the id or the name of one job"),
        ] {
            let error = text.parse::<Dependency>().unwrap_err().to_string();
            assert!(error.contains(message), "{text}: {error}");
        }
    }
}
