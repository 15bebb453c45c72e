//! The data directories of temporary nodes, in a folder that other users write too.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use fabric_quic::env::Env;
use gpu_agent_attempts::system::directory_tree;
use gpu_agent_machine::data_dir::agent_lifetime;
use gpu_agent_machine::error;
use rustix::process::geteuid;
use specs::fault::Fault;

/// The stem of directories that no engine delivers.
pub const SCRATCH_STEM: &str = "spillway-node";

/// A directory named `STEM-RANDOM`. Nobody can take its name in advance.
pub(super) struct NodeFolder {
    pub path: PathBuf,
    pub stem: String,
    pub uid: u32,
}

/// Creates a private directory whose path begins with `stem`.
pub fn create(env: &Env, stem: &Path) -> Result<PathBuf, Fault> {
    let mut path = stem.as_os_str().to_owned();
    path.push(format!("-{}", hex::encode(env.random_bytes::<6>())));
    let path = PathBuf::from(path);
    DirBuilder::new().mode(0o700).create(&path).map_err(error::disk("create", &path))?;
    Ok(path)
}

/// Follows no link, and opens nothing below `parent`.
pub(super) fn list(parent: &Path) -> io::Result<Vec<NodeFolder>> {
    let mut folders = Vec::new();
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        let name = entry.file_name();
        let Some((stem, _)) = name.to_str().and_then(|name| name.rsplit_once('-')) else {
            continue;
        };
        let metadata = match entry.metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            metadata => metadata?,
        };
        if metadata.is_dir() {
            folders.push(NodeFolder { path: entry.path(), stem: stem.into(), uid: metadata.uid() });
        }
    }
    Ok(folders)
}

/// The directories that [`create`] has made for this stem, of all users.
pub(super) fn with_stem(stem: &Path) -> Result<Vec<NodeFolder>, Fault> {
    let parent = stem.parent().unwrap_or(stem);
    let mut folders = list(parent).map_err(error::disk("list", parent))?;
    folders.retain(|folder| parent.join(&folder.stem) == stem);
    Ok(folders)
}

/// Removes the directories that killed agents of this user have left on this machine.
pub fn remove_abandoned(stem: &Path) {
    for folder in with_stem(stem).unwrap_or_default() {
        if folder.is_own() && agent_lifetime::is_abandoned(&folder.path) {
            remove_or_warn(&folder.path);
        }
    }
}

pub fn remove_or_warn(directory: &Path) {
    if let Err(error) = directory_tree::remove(directory) {
        tracing::warn!(
            %error, directory = %directory.display(),
            "cannot remove a temporary node's data directory; its files keep using disk space"
        );
    }
}

impl NodeFolder {
    pub(super) fn is_own(&self) -> bool {
        self.uid == geteuid().as_raw()
    }
}
