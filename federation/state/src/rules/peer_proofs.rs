//! The proofs of granted GPUs: which ones a host announces, which ones the home lacks, and whether
//! one is valid.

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

/// The site version that introduces this feature.
pub const SINCE: ClusterVersion = ClusterVersion::PEER_PROOFS;

const DAY: u64 = 86_400_000;
/// A proof is refused if its signed time differs by more than this from the age that its host
/// reports. Wall clocks are compared only for this, and certificates need the same accuracy.
const CLOCKS_APART_MAX: u64 = DAY;
/// Upper bound on the validity that a proof claims.
const VALID_MAX: u64 = 31 * DAY;

/// At the host: the GPUs of a slot, as they are reported to the home.
pub fn for_report<'a>(
    version: ClusterVersion,
    gpus: impl Iterator<Item = &'a Gpu>,
) -> Vec<SlotGpu> {
    if version < SINCE {
        return Vec::new();
    }
    let mut all: Vec<SlotGpu> = gpus
        .map(|gpu| SlotGpu {
            index: gpu.info.index,
            proof: gpu.proven.as_ref().map_or(Revision(0), |proven| proven.number),
        })
        .collect();
    all.sort_unstable();
    all
}

/// At the host: the answer to a home's request for a proof. None unless it is the current proof of
/// a GPU that is granted to that home.
pub fn shown(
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
    let signed = HealthProof::decode(&proof.body.0).ok()?;
    let is_current = (signed.tier, signed.passed_at) == (proven.tier, proven.passed_at);
    let shown = ShownProof { key: key.clone(), age: proven.age(at), proof: proof.clone() };
    (grant.home == *home && is_current).then_some(shown)
}

/// At the home: true if the host's GPUs may only be used with a verified proof. A site that trusts
/// its own nodes as declared also trusts the nodes of its hosts.
pub fn are_required(state: &State, host: &SiteId) -> bool {
    let trust = state.site.as_ref().and_then(|site| site.trust);
    let needs_proofs = health::asks_for_proofs(state) && trust == Some(Trust::Proven);
    needs_proofs && are_shown(state, host)
}

/// At the home: true if the host provides proofs.
pub fn are_shown(state: &State, host: &SiteId) -> bool {
    state.version >= SINCE && state.peers.get(host).is_some_and(|peer| peer.shows)
}

/// True if the slot lists each of its GPUs once, in order. Otherwise its list is ignored.
pub fn lists_its_gpus(slot: &Slot) -> bool {
    slot.which.len() as u64 == u64::from(slot.gpus.0)
        && slot.which.is_sorted_by(|one, other| one.index < other.index)
}

/// The keys of the proofs that a slot announces.
pub(crate) fn keys(slot: &Slot) -> impl Iterator<Item = ProofKey> {
    let with = slot.which.iter().filter(|gpu| gpu.proof != Revision(0));
    with.map(|gpu| key(slot, gpu))
}

/// The key of the proof that a slot announces for one of its GPUs.
pub(crate) fn key(slot: &Slot, gpu: &SlotGpu) -> ProofKey {
    ProofKey { node: slot.node.clone(), index: gpu.index, number: gpu.proof }
}

/// At the home: the verified proof of one of a slot's GPUs.
pub fn of<'a>(held: &'a BorrowedGrant, slot: &Slot, gpu: &SlotGpu) -> Option<&'a VerifiedProof> {
    find(&held.proofs, &key(slot, gpu))
}

pub(crate) fn find<'a>(proofs: &'a [VerifiedProof], key: &ProofKey) -> Option<&'a VerifiedProof> {
    let at = proofs.binary_search_by(|it| it.key.cmp(key)).ok()?;
    proofs.get(at)
}

/// At the home: whether a loan names the GPU.
pub fn is_named(
    state: &State,
    host: &SiteId,
    grant: GrantId,
    node: &NodeId,
    gpu: GpuIndex,
) -> bool {
    state.named.contains(&NamedKey { host: host.clone(), grant, node: node.clone(), gpu })
}

/// At the home: the proofs that the host announces and that are not verified yet.
pub fn lacking(state: &State, host: &SiteId) -> Vec<ProofKey> {
    let open = state.held_at(host).filter(|(_, held)| !held.recalled && !held.returned);
    open.flat_map(|(_, held)| lacking_of(held)).collect()
}

/// The keys of one grant's proofs that are not verified.
pub fn lacking_of(held: &BorrowedGrant) -> impl Iterator<Item = ProofKey> + '_ {
    let all = held.slots.iter().flat_map(keys);
    all.filter(|key| find(&held.proofs, key).is_none())
}

/// At the home: validates a proof whose signature has been checked, and returns the record to
/// store. `since_asked` is the time since the proof was requested.
///
/// # Errors
/// The reason why the proof is invalid.
pub fn judge(
    host: &SiteId,
    shown: &ShownProof,
    at: Timestamp,
    since_asked: Millis,
) -> Result<VerifiedProof, String> {
    let signed = HealthProof::decode(&shown.proof.body.0).map_err(|error| error.to_string())?;
    let ProofKey { node, index, .. } = &shown.key;
    if signed.site != *host || signed.node != *node || signed.index != *index {
        let HealthProof { site, node, index, .. } = &signed;
        return Err(alloc::format!("it is of GPU {index} of {node} at {site}"));
    }
    if !signed.tier.proves() {
        return Err(alloc::format!("{} proves too little", signed.tier));
    }
    if !signed.names_its_kernels() {
        return Err(alloc::format!("its kernels are not those of agents of {}", signed.agent));
    }
    // The host measured the age after the request, so this never makes the proof younger.
    let passed_at = Timestamp(at.0.saturating_sub(since_asked.0).saturating_sub(shown.age.0));
    let apart = signed.passed_at.0.abs_diff(passed_at.0);
    if apart > CLOCKS_APART_MAX {
        let hours = apart / 3_600_000;
        return Err(alloc::format!("it was signed {hours} h apart from the age that is told"));
    }
    let expires_at = Timestamp(passed_at.0.saturating_add(signed.valid_for.0.min(VALID_MAX)));
    if expires_at <= at {
        return Err("it has expired".into());
    }
    Ok(VerifiedProof { key: shown.key.clone(), tier: signed.tier, passed_at, expires_at })
}

impl VerifiedProof {
    /// True if the proof is valid at that time, and meets the demand.
    pub fn will_do(&self, need: Option<&ProofNeed>, at: Timestamp) -> bool {
        let age = Millis(at.0.saturating_sub(self.passed_at.0));
        self.expires_at > at && need.is_none_or(|need| need.is_met(self.tier, age))
    }
}
