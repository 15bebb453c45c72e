//! The variables that a Slurm cluster's prolog and plugins have set for a temporary agent.
//!
//! The engine submits with a clean environment, so every other variable comes from Slurm itself.
//! Those describe the agent's step, and would mislead launchers about the job's tasks.

use std::env;
use std::ffi::OsString;

/// The variables of the engine, of the shell, and of Slurm outside its prefixes.
const OTHER_NAMES: &str = "_ CUDA_VISIBLE_DEVICES ENVIRONMENT GPU_DEVICE_ORDINAL HOME HOSTNAME LANG \
    LD_LIBRARY_PATH LOGNAME OLDPWD PATH PWD ROCR_VISIBLE_DEVICES RUST_LOG SHELL SHLVL TZ USER \
    ZE_AFFINITY_MASK";
const OTHER_PREFIXES: &str = "HYDRA_BOOTSTRAP HYDRA_LAUNCHER I_MPI_HYDRA_BOOTSTRAP \
    OMPI_MCA_plm_slurm PMI_ PRTE_MCA_plm_slurm SBATCH_ SLURMD_ SPILLWAY_ SRUN_";
/// What follows `SLURM_` at the start of Slurm's own variables. Prologs use that prefix too.
const SLURM_PREFIXES: &str = "ARRAY CPU DIST EXPORT GPU GTIDS HET JOB KILL LAUNCH LOCALID MEM MPI \
    NNODES NO NPROCS NTASKS OOM PRIO PROCID RESTART SCRIPT SRUN STEP SUBMIT TASK THREADS TRES UMASK \
    WORKING";
/// Slurm has no variable with one of these in its name.
const FOLDER_WORDS: [&str; 2] = ["SCRATCH", "TMP"];

pub(super) fn read() -> impl Iterator<Item = (OsString, OsString)> {
    // Slurm sets this value if the prolog sets none.
    let given = env::vars_os().filter(|(name, value)| name != "TMPDIR" || value != "/tmp");
    given.filter(|(name, _)| is_from_prolog(&name.to_string_lossy()))
}

fn is_from_prolog(name: &str) -> bool {
    if let Some(rest) = name.strip_prefix("SLURM_") {
        return FOLDER_WORDS.iter().any(|word| rest.contains(word))
            || !has_prefix(rest, SLURM_PREFIXES);
    }
    !has_prefix(name, OTHER_PREFIXES) && !OTHER_NAMES.split(' ').any(|other| other == name)
}

fn has_prefix(name: &str, prefixes: &str) -> bool {
    prefixes.split(' ').any(|prefix| name.starts_with(prefix))
}
