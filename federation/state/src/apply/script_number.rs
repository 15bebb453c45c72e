//! Numbers batch scripts, which expect a number in `SLURM_JOB_ID`.

use specs::job::packed::PackedSpec;
use specs::job::script_number::NUMBER_BLOCK;
use specs::version::ClusterVersion;

use crate::state::State;

/// The spec of new jobs. For a script, it has a number for each of them.
pub(super) fn assign(state: &mut State, spec: &PackedSpec, jobs: usize) -> PackedSpec {
    if !spec.has_script() {
        return spec.clone();
    }
    let last = state.last_script_number.max(NUMBER_BLOCK);
    state.agreed.last_script_number = last.saturating_add(jobs as u64);
    spec.with_script_number(last.saturating_add(1))
}

/// Skips the numbers that the site may have assigned since its backup.
pub(super) fn skip_lost(state: &mut State) {
    if state.version >= ClusterVersion::ENGINES {
        state.agreed.last_script_number =
            (state.last_script_number.max(NUMBER_BLOCK) / NUMBER_BLOCK + 1) * NUMBER_BLOCK;
    }
}
