//! Decides which objects an export writes. A bucket has no links, so a link becomes a copy.

use fabric_files::manifest::{ENTRIES_MAX, Entry, EntryKind};
use fabric_files::path;
use fabric_files::select::{SelectedEntry, Selection};
use specs::fault::Fault;
use specs::job::buckets::{BucketUrl, COMPLETION_MARKER, check_key};

use super::client::{refusal, shown_key};

/// Most links that are followed to resolve one link, as in Linux.
const LINKS_FOLLOWED_MAX: u32 = 40;
/// Most links to folders in the path of one object.
const LINK_DEPTH_MAX: u32 = 4;
/// Most bytes of all paths. Links to folders can multiply them.
const NAME_BYTES_MAX: usize = 256 << 20;
/// Most omitted paths that a message names.
const NAMED_MAX: usize = 3;

pub(super) struct ExportPlan {
    url: BucketUrl,
    /// They are in the order of their content.
    pub(super) objects: Vec<PlannedObject>,
    first_omissions: Vec<String>,
    omitted: usize,
    visited: usize,
    name_bytes: usize,
}

pub(super) struct PlannedObject {
    pub(super) key: String,
    /// The position of its file in the selection.
    pub(super) file: usize,
}

impl ExportPlan {
    /// `from` is the selected path of the results.
    pub(super) fn of(selection: &Selection, from: &str, url: BucketUrl) -> Result<Self, Fault> {
        let entries = &selection.entries;
        if entries.is_empty() && selection.skipped_links.is_empty() && !from.is_empty() {
            return Err(refusal(format!("the job's results have no `{}`", shown_key(from))));
        }
        let mut plan = Self {
            url,
            objects: Vec::new(),
            first_omissions: Vec::new(),
            omitted: 0,
            visited: 0,
            name_bytes: 0,
        };
        for link in &selection.skipped_links {
            plan.omit(link, "is a link that leads outside the output");
        }
        if !selection.is_file() {
            plan.add_folder(entries, b"", b"", 0)?;
        } else if plan.url.is_prefix() {
            plan.add_file(path::name(from.as_bytes()), 0);
        } else {
            plan.objects.push(PlannedObject { key: plan.url.key.clone(), file: 0 });
        }
        plan.objects.sort_by_key(|it| (entries[it.file].part, entries[it.file].start));
        Ok(plan)
    }

    /// Names the paths that cannot be objects.
    pub(super) fn check_complete(&self) -> Result<(), Fault> {
        if self.omitted == 0 {
            return Ok(());
        }
        let named = self.first_omissions.join("; ");
        Err(refusal(format!("all files but {} are exported: {named}", self.omitted)))
    }

    /// Adds what is below `folder` under the path `name`, which passes `depth` links.
    fn add_folder(
        &mut self,
        entries: &[SelectedEntry],
        folder: &[u8],
        name: &[u8],
        depth: u32,
    ) -> Result<(), Fault> {
        let prefix = if folder.is_empty() { Vec::new() } else { [folder, b"/"].concat() };
        let first = entries.partition_point(|it| it.entry.path.0 < prefix);
        for (position, SelectedEntry { entry, .. }) in entries.iter().enumerate().skip(first) {
            let Some(rest) = entry.path.0.strip_prefix(prefix.as_slice()) else { break };
            let name = path::join(name, rest);
            self.count(&name)?;
            match entry.kind {
                EntryKind::File => self.add_file(&name, position),
                EntryKind::Link => self.add_link(entries, entry, &name, depth)?,
                EntryKind::Directory => {}
            }
        }
        Ok(())
    }

    fn add_link(
        &mut self,
        entries: &[SelectedEntry],
        link: &Entry,
        name: &[u8],
        depth: u32,
    ) -> Result<(), Fault> {
        let Some(target) = resolve(entries, link) else {
            self.omit(name, "is a broken link");
            return Ok(());
        };
        let file = find(entries, &target).filter(|it| entries[*it].entry.kind == EntryKind::File);
        if let Some(file) = file {
            self.add_file(name, file);
            return Ok(());
        }
        if depth == LINK_DEPTH_MAX || path::below(&link.path.0, &target).is_some() {
            self.omit(name, "is a link in a cycle, or behind too many links");
            return Ok(());
        }
        self.add_folder(entries, &target, name, depth + 1)
    }

    fn add_file(&mut self, name: &[u8], file: usize) {
        let Ok(text) = str::from_utf8(name) else { return self.omit(name, "is not UTF-8") };
        // Only the export says that it is complete.
        if text == COMPLETION_MARKER {
            return;
        }
        let key = self.url.join(text).key;
        match check_key(&key) {
            Ok(()) => self.objects.push(PlannedObject { key, file }),
            Err(problem) => self.omit(name, &problem),
        }
    }

    fn count(&mut self, name: &[u8]) -> Result<(), Fault> {
        self.visited += 1;
        self.name_bytes += self.url.key.len() + name.len();
        if self.visited <= ENTRIES_MAX && self.name_bytes <= NAME_BYTES_MAX {
            return Ok(());
        }
        Err(refusal(format!(
            "an export has at most {ENTRIES_MAX} files and folders, with {} MiB of keys",
            NAME_BYTES_MAX >> 20
        )))
    }

    fn omit(&mut self, name: &[u8], problem: &str) {
        self.omitted += 1;
        if self.omitted <= NAMED_MAX {
            let name = shown_key(&String::from_utf8_lossy(name));
            self.first_omissions.push(format!("`{name}` {problem}"));
        }
    }
}

fn find(entries: &[SelectedEntry], path: &[u8]) -> Option<usize> {
    entries.binary_search_by(|it| it.entry.path.0.as_slice().cmp(path)).ok()
}

/// The file or folder that a link leads to. No link of a selection leaves it.
fn resolve(entries: &[SelectedEntry], link: &Entry) -> Option<Vec<u8>> {
    let mut resolved = path::parent(&link.path.0);
    let mut pending = Vec::from_iter(path::components(&link.target.0).rev());
    let mut links_left = LINKS_FOLLOWED_MAX;
    while let Some(name) = pending.pop() {
        if name == b".." {
            resolved = path::parent(resolved);
            continue;
        }
        let entry = &entries[find(entries, &path::join(resolved, name))?].entry;
        if entry.kind == EntryKind::Link {
            links_left = links_left.checked_sub(1)?;
            pending.extend(path::components(&entry.target.0).rev());
        } else {
            resolved = &entry.path.0;
        }
    }
    Some(resolved.to_vec())
}
