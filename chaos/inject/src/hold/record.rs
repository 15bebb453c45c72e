//! Records of this machine's active faults, each with the data needed to undo it.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use chaos_scenario::history::RunTime;
use serde::{Deserialize, Serialize};

use super::faults::Undo;
use crate::workload::heartbeat_job::now;

const FOLDER: &str = "/run/spillway-chaos";
const EXTENSION: &str = "json";
const HALTED: &str = "halted";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) id: String,
    /// On the clock of this machine.
    pub(super) until: RunTime,
    pub(super) undo: Undo,
}

fn path(id: &str) -> PathBuf {
    Path::new(FOLDER).join(id).with_extension(EXTENSION)
}

/// The lock that is held while a fault is undone. Dropping it releases it.
pub(super) fn lock() -> anyhow::Result<File> {
    let lock = File::create(Path::new(FOLDER).join("lock"))?;
    lock.lock()?;
    Ok(lock)
}

impl Record {
    /// Writes the record atomically: keepers may read it at any time.
    pub(super) fn write(&self) -> anyhow::Result<()> {
        if !self.id.chars().all(|it| it.is_ascii_alphanumeric() || it == '-') {
            bail!("`{}` names no fault: letters, digits and `-` may", self.id);
        }
        fs::create_dir_all(FOLDER).with_context(|| format!("cannot make {FOLDER}: use sudo"))?;
        let file = path(&self.id);
        let new = path(&self.id).with_extension("new");
        if file.exists() {
            bail!("there is a fault {} already", self.id);
        }
        fs::write(&new, serde_json::to_string(self)?)?;
        Ok(fs::rename(new, file)?)
    }

    /// None once it is undone.
    pub(super) fn read(id: &str) -> anyhow::Result<Option<Self>> {
        match fs::read_to_string(path(id)) {
            Ok(text) => Ok(Some(serde_json::from_str(&text)?)),
            Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
            Err(why) => Err(why.into()),
        }
    }
}

pub(super) fn exists(id: &str) -> bool {
    path(id).exists()
}

pub(super) fn remove(id: &str) {
    // Another keeper may have been quicker.
    let _ = fs::remove_file(path(id));
}

/// Records the time of a halt, so that faults that are being injected are undone too.
pub(super) fn mark_halt() -> anyhow::Result<()> {
    fs::create_dir_all(FOLDER).with_context(|| format!("cannot make {FOLDER}: use sudo"))?;
    Ok(fs::write(Path::new(FOLDER).join(HALTED), now().to_string())?)
}

/// True if a halt was requested on this machine at or after `begun`.
pub(super) fn is_halted_since(begun: RunTime) -> bool {
    let text = fs::read_to_string(Path::new(FOLDER).join(HALTED)).unwrap_or_default();
    text.parse::<RunTime>().is_ok_and(|halted| halted >= begun)
}

/// The ids of this machine's active faults.
pub(super) fn all() -> anyhow::Result<Vec<String>> {
    let entries = match fs::read_dir(FOLDER) {
        Err(why) if why.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let paths = entries.flatten().map(|entry| entry.path());
    let records = paths.filter(|path| path.extension().is_some_and(|it| it == EXTENSION));
    Ok(records.filter_map(|path| Some(path.file_stem()?.to_string_lossy().into_owned())).collect())
}
