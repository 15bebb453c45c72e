//! Measures and removes directory trees that jobs have written. They may be nested deeper than a
//! recursion or a path can follow, and may change during a walk. Links are never followed.

use std::collections::BTreeSet;
use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, Stat, openat, statat, unlinkat};
use rustix::io::Errno;
use specs::unit::Timestamp;

/// The most directories that a walk holds open.
pub(crate) const DEPTH_MAX: usize = 256;
const BLOCK_BYTES: u64 = 512;
/// An empty file occupies an inode, and a file system has a limited number of them.
const ENTRY_BYTES_MIN: u64 = 1_024;

/// The disk space of files, in which each file counts once.
#[derive(Debug, Default)]
pub(crate) struct DiskUsage {
    pub(crate) bytes: u64,
    /// Some directories were below [`DEPTH_MAX`] and were not measured.
    pub(crate) is_too_deep: bool,
    /// The inodes of counted files that do not have exactly one name.
    counted: BTreeSet<u64>,
}

impl DiskUsage {
    /// Entries that disappear during the walk are skipped.
    pub(crate) fn add_tree(&mut self, root: &Path) {
        self.add_selected(root, |_| true);
    }

    /// Adds the entries of a tree that were created or changed in that second or later.
    pub(crate) fn add_changed(&mut self, root: &Path, since: Timestamp) {
        self.add_selected(root, |file| file.st_ctime.unsigned_abs() >= since.0 / 1_000);
    }

    fn add_selected(&mut self, root: &Path, is_selected: impl Fn(&Stat) -> bool) {
        let mut open: Vec<Dir> = open_directory(CWD, root).into_iter().collect();
        while let Some(directory) = open.last_mut() {
            let Ok(Some(name)) = next_name(directory) else {
                open.pop();
                continue;
            };
            let Ok(parent) = directory.fd() else { return };
            let Ok(file) = statat(parent, &name, AtFlags::SYMLINK_NOFOLLOW) else { continue };
            if is_selected(&file) {
                self.add_file(&file);
            }
            if FileType::from_raw_mode(file.st_mode) != FileType::Directory {
                continue;
            }
            let Ok(child) = open_directory(parent, &name) else { continue };
            if open.len() < DEPTH_MAX {
                open.push(child);
            } else {
                self.is_too_deep = true;
            }
        }
    }

    pub(crate) fn add_file(&mut self, file: &Stat) {
        let is_directory = FileType::from_raw_mode(file.st_mode) == FileType::Directory;
        if !is_directory && file.st_nlink != 1 && !self.counted.insert(file.st_ino) {
            return;
        }
        let bytes = file.st_blocks.unsigned_abs().saturating_mul(BLOCK_BYTES);
        self.bytes = self.bytes.saturating_add(bytes.max(ENTRY_BYTES_MIN));
    }
}

/// True if a tree has nothing but directories, and at most `count_max` of them below its root.
pub(crate) fn has_only_directories(root: &Path, count_max: usize) -> bool {
    let Ok(top) = open_directory(CWD, root) else { return false };
    let mut open = vec![top];
    let mut count = 0;
    while let Some(directory) = open.last_mut() {
        let Ok(Some(name)) = next_name(directory) else {
            open.pop();
            continue;
        };
        count += 1;
        match directory.fd().and_then(|parent| open_directory(parent, &name)) {
            Ok(child) if count <= count_max => open.push(child),
            Ok(_) | Err(_) => return false,
        }
    }
    true
}

/// Removes a directory with all its content. A missing directory is no error.
pub fn remove(root: &Path) -> io::Result<()> {
    let mut moved = 0;
    loop {
        let before = moved;
        let top = match open_directory(CWD, root) {
            Err(Errno::NOENT) => return Ok(()),
            other => other?,
        };
        empty(top, &mut moved)?;
        if moved == before {
            return std::fs::remove_dir(root);
        }
    }
}

/// A directory whose entries are being removed.
struct OpenDirectory {
    entries: Dir,
    /// Its name in its parent.
    name: CString,
}

