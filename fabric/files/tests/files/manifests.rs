//! Malicious manifests, listings and blocks. A store serves each, and a download has to refuse it.

use fabric_files::block::{self, BLOCK_BYTES_MAX, BlockRef};
use fabric_files::manifest::{BLOCKS_MAX, Entry, ListingBlock, Manifest, count_files};
use fabric_files::unpack::UnpackMode;
use specs::codec::{Blob, Message};
use specs::fault::Fault;
use specs::job::files::{Folder, FolderId, PATH_BYTES_MAX};

use crate::store::{TestStore, WHOLE};
use crate::support::{Sandbox, directory, file, link, owner};

/// The number 1 in field 15, which no message has.
const UNKNOWN_FIELD: [u8; 2] = [15 << 3, 1];
/// Longest acceptable reason, whatever the manifest contains.
const REASON_BYTES_MAX: usize = 2_000;

/// A folder as a store serves it. Each step keeps the digests valid, so that a case has one defect.
struct Forged {
    folder: Folder,
    manifest: Vec<u8>,
    blocks: Vec<Vec<u8>>,
}

struct Case {
    name: &'static str,
    forged: Forged,
    reason: &'static str,
}

impl Forged {
    /// A folder with these entries and no content.
    fn listing(entries: &[Entry]) -> Self {
        Self::with_content(entries, b"")
    }

    fn with_content(entries: &[Entry], content: &[u8]) -> Self {
        let listing = ListingBlock { entries: entries.to_vec() }.encode();
        Self::of_bytes(&listing, content, count_files(entries))
    }

    fn of_bytes(listing: &[u8], content: &[u8], files: u64) -> Self {
        let mut manifest = Manifest { listing: vec![BlockRef::of(listing)], content: Vec::new() };
        manifest.content.extend((!content.is_empty()).then(|| BlockRef::of(content)));
        let folder = Folder { id: owner(), bytes: content.len() as u64, files };
        let blocks = vec![block::encode(listing), block::encode(content)];
        Self { folder, manifest: Vec::new(), blocks }.with_manifest(manifest.encode())
    }

    /// A folder whose only entry has these bytes.
    fn of_entry_bytes(entry: &[u8]) -> Self {
        Self::of_bytes(&[&[1 << 3 | 2, entry.len().try_into().unwrap()], entry].concat(), b"", 0)
    }

    /// One file of 1,000 bytes.
    fn sound() -> Self {
        let content = "a".repeat(1_000);
        Self::with_content(&[file("a", &content)], content.as_bytes())
    }

    fn with_manifest(mut self, manifest: Vec<u8>) -> Self {
        self.folder.id = FolderId { digest: block::digest(&manifest), ..owner() };
        Self { manifest, ..self }
    }

    fn edit_manifest(self, edit: impl FnOnce(&mut Manifest)) -> Self {
        let mut manifest = Manifest::decode(&self.manifest).unwrap();
        edit(&mut manifest);
        self.with_manifest(manifest.encode())
    }

    fn edit(mut self, edit: impl FnOnce(&mut Self)) -> Self {
        edit(&mut self);
        self
    }

    async fn download(self, store: &TestStore, sandbox: &Sandbox) -> Result<(), Fault> {
        store.folder().manifest = self.manifest;
        store.folder().blocks = (0..).zip(self.blocks).collect();
        store.download(&self.folder, WHOLE, &sandbox.directory(), UnpackMode::Fresh).await
    }
}

fn case(name: &'static str, forged: Forged, reason: &'static str) -> Case {
    Case { name, forged, reason }
}

fn listed(name: &'static str, entries: &[Entry], reason: &'static str) -> Case {
    case(name, Forged::listing(entries), reason)
}

fn empty(path: &str) -> Entry {
    file(path, "")
}

