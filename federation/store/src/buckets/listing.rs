//! Lists the objects that a URL names, as the entries of a folder.

use std::collections::BTreeMap;

use fabric_files::block::digest;
use fabric_files::manifest::{ENTRIES_MAX, Entry, EntryKind};
use fabric_files::path;
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Error::{BadSegment, EmptySegment};
use object_store::{Error, ObjectMeta, ObjectStoreExt};
use reqwest::StatusCode;
use specs::codec::Blob;
use specs::fault::{Fault, FaultCode};
use specs::job::buckets::{COMPLETION_MARKER, check_key};
use specs::job::files::{Digest, size_text};

use super::client::{BucketClient, has_status, location, refusal, refused_key, request_fault};
use super::http::RawPage;

/// Most bytes of all paths and entity tags of one import.
const NAME_BYTES_MAX: usize = 256 << 20;
/// A server may send pages without objects, so pages have a limit of their own.
const PAGES_MAX: usize = 100_000;
const FILE_MODE: u32 = 0o644;
const DIRECTORY_MODE: u32 = 0o755;

#[derive(Default)]
pub(super) struct ObjectListing {
    /// The key of an object is this prefix and its path.
    pub(super) prefix: String,
    /// The only path if the URL names one object; otherwise empty.
    pub(super) file_name: String,
    /// A directory has no object.
    paths: BTreeMap<Vec<u8>, Option<ListedObject>>,
    name_bytes: usize,
    pub(super) content_bytes: u64,
    has_keys: bool,
}

pub(super) struct ListedObject {
    bytes: u64,
    pub(super) e_tag: Option<String>,
    /// The digest of its key, size, time and entity tag.
    pub(super) version: Digest,
}

impl ObjectListing {
    /// Stops as soon as the objects exceed `bytes_max`. An object hides the prefix of the same name.
    pub(super) async fn read(client: &BucketClient, bytes_max: u64) -> Result<Self, Fault> {
        if let Some(object) = single_object(client).await? {
            let key = &client.url.key;
            let (prefix, name) = key.split_at(key.rfind('/').map_or(0, |slash| slash + 1));
            let mut single =
                Self { prefix: prefix.into(), file_name: name.into(), ..Self::default() };
            single.add(key, &object)?;
            return Ok(single);
        }
        let mut listing = Self { prefix: client.url.join("").key, ..Self::default() };
        let mut page_token = None;
        for _ in 0..PAGES_MAX {
            let options = PaginatedListOptions { page_token, ..PaginatedListOptions::default() };
            let page = client.s3.list_paginated(Some(&listing.prefix), options).await;
            let mut page = page.map_err(|error| list_fault(&listing.prefix, &error))?;
            let RawPage { keys, is_truncated } =
                page.result.extensions.remove().unwrap_or_default();
            listing.add_page(&keys, &page.result.objects)?;
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() && is_truncated {
                let message = "the server lists only some objects; it must support ListObjectsV2";
                return Err(refusal(message.into()));
            }
            if page_token.is_none() && !listing.has_keys {
                return Err(refusal("no object has this key or prefix".into()));
            }
            if page_token.is_none() || listing.content_bytes > bytes_max {
                return Ok(listing);
            }
        }
        Err(refusal(format!("the listing has more than {PAGES_MAX} pages")))
    }

    pub(super) fn object(&self, entry: &Entry) -> Option<&ListedObject> {
        self.paths.get(&entry.path.0)?.as_ref()
    }

    /// The entries have no times, so the same content is always the same folder.
    pub(super) fn entries(&self) -> Vec<Entry> {
        let entries = self.paths.iter().map(|(path, object)| Entry {
            path: Blob(path.clone()),
            kind: if object.is_some() { EntryKind::File } else { EntryKind::Directory },
            mode: if object.is_some() { FILE_MODE } else { DIRECTORY_MODE },
            bytes: object.as_ref().map_or(0, |object| object.bytes),
            digest: None,
            target: Blob::default(),
            modified: 0,
        });
        entries.collect()
    }

