//! What a batch script finds in place of Slurm: `srun` and its steps, and `sbatch` with its relatives.
//! A step starts its tasks through the remote shell.

pub mod cluster_tasks;
pub(crate) mod command_files;
pub(crate) mod container_session;
pub mod job_calls;
pub(crate) mod site_commands;
pub(crate) mod srun;
pub(crate) mod step_processes;
pub(crate) mod step_runtime;
pub(crate) mod step_scheduler;
