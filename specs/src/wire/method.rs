//! The requests that one process may send another. A number is never reused.

use crate::unit::Millis;

/// Which roles may call a method; the table itself is in `fabric-core`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Plane {
    /// A user of the site, or a controller of the site on a user's behalf.
    Client,
    /// An agent of the site calls a controller.
    Agent,
    /// A controller of the site calls an agent.
    Node,
    /// A controller of another site.
    Peer,
    /// A controller of the same site.
    Raft,
    /// A store of the site calls a controller.
    Store,
    /// A user or an agent of the site, or a store of any joined site, calls a store.
    Files,
    /// A caller without a certificate that holds a one-time token.
    Token,
}

macro_rules! methods {
    ($( $number:literal => $name:ident, $text:literal, $plane:ident, $request_max:literal, $deadline:literal; )*) => {
        crate::enumeration! {
            /// A method. Its text is `noun.verb`, used in logs and metrics.
            pub enum Method {
                $( $number => $name = $text, )*
            }
        }

        impl Method {
            #[must_use]
            pub fn plane(self) -> Plane {
                match self { $( Self::$name => Plane::$plane, )* }
            }

            /// Largest request, in bytes; checked before anything is allocated.
            #[must_use]
            pub fn request_max(self) -> usize {
                match self { $( Self::$name => $request_max, )* }
            }

            /// The deadline of a call whose caller names none.
            #[must_use]
            pub fn deadline(self) -> Millis {
                match self { $( Self::$name => Millis($deadline), )* }
            }
        }
    };
}

/// Largest answer to any method, in bytes.
pub const RESPONSE_MAX: usize = 16 << 20;

