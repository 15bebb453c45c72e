//! Manifests of directories, and files that change meanwhile.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use fabric_files::block::{self, BlockRef};
use fabric_files::manifest::Entry;
use fabric_files::pack::PackedFolder;
use fabric_files::pack::planned::BlockPlan;
use fabric_files::scan::SkipReason;
use fabric_files::send::FolderSource;
use specs::job::files::Digest;

use crate::support::{Sandbox, noise, owner};

fn digest_of(sandbox: &Sandbox) -> Digest {
    sandbox.pack().folder(owner()).id.digest
}

#[test]
fn identical_content_has_an_identical_digest() {
    let one = Sandbox::new();
    let other = Sandbox::new();
    let mut paths = ["a", "b/c", "b/d", "e"];
    for sandbox in [&one, &other] {
        for path in paths {
            sandbox.write(path, path);
        }
        sandbox.link("link", sandbox.path("b/c"));
        paths.reverse();
    }
    assert_eq!(digest_of(&one), digest_of(&other));
}

#[test]
fn content_name_and_mode_each_change_the_digest() {
    let sandbox = Sandbox::new();
    let mut digests = BTreeSet::from([digest_of(&sandbox)]);
    for content in ["", "one", "two"] {
        sandbox.write("a", content);
        assert!(digests.insert(digest_of(&sandbox)), "{content}");
    }
    fs::rename(sandbox.path("a"), sandbox.path("b")).unwrap();
    assert!(digests.insert(digest_of(&sandbox)));
    fs::set_permissions(sandbox.path("b"), Permissions::from_mode(0o755)).unwrap();
    assert!(digests.insert(digest_of(&sandbox)));
}

/// Stores and logs keep these digests, so the encoding of manifests and entries must not change.
#[test]
fn digest_of_a_known_folder_is_stable() {
    let sandbox = Sandbox::new();
    sandbox.write("a/file", "content");
    sandbox.link("link", "a/file");
    for (path, mode) in [("a", 0o755), ("a/file", 0o644)] {
        fs::set_permissions(sandbox.path(path), Permissions::from_mode(mode)).unwrap();
    }
    let expected = "716a17054191e12da0888877ee45a34fed3aa60d4ce108c4c409794c1d4bdb67";
    assert_eq!(digest_of(&sandbox).to_string(), expected);
}

#[test]
fn one_changed_file_among_20_000_changes_few_blocks() {
    let sandbox = Sandbox::new();
    for number in 0..20_000 {
        sandbox.write(format!("{}/{number}", number % 100), format!("{number:>1000}"));
    }
    let mut before = sandbox.pack();
    assert!(before.manifest().blocks().count() > 30);
    for (path, content) in [("0/0", noise(1_000)), ("50/9950", noise(7)), ("7/new", noise(600_000))]
    {
        sandbox.write(path, content);
        let after = sandbox.pack();
        let known: Vec<&BlockRef> = before.manifest().blocks().collect();
        let changed = after.manifest().blocks().filter(|block| !known.contains(block)).count();
        assert!((2..=4).contains(&changed), "{path}: {changed} blocks");
        before = after;
    }
}

#[test]
fn file_that_grows_or_shrinks_after_the_scan_is_an_error() {
    for content in ["longer than before", "less", ""] {
        let sandbox = Sandbox::new();
        sandbox.write("a", "before");
        let entries = sandbox.scan().into_entries();
        sandbox.write("a", content);
        let fault = PackedFolder::of(&sandbox.directory(), &entries).err().unwrap();
        assert_eq!(fault.message, "`a` has changed while it was read");
    }
}

#[test]
fn file_that_changes_after_packing_is_not_sent() {
    let sandbox = Sandbox::new();
    sandbox.write("a", "before");
    let packed = sandbox.pack();
    assert_eq!(packed.read_block(1).unwrap(), block::encode(b"before"));
    for content in ["BEFORE", "less"] {
        sandbox.write("a", content);
        let message = packed.read_block(1).unwrap_err().message;
        assert!(message.starts_with("`a` ") && message.contains("has changed"), "{message}");
    }
    fs::remove_file(sandbox.path("a")).unwrap();
    assert_eq!(packed.read_block(1).unwrap_err().message, "`a` has changed while it was read");
}

#[test]
fn file_that_vanishes_or_becomes_a_link_after_the_scan_is_reported() {
    let sandbox = Sandbox::new();
    for path in ["gone", "kept", "parent/secret", "swapped"] {
        sandbox.write(path, "public");
    }
    let entries = sandbox.scan().into_entries();
    fs::remove_file(sandbox.path("gone")).unwrap();
    fs::remove_dir_all(sandbox.path("parent")).unwrap();
    sandbox.link("parent", sandbox.outside());
    fs::remove_file(sandbox.path("swapped")).unwrap();
    sandbox.link("swapped", sandbox.secret());
    let packed = PackedFolder::of(&sandbox.directory(), &entries).unwrap();
    let skipped: Vec<&[u8]> = packed.skipped.iter().map(|it| it.path.as_slice()).collect();
    assert_eq!(skipped, [&b"gone"[..], b"parent/secret", b"swapped"]);
    assert_eq!(packed.skipped[0].reason, SkipReason::Missing);
    assert_eq!(packed.manifest().content, [BlockRef::of(b"public")]);
}

#[test]
fn planned_blocks_give_the_folder_of_an_upload() {
    let sandbox = Sandbox::new();
    let data = noise(9 << 20);
    let sizes = [0, 1, 300_000, 0, 400_000, 512 << 10, 7, 4 << 20, (8 << 20) + 1, 9, 9];
    for (number, bytes) in sizes.into_iter().enumerate() {
        sandbox.write(format!("a/{number:02}"), &data[..bytes]);
    }
    let entries = sandbox.scan().into_entries().into_iter();
    let plan = BlockPlan::of(entries.map(|it| Entry { modified: 0, ..it }).collect()).unwrap();
    let mut hashed = Vec::new();
    for (position, pieces) in plan.blocks.iter().enumerate() {
        let mut content = Vec::new();
        for piece in pieces {
            let start = usize::try_from(piece.range.start).unwrap();
            content.extend_from_slice(&data[start..usize::try_from(piece.range.end).unwrap()]);
        }
        hashed.push(plan.hash(position, &content));
    }
    assert_eq!(plan.assemble(&hashed, owner()).unwrap().folder, sandbox.pack().folder(owner()));
}
