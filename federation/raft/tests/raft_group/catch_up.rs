//! Members that are far behind get a snapshot.

use federation_state::command::Command;

use crate::cluster::{Cluster, has_token, token};

const MANY: u64 = 600;

fn snapshots_often(config: &mut federation_raft::RaftConfig) {
    config.snapshot_entries = 100;
    config.kept_entries = 10;
    config.segment_bytes = 64 << 10;
}

#[test]
fn lagging_and_new_members_receive_a_snapshot() {
    catch_up(Cluster::founded(3, snapshots_often));
}

/// No entry remains in the log after the snapshot, so there is none to compare with.
#[test]
fn a_snapshot_stands_in_for_a_log_that_is_wholly_gone() {
    catch_up(Cluster::founded(3, |config| {
        snapshots_often(config);
        config.kept_entries = 0;
    }));
}

#[test]
fn large_entries_are_purged_although_they_are_few() {
    let cluster = Cluster::founded(1, |_| ());
    let Command::IssueToken(mut large) = token(1) else { unreachable!() };
    large.key.0.resize(512 << 10, 7);
    for _ in 0..80 {
        cluster.propose(&Command::IssueToken(large.clone()));
    }
    assert_eq!(cluster.group(1).metrics().purged, 0, "no snapshot has them");
    cluster.group(1).ask_for_snapshot();
    let metrics = cluster.until("a purged log", |cluster| {
        Some(cluster.group(1).metrics()).filter(|metrics| metrics.purged > 0)
    });
    assert_eq!(metrics.last_log - metrics.purged, 63);
}

fn catch_up(mut cluster: Cluster) {
    let leader = cluster.leader();
    let behind = (1..=3).find(|id| *id != leader).unwrap();
    cluster.propose(&token(MANY));
    cluster.converge();
    let had = cluster.group(behind).metrics().last_log;
    cluster.kill(behind);
    for number in 0..MANY {
        cluster.propose(&token(number));
    }
    cluster.until("a purged log", |cluster| {
        (cluster.group(cluster.leader()).metrics().purged > had).then_some(())
    });
    cluster.start(behind);
    let state = cluster.converge();
    assert!((0..=MANY).all(|number| has_token(&state, number)));
    assert!(cluster.group(behind).metrics().snapshot > had);
    cluster.start(4);
    cluster.settle(&[1, 2, 3, 4]);
    cluster.converge();
    assert!(cluster.group(4).metrics().snapshot > 0);
    // And from their own disks again.
    for id in 1..=4 {
        cluster.kill(id);
    }
    for id in 1..=4 {
        cluster.start(id);
    }
    assert!(cluster.converge().encode() == state.encode());
}
