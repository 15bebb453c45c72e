//! The waiting parts that newer ones replace.

use fabric_files::backlog::superseded;
use specs::id::{Epoch, JobId};
use specs::wire::parts::{Part, PartKind};

use crate::support::owner;

fn part(kind: PartKind) -> Part {
    Part::empty(kind, owner().home, JobId(1), Epoch(1), "n01".parse().unwrap())
}

fn shard(step: u32) -> Part {
    Part { label: step.to_string(), ..part(PartKind::Checkpoint) }
}

fn position(waiting: &[Part]) -> Option<usize> {
    superseded(&waiting.iter().collect::<Vec<_>>())
}

/// The labels that wait after the shards of these steps have arrived, the oldest first.
fn remaining(steps: impl Iterator<Item = u32>) -> Vec<String> {
    let mut waiting = Vec::new();
    for step in steps {
        waiting.push(shard(step));
        if let Some(position) = position(&waiting) {
            waiting.remove(position);
        }
    }
    waiting.into_iter().map(|part| part.label).collect()
}

#[test]
fn newer_part_replaces_an_older_one_of_its_kind() {
    for kind in [PartKind::Checkpoint, PartKind::Discarded, PartKind::Snapshot] {
        assert_eq!(position(&[part(PartKind::Result), part(kind), part(kind)]), Some(1), "{kind}");
    }
}

#[test]
fn part_never_replaces_one_of_another_kind() {
    let waiting: Vec<Part> = PartKind::ALL.iter().copied().map(part).collect();
    for len in 0..=waiting.len() {
        assert_eq!(position(&waiting[..len]), None);
    }
}

#[test]
fn three_shards_wait_and_the_newest_is_among_them() {
    assert_eq!(remaining(1..=3), ["1", "2", "3"]);
    for last in 4..50 {
        let labels = remaining(1..=last);
        assert_eq!(labels.len(), 3);
        assert_eq!(labels[2], last.to_string());
    }
}

#[test]
fn nodes_keep_the_same_shards_whatever_their_order() {
    let mut ascending = remaining(1..=50);
    let mut descending = remaining((1..50).rev().chain([50]));
    ascending.sort();
    descending.sort();
    assert_eq!(ascending, descending);
}
