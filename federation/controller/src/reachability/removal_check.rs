//! A controller that was taken out of its site while it was away. Nobody sends it the log any more, so that
//! it hears of that only if it asks.

use std::sync::Arc;

use specs::codec::Message;
use specs::unit::Millis;
use specs::wire::client::{ControllerStatus, Empty};
use specs::wire::method::Method;

use crate::reachability::controller_calls::{call_fellow, fellows};
use crate::shared::Shared;

/// Lies in the directory of a controller that knows that it was removed.
pub(crate) const FILE: &str = "removed";
/// A controller that has heard a leader within this is a member.
const SILENCE: Millis = Millis(5_000);
const LOOK_EVERY: Millis = Millis(5_000);
/// It is said again after this long.
const SAY_AGAIN: Millis = Millis(600_000);
const ASK_SPAN: Millis = Millis(2_000);

pub(crate) async fn watch(shared: Arc<Shared>) {
    loop {
        shared.env.sleep(LOOK_EVERY).await;
        if shared.group.heard().is_some_and(|heard| heard < SILENCE) || !is_removed(&shared).await {
            continue;
        }
        // For `doctor --dir`. That it cannot be written changes nothing.
        let _ = std::fs::write(shared.about.dir.join(FILE), b"");
        tracing::error!(
            id = %shared.id,
            dir = %shared.about.dir.display(),
            "this controller was removed from its site and takes part in nothing: stop it, and remove \
             its directory"
        );
        shared.env.sleep(SAY_AGAIN).await;
    }
}

/// True if a fellow controller that has applied at least as much knows this one no more.
async fn is_removed(shared: &Shared) -> bool {
    let method = Method::ControllerStatus;
    let own = shared.group.state().revision;
    for (id, address) in fellows(shared) {
        let call = (method, Empty {}.encode());
        let answer = call_fellow(shared, (id, &address), method, call, ASK_SPAN).await;
        let status = answer.ok().and_then(|answer| ControllerStatus::decode(&answer).ok());
        let is_later = |it: &ControllerStatus| !it.agreed.is_empty() && it.revision >= own;
        if status.filter(is_later).is_some_and(|it| !it.agreed.contains(&shared.id)) {
            return true;
        }
    }
    false
}
