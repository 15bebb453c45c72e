//! The tasks that the `srun` of a Slurm cluster starts for a batch script
//! (`specs/decisions/batch-scripts.md`). They are not descendants of the supervisor.

use std::env;
use std::ffi::OsString;

use gpu_agent_machine::process_table::{self, Marks, Process};

use crate::files::Attempts;
use crate::isolation::namespace;
use crate::protocol::Assignment;
use crate::system::program;

/// The variable with the path of the cluster's `srun`.
pub(crate) const SRUN_VARIABLE: &str = "SPILLWAY_SLURM_SRUN";
/// The variable with the cluster's number of the allocation.
pub(crate) const JOB_VARIABLE: &str = "SPILLWAY_SLURM_JOB";
/// The variable with the cluster's name of the node.
pub(crate) const NODE_VARIABLE: &str = "SPILLWAY_SLURM_NODE";
/// The variable with the process id of a shell in the allocation's batch step, which runs its input.
pub(crate) const SHELL_VARIABLE: &str = "SPILLWAY_SLURM_SHELL";
/// The last arguments of that shell are this word and the allocation's number.
pub(crate) const SHELL_NAME: &str = "spillway-steps";
/// The variable that marks relays and the cluster's `srun`.
pub(crate) const HELPER_MARK: &str = "SPILLWAY_STEP_HELPER";

/// True for a batch script on a Slurm engine.
pub(crate) fn are_possible(assignment: &Assignment) -> bool {
    assignment.launch.spec.script.is_some() && assignment.allocation.is_some_and(|it| !it.is_pod)
}

/// What identifies such tasks; none if the attempt cannot have any.
pub(crate) fn marks(attempts: &Attempts, assignment: &Assignment) -> Option<Marks> {
    let agent = attempts.directory().parent().filter(|_| are_possible(assignment))?;
    Some(Marks::of_directory(agent).and_lease(assignment.lease))
}

/// The lines with which an allocation's script starts that shell. It exits after the script.
pub fn start_shell_lines() -> String {
    format!(
        "while kill -0 $$ && sleep 5; do :; done 2>/dev/null | \
         env -i /bin/sh -s {SHELL_NAME} \"$SLURM_JOB_ID\" &\n\
         export {SHELL_VARIABLE}=$!"
    )
}

/// What a script needs to start such tasks.
pub(crate) fn variables() -> impl Iterator<Item = (OsString, OsString)> {
    let values = [
        (SRUN_VARIABLE, Some(program::find("srun").unwrap_or("/usr/bin/srun".into()).into())),
        (JOB_VARIABLE, env::var_os("SLURM_JOB_ID")),
        (SHELL_VARIABLE, env::var_os(SHELL_VARIABLE)),
        (NODE_VARIABLE, env::var_os("SLURMD_NODENAME")),
    ];
    values.into_iter().filter_map(|(name, value)| Some((name.into(), value?)))
}

/// Replaces the helpers among the supervisor's descendants with the tasks that they stand for.
/// SIGTERM would make the cluster's `srun` kill them without a grace period.
pub(crate) fn replace_helpers(alive: &mut Vec<Process>, marks: &Marks, all: &[Process]) {
    // A supervisor with its own PID namespace reaches the tasks only through their relays.
    let needs_relays = process_table::own_pid() == namespace::FIRST;
    let mut tasks = marks.matching();
    tasks.retain(|pid| alive.iter().all(|process| process.pid != *pid));
    alive.extend(process_table::alive(&tasks, all));
    alive.retain(|process| {
        process_table::variable(process.pid, HELPER_MARK)
            .is_none_or(|it| needs_relays && it != b"srun")
    });
}
