//! Creates files and mounts in a container before its tasks start.
//!
//! The image is not trusted, so every path is resolved inside the container. Root's rights are used
//! only on the image's own file system. On any mount, the rights of the job's user apply.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, ResolveFlags, chmodat, chownat, fstat, mkdirat, openat,
    openat2, unlinkat,
};
use rustix::io::Errno;

use super::mount_tree::MountTree;
use crate::isolation::user::JobUser;

/// A container resolves names as the node does.
const NODE_FILES: [&str; 3] = ["hosts", "hostname", "resolv.conf"];
/// The lookup of a path with `..` fails if any mount of the machine changes meanwhile.
const LOOKUP_TRIES: u32 = 32;

pub(super) struct ContainerRoot<'a> {
    pub(super) fd: OwnedFd,
    pub(super) user: &'a JobUser,
    /// The image's files of root belong to the job's user.
    pub(super) is_mapped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileKind {
    Directory,
    File,
}

/// The contents of [`NODE_FILES`].
pub(super) struct NodeFiles([Option<Vec<u8>>; NODE_FILES.len()]);

impl NodeFiles {
    pub(super) fn read() -> Self {
        Self(NODE_FILES.map(|name| fs::read(Path::new("/etc").join(name)).ok()))
    }

    /// The `entries` precede those of the node.
    pub(super) fn set_host_names(&mut self, own: &str, entries: &str) {
        let [hosts, hostname, _] = &mut self.0;
        *hosts = Some([entries.as_bytes(), hosts.as_deref().unwrap_or_default()].concat());
        *hostname = Some(format!("{own}\n").into());
    }
}

