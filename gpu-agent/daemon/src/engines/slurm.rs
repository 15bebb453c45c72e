//! A Slurm cluster as a source of nodes, through `sbatch`, `squeue` and `scancel`.

mod batch_script;
mod commands;
mod listing;
mod node;

use std::collections::BTreeMap;
use std::path::PathBuf;

use fabric_daemon::beside;
use fabric_quic::env::Env;
use gpu_agent_core::allocations::{Cancellation, ListedAllocation, Submission};
use rustix::process::geteuid;
use specs::fault::Fault;
use specs::isolation::UID_MIN;
use specs::unit::{GpuCount, Instant};
use specs::wire::engine::{
    AllocationPhase, EngineDescription, EngineOrders, Obstacle, RequestOrder,
};

use super::{Cluster, RequestNames};
use crate::attempt::isolation::user::JobUser;
use crate::data_dir::config::Declared;
use crate::error;
use commands::{CommandError, SlurmCommand};
pub use node::run_node;

/// The cluster and the part of it that an engine uses.
#[derive(Debug, Clone)]
pub struct SlurmOptions {
    pub partition: String,
    /// The GPUs of one node; none if the nodes have none.
    pub declared: Option<Declared>,
    pub nodes_max: u32,
    /// The Unix user of the jobs of peers. Without one, nothing is lent.
    pub guest_user: Option<String>,
    /// Slurm's name of the declared GPUs, for a partition with several types.
    pub gpu_type: Option<String>,
    /// Further options for every `sbatch`. Those of a job override them.
    pub sbatch_options: Vec<String>,
}

pub struct Slurm {
    env: Env,
    options: SlurmOptions,
    /// The path of this program, here and on the compute nodes.
    program: PathBuf,
    /// The ids of the users that have allocations.
    uids: BTreeMap<String, u32>,
    /// Since when each suspended Slurm job has been listed as such.
    suspended: BTreeMap<String, Instant>,
}

impl Slurm {
    /// # Errors
    /// The options are invalid, Slurm's commands are missing, or the partition does not exist. A
    /// cluster that does not answer is no error.
    pub async fn new(env: &Env, options: SlurmOptions) -> Result<Self, Fault> {
        if let Some(name) = &options.guest_user {
            check_guest_user(name)?;
        }
        let program = std::env::current_exe().map_err(error::internal)?;
        let slurm = Self {
            env: env.clone(),
            options,
            program,
            uids: BTreeMap::new(),
            suspended: BTreeMap::new(),
        };
        slurm.description().check().map_err(error::invalid_argument)?;
        match slurm.machines().await {
            Ok(machines) if machines.is_empty() => {
                let message =
                    format!("Slurm has no partition `{}` with nodes", slurm.options.partition);
                Err(error::invalid_argument(message).with_hint("`sinfo` lists the partitions"))
            }
            Err(CommandError::NotRun(why)) => Err(error::invalid_argument(why).with_hint(
                "run the engine on a machine that can submit jobs, such as a login node",
            )),
            Ok(_) | Err(CommandError::Failed(_) | CommandError::NoAnswer(_)) => Ok(slurm),
        }
    }

    /// The nodes of the partition.
    async fn machines(&self) -> Result<Vec<String>, CommandError> {
        let partition = format!("--partition={}", self.options.partition);
        let command =
            SlurmCommand::new("sinfo", ["--noheader", "--Node", "--format=%N", &partition]);
        Ok(command.run(&self.env).await?.lines().map(str::to_owned).collect())
    }

    /// The user that submits the request; none for the engine's own.
    async fn user_of(&self, order: &RequestOrder) -> Result<Option<JobUser>, String> {
        let (name, uid_min) = match (&order.user, &self.options.guest_user) {
            (None, None) => return Err("the engine has no --guest-user".into()),
            (None, Some(guest)) => (guest.clone(), 1),
            (Some(_), _) if !geteuid().is_root() => return Ok(None),
            (Some(name), _) => (name.clone(), UID_MIN),
        };
        let found = beside::run("users", move || JobUser::named(&name, uid_min)).await;
        found.map_err(|error| error.to_string())?.map(Some)
    }

    /// The id of the user that a request's allocation must belong to.
    async fn owner_of(&mut self, order: &RequestOrder) -> Option<u32> {
        let name = order.user.as_ref().or(self.options.guest_user.as_ref())?.clone();
        if let Some(uid) = self.uids.get(&name) {
            return Some(*uid);
        }
        let user = self.user_of(order).await.ok()?;
        let uid = user.map_or(geteuid(), |user| user.uid).as_raw();
        self.uids.insert(name, uid);
        Some(uid)
    }

