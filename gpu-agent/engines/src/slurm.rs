//! A Slurm cluster as a source of nodes, through `sbatch`, `squeue` and `scancel`.

mod batch_script;
mod commands;
mod dry_run;
mod ends;
mod listing;
mod obstacles;
mod partition;
mod sbatch_options;
mod shared_dir;
pub mod start_problem;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use fabric_quic::env::Env;
use gpu_agent_attempts::isolation::user::JobUser;
use gpu_agent_core::allocations::{Cancellation, ListedAllocation, Submission};
use gpu_agent_machine::data_dir::config::Declared;
use gpu_agent_machine::error;
use rustix::process::geteuid;
use specs::fault::Fault;
use specs::id::NodeRequestId;
use specs::unit::{GpuCount, Instant, Millis};
use specs::wire::engine::{
    AllocationPhase, EngineAdvice, EngineDescription, EngineOrders, Obstacle, RequestOrder,
    SLURM_KIND,
};

use super::{Cluster, RequestNames, advice_without_storage};
use commands::{CommandError, SlurmClient};
use dry_run::FailedDryRun;
use listing::SlurmJob;
use partition::Partition;
use sbatch_options::SbatchOptions;
use shared_dir::SharedDir;
pub use users::AccountUser;

/// The interval at which the engine reads its partition, and lists the jobs of all users.
const FULL_LISTING_INTERVAL: Millis = Millis(600_000);
/// Most users whose jobs are listed separately. slurmctld filters by one user; for any other
/// selection, it sends all jobs of the cluster.
const SEPARATE_LISTINGS_MAX: usize = 8;

/// The cluster and the part of it that an engine uses.
#[derive(Debug, Clone)]
pub struct SlurmOptions {
    pub partition: String,
    /// The GPUs of one node; none if the nodes have none.
    pub declared: Option<Declared>,
    pub nodes_max: u32,
    /// The Unix user of the jobs of all peers.
    pub guest_user: Option<String>,
    /// The alternative to `guest_user`. Without either, nothing is lent.
    pub account_users: Vec<AccountUser>,
    pub allows_suspension: bool,
    /// The folder on shared storage for the directories of temporary nodes.
    pub shared_dir: Option<PathBuf>,
    /// The size of each user's input cache in that folder.
    pub input_cache_bytes: Option<u64>,
    /// The engine has run before. It starts despite mistakes in its options, and reports them.
    pub is_enrolled: bool,
    /// Slurm's name of the declared GPUs, for a partition with several types.
    pub gpu_type: Option<String>,
    /// Further options for every `sbatch`. Those of a job override them.
    pub sbatch_options: Vec<String>,
}

impl SlurmOptions {
    fn gres_option(&self, gpus: u32) -> Option<String> {
        let kind = self.gpu_type.as_ref().map(|kind| format!("{kind}:")).unwrap_or_default();
        (gpus > 0).then(|| format!("--gres=gpu:{kind}{gpus}"))
    }
}

pub struct Slurm {
    ends: ends::SlurmEnds,
    env: Env,
    client: SlurmClient,
    partition: Partition,
    shared_dir: Option<SharedDir>,
    /// The `KillWait` of the cluster at the start of the engine.
    kill_wait: Option<Millis>,
    mistakes: Vec<EngineAdvice>,
    /// Why the dry run failed; none once an accepted request has shown that the options work.
    dry_run: Option<FailedDryRun>,
    fully_listed_at: Option<Instant>,
    /// The users that had allocations in the last listing, or have submitted since.
    active_uids: BTreeSet<u32>,
    known: listing::KnownJobs,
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
    pub async fn new(env: &Env, mut options: SlurmOptions) -> Result<Self, Fault> {
        users::check(&options)?;
        let SbatchOptions { kept, cluster, mistakes } =
            SbatchOptions::read(&options.sbatch_options);
        options.sbatch_options = kept;
        let program = std::env::current_exe().map_err(error::internal)?;
        let shared_dir = options
            .shared_dir
            .as_deref()
            .map(|path| SharedDir::new(env, path, options.is_enrolled));
        let mut slurm = Self {
            env: env.clone(),
            client: SlurmClient { env: env.clone(), cluster },
            partition: Partition::default(),
            shared_dir: shared_dir.transpose()?,
            kill_wait: None,
            mistakes,
            dry_run: None,
            fully_listed_at: None,
            active_uids: BTreeSet::new(),
            known: BTreeMap::new(),
            options,
            program,
            uids: BTreeMap::new(),
            suspended: BTreeMap::new(),
            ends: ends::SlurmEnds::default(),
        };
        slurm.description().check().map_err(error::invalid_argument)?;
        slurm.refuse_if_new(slurm.mistakes.first())?;
        Box::pin(slurm.check_cluster()).await?;
        slurm.kill_wait = partition::kill_wait(&slurm.client).await;
        for EngineAdvice { problem, remedy } in slurm.advice() {
            tracing::warn!(
                problem,
                remedy,
                "the engine's settings have a problem; it starts anyway"
            );
        }
        Ok(slurm)
    }

