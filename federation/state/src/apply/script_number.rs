//! Numbers jobs. Batch scripts expect a number in `SLURM_JOB_ID`, so their spec has it.

use specs::job::packed::PackedSpec;
use specs::job::script_number::NUMBER_BLOCK;
use specs::version::ClusterVersion;

use crate::state::State;

/// What new jobs get from [`assign`].
pub(super) struct Numbered {
    pub spec: PackedSpec,
    /// Zero for a script.
    pub first_number: u64,
}

/// Takes a number for each of the jobs.
pub(super) fn assign(state: &mut State, spec: &PackedSpec, jobs: usize) -> Numbered {
    if !spec.has_script() && state.version < ClusterVersion::V35 {
        return Numbered { spec: spec.clone(), first_number: 0 };
    }
    let last = state.last_script_number.max(NUMBER_BLOCK);
    state.agreed.last_script_number = last.saturating_add(jobs as u64);
    let first_number = last.saturating_add(1);
    if spec.has_script() {
        return Numbered { spec: spec.with_script_number(first_number), first_number: 0 };
    }
    Numbered { spec: spec.clone(), first_number }
}

/// Skips the numbers that the site may have assigned since its backup.
pub(super) fn skip_lost(state: &mut State) {
    if state.version >= ClusterVersion::ENGINES {
        state.agreed.last_script_number =
            (state.last_script_number.max(NUMBER_BLOCK) / NUMBER_BLOCK + 1) * NUMBER_BLOCK;
    }
}
