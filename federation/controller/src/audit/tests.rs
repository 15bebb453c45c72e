//! Tests of the audit log's files: storing, verifying, listing, deleting and copying.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use federation_core::JournalRecord;
use federation_raft::journal::segment::{self, Frames};
use federation_raft::journal::store::{EntryRange, Journal, JournalKind};
use specs::codec::{Blob, Message};
use specs::id::Revision;
use specs::unit::Timestamp;
use specs::wire::client::{
    Actor, AuditDefect, AuditDefectKind, AuditEntry, AuditList, AuditPosition,
};
use tempfile::TempDir;

use super::export::{Destination, Export};
use super::{query, verify};

const ENTRIES: u64 = 9;

/// A chain of entries in which the entry `n` has the time `n`. Odd entries are Ada's.
fn chain() -> Vec<JournalRecord> {
    let mut records: Vec<JournalRecord> = Vec::new();
    for number in 1..=ENTRIES {
        let name = if number % 2 == 1 { "ada" } else { "bob" };
        let previous = Blob(records.last().map(|it| it.hash.to_vec()).unwrap_or_default());
        records.push(record(&AuditEntry {
            number,
            previous,
            at: Timestamp(number),
            revision: Revision(number),
            actor: Actor { name: name.to_owned(), ..Actor::default() },
            gateway: None,
            verb: "job.cancel".to_owned(),
            outcome: "done".to_owned(),
            objects: Vec::new(),
            repeats: 0,
        }));
    }
    records
}

fn record(entry: &AuditEntry) -> JournalRecord {
    let bytes = entry.encode();
    JournalRecord { number: entry.number, hash: *blake3::hash(&bytes).as_bytes(), bytes }
}

fn frames(records: &[JournalRecord]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for record in records {
        segment::put_frame(&record.bytes, &record.hash, &mut bytes);
    }
    bytes
}

fn open(dir: &Path) -> Arc<Journal> {
    Journal::open(
        dir,
        JournalKind::Audit,
        Arc::new(|_, _| Err(std::io::Error::other("no threads in this test"))),
    )
}

fn store_with(dir: &Path, records: &[JournalRecord]) -> Arc<Journal> {
    let store = open(dir);
    store.add(&mut records.to_vec());
    store.sync();
    store
}

fn first_file(store: &Journal) -> PathBuf {
    segment::path(store.dir(), 1)
}

fn defects(store: &Journal) -> Vec<AuditDefect> {
    let hash = Blob(chain().last().unwrap().hash.to_vec());
    let done = verify::verify(store, None, &AuditPosition { number: ENTRIES, hash }).unwrap();
    assert!(done.is_complete);
    done.defects
}

fn defect(first: u64, last: u64, kind: AuditDefectKind) -> Vec<AuditDefect> {
    vec![AuditDefect { first, last, kind }]
}

fn listed(store: &Journal, query: &AuditList) -> Vec<u64> {
    query::list(store, query, ENTRIES).unwrap().entries.iter().map(|it| it.number).collect()
}

fn everything() -> AuditList {
    AuditList::decode(&[]).unwrap()
}

#[test]
fn a_change_of_any_byte_names_its_entry() {
    let dir = TempDir::new().unwrap();
    let records = chain();
    let store = store_with(dir.path(), &records);
    assert_eq!(defects(&store), []);
    let intact = frames(&records);
    let mut offset = 0;
    for frame in Frames::<AuditEntry>::of(&intact) {
        let number = frame.entry.number;
        for at in offset..offset + frame.bytes.len() {
            let mut bytes = intact.clone();
            bytes[at] ^= 0x10;
            fs::write(first_file(&store), bytes).unwrap();
            let found: Vec<_> = defects(&store).iter().map(|it| (it.first, it.last)).collect();
            assert_eq!(found, [(number, number)], "byte {at}");
        }
        offset += frame.bytes.len();
    }
}

#[test]
fn an_entry_that_was_rewritten_with_a_new_hash_is_named() {
    let dir = TempDir::new().unwrap();
    let store = store_with(dir.path(), &chain());
    for (index, number) in (1..=ENTRIES).enumerate() {
        let mut records = chain();
        let entry = AuditEntry::decode(&records[index].bytes).unwrap();
        records[index] = record(&AuditEntry { verb: "job.list".to_owned(), ..entry });
        fs::write(first_file(&store), frames(&records)).unwrap();
        assert_eq!(defects(&store), defect(number, number, AuditDefectKind::Altered));
    }
}

