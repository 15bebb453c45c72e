//! Copies of `/etc/passwd` and `/etc/group` with a line for a user from the pool. Programs such as
//! `whoami`, `ssh` and PyTorch look up their user.
//!
//! The copies cannot be mounted on the node's files: `useradd` renames new files over them, and the
//! kernel then removes such mounts. So the attempt has its own `/etc`, whose other files are links to
//! the node's. An overlay would keep showing the old content of a replaced file, such as `resolv.conf`.

use std::fs::{self, DirEntry, File};
use std::io;
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;

use super::mount_calls::{bind, bind_on_existing, cover, move_mount};
use super::user::JobUser;

pub(super) const ETC: &str = "/etc";
pub(super) const PASSWD: &str = "/etc/passwd";
pub(super) const GROUP: &str = "/etc/group";
/// Where the attempt's `/etc` is built.
const STAGING: &str = "/run/etc";
/// The node's `/etc` in the attempt's.
const NODE_ETC: &str = ".node";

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
        fs::create_dir(staging)?;
        cover(staging)?;
        bind(Path::new(ETC), &staging.join(NODE_ETC))?;
        let passwd = DatabaseCopy::create(PASSWD, &staging.join("passwd"))?;
        let group = DatabaseCopy::create(GROUP, &staging.join("group"))?;
        for entry in fs::read_dir(ETC)? {
            let entry = entry?;
            match add_entry(&entry, staging) {
                // It is one of the copies, or it was removed meanwhile.
                Err(error)
                    if error.kind() == io::ErrorKind::AlreadyExists || !entry.path().exists() => {}
                other => other?,
            }
        }
        move_mount(staging, Path::new(ETC))?;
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

/// Adds an entry of the node's `/etc`. A directory is mounted, because `find` and `cp -r` follow no links.
/// A link is copied, because programs read the time zone from that of `localtime`.
fn add_entry(entry: &DirEntry, staging: &Path) -> io::Result<()> {
    let path = staging.join(entry.file_name());
    let kind = entry.file_type()?;
    if kind.is_dir() {
        fs::create_dir(&path)?;
        return bind_on_existing(&entry.path(), &path);
    }
    if kind.is_symlink() {
        return symlink(fs::read_link(entry.path())?, path);
    }
    symlink(Path::new(ETC).join(NODE_ETC).join(entry.file_name()), path)
}
