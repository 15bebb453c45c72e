//! The version of a site: the features that all members of its group support, and that may
//! therefore enter its log.
//!
//! ```text
//!   each member reports its versions ─▶ leader ─▶ SetVersion ─▶ log ─▶ version + 1
//!                                         └─ proposes only what `since` allows at that version
//! ```
//!
//! A release that adds a command, or a field of a command or of the state, raises `KNOWN.newest`,
//! lists the command in `since`, and writes the field only from that version on. A member that does
//! not know the field would silently drop it from its snapshots.

use specs::fault::{Fault, FaultCode};
use specs::gpu::SIZED_SINCE;
use specs::id::Revision;
use specs::version::{ClusterVersion, Versions};

use super::{access, metering, quota, sized_classes, uid_pool};
use crate::command::{Command, Reply, SetVersion, SuspectPeer};
use crate::state::{State, TokenKind};

/// The versions that this build supports. Every log begins at the first version and rises within
/// its first entries. A later release must replay them to the same state, so the first stays
/// supported.
pub const KNOWN: Versions = Versions { oldest: ClusterVersion::FIRST, newest: NEWEST };

#[cfg(not(feature = "next"))]
const NEWEST: ClusterVersion = ClusterVersion::ENDPOINTS;
#[cfg(feature = "next")]
const NEWEST: ClusterVersion = crate::apply::next_release::SINCE;