fn paths(sandbox: &Sandbox) -> Vec<Case> {
    let absolute = sandbox.secret().into_os_string().into_string().unwrap();
    let order = "is listed twice, or out of order";
    let orphan = "is not below a directory";
    vec![
        listed("absolute path", &[empty(&absolute)], "is an absolute path"),
        listed("leading `..`", &[empty("../outside/secret")], "contains `..`"),
        listed("inner `..`", &[directory("a"), empty("a/../../b")], "contains `..`"),
        listed("directory `..`", &[directory("..")], "contains `..`"),
        listed("empty path", &[empty("")], "has an empty component"),
        listed("empty component", &[directory("a"), empty("a//b")], "has an empty component"),
        listed("final slash", &[directory("a"), empty("a/")], "has an empty component"),
        listed("component `.`", &[empty("./a")], "or `.`"),
        listed("zero byte", &[empty("a\0b")], "contains a zero byte"),
        listed("long name", &[empty(&"a".repeat(256))], "more than 255 bytes"),
        listed("long path", &[empty(&("a/".repeat(PATH_BYTES_MAX / 2) + "a"))], "is too long"),
        listed("path of 2 MB", &[empty(&"a".repeat(2_000_000))], "is too long"),
        listed("duplicate", &[empty("a"), empty("a")], order),
        listed("directory that becomes a link", &[directory("a"), link("a", "b")], order),
        listed("out of order", &[empty("b"), empty("a")], order),
        listed("missing parent", &[empty("a/b")], orphan),
        listed("child of a file", &[empty("a"), empty("a/b")], orphan),
        listed("child of a link", &[link("a", "."), empty("a/b")], orphan),
    ]
}

fn links(sandbox: &Sandbox) -> Vec<Case> {
    let absolute = sandbox.secret().into_os_string().into_string().unwrap();
    let outside = "is a link that leads outside";
    let through = [directory("a"), link("a/up", ".."), link("b", "a/up/../outside")];
    vec![
        listed("absolute link", &[link("a", &absolute)], outside),
        listed("link to the parent", &[link("a", "..")], outside),
        listed("deep link", &[directory("a"), link("a/b", "../../outside")], outside),
        listed("link that descends first", &[directory("a"), link("b", "a/../..")], outside),
        listed("link through a link to a parent", &through, outside),
        listed("link through a link to `.`", &[link("a", "."), link("b", "a/..")], outside),
        listed("link without a target", &[link("a", "")], outside),
        listed("link with a zero byte", &[link("a", "..\0")], outside),
        listed("long target", &[link("a", &"b".repeat(PATH_BYTES_MAX + 1))], outside),
    ]
}

fn attributes() -> Vec<Case> {
    let mode = "more than permission bits";
    let kind = "does not fit its kind";
    let entry = directory("a").encode();
    let device = [&entry[..], &[2 << 3, 4]].concat();
    let listing = ListingBlock { entries: vec![directory("a")] }.encode();
    vec![
        listed("set-uid", &[Entry { mode: 0o4755, ..empty("a") }], mode),
        listed("set-gid", &[Entry { mode: 0o2755, ..directory("a") }], mode),
        listed("device in the mode", &[Entry { mode: 0o060_644, ..empty("a") }], mode),
        listed("file without a digest", &[Entry { digest: None, ..empty("a") }], kind),
        listed("directory with a size", &[Entry { bytes: 1, ..directory("a") }], kind),
        listed("file with a target", &[Entry { target: Blob("..".into()), ..empty("a") }], kind),
        case("unknown kind", Forged::of_entry_bytes(&device), "`EntryKind`"),
        case(
            "unknown field of an entry",
            Forged::of_entry_bytes(&[&entry[..], &UNKNOWN_FIELD].concat()),
            "fields that this release does not know",
        ),
        case(
            "unknown field of a listing",
            Forged::of_bytes(&[&listing[..], &UNKNOWN_FIELD].concat(), b"", 0),
            "fields that this release does not know",
        ),
        case("truncated listing", Forged::of_bytes(&listing[..4], b"", 0), "end inside a field"),
    ]
}

