//! Job features that nodes support. They are stored as node attributes, so that placement, loans
//! and explanations treat them like any other requirement, also at sites of earlier releases.

use alloc::borrow::ToOwned;

use specs::job::{FEATURE_VALUE, JobFeature};
use specs::version::ClusterVersion;

use super::effect::{Effect, Effects, sync_homes};
use crate::command::{RecordFeatures, Reply};
use crate::state::State;

pub(crate) fn record(state: &mut State, fx: &mut Effects, command: &RecordFeatures) -> Reply {
    if state.version < ClusterVersion::FEATURES {
        return Reply::NoOp("the site's version knows no job features");
    }
    let Some(node) = state
        .agreed
        .nodes
        .get_mut(&command.node)
        .filter(|node| node.incarnation == command.incarnation)
    else {
        return Reply::NoOp("there is no such incarnation of the node's agent");
    };
    let attributes = &mut node.facts.0.attributes;
    for feature in JobFeature::ALL {
        if command.features.contains(&feature.number()) {
            attributes.insert(feature.attribute(), FEATURE_VALUE.to_owned());
        } else {
            attributes.remove(&feature.attribute());
        }
    }
    fx.insert(Effect::Plan);
    sync_homes(state, fx, &command.node);
    Reply::Done
}
