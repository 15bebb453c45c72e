//! The large inputs in the caches of one site's nodes, and the nodes that a job prefers for them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::rules::files::inputs::start_files;
use federation_state::state::{Job, State};
use specs::id::NodeId;
use specs::wire::prefetch::{CacheReport, InputKey, LISTED_INPUTS_MAX, LargeInput};

use super::capacity_index::{NodeIndex, NodeLimit};

/// A large input with the values that each plan needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyedInput {
    pub key: InputKey,
    pub bytes: u64,
    pub input: Arc<LargeInput>,
}

impl KeyedInput {
    pub(crate) fn new(input: LargeInput) -> Self {
        Self { key: input.key(), bytes: input.bytes(), input: Arc::new(input) }
    }

    /// The job's large inputs, the largest first.
    pub(crate) fn all_of(state: &State, job: &Job) -> Vec<Self> {
        let inputs = start_files(state, job).into_iter().flat_map(|files| files.inputs);
        let folders = inputs.map(|input| input.parts.into_iter().map(|it| it.folder).collect());
        let mut large: Vec<Self> = folders.filter_map(LargeInput::of).map(Self::new).collect();
        large.sort_by_key(|input| (core::cmp::Reverse(input.bytes), input.key));
        large.dedup_by_key(|input| input.key);
        large.truncate(LISTED_INPUTS_MAX);
        large
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct NodeCaches {
    /// The last report of each node; none if it has no cache.
    reports: BTreeMap<NodeId, Option<CacheReport>>,
    /// The nodes that have an input or are fetching it.
    holders: BTreeMap<InputKey, BTreeSet<NodeId>>,
}

specs::collections!(NodeCaches: reports, holders);

impl NodeCaches {
    pub(crate) fn set(&mut self, node: &NodeId, report: Option<&CacheReport>) {
        let report = report.filter(|it| it.complete.len().max(it.fills.len()) <= LISTED_INPUTS_MAX);
        if self.reports.get(node).is_some_and(|known| known.as_ref() == report) {
            return;
        }
        self.remove(node);
        for key in report.into_iter().flat_map(held_keys) {
            self.holders.entry(key).or_default().insert(node.clone());
        }
        self.reports.insert(node.clone(), report.cloned());
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&NodeId) -> bool) {
        let gone: Vec<NodeId> = self.reports.keys().filter(|it| !is_kept(it)).cloned().collect();
        gone.iter().for_each(|node| self.remove(node));
    }

    pub(crate) fn get(&self, node: &NodeId) -> Option<&CacheReport> {
        self.reports.get(node)?.as_ref()
    }

    pub(crate) fn has_report(&self, node: &NodeId) -> bool {
        self.reports.contains_key(node)
    }

    /// The nodes that have all these inputs.
    pub(crate) fn having(&self, keys: Vec<InputKey>) -> Option<PreferredNodes<'_>> {
        self.select(CacheQuery { held: *keys.first()?, complete: keys })
    }

    /// The nodes that have the input or are fetching it.
    pub(crate) fn fetching(&self, key: InputKey) -> Option<PreferredNodes<'_>> {
        self.select(CacheQuery { held: key, complete: Vec::new() })
    }

    fn select(&self, query: CacheQuery) -> Option<PreferredNodes<'_>> {
        self.holders.contains_key(&query.held).then_some(PreferredNodes::Cached(self, query))
    }

    fn matching(&self, query: &CacheQuery) -> impl Iterator<Item = &NodeId> {
        self.holders.get(&query.held).into_iter().flatten().filter(move |node| {
            self.get(node)
                .is_some_and(|it| query.complete.iter().all(|key| it.complete.contains(key)))
        })
    }

    fn remove(&mut self, node: &NodeId) {
        let Some(Some(report)) = self.reports.remove(node) else { return };
        for key in held_keys(&report) {
            let Some(holders) = self.holders.get_mut(&key) else { continue };
            holders.remove(node);
            if holders.is_empty() {
                self.holders.remove(&key);
            }
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CacheQuery {
    held: InputKey,
    complete: Vec<InputKey>,
}

/// The nodes to which one try of a placement is limited.
#[derive(Debug, Clone)]
pub(crate) enum PreferredNodes<'a> {
    Cached(&'a NodeCaches, CacheQuery),
    Listed(&'a [NodeId]),
    Any,
}

/// Converts preferences to the node numbers of one index. The jobs of a sweep share the result.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodeLimits(BTreeMap<CacheQuery, NodeLimit>);

impl NodeLimits {
    pub(crate) fn get<'a, I: Iterator<Item = NodeIndex>>(
        &mut self,
        preferred: &PreferredNodes<'a>,
        numbers_of: impl Fn(&'a NodeId) -> I,
    ) -> Option<NodeLimit> {
        match *preferred {
            PreferredNodes::Any => None,
            PreferredNodes::Listed(nodes) => Some(NodeLimit::of(nodes.iter().flat_map(numbers_of))),
            PreferredNodes::Cached(caches, ref query) => {
                let numbers = caches.matching(query).flat_map(numbers_of);
                Some(self.0.entry(query.clone()).or_insert_with(|| NodeLimit::of(numbers)).clone())
            }
        }
    }
}

fn held_keys(report: &CacheReport) -> impl Iterator<Item = InputKey> {
    let fetched = report.fills.iter().filter(|fill| !fill.has_failed).map(|fill| fill.key);
    report.complete.iter().copied().chain(fetched)
}