/// Moves directories below [`DEPTH_MAX`] into `top` for a later pass, and counts them in `moved`.
fn empty(top: Dir, moved: &mut u64) -> io::Result<()> {
    let top_handle = top.fd()?.try_clone_to_owned()?;
    let mut open = vec![OpenDirectory { entries: top, name: CString::default() }];
    loop {
        let depth = open.len();
        let Some(directory) = open.last_mut() else { return Ok(()) };
        let Some(name) = next_name(&mut directory.entries)? else {
            let emptied = open.pop();
            if let (Some(emptied), Some(parent)) = (emptied, open.last()) {
                unlinkat(parent.entries.fd()?, &emptied.name, AtFlags::REMOVEDIR)?;
            }
            continue;
        };
        let parent = directory.entries.fd()?;
        match unlink(parent, &name) {
            Ok(()) | Err(Errno::NOENT) => {}
            Err(Errno::ISDIR) if depth < DEPTH_MAX => {
                let entries = open_directory(parent, &name)?;
                open.push(OpenDirectory { entries, name });
            }
            Err(Errno::ISDIR) => move_up(parent, &name, &top_handle, moved)?,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Tools such as Go and Bazel leave read-only directories, which stop an agent that is not root.
fn unlink(parent: impl AsFd, name: &CStr) -> Result<(), Errno> {
    let unlinked = unlinkat(&parent, name, AtFlags::empty());
    if unlinked != Err(Errno::ACCESS) {
        return unlinked;
    }
    rustix::fs::fchmod(&parent, Mode::RWXU)?;
    unlinkat(&parent, name, AtFlags::empty())
}

fn move_up(parent: impl AsFd, name: &CStr, top: impl AsFd, moved: &mut u64) -> io::Result<()> {
    loop {
        *moved += 1;
        match rustix::fs::renameat(&parent, name, &top, format!("deep-{moved}")) {
            Err(Errno::EXIST | Errno::NOTEMPTY | Errno::NOTDIR | Errno::INVAL) => {}
            other => return Ok(other?),
        }
    }
}

fn open_directory(parent: impl AsFd, name: impl rustix::path::Arg) -> Result<Dir, Errno> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Dir::new(openat(parent, name, flags, Mode::empty())?)
}

fn next_name(directory: &mut Dir) -> Result<Option<CString>, Errno> {
    while let Some(entry) = directory.read().transpose()? {
        if entry.file_name() != c"." && entry.file_name() != c".." {
            return Ok(Some(entry.file_name().to_owned()));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn linked_files_count_once_and_links_are_not_followed() {
        let outside = tempfile::tempdir().unwrap();
        fs::write(outside.path().join("large"), vec![1; 4 << 20]).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let tree = folder.path().join("tree");
        fs::create_dir_all(tree.join("a")).unwrap();
        fs::write(tree.join("a/file"), vec![1; 1 << 20]).unwrap();
        fs::hard_link(tree.join("a/file"), tree.join("same")).unwrap();
        symlink(outside.path(), tree.join("link")).unwrap();
        let mut usage = DiskUsage::default();
        usage.add_tree(&tree);
        assert_eq!(usage.bytes >> 20, 1);
        remove(&tree).unwrap();
        assert!(!tree.exists() && outside.path().join("large").exists());
        remove(&tree).unwrap();
    }

    #[test]
    fn tree_deeper_than_a_stack_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let tree = folder.path().join("tree");
        fs::create_dir(&tree).unwrap();
        let mut directory = open_directory(CWD, &tree).unwrap();
        for _ in 0..20_000 {
            rustix::fs::mkdirat(directory.fd().unwrap(), "deep-1", Mode::RWXU).unwrap();
            directory = open_directory(directory.fd().unwrap(), "deep-1").unwrap();
        }
        drop(directory);
        let mut usage = DiskUsage::default();
        usage.add_tree(&tree);
        assert!(usage.is_too_deep);
        remove(&tree).unwrap();
        assert!(!tree.exists());
    }

    #[test]
    fn links_and_many_directories_count_as_content() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir_all(folder.path().join("a/b")).unwrap();
        assert!(has_only_directories(folder.path(), 2));
        assert!(!has_only_directories(folder.path(), 1));
        symlink("b", folder.path().join("a/link")).unwrap();
        assert!(!has_only_directories(folder.path(), 9));
    }
}
