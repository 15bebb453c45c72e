//! Temporary folders, and entries for listings.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use fabric_files::block::digest;
use fabric_files::directory::Directory;
use fabric_files::manifest::{Entry, EntryKind};
use fabric_files::pack::PackedFolder;
use fabric_files::scan::Scan;
use specs::codec::Blob;
use specs::job::files::{Digest, FolderId};
use tempfile::TempDir;

/// The directory `folder`, and beside it `outside` with the one file `secret`.
pub(crate) struct Sandbox {
    root: TempDir,
}

impl Sandbox {
    pub(crate) fn new() -> Self {
        let temporary = std::env::temp_dir().canonicalize().unwrap();
        let sandbox = Self { root: tempfile::tempdir_in(temporary).unwrap() };
        fs::create_dir(sandbox.path("")).unwrap();
        fs::create_dir(sandbox.outside()).unwrap();
        fs::write(sandbox.secret(), "secret").unwrap();
        sandbox
    }

    pub(crate) fn path(&self, path: impl AsRef<Path>) -> PathBuf {
        self.root.path().join("folder").join(path)
    }

    pub(crate) fn outside(&self) -> PathBuf {
        self.root.path().join("outside")
    }

    pub(crate) fn secret(&self) -> PathBuf {
        self.outside().join("secret")
    }

    pub(crate) fn write(&self, path: impl AsRef<Path>, content: impl AsRef<[u8]>) {
        fs::write(self.with_parents(path), content).unwrap();
    }

    pub(crate) fn read(&self, path: impl AsRef<Path>) -> Vec<u8> {
        fs::read(self.path(path)).unwrap()
    }

    pub(crate) fn link(&self, path: &str, target: impl AsRef<Path>) {
        symlink(target, self.with_parents(path)).unwrap();
    }

    fn with_parents(&self, path: impl AsRef<Path>) -> PathBuf {
        let path = self.path(path);
        let parent = path.parent().unwrap();
        if !parent.exists() {
            fs::create_dir_all(parent).unwrap();
        }
        path
    }

    pub(crate) fn directory(&self) -> Directory {
        Directory::open(&self.path("")).unwrap()
    }

    pub(crate) fn scan(&self) -> Scan {
        Scan::of_roots(&self.directory(), &[String::new()]).unwrap()
    }

    /// Packs the folder as an upload, without modification times.
    pub(crate) fn pack(&self) -> PackedFolder {
        let entries = self.scan().into_entries().into_iter();
        let entries: Vec<_> = entries.map(|entry| Entry { modified: 0, ..entry }).collect();
        PackedFolder::of(&self.directory(), &entries).unwrap()
    }

    #[track_caller]
    pub(crate) fn assert_outside_is_untouched(&self) {
        assert_eq!(fs::read_dir(self.root.path()).unwrap().count(), 2);
        assert_eq!(fs::read_dir(self.outside()).unwrap().count(), 1);
        assert_eq!(fs::read(self.secret()).unwrap(), b"secret");
    }
}

pub(crate) fn owner() -> FolderId {
    FolderId {
        home: "berlin".parse().unwrap(),
        account: "acme".parse().unwrap(),
        job: None,
        digest: Digest::default(),
    }
}

pub(crate) fn directory(path: &str) -> Entry {
    Entry {
        path: Blob(path.into()),
        kind: EntryKind::Directory,
        mode: 0o755,
        bytes: 0,
        digest: None,
        target: Blob::default(),
        modified: 0,
    }
}

pub(crate) fn file(path: &str, content: &str) -> Entry {
    Entry {
        kind: EntryKind::File,
        mode: 0o644,
        bytes: content.len() as u64,
        digest: Some(digest(content.as_bytes())),
        ..directory(path)
    }
}

pub(crate) fn link(path: &str, target: &str) -> Entry {
    Entry { kind: EntryKind::Link, mode: 0o777, target: Blob(target.into()), ..directory(path) }
}

/// An entry as `ls -F` shows it: `file`, `directory/` or `link -> target`.
pub(crate) fn line(entry: &Entry) -> String {
    let path = String::from_utf8_lossy(&entry.path.0);
    match entry.kind {
        EntryKind::File => path.into(),
        EntryKind::Directory => format!("{path}/"),
        EntryKind::Link => format!("{path} -> {}", String::from_utf8_lossy(&entry.target.0)),
    }
}

/// Bytes that do not compress.
pub(crate) fn noise(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&len.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}
