//! Rules that exclude single nodes of a fitting shape for some requests.
//!
//! They are not part of a shape, because few requests meet them: a decision checks them node by
//! node, and only if the request is for a fraction, uses its nodes' networks, or jobs without GPUs
//! run somewhere. A [`NodeLimit`] is checked in the same way.

use alloc::sync::Arc;
use alloc::vec::Vec;

use federation_state::state::cpu_memory::CpuMemory;
use specs::id::AccountId;

use super::bitset::{NodeSet, at};
use super::choose::ChosenNode;
use super::types::{Ask, GpuAsk, NodeIndex};
use super::{CapacityIndex, GPU_MILLI};

/// The rules of one node; none by default.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Restriction {
    /// If jobs without GPUs run on the node: what they hold beyond their allowance. It counts
    /// against requests for more than their GPUs' share, and the node fits no exclusive request.
    pub cpu_jobs: Option<CpuMemory>,
    /// If only one account may use each shared GPU: the positions of those GPUs, with their
    /// accounts. A shared GPU without an entry accepts no request. The entry of a GPU that is
    /// completely free means nothing, so a release need not remove it.
    pub accounts: Option<Vec<(u8, AccountId)>>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Restrictions {
    /// By node. Nodes beyond the end have none.
    nodes: Vec<Restriction>,
    /// The number of nodes with [`Restriction::cpu_jobs`].
    with_cpu_jobs: u32,
    limit: Option<NodeLimit>,
}

/// The only nodes that requests may use.
#[derive(Debug, Clone)]
pub(crate) struct NodeLimit(Arc<[bool]>);

impl NodeLimit {
    pub(crate) fn of(nodes: impl Iterator<Item = NodeIndex>) -> Self {
        let mut is_member = Vec::new();
        for node in nodes {
            is_member.resize(is_member.len().max(at(node.0) + 1), false);
            is_member[at(node.0)] = true;
        }
        Self(is_member.into())
    }

    pub(crate) fn contains(&self, node: NodeIndex) -> bool {
        self.0.get(at(node.0)) == Some(&true)
    }
}

impl CapacityIndex {
    pub(crate) fn set_limit(&mut self, limit: Option<NodeLimit>) {
        self.restrictions.limit = limit;
    }

    fn limit(&self) -> Option<&NodeLimit> {
        self.restrictions.limit.as_ref()
    }

    /// Replaces the node's restriction.
    pub(crate) fn restrict(&mut self, node: NodeIndex, restriction: Restriction) {
        let Restrictions { nodes, with_cpu_jobs, .. } = &mut self.restrictions;
        if nodes.len() <= at(node.0) {
            if restriction == Restriction::default() {
                return;
            }
            nodes.resize_with(at(node.0) + 1, Restriction::default);
        }
        *with_cpu_jobs += u32::from(restriction.cpu_jobs.is_some());
        let before = core::mem::replace(&mut nodes[at(node.0)], restriction);
        *with_cpu_jobs -= u32::from(before.cpu_jobs.is_some());
    }

    /// The node's restriction, without entries that mean nothing.
    pub(crate) fn restriction_of(&self, node: NodeIndex) -> Restriction {
        let mut restriction = self.restrictions.nodes.get(at(node.0)).cloned().unwrap_or_default();
        if let (Some(accounts), Some(record)) = (&mut restriction.accounts, self.record(node)) {
            accounts.retain(|(gpu, _)| record.free.left_of(*gpu) < GPU_MILLI);
            accounts.sort();
        }
        restriction
    }

