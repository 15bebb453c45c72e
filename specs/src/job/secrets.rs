//! `spec.secrets`: the secrets that a job gets. A spec has their names, and never a value.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::variables::{is_reserved, is_shell_identifier};
use super::{JobSpec, JobSpecError};
use crate::id::{NAME_LEN_MAX, SecretName};

/// Most entries of `spec.secrets`.
pub const JOB_SECRETS_MAX: usize = 32;
/// Longest name of a secret's variable or file, in bytes.
const TARGET_BYTES_MAX: usize = 2 * NAME_LEN_MAX + 1;

crate::message! {
    #[derive(Default)]
    pub struct JobSecrets {
        1 => all: Vec<SecretUse>,
    }

    /// How the tasks of a job get one secret. A key of a Kubernetes Secret has only its name.
    pub struct SecretUse {
        1 => name: SecretName,
        /// The variable with the value, or with the path of `file`.
        2 => variable: Option<String>,
        /// The name of a file in the attempt's folder of secrets.
        3 => file: Option<String>,
    }
}

impl JobSecrets {
    #[must_use]
    pub fn sets_variable(&self, name: &str) -> bool {
        self.all.iter().any(|it| it.variable.as_deref() == Some(name))
    }

    pub(super) fn check(&self, spec: &JobSpec) -> Result<(), JobSpecError> {
        let path = "spec.secrets";
        if self.all.len() > JOB_SECRETS_MAX {
            let reason = format!("{} entries are more than {JOB_SECRETS_MAX}", self.all.len());
            return Err(JobSpecError { path, reason });
        }
        let mut rest = self.all.as_slice();
        while let Some((entry, later)) = rest.split_first() {
            entry.check(spec, later).map_err(|reason| JobSpecError { path, reason })?;
            rest = later;
        }
        Ok(())
    }
}

impl SecretUse {
    fn check(&self, spec: &JobSpec, others: &[Self]) -> Result<(), String> {
        let name = &self.name;
        let is_key = spec.pod.as_ref().is_some_and(|pod| pod.objects.secret_names().contains(name));
        if self.variable.is_none() && self.file.is_none() && !is_key {
            return Err(format!("{name} needs `env` or `file`"));
        }
        if self.variable.iter().chain(&self.file).any(|it| it.len() > TARGET_BYTES_MAX) {
            return Err(format!(
                "`env` or `file` of {name} has more than {TARGET_BYTES_MAX} bytes"
            ));
        }
        if let Some(file) = &self.file {
            if matches!(file.as_str(), "" | "." | "..") || file.contains(['/', '\0']) {
                return Err(format!(
                    "`file` of {name} is not a plain file name; the file is created in \
                     $SPILLWAY_SECRETS_DIR"
                ));
            }
            if others.iter().any(|other| other.file == self.file) {
                return Err(format!("two entries have the file `{file}`"));
            }
        }
        let Some(variable) = &self.variable else { return Ok(()) };
        // `srun` passes a variable with any other name in an argument list.
        if variable.is_empty() || !is_shell_identifier(variable) {
            return Err(format!(
                "`{variable}` is not a variable name; give {name} an `env` of letters, digits and \
                 `_`, or a `file`"
            ));
        }
        if is_reserved(variable) {
            return Err(format!("`{variable}` is set by Spillway; give {name} another `env`"));
        }
        if spec.env.contains_key(variable) {
            return Err(format!("`{variable}` is also set as a plain variable; remove that one"));
        }
        if others.iter().any(|other| other.variable == self.variable) {
            return Err(format!("two entries have the variable `{variable}`"));
        }
        Ok(())
    }
}