methods! {
    // Clients. Requests and answers are in `wire::client` and `wire::listing`.
    100 => JobSubmit, "job.submit", Client, 0x10_0000, 10_000;
    101 => JobCancel, "job.cancel", Client, 0x4_0000, 10_000;
    102 => JobList, "job.list", Client, 0x1_0000, 10_000;
    103 => JobShow, "job.show", Client, 4_096, 10_000;
    104 => JobWait, "job.wait", Client, 4_096, 35_000;
    105 => JobLogs, "job.logs", Client, 4_096, 35_000;
    106 => JobWhy, "job.why", Client, 4_096, 10_000;
    107 => JobSet, "job.set", Client, 4_096, 10_000;
    108 => NodeRemove, "node.remove", Client, 4_096, 10_000;
    109 => JobCheck, "job.check", Client, 0x10_0000, 10_000;
    110 => NodeList, "node.list", Client, 4_096, 10_000;
    111 => NodeDrain, "node.drain", Client, 4_096, 10_000;
    112 => NodeEnroll, "node.enroll", Client, 4_096, 10_000;
    113 => GpuList, "gpu.list", Client, 4_096, 10_000;
    114 => GpuWithhold, "gpu.withhold", Client, 4_096, 10_000;
    115 => BurnInStart, "burn-in.start", Client, 4_096, 10_000;
    116 => HealthLimitsShow, "health-limits.show", Client, 4_096, 10_000;
    117 => HealthLimitsSet, "health-limits.set", Client, 4_096, 10_000;
    118 => NodesEnroll, "nodes.enroll", Client, 4_096, 10_000;
    119 => TokenList, "token.list", Client, 4_096, 10_000;
    127 => TokenRemove, "token.remove", Client, 4_096, 10_000;
    120 => SiteList, "site.list", Client, 4_096, 10_000;
    121 => SiteInvite, "site.invite", Client, 4_096, 10_000;
    122 => SiteJoin, "site.join", Client, 16_384, 30_000;
    123 => GrantList, "grant.list", Client, 4_096, 10_000;
    124 => LoanList, "loan.list", Client, 4_096, 10_000;
    125 => Capacity, "capacity.show", Client, 4_096, 10_000;
    129 => NodeFence, "node.fence", Client, 4_096, 10_000;
    128 => SiteSet, "site.set", Client, 4_096, 10_000;
    126 => SiteProbe, "site.probe", Client, 4_096, 40_000;
    130 => ControllerList, "controller.list", Client, 4_096, 10_000;
    131 => ControllerAdd, "controller.add", Client, 16_384, 10_000;
    132 => ControllerRemove, "controller.remove", Client, 4_096, 10_000;
    133 => ControllerStatus, "controller.status", Client, 4_096, 5_000;
    134 => ControllerTransfer, "controller.transfer", Client, 4_096, 10_000;
    135 => ControllerMove, "controller.move", Client, 4_096, 10_000;
    140 => StaleRead, "stale.read", Client, 0x1_1000, 5_000;
    141 => BackupOpen, "backup.open", Client, 4_096, 10_000;
    142 => BackupRead, "backup.read", Client, 4_096, 10_000;
    150 => UpgradeStatus, "upgrade.status", Client, 4_096, 10_000;
    151 => UpgradeFinalize, "upgrade.finalize", Client, 4_096, 10_000;
    152 => UpgradeRehearse, "upgrade.rehearse", Client, 4_096, 10_000;
    160 => QuotaList, "quota.list", Client, 4_096, 10_000;
    161 => QuotaSet, "quota.set", Client, 4_096, 10_000;
    162 => QuotaRemove, "quota.remove", Client, 4_096, 10_000;
    170 => SignalsSet, "signals.set", Client, 4_096, 10_000;
    171 => WeightsSet, "weights.set", Client, 4_096, 10_000;
    172 => DataSetSet, "data.set", Client, 16_384, 10_000;
    173 => DataSetRemove, "data.remove", Client, 4_096, 10_000;
    174 => LinkSet, "link.set", Client, 4_096, 10_000;
    180 => ReservationList, "reservation.list", Client, 4_096, 10_000;
    181 => ReservationMake, "reservation.make", Client, 0x10_0000, 10_000;
    182 => ReservationEnd, "reservation.end", Client, 4_096, 10_000;
    183 => NodeReboot, "node.reboot", Client, 0x10_0000, 10_000;
    184 => NodeRename, "node.rename", Client, 4_096, 10_000;
    185 => AccountRemove, "account.remove", Client, 4_096, 10_000;
    186 => SiteShow, "site.show", Client, 4_096, 10_000;
    198 => JobStatus, "job.status", Client, 0x10_0000, 10_000;
    199 => JobCount, "job.count", Client, 0x1_0000, 10_000;
    600 => UserAdd, "user.add", Client, 0x1_0000, 10_000;
    601 => UserList, "user.list", Client, 4_096, 10_000;
    602 => UserSet, "user.set", Client, 0x1_0000, 10_000;
    603 => UserRemove, "user.remove", Client, 4_096, 10_000;
    604 => UserToken, "user.token", Client, 4_096, 10_000;
    605 => UserWhoami, "user.whoami", Client, 4_096, 10_000;
    610 => AuditList, "audit.list", Client, 4_096, 10_000;
    611 => AuditVerify, "audit.verify", Client, 4_096, 10_000;
    620 => RevocationStatus, "revocation.status", Client, 4_096, 10_000;
    630 => GatewayCall, "gateway.call", Client, 0x10_2000, 35_000;
    640 => ControllerKey, "controller.key", Client, 4_096, 10_000;
    641 => AuthorityFetch, "authority.fetch", Client, 4_096, 10_000;
    642 => AuditRecord, "audit.record", Client, 0x40_0000, 10_000;
    643 => ControllerStore, "controller.store", Client, 16_384, 10_000;
    650 => RegistryLogin, "registry.login", Client, 0x1_0000, 10_000;
    651 => RegistryLogout, "registry.logout", Client, 4_096, 10_000;
    652 => RegistryList, "registry.list", Client, 4_096, 10_000;
    660 => LendSet, "lend.set", Client, 4_096, 10_000;
    661 => LoanRecall, "loan.recall", Client, 0x10_0000, 10_000;
    662 => SitePause, "site.pause", Client, 4_096, 10_000;
    663 => SiteLeave, "site.leave", Client, 4_096, 10_000;
    670 => StoreEnrol, "store.enrol", Client, 16_384, 10_000;
    671 => StoreList, "store.list", Client, 4_096, 10_000;
    672 => StoreRemove, "store.remove", Client, 4_096, 10_000;
    673 => UploadPrepare, "upload.prepare", Client, 0x10_0000, 10_000;
    674 => FilesList, "files.list", Client, 4_096, 35_000;
    675 => FilesSnapshot, "files.snapshot", Client, 4_096, 10_000;
    676 => FilesRemove, "files.remove", Client, 4_096, 10_000;
    // Stores. `wire::store`.
    700 => StoreReport, "store.report", Store, 0x100_0000, 5_000;
    701 => StoreAccess, "store.access", Store, 16_384, 10_000;
    702 => StoreRecord, "store.record", Store, 16_384, 10_000;
    // Callers of a store; the bodies belong to `fabric-files`.
    710 => FolderOpen, "folder.open", Files, 4_096, 30_000;
    711 => BlockGet, "block.get", Files, 4_096, 300_000;
    712 => FolderBegin, "folder.begin", Files, 16_384, 30_000;
    713 => FolderOffer, "folder.offer", Files, 0x100_0000, 300_000;
    714 => BlockPut, "block.put", Files, 0x41_0000, 300_000;
    715 => FolderCommit, "folder.commit", Files, 4_096, 300_000;
    716 => FolderHold, "folder.hold", Files, 0x100_0000, 10_000;
    // Agents. `wire::agent`.
    200 => NodeReport, "node.report", Agent, 0x10_0000, 5_000;
    201 => NodeRelay, "node.relay", Agent, 0x10_4000, 5_000;
    202 => NodeOutput, "node.output", Agent, 0x30_0000, 10_000;
    203 => NodeName, "node.name", Agent, 16_384, 5_000;
    204 => NodeRevocations, "node.revocations", Agent, 0xf0_0000, 10_000;
    // A short report is a `fabric_core::short_report::ShortRequest`.
    205 => NodeShortReport, "node.short-report", Agent, 0x10_4000, 5_000;
    210 => NodeNudge, "node.nudge", Node, 64, 2_000;
    211 => NodeLogs, "node.logs", Node, 4_096, 35_000;
    // Peers. `wire::peer`.
    300 => PeerReport, "peer.report", Peer, 0x100_0000, 5_000;
    301 => PeerNudge, "peer.nudge", Peer, 64, 2_000;
    302 => PeerLogs, "peer.logs", Peer, 4_096, 35_000;
    303 => PeerProbe, "peer.probe", Peer, 0x11_0000, 15_000;
    304 => PeerOutput, "peer.output", Peer, 0x30_0000, 10_000;
    305 => PeerRevocations, "peer.revocations", Peer, 0xf0_0000, 10_000;
    306 => PeerShortReport, "peer.short-report", Peer, 0x100_4000, 5_000;
    // The site's own Raft group; the bodies belong to the controller.
    400 => RaftAppend, "raft.append", Raft, 0x200_0000, 5_000;
    401 => RaftVote, "raft.vote", Raft, 0x1_0000, 2_000;
    402 => RaftPreVote, "raft.pre-vote", Raft, 0x1_0000, 2_000;
    403 => RaftSnapshot, "raft.snapshot", Raft, 0x100_0000, 60_000;
    404 => RaftTransfer, "raft.transfer", Raft, 0x1_0000, 2_000;
    405 => RaftTail, "raft.tail", Raft, 0x1_0000, 2_000;
    406 => RaftVerify, "raft.verify", Raft, 0x10_0000, 5_000;
    407 => RaftArchive, "raft.archive", Raft, 0x1_0000, 10_000;
    410 => Forward, "raft.forward", Raft, 0x100_0000, 35_000;
    411 => PassOn, "raft.pass-on", Raft, 0x100_4000, 35_000;
    412 => Reach, "raft.reach", Raft, 4_096, 5_000;
    413 => OutputKeep, "output.keep", Raft, 0x30_0000, 5_000;
    414 => OutputRead, "output.read", Raft, 4_096, 5_000;
    415 => AuditFetch, "audit.fetch", Raft, 4_096, 10_000;
    416 => MemberCheck, "member.check", Raft, 4_096, 2_000;
    // Holders of a token. `wire::join`.
    500 => JoinRedeem, "join.redeem", Token, 0x1_0000, 15_000;
    501 => EnrolRedeem, "enrol.redeem", Token, 0x1_0000, 15_000;
    502 => CertificateRenew, "certificate.renew", Token, 0x1_0000, 5_000;
    503 => UserLogin, "user.login", Token, 0x1_0000, 10_000;
    504 => NodeRoutes, "node.routes", Token, 4_096, 5_000;
}
