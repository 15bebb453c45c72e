//! Keeps an MPI program from running as separate copies.
//!
//! A library that finds no launcher forms a world of one process. These variables name a launcher
//! that does not exist, so `MPI_Init` fails. `mpirun` replaces them, and other programs ignore them.

use crate::remote_shell::channel::Variable;

pub(in crate::slurm) const ADVICE: &str = "note: start an MPI program with `mpirun`; only on a Slurm engine does --mpi=pmix (Open MPI) \
     or --mpi=pmi2 (MPICH) connect its ranks";

/// MPICH and its derivatives write to this descriptor.
const NO_PMI: [&str; 2] = ["PMI_FD", "1000000"];
/// A PMIx client fails if it has a namespace without a rank.
const NO_PMIX: [&str; 2] = ["PMIX_NAMESPACE", "none"];
/// MPICH would otherwise take that namespace as a sign of PMIx, even under its own `mpirun`.
const MPICH_USES_PMI: [&str; 2] = ["MPIR_CVAR_PMI_VERSION", "1"];
/// Open MPI and MPICH print one of these when they cannot start.
const FAILURE_WORDS: [&str; 3] = ["error occurred in MPI_Init", "MPIR_pmi_init", "PMI_Init"];

/// The variables against each protocol that the step lacks. `served` is the `--mpi` type that a
/// Slurm cluster provides.
pub(super) fn guards(served: Option<&str>) -> Vec<Variable> {
    let pairs: &[[&str; 2]] = match served {
        None => &[NO_PMI, NO_PMIX, MPICH_USES_PMI],
        Some(kind) if kind.starts_with("pmix") => &[NO_PMI],
        Some("pmi2") => &[NO_PMIX, MPICH_USES_PMI],
        Some(_) => &[NO_PMIX],
    };
    pairs.iter().map(|[name, value]| Variable::new(name.as_ref(), value.as_ref())).collect()
}

/// True if a task's error output says that it could not initialize MPI.
pub(in crate::slurm) fn reports_failure(output: &[u8]) -> bool {
    let text = String::from_utf8_lossy(output);
    FAILURE_WORDS.iter().any(|words| text.contains(words))
}
