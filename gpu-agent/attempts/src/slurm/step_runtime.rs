//! Steps in a container, and steps that the `srun` of a Slurm cluster starts
//! (`specs/decisions/batch-scripts.md`).
//!
//! Each task of such a step is a relay, which has the task's variables and streams. Layout, GPUs,
//! output files and signals therefore work as for any step.
//!
//! ```text
//!   srun ─▶ supervisor ─▶ relay ──TCP───▶ the same supervisor ─▶ program in the container
//!    │                      └────FIFOs──▶ shell ─▶ program
//!    └────▶ Slurm's srun ─▶ slurmstepd ─────┘
//! ```

mod container;
pub(super) mod mpi;
mod relay;
mod slurm_process;
mod slurm_step;
mod slurm_task;

use std::collections::BTreeMap;
use std::ffi::OsString;

use fabric_quic::env::Env;
use federation_slurm::getopt::Given;
use federation_slurm::options::{self, Program};
use federation_slurm::pyxis::{PyxisOptions, WHOLE_SCRIPT};
use specs::codec::Message;
use specs::job::host_list;

use crate::remote_shell::channel::{Channel, GangAccess, Variable};
use crate::remote_shell::{PATH_VARIABLE, client};
use crate::slurm::cluster_tasks::HELPER_MARK;
use crate::slurm::command_files::NAME_OPTION;
use relay::{INSIDE_VARIABLE, RelayPlan};
use slurm_process::SlurmStep;
use slurm_step::SlurmCluster;

/// The first argument of a relay. [`HELPER_MARK`] holds its plan.
const RELAY: &str = "--relay";
const NO_JOB: &str = "only the processes of a running job can use this";

/// What the tasks of a step need besides their command. It has to outlive them.
#[derive(Default)]
pub(super) struct StepRuntime {
    /// These words precede each task's command.
    pub prefix: Vec<OsString>,
    pub variables: Vec<Variable>,
    plan: RelayPlan,
    /// Each keeps the container of one node.
    containers: Vec<Channel>,
    _slurm_step: Option<SlurmStep>,
}

impl StepRuntime {
    /// Returns when all tasks can start. `hosts` has the host of each task, by rank.
    ///
    /// # Errors
    /// A message for the user.
    pub(super) fn prepare(
        env: &Env,
        access: &GangAccess,
        given: &[Given],
        hosts: &[&str],
    ) -> Result<Self, String> {
        let variables = text_variables();
        if variables.contains_key(INSIDE_VARIABLE) {
            return Err("a step cannot start from inside a container; give the --container options to each `srun`, and not to #SBATCH".into());
        }
        let pyxis = PyxisOptions::read(given, &variables)?;
        let cluster = SlurmCluster::of(env, access);
        let wanted = given.iter().rfind(|option| option.name == "mpi").map(Given::text);
        let mpi = wanted
            .filter(|kind| *kind != "none" && cluster.as_ref().is_some_and(|it| it.has_mpi(kind)));
        let mut runtime = Self::default();
        // The steps of a job without these keep the variables that they have always had.
        let has_resources = access.script.as_ref().is_some_and(|it| it.resources.is_some());
        if hosts.len() > 1 && (wanted.is_some() || has_resources) {
            runtime.variables = mpi::guards(mpi);
        }
        runtime.plan = RelayPlan::new(env.random_u64(), pyxis.as_ref());
        let key = runtime.plan.key;
        if let Some(cluster) = cluster.filter(|_| mpi.is_some() || pyxis.is_some()) {
            runtime.plan.is_under_slurm = true;
            runtime._slurm_step = Some(cluster.start(key, hosts, mpi, pyxis.as_ref())?);
        } else if let Some(pyxis) = &pyxis {
            runtime.containers.extend(container::open(env, access, key, hosts, pyxis)?);
        } else {
            return Ok(runtime);
        }
        let program = access.task_variable(PATH_VARIABLE).ok_or(NO_JOB)?;
        runtime.prefix = vec![program.into(), format!("{NAME_OPTION}srun").into(), RELAY.into()];
        let plan = hex::encode(runtime.plan.encode());
        runtime.variables.push(Variable::new(HELPER_MARK.as_ref(), plan.as_ref()));
        Ok(runtime)
    }

    pub(super) fn has_container(&self) -> bool {
        self.plan.has_container
    }
}

/// True if `srun` was started by Spillway itself, with this first argument.
pub(super) fn is_internal(argument: &OsString) -> bool {
    argument == RELAY || argument == WHOLE_SCRIPT
}

/// Runs a relay, and returns the exit code of its program.
///
/// # Errors
/// A message for the user.
pub(super) fn run_internal(
    env: &Env,
    mut arguments: impl Iterator<Item = OsString>,
) -> Result<u8, String> {
    let access = client::request_access().ok_or(NO_JOB)?;
    let hosts = host_list::expand(&access.hosts);
    let host = hosts.get(access.own_rank as usize).ok_or(NO_JOB)?;
    if arguments.next().is_some_and(|mode| mode == RELAY) {
        let bytes = std::env::var(HELPER_MARK).ok().and_then(|text| hex::decode(text).ok());
        let plan = bytes.and_then(|bytes| RelayPlan::decode(&bytes).ok()).ok_or(NO_JOB)?;
        return run_relay(env, access, host, &plan, arguments.collect());
    }
    let words = arguments.by_ref().take_while(|word| word != "--");
    let mut words: Vec<String> = words.map(|word| word.to_string_lossy().into()).collect();
    // The script's file is written there.
    let work = access.task_variable("SPILLWAY_ATTEMPT_DIR").ok_or(NO_JOB)?;
    words.push(format!("--container-mounts={}", work.display()));
    let given = options::parse(Program::Srun, &words).options;
    let runtime = StepRuntime::prepare(env, &access, &given, &[host])?;
    let plan = RelayPlan { is_script: true, ..runtime.plan.clone() };
    run_relay(env, access, host, &plan, arguments.collect())
}

fn run_relay(
    env: &Env,
    access: GangAccess,
    host: &str,
    plan: &RelayPlan,
    command: Vec<OsString>,
) -> Result<u8, String> {
    relay::block_signals().map_err(|error| error.to_string())?;
    if plan.is_under_slurm {
        return slurm_task::relay(plan, &command)
            .map_err(|error| format!("cannot reach its task under Slurm: {error}"));
    }
    container::relay(env, access, host, plan, command)
}

fn text_variables() -> BTreeMap<String, String> {
    let all = std::env::vars_os();
    all.filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok())).collect()
}
