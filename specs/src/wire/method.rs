//! The requests that one process may send another. A number is never reused.

use crate::codec::Message;
use crate::unit::Millis;
use crate::version::ClusterVersion;

/// A method together with its types. The module [`rpc`] has the implementations.
pub trait Rpc: Copy + Send + Sync + 'static {
    const METHOD: Method;
    type Request: Message;
    type Answer: Message;
}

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
    /// A store of the site calls an agent.
    Relay,
    /// A caller without a certificate that holds a one-time token.
    Token,
}

/// The right that a method requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// Any user, including a gateway.
    Identify,
    /// Any role but `gateway`. The answer omits the objects of accounts that the user cannot see.
    Read,
    /// A user that sees all accounts.
    ReadAll,
    /// A submitter for the jobs of its accounts; an operator or an admin for all jobs.
    ManageJobs,
    /// An operator or an admin.
    Operate,
    /// An admin.
    Administer,
    /// A gateway, with a credential of its caller, or as the sender of notifications.
    PassOn,
    /// No user. The method is for controllers, agents, peers or holders of a token.
    Internal,
}

#[derive(PartialEq)]
enum MethodEffect {
    Reads,
    /// A call whose answer is lost may have changed the site's state or stored data.
    Changes,
}

/// The process that answers a method.
#[derive(PartialEq)]
enum Responder {
    /// The leader. The other controllers forward or redirect the request.
    Leader,
    /// The leader, or any controller through [`Method::StaleRead`].
    Stale,
    /// The controller that receives the request, from its own data.
    Local,
    /// The agent, the store or the member of the Raft group that is called.
    Direct,
}

macro_rules! rpc_struct {
    ($name:ident (untyped)) => {};
    ($name:ident $types:tt) => {
        #[doc = concat!("The method `", stringify!($name), "`.")]
        #[derive(Debug, Clone, Copy)]
        pub struct $name;
    };
}

macro_rules! methods {
    ($( $number:literal $name:ident $text:literal $types:tt $plane:ident $permission:ident
        $effect:ident $responder:ident $request_max:literal $deadline:literal $since:ident; )*) => {
        /// One [`Rpc`] for each method whose messages this crate defines.
        pub mod rpc {
            $( rpc_struct!($name $types); )*
        }

        /// Calls a macro with the name and the types of each method.
        macro_rules! for_each_method {
            ($each:ident) => { $( $each!($name $types); )* };
        }
        pub(super) use for_each_method;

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

            /// The right that a user needs to call this method.
            #[must_use]
            pub fn permission(self) -> Permission {
                match self { $( Self::$name => Permission::$permission, )* }
            }

            /// True if a call whose answer is lost may have taken effect.
            #[must_use]
            pub fn changes_state(self) -> bool {
                match self { $( Self::$name => MethodEffect::$effect == MethodEffect::Changes, )* }
            }

            /// True if the controller that receives the request answers it, from its own data.
            #[must_use]
            pub fn is_local(self) -> bool {
                self.responder() == Responder::Local
            }

            /// True if any controller may answer from its own state, through [`Method::StaleRead`].
            #[must_use]
            pub fn may_be_stale(self) -> bool {
                self.responder() == Responder::Stale
            }

            fn responder(self) -> Responder {
                match self { $( Self::$name => Responder::$responder, )* }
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

            /// The site version from which every controller can decode this method in a log entry.
            /// It is [`ClusterVersion::FIRST`] for all methods of the first release.
            #[must_use]
            pub fn since(self) -> ClusterVersion {
                match self { $( Self::$name => ClusterVersion::$since, )* }
            }
        }
    };
}

/// Largest answer to any method, in bytes.
pub const RESPONSE_MAX: usize = 16 << 20;

