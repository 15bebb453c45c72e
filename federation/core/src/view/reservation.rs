//! Reservations, as people see them.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use specs::id::ReservationName;
use specs::job::JobSpec;
use specs::unit::{GpuCount, Millis, Timestamp};
use specs::wire::client::ReservationView;

use super::why::messages::{span, time_limit};
use crate::rules::fits;
use crate::rules::reservation::gpus_of;
use crate::state::{Job, Reservation, State};

/// Every reservation, with who is on its nodes.
#[must_use]
pub fn reservation_views(state: &State, at: Timestamp) -> Vec<ReservationView> {
    let view = |(name, it): (&ReservationName, &Reservation)| {
        let mut gpus = GpuCount::ZERO;
        let mut used = GpuCount::ZERO;
        let mut foreign = Vec::new();
        for id in &it.nodes {
            let Some(node) = state.nodes.get(id) else { continue };
            gpus = gpus.plus(gpus_of(state, node, it.class.as_ref()));
            for lease in state.leases_of(id) {
                let account = state.jobs.get(&lease.job).map(Job::account);
                if account.is_some_and(|account| it.serves(&account)) {
                    let part = lease.part(id).map_or(0, |part| part.gpus.len());
                    used = used.plus(GpuCount(u32::try_from(part).unwrap_or(u32::MAX)));
                } else {
                    foreign.push(lease.job);
                }
            }
        }
        foreign.sort_unstable();
        foreign.dedup();
        ReservationView {
            name: name.clone(),
            account: it.account.clone(),
            class: it.class.clone(),
            asked: it.gpus,
            gpus,
            used,
            nodes: it.nodes.clone(),
            start: it.start,
            end: it.end,
            is_on: it.is_on(at),
            others: foreign,
            by: it.by.clone(),
            made_at: it.made_at,
            number: it.number,
            evicts: it.evicts,
            times_left: u32::try_from(it.later.len()).unwrap_or(u32::MAX),
            last_end: it.later.last().map_or(it.end, |last| last.end),
        }
    };
    state.reservations.iter().map(view).collect()
}

/// The reservations that keep a waiting job from nodes that would do, in words, and what would
/// change that.
pub(crate) fn why(state: &State, at: Timestamp, job: &Job) -> Vec<(String, String)> {
    let account = job.account();
    let spec = job.spec();
    if spec.reservation.is_some() {
        return Vec::new();
    }
    let will_do = |it: &Reservation| {
        it.nodes.iter().filter_map(|id| state.nodes.get(id)).any(|node| {
            let mut classes = node.gpus.iter().map(|gpu| &gpu.info.class);
            classes.any(|class| fits::class_will_do(&spec, class))
        })
    };
    let mut found = Vec::new();
    for (name, it) in state.reservations.iter().filter(|(_, it)| at < it.end && will_do(it)) {
        let until = |to: Timestamp| span(Millis(to.0.saturating_sub(at.0)));
        let lasts = |it: &Reservation| span(Millis(it.end.0.saturating_sub(it.start.0)));
        let nodes = it.nodes.len();
        if it.bars(&account, &spec, at) {
            let (when, change) = if it.is_on(at) {
                let when = alloc::format!("for {} more", until(it.end));
                (when, "time, or an account that it serves".into())
            } else {
                let room = it.start.0.saturating_sub(at.0).saturating_sub(spec.grace.0);
                let when = alloc::format!("in {}, for {}", until(it.start), lasts(it));
                let has_room = room >= 1_000;
                (when, if has_room { time_limit(Millis(room)) } else { "time".into() })
            };
            let what =
                alloc::format!("{nodes} nodes are reserved for {} ({name}) {when}", it.account);
            found.push((what, change));
        } else if it.serves(&account) && !it.is_on(at) {
            let what = alloc::format!(
                "{nodes} nodes are reserved for its account ({name}) in {}",
                until(it.start)
            );
            found.push((what, "time".to_string()));
        }
    }
    found
}

/// Why a job waits that names a reservation, and what would change that. None for any other job.
pub(crate) fn why_named(state: &State, at: Timestamp, spec: &JobSpec) -> Option<(String, String)> {
    let name = spec.reservation.as_ref()?;
    let Some(reservation) = state.reservations.get(name) else {
        return Some((alloc::format!("there is no reservation {name}"), String::new()));
    };
    if at < reservation.start {
        let left = span(Millis(reservation.start.0 - at.0));
        return Some((alloc::format!("its reservation {name} begins in {left}"), "time".into()));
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
