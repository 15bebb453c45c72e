//! An attempt whose GPU had a hardware fault is not recorded as the job's own failure, unless that
//! GPU's node was lost before it could report. Source: `specs/decisions/gangs.md`.

use federation_core::{Command, State};
use specs::wire::agent::Cause;

use super::BrokenProperties;
use crate::world::World;

const RULE: &str = "hardware is blamed for its faults";

/// Records the parts whose nodes report their end before the site gives them up.
pub(crate) fn note_ends(world: &mut World, site: usize, command: &Command, before: &State) {
    let Command::RecordParts(record) = command else { return };
    for report in record.attempts.iter().filter(|it| it.outcome.is_some()) {
        let part = before.leases.get(&report.lease).and_then(|lease| lease.part(&record.node));
        if part.is_some_and(|part| part.outcome.is_none()) {
            world.oracle.reported_ends.insert((site, record.node.clone(), report.lease));
        }
    }
}

pub(crate) fn on_commit(world: &World, after: &State) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for &(at, lease) in &world.oracle.xids {
        let Some(known) = world.oracle.leases.get(&(at.site, lease)) else { continue };
        let Some(job) = after.jobs.get(&known.job) else { continue };
        let attempt = job.attempts.iter().find(|attempt| attempt.epoch == known.epoch);
        if attempt.and_then(|it| it.outcome.as_ref()?.cause()) == Some(Cause::Exit)
            && job.spec().retries_on(Cause::Node)
            && world.oracle.reported_ends.contains(&(at.site, world.node(at).id.clone(), lease))
        {
            let node = world.node_name(at);
            found.push((RULE, format!("{} is blamed for an Xid in {lease} on {node}", job.id)));
        }
    }
    found
}