// The columns: number, name, text, (request -> answer), plane, permission, effect, responder,
// largest request in bytes, deadline in milliseconds, site version. A method is `untyped` if
// another crate defines its messages, or if its answer is that of the call that it wraps.
methods! {
    // Clients. Requests and answers are in `wire::client` and `wire::listing`.
    100 JobSubmit "job.submit" (JobSubmit -> JobSubmitted)
        Client ManageJobs Changes Leader 0x10_0000 10_000 FIRST;
    101 JobCancel "job.cancel" (JobCancel -> JobCancelled)
        Client ManageJobs Changes Leader 0x4_0000 10_000 FIRST;
    102 JobList "job.list" (JobList -> JobViews) Client Read Reads Stale 0x1_0000 10_000 FIRST;
    103 JobShow "job.show" (JobLookup -> JobViews) Client Read Reads Stale 4_096 10_000 FIRST;
    104 JobWait "job.wait" (JobWait -> JobView) Client Read Reads Leader 4_096 35_000 FIRST;
    105 JobLogs "job.logs" (JobLogs -> LogAnswer) Client Read Reads Leader 4_096 35_000 FIRST;
    106 JobWhy "job.why" (JobSelector -> JobWhy) Client Read Reads Leader 4_096 10_000 FIRST;
    107 JobSet "job.set" (JobSet -> JobsSet) Client ManageJobs Changes Leader 4_096 10_000 FIRST;
    108 NodeRemove "node.remove" (NodeRemove -> NodeRemoved)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    109 JobCheck "job.check" (JobCheck -> JobChecked)
        Client ManageJobs Reads Leader 0x10_0000 10_000 FIRST;
    110 NodeList "node.list" (Page -> NodeViews) Client Read Reads Stale 4_096 10_000 FIRST;
    111 NodeDrain "node.drain" (NodeDrain -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    112 NodeEnroll "node.enroll" (NodeEnroll -> TokenIssued)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    113 GpuList "gpu.list" (GpuList -> GpuViews) Client Read Reads Stale 4_096 10_000 FIRST;
    114 GpuWithhold "gpu.withhold" (CordonGpuRequest -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    115 BurnInStart "burn-in.start" (BurnInStart -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    116 HealthLimitsShow "health-limits.show" (Empty -> HealthLimitsView)
        Client Read Reads Stale 4_096 10_000 FIRST;
    117 HealthLimitsSet "health-limits.set" (HealthLimits -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    118 NodesEnroll "nodes.enroll" (NodesEnroll -> TokenIssued)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    119 TokenList "token.list" (Empty -> TokenViews) Client ReadAll Reads Leader 4_096 10_000 FIRST;
    127 TokenRemove "token.remove" (TokenRemove -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    120 SiteList "site.list" (Empty -> SiteViews) Client Read Reads Stale 4_096 10_000 FIRST;
    121 SiteInvite "site.invite" (SiteInvite -> TokenIssued)
        Client Administer Changes Leader 4_096 10_000 FIRST;
    122 SiteJoin "site.join" (SiteJoin -> SiteJoined)
        Client Administer Changes Leader 16_384 30_000 FIRST;
    2050 SiteJoinListed "site.join-listed" (ListedSites -> Empty)
        Client Administer Changes Leader 0x4_0000 10_000 V35;
    2051 SiteAccept "site.accept" (AcceptPeerCountry -> Empty)
        Client Administer Changes Leader 4_096 10_000 V35;
    123 GrantList "grant.list" (Page -> GrantViews) Client Read Reads Stale 4_096 10_000 FIRST;
    124 LoanList "loan.list" (Page -> LoanViews) Client Read Reads Stale 4_096 10_000 FIRST;
    125 Capacity "capacity.show" (Empty -> SiteViews) Client Read Reads Stale 4_096 10_000 FIRST;
    129 NodeFence "node.fence" (NodeFence -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    128 SiteSet "site.set" (SiteSetRequest -> SiteSettings)
        Client Administer Changes Leader 4_096 10_000 FIRST;
    126 SiteProbe "site.probe" (SiteProbe -> SiteProbed)
        Client Operate Reads Leader 4_096 40_000 FIRST;
    130 ControllerList "controller.list" (Empty -> ControllerViews)
        Client Read Reads Stale 4_096 10_000 FIRST;
    131 ControllerAdd "controller.add" (ControllerAdd -> ControllerAdded)
        Client Administer Changes Leader 16_384 10_000 FIRST;
    132 ControllerRemove "controller.remove" (ControllerRemove -> ControllerRemoved)
        Client Administer Changes Leader 4_096 10_000 FIRST;
    133 ControllerStatus "controller.status" (Empty -> ControllerStatus)
        Client Read Reads Local 4_096 5_000 FIRST;
    134 ControllerTransfer "controller.transfer" (ControllerTransfer -> ControllerTransferred)
        Client Administer Changes Leader 4_096 10_000 FIRST;
    135 ControllerMove "controller.move" (ControllerMove -> Empty)
        Client Internal Changes Leader 4_096 10_000 FIRST;
    // The method inside is checked as well.
    140 StaleRead "stale.read" (StaleRead -> StaleAnswer)
        Client Identify Reads Local 0x1_1000 5_000 FIRST;
    141 BackupOpen "backup.open" (BackupOpen -> BackupOpened)
        Client Administer Reads Local 4_096 10_000 FIRST;
    142 BackupRead "backup.read" (BackupRead -> BackupPiece)
        Client Administer Reads Local 4_096 10_000 FIRST;
    340 BackupRecords "backup.records" (BackupRecords -> RecordPage)
        Client Administer Reads Local 4_096 30_000 COPIES;
    341 RecoveredList "recovered.list" (RecoveredQuery -> RecoveredResults)
        Client Administer Reads Leader 4_096 10_000 COPIES;
    342 RecoveredRemove "recovered.remove" (RecoveredRemove -> Empty)
        Client Administer Changes Leader 4_096 10_000 COPIES;
    150 UpgradeStatus "upgrade.status" (VersionList -> UpgradeStatus)
        Client Read Reads Leader 4_096 10_000 FIRST;
    151 UpgradeFinalize "upgrade.finalize" (UpgradeFinalize -> UpgradeFinalized)
        Client Administer Changes Leader 4_096 10_000 FIRST;
    152 UpgradeRehearse "upgrade.rehearse" (UpgradeRehearse -> Empty)
        Client Administer Changes Leader 4_096 10_000 FIRST;
    160 QuotaList "quota.list" (QuotaListRequest -> QuotaViews)
        Client Read Reads Stale 4_096 10_000 FIRST;
    161 QuotaSet "quota.set" (SetQuotaRequest -> QuotaChanged)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    162 QuotaRemove "quota.remove" (RemoveQuotaRequest -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    170 SignalsSet "signals.set" (SetCostsRequest -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    171 WeightsSet "weights.set" (SetWeightsRequest -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    172 DataSetSet "data.set" (SetDataSetRequest -> Empty)
        Client Operate Changes Leader 16_384 10_000 FIRST;
    173 DataSetRemove "data.remove" (RemoveDataSetRequest -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    902 DataPrepare "data.prepare" (DataPush -> UploadTarget)
        Client ManageJobs Changes Leader 0x1_0000 10_000 DATA;
    903 DataCommit "data.commit" (DataPush -> PushedSetView)
        Client ManageJobs Changes Leader 0x1_0000 10_000 DATA;
    904 DataChange "data.change" (DataChange -> PushedSetView)
        Client ManageJobs Changes Leader 0x1_0000 10_000 DATA;
    905 DataDelete "data.delete" (DataDelete -> PushedSetView)
        Client ManageJobs Changes Leader 4_096 10_000 DATA;
    906 DataList "data.list" (DataQuery -> PushedSetViews)
        Client Read Reads Leader 4_096 10_000 DATA;
    174 LinkSet "link.set" (SetLinkRequest -> Empty)
        Client Administer Changes Leader 4_096 10_000 FIRST;
    180 ReservationList "reservation.list" (Empty -> ReservationViews)
        Client Read Reads Stale 4_096 10_000 FIRST;
    181 ReservationMake "reservation.make" (CreateReservationRequest -> ReservationViews)
        Client Operate Changes Leader 0x10_0000 10_000 FIRST;
    182 ReservationEnd "reservation.end" (DeleteReservationRequest -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    183 NodeReboot "node.reboot" (NodeReboot -> Empty)
        Client Operate Changes Leader 0x10_0000 10_000 FIRST;
    184 NodeRename "node.rename" (NodeRename -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    1220 NodeClearFailures "node.clear-failures" (ClearNodeFailures -> Empty)
        Client Operate Changes Leader 4_096 10_000 ELASTIC;
    1160 NodeCheckNetwork "node.check-network" (NodeCheckNetwork -> CheckedNodes)
        Client Operate Changes Leader 0x10_0000 10_000 ELASTIC;
    185 AccountRemove "account.remove" (PurgeRequest -> AccountContents)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    186 SiteShow "site.show" (Empty -> SiteSettings) Client Read Reads Leader 4_096 10_000 FIRST;
    187 EventList "event.list" (EventQuery -> SiteEvents)
        Client Read Reads Leader 0x1_0000 35_000 SIGN_ON;
    188 JobOverview "job.overview" (JobOverviewQuery -> JobOverview)
        Client Read Reads Leader 4_096 10_000 SIGN_ON;
    189 SiteOverview "site.overview" (SiteOverviewQuery -> SiteOverview)
        Client Read Reads Leader 4_096 10_000 SIGN_ON;
    190 NodeShow "node.show" (NodeQuery -> NodeDetails)
        Client Read Reads Leader 4_096 10_000 SIGN_ON;
    191 HistoryShow "history.show" (HistoryQuery -> HistoryView)
        Client Read Reads Leader 0x1_0000 10_000 SIGN_ON;
    1850 JobHistory "job.history" (JobSelector -> HistoryView)
        Client Read Reads Leader 4_096 10_000 ENDPOINTS;
    192 JobExec "job.exec" (JobTask -> SessionStores)
        Client ManageJobs Reads Leader 4_096 10_000 SESSIONS;
    193 JobPortForward "job.port-forward" (JobTask -> SessionStores)
        Client ManageJobs Reads Leader 4_096 10_000 SESSIONS;
    198 JobStatus "job.status" (JobStatusQuery -> JobStatuses)
        Client Read Reads Leader 0x10_0000 10_000 FIRST;
    199 JobCount "job.count" (JobList -> JobCount) Client Read Reads Leader 0x1_0000 10_000 FIRST;
    600 UserAdd "user.add" (UserAdd -> TokenRegistered)
        Client Administer Changes Leader 0x1_0000 10_000 FIRST;
    601 UserList "user.list" (UserList -> UserViews) Client ReadAll Reads Stale 4_096 10_000 FIRST;
    602 UserSet "user.set" (UserSet -> UserChanged)
        Client Administer Changes Leader 0x1_0000 10_000 FIRST;
    603 UserRemove "user.remove" (UserRemove -> UserRemoved)
        Client Administer Changes Leader 4_096 10_000 FIRST;
    604 UserToken "user.token" (UserToken -> TokenRegistered)
        Client Administer Changes Leader 4_096 10_000 FIRST;
    1350 ApiTokenCreate "api-token.create" (ApiTokenCreate -> ApiTokenCreated)
        Client Read Changes Leader 4_096 10_000 KEY_ROTATION;
    1351 ApiTokenList "api-token.list" (Empty -> ApiTokenViews)
        Client Read Reads Leader 4_096 10_000 KEY_ROTATION;
    1352 ApiTokenRevoke "api-token.revoke" (ApiTokenRevoke -> Empty)
        Client Read Changes Leader 4_096 10_000 KEY_ROTATION;
    605 UserWhoami "user.whoami" (Empty -> PrincipalView)
        Client Identify Reads Stale 4_096 10_000 FIRST;
    606 SsoShow "sso.show" (Empty -> SsoSettings) Client Identify Reads Leader 4_096 10_000 SIGN_ON;
    607 SsoSet "sso.set" (SsoChange -> SsoChanged)
        Client Administer Changes Leader 0x1_0000 15_000 SIGN_ON;
    608 SsoSignIn "sso.sign-in" (SignInRequest -> SignedIn)
        Client PassOn Changes Leader 0x4_0000 15_000 SIGN_ON;
    609 SsoSignOut "sso.sign-out" (Empty -> Empty) Client Read Changes Leader 4_096 10_000 SIGN_ON;
    610 AuditList "audit.list" (AuditList -> AuditEntries)
        Client ReadAll Reads Leader 4_096 10_000 FIRST;
    611 AuditVerify "audit.verify" (AuditVerify -> AuditVerified)
        Client ReadAll Reads Local 4_096 10_000 FIRST;
    620 RevocationStatus "revocation.status" (RevocationQuery -> RevocationStatus)
        Client ReadAll Reads Leader 4_096 10_000 FIRST;
    630 GatewayCall "gateway.call" (untyped) Client PassOn Changes Leader 0x10_2000 35_000 FIRST;
    640 ControllerKey "controller.key" (Empty -> Empty)
        Client Internal Changes Leader 4_096 10_000 FIRST;
    641 AuthorityFetch "authority.fetch" (Empty -> AuthorityKey)
        Client Internal Reads Leader 4_096 10_000 FIRST;
    1370 AuthorityPrepare "authority.prepare" (AuthorityPrepare -> Empty)
        Client Administer Changes Leader 4_096 10_000 KEY_ROTATION;
    1371 AuthorityRotate "authority.rotate" (AuthorityRotate -> Empty)
        Client Administer Changes Leader 16_384 10_000 KEY_ROTATION;
    1372 AuthorityStatus "authority.status" (Empty -> AuthorityStatus)
        Client ReadAll Reads Leader 4_096 10_000 KEY_ROTATION;
    642 AuditRecord "audit.record" (untyped) Client Internal Changes Leader 0x40_0000 10_000 FIRST;
    643 ControllerStore "controller.store" (BuiltInStoreEnrol -> StoreEnrolled)
        Client Internal Changes Leader 16_384 10_000 STORES;
    650 RegistryLogin "registry.login" (RegistryLoginRequest -> RegistryLoginView)
        Client ManageJobs Changes Leader 0x1_0000 10_000 FIRST;
    651 RegistryLogout "registry.logout" (RegistryLogoutRequest -> Empty)
        Client ManageJobs Changes Leader 4_096 10_000 FIRST;
    652 RegistryList "registry.list" (Empty -> RegistryLoginViews)
        Client Read Reads Leader 4_096 10_000 FIRST;
    430 SecretSet "secret.set" (SecretSetRequest -> SecretView)
        Client ManageJobs Changes Leader 0x2_0000 10_000 TENANT_SEPARATION;
    431 SecretRemove "secret.remove" (SecretRemoveRequest -> SecretView)
        Client ManageJobs Changes Leader 4_096 10_000 TENANT_SEPARATION;
    432 SecretList "secret.list" (Empty -> SecretViews)
        Client Read Reads Leader 4_096 10_000 TENANT_SEPARATION;
    660 LendSet "lend.set" (LendRuleRequest -> RecalledGuests)
        Client Administer Changes Leader 0x4_0000 10_000 FIRST;
    661 LoanRecall "loan.recall" (RecallRequest -> RecalledGuests)
        Client Operate Changes Leader 0x10_0000 10_000 FIRST;
    662 SitePause "site.pause" (PeeringRequest -> Empty)
        Client Operate Changes Leader 4_096 10_000 FIRST;
    663 SiteLeave "site.leave" (PeeringRequest -> Empty)
        Client Administer Changes Leader 4_096 10_000 FIRST;
    665 UsageReport "usage.report" (UsageQuery -> UsagePage)
        Client Read Reads Leader 4_096 15_000 USAGE;
    666 UsageStatement "usage.statement" (StatementQuery -> StatementPage)
        Client ReadAll Reads Leader 4_096 15_000 USAGE;
    1560 PriceSet "price.set" (TenantPrices -> Empty)
        Client Operate Changes Leader 0x1_0000 10_000 BILLING;
    1561 PriceList "price.list" (Empty -> TenantPrices)
        Client Read Reads Leader 4_096 10_000 BILLING;
    1562 CreditEnter "credit.enter" (CreditRequest -> CreditEntered)
        Client Operate Changes Leader 4_096 10_000 BILLING;
    1563 CreditList "credit.list" (Empty -> AccountCredits)
        Client Read Reads Leader 4_096 10_000 BILLING;
    667 JobRestart "job.restart" (JobRestart -> JobsRestarted)
        Client ManageJobs Changes Leader 0x10_0000 10_000 REPAIRS;
    670 StoreEnrol "store.enrol" (StoreEnrol -> StoreEnrolled)
        Client Administer Changes Leader 16_384 10_000 FIRST;
    671 StoreList "store.list" (Empty -> StoreViews) Client Read Reads Leader 4_096 10_000 FIRST;
    672 StoreRemove "store.remove" (StoreRemove -> StoreRemoved)
        Client Administer Changes Leader 4_096 10_000 FIRST;
    673 UploadPrepare "upload.prepare" (UploadPrepare -> UploadTarget)
        Client ManageJobs Reads Leader 0x10_0000 10_000 FIRST;
    674 FilesList "files.list" (JobFilesQuery -> JobFilesViews)
        Client Read Reads Leader 4_096 35_000 FIRST;
    675 FilesSnapshot "files.snapshot" (JobSelector -> Empty)
        Client ManageJobs Changes Leader 4_096 10_000 FIRST;
    2061 StorageList "storage.list" (StorageQuery -> StorageItems)
        Client Read Reads Leader 4_096 10_000 V35;
    676 FilesRemove "files.remove" (JobSelector -> Empty)
        Client ManageJobs Changes Leader 4_096 10_000 FIRST;
    // Slurm's commands. `wire::script_jobs`.
    725 ScriptList "script.list" (ScriptQuery -> ScriptPage)
        Client Read Reads Leader 0x10_0000 10_000 SLURM_COMMANDS;
    726 ScriptChange "script.change" (ScriptChange -> ScriptsChanged)
        Client ManageJobs Changes Leader 0x10_0000 10_000 SLURM_COMMANDS;
    727 ScriptSite "script.site" (Page -> ScriptSite)
        Client Read Reads Leader 4_096 10_000 SLURM_COMMANDS;
    // The sender of notifications. `wire::notification`.
    1610 NotifyEvents "notify.events" (WatchedEventsQuery -> WatchedEvents)
        Client PassOn Reads Leader 4_096 10_000 BILLING;
    1611 NotifyJobs "notify.jobs" (WatchedJobsQuery -> WatchedJobs)
        Client PassOn Reads Leader 4_096 10_000 BILLING;
    1612 NotifyBudgets "notify.budgets" (LowBudgetsQuery -> LowBudgets)
        Client PassOn Reads Leader 4_096 10_000 BILLING;
    // Notebooks. `wire::notebook`.
    1790 NotebookList "notebook.list" (Empty -> NotebookViews)
        Client Read Reads Leader 4_096 10_000 ENDPOINTS;
    1791 NotebookRemove "notebook.remove" (NotebookRemoval -> Empty)
        Client ManageJobs Changes Leader 4_096 10_000 ENDPOINTS;
    1792 NotebookSet "notebook.set" (NotebookSettingsChange -> NotebookSettings)
        Client Operate Changes Leader 65_536 10_000 ENDPOINTS;

    // Exposed jobs. `wire::endpoint`.
    1700 JobServe "job.serve" (JobTask -> SessionStores)
        Client Identify Reads Leader 4_096 10_000 ENDPOINTS;
    1701 ExposedShow "exposed.show" (EndpointQuery -> EndpointReplicas)
        Client Identify Reads Leader 4_096 10_000 ENDPOINTS;
    1702 ExposedList "exposed.list" (Empty -> EndpointViews)
        Client Read Reads Leader 4_096 10_000 ENDPOINTS;
    1703 ExposedAnnounce "exposed.announce" (AppsAddress -> Empty)
        Client Identify Reads Leader 4_096 10_000 ENDPOINTS;
    1730 EndpointKeyAdd "endpoint-key.add" (EndpointKeyAdd -> EndpointKeyView)
        Client ManageJobs Changes Leader 4_096 10_000 ENDPOINTS;
    1731 EndpointKeyList "endpoint-key.list" (Empty -> EndpointKeyViews)
        Client Read Reads Leader 4_096 10_000 ENDPOINTS;
    1732 EndpointKeyRemove "endpoint-key.remove" (EndpointKeyRemove -> Empty)
        Client ManageJobs Changes Leader 4_096 10_000 ENDPOINTS;
    1733 ExposedSignIn "exposed.sign-in" (EndpointCredential -> Empty)
        Client Read Changes Leader 4_096 10_000 ENDPOINTS;
    2060 ExposedShare "exposed.share" (ShareRequest -> EndpointView)
        Client ManageJobs Changes Leader 0x1_0000 10_000 V35;
    1734 ExposedSignOut "exposed.sign-out" (Empty -> Empty)
        Client Read Changes Leader 4_096 10_000 ENDPOINTS;
    1735 ExposedVisitors "exposed.visitors" (VisitorQuery -> EndpointVisitors)
        Client Identify Reads Leader 0x1_0000 10_000 ENDPOINTS;
    // Buckets.
    980 EndpointAdd "endpoint.add" (EndpointAdd -> Empty)
        Client Administer Changes Leader 0x1_0000 10_000 DATA;
    981 EndpointRemove "endpoint.remove" (EndpointRemove -> BucketEndpoint)
        Client Administer Changes Leader 4_096 10_000 DATA;
    982 EndpointList "endpoint.list" (Empty -> BucketEndpoints)
        Client Read Reads Leader 4_096 10_000 DATA;
    983 ImportStart "import.start" (ImportStart -> BucketTaskId)
        Client ManageJobs Changes Leader 4_096 10_000 DATA;
    984 ImportShow "import.show" (BucketTaskId -> BucketTaskView)
        Client ManageJobs Reads Leader 4_096 10_000 DATA;
    985 FilesExport "files.export" (ExportRequest -> Empty)
        Client ManageJobs Changes Leader 4_096 10_000 DATA;
    // Stores. `wire::store`.
    700 StoreReport "store.report" (StoreReport -> StoreOrders)
        Store Internal Changes Leader 0x100_0000 5_000 FIRST;
    701 StoreAccess "store.access" (AccessQuery -> AccessGranted)
        Store Internal Changes Leader 16_384 10_000 FIRST;
    702 StoreRecord "store.record" (StoreRecord -> Empty)
        Store Internal Changes Leader 16_384 10_000 FIRST;
    703 StoreSession "store.session" (SessionQuery -> SessionRoute)
        Store Internal Changes Leader 4_096 10_000 SESSIONS;
    704 StoreSessionCheck "store.session-check" (OpenSessions -> RevokedSessions)
        Store Internal Reads Leader 0x40_0000 5_000 SESSIONS;
    709 StoreCopies "store.copies" (CopyQuery -> FolderCopies)
        Store Internal Changes Leader 16_384 5_000 COPIES;
    960 StoreCacheCheck "store.cache-check" (StoredCopies -> ObsoleteCopies)
        Store Internal Reads Leader 0x10_0000 15_000 DATA;
    // Callers of a store; the bodies belong to `fabric-files`.
    710 FolderOpen "folder.open" (untyped) Files Internal Reads Direct 4_096 30_000 FIRST;
    711 BlockGet "block.get" (untyped) Files Internal Reads Direct 4_096 300_000 FIRST;
    712 FolderBegin "folder.begin" (untyped) Files Internal Changes Direct 16_384 30_000 FIRST;
    713 FolderOffer "folder.offer" (untyped) Files Internal Changes Direct 0x100_0000 300_000 FIRST;
    714 BlockPut "block.put" (untyped) Files Internal Changes Direct 0x41_0000 300_000 FIRST;
    715 FolderCommit "folder.commit" (untyped) Files Internal Changes Direct 4_096 300_000 FIRST;
    716 FolderHold "folder.hold" (untyped) Files Internal Reads Direct 0x100_0000 10_000 FIRST;
    963 FolderCompare "folder.compare" (untyped) Files Internal Reads Direct 0x100_4000 30_000 DATA;
    719 FolderCheck "folder.check" (untyped) Files Internal Reads Direct 16_384 5_000 COPIES;
    // The lanes of sessions. `wire::session`.
    720 SessionOpen "session.open" (untyped) Files Internal Changes Direct 0x2_1000 10_000 SESSIONS;
    721 SessionEnter "session.enter" (untyped)
        Relay Internal Changes Direct 0x2_1000 10_000 SESSIONS;
    // Agents. `wire::agent`.
    200 NodeReport "node.report" (NodeReport -> NodeOrders)
        Agent Internal Changes Leader 0x10_0000 5_000 FIRST;
    201 NodeRelay "node.relay" (NodeRelay -> NodeOrders)
        Agent Internal Changes Leader 0x10_4000 5_000 FIRST;
    202 NodeOutput "node.output" (NodeOutput -> Empty)
        Agent Internal Changes Local 0x30_0000 10_000 FIRST;
    203 NodeName "node.name" (NameQuery -> NewName) Agent Internal Reads Leader 16_384 5_000 FIRST;
    204 NodeRevocations "node.revocations" (HeldList -> Empty)
        Agent Internal Changes Leader 0xf0_0000 10_000 FIRST;
    // A short report is a `fabric_core::short_report::ShortRequest`.
    205 NodeShortReport "node.short-report" (untyped)
        Agent Internal Changes Leader 0x10_4000 5_000 FIRST;
    961 NodeCacheCheck "node.cache-check" (CachedCopies -> ObsoleteCopies)
        Agent Internal Reads Leader 0x10_0000 15_000 DATA;
    220 NodeLogStatus "node.log-status" (LogStatusQuery -> LogStatus)
        Agent Internal Reads Leader 4_096 10_000 COPIES;
    // The request is a `wire::job_call::AttemptCall`, as is that of `PeerJobCall`.
    730 NodeJobCall "node.job-call" (untyped)
        Agent Internal Changes Leader 0x10_1000 15_000 SLURM_COMMANDS;
    210 NodeNudge "node.nudge" (Wakeup -> Wakeup) Node Internal Reads Direct 64 2_000 FIRST;
    211 NodeLogs "node.logs" (NodeLogs -> LogChunk) Node Internal Reads Direct 4_096 35_000 FIRST;
    212 NodeDialStore "node.dial-store" (StoreAddress -> StoreDialed)
        Node Internal Reads Direct 16_384 5_000 SESSIONS;
    // Peers. `wire::peer`.
    300 PeerReport "peer.report" (PeerReport -> PeerOrders)
        Peer Internal Changes Leader 0x100_0000 5_000 FIRST;
    301 PeerNudge "peer.nudge" (PeerWakeup -> Empty) Peer Internal Reads Leader 64 2_000 FIRST;
    302 PeerLogs "peer.logs" (PeerLogs -> LogChunk) Peer Internal Reads Leader 4_096 35_000 FIRST;
    303 PeerProbe "peer.probe" (PeerProbe -> PeerProbed)
        Peer Internal Reads Local 0x11_0000 15_000 FIRST;
    304 PeerOutput "peer.output" (OutputTail -> Empty)
        Peer Internal Changes Local 0x30_0000 10_000 FIRST;
    305 PeerRevocations "peer.revocations" (HeldList -> Empty)
        Peer Internal Changes Leader 0xf0_0000 10_000 FIRST;
    343 PeerBatches "peer.batches" (BatchQuery -> BatchPage)
        Peer Internal Reads Leader 4_096 25_000 COPIES;
    306 PeerShortReport "peer.short-report" (untyped)
        Peer Internal Changes Leader 0x100_4000 5_000 FIRST;
    962 PeerCacheCheck "peer.cache-check" (HostedCopies -> ObsoleteCopies)
        Peer Internal Reads Leader 0x20_0000 10_000 DATA;
    320 PeerLogStatus "peer.log-status" (LogStatusQuery -> LogStatus)
        Peer Internal Reads Leader 4_096 5_000 COPIES;
    731 PeerJobCall "peer.job-call" (untyped)
        Peer Internal Changes Leader 0x1_0000 10_000 SLURM_COMMANDS;
    // The site's own Raft group; the bodies belong to the controller.
    400 RaftAppend "raft.append" (untyped) Raft Internal Changes Direct 0x200_0000 5_000 FIRST;
    401 RaftVote "raft.vote" (untyped) Raft Internal Changes Direct 0x1_0000 2_000 FIRST;
    402 RaftPreVote "raft.pre-vote" (untyped) Raft Internal Reads Direct 0x1_0000 2_000 FIRST;
    403 RaftSnapshot "raft.snapshot" (untyped) Raft Internal Changes Direct 0x100_0000 60_000 FIRST;
    404 RaftTransfer "raft.transfer" (untyped) Raft Internal Changes Direct 0x1_0000 2_000 FIRST;
    405 RaftTail "raft.tail" (untyped) Raft Internal Reads Direct 0x1_0000 2_000 FIRST;
    406 RaftVerify "raft.verify" (untyped) Raft Internal Reads Direct 0x10_0000 5_000 FIRST;
    407 RaftArchive "raft.archive" (untyped) Raft Internal Reads Direct 0x1_0000 10_000 FIRST;
    410 Forward "raft.forward" (untyped) Raft Internal Changes Direct 0x100_0000 35_000 FIRST;
    411 PassOn "raft.pass-on" (untyped) Raft Internal Changes Direct 0x100_4000 35_000 FIRST;
    412 Reach "raft.reach" (untyped) Raft Internal Reads Direct 4_096 5_000 FIRST;
    413 OutputKeep "output.keep" (OutputTail -> Empty)
        Raft Internal Changes Direct 0x30_0000 5_000 FIRST;
    414 OutputRead "output.read" (PeerLogs -> LogChunk)
        Raft Internal Reads Direct 4_096 5_000 FIRST;
    415 AuditFetch "audit.fetch" (untyped) Raft Internal Reads Direct 4_096 10_000 FIRST;
    416 MemberCheck "member.check" (untyped) Raft Internal Reads Direct 4_096 2_000 FIRST;
    1373 MemberKeyStore "member.key-store" (untyped)
        Raft Internal Changes Direct 16_384 2_000 KEY_ROTATION;
    1374 MemberKeyFetch "member.key-fetch" (untyped)
        Raft Internal Reads Direct 4_096 2_000 KEY_ROTATION;
    417 UsageFetch "usage.fetch" (untyped) Raft Internal Reads Direct 4_096 10_000 USAGE;
    1851 HistoryKeep "history.keep" (untyped) Raft Internal Changes Direct 0x10_0000 3_000 ENDPOINTS;
    420 OutputList "output.list" (TailListQuery -> TailNames)
        Raft Internal Reads Direct 4_096 10_000 COPIES;
    421 OutputFetch "output.fetch" (TailFetch -> TailPage)
        Raft Internal Reads Direct 4_096 10_000 COPIES;
    // Holders of a token. `wire::join`.
    500 JoinRedeem "join.redeem" (JoinRequest -> JoinAccept)
        Token Internal Changes Leader 0x1_0000 15_000 FIRST;
    2052 JoinListed "join.listed" (ListedJoin -> SignedBundle)
        Token Internal Changes Leader 0x2_0000 15_000 V35;
    501 EnrolRedeem "enrol.redeem" (EnrolRequest -> EnrolAccept)
        Token Internal Changes Leader 0x1_0000 15_000 FIRST;
    502 CertificateRenew "certificate.renew" (RenewRequest -> RenewAccept)
        Token Internal Reads Leader 0x1_0000 5_000 FIRST;
    503 UserLogin "user.login" (LoginRequest -> LoginAccept)
        Token Internal Changes Leader 0x1_0000 10_000 FIRST;
    504 NodeRoutes "node.routes" (RoutesQuery -> SiteRoutes)
        Token Internal Reads Leader 4_096 5_000 SIGN_ON;
}
