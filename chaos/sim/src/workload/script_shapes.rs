//! Batch scripts that leave their number of nodes or GPUs to the site.

use specs::job::JobSpec;
use specs::job::script_resources::ScriptResources;
use specs::random::Rng;

pub(crate) fn draw(rng: &mut Rng, spec: &mut JobSpec) {
    if spec.is_cpu_only() || spec.needs.gpu_milli > 0 || rng.chance(700) {
        return;
    }
    let is_exclusive = rng.chance(200);
    let resources = ScriptResources {
        gpus: spec.gpus().0,
        cpus_min: spec.shape().cpus,
        memory_mib: spec.needs.memory_mib,
        is_exclusive,
        ..ScriptResources::default()
    };
    spec.script.get_or_insert_default().resources = Some(resources);
    spec.launch.0.starts_on_first = true;
    spec.launch.0.ends_with_first = false;
    *spec = spec.with_shape(spec.shape());
}
