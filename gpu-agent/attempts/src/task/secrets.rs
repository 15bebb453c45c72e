//! The secrets of an attempt as variables and files. No value is written to a disk.
//!
//! A sandbox has the files in a tmpfs of its mount namespace, which ends with the attempt. Any other
//! attempt has a private directory in `/dev/shm`, and a link to it in its own directory.
//! Links to a `memfd` would need no cleanup, but programs that resolve paths fail on them.

use std::ffi::{OsStr, OsString};
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, fchown, symlink};
use std::path::{Path, PathBuf};

use fabric_quic::env::Env;
use specs::job::secrets::SecretUse;
use specs::wire::agent::{Cause, Launch};
use specs::wire::secret::SecretValue;

use crate::lifecycle::refusal::Refusal;
use crate::system::directory_tree;

/// The folder of the files in a sandbox.
pub(crate) const SANDBOX_FOLDER: &str = "/run/secrets";
/// The link to the folder in the directory of an attempt without a sandbox.
pub(crate) const LINK: &str = "secrets";
const FOLDER_VARIABLE: &str = "SPILLWAY_SECRETS_DIR";
const SHARED_MEMORY: &str = "/dev/shm";
const FOLDER_PREFIX: &str = "spillway-secrets-";
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

/// Refuses an attempt that lacks one of its secrets.
pub(crate) fn check(launch: &Launch) -> Result<(), Refusal> {
    let missing = launch.spec.secrets.all.iter().find(|entry| value_of(launch, entry).is_none());
    let Some(SecretUse { name, .. }) = missing else { return Ok(()) };
    Err(Refusal::new(None, format!("the site has sent no valid secret {name}; set it again")))
}

pub(crate) fn has_files(launch: &Launch) -> bool {
    launch.spec.secrets.all.iter().any(|entry| entry.file.is_some())
}

/// The variables for tasks that see the files in `folder`.
pub(crate) fn variables(launch: &Launch, folder: &Path) -> Vec<(OsString, OsString)> {
    let named = launch.spec.secrets.all.iter().filter_map(|entry| {
        let value = match &entry.file {
            Some(file) => folder.join(file).into(),
            None => OsStr::from_bytes(value_of(launch, entry)?.as_variable()).into(),
        };
        Some((entry.variable.as_ref()?.into(), value))
    });
    named.chain(has_files(launch).then(|| (FOLDER_VARIABLE.into(), folder.into()))).collect()
}

/// Writes the files to a folder in memory. Without a `reader`, all users that reach the folder can
/// read them.
pub(crate) fn write_files(launch: &Launch, folder: &Path, reader: Option<u32>) -> io::Result<()> {
    let mode = if reader.is_some() { 0o400 } else { 0o444 };
    for entry in &launch.spec.secrets.all {
        let Some((name, value)) = entry.file.as_ref().zip(value_of(launch, entry)) else {
            continue;
        };
        fs::create_dir_all(folder)?;
        if rustix::fs::statfs(folder)?.f_type != TMPFS_MAGIC {
            return Err(io::Error::other("it is not a tmpfs"));
        }
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(mode).open(folder.join(name))?;
        file.write_all(&value.0)?;
        fchown(&file, reader, None)?;
    }
    Ok(())
}

/// Creates the files of an attempt without a sandbox. The link comes first, so that
/// [`remove_unisolated`] finds whatever a killed supervisor has left.
pub(crate) fn create_unisolated(env: &Env, launch: &Launch, attempt: &Path) -> Result<(), Refusal> {
    if !has_files(launch) {
        return Ok(());
    }
    let folder = PathBuf::from(format!("{SHARED_MEMORY}/{FOLDER_PREFIX}{:016x}", env.random_u64()));
    let created = symlink(&folder, attempt.join(LINK))
        .and_then(|()| DirBuilder::new().mode(0o700).create(&folder))
        .and_then(|()| write_files(launch, &folder, Some(rustix::process::geteuid().as_raw())));
    created.map_err(|error| {
        let why = format!("cannot write the job's secret files to {SHARED_MEMORY}: {error}");
        Refusal::new(Cause::Directory, why)
    })
}

/// Removes the result of [`create_unisolated`], if there is one.
pub(crate) fn remove_unisolated(attempt: &Path) -> io::Result<()> {
    let link = attempt.join(LINK);
    let Ok(target) = fs::read_link(&link) else { return Ok(()) };
    // The job may have replaced the link.
    let name = target.file_name().filter(|it| it.as_bytes().starts_with(FOLDER_PREFIX.as_bytes()));
    if let Some(name) = name {
        directory_tree::remove(&Path::new(SHARED_MEMORY).join(name))?;
    }
    fs::remove_file(link)
}

fn value_of<'a>(launch: &'a Launch, entry: &SecretUse) -> Option<&'a SecretValue> {
    let value = &launch.secrets.iter().find(|secret| secret.name == entry.name)?.value;
    (entry.file.is_some() || entry.variable.is_none() || !value.0.contains(&0)).then_some(value)
}