    async fn check_cluster(&mut self) -> Result<(), Fault> {
        let name = &self.options.partition;
        self.partition = match Partition::read(&self.client, name).await {
            Ok(partition) => partition,
            Err(CommandError::NotRun(why)) => {
                return Err(error::invalid_argument(why).with_hint(
                    "run the engine on a machine that can submit jobs, such as a login node",
                ));
            }
            Err(CommandError::Failed(why)) if why.contains("No cluster '") => {
                let remedy = "`sacctmgr list clusters` lists the values of --clusters".into();
                return self.refuse_if_new(Some(&EngineAdvice { problem: why, remedy }));
            }
            Err(CommandError::Failed(why) | CommandError::NoAnswer(why)) => {
                tracing::warn!(
                    why,
                    "cannot read the partition; the engine starts without a dry run"
                );
                return Ok(());
            }
        };
        if self.partition.machines.is_empty() {
            let message = format!("Slurm has no partition `{name}` with nodes");
            return Err(error::invalid_argument(message).with_hint("`sinfo` lists the partitions"));
        }
        self.refuse_if_new(self.partition.suspension_advice(&self.options).as_ref())?;
        if let Some(failed) = dry_run::run(&self.client, &self.options).await {
            self.refuse_if_new(failed.is_conclusive.then_some(&failed.advice))?;
            self.dry_run = Some(failed);
        }
        Ok(())
    }

    fn refuse_if_new(&self, mistake: Option<&EngineAdvice>) -> Result<(), Fault> {
        let Some(mistake) = mistake.filter(|_| !self.options.is_enrolled) else { return Ok(()) };
        Err(error::invalid_argument(&mistake.problem).with_hint(&mistake.remedy))
    }

    /// The id of the user that a request's allocation must belong to.
    async fn owner_of(&mut self, order: &RequestOrder) -> Option<u32> {
        let name = users::name_for(&self.options, order).ok()?;
        if let Some(uid) = self.uids.get(name) {
            return Some(*uid);
        }
        let user = users::find(&self.options, order).await.ok()?;
        let uid = user.map_or(geteuid(), |user| user.uid).as_raw();
        self.uids.insert(name.to_owned(), uid);
        Some(uid)
    }

    /// The Slurm jobs that have the engine's names. A full listing finds those that an earlier
    /// process of the engine has submitted for other users.
    async fn jobs(
        &mut self,
        names: &RequestNames,
        orders: &EngineOrders,
    ) -> Result<Vec<SlurmJob>, CommandError> {
        let now = self.env.clock.now();
        let is_full = self.fully_listed_at.is_none_or(|at| now.since(at) >= FULL_LISTING_INTERVAL);
        let mut uids = self.active_uids.clone();
        for order in &orders.requests {
            uids.extend(self.owner_of(order).await);
        }
        if uids.is_empty() {
            // The listing still shows whether Slurm answers.
            uids.insert(geteuid().as_raw());
        }
        let mut jobs = Vec::new();
        if geteuid().is_root() && (is_full || uids.len() > SEPARATE_LISTINGS_MAX) {
            jobs = self.squeue(names, None).await?;
        } else {
            for uid in uids {
                jobs.extend(self.squeue(names, Some(uid)).await?);
            }
        }
        self.known =
            jobs.iter().map(|it| (it.allocation.id.clone(), it.identity.clone())).collect();
        let active = jobs.iter().filter(|it| it.allocation.report.phase != AllocationPhase::Ended);
        self.active_uids = active.map(|job| job.uid).collect();
        if is_full
            && let Ok(partition) = Partition::read(&self.client, &self.options.partition).await
        {
            self.partition = partition;
            self.fully_listed_at = Some(now);
        }
        Ok(jobs)
    }

