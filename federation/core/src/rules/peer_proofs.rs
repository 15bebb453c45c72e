//! Proofs that a host shows of the GPUs it grants: which ones it tells of, which ones its home lacks, and
//! whether one proves anything.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use specs::codec::Message;
use specs::gpu::{HealthProof, ProofNeed, SignedProof};
use specs::id::{GpuIndex, GrantId, NodeId, Revision, SiteId};
use specs::site::Trust;
use specs::unit::{Millis, Timestamp};
use specs::version::ClusterVersion;
use specs::wire::peer::{ProofKey, ShownProof, Slot, SlotGpu};

use super::health;
use crate::state::index::NamedKey;
use crate::state::{BorrowedGrant, Gpu, State, VerifiedProof};

/// The version that brings it.
pub(crate) const SINCE: ClusterVersion = ClusterVersion::PEER_PROOFS;

const DAY: u64 = 86_400_000;
/// A proof whose signed time is further than this from what its host says of its age is refused. Wall
/// clocks are compared for this alone, and a certificate asks no less of them.
const CLOCKS_APART_MAX: u64 = DAY;
/// However long a proof says that it holds.
const VALID_MAX: u64 = 31 * DAY;

/// At the host: GPUs of a slot, as its home is told.
pub(crate) fn told<'a>(
    version: ClusterVersion,
    gpus: impl Iterator<Item = &'a Gpu>,
) -> Vec<SlotGpu> {
    if version < SINCE {
        return Vec::new();
    }
    let told = |gpu: &Gpu| SlotGpu {
        index: gpu.info.index,
        proof: gpu.proven.as_ref().map_or(Revision(0), |proven| proven.number),
    };
    let mut all: Vec<SlotGpu> = gpus.map(told).collect();
    all.sort_unstable();
    all
}

/// At the host: what a home is shown that asked for a proof, if it is still the present one of a GPU
/// that is granted to that home.
pub(crate) fn shown(
    state: &State,
    home: &SiteId,
    key: &ProofKey,
    proof: &SignedProof,
    at: Timestamp,
) -> Option<ShownProof> {
    let node = state.nodes.get(&key.node)?;
    let gpu = node.gpus.iter().find(|gpu| gpu.info.index == key.index)?;
    let grant = state.grants.get(&gpu.grant?)?;
    let proven = gpu.proven.as_ref().filter(|it| it.number == key.number)?;
    let said = HealthProof::decode(&proof.body.0).ok()?;
    let is_it = (said.tier, said.passed_at) == (proven.tier, proven.passed_at);
    let shown = ShownProof { key: key.clone(), age: proven.age(at), proof: proof.clone() };
    (grant.home == *home && is_it).then_some(shown)
}

/// At the home: whether it uses no GPUs of the host without a proof that it has verified. A site that
/// trusts its own nodes as declared trusts those of its hosts.
pub(crate) fn are_required(state: &State, host: &SiteId) -> bool {
    let trust = state.site.as_ref().and_then(|site| site.trust);
    let asks = health::asks_for_proofs(state) && trust == Some(Trust::Proven);
    asks && are_shown(state, host)
}

/// At the home: whether the host shows proofs.
pub(crate) fn are_shown(state: &State, host: &SiteId) -> bool {
    state.version >= SINCE && state.peers.get(host).is_some_and(|peer| peer.shows)
}

/// True if the host tells the slot's GPUs as it should: otherwise it tells none of them.
pub(crate) fn is_told_well(slot: &Slot) -> bool {
    slot.which.len() as u64 == u64::from(slot.gpus.0)
        && slot.which.is_sorted_by(|one, other| one.index < other.index)
}

/// The keys of the proofs that a slot tells of.
pub(crate) fn keys(slot: &Slot) -> impl Iterator<Item = ProofKey> {
    let with = slot.which.iter().filter(|gpu| gpu.proof != Revision(0));
    with.map(|gpu| key(slot, gpu))
}

/// The key of the proof that a slot tells of one of its GPUs.
pub(crate) fn key(slot: &Slot, gpu: &SlotGpu) -> ProofKey {
    ProofKey { node: slot.node.clone(), index: gpu.index, number: gpu.proof }
}

/// At the home: what was verified of the proof that a slot tells of one of its GPUs.
pub(crate) fn of<'a>(
    held: &'a BorrowedGrant,
    slot: &Slot,
    gpu: &SlotGpu,
) -> Option<&'a VerifiedProof> {
    find(&held.proofs, &key(slot, gpu))
}

pub(crate) fn find<'a>(proofs: &'a [VerifiedProof], key: &ProofKey) -> Option<&'a VerifiedProof> {
    let at = proofs.binary_search_by(|it| it.key.cmp(key)).ok()?;
    proofs.get(at)
}

/// At the home: whether a loan names the GPU.
pub(crate) fn is_named(
    state: &State,
    host: &SiteId,
    grant: GrantId,
    node: &NodeId,
    gpu: GpuIndex,
) -> bool {
    state.named.contains(&NamedKey { host: host.clone(), grant, node: node.clone(), gpu })
}

/// At the home: proofs that the host tells of, and that are not verified.
pub(crate) fn lacking(state: &State, host: &SiteId) -> Vec<ProofKey> {
    let open = state.held_at(host).filter(|(_, held)| !held.recalled && !held.returned);
    open.flat_map(|(_, held)| lacking_of(held)).collect()
}

/// The keys of one grant's proofs that are not verified.
pub(crate) fn lacking_of(held: &BorrowedGrant) -> impl Iterator<Item = ProofKey> + '_ {
    let all = held.slots.iter().flat_map(keys);
    all.filter(|key| find(&held.proofs, key).is_none())
}

/// At the home: what to keep of a proof whose signature is that of the node's agent, so long after it
/// was asked for at the least.
///
/// # Errors
/// Why it proves nothing, in words.
pub(crate) fn judge(
    host: &SiteId,
    it: &ShownProof,
    at: Timestamp,
    since_asked: Millis,
) -> Result<VerifiedProof, String> {
    let said = HealthProof::decode(&it.proof.body.0).map_err(|error| error.to_string())?;
    let ProofKey { node, index, .. } = &it.key;
    if said.site != *host || said.node != *node || said.index != *index {
        let site = &said.site;
        let node = &said.node;
        let index = said.index;
        return Err(alloc::format!("it is of GPU {index} of {node} at {site}"));
    }
    if !said.tier.proves() {
        return Err(alloc::format!("{} proves too little", said.tier));
    }
    if !said.names_its_kernels() {
        return Err(alloc::format!("its kernels are not those of agents of {}", said.agent));
    }
    // Its age was told later than it was asked for.
    let passed_at = Timestamp(at.0.saturating_sub(since_asked.0).saturating_sub(it.age.0));
    let apart = said.passed_at.0.abs_diff(passed_at.0);
    if apart > CLOCKS_APART_MAX {
        let hours = apart / 3_600_000;
        return Err(alloc::format!("it was signed {hours} h apart from the age that is told"));
    }
    let expires_at = Timestamp(passed_at.0.saturating_add(said.valid_for.0.min(VALID_MAX)));
    if expires_at <= at {
        return Err("it has expired".into());
    }
    Ok(VerifiedProof { key: it.key.clone(), tier: said.tier, passed_at, expires_at })
}

impl VerifiedProof {
    /// True if it holds then, and is what is demanded.
    pub(crate) fn will_do(&self, need: Option<&ProofNeed>, at: Timestamp) -> bool {
        let age = Millis(at.0.saturating_sub(self.passed_at.0));
        self.expires_at > at && need.is_none_or(|need| need.is_met(self.tier, age))
    }
}
