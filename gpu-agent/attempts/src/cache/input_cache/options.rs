//! The settings of a node's input cache.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use gpu_agent_machine::error;
use rustix::fs::Mode;
use rustix::process::geteuid;
use specs::fault::Fault;
use specs::id::SiteId;

use crate::files::Attempts;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InputCacheOptions {
    /// A folder that other agents may use too; none for the agent's data directory.
    pub directory: Option<PathBuf>,
    /// None for a share of the file system.
    pub bytes_max: Option<u64>,
}

impl InputCacheOptions {
    pub const OFF: Self = Self { directory: None, bytes_max: Some(0) };

    /// Accepts a missing folder, because its file system may be mounted later.
    ///
    /// # Errors
    /// The folder cannot protect the cache.
    pub fn check(&self) -> Result<(), Fault> {
        let Some(path) = &self.directory else { return Ok(()) };
        let Some(why) = obstacle(path) else { return Ok(()) };
        let message = format!("cannot use --input-cache-dir {}: {why}", path.display());
        Err(error::invalid_argument(message)
            .with_hint("name a folder of the agent's user with mode 755, or one with mode 1777"))
    }

    /// The arguments that give a temporary agent a cache.
    pub fn arguments(directory: &Path, bytes_max: u64) -> [String; 2] {
        [
            format!("--input-cache-dir={}", directory.display()),
            format!("--input-cache-bytes={bytes_max}"),
        ]
    }

    /// Only the agents of one site and one Unix user share entries.
    pub(super) fn path(&self, attempts: &Attempts, site: &SiteId) -> PathBuf {
        match &self.directory {
            Some(shared) => shared.join(format!("inputs.{site}.{}", geteuid().as_raw())),
            None => attempts.directory().with_file_name("input-cache"),
        }
    }
}

fn obstacle(path: &Path) -> Option<&'static str> {
    if !path.is_absolute() {
        return Some("the path is not absolute");
    }
    let metadata = path.metadata().ok()?;
    if !metadata.is_dir() {
        return Some("it is not a folder");
    }
    let mode = Mode::from_raw_mode(metadata.mode());
    let is_open = mode.intersects(Mode::WGRP | Mode::WOTH) && !mode.contains(Mode::SVTX);
    let is_foreign = ![0, geteuid().as_raw()].contains(&metadata.uid());
    (is_open || is_foreign).then_some("other users could replace the cache in it")
}
