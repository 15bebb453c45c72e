//! The table of which role may call which method. The manual prints it.

use alloc::format;

use crate::fault::{Fault, FaultCode};
use crate::wire::client::UserRole;
use crate::wire::method::Method;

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
    /// A gateway, with the token of its caller.
    PassOn,
    /// No user. The method is for controllers, agents, peers or holders of a token.
    Internal,
}

impl Permission {
    /// True if a user with this role has the right.
    #[must_use]
    pub fn is_granted(self, role: UserRole, sees_all_accounts: bool) -> bool {
        match self {
            Self::Identify => true,
            Self::Read => role.includes(UserRole::Viewer),
            Self::ReadAll => role.includes(UserRole::Viewer) && sees_all_accounts,
            Self::ManageJobs => role.includes(UserRole::Submitter),
            Self::Operate => role.includes(UserRole::Operator),
            Self::Administer => role.includes(UserRole::Admin),
            Self::PassOn => role == UserRole::Gateway,
            Self::Internal => false,
        }
    }

    /// The users that have the right, for messages.
    #[must_use]
    pub fn holders(self) -> &'static str {
        match self {
            Self::Identify => "any user",
            Self::Read => "a viewer, a submitter, an operator or an admin",
            Self::ReadAll => "a viewer without accounts, an operator or an admin",
            Self::ManageJobs => "a submitter, an operator or an admin",
            Self::Operate => "an operator or an admin",
            Self::Administer => "an admin",
            Self::PassOn => "a gateway",
            Self::Internal => "the site's own processes",
        }
    }
}

impl Method {
    /// The fault for a caller that lacks the right.
    #[must_use]
    pub fn refusal(self, caller: &str) -> Fault {
        let hint =
            format!("this needs {}; see `federation user whoami`", self.permission().holders());
        Fault::new(FaultCode::Forbidden, format!("{caller} may not call {self}")).with_hint(hint)
    }

    /// The right that a user needs to call this method.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "a table with a line for each method")]
    pub fn permission(self) -> Permission {
        match self {
            // The method inside a stale read is checked as well.
            Self::UserWhoami | Self::StaleRead => Permission::Identify,
            Self::JobList
            | Self::JobShow
            | Self::JobWait
            | Self::JobLogs
            | Self::JobWhy
            | Self::JobStatus
            | Self::JobCount
            | Self::NodeList
            | Self::GpuList
            | Self::HealthLimitsShow
            | Self::SiteList
            | Self::SiteShow
            | Self::GrantList
            | Self::LoanList
            | Self::Capacity
            | Self::ControllerList
            | Self::ControllerStatus
            | Self::UpgradeStatus
            | Self::QuotaList
            | Self::RegistryList
            | Self::StoreList
            | Self::FilesList
            | Self::ReservationList => Permission::Read,
            Self::TokenList
            | Self::UserList
            | Self::AuditList
            | Self::AuditVerify
            | Self::RevocationStatus => Permission::ReadAll,
            Self::JobSubmit
            | Self::JobCheck
            | Self::JobCancel
            | Self::JobSet
            | Self::UploadPrepare
            | Self::FilesSnapshot
            | Self::FilesRemove
            | Self::RegistryLogin
            | Self::RegistryLogout => Permission::ManageJobs,
            Self::NodeRemove
            | Self::NodeDrain
            | Self::NodeEnroll
            | Self::NodesEnroll
            | Self::NodeFence
            | Self::NodeReboot
            | Self::NodeRename
            | Self::TokenRemove
            | Self::GpuWithhold
            | Self::BurnInStart
            | Self::HealthLimitsSet
            | Self::SiteProbe
            | Self::SitePause
            | Self::LoanRecall
            | Self::QuotaSet
            | Self::QuotaRemove
            | Self::AccountRemove
            | Self::SignalsSet
            | Self::WeightsSet
            | Self::DataSetSet
            | Self::DataSetRemove
            | Self::ReservationMake
            | Self::ReservationEnd => Permission::Operate,
            Self::SiteInvite
            | Self::SiteJoin
            | Self::SiteSet
            | Self::SiteLeave
            | Self::StoreEnrol
            | Self::StoreRemove
            | Self::LendSet
            | Self::LinkSet
            | Self::ControllerAdd
            | Self::ControllerRemove
            | Self::ControllerTransfer
            | Self::BackupOpen
            | Self::BackupRead
            | Self::UpgradeFinalize
            | Self::UpgradeRehearse
            | Self::UserAdd
            | Self::UserSet
            | Self::UserRemove
            | Self::UserToken => Permission::Administer,
            Self::GatewayCall => Permission::PassOn,
            Self::ControllerMove
            | Self::ControllerKey
            | Self::ControllerStore
            | Self::AuthorityFetch
            | Self::AuditRecord
            | Self::NodeReport
            | Self::NodeShortReport
            | Self::NodeRelay
            | Self::NodeOutput
            | Self::NodeName
            | Self::NodeRevocations
            | Self::NodeNudge
            | Self::NodeLogs
            | Self::PeerReport
            | Self::PeerShortReport
            | Self::PeerNudge
            | Self::PeerLogs
            | Self::PeerProbe
            | Self::PeerOutput
            | Self::PeerRevocations
            | Self::RaftAppend
            | Self::RaftVote
            | Self::RaftPreVote
            | Self::RaftSnapshot
            | Self::RaftTransfer
            | Self::RaftTail
            | Self::RaftVerify
            | Self::RaftArchive
            | Self::Forward
            | Self::PassOn
            | Self::Reach
            | Self::OutputKeep
            | Self::OutputRead
            | Self::AuditFetch
            | Self::MemberCheck
            | Self::StoreReport
            | Self::StoreAccess
            | Self::StoreRecord
            | Self::FolderOpen
            | Self::BlockGet
            | Self::FolderBegin
            | Self::FolderOffer
            | Self::BlockPut
            | Self::FolderCommit
            | Self::FolderHold
            | Self::JoinRedeem
            | Self::EnrolRedeem
            | Self::NodeRoutes
            | Self::CertificateRenew
            | Self::UserLogin => Permission::Internal,
        }
    }
}