impl Command {
    /// The first version at which this command may enter the log.
    #[must_use]
    #[allow(clippy::too_many_lines, reason = "a table with a line for each command")]
    pub fn since(&self) -> ClusterVersion {
        match self {
            Self::SetSso(it) if it.change.has_later_fields() => ClusterVersion::KEY_ROTATION,
            Self::SetBudget(it) if it.change.is_hard.is_some() => ClusterVersion::BILLING,
            Self::UpdateUser(it) if it.change.sets_notifications() => ClusterVersion::BILLING,
            Self::UpdateUser(it) if it.change.follows_groups => ClusterVersion::KEY_ROTATION,
            Self::RemoveAccount(it) if it.listed_in > Revision(0) => ClusterVersion::TENANTS,
            Self::SetDataSet(it) if it.set.account.is_some() => ClusterVersion::TENANTS,
            Self::SetCosts(it) if it.request.expires_after.0 > 0 => ClusterVersion::TENANTS,
            Self::AddUser(it) if it.unix_name.is_some() => ClusterVersion::TENANTS,
            Self::UpdateUser(it) if it.change.unix_name.is_some() => ClusterVersion::TENANTS,
            Self::IssueToken(it) if it.kind == TokenKind::EnrolEngine => ClusterVersion::ENGINES,
            Self::SetWeights(it) if it.at.is_some() => ClusterVersion::BILLING,
            Self::SetIsolation(it) if it.change.withholds_names.is_some() => {
                ClusterVersion::BILLING
            }
            Self::SetIsolation(it) if !it.change.network.is_empty() => {
                ClusterVersion::TENANT_SEPARATION
            }
            Self::SetIsolation(it) if it.change.refuses_guest_sessions.is_some() => {
                ClusterVersion::SESSIONS
            }
            Self::FoundSite(_)
            | Self::AdmitJobs(_)
            | Self::CancelJob(_)
            | Self::RegisterNode(_)
            | Self::SuspectNode(_)
            | Self::ClearNodeSuspicion(_)
            | Self::ReclaimNode(_)
            | Self::DrainNode(_)
            | Self::RecordParts(_)
            | Self::CommitPlan(_)
            | Self::IssueToken(_)
            | Self::AcceptPeer(_)
            | Self::AddPeer(_)
            | Self::AcceptNode(_)
            | Self::AddController(_)
            | Self::RemoveController(_)
            | Self::CreateGrant(_)
            | Self::RecallGrant(_)
            | Self::ExpireGrant(_)
            | Self::RecordPeer(_)
            | Self::ReturnGrant(_)
            | Self::SuspectPeer(SuspectPeer { pins_revision: false, .. })
            | Self::ClearPeerSuspicion(_)
            | Self::ReclaimLoans(_)
            | Self::ApplyPeerOrders(_)
            | Self::EndRecovery(_)
            | Self::ArchiveJobs(_)
            | Self::SetVersion(_) => ClusterVersion(1),
            Self::SetQuota(_) | Self::RemoveQuota(_) => ClusterVersion::QUEUEING,
            Self::SetCpuQuota(_) => ClusterVersion::ISOLATION,
            Self::SetTrust(_) | Self::RecordHealth(_) | Self::CordonGpu(_) => {
                ClusterVersion::HEALTH
            }
            Self::SetNetworkChecks(_)
            | Self::RecordNetworkCheck(_)
            | Self::RecordPortFault(_)
            | Self::StopUnstartedGang(_) => ClusterVersion::ELASTIC,
            Self::RequeueJob(_) => ClusterVersion::SLURM_COMMANDS,
            Self::PreemptJobs(_) => ClusterVersion::PREEMPTION,
            Self::PreemptLoans(_) | Self::SetRepairPolicy(_) | Self::RestartJob(_) => {
                ClusterVersion::REPAIRS
            }
            Self::GrowJob(_) => ClusterVersion::ELASTIC,
            Self::CallBackJobs(_) => ClusterVersion::USERS,
            Self::RequestBurnIns(_)
            | Self::PermitBurnIns(_)
            | Self::EndPermits(_)
            | Self::SetHealthLimits(_) => ClusterVersion::BURN_INS,
            Self::SetCosts(_)
            | Self::SetWeights(_)
            | Self::SetDataSet(_)
            | Self::RemoveDataSet(_)
            | Self::SetLink(_) => ClusterVersion::SITES,
            Self::CreateReservation(_) | Self::DeleteReservation(_) => ClusterVersion::DEMANDS,
            Self::RecordProofs(_) => ClusterVersion::PEER_PROOFS,
            Self::CancelJobs(_)
            | Self::SetPriorities(_)
            | Self::SetTimeLimit(_)
            | Self::MarkNode(_)
            | Self::RemoveNode(_)
            | Self::EvictJobs(_)
            | Self::ReclaimGpus(_)
            | Self::WithdrawLoans(_)
            | Self::MoveController(_)
            | Self::MovePeer(_)
            | Self::IssueNodesToken(_)
            | Self::EnrolNode(_)
            | Self::RemoveToken(_)
            | Self::SetSite(_)
            | Self::EndOldTerms(_)
            | Self::ReclaimJobs(_)
            | Self::FenceNode(_) => ClusterVersion::ENDINGS,
            Self::RequestReboots(_)
            | Self::AdvanceReboots(_)
            | Self::OrderReboot(_)
            | Self::EndReboot(_)
            | Self::RenameNode(_)
            | Self::RemoveAccount(_) => ClusterVersion::WORKFLOWS,
            Self::RecordFeatures(_) => ClusterVersion::FEATURES,
            Self::AdmitDependentJobs(_) => ClusterVersion::WORKFLOWS,
            Self::Audited(it) => {
                let own = match it.attempt {
                    Some(_) => ClusterVersion::SLURM_COMMANDS,
                    None => ClusterVersion::USERS,
                };
                it.commands.iter().map(Self::since).fold(own, Ord::max)
            }
            Self::SuspectPeer(_) => ClusterVersion::COPIES,
            Self::RecoverFromRollback(it) if it.epochs_follow_clock => ClusterVersion::COPIES,
            Self::RecoverFromRollback(_) => ClusterVersion::USERS,
            Self::SetIsolation(_) | Self::RecordIsolation(_) => ClusterVersion::ISOLATION,
            Self::ReviewFailures(_) | Self::ClearNodeFailures(_) => ClusterVersion::ELASTIC,
            Self::RecordGpuFault(_) | Self::RecordCheckpoint(_) | Self::StopStalledLease(_) => {
                ClusterVersion::REPAIRS
            }
            Self::BeginDataPush(_)
            | Self::CommitDataPush(_)
            | Self::ChangeData(_)
            | Self::DeleteData(_) => ClusterVersion::DATA,
            Self::RecordPeerKeys(_) | Self::ResealCredential(_) => ClusterVersion::KEY_ROTATION,
            Self::CreateApiToken(_) | Self::SetTokenLimit(_) | Self::ForgetExpiredTokens(_) => {
                ClusterVersion::KEY_ROTATION
            }
            Self::AddEndpointKey(_) | Self::RemoveEndpointKey(_) => ClusterVersion::ENDPOINTS,
            Self::SetSecret(_) | Self::RemoveSecret(_) => ClusterVersion::TENANT_SEPARATION,
            Self::AddEndpoint(_)
            | Self::RemoveEndpoint(_)
            | Self::OpenImport(_)
            | Self::ChangeExports(_)
            | Self::UpdateBucketTasks(_) => ClusterVersion::DATA,
            Self::RefuseJobs(_) | Self::EndAllocation(_) => ClusterVersion::SHARED_ENGINES,
            Self::RecordStartup(_) => ClusterVersion::WORKLOADS,
            Self::ReshapeJobs(_) => ClusterVersion::SLURM_COMMANDS,
            Self::RecordImage(_) | Self::SetRegistryLogin(_) => ClusterVersion::IMAGES,
            Self::RecallGuests(_)
            | Self::SetLendRule(_)
            | Self::SetDefaultNotice(_)
            | Self::SetPeering(_)
            | Self::SetYieldingHomes(_)
            | Self::WithdrawJobs(_)
            | Self::RemovePeer(_) => ClusterVersion::RECALLS,
            Self::SignalJob(_) | Self::HoldJobs(_) | Self::ReachStartTime(_) => {
                ClusterVersion::SLURM_COMMANDS
            }
            Self::DropCopies(_) => ClusterVersion::COPIES,
            Self::EnrolStore(command) if command.owner.is_some() => ClusterVersion::STORES,
            Self::EnrolStore(_)
            | Self::UpdateStore(_)
            | Self::RemoveStore(_)
            | Self::RecordFolder(_)
            | Self::LoseFolders(_)
            | Self::EvictFolders(_)
            | Self::DeleteJobFiles(_)
            | Self::EndFileWaits(_)
            | Self::RequestSnapshots(_)
            | Self::SetStorageLimit(_) => ClusterVersion::FILES,
            Self::SetSso(_) | Self::SignIn(_) | Self::EndSession(_) => ClusterVersion::SIGN_ON,
            Self::LimitToGroups(_) => ClusterVersion::KEY_ROTATION,
            Self::CountReservations(_) => ClusterVersion::BILLING,
            Self::CountAllocations(_) => ClusterVersion::SHARED_ENGINES,
            Self::PrepareAuthority(_) | Self::RotateAuthority(_) => ClusterVersion::KEY_ROTATION,
            Self::RecordEngine(_)
            | Self::CreateRequests(_)
            | Self::EnrolTemporaryNode(_)
            | Self::CloseRequest(_)
            | Self::DeleteRequest(_) => ClusterVersion::ENGINES,
            Self::SetPrices(_) | Self::EnterCredit(_) => ClusterVersion::BILLING,
            Self::ReviewMeters(_)
            | Self::RecordTariff(_)
            | Self::AnswerBatch(_)
            | Self::SettleBatch(_)
            | Self::SetBudget(_)
            | Self::SetSpentBudgets(_) => ClusterVersion::USAGE,
            Self::MarkBudget(_) => ClusterVersion::BILLING,
            Self::CloseMonths(_) => ClusterVersion::BILLING,
            Self::SetNotebooks(_) | Self::DeleteNotebook(_) => ClusterVersion::ENDPOINTS,
            Self::RecoverUsage(_) | Self::DeleteRecovered(_) => ClusterVersion::COPIES,
            Self::RecordRefusals(_)
            | Self::AddUser(_)
            | Self::UpdateUser(_)
            | Self::RemoveUser(_)
            | Self::AddUserToken(_)
            | Self::RevokeUserKey(_)
            | Self::RedeemLogin(_)
            | Self::RecordKey(_)
            | Self::RetireNodeKeys(_)
            | Self::RevokeNode(_)
            | Self::RevokeController(_)
            | Self::MergeRevocations(_)
            | Self::RecordPeerRevocations(_) => ClusterVersion::USERS,
            #[cfg(feature = "next")]
            Self::Note(_) => crate::apply::next_release::SINCE,
        }
    }
}

