//! The record of a node. A job may end on any node of the site, so its record is rarely in a CPU
//! cache. Two records therefore fit into one cache line.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::types::{GPU_MILLI, GpuMask, NODE_GPUS_MAX, TakenPart};

/// One node.
#[derive(Debug, Clone, Default)]
#[repr(align(32))]
pub(crate) struct NodeRecord {
    pub free: FreeResources,
    pub kind: u32,
    pub status: NodeStatus,
}

const _: () = assert!(size_of::<NodeRecord>() == 32, "a site has a hundred thousand of them");

impl NodeRecord {
    /// True if jobs may be placed on the node: it exists, is usable and has no exclusive job.
    pub(super) fn is_listed(&self) -> bool {
        self.status.0 & NodeStatus::FLAGS == NodeStatus::EXISTS | NodeStatus::USABLE
    }
}

/// The number of a node's [`Topology`] and its flags, in one word.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct NodeStatus(u32);

/// Hall, rack and domain of a node; [`NO_GROUP`] for none. Nodes of one rack share it.
pub(crate) type Topology = [u32; 3];

pub(crate) const NO_GROUP: u32 = u32::MAX;

impl NodeStatus {
    /// Cleared when the node is removed.
    const EXISTS: u32 = 1;
    const USABLE: u32 = 2;
    /// Allocated to an exclusive job.
    const ALONE: u32 = 4;
    const FLAGS: u32 = Self::EXISTS | Self::USABLE | Self::ALONE;

    /// A node that exists and is not usable yet. There are no more topologies than nodes, which is
    /// far fewer than the bits next to the flags can number.
    pub(super) fn new(place: u32) -> Self {
        Self((place << 3) | Self::EXISTS)
    }

    pub(super) fn place(self) -> u32 {
        self.0 >> 3
    }

    pub(super) fn exists(self) -> bool {
        self.0 & Self::EXISTS != 0
    }

    pub(super) fn is_usable(self) -> bool {
        self.0 & Self::USABLE != 0
    }

    pub(super) fn is_alone(self) -> bool {
        self.0 & Self::ALONE != 0
    }

    pub(super) fn remove(&mut self) {
        self.0 &= !Self::EXISTS;
    }

    pub(super) fn set_usable(&mut self, usable: bool) {
        self.0 = (self.0 & !Self::USABLE) | (u32::from(usable) * Self::USABLE);
    }

    pub(super) fn set_alone(&mut self, alone: bool) {
        self.0 = (self.0 & !Self::ALONE) | (u32::from(alone) * Self::ALONE);
    }
}

/// The free resources of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FreeResources {
    gpus: FreeGpus,
    pub cpu: u32,
    pub memory: u32,
}

