//! The written forms of `spec.outputs`.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::job::buckets::split_path_and_url;

/// An output, or a list of outputs.
#[derive(Debug, Clone)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(untagged))]
pub enum RawOutputs {
    One(RawOutput),
    Many(Vec<RawOutput>),
}

/// A path in the work folder, alone or with the bucket that gets a copy.
#[derive(Debug, Clone)]
#[cfg_attr(test, derive(schemars::JsonSchema), schemars(untagged))]
pub enum RawOutput {
    Path(String),
    Export(RawExport),
}

/// An output that is also copied to a bucket.
#[derive(Debug, Clone, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RawExport {
    /// A file or a folder in the work folder.
    pub from: String,
    /// `s3://BUCKET/KEY`. Each element of an array writes below `KEY/INDEX/`.
    pub to: String,
}

impl RawOutputs {
    /// Reads the values of `--outputs`: `PATH` or `PATH=URL`.
    #[must_use]
    pub fn from_flags(values: &[String]) -> Self {
        let outputs = values.iter().map(|value| match split_path_and_url(value) {
            Some((from, to)) => RawOutput::Export(RawExport { from: from.into(), to: to.into() }),
            None => RawOutput::Path(value.clone()),
        });
        Self::Many(outputs.collect())
    }

    pub(super) fn entries(&self) -> &[RawOutput] {
        match self {
            Self::One(output) => core::slice::from_ref(output),
            Self::Many(outputs) => outputs,
        }
    }
}

// An untagged derive would answer any mistake with "no variant matched".
impl<'de> Deserialize<'de> for RawOutputs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(OutputsVisitor)
    }
}

impl<'de> Deserialize<'de> for RawOutput {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(OutputVisitor)
    }
}

struct OutputsVisitor;

impl<'de> Visitor<'de> for OutputsVisitor {
    type Value = RawOutputs;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text or a list of outputs")
    }

    fn visit_str<E>(self, text: &str) -> Result<RawOutputs, E> {
        Ok(RawOutputs::One(RawOutput::Path(text.into())))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<RawOutputs, A::Error> {
        OutputVisitor.visit_map(map).map(RawOutputs::One)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<RawOutputs, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(list)).map(RawOutputs::Many)
    }
}

struct OutputVisitor;

impl<'de> Visitor<'de> for OutputVisitor {
    type Value = RawOutput;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a text, or `from` and `to`")
    }

    fn visit_str<E>(self, text: &str) -> Result<RawOutput, E> {
        Ok(RawOutput::Path(text.into()))
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<RawOutput, A::Error> {
        RawExport::deserialize(MapAccessDeserializer::new(map)).map(RawOutput::Export)
    }
}
