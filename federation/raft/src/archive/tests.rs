//! Tests of the archive's files: durability, damage, and that no job is lost from both the state
//! and the archive.

use std::sync::Arc;

use federation_state::apply::apply;
use federation_state::apply::archive::leaving;
use federation_state::command::{AdmitJobs, ArchiveJobs, CancelJob, Command, FoundSite};
use federation_state::state::State;
use federation_wal::Disk;
use federation_wal::sim_disk::{Operation, SimDisk};
use specs::id::JobId;
use specs::job::packed::PackedSpec;
use specs::job::{JobSpec, PlacementSpec};
use specs::site::{SiteSpec, Terms};
use specs::unit::Timestamp;

use super::store::{ArchivedRecord, Store};
use super::{Archive, ArchiveView};
use crate::snapshot::Threads;

const ROOM: u64 = 1 << 30;
const FILE_BYTES: u64 = 4 << 10;

fn at_once() -> Threads {
    Arc::new(|_, task| {
        task();
        Ok(())
    })
}

fn record(number: u64) -> ArchivedRecord {
    let length = usize::try_from(number % 700).unwrap();
    let job = JobId(u128::from(number.wrapping_mul(0x9e37_79b9_7f4a_7c15)) << 40 | 7);
    ArchivedRecord { number, job, bytes: vec![number.to_le_bytes()[0] | 1; length] }
}

fn open(disk: &SimDisk) -> Store {
    Store::open(Arc::new(disk.clone()), FILE_BYTES).unwrap()
}

fn filled(disk: &SimDisk, upto: u64) -> Store {
    let mut store = open(disk);
    for number in 1..=upto {
        store.write(&record(number)).unwrap();
    }
    store.sync().unwrap();
    store
}

#[test]
fn records_are_read_back_by_number_and_by_id() {
    let disk = SimDisk::new(ROOM);
    drop(filled(&disk, 200));
    assert!(disk.list().unwrap().len() > 5);
    let mut store = open(&disk);
    assert_eq!((store.held(), store.missing(0, 205, 100)), (200, Some((201, 205))));
    for number in 1..=200 {
        assert_eq!(store.read(number).unwrap(), Some(record(number)));
        let job = record(number).job;
        assert_eq!(store.find(job, job, 9).unwrap(), [number]);
    }
    assert_eq!(store.find(JobId(0), JobId(u128::MAX), 1_000).unwrap().len(), 200);
}

#[test]
fn a_number_that_is_held_is_not_written_again() {
    let disk = SimDisk::new(ROOM);
    let mut store = filled(&disk, 3);
    let writes = disk.count(Operation::Write);
    store.write(&ArchivedRecord { bytes: vec![0; 9], ..record(2) }).unwrap();
    assert_eq!((disk.count(Operation::Write), store.held()), (writes, 3));
    assert_eq!(store.read(2).unwrap(), Some(record(2)));
}

#[test]
fn gaps_are_reported_range_by_range() {
    let disk = SimDisk::new(ROOM);
    let mut store = open(&disk);
    for number in [1, 2, 5, 9] {
        store.write(&record(number)).unwrap();
    }
    assert_eq!(store.missing(0, 10, 100), Some((3, 4)));
    assert_eq!(store.missing(4, 10, 2), Some((6, 7)));
    assert_eq!(store.missing(8, 10, 100), Some((10, 10)));
    assert_eq!(store.missing(10, 10, 100), None);
}

/// One flipped bit costs at most the record that it is in.
#[test]
fn a_flipped_bit_is_never_taken_for_a_record() {
    let disk = SimDisk::new(ROOM);
    drop(filled(&disk, 12));
    let name = disk.list().unwrap().into_iter().min().unwrap();
    let whole = open(&disk).held();
    let length = disk.read(&name).len();
    let before = disk.read(&name);
    for offset in (0..length).step_by(3) {
        disk.flip_bit(&name, offset, 5);
        let mut store = open(&disk);
        assert!(store.held() + 1 >= whole, "offset {offset}");
        for number in 1..=12 {
            let read = store.read(number).unwrap();
            assert!(read.is_none_or(|it| it == record(number)), "offset {offset}");
        }
        drop(store);
        // Opening truncates an incomplete end: restore the file.
        if disk.read(&name).len() < length {
            disk.remove(&name).unwrap();
            disk.create(&name, length as u64).unwrap().write_at(0, &before).unwrap();
        } else {
            disk.flip_bit(&name, offset, 5);
        }
    }
}

#[test]
fn a_record_that_rots_while_open_is_missing_from_then_on() {
    let disk = SimDisk::new(ROOM);
    let mut store = filled(&disk, 3);
    let name = disk.list().unwrap().remove(0);
    disk.flip_bit(&name, 40, 1);
    assert_eq!(store.read(1).unwrap(), None);
    assert_eq!(store.missing(0, 3, 9), Some((1, 1)));
    store.write(&record(1)).unwrap();
    assert_eq!(store.read(1).unwrap(), Some(record(1)));
}