    /// A suspended job cannot stop itself when its lease expires, and would resume beside its next
    /// attempt. Slurm kills it without resuming it.
    async fn cancel_suspended(
        &mut self,
        names: &RequestNames,
        orders: &EngineOrders,
        jobs: Vec<ListedAllocation>,
    ) {
        let now = self.env.clock.now();
        let before = std::mem::take(&mut self.suspended);
        for ListedAllocation { id, report } in jobs {
            let request = report.request;
            let since = before.get(&id).copied().unwrap_or(now);
            self.suspended.insert(id.clone(), since);
            if now.since(since).times(2) >= orders.node_lease {
                tracing::warn!(
                    id,
                    "cancelling a Slurm job that has been suspended for half a lease, so that it \
                     cannot resume beside its next attempt"
                );
                self.cancel(names, &Cancellation { request, id, only_if_pending: false }).await;
            }
        }
    }

    /// `sbatch` refuses a name that the cluster does not have. The agents of tenants report the faults
    /// of GPUs, so at least half of the partition stays in use.
    async fn existing(&self, machines: &[String]) -> Result<Vec<String>, CommandError> {
        if machines.is_empty() {
            return Ok(Vec::new());
        }
        let all = self.machines().await?;
        let newest = machines.iter().rev().filter(|machine| all.contains(machine));
        Ok(newest.take(all.len() / 2).cloned().collect())
    }
}

impl Cluster for Slurm {
    fn description(&self) -> EngineDescription {
        let declared = self.options.declared.as_ref();
        EngineDescription {
            kind: "slurm".into(),
            partition: self.options.partition.clone(),
            class: declared.map(|declared| declared.class.clone()),
            gpus_per_node: GpuCount(declared.map_or(0, |declared| declared.count.into())),
            nodes_max: self.options.nodes_max,
            takes_guests: self.options.guest_user.is_some(),
            pods: None,
        }
    }

    async fn list(
        &mut self,
        names: &RequestNames,
        orders: &EngineOrders,
    ) -> Result<Vec<ListedAllocation>, String> {
        let own = geteuid();
        let separator = format!("|{}|", hex::encode(self.env.random_bytes::<8>()));
        let mut command = SlurmCommand::new("squeue", listing::options(&separator));
        command.arguments.extend((!own.is_root()).then(|| format!("--user={}", own.as_raw())));
        let text = command.run(&self.env).await.map_err(|error| error.to_string())?;
        let mut listed = Vec::new();
        let mut suspended = Vec::new();
        for mut job in listing::parse(&text, &separator, names, &self.program) {
            // Any user can give a job such a name.
            let order =
                orders.requests.iter().find(|it| it.request == job.allocation.report.request);
            if let Some(order) = order
                && self.owner_of(order).await.is_some_and(|uid| uid != job.uid)
            {
                continue;
            }
            // The request fails, so that it does not keep other jobs from the engine's nodes.
            if job.is_impossible && order.is_some() {
                job.allocation.report.phase = AllocationPhase::Ended;
            }
            suspended.extend(job.is_suspended.then(|| job.allocation.clone()));
            listed.push(job.allocation);
        }
        self.cancel_suspended(names, orders, suspended).await;
        if orders.requests.is_empty() {
            self.uids.clear();
        }
        Ok(listed)
    }

    async fn submit(
        &mut self,
        names: &RequestNames,
        order: &RequestOrder,
        excluded: &[String],
    ) -> Submission {
        let user = match self.user_of(order).await {
            Ok(user) => user,
            Err(why) => return Submission::Refused(Obstacle::Stalled, why),
        };
        let Ok(excluded) = self.existing(excluded).await else { return Submission::Unknown };
        let request = batch_script::BatchRequest { options: &self.options, names, order };
        let mut command = SlurmCommand::new("sbatch", request.sbatch_options(&excluded));
        command.input = request.script(&self.program);
        command.user = user;
        match command.run(&self.env).await {
            Ok(printed) => {
                let id = printed.trim().split(';').next().unwrap_or_default();
                Submission::Accepted(format!("Slurm job {id} is submitted"))
            }
            Err(CommandError::NoAnswer(_)) => Submission::Unknown,
            Err(CommandError::Failed(why) | CommandError::NotRun(why)) => {
                Submission::Refused(Obstacle::Stalled, why)
            }
        }
    }

    async fn cancel(&mut self, names: &RequestNames, which: &Cancellation) {
        // The name protects another job that has this id since a crash of Slurm.
        let name = format!("--name={}", names.name(which.request));
        let mut command = SlurmCommand::new("scancel", [&name, &which.id]);
        command.arguments.splice(..0, which.only_if_pending.then(|| "--state=PENDING".to_owned()));
        if let Err(error) = command.run(&self.env).await {
            tracing::warn!(
                id = which.id, %error,
                "cannot cancel a Slurm job; it may hold cluster resources until a retry succeeds"
            );
        }
    }
}

fn check_guest_user(name: &str) -> Result<(), Fault> {
    if !geteuid().is_root() {
        let fault = error::invalid_argument("--guest-user needs an engine that runs as root");
        return Err(fault.with_hint("start the engine as root, or leave --guest-user out"));
    }
    JobUser::named(name, 1).map(drop).map_err(|why| {
        error::invalid_argument(format!("--guest-user: {why}"))
            .with_hint("name an unprivileged user that exists on all nodes of the cluster")
    })
}
