//! Copies of `/etc/passwd` and `/etc/group` with a line for a user from the pool. Programs such as
//! `whoami`, `ssh` and PyTorch look up their user.
//!
//! The copies cannot be mounted on the node's files: `useradd` renames new files over them, and the
//! kernel then removes such mounts. So the attempt has its own `/etc`, whose other entries are links to
//! the node's. An overlay would keep showing the old content of a replaced file, such as `resolv.conf`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;

use super::mount_calls::bind;
use super::user::JobUser;

pub(super) const ETC: &str = "/etc";
pub(super) const PASSWD: &str = "/etc/passwd";
pub(super) const GROUP: &str = "/etc/group";
/// Where the attempt's `/etc` is built.
const STAGING: &str = "/run/etc";
/// Stands for the node's root directory in the attempt's `/etc`, so that relative links in the node's
/// `/etc` resolve.
const NODE_ROOT: &str = ".node";

/// A database that the node lacks has no copy.
pub(super) struct UserDatabases {
    passwd: Option<DatabaseCopy>,
    group: Option<DatabaseCopy>,
}

struct DatabaseCopy {
    file: File,
    original: Vec<u8>,
}

impl UserDatabases {
    /// The calling thread needs its own mount namespace with a private `/run`.
    pub(super) fn mount() -> io::Result<Self> {
        let staging = Path::new(STAGING);
        let node_etc = Path::new(NODE_ROOT).join("etc");
        bind(Path::new(ETC), &staging.join(&node_etc))?;
        let passwd = DatabaseCopy::create(PASSWD, &staging.join("passwd"))?;
        let group = DatabaseCopy::create(GROUP, &staging.join("group"))?;
        link_entries(Path::new("/"), Path::new("/"), &staging.join(NODE_ROOT))?;
        link_entries(Path::new(ETC), &node_etc, staging)?;
        bind(staging, Path::new(ETC))?;
        Ok(Self { passwd, group })
    }

    pub(super) fn add(&self, user: &JobUser, home: &Path) -> io::Result<()> {
        let name = &user.name;
        let id = user.uid.as_raw();
        if let Some(passwd) = &self.passwd {
            let home = home.display();
            let shell = user.shell.display();
            passwd.prepend(&format!("{name}:x:{id}:{id}:{name}:{home}:{shell}\n"))?;
        }
        if let Some(group) = &self.group {
            group.prepend(&format!("{name}:x:{id}:\n"))?;
        }
        Ok(())
    }
}

impl DatabaseCopy {
    fn create(database: &str, copy: &Path) -> io::Result<Option<Self>> {
        let Ok(original) = fs::read(database) else { return Ok(None) };
        let file = File::create(copy)?;
        file.write_all_at(&original, 0)?;
        Ok(Some(Self { file, original }))
    }

    fn prepend(&self, line: &str) -> io::Result<()> {
        self.file.write_all_at(&[line.as_bytes(), &self.original].concat(), 0)
    }
}

/// Creates a link in `directory` for each entry of `source` that it lacks. `target` is the path of
/// `source` in the links. A link is copied, because programs read the time zone from that of `localtime`.
fn link_entries(source: &Path, target: &Path, directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(source)? {
        let entry = entry?;
        let name = entry.file_name();
        let is_link = entry.file_type().is_ok_and(|kind| kind.is_symlink());
        let copied = is_link.then(|| fs::read_link(entry.path()).ok()).flatten();
        match symlink(copied.unwrap_or_else(|| target.join(&name)), directory.join(&name)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            other => other?,
        }
    }
    Ok(())
}
