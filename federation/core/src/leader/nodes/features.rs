//! Compares the job features that agents report with those that the site has recorded.

use alloc::collections::BTreeSet;

use federation_state::command::RecordFeatures;
use federation_state::state::State;
use specs::job::{JobFeature, JobSpec};
use specs::version::ClusterVersion;
use specs::wire::agent::NodeReport;

/// The features of the report, if the site has recorded others. Features that this release does not
/// know are omitted, because the site could not support them.
pub(super) fn update(state: &State, report: &NodeReport) -> Option<RecordFeatures> {
    if state.version < ClusterVersion::FEATURES {
        return None;
    }
    let node = state.nodes.get(&report.node)?;
    // A new incarnation registers first, and that replaces the attributes.
    let is_registered = report.incarnation == node.incarnation;
    let recorded = node.facts.attributes.keys().filter_map(|name| JobFeature::of_attribute(name));
    let recorded: BTreeSet<JobFeature> = recorded.filter(|_| is_registered).collect();
    let reported = reported(report).filter(|feature| feature.since() <= state.version);
    let reported: BTreeSet<JobFeature> = reported.collect();
    if recorded == reported {
        return None;
    }
    Some(RecordFeatures {
        node: report.node.clone(),
        incarnation: report.incarnation,
        features: reported.into_iter().map(JobFeature::number).collect(),
    })
}

/// True if the agent that sent the report supports all features of the job.
pub(crate) fn are_reported(spec: &JobSpec, report: &NodeReport) -> bool {
    spec.features().all(|needed| reported(report).any(|it| it == needed))
}

fn reported(report: &NodeReport) -> impl Iterator<Item = JobFeature> {
    report.features.iter().filter_map(|name| name.parse().ok())
}
