//! Reads Kubernetes workloads as jobs.
//!
//! ```text
//!   text ─file─▶ documents ─workload─▶ pod templates ─pod─▶ Template ─conversion─▶ JobSpec
//! ```
//!
//! No step stops at its first problem. Each reports to one collector, by the path of the field. The
//! table in [`specs::job::pod::fields`] decides about the fields of a pod that are not translated.
//!
//! Deliberately absent: knowledge of a site. A field that needs an engine, or a permission of its
//! operator, is listed as a [`HomeField`] and is not an error.

mod conversion;
mod field;
mod file;
mod findings;
mod gang;
mod metadata;
mod objects;
mod pod;
mod reading;
mod resources;
mod template;
#[cfg(test)]
mod testing;
mod workload;

pub use file::is_manifest;
pub use reading::{HomeField, ManifestReading, read};
