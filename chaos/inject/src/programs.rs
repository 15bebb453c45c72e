//! The programs under test, and the libraries that faults need.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

/// The library's path within a library folder. Distributions have one folder per architecture.
const FAKETIME: &str = "faketime/libfaketimeMT.so.1";
const LIBRARIES: &str = "/usr/lib";

#[derive(Debug, Clone)]
pub(crate) struct Programs {
    pub(crate) federation: PathBuf,
    pub(crate) agent: PathBuf,
}

impl Programs {
    /// Finds the programs in `dir`, or beside this program.
    pub(crate) fn find(dir: Option<PathBuf>) -> anyhow::Result<Self> {
        let dir = dir.or_else(own_folder).unwrap_or_default();
        let dir =
            dir.canonicalize().with_context(|| format!("there is no folder {}", dir.display()))?;
        Ok(Self { federation: program(&dir, "federation")?, agent: program(&dir, "gpu-agent")? })
    }
}

fn own_folder() -> Option<PathBuf> {
    Some(std::env::current_exe().ok()?.parent()?.to_owned())
}

fn program(dir: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let path = dir.join(name);
    if !path.is_file() {
        bail!("{} is not there: --bin DIR says where the programs are", path.display());
    }
    Ok(path)
}

/// The library that sets a program's clock.
pub(crate) fn faketime() -> anyhow::Result<PathBuf> {
    let folders = fs::read_dir(LIBRARIES).into_iter().flatten().flatten().map(|it| it.path());
    let mut found = folders.chain([Path::new(LIBRARIES).to_owned()]).map(|it| it.join(FAKETIME));
    found
        .find(|path| path.exists())
        .context("clocks cannot be set: install the package libfaketime")
}