impl ContainerRoot<'_> {
    /// Writes the node's files to `/etc`, and adds what an image built from scratch may lack.
    pub(super) fn add_system_files(&self, node_files: &NodeFiles, home: &Path) -> io::Result<()> {
        if self.open_in_image(Path::new("/tmp"), OFlags::PATH).err() == Some(Errno::NOENT)
            && mkdirat(&self.fd, "tmp", Mode::empty()).is_ok()
        {
            chmodat(&self.fd, "tmp", Mode::from_raw_mode(0o1777), AtFlags::empty())?;
            self.hand_over(&self.fd, OsStr::new("tmp"))?;
        }
        self.create(Path::new("/etc"), FileKind::Directory)?;
        let etc = self.open_in_image(Path::new("/etc"), OFlags::PATH)?;
        for (name, content) in NODE_FILES.iter().zip(&node_files.0) {
            let Some(content) = content else { continue };
            // It may be a link to a file that exists only on a running system.
            let _ = unlinkat(&etc, *name, AtFlags::empty());
            create_file(&etc, OsStr::new(name))?.write_all(content)?;
            self.hand_over(&etc, OsStr::new(name))?;
        }
        if self.is_mapped {
            return Ok(());
        }
        let JobUser { name, uid, gid, .. } = self.user;
        let uid = uid.as_raw();
        let gid = gid.as_raw();
        // Most programs also work for a user without a name.
        let _ = self.append("passwd", &format!("{name}:x:{uid}:{gid}::{}:/bin/sh", home.display()));
        let _ = self.append("group", &format!("{name}:x:{gid}:"));
        Ok(())
    }

    fn append(&self, name: &str, line: &str) -> io::Result<()> {
        let flags = OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE | OFlags::NONBLOCK;
        let mut file = File::from(self.open_in_image(&Path::new("/etc").join(name), flags)?);
        // The last line may have no end.
        file.write_all(format!("\n{line}\n").as_bytes())
    }

    /// The calling thread has to be in the container's mount namespace.
    pub(super) fn attach(&self, tree: MountTree, target: &Path, kind: FileKind) -> io::Result<()> {
        let attached = self.create(target, kind).and_then(|fd| {
            check_kind(&fd, kind)?;
            tree.attach(fd.as_fd())
        });
        attached.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot mount `{}`: {error}", target.display()))
        })
    }

    /// Opens an absolute path, and creates what is missing of it for the job's user.
    pub(super) fn create(&self, path: &Path, kind: FileKind) -> io::Result<OwnedFd> {
        let mut parent = PathBuf::from("/");
        let mut names = path.iter().skip(1).peekable();
        while let Some(name) = names.next() {
            let kind = if names.peek().is_some() { FileKind::Directory } else { kind };
            let child = parent.join(name);
            if self.open(&child).is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
                self.create_entry(&parent, name, kind)?;
            }
            parent = child;
        }
        self.open(path)
    }

    /// Fails unless the tasks can enter the directory.
    pub(super) fn check_entry(&self, path: &Path) -> io::Result<()> {
        // Root inside may enter every directory of the image.
        if self.is_mapped && self.open_in_image(path, OFlags::PATH | OFlags::DIRECTORY).is_ok() {
            return Ok(());
        }
        let _rights = self.user.assume_rights()?;
        Ok(self.lookup(&path.join("."), OFlags::PATH, ResolveFlags::empty()).map(drop)?)
    }

    fn create_entry(&self, parent: &Path, name: &OsStr, kind: FileKind) -> io::Result<()> {
        if let Ok(directory) = self.open_in_image(parent, OFlags::PATH) {
            create_in(&directory, name, kind)?;
            let JobUser { uid, gid, .. } = *self.user;
            return Ok(chownat(&directory, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?);
        }
        let directory = self.open(parent)?;
        let _rights = self.user.assume_rights()?;
        match create_in(&directory, name, kind) {
            // Another node of the job has created it on a shared file system.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            other => other,
        }
    }

    /// Makes a new file belong to root as the container sees it.
    fn hand_over(&self, directory: &OwnedFd, name: &OsStr) -> io::Result<()> {
        if !self.is_mapped {
            return Ok(());
        }
        let JobUser { uid, gid, .. } = *self.user;
        Ok(chownat(directory, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    fn open(&self, path: &Path) -> io::Result<OwnedFd> {
        match self.open_in_image(path, OFlags::PATH) {
            Err(Errno::XDEV) => {
                let _rights = self.user.assume_rights()?;
                Ok(self.lookup(path, OFlags::PATH, ResolveFlags::empty())?)
            }
            other => Ok(other?),
        }
    }

    /// Fails with `EXDEV` if the path leads to a mount.
    fn open_in_image(&self, path: &Path, flags: OFlags) -> Result<OwnedFd, Errno> {
        self.lookup(path, flags, ResolveFlags::NO_XDEV)
    }

    fn lookup(&self, path: &Path, flags: OFlags, resolve: ResolveFlags) -> Result<OwnedFd, Errno> {
        let resolve = resolve | ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        let mode = Mode::from_raw_mode(if flags.contains(OFlags::CREATE) { 0o644 } else { 0 });
        let flags = flags | OFlags::CLOEXEC;
        let mut results = (0..LOOKUP_TRIES).map(|_| openat2(&self.fd, path, flags, mode, resolve));
        results.find(|result| !matches!(result, Err(Errno::AGAIN))).unwrap_or(Err(Errno::AGAIN))
    }
}

fn check_kind(target: &OwnedFd, source: FileKind) -> io::Result<()> {
    let is_directory = FileType::from_raw_mode(fstat(target)?.st_mode) == FileType::Directory;
    match source {
        FileKind::File if is_directory => {
            Err(io::Error::other("it is a directory in the container, and the source is a file"))
        }
        FileKind::Directory if !is_directory => {
            Err(io::Error::other("it is a file in the container, and the source is a directory"))
        }
        FileKind::File | FileKind::Directory => Ok(()),
    }
}

fn create_in(directory: &OwnedFd, name: &OsStr, kind: FileKind) -> io::Result<()> {
    match kind {
        FileKind::Directory => Ok(mkdirat(directory, name, Mode::from_raw_mode(0o755))?),
        FileKind::File => create_file(directory, name).map(drop),
    }
}

/// Never follows a link.
fn create_file(directory: &OwnedFd, name: &OsStr) -> io::Result<File> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    Ok(openat(directory, name, flags, Mode::from_raw_mode(0o644))?.into())
}
