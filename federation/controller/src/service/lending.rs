//! Changes lend rules, recalls guests, and pauses, drains or leaves peers.

use federation_core::{
    Command, RecallGuests, RecallReason, SetPeering, State, find_guests, lend_rule_command,
    lend_rules_command, rehearse_recalls,
};
use specs::fault::{Fault, FaultCode};
use specs::site::PeeringStage;
use specs::unit::Timestamp;
use specs::version::ClusterVersion;
use specs::wire::client::{Empty, LendRuleRequest, PeeringRequest, RecallRequest, RecalledGuests};
use specs::wire::method::Method;

use crate::access::audited;
use crate::request::ClientRequest;
use crate::shared::Shared;

pub(crate) async fn set_rule(
    shared: &Shared,
    request: &ClientRequest,
    change: LendRuleRequest,
) -> Result<RecalledGuests, Fault> {
    let state = confirm(shared, "changing a single lend rule").await?;
    let at = shared.env.clock.wall();
    if change.all.is_some() {
        state.version.require(ClusterVersion::V35, "replacing all lend rules")?;
    }
    let command = shared.with_leader(|leader, _| match &change.all {
        Some(all) => Ok(lend_rules_command(&state, leader, all.rules.clone(), at)),
        None => lend_rule_command(&state, leader, &change, at).map(Command::SetLendRule),
    })??;
    let guests = rehearse_recalls(&state, &command)?;
    if !change.is_dry_run {
        audited::propose(shared, request, command).await?;
    }
    Ok(RecalledGuests { guests })
}

pub(crate) async fn recall(
    shared: &Shared,
    request: &ClientRequest,
    recall: RecallRequest,
) -> Result<RecalledGuests, Fault> {
    let state = confirm(shared, "recalling guests").await?;
    let command = Command::RecallGuests(RecallGuests {
        reason: RecallReason::Operator,
        stopped: find_guests(&state, &recall)?,
        ending: Vec::new(),
        nodes: Vec::new(),
        job: None,
        at: shared.env.clock.wall(),
    });
    let guests = rehearse_recalls(&state, &command)?;
    audited::propose(shared, request, command).await?;
    Ok(RecalledGuests { guests })
}

/// The method decides which stages the caller may set.
pub(crate) async fn set_stage(
    shared: &Shared,
    request: &ClientRequest,
    PeeringRequest { peer, stage, deadline }: PeeringRequest,
) -> Result<Empty, Fault> {
    let is_allowed = if request.method == Method::SiteLeave {
        [PeeringStage::Leaving, PeeringStage::Forced].contains(&stage)
    } else {
        stage <= PeeringStage::Draining
    };
    if !is_allowed {
        let message = format!("{} cannot set the stage {stage}", request.method);
        return Err(Fault::new(FaultCode::InvalidArgument, message));
    }
    confirm(shared, "pausing, draining or leaving a peer").await?;
    let now = shared.env.clock.wall();
    let deadline = deadline.map(|span| Timestamp(now.0.saturating_add(span.0)));
    let command = Command::SetPeering(SetPeering { peer, stage, deadline });
    audited::propose(shared, request, command).await?;
    Ok(Empty {})
}

async fn confirm(shared: &Shared, feature: &str) -> Result<State, Fault> {
    let state = shared.confirm().await?;
    state.version.require(ClusterVersion::RECALLS, feature)?;
    Ok(state)
}
