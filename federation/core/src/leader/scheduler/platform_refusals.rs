//! Ends the jobs that could not start on an architecture, if no site has another one for them.

use alloc::format;
use alloc::vec::Vec;

use federation_state::command::{Command, RefuseJobs, RefusedJob};
use federation_state::rules::capacity::could_hold;
use federation_state::rules::{engines, fits};
use federation_state::state::{Peer, State};
use specs::job::JobSpec;
use specs::unit::Timestamp;

use super::Scheduler;
use crate::leader::indexes::Indexes;
use crate::leader::placement::plan::Plan;
use crate::leader::placement::sites::Sites;

impl Scheduler {
    pub(super) fn refuse_unstartable(
        &self,
        at: Timestamp,
        state: &State,
        plan: &Plan,
        sites: &Sites<'_>,
        indexes: &mut Indexes,
    ) -> Option<Command> {
        let mut jobs = Vec::new();
        for id in plan.waiting.iter().chain(&plan.waiting_cpu_jobs) {
            let Some(spec) = self.pending_jobs.get(*id).map(|it| &it.spec) else { continue };
            let need = spec.needs.platform.as_ref().filter(|need| !need.failed.is_empty());
            let Some(need) = need else { continue };
            let job = state.jobs.get(id).filter(|job| job.has_failed_platform());
            let Some(attempt) = job.and_then(|job| engines::next_attempt(state, job)) else {
                continue;
            };
            if !has_place(state, spec, sites, indexes) {
                let why = format!("{}; no site has another architecture for it", need.failure);
                jobs.push(RefusedJob { attempt, why });
            }
        }
        (!jobs.is_empty()).then_some(Command::RefuseJobs(RefuseJobs { jobs, at }))
    }
}

/// A job of variable shape is judged by the one that fits the most nodes.
fn has_place(state: &State, spec: &JobSpec, sites: &Sites<'_>, indexes: &mut Indexes) -> bool {
    let mut spec = spec.clone();
    if spec.has_variable_shape() {
        spec.nodes = 1;
        spec.gpus_per_node.0 = spec.gpus_per_node.0.min(1);
    }
    let is_home_possible = fits::may_be_here(state, &spec)
        && (indexes.unmet_rule(state, &spec).is_none()
            || !engines::suitable(state, &spec).is_empty());
    is_home_possible || state.peers.values().any(|peer| may_host(state, &spec, sites, peer))
}

/// A peer that reports no nodes may have suitable ones that are down.
fn may_host(state: &State, spec: &JobSpec, sites: &Sites<'_>, peer: &Peer) -> bool {
    let status = sites.status(&peer.site).filter(|status| !status.capacity.is_empty());
    fits::may_leave(state, spec)
        && fits::may_go_to(state, spec, peer)
        && status.is_none_or(|it| it.capacity.iter().any(|class| could_hold(class, spec)))
}