/// The version to which a command raises the state, if it does.
#[must_use]
pub fn raised_by(state: &State, command: &Command) -> Option<ClusterVersion> {
    if let Command::Audited(audited) = command {
        let raised = audited.commands.iter().find_map(|inner| raised_by(state, inner))?;
        return access::authorize(state, audited).is_ok().then_some(raised);
    }
    if let Command::SetVersion(it) = command
        && it.version == state.version.next()
    {
        return Some(it.version);
    }
    None
}

pub(crate) fn set(state: &mut State, command: &SetVersion) -> Reply {
    if command.version == state.version {
        return Reply::NoOp("the site has this version already");
    }
    if command.version != state.version.next() {
        let message = alloc::format!(
            "the site has version {}, which cannot become {}: it only rises, by one",
            state.version,
            command.version
        );
        return Reply::Refused(Fault::new(FaultCode::Conflict, message));
    }
    state.agreed.version = command.version;
    if command.version == ClusterVersion::QUEUEING {
        quota::charge_running(state);
    }
    if command.version == SIZED_SINCE {
        sized_classes::reclassify(state);
    }
    if command.version == ClusterVersion::USERS {
        access::users::begin(state);
    }
    if command.version == ClusterVersion::ISOLATION {
        uid_pool::begin(state);
    }
    if command.version == ClusterVersion::BILLING {
        metering::reservations::handle_upgrade(state);
        metering::closes::handle_upgrade(state);
    }
    if command.version == ClusterVersion::COPIES {
        metering::restored::handle_upgrade(state);
    }
    if command.version == ClusterVersion::USAGE {
        metering::lifecycle::handle_upgrade(state);
    }
    Reply::Done
}