/// A site with this many ended jobs.
fn state(jobs: u64) -> State {
    let spec = SiteSpec {
        site: "berlin".parse().unwrap(),
        country: "DE".parse().unwrap(),
        terms: Terms::default(),
        lend: Vec::new(),
        trust: None,
        isolation: None,
        is_country_stated: false,
    };
    let mut state = State::default();
    let found = FoundSite { spec: Arc::new(spec), address: "a:1".to_owned() };
    apply(&mut state, &Command::FoundSite(found));
    let spec = JobSpec {
        priority: 0,
        placement: PlacementSpec { sites: Vec::new(), residency: Vec::new(), spill: false },
        ..JobSpec::named(&"job".parse().unwrap())
    };
    let spec = PackedSpec::from(&spec);
    for number in 1..=jobs {
        let job = JobId(u128::from(number));
        let at = Timestamp(number);
        let request = format!("request-{number}").parse().unwrap();
        let spec = spec.clone();
        let submitter = "ada".to_owned();
        let admit = AdmitJobs { request, jobs: vec![job], spec, submitter, at };
        apply(&mut state, &Command::AdmitJobs(admit));
        apply(&mut state, &Command::CancelJob(CancelJob { job, at }));
    }
    state
}

fn archive(state: &mut State, archive: &Arc<Archive>, count: u64) {
    let jobs = (1..=count).map(|nth| JobId(u128::from(state.archived + nth))).collect();
    let it = ArchiveJobs { jobs, requests: Vec::new() };
    archive.add(leaving(state, &it));
    apply(state, &Command::ArchiveJobs(it));
}

#[test]
fn a_restored_site_archives_jobs_under_numbers_that_a_copied_archive_has_used() {
    let disk = SimDisk::new(ROOM);
    let mut backup = state(60);
    let old = Archive::open(Arc::new(disk.clone()), at_once(), FILE_BYTES);
    archive(&mut backup, &old, 10);
    archive(&mut backup.clone(), &old, 30);
    drop(old);

    let command = ArchiveJobs { jobs: [11, 55, 12].map(JobId).into(), requests: Vec::new() };
    // The second start replays the log.
    for _ in 0..2 {
        let copy = Archive::open(Arc::new(disk.clone()), at_once(), FILE_BYTES);
        copy.add(leaving(&backup, &command));
        copy.settle().unwrap();
        assert_eq!(copy.find(JobId(55), JobId(55), 9).unwrap().len(), 1);
    }
    let found = open(&disk).find(JobId(10), JobId(60), 99).unwrap();
    assert_eq!(found, [10, 11, 12, 13]);
}

/// The power fails at any disk operation. Jobs that the last snapshot lacks are in the archive, and
/// later ones are archived again by the replay of the log.
#[test]
fn a_power_loss_loses_no_job_from_both_the_state_and_the_archive() {
    const JOBS: u64 = 60;
    let whole = state(JOBS);
    let mut cut_after_a_snapshot = 0;
    for seed in 0..600_u64 {
        let disk = SimDisk::new(ROOM);
        let mut snapshot = whole.clone();
        let mut random = seed;
        for restart in 0..4_u64 {
            disk.cut_power_after(2 + (seed * 7 + restart * 13) % 60);
            let it = Archive::open(Arc::new(disk.clone()), at_once(), FILE_BYTES);
            let mut state = snapshot.clone();
            while state.archived < JOBS {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let count = (1 + (random >> 60)).min(JOBS - state.archived);
                archive(&mut state, &it, count);
                if random >> 33 & 3 == 0 {
                    // Like a snapshot: the state is saved only if the archive is durable.
                    if it.settle().is_err() {
                        break;
                    }
                    snapshot = state.clone();
                    cut_after_a_snapshot += 1;
                }
            }
            drop(it);
            disk.power_loss(seed ^ restart << 32);
            let it = Archive::open(Arc::new(disk.clone()), at_once(), FILE_BYTES);
            let missing = it.missing(0, snapshot.archived, 1).unwrap();
            assert_eq!(missing, None, "seed {seed}, restart {restart}");
            let held = it.read(1, snapshot.archived, usize::MAX).unwrap();
            let ids: Vec<u128> = held.iter().map(|record| record.job.0).collect();
            let expected: Vec<u128> = (1..=u128::from(snapshot.archived)).collect();
            assert_eq!(ids, expected, "seed {seed}, restart {restart}");
            let left = snapshot.jobs.len() as u64;
            assert_eq!(left + snapshot.archived, JOBS, "seed {seed}, restart {restart}");
        }
    }
    assert!(cut_after_a_snapshot > 500, "{cut_after_a_snapshot}");
}

