//! Which nodes are reserved for whom, and why others cannot be. The choice is made outside the log,
//! which asks the same of each node again.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use specs::fault::{Fault, FaultCode};
use specs::id::{JobId, NodeId};
use specs::unit::{GpuCount, Timestamp};
use specs::version::ClusterVersion;

use crate::command::DeleteReservation;
use crate::rules;
use crate::rules::reservation::{ReservationConflict, Window, hindrance};
use crate::state::State;

/// An operator's request.
#[derive(Debug, Clone, Copy)]
pub enum ReserveAsk<'a> {
    /// Nodes that together have at least so many.
    Gpus(GpuCount),
    Nodes(&'a [NodeId]),
}

/// GPUs that cannot be reserved, by why.
#[derive(Debug, Clone, Default)]
struct UnreservableGpus {
    unusable: u32,
    granted: u32,
    reserved: u32,
    busy: u32,
    /// Jobs on the nodes that have them.
    jobs: BTreeMap<JobId, ()>,
}

impl UnreservableGpus {
    fn count(&mut self, gpus: u32, why: ReservationConflict) {
        match why {
            ReservationConflict::NoGpus => {}
            ReservationConflict::Unusable | ReservationConflict::Unsound => self.unusable += gpus,
            ReservationConflict::Granted(_) => self.granted += gpus,
            ReservationConflict::Reserved(_) => self.reserved += gpus,
            ReservationConflict::Busy(job) => {
                self.busy += gpus;
                self.jobs.insert(job, ());
            }
        }
    }

    fn told(&self) -> String {
        let kinds = [
            (self.busy, "on nodes with jobs that may run into it"),
            (self.reserved, "reserved in that time"),
            (self.granted, "on nodes that are lent"),
            (self.unusable, "drained, not heard or not sound"),
        ];
        let some = kinds.iter().filter(|(gpus, _)| *gpus > 0);
        let texts: Vec<String> =
            some.map(|(gpus, why)| alloc::format!("{gpus} are {why}")).collect();
        texts.join(", ")
    }
}

/// The nodes for a reservation: those that nobody is on at present before others, neighbours
/// together.
///
/// # Errors
/// It cannot be met; the message tells how much could be, and what the rest is held by.
pub fn choose(
    state: &State,
    ask: ReserveAsk<'_>,
    window: &Window<'_>,
) -> Result<Vec<NodeId>, Fault> {
    let wanted = match ask {
        // Each is looked at when the log decides.
        ReserveAsk::Nodes(nodes) => {
            let mut nodes = nodes.to_vec();
            nodes.sort();
            return Ok(nodes);
        }
        ReserveAsk::Gpus(wanted) => wanted,
    };
    let mut able = Vec::new();
    let mut total = 0u32;
    let mut missed = UnreservableGpus::default();
    for node in state.nodes.values() {
        let there = rules::reservation::gpus_of(state, node, window.class).0;
        total = total.saturating_add(there);
        match hindrance(state, node, window) {
            Ok(gpus) => {
                missed.unusable += there.saturating_sub(gpus.0);
                let is_busy = state.leases_of(&node.id).next().is_some();
                let facts = &node.facts;
                able.push(((is_busy, &facts.hall, &facts.rack, &node.id), gpus));
            }
            Err(why) => missed.count(there, why),
        }
    }
    able.sort_unstable();
    let mut nodes = Vec::new();
    let mut gpus = GpuCount::ZERO;
    for ((.., node), there) in &able {
        if gpus >= wanted {
            break;
        }
        gpus = gpus.plus(*there);
        nodes.push((*node).clone());
    }
    if gpus >= wanted && !nodes.is_empty() {
        nodes.sort();
        return Ok(nodes);
    }
    Err(too_few(wanted, (gpus, total), window, &missed))
}

fn too_few(
    wanted: GpuCount,
    (able, total): (GpuCount, u32),
    window: &Window<'_>,
    missed: &UnreservableGpus,
) -> Fault {
    let class = window.class.map_or_else(String::new, |class| alloc::format!(" of {class}"));
    let told = missed.told();
    let told = if told.is_empty() { told } else { alloc::format!(": {told}") };
    let message = alloc::format!(
        "{wanted} GPUs{class} cannot be reserved then: of {total} here {able} can{told}"
    );
    let hint = match missed.jobs.keys().next() {
        _ if wanted.0 > total => alloc::format!("the site has {total}: ask for fewer"),
        Some(job) => alloc::format!(
            "`--ignore-jobs` lets them run on, {job} for one, and `--stop-jobs` stops them at its start; or a \
             later start, or fewer GPUs"
        ),
        None => "a later start, or fewer GPUs".into(),
    };
    Fault::new(FaultCode::Unplaceable, message).with_hint(hint)
}

/// Reservations that are over at that time, to be deleted.
pub(crate) fn over(state: &State, at: Timestamp) -> impl Iterator<Item = DeleteReservation> + '_ {
    let over = state.reservations.iter().filter(move |(_, it)| it.end <= at);
    let over_at = if state.version < ClusterVersion::ENDINGS { Timestamp(0) } else { at };
    over.map(move |(name, it)| DeleteReservation {
        name: name.clone(),
        number: it.number,
        over_at,
        deleted_at: Timestamp(0),
    })
}
