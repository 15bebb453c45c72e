//! The tasks by which every controller reports to its leader: its own key, and its pending audit
//! entries.

use std::sync::Arc;

use federation_core::{KeyCheck, check_controller_key};
use specs::codec::Message;
use specs::unit::Millis;
use specs::version::ClusterVersion;
use specs::wire::method::Method;

use super::pending_audit::{AuditBatch, WINDOW};
use crate::service::answer_or_forward;
use crate::shared::Shared;

const ANNOUNCE_INTERVAL: Millis = Millis(100);
/// The shortest pause between two batches of audit entries.
const BATCH_GAP: Millis = Millis(50);
const RETRY_DELAY: Millis = Millis(500);

/// Announces this controller's key, if the site has not recorded it.
pub(crate) async fn announce_key(shared: Arc<Shared>) {
    loop {
        let state = shared.group.state();
        if state.version < ClusterVersion::USERS {
            shared.env.sleep(RETRY_DELAY).await;
            continue;
        }
        match check_controller_key(&state, shared.id, shared.local.key) {
            KeyCheck::Known | KeyCheck::Revoked => return,
            KeyCheck::Unknown => {}
            KeyCheck::Unrecorded => {
                let request = shared.own_request(Method::ControllerKey, Vec::new());
                if let Err(fault) = Box::pin(answer_or_forward(&shared, request)).await {
                    tracing::debug!(%fault, "this controller's key is not recorded yet");
                }
            }
        }
        shared.env.sleep(ANNOUNCE_INTERVAL).await;
    }
}

/// Sends the pending audit entries to the leader.
pub(crate) async fn send_audit(shared: Arc<Shared>) {
    let pending = &shared.pending_audit;
    let mut window_end = shared.env.clock.now().after(WINDOW);
    loop {
        let now = shared.env.clock.now();
        let ends_window = now >= window_end;
        if ends_window {
            window_end = now.after(WINDOW);
        }
        let batch = pending.take(ends_window);
        if batch == AuditBatch::default() {
            let _ = shared.env.timeout(window_end.since(now), pending.wakeup.notified()).await;
            continue;
        }
        let request = shared.own_request(Method::AuditRecord, batch.encode());
        if let Err(fault) = Box::pin(answer_or_forward(&shared, request)).await {
            tracing::debug!(%fault, "audit entries wait for a leader");
            pending.restore(batch);
            shared.env.sleep(RETRY_DELAY).await;
        }
        shared.env.sleep(BATCH_GAP).await;
    }
}
