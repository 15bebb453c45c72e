//! The records of peers: grants made to them, grants held at them, and their guests here.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use specs::codec::{Blob, OrDefault};
use specs::gpu::BurnInTier;
use specs::id::{
    Country, Epoch, GpuClass, GpuIndex, GrantId, JobId, LeaseId, NodeId, Revision, SiteId,
};
use specs::unit::{GpuCount, Timestamp};
use specs::usage::MonthClose;
#[cfg(doc)]
use specs::version::ClusterVersion;
use specs::wire::agent::Outcome;
use specs::wire::image::ResolvedImage;
use specs::wire::peer::{GuestPhase, ProofKey, Slot};
use specs::wire::rotation::{FormerRevisions, KeyChain};

specs::message! {
    /// Another site. Its three revisions restart at zero when its key is replaced.
    pub struct Peer {
        1 => site: SiteId,
        2 => country: Country,
        /// Its certificate authority, DER.
        3 => ca: Blob,
        4 => addresses: Vec<String>,
        /// At the home: the peer's revision in the last recorded report. Invariant: only grows.
        5 => seen: Revision,
        /// At the host: the peer's revision in the last applied orders. Invariant: only grows.
        6 => obeyed: Revision,
        7 => suspicion: Option<Revision>,
        /// At the home: the peer has announced that it provides proofs of granted GPUs. Invariant:
        /// never reset. Absent below [`ClusterVersion::PEER_PROOFS`].
        10 => shows: bool,
        /// The peer's revision at which it reported `addresses` or its country. Invariant: only
        /// grows. Absent below [`ClusterVersion::ENDINGS`].
        20 => moved: Revision,
        /// Absent below [`ClusterVersion::KEY_ROTATION`].
        1420 => keys: OrDefault<PeerKeys>,
        /// While the peer is suspected, no report to it has a later revision than the suspicion.
        /// Absent below [`ClusterVersion::COPIES`].
        1911 => is_revision_pinned: bool,
        /// The country that it reports, if that is not `country`. A job has to allow both until an
        /// administrator accepts it. Absent below [`ClusterVersion::V35`], like the next field.
        2000 => announced_country: Option<Country>,
        /// Invariant: present only while the peering ends.
        2001 => departure_close: Option<Box<MonthClose>>,
    }

    /// The keys of a peer before and after its current one.
    #[derive(Default)]
    pub struct PeerKeys {
        /// Invariant: it is empty, or ends with the current key.
        1 => chain: KeyChain,
        /// The certificates of its replaced keys, the oldest first. They verify old usage records.
        2 => former: Vec<Blob>,
        /// The last batch of usage records that it has sent under a replaced key.
        3 => last_batch: Option<u64>,
        /// Present from a change of its key until its next orders are applied.
        4 => revisions: Option<FormerRevisions>,
        /// The last guests that its orders have deleted since it has prepared a key. The orders
        /// may have been a thief's, and the peer itself may ask for these attempts again.
        5 => deleted: Vec<DeletedGuest>,
    }

    pub struct DeletedGuest {
        1 => job: JobId,
        2 => epoch: Epoch,
    }

    /// Capacity promised to a home.
    pub struct Grant {
        1 => id: GrantId,
        2 => home: SiteId,
        3 => slots: Vec<GrantSlot>,
        4 => recalled: bool,
    }

    /// GPUs of one node within a grant.
    pub struct GrantSlot {
        1 => node: NodeId,
        2 => class: GpuClass,
        3 => gpus: Vec<GpuIndex>,
    }

    /// A job of another home. Invariant: a guest is removed only after its home has received its
    /// end.
    pub struct Guest {
        1 => key: GuestKey,
        2 => phase: GuestPhase,
        /// Present until it ended.
        3 => lease: Option<LeaseId>,
        4 => outcome: Option<Outcome>,
        5 => started_at: Timestamp,
        6 => ended_at: Timestamp,
        7 => nodes: Vec<NodeId>,
        8 => name: String,
        9 => gpus: GpuCount,
        /// The revision at which its end was recorded; zero before.
        11 => ended_in: Revision,
        /// The image of its lease. Absent below `ClusterVersion::IMAGES`.
        110 => image: Option<Box<ResolvedImage>>,
        /// Never below `ClusterVersion::RECALLS`.
        120 => is_recalled: bool,
    }

    /// Identifies an attempt of a home's job.
    #[derive(PartialOrd, Ord)]
    pub struct GuestKey {
        1 => home: SiteId,
        2 => job: JobId,
        3 => epoch: Epoch,
    }

    /// A grant that this site holds at a host.
    pub struct BorrowedGrant {
        1 => slots: Vec<Slot>,
        2 => recalled: bool,
        /// Returned to the host; no loan may be drawn on it.
        3 => returned: bool,
        /// The verified proofs of its GPUs, sorted by key. Invariant: each matches a GPU and a
        /// proof number in its slots. Absent below [`ClusterVersion::PEER_PROOFS`].
        10 => proofs: Vec<VerifiedProof>,
    }

    /// Identifies a grant of a host.
    #[derive(PartialOrd, Ord)]
    pub struct BorrowedGrantKey {
        1 => host: SiteId,
        2 => grant: GrantId,
    }

    /// A proof of a host's GPU that this site, as the home, has verified.
    pub struct VerifiedProof {
        1 => key: ProofKey,
        2 => tier: BurnInTier,
        /// By this site's clock, and never later than the true time.
        3 => passed_at: Timestamp,
        /// Likewise.
        4 => expires_at: Timestamp,
    }
}

impl Peer {
    /// The countries that a job has to allow in order to go there.
    pub fn countries(&self) -> impl Iterator<Item = Country> + use<> {
        [self.country].into_iter().chain(self.announced_country)
    }
}
