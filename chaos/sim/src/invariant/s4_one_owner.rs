//! S4: a GPU executes at most one attempt at a time, or fractions that fit into it. Source: the
//! design, promise S4. `agreed_state` checks that a GPU has at most one lease.

use super::BrokenProperties;
use crate::world::World;
use crate::world::oracle::Executing;
use crate::world::process::Process;

pub(crate) fn on_start(world: &World, part: &Executing, process: &Process) -> BrokenProperties {
    let mut found = BrokenProperties::new();
    for gpu in &process.gpus {
        if let Some((lease, _)) = world.oracle.gpus.get(&(part.at, *gpu)) {
            let node = world.node_name(part.at);
            let detail = format!("{node} gpu {gpu}: {lease} executes, {} begins", part.lease);
            found.push(("S4: a GPU has one owner", detail));
        }
        let executing = world.oracle.executing.values().flatten().filter(|it| it.at == part.at);
        let others = executing.filter_map(|it| world.node(part.at).processes.get(&it.lease));
        let taken: u64 = others.filter(|it| it.gpus.contains(gpu)).map(Process::share).sum();
        if taken + process.share() > 1_000 {
            let detail = format!("{} begins beside {taken} thousandths of gpu {gpu}", part.lease);
            found.push(("S4: a GPU has one owner", detail));
        }
        if !world.node(part.at).gpus.iter().any(|it| it.index == *gpu) {
            let detail = format!("{} has no gpu {gpu}", world.node_name(part.at));
            found.push(("S4: a GPU has one owner", detail));
        }
    }
    found
}
