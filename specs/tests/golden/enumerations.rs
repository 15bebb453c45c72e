//! The numbers and texts of all enumerations.

use specs::fault::FaultCode;
use specs::gpu::measure::OutlierSeverity;
use specs::gpu::{BoundUnit, BurnInEnd, BurnInTier, GpuState, InventorySource};
use specs::isolation::{CgroupLayout, ResourceLimit};
use specs::job::dependency::Condition;
use specs::job::notify::NotifyEvent;
use specs::job::pod::PodSource;
use specs::job::pod::gang::GangKind;
use specs::job::pod::mpi::MpiImplementation;
use specs::job::setup::SetupPhase;
use specs::job::{JobClass, JobFeature, OnPartition, TopologyLevel};
use specs::site::PeeringStage;
use specs::site::{GuestPolicy, Trust};
use specs::usage::{RecordStatus, UsageKind};
use specs::wire::agent::{AttemptPhase, Cause, DesiredState, Ending, LogStream, ValidityKind};
use specs::wire::client::CallerKind;
use specs::wire::client::{
    AuditDefectKind, BucketTaskState, DataState, GapKind, GpuAllocation, GpuFitness, HashState,
    JobGroup, JobState, KeyKind, NodeState, NotifyChannel, RecordLog, ResultState, UsageView,
    UserRole,
};
use specs::wire::endpoint::AbsenceKind;
use specs::wire::engine::{AllocationPhase, Obstacle};
use specs::wire::failure::NodeFailureKind;
use specs::wire::method::Method;
use specs::wire::network_check::{NetworkVerdict, PairEnd};
use specs::wire::node::{NodeCheck, RebootPhase};
use specs::wire::notification::WatchedState;
use specs::wire::parts::PartKind;
use specs::wire::peer::GuestPhase;
use specs::wire::script_jobs::ScriptState;
use specs::wire::session::SessionKind;
use specs::wire::store::CopyState;

type Numbers = Vec<(u32, &'static str)>;

macro_rules! list {
    ($($name:ident),* $(,)?) => {
        vec![$((
            stringify!($name),
            $name::ALL.iter().map(|value| (value.number(), value.as_str())).collect(),
        )),*]
    };
}

/// Every enumeration with its numbers and texts.
pub(crate) fn all() -> Vec<(&'static str, Numbers)> {
    list![
        AttemptPhase,
        BoundUnit,
        BurnInEnd,
        BurnInTier,
        Cause,
        Condition,
        NotifyChannel,
        NotifyEvent,
        WatchedState,
        Ending,
        FaultCode,
        GpuState,
        GuestPhase,
        InventorySource,
        JobClass,
        JobFeature,
        NetworkVerdict,
        PairEnd,
        PeeringStage,
        CallerKind,
        JobState,
        OutlierSeverity,
        LogStream,
        Method,
        NodeCheck,
        NodeFailureKind,
        NodeState,
        OnPartition,
        RebootPhase,
        Trust,
        ValidityKind,
        TopologyLevel,
        DesiredState,
        UserRole,
        KeyKind,
        HashState,
        AuditDefectKind,
        CgroupLayout,
        GuestPolicy,
        SessionKind,
        AbsenceKind,
        ScriptState,
        RecordStatus,
        UsageKind,
        UsageView,
        RecordLog,
        ResourceLimit,
        PartKind,
        CopyState,
        ResultState,
        BucketTaskState,
        DataState,
        JobGroup,
        GpuAllocation,
        GpuFitness,
        AllocationPhase,
        Obstacle,
        MpiImplementation,
        PodSource,
        SetupPhase,
        GangKind,
        GapKind,
    ]
}
