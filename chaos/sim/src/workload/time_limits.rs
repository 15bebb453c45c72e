//! Time limits that bind, and jobs whose limits change while they run.

use federation_core::{Command, SetSite, SetTimeLimit, State};
use specs::job::{JobSpec, OnPartition};
use specs::site::{Terms, TermsChange};
use specs::unit::Millis;
use specs::wire::agent::Cause;

use crate::world::knobs::Knobs;
use crate::world::rng::Rng;

/// True if the sites of a seed have the version that knows why attempts ended.
pub(crate) fn is_on(seed: u64) -> bool {
    Rng::of(seed, "limits").chance(400)
}

/// Some processes take longer than their job allows, and some jobs begin again sooner than others.
pub(crate) fn draw(rng: &mut Rng, spec: &mut JobSpec, knobs: &Knobs) {
    if rng.chance(250) && spec.on_partition == OnPartition::Restart {
        // Agents ask at least twice in that time.
        let lease = knobs.terms.node_lease.0;
        spec.restart_after = Some(Millis(rng.range(lease * 4 / 5, lease)));
    }
    if rng.chance(300) {
        spec.time_limit = Millis(rng.range(300, knobs.job_max.0));
    }
}

/// Why a node could not start a process.
pub(crate) fn refusal(rng: &mut Rng) -> Cause {
    [Cause::Disk, Cause::Start, Cause::Directory][rng.index(3)]
}

/// Leases and loans that last for a half to three halves of what they did at first. No lease is shorter than one
/// that outlasts an answer which is lost: a site refuses such terms, too.
fn change_terms(rng: &mut Rng, first: &Terms, ask_every: Millis) -> Command {
    let mut change = |span: Millis| Some(Millis(span.0 * rng.range(50, 150) / 100));
    let shortest = Millis(ask_every.0 * 5 / 2);
    let terms = TermsChange {
        node_lease: change(first.node_lease).max(Some(shortest)),
        loan_term: change(first.loan_term),
        ..TermsChange::default()
    };
    Command::SetSite(SetSite { terms, lend: None })
}

/// Other terms, or another limit for some job that has not ended.
pub(crate) fn change(rng: &mut Rng, state: &State, knobs: &Knobs) -> Option<Command> {
    if rng.chance(250) {
        return Some(change_terms(rng, &knobs.terms, knobs.ask_every));
    }
    let job_max = knobs.job_max;
    let open: Vec<_> = state.jobs.values().filter(|job| !job.has_ended()).collect();
    let job = open.get(rng.index(open.len().max(1)))?;
    let time_limit = Millis(if rng.chance(300) { 0 } else { rng.range(300, 2 * job_max.0) });
    Some(Command::SetTimeLimit(SetTimeLimit { jobs: vec![job.id], time_limit }))
}