    /// The members of a fitting shape that admit the request.
    pub(super) fn admitting<'a>(
        &'a self,
        ask: &'a Ask,
        members: &'a NodeSet,
        shared: Option<u16>,
    ) -> impl Iterator<Item = ChosenNode> + 'a {
        let is_restricted = self.is_restricted(ask);
        let nodes = members.iter().map(move |node| ChosenNode { node, shared });
        nodes.filter(move |chosen| !is_restricted || self.admits(ask, *chosen))
    }

    /// The first of [`Self::admitting`].
    pub(super) fn first_admitting(
        &self,
        ask: &Ask,
        members: &NodeSet,
        shared: Option<u16>,
    ) -> Option<ChosenNode> {
        if self.is_restricted(ask) {
            return self.admitting(ask, members, shared).next();
        }
        members.first().map(|node| ChosenNode { node, shared })
    }

    /// False if every node admits the request.
    fn is_restricted(&self, ask: &Ask) -> bool {
        let asks_beside_gpus = ask.exclusive || ask.cpu_milli > 0 || ask.memory_mib > 0;
        matches!(ask.gpus, GpuAsk::Milli(_))
            || ask.network.is_some()
            || self.limit().is_some()
            || (self.restrictions.with_cpu_jobs > 0 && asks_beside_gpus)
    }

    /// True if the restriction of a node that fits the request admits it.
    pub(super) fn admits(&self, ask: &Ask, chosen: ChosenNode) -> bool {
        if self.limit().is_some_and(|limit| !limit.contains(NodeIndex(chosen.node))) {
            return false;
        }
        if ask.network.as_ref().is_some_and(|it| !self.network_admits(NodeIndex(chosen.node), it)) {
            return false;
        }
        let Some(restriction) = self.restrictions.nodes.get(at(chosen.node)) else { return true };
        let is_shared = chosen.shared.is_some_and(|left| left < GPU_MILLI);
        if is_shared && self.shared_gpu(ask, chosen).is_none() {
            return false;
        }
        let Some(excess) = restriction.cpu_jobs else { return true };
        !ask.exclusive && self.fits_beside(ask, chosen.node, excess)
    }

    /// True if CPU and memory are each within the request's share, or free beside `excess`.
    fn fits_beside(&self, ask: &Ask, node: u32, excess: CpuMemory) -> bool {
        let record = &self.records[at(node)];
        let kind = &self.kinds[at(record.kind)];
        let gpu_milli = match ask.gpus {
            GpuAsk::Whole(gpus) => u64::from(gpus) * u64::from(GPU_MILLI),
            GpuAsk::Milli(milli) => milli.into(),
        };
        let all = CpuMemory { cpu_milli: kind.cpu.into(), memory_mib: kind.memory.into() };
        let free =
            CpuMemory { cpu_milli: record.free.cpu.into(), memory_mib: record.free.memory.into() };
        let most = all.share(kind.machine_gpus.into(), gpu_milli).max(free.minus(excess));
        most.covers(CpuMemory {
            cpu_milli: ask.cpu_milli.into(),
            memory_mib: ask.memory_mib.into(),
        })
    }

    /// The position of a GPU with the chosen free thousandths that the request may share.
    pub(super) fn shared_gpu(&self, ask: &Ask, chosen: ChosenNode) -> Option<u8> {
        let restriction = self.restrictions.nodes.get(at(chosen.node));
        let accounts = restriction.and_then(|restriction| restriction.accounts.as_deref());
        let shared = self.records[at(chosen.node)].free.shared().iter();
        let mut gpus = shared.filter(|(left, _)| Some(*left) == chosen.shared).map(|(_, gpu)| *gpu);
        let Some(accounts) = accounts else { return gpus.next() };
        gpus.find(|gpu| {
            accounts.iter().any(|(at, account)| at == gpu && Some(account) == ask.account.as_ref())
        })
    }

    /// Records that the request's account uses the GPU.
    pub(super) fn record_account(&mut self, ask: &Ask, node: u32, gpu: u8) {
        let restriction = self.restrictions.nodes.get_mut(at(node));
        let Some(accounts) = restriction.and_then(|it| it.accounts.as_mut()) else { return };
        accounts.retain(|(at, _)| *at != gpu);
        accounts.extend(ask.account.clone().map(|account| (gpu, account)));
    }
}