    async fn squeue(
        &self,
        names: &RequestNames,
        uid: Option<u32>,
    ) -> Result<Vec<SlurmJob>, CommandError> {
        let separator = format!("|{}|", hex::encode(self.env.random_bytes::<8>()));
        let mut arguments = listing::options(&separator);
        arguments.extend(uid.map(|uid| format!("--user={uid}")));
        let text = self.client.run("squeue", arguments).await?;
        Ok(listing::parse(&text, &separator, names, &self.known, &self.program))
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
    fn excludable(&self, machines: &[String], order: &RequestOrder) -> Vec<String> {
        let all = &self.partition.machines;
        let spare = all.len().saturating_sub(order.shape.nodes as usize);
        let mut seen = BTreeSet::new();
        let newest = machines.iter().rev().filter(|it| all.contains(it) && seen.insert(*it));
        newest.take(spare.min(all.len() / 2)).cloned().collect()
    }

    /// True if a reason that is usually permanent may be due to drained or excluded machines.
    fn may_pass(&self, reason: &str, order: &RequestOrder, orders: &EngineOrders) -> bool {
        match reason {
            "PartitionNodeLimit" => self.partition.allows_nodes(order.shape.nodes),
            "BadConstraints" | "PartitionConfig" => !orders.excluded.is_empty(),
            _ => false,
        }
    }

    async fn sbatch(
        &mut self,
        names: &RequestNames,
        order: &RequestOrder,
        user: Option<&JobUser>,
        excluded: &[String],
    ) -> Submission {
        let request = batch_script::BatchRequest { options: &self.options, names, order };
        let mut command =
            self.client.command("sbatch", request.sbatch_options(&self.partition, excluded));
        command.input = request.script(self.kill_wait, &self.program);
        command.user = user.cloned();
        self.active_uids.extend(user.map(|user| user.uid.as_raw()));
        match command.run(&self.env).await {
            Ok(printed) => {
                self.dry_run.take_if(|failed| failed.is_disproved_by(&self.options, order));
                // A banner may precede the id.
                let line = printed.trim().lines().next_back().unwrap_or_default();
                let id = line.split(';').next().unwrap_or_default();
                Submission::Accepted(format!("Slurm job {id} is submitted"))
            }
            Err(CommandError::NoAnswer(_)) => Submission::Unknown,
            Err(CommandError::Failed(why))
                if self.dry_run.as_ref().is_some_and(|it| it.explains(order, &why)) =>
            {
                let why = format!("{why}; the engine's own dry run failed in the same way");
                Submission::Refused(Obstacle::Stalled, why)
            }
            Err(CommandError::Failed(why)) => Submission::Refused(obstacles::of_refusal(&why), why),
            Err(CommandError::NotRun(why)) => Submission::Refused(Obstacle::Stalled, why),
        }
    }
}

impl Cluster for Slurm {
    fn description(&self) -> EngineDescription {
        let declared = self.options.declared.as_ref();
        let separates_guests = !self.options.account_users.is_empty();
        EngineDescription {
            kind: SLURM_KIND.into(),
            partition: self.options.partition.clone(),
            class: declared.map(|declared| declared.class.clone()),
            gpus_per_node: GpuCount(declared.map_or(0, |declared| declared.count.into())),
            nodes_max: self.options.nodes_max,
            takes_guests: self.options.guest_user.is_some() || separates_guests,
            separates_guests,
            node_cpus: self.partition.usual_size.cpus,
            node_memory_mib: self.partition.usual_size.memory_mib,
            allowed_pod_fields: Vec::new(),
            pods: None,
        }
    }