    fn add_page(&mut self, keys: &[String], objects: &[ObjectMeta]) -> Result<(), Fault> {
        if keys.len() != objects.len() {
            return Err(Fault::new(FaultCode::Internal, "the server's listing is malformed"));
        }
        for (escaped, object) in keys.iter().zip(objects) {
            let start = if escaped.starts_with('/') { "/" } else { "" };
            let end = if escaped.len() > 1 && escaped.ends_with('/') { "/" } else { "" };
            self.add(&format!("{start}{}{end}", object.location), object)?;
        }
        Ok(())
    }

    fn add(&mut self, key: &str, object: &ObjectMeta) -> Result<(), Fault> {
        self.has_keys = true;
        let rest = key.strip_prefix(&self.prefix);
        let rest = rest.ok_or_else(|| refused_key(key, "is listed, but is outside the prefix"))?;
        let is_folder = key.ends_with('/');
        if is_folder && object.size > 0 {
            return Err(refused_key(key, "ends with a slash, but has content"));
        }
        let is_marker = path::name(rest.as_bytes()) == COMPLETION_MARKER.as_bytes();
        if rest.is_empty() || (is_marker && self.file_name.is_empty()) {
            return Ok(());
        }
        let name = rest.strip_suffix('/').unwrap_or(rest);
        path::check(name.as_bytes()).map_err(|problem| refused_key(key, problem))?;
        check_key(name).map_err(|problem| refused_key(key, &problem))?;
        for directory in path::ancestors(rest.as_bytes()) {
            self.insert(directory, None)?;
        }
        if is_folder {
            return Ok(());
        }
        let ObjectMeta { size, last_modified, e_tag, .. } = object;
        let version = digest(format!("{key}\n{size}\n{last_modified}\n{e_tag:?}").as_bytes());
        let e_tag = e_tag.clone().filter(|tag| !tag.is_empty());
        self.content_bytes = self.content_bytes.saturating_add(*size);
        self.name_bytes += e_tag.as_ref().map_or(0, String::len);
        self.insert(name.as_bytes(), Some(ListedObject { bytes: *size, e_tag, version }))
    }

    fn insert(&mut self, path: &[u8], object: Option<ListedObject>) -> Result<(), Fault> {
        if let Some(known) = self.paths.get(path) {
            let problem = match (known, &object) {
                (None, None) => return Ok(()),
                (Some(_), Some(_)) => "is listed twice",
                (Some(_), None) | (None, Some(_)) => "is both a file and a folder",
            };
            let key = format!("{}{}", self.prefix, String::from_utf8_lossy(path));
            return Err(refused_key(&key, problem));
        }
        self.name_bytes += path.len();
        self.paths.insert(path.to_vec(), object);
        if self.paths.len() > ENTRIES_MAX || self.name_bytes > NAME_BYTES_MAX {
            return Err(refusal(format!(
                "an import has at most {ENTRIES_MAX} files and folders, with {} of names; name a \
                 longer prefix",
                size_text(NAME_BYTES_MAX as u64)
            )));
        }
        Ok(())
    }
}

async fn single_object(client: &BucketClient) -> Result<Option<ObjectMeta>, Fault> {
    if client.url.is_prefix() {
        return Ok(None);
    }
    let key = &client.url.key;
    // The keys may be valid only below the prefix. The answer to a listing also says why they are not.
    let denied = [StatusCode::FORBIDDEN, StatusCode::BAD_REQUEST];
    match client.s3.head(&location(key)?).await {
        // Servers on a file system describe a directory as an empty object.
        Ok(object) if object.size == 0 && has_keys_below(client).await? => Ok(None),
        Ok(object) => Ok(Some(object)),
        Err(error) if has_status(&error, &[StatusCode::NOT_FOUND]) => Ok(None),
        Err(error) if has_status(&error, &denied) && has_keys_below(client).await? => Ok(None),
        Err(error) => Err(request_fault("read", key, &error)),
    }
}

async fn has_keys_below(client: &BucketClient) -> Result<bool, Fault> {
    let prefix = client.url.join("").key;
    let page = client.s3.list_paginated(Some(&prefix), PaginatedListOptions::default()).await;
    Ok(!page.map_err(|error| list_fault(&prefix, &error))?.result.objects.is_empty())
}

fn list_fault(prefix: &str, error: &Error) -> Fault {
    if let Error::InvalidPath { source: EmptySegment { path } | BadSegment { path, .. } } = error
        && let Err(fault) = location(path)
    {
        return fault;
    }
    request_fault("list", prefix, error)
}
