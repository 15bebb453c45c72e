//! The warning about a batch script whose steps need containers. Its text may name them in a branch
//! that never runs, so they do not restrict its placement.

use alloc::format;
use alloc::string::String;

use federation_state::rules::engines;
use federation_state::state::State;
use specs::job::{JobFeature, JobSpec};

/// None unless some of the site's nodes cannot run the script's containers.
pub(super) fn remark(state: &State, spec: &JobSpec) -> Option<String> {
    if spec.script.is_none() || !mentions(spec, "--container-image") {
        return None;
    }
    let has_pods = engines::known(state).any(|engine| engine.description.pods.is_some());
    let permanent = state.nodes.values().filter(|node| node.is_permanent());
    let mut nodes = permanent.filter(|node| spec.is_cpu_only() || !node.gpus.is_empty());
    let feature = if spec.is_cpu_only() { JobFeature::Image } else { JobFeature::ImageGpus };
    let attribute = feature.attribute();
    let unable = nodes.find(|node| {
        let isolates =
            node.isolation.as_ref().is_some_and(|it| it.isolates(&state.isolation().run_as));
        !isolates || !node.facts.attributes.contains_key(&attribute)
    });
    let place = match unable {
        Some(node) => {
            format!("nodes such as {}, which run no images or do not isolate jobs", node.id)
        }
        None if has_pods => "Kubernetes".into(),
        None => return None,
    };
    Some(format!(
        "a step with --container-image fails on {place}; a job with `--image` goes only to nodes that can run it"
    ))
}

/// True if the script has the text outside its comment lines.
fn mentions(spec: &JobSpec, text: &str) -> bool {
    let mut lines = spec.command.iter().flat_map(|word| word.lines());
    lines.any(|line| !line.trim_start().starts_with('#') && line.contains(text))
}
