//! The image of a lease. The first node that resolves it decides for all, and the tasks of a gang
//! start when all nodes have it.
//!
//! # Invariants
//! * The image of a lease is set once.
//! * A part has `has_image` only if its node has reported that image, or is temporary.

use alloc::boxed::Box;

use specs::id::{LeaseId, NodeId};
use specs::version::ClusterVersion;
use specs::wire::image::ImageOrder;

use super::effect::{Effect, Effects};
use super::gang_driver;
use crate::command::{RecordImage, Reply};
use crate::state::{GuestKey, Lease, State};

pub(crate) fn record(state: &mut State, fx: &mut Effects, command: &RecordImage) -> Reply {
    if !is_news(state, command) {
        return Reply::NoOp("the lease does not wait for this image on the node");
    }
    let Some(lease) = state.agreed.leases.get_mut(&command.lease) else {
        return Reply::NoOp("there is no such lease");
    };
    let image = lease.image.get_or_insert_with(|| Box::new(command.image.clone()));
    image.lacks_root |= command.image.lacks_root;
    if let Some(part) = lease.part_mut(&command.node) {
        part.has_image = true;
    }
    // The reporting node receives its order in the response.
    if !lease.is_pulling() {
        for part in lease.parts.iter().filter(|part| part.node != command.node) {
            fx.insert(Effect::SyncNode(part.node.clone()));
        }
    }
    copy_to_attempt(state, command.lease);
    Reply::Done
}

/// True if the command changes the state.
pub fn is_news(state: &State, command: &RecordImage) -> bool {
    let Some(lease) = state.leases.get(&command.lease) else { return false };
    let Some(part) = lease.part(&command.node) else { return false };
    state.version >= ClusterVersion::IMAGES
        && lease.spec.container.is_some()
        && part.incarnation == command.incarnation
        && part.outcome.is_none()
        && !part.has_image
        && command.image.is_well_formed()
        && lease.image.as_ref().is_none_or(|chosen| chosen.id == command.image.id)
}

/// The order for a node of the lease; none until a node has resolved the image.
pub fn order(lease: &Lease, node: &NodeId) -> Option<ImageOrder> {
    let image = *lease.image.clone()?;
    let may_start =
        !lease.is_pulling() && lease.stop.is_none() && !gang_driver::awaits_workers(lease, node);
    Some(ImageOrder { image, may_start })
}

/// The records of attempts and guests outlive the lease.
fn copy_to_attempt(state: &mut State, id: LeaseId) {
    let Some(lease) = state.leases.get(&id) else { return };
    let image = lease.image.clone();
    let key = GuestKey { home: lease.home.clone(), job: lease.job, epoch: lease.epoch };
    if state.is_own(&key.home) {
        let job = state.agreed.jobs.get_mut(&key.job);
        if let Some(attempt) = job.and_then(|job| job.attempt_mut(key.epoch)) {
            attempt.image = image;
        }
    } else if let Some(guest) = state.agreed.guests.get_mut(&key) {
        guest.image = image;
    }
}
