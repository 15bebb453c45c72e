//! Why a job waits for its files, at home and at peers.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use federation_state::rules::files::inputs::{Readiness, readiness, start_files};
use federation_state::rules::files::notebooks::start_of;
use federation_state::rules::residency::time_to_bring;
use federation_state::state::{FileWaitKind, Job, Peer, State};
use specs::job::files::size_text;
use specs::job::{JobFeature, JobSpec};
use specs::released::reason::TIME;
use specs::unit::{Instant, Millis};
use specs::wire::client::QueueWhy;

use super::messages::{Reason, list, span};
use crate::leader::Leader;
use crate::view::buckets;
use crate::view::files::holder_text;
use crate::view::stores::down_stores;

/// Why a job that depends on no active job is not in the queue.
pub(super) fn wait(state: &State, leader: &Leader, now: Instant, job: &Job) -> Option<QueueWhy> {
    let wait = state.file_waits.get(&job.id)?;
    let in_transit = &leader.files().in_transit;
    if wait.kind == FileWaitKind::Checkpoint {
        let holder = holder_text(job, wait.epoch, in_transit.of_attempt(now, job.id, wait.epoch));
        return Some(QueueWhy {
            constraint: format!("the files of its last checkpoint are not at home yet ({holder})"),
            change: format!(
                "their arrival, the loss of their node, or {} without a report",
                span(state.terms().loan_term)
            ),
        });
    }
    let mut imports = buckets::of_job(state, leader, job).into_iter();
    if let Some(import) = imports.find(|import| import.state.is_open()) {
        return Some(QueueWhy {
            constraint: import.to_string(),
            change: "a complete import".into(),
        });
    }
    let Readiness::Awaits(source) = readiness(state, job) else { return None };
    if start_of(state, source).is_some() {
        return Some(QueueWhy {
            constraint: "the last save of the notebook's folder is not at home yet".into(),
            change: "its arrival; see `federation notebook ls`".into(),
        });
    }
    Some(QueueWhy {
        constraint: format!("the results of {source} are not at home yet"),
        change: format!("their arrival; see `federation job show {source}`"),
    })
}

/// No store of this site that has the job's files is up.
pub(super) fn no_store(state: &State, leader: &Leader, job: &Job) -> Option<Reason> {
    if leader.file_locations().are_at_home(state, job) {
        return None;
    }
    let down = down_stores(state, leader, job);
    let names: Vec<String> = down.iter().map(ToString::to_string).collect();
    let constraint = if leader.file_locations().stores.is_empty() {
        "has no store that is up"
    } else {
        "the store that has the job's files is down"
    };
    if names.is_empty() {
        return Some(Reason::new(
            constraint,
            "`federation store serve`; see `federation store ls`",
        ));
    }
    let change = format!("a start of {}; see `federation store ls`", names.join(" or "));
    Some(Reason::new(constraint, change))
}

/// Adds the nodes whose agents cannot transfer files.
pub(super) fn name_nodes(state: &State, spec: &JobSpec, reason: &mut Reason) {
    if spec.files.is_none() {
        return;
    }
    let attribute = JobFeature::Files.attribute();
    let started = state.nodes.values().filter(|node| node.incarnation.0 > 0 && node.is_permanent());
    let old = started.filter(|node| !node.facts.attributes.contains_key(&attribute));
    let old: Vec<_> = old.map(|node| &node.id).collect();
    if !old.is_empty() {
        reason.constraint +=
            &format!("; {} cannot transfer files: the agent is of an earlier release", list(&old));
    }
}

/// The peer takes no job with files.
pub(super) fn no_store_at(leader: &Leader, spec: &JobSpec, peer: &Peer) -> Option<Reason> {
    let status = leader.host_status(&peer.site).filter(|_| spec.files.is_some())?;
    if status.has_store {
        return None;
    }
    if leader.files().in_transit.stores_of(&peer.site).is_none() {
        return Some(Reason::new(
            "is of an earlier release, which takes no job with files",
            format!("an upgrade of {}, and a store there", peer.site),
        ));
    }
    let change = format!("`federation store serve` at {}", peer.site);
    Some(Reason::new("has no store that is up, so it takes no job with files", change))
}

/// What the peer lacks of the job's files, once their transfer has begun.
pub(super) fn in_transit(state: &State, leader: &Leader, job: &Job, peer: &Peer) -> Option<Reason> {
    let files = start_files(state, job)?;
    let locations = leader.file_locations();
    if let Some(limit) = locations.exceeded_limit(&files, &peer.site) {
        let constraint = format!(
            "stores at most {} for the inputs of guests, and the job has {}",
            size_text(limit),
            size_text(files.bytes())
        );
        return Some(Reason::new(constraint, format!("a larger store at {}", peer.site)));
    }
    let total = files.bytes();
    let missing = locations.missing_bytes(files.folders(), &peer.site);
    let mut rate = 0_u64;
    let mut has_begun = false;
    for folder in files.folders() {
        let transfer = locations.transfer(&peer.site, &folder.id);
        has_begun |= transfer.is_some();
        rate = rate.saturating_add(transfer.map_or(0, |it| it.bytes_per_second));
    }
    if !has_begun || locations.are_staged(&files, &peer.site) {
        return None;
    }
    let lacks = format!("lacks {} of the job's {} of files", size_text(missing), size_text(total));
    if let Some(obstacle) = locations.obstacle(&files, &peer.site) {
        let mut transfers = files.folders().filter_map(|it| locations.transfer(&peer.site, &it.id));
        let change = if transfers.any(|transfer| transfer.waits_for_space) {
            "free space there, as when other guests start"
        } else {
            "a transfer that succeeds"
        };
        return Some(Reason::new(format!("{lacks}: {obstacle}"), change));
    }
    let measured = missing.saturating_mul(1_000).checked_div(rate).map(Millis);
    let left = measured.unwrap_or_else(|| time_to_bring(missing, state.links.get(&peer.site)));
    Some(Reason::new(lacks, format!("{TIME}: about {}", span(left.max(Millis(1_000))))))
}
