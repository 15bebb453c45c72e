//! A folder on its way from one directory through a store to another.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::sync::{Arc, OnceLock};

use fabric_files::block::{BLOCK_BYTES_MAX, BlockRef, digest};
use fabric_files::manifest::{Entry, Manifest};
use fabric_files::pack::PackedFolder;
use fabric_files::protocol::{BlockPut, BlockRequest, block_path, connect, scope_of};
use fabric_files::send::{Delivery, FolderSource, Progress};
use fabric_files::unpack::UnpackMode::{Fresh, Update};
use futures::future::try_join_all;
use specs::codec::{Blob, Message};
use specs::fault::{Fault, FaultCode};
use specs::id::KeyId;
use specs::job::files::Folder;
use specs::wire::parts::StoreAddress;
use specs::wire::store::WriteRequest;
use tokio::sync::watch::channel;

use crate::store::{Route, TestStore, WHOLE};
use crate::support::{Sandbox, noise, owner};

/// Uploads the folder with its modification times, as for a result.
async fn stored(source: &Sandbox) -> (TestStore, Folder) {
    let store = TestStore::start();
    let packed = PackedFolder::of(&source.directory(), &entries(source)).unwrap();
    let folder = packed.folder(owner());
    store.upload(packed).await.unwrap();
    (store, folder)
}

fn entries(sandbox: &Sandbox) -> Vec<Entry> {
    sandbox.scan().into_entries()
}

#[tokio::test]
async fn folder_arrives_with_its_names_modes_times_and_links() {
    let source = Sandbox::new();
    source.write("a/empty", "");
    source.write("a/large", noise(2 * BLOCK_BYTES_MAX + 1));
    source.write("a/run", "#!/bin/sh");
    source.write("a.txt", "text");
    source.write("zeros", vec![0; 10 * BLOCK_BYTES_MAX]);
    source.write(OsStr::from_bytes(b"caf\xe9/\xff\n"), "not UTF-8");
    source.link("link", "a/run");
    fs::create_dir(source.path("hollow")).unwrap();
    fs::set_permissions(source.path("a/run"), Permissions::from_mode(0o750)).unwrap();
    let (store, folder) = stored(&source).await;
    assert_eq!(folder.files, 7);
    for mode in [Fresh, Update] {
        let copy = Sandbox::new();
        store.download(&folder, WHOLE, &copy.directory(), mode).await.unwrap();
        assert_eq!(entries(&copy), entries(&source));
        assert_eq!(copy.pack().folder(owner()), source.pack().folder(owner()));
        assert_eq!(copy.read(OsStr::from_bytes(b"caf\xe9/\xff\n")), b"not UTF-8");
    }
}

#[tokio::test]
async fn empty_folder_arrives_as_an_empty_directory() {
    let (store, folder) = stored(&Sandbox::new()).await;
    let copy = Sandbox::new();
    let route = Route { from: "", to: "a/b" };
    store.download(&folder, route, &copy.directory(), Fresh).await.unwrap();
    assert_eq!(fs::read_dir(copy.path("a/b")).unwrap().count(), 0);
}

#[tokio::test]
async fn selected_path_arrives_without_the_blocks_of_others() {
    let source = Sandbox::new();
    source.write("large", noise(1 << 20));
    source.write("out/a", "first");
    source.write("out/b", "second");
    let (store, folder) = stored(&source).await;
    let copy = Sandbox::new();
    for route in [Route { from: "out", to: "here/all" }, Route { from: "out/b", to: "one" }] {
        store.folder().block_reads = 0;
        store.download(&folder, route, &copy.directory(), Fresh).await.unwrap();
        assert_eq!(store.folder().block_reads, 2, "the listing and one content block");
    }
    assert_eq!(copy.read("here/all/a"), b"first");
    assert_eq!(copy.read("one"), b"second");
}

#[tokio::test]
async fn repeated_upload_sends_only_missing_blocks() {
    let source = Sandbox::new();
    source.write("a", noise(BLOCK_BYTES_MAX + 100));
    let store = TestStore::start();
    store.upload(source.pack()).await.unwrap();
    store.folder().blocks.pop_last();
    assert_eq!(store.upload(source.pack()).await.unwrap(), 100);
}

#[tokio::test]
async fn update_corrects_the_mode_of_a_file_without_fetching_it() {
    let source = Sandbox::new();
    let copy = Sandbox::new();
    source.write("run", "#!/bin/sh");
    copy.write("run", "#!/bin/sh");
    fs::set_permissions(source.path("run"), Permissions::from_mode(0o755)).unwrap();
    let (store, folder) = stored(&source).await;
    store.download(&folder, WHOLE, &copy.directory(), Update).await.unwrap();
    assert_eq!(store.folder().block_reads, 1, "only the listing");
    assert_eq!(entries(&copy)[0].mode, 0o755);
}

