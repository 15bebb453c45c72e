//! L3: a cancelled job executes for at most one loan term and one node lease after the cancellation
//! is committed, under any partition, unless the job is set to wait out partitions.
//! Source: the design, promise L3.

use federation_core::State;
use specs::id::JobId;
use specs::job::OnPartition;
use specs::site::{KILL_BUDGET, surely_over};
use specs::unit::Millis;

use super::BrokenProperties;
use crate::world::World;
use crate::world::oracle::with_margin;

/// How long after its cancellation was committed a job may still execute.
pub(crate) fn due(state: &State, job: JobId) -> Millis {
    let terms = state.longest_terms();
    let grace = state.jobs.get(&job).map(|job| job.spec().grace).unwrap_or_default();
    let spans = surely_over(terms.loan_term).plus(surely_over(terms.node_lease));
    with_margin(spans.plus(grace).plus(KILL_BUDGET))
}

pub(crate) fn on_due(world: &World, site: usize, job: JobId) -> BrokenProperties {
    let record = world.sites[site].log.job(&job);
    let waits = record.is_some_and(|it| it.spec().on_partition == OnPartition::Wait);
    let Some(parts) = world.oracle.executing.get(&job).filter(|_| !waits) else {
        return BrokenProperties::new();
    };
    let names: Vec<String> = parts.iter().map(|part| world.node_name(part.at)).collect();
    vec![("L3: a cancel takes effect", format!("{job} still executes on {}", names.join(", ")))]
}
