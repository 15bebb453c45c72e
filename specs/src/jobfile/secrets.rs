//! Reads `spec.secrets`.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};

use super::error::{JobFileError, Path};
use super::value::named;
use crate::id::SecretName;
use crate::job::secrets::{JobSecrets, SecretUse};

/// The name of a secret that becomes the variable of that name, or a table.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(untagged))]
pub enum RawSecret {
    Name(String),
    Table(RawSecretUse),
}

/// How the tasks get a secret.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RawSecretUse {
    /// A secret of the job's account, or of an account above it.
    pub name: String,
    /// The variable with the value; `name` if absent. With `file`, a variable with the file's path.
    pub env: Option<String>,
    /// The name of a file in `$SPILLWAY_SECRETS_DIR` that has the value.
    pub file: Option<String>,
}

impl RawSecret {
    /// The entry with its default variable.
    #[must_use]
    pub fn expanded(&self) -> RawSecretUse {
        let mut entry = match self {
            Self::Name(name) => RawSecretUse { name: name.clone(), env: None, file: None },
            Self::Table(entry) => entry.clone(),
        };
        if entry.file.is_none() {
            entry.env.get_or_insert_with(|| entry.name.clone());
        }
        entry
    }
}

// An untagged derive would answer any mistake with "no variant matched".
impl<'de> Deserialize<'de> for RawSecret {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SecretVisitor)
    }
}

struct SecretVisitor;

impl<'de> Visitor<'de> for SecretVisitor {
    type Value = RawSecret;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a secret, or a table with `name`")
    }

    fn visit_str<E>(self, name: &str) -> Result<RawSecret, E> {
        Ok(RawSecret::Name(name.to_string()))
    }

    fn visit_map<A: MapAccess<'de>>(self, table: A) -> Result<RawSecret, A::Error> {
        RawSecretUse::deserialize(MapAccessDeserializer::new(table)).map(RawSecret::Table)
    }
}

/// Parses the name of a secret. The error for `NAME=VALUE` does not repeat the text.
///
/// # Errors
/// The text is not a name.
pub fn secret_name(path: Path, text: &str) -> Result<SecretName, JobFileError> {
    if text.contains('=') {
        return Err(JobFileError::new(path, "expected the name of a secret, without a value")
            .with_hint("`federation secret set NAME` reads the value from standard input"));
    }
    named(&path, text)
}

pub(super) fn secrets(written: &[RawSecret]) -> Result<JobSecrets, JobFileError> {
    let mut all = Vec::new();
    for (index, entry) in written.iter().enumerate() {
        let RawSecretUse { name, env, file } = entry.expanded();
        let name = secret_name(Path::of("spec.secrets").index(index), &name)?;
        all.push(SecretUse { name, variable: env, file });
    }
    Ok(JobSecrets { all })
}
