//! Eviction of cache folders while attempts come and go.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::UNIX_EPOCH;

use super::sweeper::FolderLimits;
use super::*;

const LIMIT: usize = 100_000;
static NEXT_ID: AtomicU64 = AtomicU64::new(0);

fn open(caches: &AccountCaches, account: u32) -> HeldCache {
    caches.open(&format!("{account}+0"), || NEXT_ID.fetch_add(1, Ordering::Relaxed)).unwrap()
}

fn fill(caches: &AccountCaches, account: u32, bytes: usize) -> HeldCache {
    let held = open(caches, account);
    fs::write(held.files.join("model"), vec![1; bytes]).unwrap();
    held
}

/// A child process that another test starts would share the lock for a moment.
fn release(held: HeldCache) -> PathBuf {
    held.lock.unlock().unwrap();
    held.files.parent().unwrap().to_owned()
}

fn sweep(caches: &AccountCaches) {
    FolderLimits::new(caches.clone(), LIMIT as u64).sweep(Timestamp(0));
}

#[test]
fn a_folder_over_its_limit_stays_for_its_attempts_and_the_next_attempt_gets_an_empty_one() {
    let root = tempfile::tempdir().unwrap();
    let caches = AccountCaches { directory: root.path().into() };
    let held = fill(&caches, 1, LIMIT + 1);
    sweep(&caches);
    assert!(held.files.join("model").exists());
    assert!(!open(&caches, 1).files.join("model").exists());
    let folder = release(held);
    sweep(&caches);
    assert!(!folder.exists());
}

#[test]
fn a_stored_token_goes_after_the_last_attempt_and_no_link_leads_to_it() {
    let root = tempfile::tempdir().unwrap();
    let caches = AccountCaches { directory: root.path().into() };
    let held = open(&caches, 1);
    let folder = held.files.join("huggingface");
    fs::create_dir_all(folder.join("hub")).unwrap();
    fs::write(folder.join("token"), "").unwrap();
    symlink(&folder, release(open(&caches, 2)).join("files/huggingface")).unwrap();
    sweep(&caches);
    assert!(folder.join("token").exists());
    release(held);
    sweep(&caches);
    assert!(!folder.join("token").exists() && folder.join("hub").exists());
}

#[test]
fn the_least_recently_used_folder_goes_first() {
    let root = tempfile::tempdir().unwrap();
    let caches = AccountCaches { directory: root.path().into() };
    for (second, account) in (1..).zip([2, 1, 4, 3]) {
        let folder = File::open(release(fill(&caches, account, 80_000))).unwrap();
        folder.set_modified(UNIX_EPOCH + Duration::from_secs(second)).unwrap();
    }
    sweep(&caches);
    assert_eq!(caches.list(), [1, 3, 4]);
    caches.remove(3);
    assert_eq!(caches.list(), [1, 4]);
}

#[test]
fn attempts_that_start_together_get_the_same_folder() {
    let root = tempfile::tempdir().unwrap();
    let caches = AccountCaches { directory: root.path().join("caches") };
    let held = thread::scope(|scope| {
        [1; 8].map(|_| scope.spawn(|| open(&caches, 1))).map(|thread| thread.join().unwrap())
    });
    assert!(held.iter().all(|it| it.files == held[0].files));
}

#[test]
fn a_folder_from_an_earlier_boot_or_a_missing_one_is_replaced() {
    let root = tempfile::tempdir().unwrap();
    let caches = AccountCaches { directory: root.path().into() };
    let earlier = release(caches.folder("1+0@earlier-boot").unwrap().create().unwrap());
    let current = release(open(&caches, 1));
    assert_ne!(current, earlier);
    fs::remove_dir_all(current).unwrap();
    assert!(open(&caches, 1).files.is_dir());
}
