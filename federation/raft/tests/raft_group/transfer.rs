//! Snapshot transfers: they resume after an interruption, and they always finish.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex};

use federation_raft::{RaftConfig, Storage};
use federation_state::command::{Command, IssueToken};
use federation_state::state::TokenKind;
use federation_wal::hooked_disk::{Call, DiskHook, HookedDisk};
use federation_wal::sim_disk::SimDisk;
use specs::codec::Blob;
use specs::id::TokenId;
use specs::unit::Timestamp;

use crate::cluster::{Cluster, has_token, token};
use crate::disk::threads;

/// Commands of 64 KiB that no compression shrinks; this many make some pieces of a snapshot.
const BULKY: u64 = 160;

fn bulky(number: u64) -> Command {
    let mut random = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let mut next = || {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        random.to_le_bytes()
    };
    Command::IssueToken(IssueToken {
        token: TokenId(u128::from(number)),
        kind: TokenKind::Invite,
        key: Blob((0..8 << 10).flat_map(|_| next()).collect()),
        bound: String::new(),
        expires_at: Timestamp(number),
    })
}

fn only_when_asked(config: &mut RaftConfig) {
    config.snapshot_entries = u64::MAX;
    config.snapshot_bytes = u64::MAX;
    config.kept_entries = 0;
}

/// Blocks permanently after a number of large writes.
struct Stop {
    at: usize,
    large_writes: AtomicUsize,
    has_ended: Mutex<bool>,
    ended: Condvar,
}

impl Stop {
    fn after(at: usize) -> Self {
        let has_ended = Mutex::default();
        let ended = Condvar::new();
        Self { at, large_writes: AtomicUsize::new(0), has_ended, ended }
    }

    fn written(&self) -> usize {
        self.large_writes.load(Ordering::Relaxed)
    }

    /// Blocked writes fail, like those of a killed process.
    fn end(&self) {
        *self.has_ended.lock().unwrap() = true;
        self.ended.notify_all();
    }
}

impl DiskHook for Stop {
    fn write(&self, bytes: &[u8], call: Call<'_>) -> io::Result<()> {
        if bytes.len() > 100_000 && self.large_writes.fetch_add(1, Ordering::Relaxed) >= self.at {
            let ended = self.has_ended.lock().unwrap();
            let _ended = self.ended.wait_while(ended, |ended| !*ended).unwrap();
            return Err(io::Error::other("the process is gone"));
        }
        call()
    }
}

#[test]
fn a_transfer_resumes_after_a_kill_without_a_change_of_leader() {
    let mut cluster = Cluster::founded(3, only_when_asked);
    for number in 0..BULKY {
        cluster.propose(&bulky(number));
    }
    let leader = cluster.leader();
    let last = cluster.group(leader).metrics().applied;
    cluster.group(leader).ask_for_snapshot();
    cluster.until("a purged log", |cluster| {
        (cluster.group(leader).metrics().purged >= last).then_some(())
    });
    let term = cluster.group(leader).metrics().term;
    let pieces = usize::try_from(cluster.group(leader).metrics().snapshot_bytes >> 20).unwrap() + 1;
    assert!(pieces >= 8, "{pieces}");

    let wal = SimDisk::new(256 << 20);
    let snapshots = SimDisk::new(256 << 20);
    let stop_at = pieces / 2;
    let stopping = HookedDisk::new(snapshots.clone(), Stop::after(stop_at));
    let storage = |snapshots: &HookedDisk<Stop>| Storage {
        wal: Arc::new(wal.clone()),
        snapshots: Arc::new(snapshots.clone()),
        archive: Arc::new(SimDisk::new(64 << 20)),
        threads: threads(),
    };
    cluster.start_on(4, storage(&stopping));
    let address = cluster.address(4);
    let mut wanted: std::collections::BTreeMap<_, _> =
        (1..=3).map(|id| (specs::id::ControllerId(id), cluster.address(id))).collect();
    wanted.insert(specs::id::ControllerId(4), address);
    cluster.until("half of a transfer", |cluster| {
        let step = wanted.clone();
        // The step waits for the transfer, so it may end without an answer.
        let _ = cluster.on(leader, |group| async move { group.reconcile_members(step).await });
        (stopping.hook.written() > stop_at).then_some(())
    });
    let killer = stopping.clone();
    snapshots.kill_process();
    wal.kill_process();
    killer.hook.end();
    cluster.kill(4);

    let rest = HookedDisk::new(snapshots, Stop::after(usize::MAX));
    cluster.start_on(4, storage(&rest));
    cluster.settle(&[1, 2, 3, 4]);
    let state = cluster.converge();
    assert!((0..BULKY).all(|number| has_token(&state, number)));
    let rest = rest.hook.written();
    eprintln!("{pieces} pieces: {stop_at} before the kill and {rest} after it");
    // Of the piece at the break some chunks are sound: it may come again.
    assert!(rest <= pieces - stop_at + 2, "{rest} pieces after a break at {stop_at} of {pieces}");
    assert_eq!(cluster.group(leader).metrics().term, term, "the leader was lost to a transfer");
}

#[test]
fn a_lagging_member_catches_up_with_a_leader_that_keeps_writing() {
    let often = |config: &mut RaftConfig| {
        config.snapshot_entries = 200;
        config.kept_entries = 20;
        config.segment_bytes = 1 << 20;
    };
    let mut cluster = Cluster::founded(3, often);
    let leader = cluster.leader();
    let behind = (1..=3).find(|id| *id != leader).unwrap();
    for number in 0..40 {
        cluster.propose(&bulky(number));
    }
    cluster.converge();
    let had = cluster.group(behind).metrics().last_log;
    cluster.kill(behind);
    let ends = Arc::new(AtomicBool::new(false));
    let ended = ends.clone();
    let group = cluster.group(leader);
    let writing = cluster.members[&leader].runtime.spawn(async move {
        let mut number = 100;
        while !ended.load(Ordering::Relaxed) {
            let some = (number..number + 50).map(|number| group.propose(token(number)));
            for proposed in futures::future::join_all(some).await {
                proposed.unwrap();
            }
            number += 50;
        }
        number
    });
    cluster.until("a purged log", |cluster| {
        (cluster.group(leader).metrics().purged > had + 500).then_some(())
    });
    cluster.start(behind);
    // It keeps up with new entries too.
    let start = cluster.group(leader).metrics().last_log;
    for target in (start..=start + 1_000).step_by(100) {
        cluster.until("a follower that follows", |cluster| {
            (cluster.group(behind).metrics().applied > target).then_some(())
        });
    }
    ends.store(true, Ordering::Relaxed);
    let written = cluster.members[&leader].runtime.block_on(writing).unwrap();
    let state = cluster.converge();
    assert!((100..written).all(|number| has_token(&state, number)));
}

#[test]
fn members_take_snapshots_of_the_same_entries_by_themselves() {
    let cluster = Cluster::founded(3, |config| {
        config.snapshot_entries = 100;
        config.kept_entries = 10;
    });
    for number in 0..150 {
        cluster.propose(&token(number));
    }
    let taken: Vec<u64> = (1..=3)
        .map(|id| {
            cluster.until("a snapshot", |cluster| {
                let index = cluster.group(id).metrics().snapshot;
                (index > 0).then_some(index)
            })
        })
        .collect();
    assert_eq!(taken, [100; 3]);
}
