//! The platform of a node, and a job's requirements for it.
//!
//! A requirement excludes attribute values instead of requiring one, so that a node need not report
//! its platform. An inferred architecture may be wrong, so it applies only at peers.
//!
//! # Invariant
//! Whatever a node does not report matches every job.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use core::str::FromStr;

use super::{JobSpecError, NodeRequirements, is_attribute};

/// A platform travels as these node attributes, which sites of every release store and pass on.
pub const ARCHITECTURE_ATTRIBUTE: &str = "spillway/arch";
pub const CUDA_ATTRIBUTE: &str = "spillway/cuda";
pub const COMPUTE_ATTRIBUTE: &str = "spillway/compute-capability";
pub const PLATFORM_ATTRIBUTES: [&str; 3] =
    [ARCHITECTURE_ATTRIBUTE, CUDA_ATTRIBUTE, COMPUTE_ATTRIBUTE];

/// The architectures on which an agent runs, as images name them.
pub const ARCHITECTURES: [&str; 2] = ["amd64", "arm64"];
/// The architecture of this program.
pub const OWN_ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
/// The bytes at the start of a program that [`architecture_of_program`] reads.
pub const PROGRAM_HEADER_BYTES: usize = 20;
/// Most architectures in each list of a [`PlatformNeed`].
pub const ARCHITECTURES_MAX: usize = 16;
/// Longest text in a [`PlatformNeed`].
const TEXT_BYTES_MAX: usize = 1_024;

crate::message! {
    /// A version of CUDA, or a compute capability: `12.8`.
    #[derive(Copy, PartialOrd, Ord)]
    pub struct VersionNumber {
        1 => major: u32,
        2 => minor: u32,
    }

    /// What decides whether a program can start on a node. Unreported values are empty.
    #[derive(Default, PartialOrd, Ord)]
    pub struct Platform {
        1 => architecture: String,
        /// The highest version that the driver supports.
        2 => cuda: Option<VersionNumber>,
        /// The lowest compute capability of the node's GPUs.
        3 => compute: Option<VersionNumber>,
    }

    /// The platforms on which a job can start. An empty list restricts nothing.
    #[derive(Default, PartialOrd, Ord)]
    pub struct PlatformNeed {
        /// The architectures that the submitter has named.
        1 => architectures: Vec<String>,
        2 => cuda_min: Option<VersionNumber>,
        /// Architectures that the client has found in the job's image or upload. They apply only at peers.
        3 => inferred: Vec<String>,
        /// That image or file.
        4 => inferred_from: String,
        /// Architectures on which an attempt could not start. Only the home sets them.
        5 => failed: Vec<String>,
        /// Why the last of these attempts could not start.
        6 => failure: String,
    }
}

/// The part of a [`PlatformNeed`] that a platform does not meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlatformMismatch {
    Named,
    Inferred,
    Failed,
    Cuda,
}

/// Accepts the names that images use, and those of `uname -m`.
///
/// # Errors
/// The known names.
pub fn parse_architecture(text: &str) -> Result<String, String> {
    match text.to_ascii_lowercase().trim_start_matches("linux/") {
        "amd64" | "x86_64" | "x86-64" => Ok("amd64".into()),
        "arm64" | "aarch64" => Ok("arm64".into()),
        _ => Err(format!("`{}` is not `amd64` or `arm64`", text.escape_debug())),
    }
}

/// The architecture of an ELF program or shared library. None for other files, and for other
/// processors, such as GPUs.
#[must_use]
pub fn architecture_of_program(header: &[u8; PROGRAM_HEADER_BYTES]) -> Option<&'static str> {
    const EXECUTABLE_OR_SHARED: [u8; 2] = [2, 3];
    let [0x7f, b'E', b'L', b'F', .., kind, 0, machine, 0] = header else { return None };
    match machine {
        _ if !EXECUTABLE_OR_SHARED.contains(kind) => None,
        62 => Some("amd64"),
        183 => Some("arm64"),
        _ => None,
    }
}