#[test]
fn the_oldest_jobs_are_dropped_at_the_limit_and_not_fetched_again() {
    let disk = SimDisk::new(ROOM);
    let mut state = state(300);
    let bytes = || {
        let names = disk.list().unwrap();
        let sizes = names.iter().map(|name| disk.open(name).unwrap().len().unwrap());
        sizes.sum::<u64>()
    };
    let it = Archive::open(Arc::new(disk.clone()), at_once(), FILE_BYTES);
    archive(&mut state, &it, 200);
    assert!(bytes() > 5 * FILE_BYTES);
    it.limit_to(3 * FILE_BYTES);
    assert!(bytes() <= 3 * FILE_BYTES + 1);
    let view = it.view(200);
    assert!(view.dropped > 0 && view.missing == 0, "{view:?}");
    let numbers = |it: &Archive, archived: u64| -> Vec<u64> {
        it.newest(archived, 1_000, 1 << 30).unwrap().iter().rev().map(|it| it.number).collect()
    };
    assert_eq!(numbers(&it, 200), (view.dropped + 1..=200).collect::<Vec<_>>());
    let gone = JobId(1);
    let kept = JobId(200);
    assert!(it.find(gone, gone, 1).unwrap().is_empty());
    assert_eq!(it.find(kept, kept, 1).unwrap().len(), 1);
    // After a restart there is no limit until one is set.
    it.settle().unwrap();
    drop(it);
    let it = Archive::open(Arc::new(disk.clone()), at_once(), FILE_BYTES);
    assert_eq!(it.view(200), view);
    assert_eq!(it.missing(0, 200, 1_000).unwrap(), None);
    archive(&mut state, &it, 100);
    assert_eq!(it.view(300), ArchiveView { archived: 300, ..view });
    it.limit_to(1);
    assert_eq!(bytes(), FILE_BYTES + 1, "the file that is written stays");
    let view = it.view(300);
    assert_eq!(numbers(&it, 300), (view.dropped + 1..=300).collect::<Vec<_>>());
}

#[test]
fn stored_jobs_are_not_dropped_for_a_later_gap() {
    let disk = SimDisk::new(ROOM);
    let mut store = open(&disk);
    for number in (11..=20).chain(31..=40) {
        store.write(&record(number)).unwrap();
    }
    store.sync().unwrap();
    drop(store);
    let it = Archive::open(Arc::new(disk), at_once(), FILE_BYTES);
    assert!(!it.give_up(21, 30).unwrap(), "11 to 20 are held");
    assert_eq!((it.view(40).missing, it.view(40).dropped), (20, 0));
    assert!(it.give_up(1, 10).unwrap());
    assert_eq!((it.view(40).missing, it.view(40).dropped), (10, 10));
    assert_eq!(it.read(1, 40, 1 << 20).unwrap().len(), 20);
}

#[test]
fn archived_jobs_stay_in_memory_while_the_disk_is_full() {
    let disk = SimDisk::new(FILE_BYTES);
    let it = Archive::open(Arc::new(disk.clone()), at_once(), FILE_BYTES);
    let mut state = state(60);
    archive(&mut state, &it, 60);
    assert!(crate::snapshot::is_full(&it.settle().unwrap_err()));
    assert_eq!(it.view(60), ArchiveView { archived: 60, missing: 0, dropped: 0, is_full: true });
    let newest = it.newest(60, 60, 1 << 20).unwrap();
    assert_eq!(newest.len(), 60, "from the disk and from memory");
    let [last, first] = [&newest[0], &newest[59]];
    assert_eq!(it.find(last.job, last.job, 2).unwrap(), std::slice::from_ref(last));
    assert_eq!(it.find(first.job, first.job, 2).unwrap(), std::slice::from_ref(first));
    disk.set_free_bytes(ROOM);
    it.settle().unwrap();
    assert!(!it.view(60).is_full);
    assert_eq!(
        it.newest(60, 2, 1 << 20).unwrap().iter().map(|it| it.number).collect::<Vec<_>>(),
        [60, 59]
    );
}

#[test]
fn a_failed_sync_is_not_tried_again() {
    let disk = SimDisk::new(ROOM);
    let it = Archive::open(Arc::new(disk.clone()), at_once(), FILE_BYTES);
    let mut state = state(3);
    archive(&mut state, &it, 3);
    disk.fail(Operation::Sync, 0, std::io::ErrorKind::Other);
    it.settle().unwrap_err();
    let syncs = disk.count(Operation::Sync);
    it.settle().unwrap_err();
    assert_eq!(disk.count(Operation::Sync), syncs);
}