/// The representation is canonical: `Mixed` never holds a value that `Whole` can represent.
#[derive(Debug, Clone, PartialEq, Eq)]
enum FreeGpus {
    /// Whole GPUs, one bit each, of a node that shares none.
    Whole(u64),
    Mixed(Box<PartlyFreeGpus>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct PartlyFreeGpus {
    whole: GpuMask,
    shared: Vec<(u16, u8)>,
}

impl Default for FreeGpus {
    fn default() -> Self {
        Self::Whole(0)
    }
}

impl FreeGpus {
    fn of(whole: GpuMask, shared: Vec<(u16, u8)>) -> Self {
        match u64::try_from(whole.0) {
            Ok(bits) if shared.is_empty() => Self::Whole(bits),
            Ok(_) | Err(_) => Self::Mixed(Box::new(PartlyFreeGpus { whole, shared })),
        }
    }
}

impl FreeResources {
    pub(super) fn whole_node(gpus: u32, cpu: u32, memory: u32) -> Self {
        Self { gpus: FreeGpus::of(GpuMask::first(gpus), Vec::new()), cpu, memory }
    }

    /// The completely free GPUs.
    pub(super) fn whole(&self) -> GpuMask {
        match &self.gpus {
            FreeGpus::Whole(bits) => GpuMask((*bits).into()),
            FreeGpus::Mixed(mixed) => mixed.whole,
        }
    }

    /// The number of completely free GPUs.
    pub(super) fn count(&self) -> u32 {
        match &self.gpus {
            FreeGpus::Whole(bits) => bits.count_ones(),
            FreeGpus::Mixed(mixed) => mixed.whole.count(),
        }
    }

    /// The free thousandths and the position of each shared GPU, the fullest first.
    pub(super) fn shared(&self) -> &[(u16, u8)] {
        match &self.gpus {
            FreeGpus::Whole(_) => &[],
            FreeGpus::Mixed(mixed) => &mixed.shared,
        }
    }

    /// Thousandths left of each shared GPU.
    pub(super) fn lefts(&self) -> Box<[u16]> {
        match &self.gpus {
            FreeGpus::Whole(_) => Box::default(),
            FreeGpus::Mixed(mixed) => mixed.shared.iter().map(|(left, _)| *left).collect(),
        }
    }

    /// Thousandths left of a GPU.
    pub(super) fn left_of(&self, gpu: u8) -> u16 {
        if u32::from(gpu) < NODE_GPUS_MAX && GpuMask::one(gpu).is_within(self.whole()) {
            return GPU_MILLI;
        }
        self.shared().iter().find(|(_, it)| *it == gpu).map_or(0, |(left, _)| *left)
    }

    fn set_left(&mut self, gpu: u8, left: u16) {
        let mut whole = self.whole().without(GpuMask::one(gpu));
        let mut shared = self.take_shared();
        shared.retain(|(_, it)| *it != gpu);
        if left >= GPU_MILLI {
            whole = whole.with(GpuMask::one(gpu));
        } else if left > 0 {
            let place = shared.binary_search(&(left, gpu)).unwrap_or_else(|place| place);
            shared.insert(place, (left, gpu));
        }
        self.gpus = FreeGpus::of(whole, shared);
    }

    /// Moves the list out. The caller must assign `gpus` afterwards.
    fn take_shared(&mut self) -> Vec<(u16, u8)> {
        match &mut self.gpus {
            FreeGpus::Whole(_) => Vec::new(),
            FreeGpus::Mixed(mixed) => core::mem::take(&mut mixed.shared),
        }
    }

    /// Marks whole GPUs as allocated or unavailable.
    pub(super) fn take_whole(&mut self, gpus: GpuMask) {
        match (&mut self.gpus, u64::try_from(gpus.0)) {
            (FreeGpus::Whole(bits), Ok(taken)) => *bits &= !taken,
            (FreeGpus::Whole(_) | FreeGpus::Mixed(_), Ok(_) | Err(_)) => {
                self.gpus = FreeGpus::of(self.whole().without(gpus), self.take_shared());
            }
        }
    }

    /// The resources must be free.
    pub(super) fn take_share(&mut self, gpu: u8, milli: u16) {
        self.set_left(gpu, self.left_of(gpu).saturating_sub(milli));
    }

    /// The resources must be free.
    pub(super) fn take(&mut self, part: &TakenPart) {
        self.take_whole(part.gpus);
        if let Some((gpu, milli)) = part.share {
            self.take_share(gpu, milli);
        }
        self.cpu = self.cpu.saturating_sub(part.cpu_milli);
        self.memory = self.memory.saturating_sub(part.memory_mib);
    }

    pub(super) fn release(&mut self, part: &TakenPart, empty: &Self) {
        match (&mut self.gpus, &empty.gpus, u64::try_from(part.gpus.0)) {
            (FreeGpus::Whole(bits), FreeGpus::Whole(all), Ok(given)) => *bits |= given & all,
            (
                FreeGpus::Whole(_) | FreeGpus::Mixed(_),
                FreeGpus::Whole(_) | FreeGpus::Mixed(_),
                Ok(_) | Err(_),
            ) => {
                let gpus = part.gpus.both(empty.whole());
                let mut shared = self.take_shared();
                shared.retain(|(_, gpu)| !GpuMask::one(*gpu).is_within(gpus));
                self.gpus = FreeGpus::of(self.whole().with(gpus), shared);
            }
        }
        if let Some((gpu, milli)) = part.share.filter(|(gpu, _)| empty.left_of(*gpu) > 0) {
            self.set_left(gpu, self.left_of(gpu).saturating_add(milli));
        }
        self.cpu = self.cpu.saturating_add(part.cpu_milli).min(empty.cpu);
        self.memory = self.memory.saturating_add(part.memory_mib).min(empty.memory);
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use proptest::prelude::*;

    use super::*;
    use crate::leader::placement::capacity_index::NodeIndex;

    fn part(gpus: GpuMask, share: Option<(u8, u16)>) -> TakenPart {
        TakenPart { node: NodeIndex(0), gpus, share, cpu_milli: 0, memory_mib: 0, exclusive: false }
    }

    proptest! {
        /// Covers nodes below and above 64 GPUs, which have different representations.
        #[test]
        fn free_resources_match_a_plain_list_of_gpus(
            gpus in prop::sample::select(vec![1u8, 8, 63, 64, 65, 127]),
            steps in prop::collection::vec((any::<bool>(), any::<bool>(), any::<u8>(), 1u16..=999), 0..60),
        ) {
            let empty = FreeResources::whole_node(gpus.into(), 0, 0);
            let mut free = empty.clone();
            let mut left = vec![GPU_MILLI; gpus.into()];
            for (take, whole, gpu, milli) in steps {
                let gpu = gpu % gpus;
                let there = left[usize::from(gpu)];
                let milli = if whole { GPU_MILLI } else { milli };
                let one = GpuMask::one(gpu);
                let part = if whole { part(one, None) } else { part(GpuMask(0), Some((gpu, milli))) };
                if take && there >= milli {
                    free.take(&part);
                    left[usize::from(gpu)] -= milli;
                } else if !take && there + milli <= GPU_MILLI {
                    free.release(&part, &empty);
                    left[usize::from(gpu)] += milli;
                }
                for (gpu, left) in (0..gpus).zip(&left) {
                    prop_assert_eq!(free.left_of(gpu), *left);
                }
                let whole = left.iter().filter(|left| **left == GPU_MILLI).count();
                prop_assert_eq!(free.count() as usize, whole);
                prop_assert_eq!(free.whole().count() as usize, whole);
            }
            // Equal resources compare equal, whatever their history.
            let mut again = FreeResources::whole_node(gpus.into(), 0, 0);
            for (gpu, left) in (0..gpus).zip(left) {
                match GPU_MILLI - left {
                    0 => {}
                    GPU_MILLI => again.take(&part(GpuMask::one(gpu), None)),
                    milli => again.take_share(gpu, milli),
                }
            }
            prop_assert_eq!(again, free);
        }
    }
}