fn sizes() -> Vec<Case> {
    let entries = "its entries do not have the folder's size";
    let blocks = "its blocks do not have the folder's size";
    let block_size = "a block is empty or too large";
    let too_large = "the folder is too large";
    let overflow = [Entry { bytes: u64::MAX, ..empty("a") }, file("b", "bb")];
    let largest = BlockRef { bytes: BLOCK_BYTES_MAX.try_into().unwrap(), ..BlockRef::of(b"a") };
    let oversized = BlockRef { bytes: largest.bytes + 1, ..largest };
    let many = vec![BlockRef::of(b"a"); BLOCKS_MAX];
    vec![
        case("file beyond the content", Forged::with_content(&[file("a", "aa")], b"a"), entries),
        case("content beyond the files", Forged::with_content(&[file("a", "a")], b"aa"), entries),
        case("sizes that overflow", Forged::with_content(&overflow, b"a"), entries),
        case("understated files", Forged::sound().edit(|it| it.folder.files = 0), entries),
        case("understated bytes", Forged::sound().edit(|it| it.folder.bytes = 1), blocks),
        case(
            "empty block",
            Forged::sound().edit_manifest(|it| it.content.push(BlockRef::of(b""))),
            block_size,
        ),
        case(
            "oversized block",
            Forged::sound().edit_manifest(|it| it.content = vec![oversized]),
            block_size,
        ),
        case("too many blocks", Forged::sound().edit_manifest(|it| it.content = many), too_large),
        case(
            "oversized listing",
            Forged::sound().edit_manifest(|it| it.listing = vec![largest; 129]),
            too_large,
        ),
    ]
}

fn digests() -> Vec<Case> {
    let mismatch = "does not match its digest";
    let manifest = Forged::sound().manifest;
    let frame = zstd::bulk::compress(&vec![b'a'; 16 << 20], 1).unwrap();
    assert!(frame.len() < 1_000, "the frame has to be smaller than the block that it replaces");
    let bomb = [&[1], &frame[..]].concat();
    vec![
        case(
            "another folder's manifest",
            Forged::sound().edit(|it| it.folder.id = owner()),
            "does not match the folder's digest",
        ),
        case(
            "unknown field of a manifest",
            Forged::sound().with_manifest([&manifest[..], &UNKNOWN_FIELD].concat()),
            "fields that this release does not know",
        ),
        case(
            "truncated manifest",
            Forged::sound().with_manifest(manifest[..9].to_vec()),
            "end inside a field",
        ),
        case("wrong digest of a file", Forged::with_content(&[file("a", "a")], b"b"), mismatch),
        case("altered listing", Forged::sound().edit(|it| it.blocks[0].push(0)), mismatch),
        case(
            "altered content",
            Forged::sound().edit(|it| it.blocks[1] = block::encode(&[b'b'; 1_000])),
            mismatch,
        ),
        case("unknown encoding", Forged::sound().edit(|it| it.blocks[1][0] = 2), mismatch),
        case("block without bytes", Forged::sound().edit(|it| it.blocks[1].clear()), mismatch),
        case("zstd bomb", Forged::sound().edit(|it| it.blocks[1] = bomb), mismatch),
    ]
}

#[tokio::test]
async fn each_malicious_manifest_is_refused_with_its_reason() {
    let store = TestStore::start();
    let sandbox = Sandbox::new();
    let cases = [paths(&sandbox), links(&sandbox), attributes(), sizes(), digests()];
    assert_eq!(cases.iter().flatten().count(), 55);
    let mut failures = Vec::new();
    for Case { name, forged, reason } in cases.into_iter().flatten() {
        let refusal = forged.download(&store, &sandbox).await.err();
        let message = refusal.map_or("accepted".into(), |fault| fault.message);
        if !message.contains(reason) || message.len() > REASON_BYTES_MAX {
            failures.push(format!("{name}: {message:.200}"));
        }
        sandbox.assert_outside_is_untouched();
        if !sandbox.scan().entries.is_empty() {
            failures.push(format!("{name}: the destination is not empty"));
            std::fs::remove_dir_all(sandbox.path("")).unwrap();
            std::fs::create_dir(sandbox.path("")).unwrap();
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn forged_folder_without_a_defect_is_accepted() {
    let store = TestStore::start();
    let sandbox = Sandbox::new();
    Forged::sound().download(&store, &sandbox).await.unwrap();
    assert_eq!(sandbox.read("a"), [b'a'; 1_000]);
    let entries =
        [empty(&"b".repeat(255)), directory("c"), link("c/up", ".."), link("d", "c/up/a")];
    Forged::listing(&entries).download(&store, &sandbox).await.unwrap();
    assert_eq!(sandbox.read("d"), [b'a'; 1_000]);
}

#[test]
fn compressed_block_above_the_limit_is_refused_despite_its_digest() {
    let content = vec![0; BLOCK_BYTES_MAX + 1];
    let encoded = block::encode(&content);
    assert!(BlockRef::of(&content).decode_block(&encoded).is_err());
    assert!(!block::has_digest(&encoded, block::digest(&content)));
}
