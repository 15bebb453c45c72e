//! Dependencies between jobs, as their users write them: `prepare`, `train:any`, `sweep[3]:failed`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use crate::id::{JobId, JobName, NAME_LEN_MAX};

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
        1 => all: Vec<Dependency>,
        /// The names of jobs that the same command has submitted. `spec.inputs` uses them too.
        1050 => bindings: Vec<NameBinding>,
    }

    /// The job that a name refers to, although other jobs may have that name.
    pub struct NameBinding {
        1 => name: String,
        /// For an array, its first element.
        2 => job: JobId,
    }
}

impl Dependencies {
    /// The reference with the id of its job, if its name is bound.
    #[must_use]
    pub fn bound(&self, reference: &str) -> String {
        let name = name_of(reference);
        let Some(binding) = self.bindings.iter().find(|it| it.name == name) else {
            return reference.into();
        };
        let elements = reference.strip_prefix(name).filter(|rest| !rest.is_empty());
        format!("{}{}", binding.job, elements.unwrap_or("[*]"))
    }
}

/// A reference without its range of elements.
#[must_use]
pub fn name_of(reference: &str) -> &str {
    reference.split('[').next().unwrap_or_default()
}

/// The default name of a job that repeats an element of an array.
#[must_use]
pub fn rerun_name(array: &str, index: u32) -> Option<JobName> {
    let suffix = format!("-{index}");
    let kept: String = array.chars().take(NAME_LEN_MAX - suffix.len()).collect();
    JobName::new(&format!("{kept}{suffix}")).ok()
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
    fn a_bound_name_keeps_its_elements() {
        let job = JobId(7);
        let bindings = alloc::vec![NameBinding { name: "sweep".into(), job }];
        let after = Dependencies { all: Vec::new(), bindings };
        assert_eq!(after.bound("sweep"), format!("{job}[*]"));
        assert_eq!(after.bound("sweep[3-9]"), format!("{job}[3-9]"));
        assert_eq!(after.bound("sweep-3"), "sweep-3");
    }

    #[test]
    fn a_repeated_element_has_a_name_of_its_own() {
        assert_eq!(rerun_name("sweep", 3).unwrap().as_str(), "sweep-3");
        assert_eq!(rerun_name(&"a".repeat(NAME_LEN_MAX), 42).unwrap().as_str().len(), NAME_LEN_MAX);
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