#[tokio::test]
async fn update_keeps_the_mode_of_a_hard_link_outside() {
    let source = Sandbox::new();
    let copy = Sandbox::new();
    source.write("a", "secret");
    fs::set_permissions(source.path("a"), Permissions::from_mode(0o644)).unwrap();
    fs::set_permissions(copy.secret(), Permissions::from_mode(0o600)).unwrap();
    fs::hard_link(copy.secret(), copy.path("a")).unwrap();
    let (store, folder) = stored(&source).await;
    store.download(&folder, WHOLE, &copy.directory(), Update).await.unwrap();
    assert_eq!(entries(&copy)[0].mode, 0o644);
    assert_eq!(fs::metadata(copy.secret()).unwrap().permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn failed_update_keeps_the_previous_file() {
    let source = Sandbox::new();
    let copy = Sandbox::new();
    source.write("a", noise(BLOCK_BYTES_MAX + 100));
    copy.write("a", "previous");
    let (store, folder) = stored(&source).await;
    store.folder().blocks.insert(2, Vec::new());
    store.download(&folder, WHOLE, &copy.directory(), Update).await.unwrap_err();
    assert_eq!(copy.read("a"), b"previous");
}

#[tokio::test]
async fn interrupted_update_continues_after_the_last_intact_block() {
    let source = Sandbox::new();
    source.write("a", noise(3 * BLOCK_BYTES_MAX + 100));
    fs::set_permissions(source.path("a"), Permissions::from_mode(0o444)).unwrap();
    let (store, folder) = stored(&source).await;
    // The listing and the missing blocks are read.
    for (intact_bytes, reads) in [(3 * BLOCK_BYTES_MAX, 2), (BLOCK_BYTES_MAX + 5, 4), (0, 5)] {
        let copy = Sandbox::new();
        let last = store.folder().blocks.insert(4, Vec::new()).unwrap();
        store.download(&folder, WHOLE, &copy.directory(), Update).await.unwrap_err();
        let partial = fs::read_dir(copy.path("")).unwrap().next().unwrap().unwrap().path();
        let partial = fs::File::options().write(true).open(partial).unwrap();
        partial.write_all_at(b"damaged", intact_bytes as u64).unwrap();
        store.folder().blocks.insert(4, last);
        store.folder().block_reads = 0;
        store.download(&folder, WHOLE, &copy.directory(), Update).await.unwrap();
        assert_eq!(store.folder().block_reads, reads);
        assert_eq!(entries(&copy), entries(&source));
        assert!(copy.read("a") == source.read("a"));
    }
}

#[tokio::test]
async fn two_updates_of_one_destination_both_succeed() {
    let source = Sandbox::new();
    for number in 0..20 {
        source.write(number.to_string(), number.to_string().repeat(100_000));
    }
    let (store, folder) = stored(&source).await;
    let copy = Sandbox::new();
    let directory = copy.directory();
    let updates = [(); 2].map(|()| store.download(&folder, WHOLE, &directory, Update));
    try_join_all(updates).await.unwrap();
    assert_eq!(copy.pack().folder(owner()), source.pack().folder(owner()));
}

#[tokio::test]
async fn many_files_arrive_through_several_threads() {
    let source = Sandbox::new();
    for number in 0..4_500 {
        source.write(format!("{}/{number}", number % 7), number.to_string().repeat(number % 900));
    }
    let (store, folder) = stored(&source).await;
    let copy = Sandbox::new();
    store.download(&folder, WHOLE, &copy.directory(), Fresh).await.unwrap();
    assert_eq!(folder.files, 4_500);
    assert_eq!(copy.pack().folder(owner()), source.pack().folder(owner()));
    assert_eq!(copy.read("5/4499"), "4499".repeat(899).as_bytes());
}

#[tokio::test]
async fn entry_of_another_type_in_the_destination_is_a_conflict() {
    let source = Sandbox::new();
    source.write("a/b", "text");
    let (store, folder) = stored(&source).await;
    for existing in ["a", "a/b/c"] {
        let copy = Sandbox::new();
        copy.write(existing, "mine");
        let fault = store.download(&folder, WHOLE, &copy.directory(), Update).await.unwrap_err();
        assert_eq!(fault.code, FaultCode::Conflict, "{fault}");
        assert_eq!(copy.read(existing), b"mine");
    }
}

#[tokio::test]
async fn blocks_of_a_shared_store_are_read_in_place_unless_they_are_damaged() {
    let source = Sandbox::new();
    source.write("a", noise(BLOCK_BYTES_MAX + 100));
    let (mut store, folder) = stored(&source).await;
    let shared = Sandbox::new();
    for (position, block) in (0..).zip(source.pack().manifest().blocks()).skip(1) {
        let encoded =
            if position == 2 { vec![0] } else { store.folder().blocks[&position].clone() };
        shared.write(block_path(scope_of(&folder.id), block.digest), encoded);
    }
    let shared_dir = shared.path("").display().to_string();
    store.stores.addresses = channel(vec![StoreAddress { shared_dir, ..store.address.clone() }]).1;
    store.stores.reads_in_place = true;
    let copy = Sandbox::new();
    store.download(&folder, WHOLE, &copy.directory(), Fresh).await.unwrap();
    assert_eq!(store.folder().block_reads, 2, "the absent listing and the damaged block");
    assert!(copy.read("a") == source.read("a"));
}

#[tokio::test]
async fn links_in_the_destination_are_not_followed() {
    let source = Sandbox::new();
    source.write("a/secret", "overwritten");
    let (store, folder) = stored(&source).await;
    for mode in [Fresh, Update] {
        let copy = Sandbox::new();
        copy.link("a", copy.outside());
        for route in [WHOLE, Route { from: "a", to: "a" }, Route { from: "a/secret", to: "a/b" }] {
            let fault = store.download(&folder, route, &copy.directory(), mode).await.unwrap_err();
            assert!(fault.message.starts_with("cannot create `a`"), "{fault}");
        }
        copy.link("b/secret", copy.secret());
        let route = Route { from: "a", to: "b" };
        store.download(&folder, route, &copy.directory(), mode).await.unwrap();
        assert_eq!(copy.read("b/secret"), b"overwritten");
        copy.assert_outside_is_untouched();
    }
}

#[tokio::test]
async fn store_with_another_key_is_refused() {
    let store = TestStore::start();
    let address = StoreAddress { key: KeyId(1), ..store.address.clone() };
    let fault = connect(&store.stores.pool, &store.stores.site, &address).await.unwrap_err();
    assert_eq!(fault.message, "the store s1 has another key than its site has recorded");
}

#[tokio::test]
async fn parallel_and_sequential_digests_are_equal() {
    for bytes in [1 << 20, BLOCK_BYTES_MAX, BLOCK_BYTES_MAX + 1, 12 << 20, (20 << 20) + 1_025] {
        let content = noise(bytes);
        let source = Sandbox::new();
        source.write("a", &content);
        let blocks: Vec<BlockRef> = content.chunks(BLOCK_BYTES_MAX).map(BlockRef::of).collect();
        assert_eq!(source.pack().manifest().content, blocks);
        let (store, folder) = stored(&source).await;
        let remote = store.stores.open(&folder).await.unwrap();
        assert_eq!(remote.entries[0].digest, Some(digest(&content)), "{bytes}");
    }
}

#[test]
fn block_after_its_prefix_is_a_put_message() {
    for bytes in [1, 127, 128, BLOCK_BYTES_MAX + 1] {
        let block = noise(bytes);
        let message = BlockPut { session: 7, position: 300, encoded: Blob(block.clone()) }.encode();
        let target = BlockRequest::decode(&message).unwrap();
        assert!([&BlockPut::prefix(&target, &block)[..], &block].concat() == message);
        assert!(BlockPut::block_in(&message.into()).unwrap() == block);
    }
}

/// A folder whose transfer ends before its first block.
struct UnreadFolder(Manifest);

impl FolderSource for UnreadFolder {
    fn manifest(&self) -> &Manifest {
        &self.0
    }

    fn read_block(&self, _: u32) -> Result<Vec<u8>, Fault> {
        Err(Fault::new(FaultCode::Internal, "it has no content"))
    }
}

/// Which of three stores is tried first for an upload with these blocks.
async fn first_store(store: &TestStore, blocks: std::ops::Range<u32>) -> String {
    let content: Vec<BlockRef> = blocks.map(|it| BlockRef::of(&it.to_le_bytes())).collect();
    let folder = Folder { id: owner(), bytes: (content.len() * BLOCK_BYTES_MAX) as u64, files: 1 };
    let write = WriteRequest { folder: Some(folder), part: None, placement: None, import: None };
    let source = Arc::new(UnreadFolder(Manifest { listing: Vec::new(), content }));
    let delivery = Delivery { write: &write, source: Some(source), progress: &Progress::default() };
    let stores = ["a", "b", "c"]
        .map(|name| StoreAddress { name: name.parse().unwrap(), ..store.address.clone() });
    let first = OnceLock::new();
    let sending = delivery.send_to_any(&store.stores.site, stores.to_vec(), |store| {
        first.get_or_init(|| store.name.to_string());
        std::future::ready(Err(Fault::new(FaultCode::Unreachable, "it is down")))
    });
    sending.await.unwrap_err();
    first.into_inner().unwrap()
}

#[tokio::test]
async fn large_uploads_of_one_account_use_all_stores_and_similar_ones_stay_together() {
    let store = TestStore::start();
    let mut large = BTreeSet::new();
    let mut small = BTreeSet::new();
    let mut together = 0;
    for begin in (0..3_000).step_by(100) {
        let first = first_store(&store, begin..begin + 100).await;
        together += usize::from(first == first_store(&store, begin + 1..begin + 101).await);
        large.insert(first);
        small.insert(first_store(&store, begin..begin + 15).await);
    }
    assert_eq!(large.len(), 3);
    assert_eq!(small.len(), 1);
    assert!(together >= 27, "{together}");
}