impl FromStr for VersionNumber {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (major, minor) = text.split_once('.').unwrap_or((text, "0"));
        match (major.parse::<u8>(), minor.parse::<u8>()) {
            (Ok(major @ 1..100), Ok(minor)) => {
                Ok(Self { major: major.into(), minor: minor.into() })
            }
            _ => Err(format!("`{}` is not a version such as `13` or `12.8`", text.escape_debug())),
        }
    }
}

impl fmt::Display for VersionNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

impl Platform {
    /// The platform of a node with these attributes.
    #[must_use]
    pub fn of(attributes: &BTreeMap<String, String>) -> Self {
        Self {
            architecture: attributes.get(ARCHITECTURE_ATTRIBUTE).cloned().unwrap_or_default(),
            cuda: attributes.get(CUDA_ATTRIBUTE).and_then(|text| text.parse().ok()),
            compute: attributes.get(COMPUTE_ATTRIBUTE).and_then(|text| text.parse().ok()),
        }
    }

    /// The inverse of [`Self::of`].
    #[must_use]
    pub fn attributes(&self) -> BTreeMap<String, String> {
        let values = [
            Some(self.architecture.clone()).filter(|name| !name.is_empty()),
            self.cuda.as_ref().map(ToString::to_string),
            self.compute.as_ref().map(ToString::to_string),
        ];
        let pairs = PLATFORM_ATTRIBUTES.into_iter().zip(values);
        pairs.filter_map(|(name, value)| Some((name.into(), value?))).collect()
    }
}

impl PlatformNeed {
    /// The mismatch of a node of the job's home.
    #[must_use]
    pub fn mismatch(&self, platform: &Platform) -> Option<PlatformMismatch> {
        if lacks(&self.architectures, platform) {
            return Some(PlatformMismatch::Named);
        }
        if self.failed.contains(&platform.architecture) {
            return Some(PlatformMismatch::Failed);
        }
        let is_older = platform.cuda.is_some() && platform.cuda < self.cuda_min;
        is_older.then_some(PlatformMismatch::Cuda)
    }

    /// The mismatch of a node of another site.
    #[must_use]
    pub fn mismatch_at_peer(&self, platform: &Platform) -> Option<PlatformMismatch> {
        let inferred = lacks(&self.inferred, platform).then_some(PlatformMismatch::Inferred);
        inferred.or(self.mismatch(platform))
    }

    /// The same need as a host applies it to its own nodes, without the texts for the submitter.
    #[must_use]
    pub fn for_host(&self) -> Self {
        let allowed = if self.inferred.is_empty() { &self.architectures } else { &self.inferred };
        Self {
            architectures: allowed.clone(),
            cuda_min: self.cuda_min,
            failed: self.failed.clone(),
            ..Self::default()
        }
    }

    /// The part that a job file states; none if that is nothing.
    #[must_use]
    pub fn stated(&self) -> Option<Self> {
        let architectures = self.architectures.clone();
        let stated = Self { architectures, cuda_min: self.cuda_min, ..Self::default() };
        (stated != Self::default()).then_some(stated)
    }

    /// Excludes an architecture on which an attempt could not start. Returns false if that changes
    /// nothing.
    pub fn record_failure(&mut self, architecture: &str, why: &str) -> bool {
        let is_known = self.failed.iter().any(|name| name == architecture);
        if is_known || !is_attribute(architecture) || self.failed.len() >= ARCHITECTURES_MAX {
            return false;
        }
        self.failed.push(architecture.into());
        self.failure = bounded(why);
        true
    }

