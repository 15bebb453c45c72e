//! Detects that this controller was removed from its site while it was unreachable. It no longer
//! receives the log, so it has to query the other controllers.

use std::sync::Arc;

use fabric_quic::connection::CallError;
use specs::codec::Message;
use specs::fault::FaultCode;
use specs::unit::Millis;
use specs::wire::client::{ControllerStatus, Empty};
use specs::wire::method::Method;

use crate::reachability::controller_calls::{call_controller, other_controllers};
use crate::shared::Shared;

/// Exists in the data directory once the controller has learned of its removal.
pub(crate) const FILE: &str = "removed";
/// A controller that a leader has contacted within this time is still a member.
const SILENCE: Millis = Millis(5_000);
const CHECK_INTERVAL: Millis = Millis(5_000);
/// The interval at which the removal is logged.
const LOG_INTERVAL: Millis = Millis(600_000);
const CALL_TIMEOUT: Millis = Millis(2_000);

pub(crate) async fn watch(shared: Arc<Shared>) {
    loop {
        shared.env.sleep(CHECK_INTERVAL).await;
        if shared.group.heard().is_some_and(|heard| heard < SILENCE) || !is_removed(&shared).await {
            continue;
        }
        // The file is only for `doctor --dir`, so a failed write is ignored.
        let _ = std::fs::write(shared.local.dir.join(FILE), b"");
        tracing::error!(
            id = %shared.id, dir = %shared.local.dir.display(),
            "this controller was removed from its site and cannot vote or lead; stop it, and \
             remove its directory"
        );
        shared.env.sleep(LOG_INTERVAL).await;
    }
}

/// True if another controller refuses this one as removed, or has applied at least as much and no
/// longer lists it.
async fn is_removed(shared: &Shared) -> bool {
    let method = Method::ControllerStatus;
    let own = shared.group.state().revision;
    for other in other_controllers(shared) {
        let answer = call_controller(shared, &other, method, Empty {}.encode(), CALL_TIMEOUT).await;
        if matches!(&answer, Err(CallError::Fault(fault)) if fault.code == FaultCode::TokenInvalid)
        {
            return true;
        }
        if let Some(status) = answer.ok().and_then(|answer| ControllerStatus::decode(&answer).ok())
            && !status.agreed.is_empty()
            && status.revision >= own
            && !status.agreed.contains(&shared.id)
        {
            return true;
        }
    }
    false
}
