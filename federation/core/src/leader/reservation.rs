//! Chooses the nodes of a reservation, or explains why it cannot be met. The choice is made outside
//! the log, and `apply` checks each node again.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use federation_state::command::DeleteReservation;
use federation_state::rules;
use federation_state::rules::reservation::{ReservationConflict, Window, hindrance};
use federation_state::state::State;
use specs::fault::{Fault, FaultCode};
use specs::id::{JobId, NodeId};
use specs::unit::{GpuCount, Timestamp};
use specs::version::ClusterVersion;

/// An operator's request.
#[derive(Debug, Clone, Copy)]
pub enum ReserveAsk<'a> {
    /// Any nodes that together have at least this many GPUs.
    Gpus(GpuCount),
    Nodes(&'a [NodeId]),
}

/// The numbers of GPUs that cannot be reserved, by reason.
#[derive(Debug, Clone, Default)]
struct UnreservableGpus {
    unusable: u32,
    granted: u32,
    reserved: u32,
    busy: u32,
    /// The jobs on the busy nodes.
    jobs: BTreeSet<JobId>,
}

impl UnreservableGpus {
    fn count(&mut self, gpus: u32, why: ReservationConflict) {
        match why {
            ReservationConflict::NoGpus => {}
            ReservationConflict::Unusable | ReservationConflict::Unsound => self.unusable += gpus,
            ReservationConflict::Granted(_) | ReservationConflict::Guest(_) => self.granted += gpus,
            ReservationConflict::Reserved(_) => self.reserved += gpus,
            ReservationConflict::Busy(job) => {
                self.busy += gpus;
                self.jobs.insert(job);
            }
        }
    }

    fn describe(&self) -> String {
        let kinds = [
            (self.busy, "on nodes with jobs that may still run at the start"),
            (self.reserved, "reserved in that time"),
            (self.granted, "on nodes that are lent"),
            (self.unusable, "drained, unreachable or unhealthy"),
        ];
        let some = kinds.iter().filter(|(gpus, _)| *gpus > 0);
        let texts: Vec<String> =
            some.map(|(gpus, why)| alloc::format!("{gpus} are {why}")).collect();
        texts.join(", ")
    }
}

/// The nodes for a reservation: idle nodes before busy ones, and within each, by hall and rack.
///
/// # Errors
/// It cannot be met. The message states how many GPUs are available, and why the others are not.
pub fn choose(
    state: &State,
    ask: ReserveAsk<'_>,
    window: &Window<'_>,
) -> Result<Vec<NodeId>, Fault> {
    let wanted = match ask {
        // Each node is checked when the command is applied.
        ReserveAsk::Nodes(nodes) => {
            let mut nodes = nodes.to_vec();
            nodes.sort();
            return Ok(nodes);
        }
        ReserveAsk::Gpus(wanted) => wanted,
    };
    let mut candidates = Vec::new();
    let mut total = 0u32;
    let mut unreservable = UnreservableGpus::default();
    for node in state.nodes.values().filter(|node| !node.gpus.is_empty() && node.is_permanent()) {
        let there = rules::reservation::gpus_of(state, node, window.class).0;
        total = total.saturating_add(there);
        match hindrance(state, node, window) {
            Ok(gpus) => {
                unreservable.unusable += there.saturating_sub(gpus.0);
                let is_busy = state.leases_of(&node.id).next().is_some();
                let facts = &node.facts;
                candidates.push(((is_busy, &facts.hall, &facts.rack, &node.id), gpus));
            }
            Err(why) => unreservable.count(there, why),
        }
    }
    candidates.sort_unstable();
    let mut nodes = Vec::new();
    let mut gpus = GpuCount::ZERO;
    for ((.., node), there) in &candidates {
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
    Err(too_few(wanted, gpus, total, window, &unreservable))
}

fn too_few(
    wanted: GpuCount,
    available: GpuCount,
    total: u32,
    window: &Window<'_>,
    unreservable: &UnreservableGpus,
) -> Fault {
    let class = window.class.map_or_else(String::new, |class| alloc::format!(" of {class}"));
    let reasons = unreservable.describe();
    let reasons = if reasons.is_empty() { reasons } else { alloc::format!(": {reasons}") };
    let message = alloc::format!(
        "cannot reserve {wanted} GPUs{class} for that time: of the site's {total}, {available} \
         are available{reasons}"
    );
    let hint = match unreservable.jobs.first() {
        _ if wanted.0 > total => alloc::format!("the site has {total}: ask for fewer"),
        Some(job) => alloc::format!(
            "`--ignore-jobs` lets running jobs such as {job} continue, and `--stop-jobs` stops \
             them at the start; or choose a later start, or fewer GPUs"
        ),
        None => "choose a later start, or fewer GPUs".into(),
    };
    Fault::new(FaultCode::Unplaceable, message).with_hint(hint)
}

/// The commands that delete the reservations which have ended by that time.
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
