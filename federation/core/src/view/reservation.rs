//! The views of reservations, and explanations for the jobs that they delay.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use federation_state::rules::metering::reservations::{charged, is_stopped};
use federation_state::rules::reservation::gpus_of;
use federation_state::rules::{fits, held_gpus};
use federation_state::state::{Job, Reservation, State};
use specs::id::ReservationName;
use specs::job::JobSpec;
use specs::released::reason::TIME;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::wire::client::ReservationView;

use super::deadline::between;
use super::why::messages::{span, time_limit};

/// Every reservation, with the usage of its nodes.
#[must_use]
pub fn reservation_views(state: &State, at: Timestamp) -> Vec<ReservationView> {
    state
        .reservations
        .iter()
        .map(|(name, reservation)| view(state, name, reservation, at))
        .collect()
}

fn view(
    state: &State,
    name: &ReservationName,
    reservation: &Reservation,
    at: Timestamp,
) -> ReservationView {
    let mut gpus = GpuCount::ZERO;
    let mut used = GpuCount::ZERO;
    let mut foreign = Vec::new();
    for id in &reservation.nodes {
        let Some(node) = state.nodes.get(id) else { continue };
        gpus = gpus.plus(gpus_of(state, node, reservation.class.as_ref()));
        for lease in state.leases_of(id) {
            let account = state.jobs.get(&lease.job).map(Job::account);
            if account.is_some_and(|account| reservation.serves(&account)) {
                let part = lease.part(id).map_or(0, |part| part.gpus.len());
                let requested = GpuCount(u32::try_from(part).unwrap_or(u32::MAX));
                used = used.plus(requested.max(held_gpus::of_nodes(state, &lease.spec, [id])));
            } else {
                foreign.push(lease.job);
            }
        }
    }
    foreign.sort_unstable();
    foreign.dedup();
    ReservationView {
        name: name.clone(),
        hidden_others: 0,
        account: reservation.account.clone(),
        class: reservation.class.clone(),
        asked: reservation.gpus,
        gpus,
        used,
        nodes: reservation.nodes.clone(),
        start: reservation.start,
        end: reservation.end,
        is_on: reservation.is_on(at),
        others: foreign,
        by: reservation.by.clone(),
        made_at: reservation.made_at,
        number: reservation.number,
        evicts: reservation.evicts,
        is_maintenance: reservation.is_maintenance,
        charged_milli: charged(state, reservation, at).values().sum(),
        is_over_budget: is_stopped(state, &reservation.account),
        times_left: u32::try_from(reservation.later.len()).unwrap_or(u32::MAX),
        last_end: reservation.later.last().map_or(reservation.end, |last| last.end),
    }
}

/// The reservations that exclude a queued job from suitable nodes, each as a constraint and the
/// change that would lift it.
pub(crate) fn why(state: &State, at: Timestamp, job: &Job) -> Vec<(String, String)> {
    let account = job.account();
    let spec = job.spec();
    if spec.reservation.is_some() {
        return Vec::new();
    }
    let mut found = Vec::new();
    for (name, reservation) in state.reservations.iter() {
        if at >= reservation.end || !has_suitable_gpus(state, reservation, &spec) {
            continue;
        }
        let Reservation { account: owner, start, end, .. } = reservation;
        let nodes = reservation.nodes.len();
        if reservation.bars(&account, &spec, at) {
            let (when, change) = if reservation.is_on(at) {
                let when = alloc::format!("for {} more", between(at, *end));
                (when, alloc::format!("{TIME}, or an account that it serves"))
            } else {
                let gap = start.0.saturating_sub(at.0).saturating_sub(spec.grace.0);
                let when =
                    alloc::format!("in {}, for {}", between(at, *start), between(*start, *end));
                (when, if gap >= 1_000 { time_limit(Millis(gap)) } else { TIME.into() })
            };
            let constraint =
                alloc::format!("{nodes} nodes are reserved for {owner} ({name}) {when}");
            found.push((constraint, change));
        } else if reservation.serves(&account) && !reservation.is_on(at) {
            let left = between(at, *start);
            let constraint =
                alloc::format!("{nodes} nodes are reserved for its account ({name}) in {left}");
            found.push((constraint, TIME.to_string()));
        }
    }
    found
}

fn has_suitable_gpus(state: &State, reservation: &Reservation, spec: &JobSpec) -> bool {
    let nodes = reservation.nodes.iter().filter_map(|id| state.nodes.get(id));
    spec.is_cpu_only()
        || nodes.flat_map(|node| &node.gpus).any(|gpu| fits::class_will_do(spec, &gpu.info.class))
}

/// Why a job that names a reservation waits, and the change that would help. None for any other
/// job.
pub(crate) fn why_named(state: &State, at: Timestamp, spec: &JobSpec) -> Option<(String, String)> {
    let name = spec.reservation.as_ref()?;
    let Some(reservation) = state.reservations.get(name) else {
        return Some((alloc::format!("there is no reservation {name}"), String::new()));
    };
    if at < reservation.start {
        let left = span(Millis(reservation.start.0 - at.0));
        return Some((alloc::format!("its reservation {name} begins in {left}"), TIME.into()));
    }
    if spec.is_cpu_only() {
        let constraint = alloc::format!(
            "it runs only in reservation {name}, which has too little CPU or memory left"
        );
        return Some((
            constraint,
            "room in the reservation, or a job without spec.reservation".into(),
        ));
    }
    let nodes = reservation.nodes.iter().filter_map(|id| state.nodes.get(id));
    let free: usize = nodes.filter(|node| node.is_usable()).map(|node| node.free().count()).sum();
    let constraint = alloc::format!(
        "it runs only in reservation {name}, where {free} GPUs are free; the job asks {} x {}",
        spec.nodes,
        spec.gpus_per_node
    );
    Some((constraint, "free nodes in the reservation, or a job without spec.reservation".into()))
}
