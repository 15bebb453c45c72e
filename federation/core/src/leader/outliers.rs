//! Compares the GPUs of each comparison group, to find those with worse metrics or other digests.
//!
//! ```text
//!   burn-in results ─▶ import ─▶ runs of each GPU ─▶ sorted values of a group ─▶ spread
//!                                   │ │    └───────▶ digest counts of a group ─────┤
//!                                   │ └────────── evaluate ◀───────────────────────┘
//!                                   └──────────────▶ └─▶ findings
//! ```
//!
//! The last [`RUNS`] burn-ins of each GPU are stored, and its latest value of a metric represents
//! it in its group. The findings depend only on the runs, not on their order of arrival: when new
//! runs arrive, all GPUs are evaluated again ([`Comparison::advance`]), a few nodes at a time.
//!
//! # Invariants
//! * A group holds the latest value of each GPU whose run with that value was in the group
//!   ([`Comparison::violations`]).
//! * The memory for one GPU is bounded, whatever its agent reports.

mod cordon;
mod digests;
mod grading;
mod sorted_numbers;
pub(crate) mod watch;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use specs::gpu::measure::{
    ComparisonGroup, DigestMismatch, NAME_BYTES_MAX, OutlierSeverity, SlowMetric, follows_clock,
    is_more_better, is_shared,
};
use specs::gpu::{BurnInEnd, BurnInResult, NUMBERS_MAX};
use specs::id::{GpuIndex, NodeId, Revision};
use specs::released::gpu::CordonKind;

use digests::{DigestReport, Digests};
use grading::{Grade, RUNS, Spread, lag, saturate};
use sorted_numbers::SortedNumbers;

/// Most metrics that are compared at a site. Further ones are ignored.
const NAMES_MAX: usize = 512;

/// The index of a metric name.
type NameIndex = u16;

/// The measurements of a passed burn-in.
#[derive(Debug, Clone, PartialEq, Eq)]
struct BurnInRun {
    number: Revision,
    make: Arc<ComparisonGroup>,
    is_capped: bool,
    // Invariant: sorted by name, without duplicates.
    numbers: Vec<(NameIndex, u64)>,
    /// Its digests, except those that a later run has replaced.
    digests: Option<DigestReport>,
}

#[derive(Debug, Clone)]
struct GpuRuns {
    uuid: String,
    /// At most [`RUNS`], the latest last.
    runs: Vec<BurnInRun>,
}

/// The values of one metric in one group, with their spread, which is cached until they change.
#[derive(Debug, Clone, Default)]
struct GroupNumbers {
    sorted: SortedNumbers,
    spread: Option<Spread>,
}

#[derive(Debug, Clone, Copy)]
struct Meaning {
    is_more_better: bool,
    follows_clock: bool,
    is_shared: bool,
}

/// An agent's results for a GPU.
pub(crate) struct GpuResults<'a> {
    pub index: GpuIndex,
    pub uuid: &'a str,
    /// The latest last.
    pub results: Vec<&'a BurnInResult>,
}

/// The findings against a GPU, compared with others of its group.
#[derive(Debug, Clone, Default)]
pub(crate) struct GpuFindings {
    /// Both lists have the most severe entry first.
    differs: Vec<DigestMismatch>,
    behind: Vec<SlowMetric>,
}

/// The fault of a GPU. A wrong digest is more severe than a slow metric.
#[derive(Debug, Clone, Copy)]
pub(crate) enum GpuFault<'a> {
    Differs(&'a DigestMismatch),
    Behind(&'a SlowMetric),
}

/// The measurements of a site's GPUs, compared.
#[derive(Debug, Clone, Default)]
pub(crate) struct Comparison {
    names: BTreeMap<String, NameIndex>,
    /// By index.
    meanings: Vec<(String, Meaning)>,
    groups: BTreeMap<Arc<ComparisonGroup>, BTreeMap<NameIndex, GroupNumbers>>,
    nodes: BTreeMap<NodeId, BTreeMap<GpuIndex, GpuRuns>>,
    digests: Digests,
    findings: BTreeMap<NodeId, BTreeMap<GpuIndex, GpuFindings>>,
    /// The node that was evaluated again last.
    cursor: Option<NodeId>,
    /// How many nodes must be evaluated again until all findings are current.
    stale: usize,
    /// Nodes with new results. They are evaluated first.
    fresh: BTreeSet<NodeId>,
}

specs::collections!(Comparison: groups, nodes, findings, fresh);

impl GpuRuns {
    /// The latest value of each metric.
    fn latest(&self) -> impl Iterator<Item = (NameIndex, u64, &Arc<ComparisonGroup>)> {
        self.runs.iter().enumerate().flat_map(|(nth, run)| {
            let later = self.runs.get(nth + 1..).unwrap_or_default();
            let numbers = run.numbers.iter();
            let numbers =
                numbers.filter(|(name, _)| later.iter().all(|it| it.number_of(*name).is_none()));
            numbers.map(|(name, value)| (*name, *value, &run.make))
        })
    }

    fn digests(&self) -> impl Iterator<Item = &DigestReport> {
        self.runs.iter().filter_map(|run| run.digests.as_ref())
    }
}

impl GpuFindings {
    fn is_empty(&self) -> bool {
        self.differs.is_empty() && self.behind.is_empty()
    }

    /// The most severe fault, if there is one.
    pub(crate) fn fault(&self) -> Option<GpuFault<'_>> {
        if let Some(mismatch) = self.differs.first().filter(|it| it.lag == OutlierSeverity::Fault) {
            return Some(GpuFault::Differs(mismatch));
        }
        self.behind.first().filter(|it| it.lag == OutlierSeverity::Fault).map(GpuFault::Behind)
    }

    /// The severity of the worst metric.
    pub(crate) fn metric_severity(&self) -> Option<OutlierSeverity> {
        self.behind.first().map(|metric| metric.lag)
    }

    /// The severity of the worst digest.
    pub(crate) fn digest_severity(&self) -> Option<OutlierSeverity> {
        self.differs.first().map(|mismatch| mismatch.lag)
    }
}