    fn advice(&self) -> Vec<EngineAdvice> {
        let mut advice = self.mistakes.clone();
        advice.extend(self.dry_run.as_ref().map(|failed| failed.advice.clone()));
        advice.extend(self.shared_dir.as_ref().and_then(|shared| shared.advice.clone()));
        advice.extend(self.shared_dir.is_none().then(|| advice_without_storage("--shared-dir")));
        advice.extend(self.partition.suspension_advice(&self.options));
        advice
    }

    async fn list(
        &mut self,
        names: &RequestNames,
        orders: &EngineOrders,
    ) -> Result<Vec<ListedAllocation>, String> {
        let jobs = Box::pin(self.jobs(names, orders)).await.map_err(|error| error.to_string())?;
        let mut listed = Vec::new();
        let mut suspended = Vec::new();
        for mut job in jobs {
            // Any user can give a job such a name.
            let order =
                orders.requests.iter().find(|it| it.request == job.allocation.report.request);
            if let Some(order) = order
                && self.owner_of(order).await.is_some_and(|uid| uid != job.uid)
            {
                continue;
            }
            if order.is_some_and(|order| self.may_pass(&job.reason, order, orders)) {
                let obstacle = &mut job.allocation.report.obstacle;
                *obstacle = obstacle.and(Some(Obstacle::Stalled));
            }
            // A leader of an earlier release knows no obstacles, and would keep the request.
            if job.allocation.report.obstacle == Some(Obstacle::Permanent) && order.is_some() {
                job.allocation.report.phase = AllocationPhase::Ended;
            }
            suspended.extend(job.is_suspended.then(|| job.allocation.clone()));
            listed.push(job.allocation);
        }
        self.cancel_suspended(names, orders, suspended).await;
        if orders.requests.is_empty() {
            self.uids.clear();
        }
        self.ends.complete(&self.client, orders, &mut listed).await;
        Ok(listed)
    }

    async fn submit(
        &mut self,
        names: &RequestNames,
        order: &RequestOrder,
        excluded: &[String],
    ) -> Submission {
        let user = match users::find(&self.options, order).await {
            Ok(user) => user,
            Err(refusal) => return refusal,
        };
        let excluded = self.excludable(excluded, order);
        let submission = self.sbatch(names, order, user.as_ref(), &excluded).await;
        if excluded.is_empty() || !matches!(submission, Submission::Refused(Obstacle::Permanent, _))
        {
            return submission;
        }
        // The excluded machines may be the only ones that suit the job.
        self.sbatch(names, order, user.as_ref(), &[]).await
    }

    async fn deliver(
        &mut self,
        names: &RequestNames,
        orders: &EngineOrders,
    ) -> Option<BTreeSet<NodeRequestId>> {
        let mut owners = BTreeMap::new();
        for order in orders.requests.iter().filter(|order| order.delivery.is_some()) {
            owners.extend(self.owner_of(order).await.map(|uid| (order.request, uid)));
        }
        Some(self.shared_dir.as_mut()?.deliver(names, orders, &owners).await)
    }

    async fn cancel(&mut self, names: &RequestNames, which: &Cancellation) {
        // The name protects another job that has this id since a crash of Slurm.
        let listed = self.known.get(&which.id).map(|job| job.name.clone());
        let name = format!("--name={}", listed.unwrap_or_else(|| names.name(which.request)));
        let mut command = self.client.command("scancel", [&name, &which.id]);
        command.arguments.splice(..0, which.only_if_pending.then(|| "--state=PENDING".to_owned()));
        if let Err(error) = command.run(&self.env).await {
            tracing::warn!(
                id = which.id, %error,
                "cannot cancel a Slurm job; it may hold cluster resources until a retry succeeds"
            );
        }
    }
}
