//! Requests for burn-ins, and the limits on how many GPUs are tested or out of service at once.

use std::sync::Arc;

use federation_core::{Command, RequestBurnIns, SetHealthLimits};
use specs::fault::{Fault, FaultCode};
use specs::gpu::{BoundUnit, BurnInTier, GpuState, HealthLimits, InventorySource, QUARANTINES_MAX};
use specs::version::ClusterVersion;
use specs::wire::client::{BurnInStart, Empty};

use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

pub(crate) async fn start(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    BurnInStart { node, index, tier }: BurnInStart,
) -> Result<Empty, Fault> {
    if tier == BurnInTier::T0 {
        let message = "t0 only reads counters, and is not a burn-in";
        return Err(Fault::new(FaultCode::InvalidArgument, message).with_hint("use t1 to t4"));
    }
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::BURN_INS, "a burn-in on request")?;
    let Some(known) = state.nodes.get(&node) else {
        let message = format!("there is no node {node}");
        return Err(Fault::new(FaultCode::NotFound, message).with_hint("see `federation node ls`"));
    };
    if known.source == Some(InventorySource::Declared) {
        let message = format!("the GPUs of {node} come from --declare, so they cannot be tested");
        let hint = "run its agent without --declare, on a machine with the NVIDIA driver";
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    let named = known.gpus.iter().filter(|gpu| index.is_none_or(|it| it == gpu.info.index));
    let named: Vec<_> = named.collect();
    if named.is_empty() {
        let which = index.map_or_else(|| "no GPU".to_owned(), |index| format!("no GPU {index}"));
        let message = format!("{node} has {which}, according to its agent");
        return Err(Fault::new(FaultCode::NotFound, message).with_hint("see `federation gpu ls`"));
    }
    let sound = named.iter().filter(|gpu| {
        let state = gpu.condition.as_ref().map(|condition| condition.state);
        !matches!(state, Some(GpuState::Quarantined | GpuState::Rma))
    });
    let gpus: Vec<_> = sound.map(|gpu| gpu.info.index).collect();
    if gpus.is_empty() {
        let message = format!("all selected GPUs of {node} are quarantined");
        let hint = "run `federation gpu release`, which also starts a burn-in";
        return Err(Fault::new(FaultCode::Conflict, message).with_hint(hint));
    }
    audited::propose(shared, request, Command::RequestBurnIns(RequestBurnIns { node, gpus, tier }))
        .await?;
    Ok(Empty {})
}

pub(crate) async fn set_limits(
    shared: &Arc<Shared>,
    request: &ClientRequest,
    limits: HealthLimits,
) -> Result<Empty, Fault> {
    let bounds = [&limits.retests, &limits.admissions, &limits.quarantined];
    let wrong =
        bounds.into_iter().find(|bound| bound.unit == BoundUnit::Percent && bound.value > 100);
    if let Some(bound) = wrong {
        let message = format!("{}% is more than 100%", bound.value);
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    if limits.admissions.value == 0 {
        let message = "--admissions cannot be 0: no GPU could ever enter service";
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    if limits.quarantines > QUARANTINES_MAX {
        let message = format!("{} quarantines are more than {QUARANTINES_MAX}", limits.quarantines);
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::BURN_INS, "setting health limits")?;
    if limits.withholds_outliers {
        let feature = "withholding outliers";
        state.version.require_as(FaultCode::VersionMismatch, ClusterVersion::ENDINGS, feature)?;
    }
    drop(state);
    audited::propose(shared, request, Command::SetHealthLimits(SetHealthLimits { limits })).await?;
    Ok(Empty {})
}
