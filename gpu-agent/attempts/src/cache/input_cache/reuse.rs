//! Links the unchanged files of a new entry from other entries of its account. All functions block.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use fabric_files::manifest::{Entry, EntryKind, ListingBlock};
use fabric_files::select::SelectedEntry;
use specs::codec::Message;
use specs::job::files::{Digest, Folder, FolderId};

use super::directory::{CacheDirectory, EntryKey, HeldEntry};

/// Most entries whose listings one fill reads.
const DONORS_MAX: usize = 8;
/// A listing takes about this much for each file. It is not read if it exceeds the new content.
const LISTED_BYTES: u64 = 64;

/// What two names of one file have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FileIdentity {
    digest: Option<Digest>,
    bytes: u64,
    mode: u32,
}

/// Removes the files that it has linked into `to` from `missing`. Their directories have to exist.
pub(super) fn link_unchanged(
    donors: &CacheDirectory,
    folders: &[Folder],
    to: &Path,
    missing: &mut Vec<SelectedEntry>,
) {
    for key in choose_donors(donors, folders) {
        if missing.is_empty() {
            return;
        }
        if let Ok(Some(donor)) = donors.entry(key).hold() {
            link_from(&donor, to, missing);
        }
    }
}

pub(super) fn has_same_owner(one: &FolderId, other: &FolderId) -> bool {
    one.home == other.home && one.account == other.account
}

pub(super) fn content_bytes(folders: &[Folder]) -> u64 {
    folders.iter().map(|folder| folder.bytes).fold(0, u64::saturating_add)
}

pub(super) fn file_count(folders: &[Folder]) -> u64 {
    folders.iter().map(|folder| folder.files).fold(0, u64::saturating_add)
}

/// An earlier version usually has a similar size.
fn choose_donors(donors: &CacheDirectory, folders: &[Folder]) -> Vec<EntryKey> {
    let bytes = content_bytes(folders);
    let complete = donors.list().into_iter().rev().filter(|entry| entry.is_complete);
    let mut candidates = Vec::from_iter(complete.filter_map(|it| Some(it.record?.folders)));
    candidates.retain(|other| {
        let mut ids = folders.iter().chain(other).map(|folder| &folder.id);
        let is_own = ids.next().is_some_and(|first| ids.all(|id| has_same_owner(first, id)));
        is_own && file_count(other) <= bytes / LISTED_BYTES
    });
    candidates.sort_by_key(|other| content_bytes(other).abs_diff(bytes));
    candidates.iter().take(DONORS_MAX).map(|other| EntryKey::of(other)).collect()
}

fn link_from(donor: &HeldEntry, to: &Path, missing: &mut Vec<SelectedEntry>) {
    let bytes = fs::read(donor.directory.listing()).unwrap_or_default();
    let Ok(listing) = ListingBlock::decode(&bytes) else { return };
    let files = listing.entries.iter().filter(|it| it.kind == EntryKind::File && it.bytes > 0);
    let files = BTreeMap::from_iter(files.map(|file| (identity_of(file), file)));
    let from = donor.directory.files();
    missing.retain(|SelectedEntry { entry, .. }| {
        let Some(found) = files.get(&identity_of(entry)) else { return true };
        fs::hard_link(path_in(&from, found), path_in(to, entry)).is_err()
    });
}

fn identity_of(file: &Entry) -> FileIdentity {
    FileIdentity { digest: file.digest, bytes: file.bytes, mode: file.mode }
}

fn path_in(directory: &Path, file: &Entry) -> PathBuf {
    directory.join(OsStr::from_bytes(&file.path.0))
}
