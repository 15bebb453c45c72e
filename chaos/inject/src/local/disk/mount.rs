//! The FUSE handlers of an emulated disk.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt, chown, symlink};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use chaos_scenario::fault::DiskTrouble;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, LockOwner,
    Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, SecurityContext, SetAttr,
    WriteFlags,
};
use parking_lot::Mutex;
use rustix::fs::{
    CWD, FallocateFlags, FileType as NodeType, Mode as NodeMode, fallocate, mknodat, statvfs,
};

use super::files::{DiskFiles, ROOT};

/// Disables the kernel's caching: a power loss changes files without its knowledge.
const NO_TIME: Duration = Duration::ZERO;
const SLOW_SYNC: Duration = Duration::from_secs(2);

pub(super) struct DiskMount(pub(super) Arc<Mutex<DiskFiles>>);

fn attributes(metadata: &fs::Metadata, inode: Option<u64>) -> io::Result<FileAttr> {
    let mut all = FileAttr::try_from(metadata)?;
    if let Some(inode) = inode {
        all.ino = INodeNo(inode);
    }
    Ok(all)
}

fn permissions(mode: Mode) -> Permissions {
    Permissions::from_mode(mode.bits().into())
}

fn node_type(kind: FileType) -> NodeType {
    match kind {
        FileType::NamedPipe => NodeType::Fifo,
        FileType::CharDevice => NodeType::CharacterDevice,
        FileType::BlockDevice => NodeType::BlockDevice,
        FileType::Directory => NodeType::Directory,
        FileType::RegularFile => NodeType::RegularFile,
        FileType::Symlink => NodeType::Symlink,
        FileType::Socket => NodeType::Socket,
    }
}

fn answer_entry(reply: ReplyEntry, found: io::Result<fs::Metadata>) {
    match found.and_then(|found| attributes(&found, None)) {
        Ok(all) => reply.entry(&NO_TIME, &all, Generation(0)),
        Err(why) => reply.error(why.into()),
    }
}

fn answer(reply: ReplyEmpty, done: io::Result<()>) {
    match done {
        Ok(()) => reply.ok(),
        Err(why) => reply.error(why.into()),
    }
}

impl DiskMount {
    /// Creates an entry in a folder, unless the disk is full or failing.
    fn make(
        &self,
        folder: INodeNo,
        name: &OsStr,
        make: impl FnOnce(&Path) -> io::Result<()>,
    ) -> io::Result<fs::Metadata> {
        let mut files = self.0.lock();
        files.check_space()?;
        make(&files.place(folder.0, name)?)?;
        files.added(folder.0, name)
    }

    fn set_attributes(&self, inode: u64, changes: &SetAttr) -> io::Result<FileAttr> {
        let SetAttr { size, mode, uid, gid, .. } = *changes;
        let mut files = self.0.lock();
        if let Some(size) = size {
            files.resize(inode, size)?;
        }
        if let Some(mode) = mode {
            fs::set_permissions(files.path(inode)?, permissions(mode))?;
        }
        if uid.is_some() || gid.is_some() {
            chown(files.path(inode)?, uid, gid)?;
        }
        attributes(&files.metadata(inode)?, Some(inode))
    }

    fn read_at(&self, handle: u64, offset: u64, size: u32) -> io::Result<Vec<u8>> {
        let file = self.0.lock().file(handle)?;
        let mut bytes = vec![0; size as usize];
        let mut filled = 0;
        while filled < bytes.len() {
            match file.read_at(&mut bytes[filled..], offset + filled as u64)? {
                0 => break,
                more => filled += more,
            }
        }
        bytes.truncate(filled);
        Ok(bytes)
    }

    fn sorted_entries(&self, inode: u64) -> io::Result<Vec<fs::DirEntry>> {
        let mut all: Vec<_> =
            fs::read_dir(self.0.lock().path(inode)?)?.collect::<io::Result<_>>()?;
        all.sort_by_key(fs::DirEntry::file_name);
        Ok(all)
    }

    fn sync(&self, done: impl FnOnce(&mut DiskFiles)) -> io::Result<()> {
        let trouble = self.0.lock().trouble();
        match trouble {
            Some(DiskTrouble::Failing) => return Err(io::Error::from_raw_os_error(5)),
            Some(DiskTrouble::Lying) => return Ok(()),
            Some(DiskTrouble::Slow) => thread::sleep(SLOW_SYNC),
            Some(DiskTrouble::Full) | None => {}
        }
        done(&mut self.0.lock());
        Ok(())
    }
}

impl Filesystem for DiskMount {
    fn lookup(&self, _: &Request, folder: INodeNo, name: &OsStr, reply: ReplyEntry) {
        answer_entry(reply, self.0.lock().find(folder.0, name));
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let found = self.0.lock().metadata(inode.0);
        match found.and_then(|found| attributes(&found, Some(inode.0))) {
            Ok(all) => reply.attr(&NO_TIME, &all),
            Err(why) => reply.error(why.into()),
        }
    }

    fn setattr(
        &self,
        _: &Request,
        inode: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        match self.set_attributes(inode.0, &changes) {
            Ok(all) => reply.attr(&NO_TIME, &all),
            Err(why) => reply.error(why.into()),
        }
    }

