//! Copies of `/etc/passwd` and `/etc/group` with a line for a user from the pool. Programs such as
//! `whoami`, `ssh` and PyTorch look up their user.
//!
//! The copies cannot be mounted on the node's files: `useradd` renames new files over them, and the
//! kernel then removes such mounts. So the attempt has its own `/etc`, whose other files are links to
//! the node's. An overlay would keep showing the old content of a replaced file, such as `resolv.conf`.

use std::fs::{self, DirEntry, File};
use std::io;
use std::os::unix::fs::{FileExt, symlink};
use std::path::{Path, PathBuf};

use nix::mount::umount;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::file_version::FileVersion;
use super::mount_calls::{
    MountNamespace, bind, bind_on_existing, cover, in_private_namespace, move_mount,
};
use super::user::JobUser;

pub(super) const ETC: &str = "/etc";
pub(super) const PASSWD: &str = "/etc/passwd";
const GROUP: &str = "/etc/group";
const RUN: &str = "/run";
/// Where the attempt's `/etc` is built. Afterwards it holds the copies.
const STAGING: &str = "/run/etc";
/// The node's `/etc` in the attempt's.
const NODE_ETC: &str = ".node";

/// The node's mounts after [`replace_etc`], which takes a sixth of a short job's processor time. A
/// series of sandboxes starts from copies of it. No job can write to its `/etc`.
pub(crate) struct EtcTemplate {
    pub(super) namespace: MountNamespace,
    sources: Vec<FileVersion>,
    /// The node's table of mounts. A copy of a mount outlives the original.
    mount_table: File,
}

/// A database that the node lacks has no copy.
pub(super) struct UserDatabases {
    passwd: Option<DatabaseCopy>,
    group: Option<DatabaseCopy>,
}

struct DatabaseCopy {
    file: File,
    original: Vec<u8>,
}

impl EtcTemplate {
    /// Returns `earlier` unless the node's `/etc` or its mounts have changed since it was built.
    pub(super) fn renew(earlier: Option<Self>) -> io::Result<Self> {
        let sources = source_versions();
        if let Some(template) = earlier
            && template.sources == sources
            && !has_changed(&template.mount_table)
        {
            return Ok(template);
        }
        let mount_table = File::open("/proc/thread-self/mountinfo")?;
        let namespace = in_private_namespace(|| {
            cover(Path::new(RUN))?;
            replace_etc()?;
            umount(RUN)?;
            MountNamespace::current()
        })?;
        Ok(Self { namespace, sources, mount_table })
    }
}

impl UserDatabases {
    /// The calling thread needs its own mount namespace with a private `/run`, and the result of
    /// [`replace_etc`].
    pub(super) fn mount() -> io::Result<Self> {
        fs::create_dir_all(STAGING)?;
        Ok(Self { passwd: DatabaseCopy::mount(PASSWD)?, group: DatabaseCopy::mount(GROUP)? })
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
    fn mount(database: &str) -> io::Result<Option<Self>> {
        let Ok(original) = fs::read(database) else { return Ok(None) };
        let copy = staged_path(database);
        let file = File::create(&copy)?;
        file.write_all_at(&original, 0)?;
        bind_on_existing(&copy, Path::new(database))?;
        Ok(Some(Self { file, original }))
    }

    fn prepend(&self, line: &str) -> io::Result<()> {
        self.file.write_all_at(&[line.as_bytes(), &self.original].concat(), 0)
    }
}

/// The versions of the node's paths from which an attempt's `/etc` is built.
pub(super) fn source_versions() -> Vec<FileVersion> {
    [ETC, PASSWD, GROUP].into_iter().filter_map(|path| FileVersion::of(path.into())).collect()
}

/// Mounts an `/etc` whose databases the node cannot replace. The calling thread needs its own mount
/// namespace with a private `/run`.
pub(super) fn replace_etc() -> io::Result<()> {
    let staging = Path::new(STAGING);
    fs::create_dir(staging)?;
    cover(staging)?;
    bind(Path::new(ETC), &staging.join(NODE_ETC))?;
    for database in [PASSWD, GROUP] {
        if let Ok(content) = fs::read(database) {
            fs::write(staged_path(database), content)?;
        }
    }
    for entry in fs::read_dir(ETC)? {
        let entry = entry?;
        match add_entry(&entry, staging) {
            // It is one of the databases, or it was removed meanwhile.
            Err(error)
                if error.kind() == io::ErrorKind::AlreadyExists || !entry.path().exists() => {}
            other => other?,
        }
    }
    move_mount(staging, Path::new(ETC))
}

/// True after a mount or an unmount since the last call.
fn has_changed(mount_table: &File) -> bool {
    let mut events = [PollFd::new(mount_table, PollFlags::PRI)];
    poll(&mut events, Some(&Timespec::default())) != Ok(0)
}

fn staged_path(database: &str) -> PathBuf {
    database.replacen(ETC, STAGING, 1).into()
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
