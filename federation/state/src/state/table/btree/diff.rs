//! The difference between two versions of a tree. Shared nodes are skipped, so the cost is
//! proportional to the writes between the versions.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cmp::Ordering;

use super::{Tree, TreeNode};

/// The part of one version that remains to be compared, as a stack.
struct TreeRemainder<'a, K, V>(Vec<Piece<'a, K, V>>);

enum Piece<'a, K, V> {
    Node(&'a Arc<TreeNode<K, V>>),
    Entries(&'a [K], &'a [V]),
}

/// Calls `visit` with each key that only one version has, or with values that are not the `same`,
/// in order. Its second argument is the value in `one`.
pub(in crate::state::table) fn diff<'a, K: Ord, V>(
    one: &'a Tree<K, V>,
    other: &'a Tree<K, V>,
    same: impl Fn(&V, &V) -> bool,
    mut visit: impl FnMut(&'a K, Option<&'a V>),
) {
    if one.is_same(other) {
        return;
    }
    let mut one = TreeRemainder::of(one);
    let mut other = TreeRemainder::of(other);
    loop {
        match (one.0.last(), other.0.last()) {
            (None, None) => return,
            (Some(Piece::Node(a)), Some(Piece::Node(b))) => {
                if Arc::ptr_eq(a, b) {
                    one.0.pop();
                    other.0.pop();
                    continue;
                }
                // Open the higher node first, so that shared nodes meet at the same height.
                let a = height(a);
                let b = height(b);
                if a >= b {
                    one.open();
                }
                if b >= a {
                    other.open();
                }
            }
            (Some(Piece::Node(_)), _) => one.open(),
            (_, Some(Piece::Node(_))) => other.open(),
            (Some(Piece::Entries(..)), None) => one.step(|key, value| visit(key, Some(value))),
            (None, Some(Piece::Entries(..))) => other.step(|key, _| visit(key, None)),
            (Some(Piece::Entries(keys, _)), Some(Piece::Entries(others, _))) => {
                let order = match (keys.first(), others.first()) {
                    (Some(key), Some(other)) => key.cmp(other),
                    (None, _) => Ordering::Less,
                    (_, None) => Ordering::Greater,
                };
                match order {
                    Ordering::Less => one.step(|key, value| visit(key, Some(value))),
                    Ordering::Greater => other.step(|key, _| visit(key, None)),
                    Ordering::Equal => one.step(|key, value| {
                        other.step(|_, against| {
                            if !same(value, against) {
                                visit(key, Some(value));
                            }
                        });
                    }),
                }
            }
        }
    }
}

fn height<K, V>(node: &Arc<TreeNode<K, V>>) -> usize {
    let mut node = node;
    let mut height = 0;
    while let TreeNode::Inner(inner) = &**node {
        let Some(first) = inner.children.first() else { break };
        node = first;
        height += 1;
    }
    height
}

impl<'a, K, V> TreeRemainder<'a, K, V> {
    fn of(tree: &'a Tree<K, V>) -> Self {
        Self(tree.root.iter().map(Piece::Node).collect())
    }

    /// Replaces the first node with its contents.
    fn open(&mut self) {
        let Some(Piece::Node(node)) = self.0.last() else { return };
        let node: &'a Arc<TreeNode<K, V>> = node;
        self.0.pop();
        match &**node {
            TreeNode::Leaf(leaf) => self.0.push(Piece::Entries(&leaf.keys, &leaf.values)),
            TreeNode::Inner(inner) => self.0.extend(inner.children.iter().rev().map(Piece::Node)),
        }
    }

    /// Visits the first entry, if there is one, and skips it.
    fn step(&mut self, visit: impl FnOnce(&'a K, &'a V)) {
        let Some(Piece::Entries(keys, values)) = self.0.last_mut() else { return };
        if let Some((key, value)) = keys.first().zip(values.first()) {
            visit(key, value);
        }
        *keys = keys.get(1..).unwrap_or_default();
        *values = values.get(1..).unwrap_or_default();
        if keys.is_empty() {
            self.0.pop();
        }
    }
}