#[cfg(test)]
mod tests {
    use specs::codec::Message;

    use super::*;
    use crate::apply::apply;

    fn set_to(state: &mut State, version: u32) -> Reply {
        let version = ClusterVersion(version);
        apply(state, &Command::SetVersion(SetVersion { version })).0
    }

    #[test]
    fn a_version_only_rises_and_only_by_one() {
        let mut state = State::default();
        assert!(matches!(set_to(&mut state, 1), Reply::NoOp(_)));
        assert!(matches!(set_to(&mut state, 3), Reply::Refused(_)));
        assert_eq!(set_to(&mut state, 2), Reply::Done);
        assert!(matches!(set_to(&mut state, 2), Reply::NoOp(_)), "repeated");
        assert!(matches!(set_to(&mut state, 1), Reply::Refused(_)), "lowered");
        assert_eq!(state.version, ClusterVersion(2));
        assert_eq!(State::decode(&state.encode()).unwrap().version, ClusterVersion(2));
    }

    #[test]
    fn raised_by_reports_only_the_next_version() {
        let mut state = State::default();
        let reported = |state: &State, version| {
            raised_by(state, &Command::SetVersion(SetVersion { version: ClusterVersion(version) }))
        };
        assert_eq!([1, 2, 3].map(|it| reported(&state, it)), [None, Some(ClusterVersion(2)), None]);
        set_to(&mut state, 2);
        assert_eq!([1, 2, 3].map(|it| reported(&state, it)), [None, None, Some(ClusterVersion(3))]);
    }

    #[test]
    fn the_first_version_encodes_no_later_field() {
        assert!(State::default().encode().is_empty(), "a field of a later version is written");
    }

    #[test]
    fn the_command_keeps_its_bytes() {
        let command = Command::SetVersion(SetVersion { version: ClusterVersion(2) });
        assert_eq!(command.encode(), [0xe2, 0x03, 2, 0x08, 2]);
    }
}
