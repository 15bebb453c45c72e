//! Requests and views for peers, grants and loans.

use alloc::string::String;
use alloc::vec::Vec;

use super::cost::DataView;
use crate::codec::Blob;
use crate::id::{ControllerId, Country, Epoch, GpuClass, GrantId, JobId, NodeId, Revision, SiteId};
use crate::signals::{ClassForecast, Link, SiteCosts, Weights};
use crate::unit::{GpuCount, Millis, Timestamp};
use crate::usage::UsageDispute;
use crate::wire::join::ListedSite;
use crate::wire::peer::{ClassCapacity, DialResult, LendingPause};

crate::enumeration! {
    pub enum CallerKind {
        1 => Node = "node",
        2 => Store = "store",
        3 => Controller = "controller",
        4 => Site = "site",
    }
}

crate::message! {
    /// What an engine may request. None of it is free.
    pub struct EngineCapacity {
        1 => engine: NodeId,
        2 => limit: ClassCapacity,
        3 => gpus_requested: GpuCount,
    }

    pub struct SiteView {
        1 => site: SiteId,
        2 => country: Option<Country>,
        /// True for the site that answers.
        3 => own: bool,
        4 => connected: bool,
        5 => suspected: bool,
        /// The time since the leader's last contact with the peer; absent if there was none.
        6 => heard: Option<Millis>,
        7 => addresses: Vec<String>,
        8 => capacity: Vec<ClassCapacity>,
        /// Loans given to it.
        9 => loans_out: u32,
        /// Guests taken from it.
        10 => guests_in: u32,
        /// As far as they are known, with their ages.
        11 => signals: Option<SiteCosts>,
        /// For the own site, all known data sets. For a peer, the data sets that it stores.
        12 => data: Vec<DataView>,
        /// The link to a peer, if an operator has set it.
        13 => link: Option<Link>,
        /// Only for the own site.
        14 => weights: Option<Weights>,
        15 => outlook: Vec<ClassForecast>,
        /// Why one side rejects the other or cannot decode its messages; usually empty.
        30 => trouble: String,
        /// Only for a peer: the errors of the last connection attempts in both directions.
        40 => link_errors: Vec<LinkError>,
        /// Present while it recovers from a restore: the expected end, or zero if that is unknown.
        41 => recovers_until: Option<Timestamp>,
        /// None for the own site, and below `ClusterVersion::RECALLS`.
        50 => peering: Option<super::PeeringView>,
        /// Only for the own site: its nodes without GPUs, as the class `cpu`.
        60 => cpu_nodes: Option<ClassCapacity>,
        /// The GPUs that the site does not lend at present because it has recalled guests.
        61 => lending_pauses: Vec<LendingPause>,
        /// Only for the own site.
        62 => engines: Vec<EngineCapacity>,
        /// Identifies the key that signs its usage records. Empty from earlier releases.
        70 => key_fingerprint: String,
        /// The same for its replaced keys, the oldest first.
        1420 => former_fingerprints: Vec<String>,
        /// The latest disputes with a peer, in both directions.
        71 => disputes: Vec<UsageDispute>,
        /// Only for a peer: what this site could use there.
        2000 => offers: Vec<crate::wire::peer::LendOffer>,
        /// Only for a peer: its new country, until an administrator accepts it.
        2001 => announced_country: Option<Country>,
        /// Only for the own site: no operator has named its country.
        2002 => is_country_assumed: bool,
        /// It is known to be below `ClusterVersion::V35`.
        2003 => is_older: bool,
    }

    /// Why one direction of the link to a peer did not work.
    pub struct LinkError {
        /// True for the direction from the peer to this site.
        1 => inbound: bool,
        2 => why: String,
        /// When it was last seen.
        3 => at: Timestamp,
        /// The same direction has worked since.
        4 => is_over: bool,
        /// The controller that saw it.
        5 => controller: ControllerId,
        /// The peer answers, and does not trust this site.
        2000 => is_refusal: bool,
    }

    /// Measures the link to a peer in both directions.
    pub struct SiteProbe {
        1 => site: SiteId,
    }

    /// Measurements of the link to a peer. A figure that could not be measured is absent.
    pub struct SiteProbed {
        1 => site: SiteId,
        /// New connections from here to there.
        2 => to: Vec<DialResult>,
        /// New connections from there to here.
        3 => from: Vec<DialResult>,
        /// The peer answered on a connection that either side opened.
        4 => is_linked: bool,
        5 => round_trip_micros: u64,
        /// The largest packets that get through, in bytes of UDP payload.
        6 => packet_bytes: u32,
        /// Lost packets of a thousand sent.
        7 => lost_permille: u32,
        /// Bytes a second.
        8 => rate_to: u64,
        9 => rate_from: u64,
        /// How far the peer's clock is ahead of this site's, or behind it.
        10 => clock_ahead: Option<Millis>,
        11 => clock_behind: Option<Millis>,
        /// Why the request to the peer failed; empty on success.
        12 => error: String,
        /// Handshakes from the peer's addresses start but never complete: packets to the peer are
        /// lost.
        13 => unfinished: bool,
    }

    #[derive(Default)]
    pub struct SiteViews {
        1 => revision: Revision,
        2 => sites: Vec<SiteView>,
        /// Only for a user that sees all accounts, like the next two fields.
        2000 => awaited: Vec<AwaitedSite>,
        2001 => former_peers: Vec<SiteId>,
        2002 => unknown_callers: Vec<UnknownCaller>,
    }

    /// A site of the members file that is not a peer yet.
    pub struct AwaitedSite {
        1 => listed: ListedSite,
        /// Why the last try has failed; empty until the first has ended.
        2 => obstacle: String,
        /// A key or a country differs from a file, so waiting does not help.
        3 => is_mismatch: bool,
    }

    /// A machine or a site that has called recently, and that the site does not have.
    #[derive(PartialOrd, Ord)]
    pub struct UnknownCaller {
        1 => kind: CallerKind,
        /// The name of a site is unverified.
        2 => name: String,
    }

    /// Replaces the list of the sites that may become peers without a token.
    pub struct ListedSites {
        1 => sites: Vec<ListedSite>,
    }

    /// Accepts the country that a peer has announced.
    pub struct AcceptPeerCountry {
        1 => peer: SiteId,
        2 => country: Country,
    }

    pub struct SiteInvite {
        /// The only site that may use the token; none for any.
        1 => peer: Option<SiteId>,
        2 => ttl: Millis,
    }

    pub struct SiteJoin {
        1 => token: String,
        /// The inviter's key replaces the one that is stored for it.
        1420 => replaces_key: bool,
    }

    pub struct SiteJoined {
        1 => peer: SiteId,
        /// The sites were already peers.
        2 => repeated: bool,
        /// A problem that remains after the join; empty if none is known.
        3 => remark: String,
    }

    pub struct GrantView {
        1 => grant: GrantId,
        2 => host: SiteId,
        3 => home: SiteId,
        4 => class: Option<GpuClass>,
        5 => gpus: GpuCount,
        6 => gpus_used: GpuCount,
        7 => nodes: Vec<NodeId>,
        8 => state: String,
        /// The number of GPUs whose proofs the answering site has verified as their home. Absent
        /// for a grant that this site made, and if the host sends no proofs.
        20 => gpus_verified: Option<GpuCount>,
    }

    pub struct GrantViews {
        1 => revision: Revision,
        2 => grants: Vec<GrantView>,
        /// Where the next page begins; empty at the end.
        10 => next: Blob,
    }

    pub struct LoanView {
        1 => job: JobId,
        2 => epoch: Epoch,
        3 => home: SiteId,
        4 => host: SiteId,
        5 => grants: Vec<GrantId>,
        6 => gpus: GpuCount,
        7 => state: String,
        8 => name: String,
        /// None if the host's own jobs do not recall it.
        10 => notice: Option<Millis>,
        11 => recall: Option<super::RecallView>,
    }

    pub struct LoanViews {
        1 => revision: Revision,
        2 => loans: Vec<LoanView>,
        /// Where the next page begins; empty at the end.
        10 => next: Blob,
    }
}