    fn readlink(&self, _: &Request, inode: INodeNo, reply: ReplyData) {
        match self.0.lock().path(inode.0).and_then(fs::read_link) {
            Ok(target) => reply.data(target.as_os_str().as_encoded_bytes()),
            Err(why) => reply.error(why.into()),
        }
    }

    fn mknod(
        &self,
        _: &Request,
        folder: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        _: Mode,
        _: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let kind = node_type(kind);
        let mode = NodeMode::from_raw_mode(mode.bits().into());
        let made = self.make(folder, name, |path| Ok(mknodat(CWD, path, kind, mode, 0)?));
        answer_entry(reply, made);
    }

    fn mkdir(
        &self,
        _: &Request,
        folder: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let made = self.make(folder, name, |path| {
            fs::create_dir(path)?;
            fs::set_permissions(path, permissions(mode))
        });
        answer_entry(reply, made);
    }

    fn unlink(&self, _: &Request, folder: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        answer(reply, self.0.lock().remove(folder.0, name));
    }

    fn rmdir(&self, _: &Request, folder: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let mut files = self.0.lock();
        let is_empty =
            files.place(folder.0, name).and_then(|path| Ok(fs::read_dir(path)?.next().is_none()));
        match is_empty {
            Ok(true) => answer(reply, files.remove(folder.0, name)),
            Ok(false) => reply.error(Errno::ENOTEMPTY),
            Err(why) => reply.error(why.into()),
        }
    }

    fn symlink(
        &self,
        _: &Request,
        folder: INodeNo,
        name: &OsStr,
        target: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        answer_entry(reply, self.make(folder, name, |path| symlink(target, path)));
    }

    fn rename(
        &self,
        _: &Request,
        folder: INodeNo,
        name: &OsStr,
        new_folder: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !flags.is_empty() {
            return reply.error(Errno::EINVAL);
        }
        answer(reply, self.0.lock().rename(folder.0, name, new_folder.0, new_name));
    }

    fn link(&self, _: &Request, inode: INodeNo, folder: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let old = self.0.lock().path(inode.0).cloned();
        let made = old.and_then(|old| self.make(folder, name, |path| fs::hard_link(old, path)));
        answer_entry(reply, made);
    }

    fn open(&self, _: &Request, inode: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        match self.0.lock().open(inode.0) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::empty()),
            Err(why) => reply.error(why.into()),
        }
    }

    fn create(
        &self,
        _: &Request,
        folder: INodeNo,
        name: &OsStr,
        mode: Mode,
        _: Mode,
        _: OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let made = self.make(folder, name, |path| {
            fs::File::create_new(path)?;
            fs::set_permissions(path, permissions(mode))
        });
        let opened = made.and_then(|made| {
            let all = attributes(&made, None)?;
            Ok((all, self.0.lock().open(all.ino.0)?))
        });
        match opened {
            Ok((all, handle)) => reply.created(
                &NO_TIME,
                &all,
                Generation(0),
                FileHandle(handle),
                FopenFlags::empty(),
            ),
            Err(why) => reply.error(why.into()),
        }
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.read_at(handle.0, offset, size) {
            Ok(bytes) => reply.data(&bytes),
            Err(why) => reply.error(why.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.0.lock().write(inode.0, handle.0, offset, data) {
            Ok(()) => reply.written(u32::try_from(data.len()).unwrap_or_default()),
            Err(why) => reply.error(why.into()),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, _: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        reply.ok();
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.0.lock().close(handle.0);
        reply.ok();
    }

    fn fsync(&self, _: &Request, inode: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        answer(reply, self.sync(|files| files.file_synced(inode.0)));
    }

    fn fsyncdir(&self, _: &Request, inode: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        answer(reply, self.sync(|files| files.folder_synced(inode.0)));
    }

    fn readdir(
        &self,
        _: &Request,
        inode: INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let all = match self.sorted_entries(inode.0) {
            Ok(all) => all,
            Err(why) => return reply.error(why.into()),
        };
        let rest = all.iter().zip(1_u64..).skip(usize::try_from(offset).unwrap_or(usize::MAX));
        for (entry, next) in rest {
            let Some(kind) = entry.file_type().ok().and_then(FileType::from_std) else { continue };
            let inode = std::os::unix::fs::DirEntryExt::ino(entry);
            if reply.add(INodeNo(inode), next, kind, entry.file_name()) {
                break;
            }
        }
        reply.ok();
    }

    fn fallocate(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: fuser::FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let files = self.0.lock();
        let flags = FallocateFlags::from_bits_retain(mode.bits().cast_unsigned());
        let done = files
            .check_space()
            .and_then(|()| files.file(handle.0))
            .and_then(|file| Ok(fallocate(&*file, flags, offset, length)?));
        answer(reply, done);
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let files = self.0.lock();
        let Ok(all) = files.path(ROOT).and_then(|path| Ok(statvfs(path)?)) else {
            return reply.error(Errno::EIO);
        };
        let has_space = files.check_space().is_ok();
        let [size, fragment] =
            [all.f_bsize, all.f_frsize].map(|size| u32::try_from(size).unwrap_or_default());
        reply.statfs(
            all.f_blocks,
            if has_space { all.f_bfree } else { 0 },
            if has_space { all.f_bavail } else { 0 },
            all.f_files,
            all.f_ffree,
            size,
            255,
            fragment,
        );
    }
}