    pub(super) fn check(&self) -> Result<(), JobSpecError> {
        let lists = [&self.architectures, &self.inferred, &self.failed];
        let is_valid = lists.iter().all(|list| list.len() <= ARCHITECTURES_MAX)
            && lists.into_iter().flatten().all(|name| is_attribute(name))
            && (self.architectures.is_empty() || self.inferred.is_empty())
            && self.inferred_from.len().max(self.failure.len()) <= TEXT_BYTES_MAX;
        if is_valid {
            return Ok(());
        }
        let reason = "is not a valid list of architectures".into();
        Err(JobSpecError { path: "spec.placement.arch", reason })
    }
}

impl NodeRequirements {
    /// True if the job can start on a node of its home that has these attributes.
    #[must_use]
    pub fn accept_platform(&self, attributes: &BTreeMap<String, String>) -> bool {
        self.platform.as_ref().is_none_or(|it| it.mismatch(&Platform::of(attributes)).is_none())
    }

    /// The same for a node of another site.
    #[must_use]
    pub fn accept_platform_at_peer(&self, attributes: &BTreeMap<String, String>) -> bool {
        let need = self.platform.as_ref();
        need.is_none_or(|it| it.mismatch_at_peer(&Platform::of(attributes)).is_none())
    }

    /// See [`PlatformNeed::stated`].
    #[must_use]
    pub fn stated_platform(&self) -> Option<Box<PlatformNeed>> {
        self.platform.as_ref()?.stated().map(Box::new)
    }

    /// True if the architectures are neither named nor inferred.
    #[must_use]
    pub fn lack_architectures(&self) -> bool {
        self.platform.as_ref().is_none_or(|it| it.architectures.len() + it.inferred.len() == 0)
    }

    /// Records the architectures of an image or a file, unless they restrict nothing.
    pub fn infer_architectures(&mut self, mut architectures: Vec<String>, source: &str) {
        architectures.retain(|name| is_attribute(name));
        let has_all = ARCHITECTURES.iter().all(|name| architectures.iter().any(|it| it == name));
        let is_bounded = (1..=ARCHITECTURES_MAX).contains(&architectures.len());
        if has_all || !is_bounded || !self.lack_architectures() {
            return;
        }
        let need = self.platform.get_or_insert_default();
        need.inferred = architectures;
        need.inferred_from = bounded(source);
    }
}

fn lacks(architectures: &[String], platform: &Platform) -> bool {
    !architectures.is_empty()
        && !platform.architecture.is_empty()
        && !architectures.contains(&platform.architecture)
}

fn bounded(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;

    fn platform(architecture: &str, cuda: &str) -> Platform {
        Platform { architecture: architecture.into(), cuda: cuda.parse().ok(), compute: None }
    }

    #[test]
    fn unreported_values_match_and_inferred_ones_apply_only_at_peers() {
        let inferred = vec!["amd64".into()];
        let need = PlatformNeed { inferred, cuda_min: "12.10".parse().ok(), ..Default::default() };
        for (node, at_home, at_peer) in [
            (platform("", ""), None, None),
            (platform("amd64", "13"), None, None),
            (platform("arm64", "12.10"), None, Some(PlatformMismatch::Inferred)),
            (platform("", "12.9"), Some(PlatformMismatch::Cuda), Some(PlatformMismatch::Cuda)),
        ] {
            assert_eq!((need.mismatch(&node), need.mismatch_at_peer(&node)), (at_home, at_peer));
            assert_eq!(need.for_host().mismatch(&node).is_some(), at_peer.is_some());
            assert_eq!(Platform::of(&node.attributes()), node);
        }
    }

    #[test]
    fn only_programs_and_libraries_for_processors_have_an_architecture() {
        for (kind, machine, expected) in
            [(2, 62, Some("amd64")), (3, 183, Some("arm64")), (1, 62, None), (2, 190, None)]
        {
            let mut header = *b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\0\0\0\0";
            header[16] = kind;
            header[18] = machine;
            assert_eq!(architecture_of_program(&header), expected);
        }
        assert_eq!(architecture_of_program(b"#!/bin/sh\necho hello"), None);
    }
}
