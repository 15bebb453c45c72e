//! Remembers permanent obstacles. The other jobs of a sweep then take no machines only to
//! meet the same one.

use std::collections::BTreeMap;

use gpu_agent_core::allocations::Submission;
use specs::id::NodeRequestId;
use specs::unit::{Millis, Timestamp};
use specs::wire::engine::{Obstacle, RequestOrder};

use super::status::JobState;

const MEMORY_SPAN: Millis = Millis(30_000);
/// A job's id is a version 7 UUID, which has the time of its submission above these bits.
pub(super) const ID_TIME_SHIFT: u32 = 80;

#[derive(Default)]
pub(super) struct RecentObstacles(BTreeMap<NodeRequestId, RecentObstacle>);

struct RecentObstacle {
    order: RequestOrder,
    text: String,
    /// The API server admitted no pod. A policy may admit one with other labels.
    is_denial: bool,
    seen_at: Timestamp,
}

impl RecentObstacles {
    pub(super) fn expire(&mut self, now: Timestamp) {
        self.0.retain(|_, recent| now.0.abs_diff(recent.seen_at.0) < MEMORY_SPAN.0);
    }

    pub(super) fn record(
        &mut self,
        now: Timestamp,
        order: &RequestOrder,
        state: &JobState,
        pods: usize,
    ) {
        if state.condition.obstacle != Some(Obstacle::Permanent) {
            return;
        }
        let text = state.condition.text.clone();
        let recent =
            RecentObstacle { order: order.clone(), text, is_denial: pods == 0, seen_at: now };
        self.0.insert(order.request, recent);
    }

    /// `is_admitted` tells whether the order's pod has passed a dry run.
    pub(super) fn refusal(&self, order: &RequestOrder, is_admitted: bool) -> Option<Submission> {
        let mut alike = self.0.values().filter(|recent| recent.applies_to(order));
        let recent = alike.rfind(|recent| !(recent.is_denial && is_admitted))?;
        let detail = format!("a Job with the same pods {}", recent.text);
        Some(Submission::Refused(Obstacle::Permanent, detail))
    }
}

impl RecentObstacle {
    /// A job that was submitted later gets its own try, because its user may have removed the cause.
    fn applies_to(&self, order: &RequestOrder) -> bool {
        let Some(owner) = &order.owner else { return false };
        let is_of_same_user = self.order.owner.as_ref().is_some_and(|other| {
            other.job != owner.job
                && other.home == owner.home
                && other.account == owner.account
                && other.user == owner.user
        });
        is_of_same_user
            && (owner.job.0 >> ID_TIME_SHIFT) < u128::from(self.seen_at.0)
            && self.order.shape == order.shape
            && self.order.pod == order.pod
    }
}