impl core::fmt::Display for GpuFault<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Differs(it) => f.write_str(&CordonKind::Differs.write(it)),
            Self::Behind(it) => f.write_str(&CordonKind::Behind.write(it)),
        }
    }
}

impl BurnInRun {
    fn number_of(&self, name: NameIndex) -> Option<u64> {
        let at = self.numbers.binary_search_by_key(&name, |it| it.0).ok()?;
        self.numbers.get(at).map(|it| it.1)
    }
}

impl Comparison {
    /// Imports an agent's results for all of its GPUs. GPUs that it does not list are forgotten.
    pub(crate) fn import(&mut self, node: &NodeId, reported: &[GpuResults<'_>]) {
        let mut gpus = self.nodes.remove(node).unwrap_or_default();
        gpus.retain(|index, known| {
            let is_listed =
                reported.iter().any(|gpu| gpu.index == *index && gpu.uuid == known.uuid);
            if !is_listed {
                self.remove_from_groups(known);
            }
            is_listed
        });
        for gpu in reported {
            let before = gpus.remove(&gpu.index);
            let before =
                before.unwrap_or_else(|| GpuRuns { uuid: gpu.uuid.into(), runs: Vec::new() });
            let mut after = before.clone();
            for result in &gpu.results {
                self.add(&mut after.runs, result);
            }
            if after.runs != before.runs {
                self.remove_from_groups(&before);
                self.add_to_groups(&after);
            }
            if !after.runs.is_empty() {
                gpus.insert(gpu.index, after);
            }
        }
        if gpus.is_empty() {
            self.findings.remove(node);
        } else {
            self.nodes.insert(node.clone(), gpus);
            self.fresh.insert(node.clone());
        }
    }

    /// True if the result can be compared and has not been imported.
    pub(crate) fn lacks(&self, node: &NodeId, index: GpuIndex, result: &BurnInResult) -> bool {
        let known = self.nodes.get(node).and_then(|gpus| gpus.get(&index));
        let mut runs = known.into_iter().flat_map(|known| &known.runs);
        is_comparable(result) && runs.all(|run| run.number != result.number)
    }

    /// Inserts a result in order, unless it is known or older than all [`RUNS`] stored ones.
    fn add(&mut self, runs: &mut Vec<BurnInRun>, result: &BurnInResult) {
        let at = runs.partition_point(|run| run.number < result.number);
        let is_known = runs.get(at).is_some_and(|run| run.number == result.number);
        let is_early = at == 0 && runs.len() >= RUNS;
        let make = result.make.as_ref().filter(|_| !is_known && !is_early && is_comparable(result));
        let Some(make) = make else { return };
        let numbers = result.numbers.iter().take(NUMBERS_MAX);
        let named = numbers.filter(|(_, value)| *value > 0);
        let numbers = named.filter_map(|(name, value)| Some((self.index_of(name)?, value)));
        let mut numbers: Vec<(NameIndex, u64)> = numbers.collect();
        numbers.sort_unstable();
        numbers.shrink_to_fit();
        let known = self.groups.get_key_value(make).map(|(make, _)| make.clone());
        let make = known.unwrap_or_else(|| Arc::new(make.clone()));
        let number = result.number;
        let is_capped = result.capped;
        let digests = self.digests.read(result);
        runs.reserve_exact(1);
        runs.insert(at, BurnInRun { number, make, is_capped, numbers, digests });
        runs.drain(..runs.len().saturating_sub(RUNS));
        digests::keep_latest(runs.iter_mut().map(|run| &mut run.digests));
    }

    /// The index of a metric. None if its meaning is unknown, or there are too many.
    fn index_of(&mut self, name: &str) -> Option<NameIndex> {
        if let Some(known) = self.names.get(name) {
            return Some(*known);
        }
        let is_more_better = is_more_better(name).filter(|_| name.len() <= NAME_BYTES_MAX)?;
        let index = NameIndex::try_from(self.meanings.len()).ok()?;
        if self.meanings.len() >= NAMES_MAX {
            return None;
        }
        let follows_clock = follows_clock(name);
        let is_shared = is_shared(name);
        let meaning = Meaning { is_more_better, follows_clock, is_shared };
        self.meanings.push((name.into(), meaning));
        self.names.insert(name.into(), index);
        Some(index)
    }

    fn add_to_groups(&mut self, known: &GpuRuns) {
        self.stale = self.nodes.len() + 1;
        for (name, value, make) in known.latest() {
            let numbers = self.groups.entry(make.clone()).or_default().entry(name).or_default();
            numbers.sorted.insert(value);
            numbers.spread = None;
        }
        known.digests().for_each(|report| self.digests.add(report));
    }

    fn remove_from_groups(&mut self, known: &GpuRuns) {
        self.stale = self.nodes.len() + 1;
        for (name, value, make) in known.latest() {
            let Some(names) = self.groups.get_mut(make) else { continue };
            if let Some(numbers) = names.get_mut(&name) {
                numbers.sorted.remove(value);
                numbers.spread = None;
                if numbers.sorted.is_empty() {
                    names.remove(&name);
                }
            }
            if names.is_empty() {
                self.groups.remove(make);
            }
        }
        known.digests().for_each(|report| self.digests.subtract(report));
    }

    fn spread(&mut self, make: &ComparisonGroup, name: NameIndex) -> Option<Spread> {
        let numbers = self.groups.get_mut(make)?.get_mut(&name)?;
        Some(*numbers.spread.get_or_insert_with(|| numbers.sorted.spread()))
    }

    /// Recomputes the findings for a node's GPUs.
    fn evaluate(&mut self, node: &NodeId) {
        let Some(gpus) = self.nodes.remove(node) else { return };
        let mut all = BTreeMap::new();
        for (index, known) in &gpus {
            let behind = self.find_slow_metrics(known);
            let differs = self.digests.mismatches(known.digests());
            let found = GpuFindings { differs, behind };
            if !found.is_empty() {
                all.insert(*index, found);
            }
        }
        self.nodes.insert(node.clone(), gpus);
        if all.is_empty() {
            self.findings.remove(node);
        } else {
            self.findings.insert(node.clone(), all);
        }
    }

    /// The GPU's slow metrics, the most severe first.
    fn find_slow_metrics(&mut self, known: &GpuRuns) -> Vec<SlowMetric> {
        let mut found = Vec::new();
        for (name, value, make) in known.latest() {
            let Some(meaning) = self.meanings.get(usize::from(name)).map(|it| it.1) else {
                continue;
            };
            let Some(spread) = self.spread(make, name) else { continue };
            if spread.grade(meaning.is_more_better, value) == Grade::Sound {
                continue;
            }
            let grades = self.grades(known, name, meaning);
            let Some((lag, runs)) = lag(&grades, meaning.is_shared) else { continue };
            found.push(SlowMetric {
                measure: self.meanings[usize::from(name)].0.clone(),
                lag,
                value,
                median: spread.median,
                peers: saturate(spread.count.saturating_sub(1)),
                permille: spread.permille(meaning.is_more_better, value),
                runs: saturate(runs),
            });
        }
        found.sort_by_key(|it| (it.lag != OutlierSeverity::Fault, core::cmp::Reverse(it.permille)));
        found
    }

    /// The metric's grade in each run that has it, the latest first, and whether a power cap
    /// explains it.
    fn grades(&mut self, known: &GpuRuns, name: NameIndex, meaning: Meaning) -> Vec<(Grade, bool)> {
        let mut grades = Vec::new();
        for run in known.runs.iter().rev() {
            let Some(value) = run.number_of(name) else { continue };
            // A group without GPUs allows no comparison.
            let spread = self.spread(&run.make, name);
            let grade = spread.map(|it| it.grade(meaning.is_more_better, value));
            let is_explained = run.is_capped && meaning.follows_clock;
            grades.push((grade.unwrap_or(Grade::Sound), is_explained));
        }
        grades
    }

    /// Evaluates the nodes with new results, and up to `nodes` others whose findings are stale. Of
    /// these others, the GPUs for which `exists` is false are forgotten.
    pub(crate) fn advance(
        &mut self,
        nodes: usize,
        exists: impl Fn(&NodeId, GpuIndex, &str) -> bool,
    ) {
        for node in core::mem::take(&mut self.fresh) {
            self.evaluate(&node);
        }
        for _ in 0..nodes.min(self.stale).min(self.nodes.len()) {
            let after = match &self.cursor {
                None => self.nodes.keys().next(),
                Some(last) => {
                    let from = (core::ops::Bound::Excluded(last), core::ops::Bound::Unbounded);
                    self.nodes.range::<NodeId, _>(from).next().map(|it| it.0)
                }
            };
            let Some(node) = after.or_else(|| self.nodes.keys().next()).cloned() else { return };
            self.stale -= 1;
            self.forget(&node, |index, uuid| exists(&node, index, uuid));
            self.evaluate(&node);
            self.cursor = Some(node);
        }
    }

    fn forget(&mut self, node: &NodeId, exists: impl Fn(GpuIndex, &str) -> bool) {
        let Some(gpus) = self.nodes.get_mut(node) else { return };
        let gone = gpus.iter().filter(|(index, known)| !exists(**index, &known.uuid));
        let gone: Vec<GpuIndex> = gone.map(|(index, _)| *index).collect();
        let gone: Vec<GpuRuns> = gone.iter().filter_map(|index| gpus.remove(index)).collect();
        if gpus.is_empty() {
            self.nodes.remove(node);
            self.findings.remove(node);
        }
        gone.iter().for_each(|known| self.remove_from_groups(known));
    }

    fn findings_of(&self, node: &NodeId, index: GpuIndex) -> Option<&GpuFindings> {
        self.findings.get(node).and_then(|gpus| gpus.get(&index))
    }

    /// The GPU's slow metrics, the most severe first.
    pub(crate) fn slow_metrics(&self, node: &NodeId, index: GpuIndex) -> &[SlowMetric] {
        self.findings_of(node, index).map_or(&[], |found| &found.behind)
    }

    /// The digests in which the GPU differs from its group, the most severe first.
    pub(crate) fn mismatches(&self, node: &NodeId, index: GpuIndex) -> &[DigestMismatch] {
        self.findings_of(node, index).map_or(&[], |found| &found.differs)
    }

    /// All GPUs with findings.
    pub(crate) fn all_findings(&self) -> impl Iterator<Item = (&NodeId, GpuIndex, &GpuFindings)> {
        self.findings
            .iter()
            .flat_map(|(node, gpus)| gpus.iter().map(move |(index, found)| (node, *index, found)))
    }

    /// The number of the last burn-in of a GPU that is compared.
    pub(crate) fn latest(&self, node: &NodeId, index: GpuIndex) -> Option<Revision> {
        let known = self.nodes.get(node).and_then(|gpus| gpus.get(&index));
        known.and_then(|known| known.runs.last()).map(|run| run.number)
    }

    /// How many GPUs are compared.
    pub(crate) fn gpus(&self) -> usize {
        self.nodes.values().map(BTreeMap::len).sum()
    }

    /// Entries that do not follow from the runs. Linear: for tests and for simulation.
    pub(crate) fn violations(&self) -> Vec<String> {
        let mut expected: BTreeMap<(Arc<ComparisonGroup>, NameIndex), SortedNumbers> =
            BTreeMap::new();
        for known in self.nodes.values().flat_map(BTreeMap::values) {
            for (name, value, make) in known.latest() {
                expected.entry((make.clone(), name)).or_default().insert(value);
            }
        }
        let has: BTreeSet<(Arc<ComparisonGroup>, NameIndex)> = self
            .groups
            .iter()
            .flat_map(|(make, names)| names.keys().map(|name| (make.clone(), *name)))
            .collect();
        let all = self.nodes.values().flat_map(BTreeMap::values);
        let mut found = self.digests.violations(all.flat_map(GpuRuns::digests));
        if has != expected.keys().cloned().collect() {
            found.push(format!("{} numbers are known, not {}", has.len(), expected.len()));
        }
        for ((make, name), sorted) in &expected {
            let numbers = self.groups.get(make).and_then(|names| names.get(name));
            let spread = numbers.map(|numbers| numbers.sorted.spread());
            if spread != Some(sorted.spread()) {
                found.push(format!("number {name} of {}: {spread:?}", make.product));
            }
        }
        found
    }
}

/// True if the result can be compared with others.
fn is_comparable(result: &BurnInResult) -> bool {
    let is_short = result.make.as_ref().is_some_and(ComparisonGroup::is_short);
    let has_digests = result.digests.as_ref().is_some_and(|it| !it.by_kernel.is_empty());
    result.end == BurnInEnd::Passed && is_short && (has_digests || !result.numbers.is_empty())
}

#[cfg(test)]
mod tests;
