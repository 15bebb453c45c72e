//! What `federation node show` prints for an engine.

use federation_client::display::{heard, moment};
use federation_client::documents::node::state_text;
use specs::wire::client::NodeView;
use specs::wire::engine::EngineView;

use super::{drain_text, jobs_text};

pub(super) fn rows(view: &NodeView, engine: &EngineView) -> Vec<(&'static str, String)> {
    let mut rows = vec![
        ("Engine", view.node.to_string()),
        ("State", state_text(view)),
        ("Last seen", heard(view.heard)),
    ];
    if let Some(cluster) = &engine.description {
        let gpus =
            cluster.class.as_ref().map(|class| format!("{} × {class}", cluster.gpus_per_node));
        rows.extend([
            ("Cluster", format!("{} {}", cluster.kind, cluster.partition).trim_end().into()),
            ("GPUs per node", gpus.unwrap_or_else(|| "none".into())),
            ("GPUs", format!("{} requested, at most {}", engine.gpus_requested, cluster.gpus())),
            (
                "Nodes",
                format!(
                    "{} requested, at most {} without GPUs",
                    engine.nodes_requested, cluster.nodes_max
                ),
            ),
            ("Takes guests", cluster.takes_guests.to_string()),
        ]);
    }
    rows.extend([
        ("Address", view.address.clone()),
        ("Agent", view.version.clone()),
        ("Draining", drain_text(view)),
        ("Jobs", jobs_text(&view.jobs, view.hidden_jobs)),
    ]);
    for advice in &engine.advice {
        rows.push(("Advice", format!("{}; {}", advice.problem, advice.remedy)));
    }
    for excluded in &engine.excluded {
        let text = format!("{} since {}: {}", excluded.machine, moment(excluded.at), excluded.why);
        rows.push(("Excluded", text));
    }
    rows
}
