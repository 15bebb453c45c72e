//! Job files: what a tenant writes, parsed once into a [`JobSpec`](crate::job::JobSpec).
//!
//! ```text
//!   text ─parse──▶ values with positions ──serde──▶ RawJobFile ──TryFrom──▶ JobSpec
//!        (YAML, TOML: feature `files`)                 no_std, total
//! ```
//!
//! YAML and TOML become the same tree of values, so that the two forms cannot differ in what they
//! accept and an error of any step points at a line and a column.
//!
//! Deliberately absent: reading files. The caller has the text and the file's name.

#[cfg(feature = "files")]
mod blank;
mod config_maps;
mod container;
mod convert;
mod data;
#[cfg(feature = "files")]
mod document;
mod error;
mod expose;
mod files;
#[cfg(feature = "files")]
mod foreign_formats;
mod gpu_model;
#[cfg(feature = "files")]
mod hints;
mod kubernetes_quantity;
#[cfg(feature = "files")]
mod manifest;
mod node_requirements;
mod outputs;
#[cfg(feature = "files")]
mod parse;
#[cfg(feature = "files")]
mod pitfalls;
mod pod;
mod pod_resources;
mod pod_roles;
mod quantity;
mod raw;
mod replicas;
mod script;
mod secrets;
pub mod shell_syntax;
mod slurm;
#[cfg(feature = "files")]
mod syntax_errors;
mod urls;
mod value;

pub use crate::job::variables::{ENV_RESERVED, is_shell_identifier};
#[cfg(feature = "files")]
pub use blank::{Blank, Restriction, refuse_blank};
pub use config_maps::RawConfigMap;
pub use convert::{API_VERSION, KIND};
pub use error::{JobFileError, Path, Place, Step};
pub use expose::RawExpose;
#[cfg(feature = "files")]
pub use foreign_formats::{batch_directive, interpreter_of};
pub use kubernetes_quantity::{
    in_thousandths as kubernetes_thousandths, in_units as kubernetes_quantity,
};
#[cfg(feature = "files")]
pub use manifest::ManifestDocument;
pub use outputs::{RawExport, RawOutput, RawOutputs};
#[cfg(feature = "files")]
pub use parse::{
    FILE_BYTES_MAX, Format, LARGE_FILE_BYTES_MAX, read, read_as, read_job, read_large_as,
    read_settings, read_settings_as,
};
#[cfg(feature = "files")]
pub use pitfalls::warnings;
pub use pod::gang::{RawPodGang, RawPodHost, RawPodRole};
pub use pod::mpi::RawMpi;
pub use pod::resources::{RawPodAmounts, RawPodResources};
pub use pod::{RawPod, RawPodVariable, RawPodVolume};
pub use quantity::{number_or_text, parse_mib, parse_span, span_or_hint, typed_span, written_span};
pub use raw::{
    OneOrMany, RawArray, RawCheckpoint, RawData, RawGpus, RawHealth, RawInput, RawJobFile,
    RawMetadata, RawPlacement, RawReplicas, RawResources, RawResume, RawRetry, RawRun, RawSpec,
    RawTime, RawTopology,
};
pub use secrets::{RawSecret, RawSecretUse, secret_name};
pub use slurm::{RawBatchScript, RawScriptResources, RawSlurm};
pub use value::closest;

/// The JSON Schema of a job file, for editors. A test holds it to the types.
pub const SCHEMA: &str = include_str!("../../schemas/job.json");
