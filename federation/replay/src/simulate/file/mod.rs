//! Scenario files, in YAML, TOML or JSON.
//!
//! They are read like job files: an unknown field, an invalid value or an unusable jobs file is an
//! error that names the line. `specs/examples/{what-if.yaml,failures}` show every field.

mod convert;
mod raw;

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use specs::jobfile::{
    Blank, FILE_BYTES_MAX, Format, JobFileError, Restriction, read_as, refuse_blank,
};
use specs::text::{NotText, decode};

use crate::read::Progress;
use crate::simulate::scenario::Scenario;

/// Most cases of one file.
pub const CASES_MAX: usize = 8;

/// Keys whose absence lifts a limit, or moves jobs to another site.
const RESTRICTIONS: &[Restriction] = &[
    Restriction {
        key: "spec.sites.*.lend",
        refuses: Blank::Null,
        without: "lend all GPUs to every site; `lend: []` lends none",
    },
    Restriction {
        key: "spec.sites.*.lend.*.to",
        refuses: Blank::Omitted,
        without: "lend to every site",
    },
    Restriction {
        key: "spec.sites.*.lend.*.keepFree",
        refuses: Blank::Omitted,
        without: "keep no GPUs free",
    },
    Restriction {
        key: "spec.sites.*.gpuClass",
        refuses: Blank::Omitted,
        without: "leave the class open",
    },
    Restriction {
        key: "spec.sites.*.busy",
        refuses: Blank::Omitted,
        without: "leave all GPUs free",
    },
    Restriction {
        key: "spec.workload.*.only",
        refuses: Blank::EmptyList,
        without: "take the jobs of all tenants",
    },
    Restriction {
        key: "spec.workload.*.home",
        refuses: Blank::Omitted,
        without: "submit the jobs at the first site",
    },
    Restriction {
        key: "spec.workload.*.from",
        refuses: Blank::Omitted,
        without: "start with the first job",
    },
    Restriction {
        key: "spec.workload.*.to",
        refuses: Blank::Omitted,
        without: "end with the last job",
    },
    Restriction {
        key: "spec.workload.*.gpusMin",
        refuses: Blank::Omitted,
        without: "take the smallest jobs too",
    },
    Restriction {
        key: "spec.workload.*.gpusMax",
        refuses: Blank::Omitted,
        without: "take the largest jobs too",
    },
    Restriction {
        key: "spec.workload.*.preemptible",
        refuses: Blank::Omitted,
        without: "let the jobs be preempted",
    },
    Restriction {
        key: "spec.policy.quota",
        refuses: Blank::CommentedOut(""),
        without: "set no quotas",
    },
    Restriction {
        key: "spec.policy.quota.*",
        refuses: Blank::CommentedOut(""),
        without: "set no quota",
    },
    Restriction {
        key: "spec.compare.*.policy.quota",
        refuses: Blank::CommentedOut(""),
        without: "use the value of `spec.policy`",
    },
    Restriction { key: "spec.failures", refuses: Blank::Omitted, without: "let no node fail" },
    Restriction { key: "spec.policy.spill", refuses: Blank::Omitted, without: "let jobs spill" },
    Restriction {
        key: "spec.policy.spillAfter",
        refuses: Blank::Omitted,
        without: "let jobs spill at once",
    },
    Restriction {
        key: "spec.policy.preemption",
        refuses: Blank::Omitted,
        without: "allow preemption",
    },
    Restriction {
        key: "spec.policy.quota.*.max",
        refuses: Blank::Omitted,
        without: "set no upper limit",
    },
    Restriction {
        key: "spec.compare.*.policy.spill",
        refuses: Blank::Omitted,
        without: "use the value of `spec.policy`",
    },
    Restriction {
        key: "spec.compare.*.policy.spillAfter",
        refuses: Blank::Omitted,
        without: "use the value of `spec.policy`",
    },
    Restriction {
        key: "spec.compare.*.policy.preemption",
        refuses: Blank::Omitted,
        without: "use the value of `spec.policy`",
    },
    Restriction {
        key: "spec.compare.*.policy.quota",
        refuses: Blank::Omitted,
        without: "use the quotas of `spec.policy`; `quota: {}` sets none",
    },
    Restriction {
        key: "spec.compare.*.policy.quota.*.max",
        refuses: Blank::Omitted,
        without: "set no upper limit",
    },
];

/// Why a scenario file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot read {}", path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error("cannot read {}: {fault}", path.display())]
    Text { path: PathBuf, fault: NotText },
    #[error(transparent)]
    Form(#[from] JobFileError),
}

/// A scenario and its name in reports.
#[derive(Debug, Clone)]
pub struct Case {
    pub name: String,
    pub scenario: Scenario,
}

/// The contents of a scenario file.
#[derive(Debug, Clone)]
pub struct Simulation {
    pub name: String,
    /// At least one.
    pub cases: Vec<Case>,
    /// Warnings about settings that have no effect. See [`Scenario::notes`].
    pub notes: Vec<String>,
    /// Where the HTML report is written.
    pub html: Option<PathBuf>,
}

/// Reads a scenario file, and the jobs and prices files that it names relative to its folder.
///
/// # Errors
/// A file cannot be read or is invalid.
pub fn read_file(path: &Path, progress: &mut dyn Progress) -> Result<Simulation, FileError> {
    let mut bytes = Vec::new();
    // UTF-16 needs twice as many bytes.
    let most = 2 * FILE_BYTES_MAX as u64 + 4;
    File::open(path)
        .and_then(|file| file.take(most).read_to_end(&mut bytes))
        .map_err(|source| FileError::Io { path: path.to_owned(), source })?;
    let text = decode(bytes).map_err(|fault| FileError::Text { path: path.to_owned(), fault })?;
    let name = path.display().to_string();
    refuse_blank(&text, Format::of(&name), &name, RESTRICTIONS)?;
    let folder = path.parent().unwrap_or(Path::new(""));
    Ok(read_as(&text, Format::of(&name), &name, convert::KIND, |raw| {
        convert::simulation(raw, folder, progress)
    })?)
}

/// The JSON Schema of a scenario, for editors. A test checks that it matches the types.
pub const SCHEMA: &str = include_str!("../../../../../specs/schemas/simulation.json");
