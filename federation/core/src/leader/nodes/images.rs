//! What agents report about the images of their attempts.

use alloc::vec::Vec;

use federation_state::apply::image::is_news;
use federation_state::command::RecordImage;
use federation_state::state::{Lease, State};
use specs::wire::agent::NodeReport;
use specs::wire::image::PullProgress;

use super::tracked_node::TrackedNodes;

/// The resolved images in a report that the log does not have yet.
pub(super) fn updates(state: &State, report: &NodeReport) -> Vec<RecordImage> {
    let resolved = report.images.iter().filter_map(|status| {
        Some(RecordImage {
            node: report.node.clone(),
            incarnation: report.incarnation,
            lease: status.lease,
            image: status.image.clone()?,
        })
    });
    resolved.filter(|command| is_news(state, command)).collect()
}

/// None unless a node of the lease lacks its image.
pub(super) fn progress(tracked: &TrackedNodes, lease: &Lease) -> Option<PullProgress> {
    if !lease.is_pulling() {
        return None;
    }
    let pulling = lease.parts.iter().filter(|part| !part.has_image);
    let downloaded = pulling.map(|part| {
        let node = tracked.get(&part.node);
        node.and_then(|node| node.downloaded_bytes.get(&lease.id)).copied().unwrap_or(0)
    });
    let ready = lease.parts.iter().filter(|part| part.has_image).count();
    Some(PullProgress {
        downloaded_bytes: downloaded.min().unwrap_or(0),
        nodes_ready: u32::try_from(ready).unwrap_or(u32::MAX),
    })
}
