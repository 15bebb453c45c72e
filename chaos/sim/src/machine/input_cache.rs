//! A node's input cache, and the prefetches that fill it.

use specs::job::files::FolderId;
use specs::wire::method::Method;
use specs::wire::prefetch::{CacheReport, FillStatus, LargeInput};

use crate::world::coverage::Mark;
use crate::world::data::{DataCall, FillState};
use crate::world::files::{AttemptFiles, Call, Purpose};
use crate::world::{NodeRef, World};

impl World {
    pub(super) fn follow_prefetch_orders(&mut self, at: NodeRef, inputs: &[LargeInput]) {
        let Some(cache) = self.data.caches.get_mut(&at) else { return };
        let before = std::mem::take(&mut cache.ordered);
        for input in inputs {
            let key = input.key();
            let state = before.get(&key).copied().unwrap_or_else(|| {
                if self.healing || cache.missing(input).is_empty() || self.data.rng.chance(900) {
                    return FillState::Reading;
                }
                if self.data.rng.chance(400) {
                    self.coverage.mark(Mark::PrefetchesStalled);
                    return FillState::Stalled;
                }
                self.coverage.mark(Mark::PrefetchesFailed);
                FillState::Failed
            });
            cache.ordered.insert(key, state);
            cache.inputs.insert(key, input.clone());
        }
    }

    pub(crate) fn fill_cache(&mut self, at: NodeRef) {
        let Some(stores) = self.files.nodes.get(&at).map(|it| it.stores.clone()) else { return };
        let cache = &self.data.caches[&at];
        let reading = cache.ordered.iter().filter(|(_, state)| **state == FillState::Reading);
        let next = reading.filter_map(|(key, _)| cache.missing(&cache.inputs[key]).pop());
        let from = self.node(at).machine;
        for id in Vec::from_iter(next.map(|folder| folder.id.clone())) {
            let Some(to) = self.files.pick_store(at.site, &stores) else { return };
            let purpose = Purpose::Data(DataCall::Prefetch { at, folder: id.clone() });
            self.call(Call { from, to, sent_at: self.now, purpose }, Method::FolderOpen, &id);
        }
    }

    pub(crate) fn finish_prefetch(&mut self, at: NodeRef, id: &FolderId) {
        let is_home = id.home == self.sites[at.site].name;
        self.mark(if is_home { Mark::PrefetchesAtHome } else { Mark::PrefetchesAtPeers });
        self.note(|world| format!("{} prefetches {id:?}", world.node_name(at)));
        self.add_to_cache(at, id);
    }

    pub(super) fn add_to_cache(&mut self, at: NodeRef, id: &FolderId) {
        if let Some(cache) = self.data.caches.get_mut(&at).filter(|_| id.job.is_none()) {
            cache.folders.insert(id.clone());
        }
    }

    /// An attempt reads from a store only what the cache lacks.
    pub(super) fn read_from_cache(&mut self, at: NodeRef, attempt: &mut AttemptFiles) {
        let Some(cache) = self.data.caches.get_mut(&at) else { return };
        for input in attempt.launch.iter().flat_map(|it| &it.files).flat_map(|it| &it.inputs) {
            let large = LargeInput::of(input.parts.iter().map(|it| it.folder.clone()).collect());
            cache.inputs.extend(large.map(|it| (it.key(), it)));
        }
        let hits = attempt.missing.intersection(&cache.folders).count();
        self.coverage.add(Mark::CacheHits, hits as u64);
        attempt.missing.retain(|id| !cache.folders.contains(id));
    }

    pub(super) fn cache_report(&self, at: NodeRef) -> Option<CacheReport> {
        let cache = self.data.caches.get(&at)?;
        let mut report = CacheReport::default();
        for (key, input) in &cache.inputs {
            let missing_bytes: u64 = cache.missing(input).iter().map(|it| it.bytes).sum();
            if missing_bytes == 0 {
                report.complete.push(*key);
            } else if let Some(state) = cache.ordered.get(key) {
                report.fills.push(FillStatus {
                    key: *key,
                    done_bytes: input.bytes() - missing_bytes,
                    bytes_per_second: 0,
                    has_failed: *state == FillState::Failed,
                });
            }
        }
        Some(report)
    }
}