#[test]
fn removed_entries_are_named_also_after_a_restart() {
    for (kept, expected) in [
        (vec![1, 2, 3, 6, 7, 8, 9], defect(4, 5, AuditDefectKind::Missing)),
        (vec![3, 4, 5, 6, 7, 8, 9], defect(1, 2, AuditDefectKind::Missing)),
        (vec![1, 2, 3, 4, 5, 6], defect(7, 9, AuditDefectKind::CutOff)),
        (vec![], defect(1, 9, AuditDefectKind::CutOff)),
    ] {
        let dir = TempDir::new().unwrap();
        let mut records = chain();
        let store = store_with(dir.path(), &records);
        records.retain(|record| kept.contains(&record.number));
        fs::write(first_file(&store), frames(&records)).unwrap();
        assert_eq!(defects(&store), expected);
        // The replay of the site's log does not hide the damage.
        assert_eq!(defects(&store_with(dir.path(), &chain())), expected);
    }
}

#[test]
fn a_write_that_a_crash_has_torn_is_completed_by_the_replay() {
    let records = chain();
    let whole = frames(&records);
    for length in (frames(&records[..7]).len()..whole.len()).step_by(7) {
        let dir = TempDir::new().unwrap();
        let store = store_with(dir.path(), &records[..7]);
        fs::write(first_file(&store), &whole[..length]).unwrap();
        assert_eq!(defects(&store_with(dir.path(), &records)), [], "{length} bytes");
    }
}

#[test]
fn entries_that_a_snapshot_skipped_are_fetched_from_another_controller() {
    let records = chain();
    let dirs = [TempDir::new().unwrap(), TempDir::new().unwrap()];
    let source = store_with(dirs[0].path(), &records);
    store_with(dirs[1].path(), &records[..2]);
    let store = store_with(dirs[1].path(), &records[6..]);
    let gap = EntryRange { first: 3, last: 6 };
    assert_eq!(store.status().index.wanted, [gap]);
    assert_eq!(query::list(&store, &everything(), ENTRIES).unwrap().missing, 4);
    assert_eq!(store.fill(&crate::journals::frames(&source, gap).unwrap()).unwrap(), 4);
    assert_eq!(store.status().index.wanted, []);
    assert_eq!(defects(&store), []);
}

#[test]
fn entries_wait_in_memory_until_the_directory_can_be_written() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    fs::write(store.dir(), "a file in place of the directory").unwrap();
    store.add(&mut chain());
    store.flush(ENTRIES);
    assert!(store.status().error.starts_with("cannot write"));
    fs::remove_file(store.dir()).unwrap();
    store.flush(ENTRIES);
    assert_eq!(store.status().error, "");
    assert_eq!(defects(&store), []);
}

#[test]
fn retention_deletes_only_whole_files_of_old_entries() {
    let dir = TempDir::new().unwrap();
    let records = chain();
    let store = store_with(dir.path(), &records[..4]);
    store.drop_older(Timestamp(3)).unwrap();
    store.add(&mut records[4..].to_vec());
    store.sync();
    store.drop_older(Timestamp(4)).unwrap();
    assert_eq!(listed(&store, &everything()).len(), 9);
    store.drop_older(Timestamp(7)).unwrap();
    let store = open(dir.path());
    assert_eq!(listed(&store, &everything()), [9, 8, 7, 6, 5]);
    assert_eq!(defects(&store), []);
}

#[test]
fn a_listing_is_filtered_and_paged() {
    let dir = TempDir::new().unwrap();
    let store = store_with(dir.path(), &chain());
    let query = AuditList { user: "ada".to_owned(), since: Timestamp(3), limit: 3, ..everything() };
    assert_eq!(listed(&store, &query), [9, 7, 5]);
    let before = query::list(&store, &query, ENTRIES).unwrap().next;
    assert_eq!(listed(&store, &AuditList { before, ..query }), [3]);
    for (verb, count) in [("job", 9), ("job.cancel", 9), ("job.can", 0), ("user", 0)] {
        let query = AuditList { verb: verb.to_owned(), ..everything() };
        assert_eq!(listed(&store, &query).len(), count, "{verb}");
    }
}

#[test]
fn a_copy_continues_after_an_outage_and_a_restart() {
    let dir = TempDir::new().unwrap();
    let records = chain();
    let store = store_with(dir.path(), &records[..4]);
    let file = dir.path().join("audit.jsonl");
    let socket = dir.path().join("log");
    Export::resume(store.dir(), Destination::File(file.clone())).catch_up(store.dir()).unwrap();
    let mut syslog = Export::resume(store.dir(), Destination::Syslog(socket.clone()));
    syslog.catch_up(store.dir()).unwrap_err();

    store_with(dir.path(), &records);
    Export::resume(store.dir(), Destination::File(file.clone())).catch_up(store.dir()).unwrap();
    let server = UnixDatagram::bind(socket).unwrap();
    syslog.catch_up(store.dir()).unwrap();
    let lines = fs::read_to_string(file).unwrap();
    assert_eq!(lines.lines().count(), records.len());
    for (line, number) in lines.lines().zip(1..) {
        assert_eq!(serde_json::from_str::<serde_json::Value>(line).unwrap()["number"], number);
        let mut message = [0; 1_024];
        let length = server.recv(&mut message).unwrap();
        assert_eq!(&message[..length], format!("<110>spillway-audit: {line}").as_bytes());
    }
}
